//! The flushes that show that this node still leads a log in which requests wait. All waiters of a
//! log share them.
//!
//! A flush may run the user's code, so it begins and is dropped outside of the lock. Two threads
//! may then begin one each, which is harmless.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::engine::Engine;
use crate::manager::Flush;
use crate::node::holder_records::RecordShard;
use crate::sync::{Arc, Mutex};
use crate::types::Timestamp;

/// Between two flushes for waiters.
const PAUSE: Duration = Duration::from_secs(1);
/// For so long, a flush confirms the waits of a cycle. No election is that quick.
const RECENT: Duration = Duration::from_millis(50);

/// By the serial numbers of their logs.
#[derive(Default)]
pub(super) struct Proofs(Mutex<BTreeMap<u64, Arc<Proof>>>);

struct Proof {
    flush: Flush,
    began: Timestamp,
    /// When the flush before it began, if that has succeeded.
    previous: Option<Timestamp>,
}

impl Proof {
    fn proven(&self) -> Option<Timestamp> {
        match self.flush.now() {
            Some(result) => result.is_ok().then_some(self.began),
            None => self.previous,
        }
    }
}

impl Proofs {
    /// The proof for a shard with a journal. A new one replaces one that has failed, or has ended
    /// and is older than `pause`.
    fn of(&self, engine: &Engine, shard: &RecordShard, pause: Duration) -> Option<Arc<Proof>> {
        let serial = shard.logged()?.0.serial;
        let now = engine.time.precise_now();
        let last = self.0.lock().get(&serial).cloned();
        if let Some(last) = &last
            && (last.flush.now())
                .is_none_or(|result| result.is_ok() && now < last.began.saturating_add(pause))
        {
            return Some(Arc::clone(last));
        }
        let next = Arc::new(Proof {
            flush: Flush::new(engine, shard.span.clone()),
            began: now,
            previous: last.and_then(|last| last.proven()),
        });
        let replaced = self.0.lock().insert(serial, Arc::clone(&next));
        drop(replaced);
        Some(next)
    }

    /// Whether this node may be deposed: a flush has failed, or is overdue.
    pub(super) fn is_in_doubt(&self, engine: &Engine, shard: &RecordShard) -> bool {
        self.of(engine, shard, PAUSE).is_some_and(|proof| {
            let is_overdue = proof.began.saturating_add(PAUSE / 2) <= engine.time.precise_now();
            match proof.flush.now() {
                Some(result) => result.is_err(),
                None => is_overdue,
            }
        })
    }

    /// Whether this node has led the shard just now.
    pub(super) fn is_recent(&self, engine: &Engine, shard: &RecordShard) -> bool {
        let oldest = engine.time.precise_now().saturating_sub(RECENT);
        self.of(engine, shard, RECENT / 4)
            .is_none_or(|proof| proof.proven().is_some_and(|proven| proven >= oldest))
    }

    /// No request waits any more.
    pub(super) fn clear(&self) {
        let all = std::mem::take(&mut *self.0.lock());
        drop(all);
    }
}
