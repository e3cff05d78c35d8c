//! What an operator needs of the records (`node/inspect.rs`): the holder and the name of each lock,
//! and the end of a holder that its coordinator has not asked for.

use std::time::Duration;

use super::book::Shard;
use super::record::Lock;
use super::{Holders, Piece, STRIPES};
use crate::engine::Engine;
use crate::engine::seam::coordination::{Detail, Place};
use crate::engine::ticks::nanos;
use crate::node::ended_transactions::{Ending, Ends};
use crate::queue::{LockName, Phase, Waiter};
use crate::sync::Arc;
use crate::types::{HolderId, OwnerId, Tick, Timestamp};

/// A lock as its record has it. It may be lost.
pub(in crate::node) struct Recorded {
    pub(in crate::node) id: HolderId,
    pub(in crate::node) is_prepared: bool,
    pub(in crate::node) name: Option<Arc<[u8]>>,
    ttl: Duration,
    first_deadline: Tick,
}

impl Recorded {
    /// When this node has granted it, to a tick. `None` if it has come from another node.
    pub(in crate::node) fn granted(&self, engine: &Engine) -> Option<Timestamp> {
        let time = &engine.time;
        let deadline = Some(self.first_deadline).filter(|&tick| tick > Tick::ZERO)?;
        let end = time.start_of(deadline.min(time.last_tick()));
        Some(end.saturating_minus(nanos(self.ttl)))
    }
}

/// What a holder had when it was [evicted](Holders::evict).
#[derive(Default)]
pub(in crate::node) struct Evicted {
    pub(in crate::node) locks: u64,
    pub(in crate::node) has_waited: bool,
    pub(in crate::node) was_prepared: bool,
}

/// Takes a lock, its owner, and a function that reads the rest. It must take no lock.
type Visit<'v> = &'v mut dyn FnMut(LockName, OwnerId, &dyn Fn() -> Recorded);

impl Shard {
    pub(in crate::node) fn is_serving(&self) -> bool {
        self.lock().is_serving()
    }
}

impl Piece<'_> {
    /// Gives the item's lock the name that a move or a failover has lost.
    pub(in crate::node) fn restore_name(&self) {
        let target = &self.item.target;
        // Under `Routing::Ranges`, a name is needed for routing, and so is never lost.
        let (Detail::Name(name), Place::Slot(_)) = (&target.detail, &target.place) else {
            return;
        };
        self.shard.visit(|_, book| {
            let record = book.records.get_mut(&self.item.id);
            if let Some(lock) = record.and_then(|record| record.get_mut(target.key)) {
                lock.note_told(Some(name));
            }
        });
    }
}

impl Holders {
    /// The number of parts for [`each_lock`](Self::each_lock). A holder stays in its part.
    pub(in crate::node) const PARTS: usize = STRIPES;

    /// Visits the locks of the holders in one part. It holds a book for one record at a time.
    pub(in crate::node) fn each_lock(&self, part: usize, visit: Visit<'_>) {
        let mut records = vec![];
        let stripe = self.stripes[part].lock();
        for &id in stripe.active.keys().chain(stripe.resting.keys()) {
            records.extend(stripe.shards_of(id).into_iter().map(|shard| (id, shard)));
        }
        drop(stripe);
        for (id, listed) in records {
            listed.visit(|_, book| {
                let Some(record) = book.record(id).filter(|_| book.is_serving()) else {
                    return;
                };
                for lock in record.locks() {
                    visit(lock.id(), id.owner(), &|| Recorded {
                        id,
                        is_prepared: record.core.read(|state| state.phase == Phase::Prepared),
                        ttl: record.core.ttl(),
                        name: lock.name.clone(),
                        first_deadline: lock.first_deadline,
                    });
                }
            });
        }
    }

    /// Whether the holder has a lock whose name neither its key nor its record has.
    pub(in crate::node) fn lacks_names(&self, id: HolderId) -> bool {
        let shards = self.stripe(id).shards_of(id);
        let is_nameless =
            |lock: &Lock| lock.name.is_none() && lock.key.hides_name() && lock.extent().is_none();
        let mut lacks = false;
        for listed in shards {
            listed.visit(|_, book| {
                let record = book.record(id);
                lacks |= record.is_some_and(|record| record.locks().iter().any(is_nameless));
            });
        }
        lacks
    }

    /// The name that the holder has given for the key of its waiter.
    pub(in crate::node) fn name_awaited_by(
        &self,
        id: HolderId,
        waiter: &Arc<Waiter>,
    ) -> Option<Arc<[u8]>> {
        let shards = self.stripe(id).shards_of(id);
        let mut name = None;
        for listed in shards {
            listed.visit(|_, book| {
                if let Some(waiting) = book.record(id).and_then(|record| record.waiting())
                    && Arc::ptr_eq(&waiting.waiter, waiter)
                {
                    name = waiting.name.clone().or_else(|| waiting.told.clone());
                }
            });
        }
        name
    }

    /// Aborts a holder on this node. These shards remember that for its TTL and for that time,
    /// whether they know the holder or not.
    ///
    /// The holder may still be at work. So its leases are revoked, which keeps their lock-delays.
    pub(in crate::node) fn evict(
        &self,
        engine: &Engine,
        id: HolderId,
        memory: Duration,
        spares_prepared: bool,
        shards: &[Arc<Shard>],
    ) -> Evicted {
        self.call(engine, id, engine.time.nearest_ttl(memory), |call| {
            let mut evicted = Evicted::default();
            if spares_prepared && call.is_prepared {
                call.each_record(|_, _, book| {
                    let has_locks = || !book.records[&id].locks().is_empty();
                    evicted.was_prepared |= book.is_serving() && has_locks();
                });
                if evicted.was_prepared {
                    return evicted;
                }
            }
            call.each_record(|call, _, book| {
                if !book.is_serving() {
                    return;
                }
                // First: it may wait for a key that it holds.
                evicted.has_waited |= book.records[&id].waiting().is_some();
                call.refuse_waiting(book, &|_| true);
                for lock in book.records[&id].locks() {
                    evicted.locks += u64::from(revoke(engine, lock));
                }
            });
            evicted.was_prepared = call.is_prepared && evicted.locks > 0;
            let ended = call.abort_records(None, shards);
            if call.holder.core.ttl < memory {
                let until = Ends::generation(call.now, memory);
                self.sweep_after(engine, until);
                for listed in ended {
                    listed.visit(|_, book| {
                        if book.is_serving() {
                            book.list_end(&self.ended, until, id, Ending::Aborted(None));
                        }
                    });
                }
            }
            evicted
        })
    }
}

/// Whether the lock was in force. One in a space is left to the abort: it has no lock-delay.
fn revoke(engine: &Engine, lock: &Lock) -> bool {
    let transactions = engine.transactions().in_part();
    if engine.spaces().of(lock.key).is_some() {
        return transactions.find(lock.key, lock.token).is_some();
    }
    let leases = engine.leases();
    let name = engine.name(lock.key, lock.token);
    leases.owned_until(&name).is_some() && leases.revoke_one(&name)
}
