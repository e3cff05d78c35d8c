//! The details of leases and blocked keys, for the lists of a node.

use std::time::Duration;

use super::{Scan, Scanned};
use crate::engine::SeenLease;
use crate::engine::lease_times::over_and_delayed;
use crate::queue::{LockName, QueuedLease, SessionCore};
use crate::sync::Arc;
use crate::table::Layout;
use crate::types::{Attributes, Key, Mode, OwnerId, Timestamp};

/// A live lease, or a lock in a space.
pub(crate) struct LiveLockDetails {
    pub(crate) owner: OwnerId,
    pub(crate) mode: Mode,
    pub(crate) remaining: Duration,
    pub(crate) granted: Option<Timestamp>,
    pub(crate) session: Option<Arc<SessionCore>>,
    pub(crate) was_transferred: bool,
    pub(crate) attributes: Attributes,
    /// The limit that a call has set for its key, if it is a permit.
    pub(crate) set_limit: Option<u32>,
}

impl LiveLockDetails {
    fn add(&mut self, holder: &QueuedLease) {
        self.granted = holder.granted.or(self.granted);
        self.session = holder.session.clone().filter(|own| !own.is_automatic());
        self.was_transferred = holder.was_transferred;
    }
}

impl<L: Layout> Scan<'_, L> {
    /// The live leases of one class of keys, and the keys that are [blocked](Self::blocked_for).
    pub(crate) fn leases_and_blocked(self, class: usize, bits: u32) -> (Vec<SeenLease>, Vec<Key>) {
        let mut blocked = vec![];
        let leases = self.collect_and_visit(class, bits, &mut |key, queue, tick| {
            if over_and_delayed(&self.engine.time, queue, tick).1.is_some() {
                blocked.push(key);
            }
        });
        (leases, blocked)
    }

    /// For how long the minimum hold or the lock-delay of an earlier lease blocks the key.
    pub(crate) fn blocked_for(self, key: Key) -> Option<Duration> {
        let engine = self.engine;
        let time = &engine.time;
        let mut left = None;
        engine
            .queues()
            .with_key(key, engine.table.hash(key), |locked| {
                locked.scan(&mut |part, now| {
                    if let Scanned::Queue(_, queue) = part {
                        let (_, until) = over_and_delayed(time, queue, time.tick_of(now));
                        left = until.map(|until| time.until(until, now));
                    }
                });
            });
        left
    }

    /// `None` if the lease is over.
    pub(crate) fn describe(self, (key, token): LockName) -> Option<LiveLockDetails> {
        let engine = self.engine;
        let now = engine.time.now();
        let name = engine.name(key, token);
        let space = engine.spaces().of(key);
        let seen = match &space {
            Some(space) => engine.spaces().validate(space, (key, token)).ok()?,
            None => engine.leases().validate(&name, now).ok()?,
        };
        let mut details = LiveLockDetails {
            owner: seen.contents.owner,
            mode: seen.mode,
            remaining: engine.time.until(seen.contents.deadline, now),
            granted: engine.table.granted_at(key, token),
            session: None,
            was_transferred: false,
            attributes: seen.attributes,
            set_limit: (seen.mode.permit_limit()).and_then(|_| engine.queues().limit_of(key)),
        };
        if let Some(space) = space {
            details.granted = engine.spaces().granted_at(&space, (key, token));
        } else if seen.handle.is_in_session() {
            // The table has it, and only a scan of its key finds the session.
            engine.queues().with_key(key, name.hash, |locked| {
                locked.scan(&mut |part, _| {
                    if let Scanned::Queue(_, queue) = part
                        && let Some(holder) = queue.holders.get(token)
                    {
                        details.add(holder);
                    }
                });
            });
        } else {
            engine.queues().read_holder(&name, |holder| {
                details.add(holder);
                Some(())
            });
        }
        Some(details)
    }
}
