//! Extends sessions and the locks of transactions when the authority is renewed.
//!
//! No deadline is later than the limit of the authority. But sessions and transactions are kept alive by their TTL,
//! which may be longer than a term. So the engine records the *wanted* deadline, and moves the real one towards it
//! each time that the limit rises. This is an ordinary renewal, which revives nothing (I4).
//!
//! | the wanted deadline | when the limit rises |
//! |---|---|
//! | is beyond the new limit | renewed to the limit; the record stays |
//! | is within it | renewed to the wanted deadline; the record of a lock is dropped |
//! | belongs to a lock that is over | the record is dropped |
//!
//! The holder records the deadline, and then reads the limit. The keeper sets the limit, and then reads the records.
//! Both access a record under one mutex, or by a read-modify-write, so at least one of them renews to the new limit.

use std::collections::BTreeMap;
use std::time::Duration;

use super::AuthorityHandler;
use crate::engine::ticks::nanos;
use crate::queue::{Request, SessionCore};
use crate::routing::{NotServed, ShardState};
use crate::sync::{MODELLED, Mutex, MutexGuard};
use crate::table::{FIRST_ENTRY, Layout, Name, Unrenewed};
use crate::types::Key;

const SHARDS: usize = if MODELLED { 1 } else { 16 };

/// Deadlines in ticks, by key and token.
type Shard = BTreeMap<(Key, u64), u64>;

/// The wanted deadlines of locks. A session has its own.
#[derive(Debug, Default)]
pub(super) struct Extensions([Mutex<Shard>; SHARDS]);

enum Unextended {
    Refused(Unrenewed),
    NotServed(ShardState),
}

impl From<NotServed> for Unextended {
    fn from(refusal: NotServed) -> Self {
        Self::NotServed(refusal.state)
    }
}

impl Extensions {
    fn lock(&self, name: &Name) -> MutexGuard<'_, Shard> {
        self.0[name.hash as usize & (SHARDS - 1)].lock()
    }
}

impl<L: Layout> AuthorityHandler<'_, L> {
    /// Makes a session last for `ttl` from the reading `now`, as far as the authority allows now and later.
    pub(crate) fn extend_session(self, core: &SessionCore, now: u64, ttl: Duration) {
        if self.engine.time.has_limit() {
            self.renew_session(core, self.engine.time.resumed(now, nanos(ttl)).unwrap_or(0));
        }
    }

    fn renew_session(self, core: &SessionCore, wanted: u64) {
        let deadline = core.want(wanted).min(self.engine.time.limit_tick());
        if deadline > core.deadline() {
            core.keep_alive(self.engine.time.tick_of(self.engine.time.now()), deadline);
        }
    }

    /// The same for a lock that has just been given that deadline. True if there is a record to
    /// [cancel](Self::cancel_extension) at its release.
    pub(crate) fn extend_lock(self, name: &Name, deadline: u64, ttl: Duration) -> bool {
        let (wanted, is_cut) = self.record_extension(name, ttl);
        let allowed = wanted.min(self.engine.time.limit_tick());
        if allowed > deadline {
            // The transaction finds a lost lock by itself.
            let _ = self
                .engine
                .leases()
                .renew_by_key(name, allowed, self.engine.time.now());
        }
        is_cut
    }

    /// Records that a lock is to last for `ttl` from now, if the limit is earlier. Returns that deadline, and
    /// whether it is. Like a renewal, it shortens nothing.
    pub(in crate::engine) fn record_extension(self, name: &Name, ttl: Duration) -> (u64, bool) {
        let wanted = self.wanted(ttl);
        let is_cut = self.engine.time.has_limit() && wanted > self.engine.time.limit_tick();
        if is_cut {
            let mut shard = self.engine.authority.extensions.lock(name);
            let record = shard.entry((name.key, name.token)).or_default();
            *record = wanted.max(*record);
        }
        (wanted, is_cut)
    }

    /// The same for the grant to a waiter, if that is a transaction's. It may learn its token only after a term.
    #[inline(always)]
    pub(in crate::engine) fn extend_unseen(self, request: &Request, token: u64) {
        if request.work.is_some() && self.engine.time.has_limit() {
            self.record_extension(
                &self.engine.name(request.plain.key, token),
                request.plain.ttl,
            );
        }
    }

    /// If the lease is being extended, makes that end `ttl` from now, be that earlier or later.
    pub(in crate::engine) fn replace_extension(self, name: &Name, ttl: Duration) {
        if self.engine.time.has_limit() {
            let wanted = self.wanted(ttl);
            let mut shard = self.engine.authority.extensions.lock(name);
            shard
                .entry((name.key, name.token))
                .and_modify(|record| *record = wanted);
        }
    }

    fn wanted(self, ttl: Duration) -> u64 {
        self.engine
            .time
            .resumed(self.engine.time.now(), nanos(ttl))
            .unwrap_or(0)
    }

    /// The tick to which a lock is being extended, or 0.
    pub(in crate::engine) fn extension_of(self, key: Key, token: u64) -> u64 {
        if !self.engine.time.has_limit() {
            return 0;
        }
        let shard = self
            .engine
            .authority
            .extensions
            .lock(&self.engine.name(key, token));
        shard.get(&(key, token)).copied().unwrap_or(0)
    }

    /// Leaves a lease with the deadline that it has.
    pub(crate) fn cancel_extension(self, name: &Name) {
        if self.engine.time.has_limit() {
            self.engine
                .authority
                .extensions
                .lock(name)
                .remove(&(name.key, name.token));
        }
    }

    /// Called when the limit has risen. Takes time in the number of sessions and records.
    pub(super) fn extend_all(self) {
        for session in self.engine.sessions.all() {
            self.renew_session(&session, 0);
        }
        self.engine.spaces().extend_all();
        for shard in &self.engine.authority.extensions.0 {
            // A copy, because a renewal may run the user's code (I10).
            let leases: Vec<_> = shard.lock().keys().copied().collect();
            for (key, token) in leases {
                self.extend_recorded(key, token);
            }
        }
    }

    /// The same for the locks of one key, whose shard has thawed.
    pub(in crate::engine) fn extend_key(self, key: Key) {
        if !self.engine.time.has_limit() {
            return;
        }
        let shard = self
            .engine
            .authority
            .extensions
            .lock(&self.engine.name(key, 0));
        let tokens: Vec<_> = shard
            .range((key, 0)..=(key, u64::MAX))
            .map(|it| it.0.1)
            .collect();
        drop(shard);
        for token in tokens {
            self.extend_recorded(key, token);
        }
    }

    fn extend_recorded(self, key: Key, token: u64) {
        let (extensions, limit) = (
            &self.engine.authority.extensions,
            self.engine.time.limit_tick(),
        );
        let name = Name {
            entry: FIRST_ENTRY,
            ..self.engine.name(key, token)
        };
        // Read now, since `set_ttl` may have shortened it since the copy.
        let Some(wanted) = extensions.lock(&name).get(&(key, token)).copied() else {
            return;
        };
        let renewed = self.engine.shards().in_shard(key, || {
            let (leases, now) = (self.engine.leases(), self.engine.time.now());
            let renewed = leases.renew_by_key(&name, wanted.min(limit), now);
            renewed.map_err(Unextended::Refused)
        });
        let is_done = match renewed {
            // A frozen shard renews nothing, but may be thawed or exported.
            Err(Unextended::NotServed(state)) => state != ShardState::Frozen,
            Err(Unextended::Refused(Unrenewed::Ended(_))) => true,
            _ => wanted <= limit,
        };
        let mut shard = extensions.lock(&name);
        // A keep-alive may have recorded a later deadline meanwhile.
        if is_done && shard.get(&(key, token)) == Some(&wanted) {
            shard.remove(&(key, token));
        }
    }
}
