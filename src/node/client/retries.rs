//! A transaction that waits in a loop of short timeouts.
//!
//! If each timeout withdrew the request, no search would see a cycle last, and others would slip in
//! under a range or a `lock_all`. So once a caller has asked again for what it had given up, a drop
//! only *parks* the request.
//!
//! | a parked request meets | then |
//! |---|---|
//! | the same request | that takes it over, and no message is sent |
//! | another call about the holder's locks, or the end of [`GRACE`] | it is given up first |
//!
//! A `Deadlock` right after a takeover may be older than its call, and its cycle over. Then the
//! call asks anew. That happens once in a transaction, or a loop might never hear of its cycle.
//!
//! Giving it up rolls back all steps from its first one on. So that happens under the lock of
//! [`Parking`], which each such call takes before it makes a step. This lock comes before all
//! others, and wakers and the transport are postponed while it is held.

use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use scopeguard::guard;

use super::holder::CoordinatedHolder;
use super::turns::{Parked, Parking, WantedLocks};
use crate::engine::seam::coordination::{Detail, Patience, PendingLocks};
use crate::error::AcquireError;
use crate::sync::Arc;
use crate::sync::wake::postpone;
use crate::types::{FencingToken, Timestamp};

/// The longest time between two waits of a loop.
const GRACE: Duration = Duration::from_millis(5);

fn is_same(
    (one, patience): &(WantedLocks, Patience),
    (other, its): &(WantedLocks, Patience),
) -> bool {
    patience == its
        && one.len() == other.len()
        && one
            .iter()
            .zip(other)
            .all(|((one, mode), (other, its_mode))| {
                let has_same_bounds = match (&one.detail, &other.detail) {
                    (Detail::InSpace(one), Detail::InSpace(other)) => {
                        one.interval == other.interval
                    }
                    (one, other) => mem::discriminant(one) == mem::discriminant(other),
                };
                one.key == other.key
                    && one.place == other.place
                    && mode == its_mode
                    && has_same_bounds
            })
}

/// A request that is parked if it is dropped before its answer.
struct ParkOnDrop<'h> {
    holder: &'h CoordinatedHolder,
    parking: &'h Arc<Parking>,
    wanted: &'h (WantedLocks, Patience),
    request: Option<PendingLocks<Vec<FencingToken>>>,
}

impl Future for ParkOnDrop<'_> {
    type Output = Result<Vec<FencingToken>, AcquireError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(request) = &mut self.request else {
            return Poll::Pending;
        };
        let answer = ready!(request.as_mut().poll(context));
        self.request = None;
        Poll::Ready(answer)
    }
}

impl Drop for ParkOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(request) = self.request.take()
            && !std::thread::panicking()
        {
            self.holder.park(self.parking, request, self.wanted.clone());
        }
    }
}

impl CoordinatedHolder {
    /// A request of the holder's guard.
    #[inline]
    pub(super) fn request(
        &self,
        wanted: WantedLocks,
        patience: Patience,
    ) -> PendingLocks<Vec<FencingToken>> {
        match self.parking() {
            Some(parking) if patience != Patience::None => {
                return Box::pin(self.share().request_slow(parking, (wanted, patience)));
            }
            Some(parking) => parking.give_up(None),
            None => {}
        }
        self.new_request(wanted, patience)
    }

    fn parking(&self) -> Option<Arc<Parking>> {
        self.state.lock().requests.as_ref()?.parking.clone()
    }

    fn new_request(
        &self,
        wanted: WantedLocks,
        patience: Patience,
    ) -> PendingLocks<Vec<FencingToken>> {
        let holder = self.share();
        Box::pin(async move {
            let tokens = holder.lock(&mut wanted.into(), patience, None).await?;
            Ok(tokens.into_vec())
        })
    }

    async fn request_slow(
        self: Arc<Self>,
        parking: Arc<Parking>,
        wanted: (WantedLocks, Patience),
    ) -> Result<Vec<FencingToken>, AcquireError> {
        let parked = (parking.request.lock()).take_if(|own| is_same(&own.wanted, &wanted));
        if let Some(parked) = parked {
            let start = self.coordinator.now();
            match self.await_or_park(&parking, parked.request, &wanted).await {
                // These limits count for each call.
                Err(AcquireError::TimedOut | AcquireError::Unanswered) => {}
                Err(AcquireError::Deadlock { .. }) if self.doubts_deadlock(start) => {}
                answer => return answer,
            }
        }
        let request = self.unparked().new_request(wanted.0.clone(), wanted.1);
        if self
            .state
            .lock()
            .requests()
            .waited
            .has_given_up_among(&wanted.0)
        {
            self.await_or_park(&parking, request, &wanted).await
        } else {
            request.await
        }
    }

    /// Whether to ask anew for a request that was taken over at that time.
    fn doubts_deadlock(&self, start: Timestamp) -> bool {
        self.coordinator.now() <= start.saturating_add(GRACE)
            && !mem::replace(&mut self.state.lock().requests().has_doubted, true)
    }

    fn await_or_park<'h>(
        &'h self,
        parking: &'h Arc<Parking>,
        request: PendingLocks<Vec<FencingToken>>,
        wanted: &'h (WantedLocks, Patience),
    ) -> ParkOnDrop<'h> {
        ParkOnDrop {
            holder: self,
            parking,
            wanted,
            request: Some(request),
        }
    }

    fn park(
        &self,
        parking: &Arc<Parking>,
        request: PendingLocks<Vec<FencingToken>>,
        wanted: (WantedLocks, Patience),
    ) {
        let number = self.coordinator.next_number();
        let end = self.coordinator.now().saturating_add(GRACE);
        let before = parking.request.lock().replace(Box::new(Parked {
            request,
            wanted,
            number,
        }));
        debug_assert!(before.is_none(), "a guard has one request at a time");
        // Also if the node is dropped: the request keeps its holder.
        let stay = guard(Arc::clone(parking), move |own| own.give_up(Some(number)));
        self.coordinator.set_timer(end, move |_| drop(stay));
    }

    /// The holder, without a parked request.
    #[inline]
    pub(super) fn unparked(&self) -> &Self {
        if let Some(parking) = self.parking() {
            parking.give_up(None);
        }
        self
    }
}

impl Parking {
    /// Gives up the request with that number, or any.
    #[cold]
    fn give_up(&self, number: Option<u64>) {
        let _postponed = postpone();
        let mut parked = self.request.lock();
        drop(parked.take_if(|own| number.is_none_or(|number| number == own.number)));
    }
}
