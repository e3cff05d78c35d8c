//! The short way of plain leases while the engine has event streams (`observe.rs`).
//!
//! A lease that stands alone in its bucket, of a key without a queue, is granted and released by the table's fast paths.
//! Here this happens under the lock of the key's queue, and the change is told before that lock is free again: so the
//! events of a key come in their order. Everything else goes the long way, and so does an engine with introspection.

use super::Engine;
use super::thread_state::{self, ThreadState};
use crate::events::{Event, EventKind};
use crate::queue::{Acquired, PlainRequest};
use crate::table::{Contents, Handle, Layout, Stamp};
use crate::types::{FencingToken, Key, Mode, OwnerId, Timestamp};

impl<L: Layout> Engine<L> {
    /// Grants a lease, and tells of it. `None` if the case is not that simple; then nothing has happened.
    pub(super) fn grant_observed(
        &self,
        thread: &mut ThreadState,
        (plain, mode): (&PlainRequest, Mode),
        hash: u64,
        deadline: u64,
    ) -> Option<Acquired> {
        if self.keeps_names() || self.capacity.is_some() || self.table.exact {
            return None;
        }
        let mut stripe = self.queues.lock(hash);
        if stripe.is_closed() || stripe.get(plain.key).is_some() {
            return None;
        }
        let stamp = Stamp::new::<L>(deadline).of_mode(mode);
        let ask = plain.ask(hash, deadline, mode);
        let granted = self.table.grant_if_empty(thread, &ask, &stamp)?;
        self.schedule(granted.handle.cell(), granted.wheel, deadline);
        self.tell_plain(thread, &[EventKind::Granted], &ask.contents(granted.token));
        drop(stripe);
        Some(Acquired::new(&granted, deadline))
    }

    /// Releases a lease that is in the state in which its guard saw it last, and tells of it. False if the case is not
    /// that simple; then nothing has happened.
    pub(super) fn release_observed(
        &self,
        thread: &mut ThreadState,
        handle: Handle,
        (key, token): (Key, u64),
    ) -> bool {
        if self.keeps_names() || self.capacity.is_some() {
            return false;
        }
        let mut stripe = self.queues.lock(self.table.hash(key));
        // Without observers no renewal or end needs that lock. None is under way any more, but for those that began
        // before the first observer came.
        let Some(lease) = self.table.unchanged_lease(handle, key, token) else {
            return false;
        };
        let live = self.time.is_before(self.time.now(), lease.deadline);
        if !live
            || !handle.was_alone()
            || stripe.get(key).is_some()
            || !self.table.release_fast(&mut thread.local, handle, token)
        {
            return false;
        }
        // The bucket is empty now, so the key is no longer in use.
        self.tell_plain(thread, &[EventKind::Released, EventKind::Reclaimed], &lease);
        true
    }

    /// Tells of what has happened to a lease in the table, in that order. The caller holds the lock of the key's queue.
    fn tell_plain(&self, thread: &mut ThreadState, kinds: &[EventKind], lease: &Contents) {
        // Read under the lock, so that the times rise with the order of events.
        let at = Timestamp::from_nanos(self.time.now());
        let event = |&kind: &EventKind| Event {
            kind,
            at,
            key: lease.key,
            name: None,
            owner: OwnerId(lease.owner),
            token: FencingToken::granted(lease.token),
            mode: lease.mode.get(),
            deadline: self.time.start_of(lease.deadline),
        };
        self.metrics.events(thread, kinds.iter().map(event));
        self.write(thread, &kinds.iter().map(event));
    }

    /// Puts back the state after such an operation.
    pub(super) fn put_observed(state: Box<ThreadState>) {
        if state.has_news() {
            Self::notify(state);
        } else {
            thread_state::put(state);
        }
    }
}
