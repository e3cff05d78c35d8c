//! The further holds that coordinators have made in a lease.
//!
//! Each is a hold of the engine. Its holder has a record without a lock, whose receipt names the
//! hold. So a retry of its request gets the same one.
//!
//! # A release by token
//!
//! Such a release ends a hold that is detached. But `detach` does not wait, so the release may
//! overtake its message, and would end the hold of a guard instead (I1). So it is *deferred* while
//! the lease has a further hold with a remote guard, and none that is known to be detached. It
//! flags the record of one such guard.
//!
//! | a guard with the flag | then |
//! |---|---|
//! | is detached | its hold ends |
//! | is released | its hold ends, and the release by token begins again |
//! | lets its hold lapse | nothing: the detached hold lasts until its deadline |
//!
//! All of that runs under the lock of the book. `tests/spin/clusters/reentries.pml` checks it.

use std::collections::BTreeSet;
use std::sync::OnceLock;

use super::Holders;
use super::book::{Book, Shard};
use super::call::Call;
use super::receipts::{self, Fact, Receipt};
use crate::engine::Engine;
use crate::node::wire::Digest;
use crate::queue::LockName;
use crate::sync::{Mutex, Ordering};
use crate::table::Name;
use crate::types::{HolderId, Key, Tick, Token};

/// The leases whose number of holds is unknown, so that no release by token may end them (I1). Only
/// stored data has such leases (`migrate/tallies.rs`). No token comes twice, so none is taken out.
#[derive(Debug, Default)]
pub(super) struct Uncounted(OnceLock<Mutex<BTreeSet<LockName>>>);

impl Uncounted {
    #[cold]
    pub(super) fn add(&self, leases: impl Iterator<Item = LockName>) {
        self.0.get_or_init(Mutex::default).lock().extend(leases);
    }

    #[inline]
    pub(super) fn has(&self, lease: LockName) -> bool {
        self.0.get().is_some_and(|all| all.lock().contains(&lease))
    }
}

impl Book {
    /// Notes that the holder's request has got that further hold.
    #[cold]
    pub(super) fn add_reentry(&mut self, id: HolderId, (key, token): LockName, hold: u64) {
        let receipt = Receipt {
            token,
            number: hold,
            key: Some(key),
            ..Receipt::default()
        };
        if let Some(record) = self.record(id) {
            receipt.write(&mut record.core.state.lock().undone);
        }
        self.reentries.insert((key, id));
        self.note(id, key);
    }

    /// Defers a release by token if it has to. `known` is the digest of the further holds whose
    /// guards are on the caller's node: no `detach` of those is on its way.
    pub(super) fn defer_release(&mut self, engine: &Engine, name: &Name, known: Digest) -> bool {
        let key = name.key;
        let of_key = (key, HolderId::new(0, 0))..=(key, HolderId::new(u64::MAX, u64::MAX));
        if self.reentries.range(of_key.clone()).next().is_none() {
            return false;
        }
        let Some(guarded) = engine.queues().guarded_holds(name) else {
            return false;
        };
        if Digest::of_holds(key, guarded.all) == known {
            return false;
        }
        let lease = engine.leases().find(name, engine.time.now());
        let Some(lease) = lease.map(|seen| seen.contents) else {
            return false;
        };
        // An earlier lease of the owner may have had the same numbers.
        let mut newest: Option<(Token, HolderId)> = None;
        for &(_, id) in self.reentries.range(of_key) {
            let Some(record) = self.record(id).filter(|_| id.owner() == lease.owner) else {
                continue;
            };
            let undone = &record.core.state.lock().undone;
            if let Some(receipt) = Receipt::read(undone)
                && guarded.rivals.binary_search(&receipt.number).is_ok()
                && is_of_lease(engine, &receipt, name, receipts::has_passed(undone, 0))
                && !Fact::DefersRelease.is_in(undone)
                && !Fact::Released.is_in(undone)
            {
                newest = newest.max(Some((receipt.token, id)));
            }
        }
        let Some((id, record)) = newest.and_then(|(_, id)| Some((id, self.record(id)?))) else {
            return false;
        };
        Fact::DefersRelease.add_to(&mut record.core.state.lock().undone);
        self.note_decision(engine, id, key);
        true
    }
}

/// Whether a receipt is for that lease. The token in it is out of date if its guard has changed its
/// mode.
fn is_of_lease(engine: &Engine, receipt: &Receipt, name: &Name, has_changed: bool) -> bool {
    let present = |token| {
        let found = engine
            .leases()
            .find(&Name { token, ..*name }, engine.time.now());
        found.map(|seen| seen.contents.token)
    };
    match present(receipt.token) {
        None => has_changed,
        own => own == present(name.token),
    }
}

impl Holders {
    /// Defers a release by token that this node has got from no coordinator, or ignores it.
    #[inline]
    pub(super) fn defer_release(&self, engine: &Engine, lock: LockName) -> bool {
        if self.uncounted.has(lock) {
            let name = engine.name(lock.0, lock.1);
            return engine.leases().validate(&name, engine.time.now()).is_ok();
        }
        self.has_reentries.load(Ordering::SeqCst) && self.defer_release_slow(engine, lock)
    }

    #[cold]
    fn defer_release_slow(&self, engine: &Engine, (key, token): LockName) -> bool {
        let name = engine.name(key, token);
        if !engine.queues().was_entered(&name) {
            return false;
        }
        let Some(span) = engine.span_of((key, token)) else {
            return false;
        };
        let _postponed = crate::sync::wake::postpone();
        let mut is_deferred = false;
        if let Some(shard) = self.shard_at(span.start()) {
            shard.visit(|shard, book| {
                if book.is_serving() && shard.span.has(span.start()) {
                    is_deferred = book.defer_release(engine, &name, Digest::default());
                }
            });
        }
        is_deferred
    }
}

impl Call<'_> {
    /// The name of the holder's further hold, if it has got one.
    #[inline]
    pub(super) fn reentry(&self) -> Option<Name> {
        let receipt = Receipt::read(&self.holder.core.state.lock().undone)?;
        Some(Name {
            hold: receipt.number,
            ..self.engine.name(receipt.key?, receipt.token)
        })
    }

    /// Takes back the further hold of a holder that is aborted, since no guard has got it.
    #[inline(never)]
    pub(super) fn cancel_reentry(&mut self, shard: &Shard, book: &mut Book) {
        book.catch_up(self.id);
        if let Some(name) = self.reentry()
            && self
                .engine
                .node()
                .routes
                .at(name.key, None, |at| shard.span.has(at))
                == Some(true)
        {
            self.engine.queues().cancel_hold(&name);
            book.note(self.id, name.key);
        }
    }

    /// The deadline of the lease of that hold, while the hold is there. Its record has to last as
    /// long.
    #[cold]
    pub(super) fn deadline_of_reentry(&self, name: &Name) -> Option<Tick> {
        let leases = self.engine.leases();
        let now = self.engine.time.now();
        let mut found = leases.find(name, now);
        if found.is_none() && receipts::has_passed(&self.holder.core.state.lock().undone, 0) {
            let all = leases.all_live(name.key, now).into_iter();
            found = all
                .map(|seen| seen.contents)
                .filter(|lease| lease.owner == self.id.owner() && lease.token > name.token)
                .find_map(|lease| {
                    let token = lease.token;
                    leases.find(&Name { token, ..*name }, now)
                });
        }
        Some(found?.contents.deadline)
    }
}

impl Digest {
    pub(in crate::node) fn of_holds(key: Key, numbers: impl IntoIterator<Item = u64>) -> Self {
        let mut digest = Self::default();
        for number in numbers {
            digest.add((key, Token::NONE), number);
        }
        digest
    }
}
