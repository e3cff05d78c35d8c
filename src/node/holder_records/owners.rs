//! An owner is a number on its coordinator. A lease has only the number, so its records have to say
//! whose it is. They move with it, and are in the journal.
//!
//! 1. The ids of a coordinator count up from its origin. So a request knows its *siblings*, the
//!    numbers of the other holders of its coordinator (`queueing.rs`).
//! 2. A lease belongs to the coordinator of the records that have its holds. One that was
//!    transferred belongs to none. One without a record belongs to the node's own callers.
//! 3. The engine can't read a book. So a reentrant request brings the tokens of its own leases,
//!    and enters no others. They are read under the lock of the book.
//! 4. A hand-over needs no such lock, so a list may lack a lease, but never has a foreign one. It
//!    adds its own grants, and the request that has got a lease updates the waiters' lists.
//! 5. A reentrant request of the node's own callers runs under the lock of the book too. It becomes
//!    a plain one if it could meet the lease of a coordinator.

use std::ops::RangeInclusive;

use super::HolderRecords;
use super::book::{BookState, ShardBook};
use super::call::HolderCall;
use super::record::HolderRecord;
use crate::engine::Engine;
use crate::queue::TransactionCore;
use crate::sync::Ordering;
use crate::sync::wake::postpone;
use crate::table::GrantId;
use crate::types::{HolderId, Key, OwnerId, Token};

/// A live lease, with a holder of one of its holds if it has a record.
type Attributed = (Token, Option<HolderId>);

fn of_owner(key: Key, owner: OwnerId) -> RangeInclusive<(Key, HolderId)> {
    (key, HolderId::new(owner, 0))..=(key, HolderId::new(owner, u64::MAX))
}

/// Gives a request the tokens of the leases that its coordinator has.
fn list_own(engine: &Engine, core: &TransactionCore, key: Key, leases: &[Attributed]) {
    let Some(siblings) = core.siblings() else {
        return;
    };
    let is_own = |&&(token, id): &&Attributed| {
        id.is_some_and(|id| siblings.contains(&id.number()))
            && (engine.leases().owned_until(&engine.name(key, token))).is_some()
    };
    let own = leases.iter().filter(is_own).map(|lease| lease.0).collect();
    core.state.lock().remote.get_or_insert_default().own_leases = own;
}

impl ShardBook {
    /// The key's live leases with that owner number. Takes time in the number of the shard's
    /// records, unless the `likely` holder has the only one.
    fn attribute(
        &mut self,
        engine: &Engine,
        (key, owner): (Key, OwnerId),
        likely: Option<HolderId>,
    ) -> Vec<Attributed> {
        // The leases are read first, so that each hand-over among them has reached its record.
        let live = engine.leases().all_live(key, engine.time.now());
        let waiting = self.waiting.range(of_owner(key, owner));
        for id in waiting.map(|own| own.1).collect::<Vec<_>>() {
            self.catch_up(id);
        }
        let leases = live.iter().map(|seen| &seen.contents);
        let tokens = leases.filter(|own| own.owner == owner).map(|own| own.token);
        let holder = |token| self.holder_of(engine, &engine.name(key, token), owner, likely);
        tokens.map(|token| (token, holder(token))).collect()
    }

    fn holder_of(
        &self,
        engine: &Engine,
        lease: &GrantId,
        owner: OwnerId,
        likely: Option<HolderId>,
    ) -> Option<HolderId> {
        // A former token names the lease too.
        let present = |token| {
            let name = GrantId { token, ..*lease };
            let found = engine.leases().find(&name, engine.time.now());
            found.map(|seen| seen.contents.token)
        };
        let has_first_hold = |record: &HolderRecord| {
            let lock = record.get(lease.key);
            lock.is_some_and(|own| {
                own.token == lease.token || present(own.token) == Some(lease.token)
            })
        };
        if likely.is_some_and(|id| self.record(id).is_some_and(has_first_hold)) {
            return likely;
        }
        let further = self.reentries.range(of_owner(lease.key, owner));
        let further = further.filter_map(|&(_, id)| {
            let facts = self.facts(id)?;
            Some((id, facts.entry?, facts.has_changed() && !facts.is_released))
        });
        // After an upgrade, an entry has a token that names nothing. An earlier lease may have had
        // a hold with the same number, so such an entry counts last, and only the newest one.
        let mut upgraded = None;
        for (id, entry, has_changed) in further {
            let hold = entry.hold;
            let entered = entry.lease.1;
            match present(entered) {
                Some(token) if token == lease.token => return Some(id),
                None if has_changed
                    && (engine.queues().hold_deadline(&GrantId { hold, ..*lease })).is_some() =>
                {
                    upgraded = upgraded.max(Some((entered, id)));
                }
                _ => {}
            }
        }
        let mut records = self.records.iter();
        let first = records.find(|(id, record)| id.owner() == owner && has_first_hold(record));
        first.map(|own| own.0).or(upgraded.map(|own| own.1))
    }
}

impl HolderCall<'_> {
    /// Tells a reentrant request which leases it may enter. Its coordinator may have named the
    /// `first` holder of one.
    #[cold]
    pub(super) fn list_own_leases(&self, book: &mut ShardBook, key: Key, first: Option<u64>) {
        let (core, owner) = (&self.holder.core, self.id.owner());
        if let Some(queueing) = &self.queueing {
            queueing.publish(&mut core.state.lock());
        }
        let likely = first.map(|number| HolderId::new(owner, number));
        let leases = book.attribute(self.engine, (key, owner), likely);
        list_own(self.engine, core, key, &leases);
    }

    /// Lets the reentrant waiters of its owner enter the lease that this holder has got.
    #[inline]
    pub(super) fn admit_siblings(&self, book: &mut ShardBook, key: Key) {
        if !book.waiting.is_empty() && self.holders.has_reentries.load(Ordering::SeqCst) {
            self.admit_siblings_slow(book, key);
        }
    }

    #[cold]
    fn admit_siblings_slow(&self, book: &mut ShardBook, key: Key) {
        let (engine, owner) = (self.engine, self.id.owner());
        let waiting = book.waiting.range(of_owner(key, owner));
        let cores = waiting.filter_map(|&(_, id)| {
            let request = &book.record(id)?.waiting()?.waiter.request;
            request.core().filter(|_| request.reentrant).cloned()
        });
        let cores: Vec<_> = cores.collect();
        if cores.is_empty() {
            return;
        }
        let leases = book.attribute(engine, (key, owner), Some(self.id));
        for core in &cores {
            list_own(engine, core, key, &leases);
        }
        engine.requests().admit_reentrants(key, owner);
    }
}

impl HolderRecords {
    /// See [`RecordHost::with_owner`](crate::engine::seam::RecordHost::with_owner).
    pub(super) fn while_no_coordinator_asks(
        &self,
        engine: &Engine,
        (key, owner): (Key, OwnerId),
        enter: &mut dyn FnMut(bool),
    ) {
        let _postponed = postpone();
        loop {
            let shard = engine.node().routes.at(key, None, |at| self.shard_at(at));
            let Some(shard) = shard.flatten() else {
                return enter(false);
            };
            let mut book = shard.lock();
            if matches!(book.state, BookState::Replaced(_)) {
                continue;
            }
            // First, since such a waiter may be granted the key at any time.
            let is_awaited = book.waiting.range(of_owner(key, owner)).next().is_some();
            let leases = book.attribute(engine, (key, owner), None);
            let is_foreign = leases.iter().any(|lease| lease.1.is_some());
            return enter(is_foreign || leases.is_empty() && is_awaited);
        }
    }
}
