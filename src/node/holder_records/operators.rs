//! What an operator needs of the records (`node/inspect.rs`): the holder and the name of each lock,
//! and the end of a holder that its coordinator has not asked for.

use std::time::Duration;

use super::book::{RecordShard, ShardBook};
use super::record::{GrantTime, RecordLock};
use super::{HolderRecords, STRIPES};
use crate::engine::Engine;
use crate::node::ended_transactions::{ShardEnds, TransactionEnding};
use crate::node::label::ClientRun;
use crate::queue::{LockName, TransactionPhase, Waiter};
use crate::sync::Arc;
use crate::sync::wake::postpone;
use crate::types::{HolderId, Nanos, OwnerId};

/// A lock as its record has it. It may be lost.
pub(in crate::node) struct RecordedLock {
    pub(in crate::node) id: HolderId,
    pub(in crate::node) is_prepared: bool,
    pub(in crate::node) name: Option<Arc<[u8]>>,
    ttl: Duration,
    granted: GrantTime,
}

impl RecordedLock {
    /// For how long it has been held, if that is known. The engine may know the age of its lease
    /// on this node.
    pub(in crate::node) fn age(&self, engine: &Engine, here: Option<Duration>) -> Option<Duration> {
        let now = engine.date_of(engine.time.now());
        let date = self.granted.date(engine, self.ttl);
        let own = date.map(|date| now.saturating_sub(date).to_duration());
        match self.granted {
            GrantTime::At(_) => own.max(here),
            GrantTime::Until(_) | GrantTime::Unknown => here.or(own),
        }
    }
}

/// What a holder had when it was [evicted](HolderRecords::evict).
#[derive(Default)]
pub(in crate::node) struct Evicted {
    pub(in crate::node) locks: u64,
    pub(in crate::node) has_waited: bool,
    pub(in crate::node) was_prepared: bool,
}

/// What a holder has in one shard.
pub(in crate::node) struct Holding {
    /// Those that are in force.
    pub(in crate::node) locks: u64,
    pub(in crate::node) waits: bool,
    pub(in crate::node) is_prepared: bool,
    /// The time of day at which it got the oldest of those locks.
    pub(in crate::node) first_grant: Option<Nanos>,
}

/// A holder of a client, in the order in which they are ended. Waiters come first, so that none
/// gets a lock of the others. Sessions come last, when their leases have been counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node) enum Busy {
    Waiter(HolderId),
    Holder(HolderId),
    Session(HolderId),
}

type VisitHolder<'v> = &'v mut dyn FnMut(HolderId, &dyn Fn() -> Holding);

/// Takes a lock, its owner, and a function that reads the rest. It must take no lock.
type VisitLock<'v> = &'v mut dyn FnMut(LockName, OwnerId, &dyn Fn() -> RecordedLock);

impl RecordShard {
    pub(in crate::node) fn is_serving(&self) -> bool {
        self.lock().is_serving()
    }

    /// Visits its holders, each with a function that counts what that has.
    pub(in crate::node) fn each_holder(&self, engine: &Engine, visit: VisitHolder<'_>) {
        let _postponed = postpone();
        let now = engine.time.now();
        let book = self.lock();
        for (id, record) in book.records.iter() {
            visit(id, &|| {
                let mut holding = Holding {
                    locks: has_further_hold(engine, &book, id).into(),
                    waits: record
                        .waiting()
                        .is_some_and(|own| !own.waiter.is_answered()),
                    is_prepared: record
                        .core
                        .read(|state| state.phase == TransactionPhase::Prepared),
                    first_grant: None,
                };
                for lock in record.locks() {
                    if lock.is_in_place(engine, now) || is_in_force(engine, lock) {
                        let date = lock.granted.date(engine, record.core.ttl());
                        holding.locks += 1;
                        holding.first_grant = holding.first_grant.into_iter().chain(date).min();
                    }
                }
                holding
            });
        }
    }

    /// The holders of a client that have a lock, a hold or a wait. `None` unless it serves.
    pub(in crate::node) fn holders_of(&self, client: &ClientRun) -> Option<Vec<Busy>> {
        let book = Some(self.lock()).filter(|book| book.is_serving())?;
        let mut holders = vec![];
        for (id, record) in book.records.iter().filter(|own| client.has_made(own.0)) {
            if record.waiting().is_some() {
                holders.push(Busy::Waiter(id));
            } else if !record.is_idle()
                || record.role.facts().is_some_and(|own| own.entry.is_some())
            {
                holders.push(Busy::Holder(id));
            }
        }
        let sessions = book.sessions.keys().filter(|&&id| client.has_made(id));
        holders.extend(sessions.map(|&id| Busy::Session(id)));
        Some(holders)
    }
}

impl HolderRecords {
    /// The number of parts for [`each_lock`](Self::each_lock). A holder stays in its part.
    pub(in crate::node) const PARTS: usize = STRIPES;

    /// Visits the locks of the holders in one part. It holds a book for one record at a time.
    pub(in crate::node) fn each_lock(&self, part: usize, visit: VisitLock<'_>) {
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
                    visit(lock.id(), id.owner(), &|| RecordedLock {
                        id,
                        is_prepared: record
                            .core
                            .read(|state| state.phase == TransactionPhase::Prepared),
                        ttl: record.core.ttl(),
                        name: lock.name.clone(),
                        granted: lock.granted,
                    });
                }
            });
        }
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
        shards: &[Arc<RecordShard>],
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
                evicted.locks += u64::from(has_further_hold(engine, book, id));
                for lock in book.records[&id].locks() {
                    evicted.locks += u64::from(revoke(engine, lock));
                }
            });
            evicted.was_prepared = call.is_prepared && evicted.locks > 0;
            let ended = call.abort_records(None, shards);
            if call.holder.core.ttl < memory {
                let until = ShardEnds::generation(call.now, memory);
                self.sweep_after(engine, until);
                for listed in ended {
                    listed.visit(|_, book| {
                        if book.is_serving() {
                            book.list_end(&self.ended, until, id, TransactionEnding::Aborted(None));
                        }
                    });
                }
            }
            evicted
        })
    }
}

fn is_in_force(engine: &Engine, lock: &RecordLock) -> bool {
    if engine.spaces().of(lock.key).is_some() {
        let transactions = engine.transactions().in_part();
        return transactions.find(lock.key, lock.token).is_some();
    }
    let name = engine.name(lock.key, lock.token);
    engine.leases().owned_until(&name).is_some()
}

/// Whether the holder has entered the lease of another one, and that hold is in force.
fn has_further_hold(engine: &Engine, book: &ShardBook, id: HolderId) -> bool {
    let hold = book.reentry(engine, id);
    hold.is_some_and(|hold| engine.queues().hold_deadline(&hold).is_some())
}

/// Whether the lock was in force. One in a space is left to the abort: it has no lock-delay.
fn revoke(engine: &Engine, lock: &RecordLock) -> bool {
    is_in_force(engine, lock)
        && (engine.spaces().of(lock.key).is_some()
            || (engine.leases()).revoke_one(&engine.name(lock.key, lock.token)))
}
