//! A lease as the lock of a leader or of an idempotent operation.

use super::Lease;
use super::distributed::unreleased;
use crate::engine::ReleaseFailure;
use crate::error::ReleaseError;
use crate::manager::remote::WaitForAnswer;
use crate::table::LeaseMiss;
use crate::types::{Tick, Token};

impl Lease<'_> {
    /// A tick before which the lock does not expire. `None` if it is lost.
    pub(crate) fn owned_until(&self) -> Option<Tick> {
        self.safe_until(&|| self.engine.get().leases().owned_until(&self.name()))
    }

    /// Like [`release_lock`](Self::release_lock), but awaits the answer of a coordinator.
    pub(crate) async fn release_lock_async(&mut self) -> Result<(), ReleaseError> {
        if !self.is_coordinated() {
            return self.release_lock(false);
        }
        let release = self.begin_release();
        release
            .result(self.engine.get(), WaitForAnswer::Yield)
            .await
    }

    /// Releases the lock unless it was transferred. It may be released already. `dropped` means
    /// that its guard is dropped.
    pub(crate) fn release_lock(&mut self, dropped: bool) -> Result<(), ReleaseError> {
        if self.is_coordinated() {
            // The drop of this lease follows, and releases it without a wait.
            if dropped {
                return Ok(());
            }
            return self
                .begin_release()
                .result_now(self.engine.get(), WaitForAnswer::Block);
        }
        let name = self.name();
        if std::mem::take(&mut self.token) == Token::NONE || self.engine.is_closed() {
            return Err(ReleaseError::Closed);
        }
        let engine = self.engine.get();
        let leases = engine.leases();
        let lock = (name.key, name.token);
        let released = leases.release_here(name.key, || {
            if leases.release_if_owned(&name, dropped) {
                Ok(())
            } else {
                Err(LeaseMiss::Expired)
            }
        });
        match released {
            Err(ReleaseFailure::Exported) if dropped => Ok(()),
            released => released.map_err(|why| unreleased(engine, lock, why)),
        }
    }
}
