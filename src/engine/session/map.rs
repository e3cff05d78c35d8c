//! The sessions of a manager, by number.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::task::Waker;

use foldhash::fast::{FixedState, RandomState};

use super::deferred::{Deferred, LISTS, is_list};
use super::{LiveSessions, SHARDS, SessionStripe};
use crate::engine::stripes;
use crate::engine::thread_state::set_signals;
use crate::queue::SessionCore;
use crate::sync::shrink::shrink;
use crate::sync::{Arc, AtomicBool, AtomicU64, Mutex, MutexGuard, Ordering};
use crate::types::{HolderId, Loss, OwnerId, SharedSort};

impl LiveSessions {
    pub(in crate::engine) fn new() -> Self {
        Self {
            shards: stripes(),
            deferred: Deferred::new(),
            by_id: stripes(),
            exported: Mutex::default(),
            has_exported: AtomicBool::new(false),
            next_id: AtomicU64::new(LISTS as u64),
            is_used: AtomicBool::new(false),
        }
    }

    pub(super) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Called before the table gets the cell of a session's lease. The grant of that cell publishes
    /// this, too.
    #[inline]
    pub(super) fn note_use(&self) {
        if !self.is_used() {
            self.is_used.store(true, Ordering::Relaxed);
        }
    }

    /// Whether a session was ever opened, or a lease deferred.
    #[inline]
    pub(in crate::engine) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    fn shard(&self, id: u64) -> &Mutex<SessionStripe> {
        &self.shards[id as usize % SHARDS]
    }

    /// Adds a session, unless the manager `is_closed`. So each one is added, and then found by
    /// [`close`](Self::close), or is not added.
    pub(super) fn insert(&self, core: &Arc<SessionCore>, is_closed: impl Fn() -> bool) -> bool {
        debug_assert!(!is_list(core.id), "the lists have the lowest numbers");
        let mut shard = self.shard(core.id).lock();
        if is_closed() {
            return false;
        }
        shard.insert(core.id, Arc::clone(core));
        true
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<SessionCore>> {
        self.shard(id).lock().get(&id).map(Arc::clone)
    }

    /// The part of the map of ids that has this one. Its lock comes before that of a session.
    pub(super) fn ids(
        &self,
        id: HolderId,
    ) -> MutexGuard<'_, HashMap<HolderId, Arc<SessionCore>, RandomState>> {
        self.by_id[FixedState::default().hash_one(id) as usize % SHARDS].lock()
    }

    pub(crate) fn with_id(&self, id: HolderId) -> Option<Arc<SessionCore>> {
        self.ids(id).get(&id).cloned()
    }

    pub(super) fn remove(&self, id: u64) {
        // The binding keeps the session until the lock is free again, so it is not dropped under
        // it.
        let removed = self.shard(id).lock().remove(&id);
        if let Some(core) = &removed
            && self.has_exported.load(Ordering::Relaxed)
        {
            self.exported.lock().remove(&(core.owner, id));
        }
    }

    /// Under the lock of its shard, so that a session is either not noted, or its removal finds the
    /// note.
    pub(crate) fn note_exported(&self, core: &SessionCore) {
        let shard = self.shard(core.id).lock();
        if shard.contains_key(&core.id) {
            self.has_exported.store(true, Ordering::Relaxed);
            self.exported.lock().insert((core.owner, core.id));
        }
    }

    #[inline(never)]
    pub(super) fn exported_of(&self, owner: OwnerId) -> Vec<Arc<SessionCore>> {
        let mut ids = vec![];
        for &(_, id) in self.exported.lock().range((owner, 0)..=(owner, u64::MAX)) {
            ids.push(id);
        }
        let mut sessions = vec![];
        for id in ids {
            if let Some(session) = self.get(id) {
                sessions.push(session);
            }
        }
        sessions
    }

    /// All of them, oldest first.
    #[inline(never)]
    pub(in crate::engine) fn all(&self) -> Vec<Arc<SessionCore>> {
        let mut all = vec![];
        for shard in self.shards.iter() {
            for core in shard.lock().values() {
                all.push(Arc::clone(core));
            }
        }
        all.order_by_key(|core| core.id);
        all
    }

    /// Ends all of them, with the manager. The caller wakes the returned wakers.
    pub(super) fn close(&self) -> Vec<Waker> {
        let mut all = vec![];
        for shard in self.shards.iter() {
            let taken = std::mem::take(&mut *shard.lock());
            all.extend(taken.into_values());
        }
        all.order_by_key(|core| core.id);
        let mut wakes = vec![];
        for session in all {
            session.close();
            let watches = session.book.lock().close();
            set_signals(&watches, Loss::Closed, &mut wakes);
        }
        wakes
    }

    pub(super) fn trim(&self) {
        self.deferred.trim();
        for shard in self.shards.iter() {
            shrink(&mut shard.lock());
        }
    }

    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(in crate::engine) fn capacity(&self) -> usize {
        self.shards
            .iter()
            .map(|shard| shard.lock().capacity())
            .sum()
    }

    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(in crate::engine) fn is_empty(&self) -> bool {
        self.shards.iter().all(|shard| shard.lock().is_empty())
    }
}
