//! The further holds that coordinators have made in a lease.
//!
//! Each is a hold of the engine. Its holder has a record without a lock, whose facts name the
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

use super::HolderRecords;
use super::book::{RecordShard, ShardBook};
use super::call::HolderCall;
use crate::engine::Engine;
use crate::node::stored_record::{Facts, FurtherHold};
use crate::node::wire::Digest;
use crate::queue::LockName;
use crate::sync::{Mutex, Ordering};
use crate::table::GrantId;
use crate::types::{HolderId, Key, Tick, Token};

/// The leases whose number of holds is unknown, so that no release by token may end them (I1). Only
/// stored data has such leases (`migrate/records.rs`). No token comes twice, so none is taken out.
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

impl ShardBook {
    /// Notes that the holder's request has got that further hold.
    #[cold]
    pub(super) fn add_reentry(&mut self, id: HolderId, lease: LockName, hold: u64) {
        let entered = Facts {
            entry: Some(FurtherHold { lease, hold }),
            ..Facts::default()
        };
        self.add_facts(id, &entered);
        self.reentries.insert((lease.0, id));
        self.note(id, lease.0);
    }

    /// The name of the holder's further hold, if it has got one.
    #[inline]
    pub(super) fn reentry(&self, engine: &Engine, id: HolderId) -> Option<GrantId> {
        let FurtherHold { lease, hold } = self.facts(id)?.entry?;
        Some(GrantId {
            hold,
            ..engine.name(lease.0, lease.1)
        })
    }

    /// The deadline of the lease of that hold, while the hold is there. Its record has to last as
    /// long.
    pub(super) fn deadline_of_reentry(&self, engine: &Engine, id: HolderId) -> Option<Tick> {
        let name = self.reentry(engine, id)?;
        let leases = engine.leases();
        let now = engine.time.now();
        let mut found = leases.find(&name, now);
        if found.is_none() && self.facts(id).is_some_and(Facts::has_changed) {
            let all = leases.all_live(name.key, now).into_iter();
            found = all
                .map(|seen| seen.contents)
                .filter(|lease| lease.owner == id.owner() && lease.token > name.token)
                .find_map(|lease| {
                    let token = lease.token;
                    leases.find(&GrantId { token, ..name }, now)
                });
        }
        Some(found?.contents.deadline)
    }

    /// Defers a release by token if it has to. `known` is the digest of the further holds whose
    /// guards are on the caller's node: no `detach` of those is on its way.
    pub(super) fn defer_release(&mut self, engine: &Engine, name: &GrantId, known: Digest) -> bool {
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
            if let Some(facts) = self.facts(id).filter(|_| id.owner() == lease.owner)
                && let Some(FurtherHold {
                    lease: (_, token),
                    hold,
                }) = facts.entry
                && guarded.rivals.binary_search(&hold).is_ok()
                && is_of_lease(engine, token, name, facts.has_changed())
                && !facts.defers_release
                && !facts.is_released
            {
                newest = newest.max(Some((token, id)));
            }
        }
        let Some((_, id)) = newest else {
            return false;
        };
        let deferring = Facts {
            defers_release: true,
            ..Facts::default()
        };
        self.add_facts(id, &deferring);
        self.note(id, key);
        true
    }
}

/// Whether a further hold is in that lease. The token in it is out of date if its guard has changed
/// its mode.
fn is_of_lease(engine: &Engine, entered: Token, name: &GrantId, has_changed: bool) -> bool {
    let present = |token| {
        let found = engine
            .leases()
            .find(&GrantId { token, ..*name }, engine.time.now());
        found.map(|seen| seen.contents.token)
    };
    match present(entered) {
        None => has_changed,
        own => own == present(name.token),
    }
}

impl HolderRecords {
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

impl HolderCall<'_> {
    /// Takes back the further hold of a holder that is aborted, since no guard has got it.
    #[inline(never)]
    pub(super) fn cancel_reentry(&mut self, shard: &RecordShard, book: &mut ShardBook) {
        book.catch_up(self.id);
        if let Some(name) = book.reentry(self.engine, self.id)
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
