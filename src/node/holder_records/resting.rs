//! The leases and calls that are *at rest*. Most of them never wait, and no other thread looks for
//! them. So such a holder is only its one record, and the stripe of its id names that shard.
//!
//! | a holder | event | then |
//! |---|---|---|
//! | unknown | it is granted a free key, without options | at rest |
//! | unknown | it arrives with its shard, as a lease without facts | at rest |
//! | at rest | its lease is checked or renewed | at rest |
//! | at rest | its lease is released in force | unknown, and its end is listed |
//! | at rest | any [`HolderCall`]; a sweep finds it due, and without a lease | active |
//! | active | a call ends, and a record can say all that its core does | at rest |
//!
//! The first four are what a call would do. They leave each error, and each retry, to a call.
//!
//! All changes between the states hold the stripe, *then* the book. A cut holds only the book, and
//! reads either form of the record.

use std::collections::hash_map::Entry;

use smallvec::SmallVec;

use super::book::{RecordShard, ShardBook};
use super::call::{Addressee, HolderCall, kept_after_call, kept_for_time};
use super::evaluate::Checker;
use super::record::{HolderRecord, RecordCore, RecordLock};
use super::request::LockArguments;
use super::{ActiveHolder, HolderRecords, HolderStripe};
use crate::engine::Engine;
use crate::node::ended_transactions::{ShardEnds, TransactionEnd, fingerprint};
use crate::node::export_content::SavedRecord;
use crate::node::stored_record::{HolderKind, RecordRole};
use crate::node::wire::RequestOp;
use crate::queue::{LockName, TransactionCore, TransactionPhase};
use crate::routing::Span;
use crate::sync::Arc;
use crate::sync::wake::postpone;
use crate::types::{HolderId, SlabMap, Tick, Token};

impl Addressee<'_> {
    /// Asks the table for the lease of a holder that the node does not know. `granted` gets its
    /// token, and the tick until which that is safe. False if the request needs a call instead.
    #[inline]
    pub(super) fn ask_at_rest(
        self,
        shard: &Arc<RecordShard>,
        asked: &LockArguments,
        granted: impl FnOnce(Token, Tick),
    ) -> bool {
        let Self {
            engine,
            holders,
            id,
            ttl,
        } = self;
        // A search that follows owners has to find the coordinator of each lock.
        if asked.age.is_some() || engine.detector.is_on() {
            return false;
        }
        let _postponed = postpone();
        let now = engine.time.now();
        let stripe = &mut *holders.stripe(id);
        let Entry::Vacant(vacant) = stripe.resting.entry(id) else {
            return false;
        };
        if stripe.active.contains_key(&id) || !holders.ended.of(id).is_empty() {
            return false;
        }
        let mut book = shard.lock();
        if !book.is_serving() {
            return true;
        }
        let Some(lease) = asked.grant(engine, shard, &mut book.gate, &self.plain(asked.key), now)
        else {
            return true;
        };
        let kept_until = kept_after_call(engine, ttl, now);
        let new = || HolderRecord::new(RecordCore::at_rest(ttl, kept_until));
        let record = book.records.insert_with(id, new);
        record.role.add_kind(asked.kind);
        asked.add_to(record, engine, &lease);
        book.note(id, asked.key);
        drop(book);
        vacant.insert(Arc::clone(shard));
        holders.sweep_at(engine, kept_until);
        let checker = Checker {
            engine,
            now,
            is_durable: shard.journal.is_some(),
        };
        if let Ok(until) = checker.within_term((asked.key, lease.token), lease.deadline) {
            granted(lease.token, until);
        }
        true
    }

    /// Checks, renews or releases the lease of a holder at rest, if the request `names` just that.
    /// Returns its shard, and the tick until which it is safe. `None` if that needs a call.
    #[inline]
    pub(super) fn use_at_rest(
        self,
        op: &RequestOp,
        names: impl FnOnce(&Arc<RecordShard>, &RecordLock) -> bool,
    ) -> Option<(Arc<RecordShard>, Tick)> {
        let Self {
            engine,
            holders,
            id,
            ..
        } = self;
        if !matches!(
            op,
            RequestOp::Commit | RequestOp::UnawaitedCommit | RequestOp::Confirm(_)
        ) {
            return None;
        }
        let _postponed = postpone();
        let mut stripe = holders.stripe(id);
        let shard = stripe.resting.get(&id)?;
        let mut book = shard.lock();
        let is_serving = book.is_serving();
        let record = book.records.get_mut(&id).filter(|_| is_serving)?;
        debug_assert!(
            record.core.active().is_none(),
            "an active holder is not at rest"
        );
        let own_ttl = record.core.ttl();
        let is_simple = record.is_simple();
        let [lock] = record.locks_mut() else {
            return None;
        };
        if !is_simple || lock.rare.is_some() || !names(shard, lock) {
            return None;
        }
        let now = engine.time.now();
        let checker = Checker {
            engine,
            now,
            is_durable: shard.journal.is_some(),
        };
        let name = lock.id();
        let RequestOp::Confirm(ttl) = *op else {
            checker.within_term(name, checker.check(lock).ok()?).ok()?;
            let until = ShardEnds::generation(now, own_ttl);
            let end = holders
                .ended
                .list(&Arc::new(TransactionEnd::of_one(id, fingerprint(name))), 1);
            book.release_committed(engine, id, now);
            book.add_end(until, &end);
            drop(book);
            holders.sweep_after(engine, until);
            return Some((stripe.resting.remove(&id)?, Tick::ZERO));
        };
        if checker.was_entered(lock) {
            return None;
        }
        let until = checker
            .confirm(shard, &mut book, id, ttl, &mut |_| {})
            .ok()?;
        if let RecordCore::AtRest { kept_until, .. } = &mut book.records.get_mut(&id)?.core {
            *kept_until = kept_after_call(engine, own_ttl, now).max(*kept_until);
        }
        Some((Arc::clone(shard), until))
    }
}

impl HolderStripe {
    /// Gives a holder at rest a core. `None` if it is not at rest, or its shard has left.
    #[inline]
    pub(super) fn wake(
        resting: &mut super::Resting,
        engine: &Engine,
        holders: &HolderRecords,
        id: HolderId,
    ) -> Option<ActiveHolder> {
        if resting.is_empty() {
            return None;
        }
        holders.wake_in(engine, id, &resting.remove(&id)?)
    }

    /// Forgets the holders at rest whose shards have left.
    pub(super) fn drop_departed(&mut self) {
        self.resting.retain(|id, listed| {
            let mut is_here = !listed.is_gone();
            if !is_here {
                listed.visit(|_, book| is_here |= book.records.contains_key(id));
            }
            is_here
        });
    }

    /// The shards that have the records of a holder, or that have been replaced by those.
    pub(super) fn shards_of(&self, id: HolderId) -> SmallVec<Arc<RecordShard>, 4> {
        let active = self.active.get(&id).into_iter().flat_map(|own| &own.shards);
        active.chain(self.resting.get(&id)).cloned().collect()
    }
}

impl HolderRecords {
    /// Adds the record of a lease to a book that arrives, and returns the tick until which it is
    /// kept. `None` if that needs a call.
    pub(super) fn import_at_rest(
        &self,
        engine: &Engine,
        shard: &Arc<RecordShard>,
        saved: &SavedRecord,
        homes: &SlabMap<LockName, Span>,
    ) -> Option<Tick> {
        let id = saved.id;
        let [(name, steps)] = &saved.locks[..] else {
            return None;
        };
        let is_plain = saved.role == RecordRole::Lease(None)
            && saved.phase == TransactionPhase::Active
            && saved.age.is_none()
            && saved.renewed_for.is_zero()
            && saved.undone.is_empty()
            && saved.released.is_empty()
            && !steps.is_empty()
            && name.0.space_of_lock().is_none()
            && engine.spaces().of(name.0).is_none();
        if !is_plain || engine.detector.is_on() {
            return None;
        }
        let _postponed = postpone();
        let stripe = &mut *self.stripe(id);
        let Entry::Vacant(vacant) = stripe.resting.entry(id) else {
            return None;
        };
        if stripe.active.contains_key(&id) || !self.ended.of(id).is_empty() {
            return None;
        }
        let kept_until = kept_for_time(engine, saved.kept_for, engine.time.now());
        let mut book = shard.lock();
        let new = || HolderRecord::new(RecordCore::at_rest(saved.ttl, kept_until));
        let record = book.records.insert_with(id, new);
        record.role.join(&saved.role);
        record.insert(RecordLock::imported(engine, saved, *name, steps, homes));
        vacant.insert(Arc::clone(shard));
        Some(kept_until)
    }

    pub(super) fn is_at_rest(&self, id: HolderId) -> bool {
        self.stripe(id).resting.contains_key(&id)
    }

    #[inline(never)]
    fn wake_in(
        &self,
        engine: &Engine,
        id: HolderId,
        listed: &Arc<RecordShard>,
    ) -> Option<ActiveHolder> {
        let generation = self.generation();
        let mut holder = None;
        // After a split, both halves may have a record without a lease.
        listed.visit(|shard, book| {
            let Some(record) = book.records.get_mut(&id) else {
                return;
            };
            let ttl = record.core.ttl();
            let holder: &mut ActiveHolder = holder.get_or_insert_with(|| {
                let core = (engine.transactions()).core_for_records(id, ttl, engine.time.now());
                ActiveHolder::new(generation, core)
            });
            if let RecordCore::AtRest { kept_until, .. } = record.core {
                let mut state = holder.core.state.lock();
                state.kept_until = state.kept_until.max(kept_until);
            }
            record.core = RecordCore::Active(Arc::clone(&holder.core));
            holder.kind = record.role.kind();
            holder.shards.push(Arc::clone(shard));
        });
        holder
    }

    /// The core of a holder that the node knows. One at rest becomes active.
    pub(super) fn activate(&self, engine: &Engine, id: HolderId) -> Option<Arc<TransactionCore>> {
        let _postponed = postpone();
        let stripe = &mut *self.stripe(id);
        if let Some(holder) = HolderStripe::wake(&mut stripe.resting, engine, self, id) {
            stripe.active.insert(id, holder);
        }
        Some(Arc::clone(&stripe.active.get(&id)?.core))
    }
}

impl HolderCall<'_> {
    /// Lets the holder's record stand for its core, if it can. Returns the shard of that record.
    /// The caller then drops the holder.
    #[inline]
    pub(super) fn lay_to_rest(&self) -> Option<Arc<RecordShard>> {
        let holder = &*self.holder;
        let (HolderKind::Lease | HolderKind::Call, [shard]) = (holder.kind, &holder.shards[..])
        else {
            return None;
        };
        let is_sought = holder.is_published && self.engine.detector.is_on();
        let is_waiting = holder.turn.is_some() || holder.upgrade.is_some();
        if is_sought || is_waiting || holder.has_ranges || !self.ends.is_empty() {
            return None;
        }
        let mut book = Some(shard.lock()).filter(|book| book.is_serving())?;
        let record = book.records.get_mut(&self.id)?;
        let state = holder.core.state.lock();
        let is_plain = state.phase == TransactionPhase::Active
            && state.undone.is_empty()
            && state.age.is_none()
            && state.renew_until == Tick::ZERO
            && record.waiting().is_none();
        is_plain.then(|| {
            record.core = RecordCore::at_rest(holder.core.ttl, state.kept_until);
            Arc::clone(shard)
        })
    }
}

impl ShardBook {
    /// Keeps each record at rest for as long as its lease lasts, and adds the others whose time is
    /// up to `due`. Returns the tick of the next check.
    pub(super) fn check_resting(
        &mut self,
        engine: &Engine,
        tick: Tick,
        due: &mut Vec<HolderId>,
    ) -> Tick {
        let mut next = Tick::ENDLESS;
        for (id, record) in self.records.iter_mut() {
            let lease = record.locks().first().map(RecordLock::id);
            let RecordCore::AtRest { kept_until, .. } = &mut record.core else {
                continue;
            };
            if let Some((key, token)) = lease.filter(|_| *kept_until <= tick) {
                // A look at a queue is no change for its journal.
                let queued = engine.queues().queued_until(key, token);
                let deadline = queued.filter(|&until| until > tick).or_else(|| {
                    let _recording = engine.record(key);
                    engine.transactions().deadline(key, token)
                });
                if let Some(deadline) = deadline {
                    *kept_until = deadline + 1;
                }
            }
            if *kept_until <= tick {
                due.push(id);
            } else {
                next = next.min(*kept_until);
            }
        }
        next
    }
}
