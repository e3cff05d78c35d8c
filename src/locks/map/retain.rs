//! The request that visits each key as a writer, to remove values.
//!
//! It first visits the free keys, stripe by stripe. Then it waits for the others, one at a time.
//! In two queues at once, it could close a cycle between two tasks that only read.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use super::claim::{EntryClaim, Hold, MapRef};
use crate::locks::state::Access;
use crate::locks::waiting::{cooperate, poll_now, poll_until_ready, poll_within};

/// Asks the caller's `F` whether the value of a locked key stays.
type Keeps<K, V, F> = fn(&mut F, &mut Hold<'_, K, V>) -> bool;

/// The future of [`LockMap::retain`](super::LockMap::retain) and [`clear`](super::LockMap::clear).
///
/// # Cancel safety
///
/// May be dropped at any time. After its first poll, it has visited all keys that were free then.
/// Keys in use may keep their values.
#[must_use = "nothing is removed until it is awaited"]
pub struct Retain<'m, K, V, F = ()> {
    map: MapRef<'m, K, V>,
    next_stripe: usize,
    /// The keys that were in use. It waits for the last one.
    busy: Vec<EntryClaim<'m, K, V>>,
    filter: F,
    keeps: Keeps<K, V, F>,
}

// The filter is never pinned.
impl<K, V, F> Unpin for Retain<'_, K, V, F> {}

impl<'m, K, V, F> Retain<'m, K, V, F> {
    pub(super) fn new(map: MapRef<'m, K, V>, filter: F, keeps: Keeps<K, V, F>) -> Self {
        Self {
            map,
            next_stripe: 0,
            busy: Vec::new(),
            filter,
            keeps,
        }
    }

    /// Returns the same future without the borrow of the map. It keeps its place.
    pub fn into_owned(self) -> Retain<'static, K, V, F> {
        Retain {
            map: self.map.into_owned(),
            next_stripe: self.next_stripe,
            busy: self.busy.into_iter().map(EntryClaim::into_owned).collect(),
            filter: self.filter,
            keeps: self.keeps,
        }
    }

    /// Visits the keys that need no wait. Returns `true` if those were all.
    #[must_use = "keys in use may have kept their values"]
    pub fn try_now(mut self) -> bool {
        poll_now(|waker| self.poll_keys(waker)).is_some()
    }

    /// Blocks the thread until all keys are visited; see [`Lock::wait`](crate::locks::Lock::wait).
    pub fn wait(mut self) {
        poll_until_ready(|waker| self.poll_keys(waker));
    }

    /// Blocks the thread until all keys are visited. Returns `false` if some are still in use after
    /// `timeout` of real time.
    #[must_use = "keys in use may have kept their values"]
    pub fn wait_timeout(mut self, timeout: Duration) -> bool {
        poll_within(timeout, |waker| self.poll_keys(waker)).is_some()
    }

    fn poll_keys(&mut self, waker: Option<&Waker>) -> Poll<()> {
        while let Some(claims) = self.pin_next_stripe() {
            for mut claim in claims {
                match claim.poll(None) {
                    Poll::Ready(hold) => self.visit(hold),
                    Poll::Pending => self.busy.push(claim),
                }
            }
        }
        while let Some(claim) = self.busy.last_mut() {
            let hold = ready!(claim.poll(waker));
            self.busy.pop();
            self.visit(hold);
        }
        Poll::Ready(())
    }

    fn pin_next_stripe(&mut self) -> Option<Vec<EntryClaim<'m, K, V>>> {
        let ids = self.map.nth(self.next_stripe)?.pin_all();
        self.next_stripe += 1;
        let claim = |id| EntryClaim::new(self.map.clone(), id, Access::Write);
        Some(ids.into_iter().map(claim).collect())
    }

    fn visit(&mut self, mut hold: Hold<'m, K, V>) {
        if !(self.keeps)(&mut self.filter, &mut hold) {
            // Its drop may call the map, so the key is unlocked first.
            let _removed = hold.slot().take();
            drop(hold);
        }
    }
}

impl<K, V, F> Future for Retain<'_, K, V, F> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        cooperate(context, |waker| self.poll_keys(Some(waker)))
    }
}

impl<K, V, F> fmt::Debug for Retain<'_, K, V, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Retain")
            .field("waiting_for", &self.busy.len())
            .finish_non_exhaustive()
    }
}
