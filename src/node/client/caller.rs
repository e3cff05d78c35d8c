//! The caller of background work, which has a result in any case.

use crate::engine::seam::coordination::{Answer, AnswerSlot, Confirmed};
use crate::error::TransactionError;

/// It gets the first result, or `Closed` if this is dropped before.
pub(super) struct Caller<T = Confirmed>(Option<AnswerSlot<Result<T, TransactionError>>>);

impl<T> Caller<T> {
    pub(super) fn new() -> (Answer<Result<T, TransactionError>>, Self) {
        let (answer, slot) = Answer::with_slot();
        (answer, Self(Some(slot)))
    }

    pub(super) fn tell(&mut self, result: Result<T, TransactionError>) {
        if let Some(slot) = self.0.take() {
            slot.fill(result);
        }
    }
}

impl<T> Drop for Caller<T> {
    fn drop(&mut self) {
        self.tell(Err(TransactionError::Closed));
    }
}
