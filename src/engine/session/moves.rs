//! Sessions on a node: their leases that have moved, and sessions by id.
//!
//! A lease that has been exported has a deadline of its own from then on. Its session keeps its key
//! and token in [`Book::moved`](crate::queue::SessionCore), and renews and ends it by those: on
//! this node if it is here, and otherwise by a forwarded call. An import notes the leases of a
//! session with an id in the same way.

use std::collections::BTreeMap;
use std::time::Duration;

use super::SessionHandler;
use crate::checkpoint::{Content, Saved};
use crate::engine::Engine;
use crate::engine::call::{Answers, Member, Op};
use crate::engine::exported::SavedSession;
use crate::engine::ticks::nanos;
use crate::error::{AcquireError, SessionError};
use crate::queue::{Holder, LockName, SessionCore};
use crate::routing::Span;
use crate::sync::Arc;
use crate::sync::wake::wake_all;
use crate::table::{BY_TOKEN, Ended, Layout, RenewalFailure};
use crate::types::{HolderId, Key, Loss};

/// The time that is left of a session that has expired. Unlike a close, that does not end it on
/// other nodes.
pub(in crate::engine) const EXPIRED: Duration = Duration::from_nanos(1);

impl SessionCore {
    fn member(&self) -> Member {
        let number = self.book.lock().number;
        number.map_or(Member::Guard(BY_TOKEN), |number| {
            Member::Session(HolderId::new(self.owner, number))
        })
    }

    /// Sets the signals of a session that goes on.
    pub(in crate::engine) fn signal(&self, loss: Loss) {
        let watches = std::mem::take(&mut self.book.lock().watches);
        wake_all(
            watches
                .iter()
                .filter_map(|signal| signal.upgrade()?.set(loss))
                .collect(),
        );
    }

    /// Takes out a lease that has moved, and is over.
    pub(crate) fn lose_moved(&self, (key, token): LockName) {
        let mut book = self.book.lock();
        book.moved.remove(&(key, token));
        let watches = book.lose_lease(key, token, Loss::Revoked);
        drop(book);
        wake_all(
            watches
                .iter()
                .filter_map(|signal| signal.upgrade()?.set(Loss::Revoked))
                .collect(),
        );
    }

    /// Its leases in an export, sorted. Takes time in the number of those that have moved or of the
    /// export's, whichever is lower.
    fn moved_among(&self, content: &Content) -> Vec<LockName> {
        let moved = &self.book.lock().moved;
        if moved.len() < content.leases.len() {
            let is_exported = |lease: &LockName| {
                content
                    .leases
                    .binary_search_by_key(lease, Saved::name)
                    .is_ok()
            };
            return moved.iter().copied().filter(is_exported).collect();
        }
        let exported = content.by_lease().map(|entries| entries[0].name());
        exported.filter(|lease| moved.contains(lease)).collect()
    }

    pub(crate) fn moved(&self) -> Vec<LockName> {
        self.book.lock().moved.iter().copied().collect()
    }
}

impl<L: Layout> SessionHandler<'_, L> {
    /// The session with that id, which is opened if there is none. It may be over.
    pub(crate) fn by_id(
        self,
        id: HolderId,
        ttl: Duration,
    ) -> Result<Arc<SessionCore>, AcquireError> {
        match self.engine.sessions.by_id.get(id) {
            Some(core) => Ok(core),
            None => Ok(self.give_id(id, &self.open(id.owner(), ttl, false)?, |_| true)),
        }
    }

    /// The id of a session. It gets one now if it has none.
    pub(crate) fn id_of(self, core: &Arc<SessionCore>) -> HolderId {
        let id = self.future_id(core);
        if core.book.lock().number.is_none() {
            self.give_id(id, core, |_| true);
            self.note(core);
        }
        id
    }

    /// The same without giving it one.
    pub(in crate::engine) fn future_id(self, core: &SessionCore) -> HolderId {
        let number = core.book.lock().number;
        HolderId::new(
            core.owner,
            number.unwrap_or(self.engine.outbox.origin() ^ core.id),
        )
    }

    /// The session that has that id, or would get it.
    pub(in crate::engine) fn find(self, id: HolderId) -> Option<Arc<SessionCore>> {
        let sessions = &self.engine.sessions;
        let unnamed = || sessions.get(id.number() ^ self.engine.outbox.origin());
        sessions
            .by_id
            .get(id)
            .or_else(unnamed)
            .filter(|core| core.owner == id.owner().0)
    }

    /// Notes for the journals of its leases that a session has changed.
    pub(crate) fn note(self, core: &Arc<SessionCore>) {
        if let Some(journals) = self.engine.journals() {
            journals.note_session(core);
        }
    }

    /// Gives the id to a new session, unless its present session `stays`. Returns the session that
    /// has it.
    fn give_id(
        self,
        id: HolderId,
        new: &Arc<SessionCore>,
        stays: impl FnOnce(&SessionCore) -> bool,
    ) -> Arc<SessionCore> {
        new.book.lock().number = Some(id.number());
        let core = self.engine.sessions.by_id.insert(id, new, stays);
        if Arc::ptr_eq(&core, new) {
            self.forget_when_over(id, Arc::clone(&core));
        } else {
            self.close(new);
        }
        core
    }

    /// An id is remembered for a TTL after the last deadline of its session.
    fn forget_when_over(self, id: HolderId, core: Arc<SessionCore>) {
        let (time, deadline) = (&self.engine.time, core.deadline());
        let forget = move |engine: &Engine<L>| {
            if core.deadline() > deadline {
                return engine.sessions().forget_when_over(id, core);
            }
            engine
                .sessions
                .by_id
                .remove(id, |known| Arc::ptr_eq(known, &core));
        };
        let ttl = self.engine.sessions.by_id.get(id).map(|core| core.ttl);
        self.engine
            .expiry()
            .alarm(time.after(deadline, ttl.unwrap_or_default()), forget);
    }

    /// Makes exports of the shards of its leases carry a session with an id. Called before it ends.
    pub(super) fn touch_all(self, core: &SessionCore) {
        if let Member::Session(id) = core.member() {
            let keys = core.book.lock().keys();
            for key in keys {
                self.touch(id, key, None);
            }
        }
    }

    /// The same for the shard of one key, with the bytes of its name.
    #[cold]
    pub(crate) fn touch(self, id: HolderId, key: Key, name: Option<&[u8]>) {
        let shards = self.engine.shards();
        let span = shards
            .routes()
            .and_then(|routes| routes.at(key, name, |at| shards.span_at(at)));
        if let Some(span) = span.flatten() {
            self.engine.sessions.by_id.touch(id, &span);
        }
    }

    /// Renews, checks or ends the leases that have moved. The answers are for those that are on
    /// other nodes.
    pub(crate) fn apply_to_moved(self, core: &SessionCore, op: Op) -> Arc<Answers> {
        let (engine, leases, mut away) = (self.engine, self.engine.leases(), vec![]);
        for lease @ (key, token) in core.moved() {
            let (name, now) = (engine.name(key, token), engine.time.now());
            let apply = || match op {
                Op::Close { unclean } => leases
                    .release_session_entries(&name, unclean)
                    .map_err(RenewalFailure::Ended),
                _ if leases.owned_until(&name).is_none() => {
                    Err(RenewalFailure::Ended(Ended::Expired))
                }
                Op::Renew(_) => leases.renew_by_key(&name, core.deadline(), now).map(drop),
                _ => Ok(()),
            };
            match engine
                .shards()
                .calling(|| (!engine.shards().is_exported(key)).then(apply))
            {
                None => {
                    if let Op::Renew(_) = op {
                        // Its copy, for the case of a thaw.
                        let _ = apply();
                    }
                    away.push(lease);
                }
                Some(Err(_)) if matches!(op, Op::Close { .. }) => {
                    away.extend(engine.shards().is_exported(key).then_some(lease));
                }
                // The shard has thawed, and the session holds the lease again.
                Some(Err(RenewalFailure::InSession)) => _ = core.book.lock().moved.remove(&lease),
                Some(Err(RenewalFailure::Ended(_))) => core.lose_moved(lease),
                Some(_) => {}
            }
        }
        engine.forward().ask(away, op, core.member())
    }

    /// Whether a session of that owner on this node has that lease, which has been exported.
    pub(crate) fn has_moved(self, owner: u64, lease: LockName) -> bool {
        let mut cores = self.engine.sessions.exported_of(owner).into_iter();
        cores.any(|core| core.book.lock().moved.contains(&lease))
    }

    /// Gives the session of a lease that has left and come back the token of its upgrade.
    pub(crate) fn follow_upgrade(self, owner: u64, old: LockName, token: u64) {
        for core in self.engine.sessions.exported_of(owner) {
            let mut book = core.book.lock();
            let had_lease = book.moved.remove(&old) && book.moved.insert((old.0, token));
            drop(book);
            if let Some(journals) = self.engine.journals().filter(|_| had_lease) {
                journals.note_session_lease(&core, (old.0, token));
            }
        }
    }

    /// Whether that lease is here, with a deadline of its own.
    pub(crate) fn is_imported(self, key: Key, token: u64) -> bool {
        let (engine, name) = (self.engine, self.engine.name(key, token));
        let in_session = |holder: &Holder| holder.session.as_ref().map(drop);
        !engine.shards().is_exported(key)
            && engine.leases().owned_until(&name).is_some()
            && engine.queues().read_holder(&name, in_session).is_none()
    }

    /// Lets this node's part of a session follow a call that another node has forwarded for one of
    /// its leases.
    pub(in crate::engine) fn follow(self, id: HolderId, op: Op) {
        let (time, now) = (&self.engine.time, self.engine.time.now());
        match (self.engine.sessions.by_id.get(id), op) {
            (Some(core), Op::Renew(ttl)) => {
                core.keep_alive(
                    time.tick_of(now),
                    time.resumed(now, nanos(ttl)).unwrap_or(0),
                );
                self.note(&core);
            }
            (Some(core), Op::Close { unclean }) if !core.was_closed() => {
                // It may have expired here.
                let _ = self.end_everywhere(&core, unclean);
            }
            _ => {}
        }
    }

    /// Ends a session, and its leases that have moved. Returns the answers for those, if any lease
    /// ever has.
    pub(crate) fn end_everywhere(
        self,
        core: &Arc<SessionCore>,
        unclean: bool,
    ) -> Result<Option<Arc<Answers>>, SessionError> {
        self.touch_all(core);
        // The close of a session by id may be repeated, or have come from another node.
        let is_repeated = || core.was_closed() && core.book.lock().number.is_some();
        if !self.end(core, unclean) && !is_repeated() {
            return Err(SessionError::Over);
        }
        let close = || self.apply_to_moved(core, Op::Close { unclean });
        Ok(self.engine.shards().has_exported().then(close))
    }

    /// The records of these sessions of exported leases, and of those that have touched the shard,
    /// if they have ids.
    pub(in crate::engine) fn export(
        self,
        span: &Span,
        content: &Content,
        seen: impl Iterator<Item = Arc<SessionCore>>,
    ) -> Vec<SavedSession> {
        let (time, now) = (&self.engine.time, self.engine.time.now());
        let mut cores: BTreeMap<_, _> = self.engine.sessions.by_id.touching(span);
        for core in seen {
            self.engine.sessions.note_exported(&core);
            if let Member::Session(id) = core.member() {
                cores.insert(id, core);
            }
        }
        let save = |(id, core): (HolderId, Arc<SessionCore>)| {
            let remaining = time.until(core.until(), now);
            let leases = core.moved_among(content);
            let kept_for = time.until(time.after(core.deadline(), core.ttl), now);
            let (ttl, remaining, leases) = match remaining {
                Duration::ZERO if core.was_closed() => (kept_for, remaining, leases),
                Duration::ZERO => (kept_for, EXPIRED, vec![]),
                _ => (core.ttl, remaining, leases),
            };
            SavedSession {
                id,
                ttl,
                remaining,
                leases,
            }
        };
        cores.into_iter().map(save).collect()
    }

    /// Joins a record to its session here. The leases are there, and the gate is still closed.
    pub(in crate::engine) fn import(
        self,
        saved: &SavedSession,
        span: &Span,
        is_takeover: bool,
    ) -> Option<Arc<SessionCore>> {
        let (time, now) = (&self.engine.time, self.engine.time.now());
        // An id is remembered for a TTL after its deadline. So each takes half of the time that is
        // left of an ended one.
        let half = (saved.ttl / 2).max(time.shortest_ttl());
        let has_expired = saved.remaining == EXPIRED && saved.leases.is_empty();
        let (ttl, remaining) = if has_expired || saved.remaining.is_zero() {
            (half, half)
        } else {
            (saved.ttl, saved.remaining)
        };
        let (tick, deadline) = (time.tick_of(now), time.resumed(now, nanos(remaining))?);
        // Without a lease in the shard, the session here has no reason to last longer.
        let is_only_known = saved.leases.is_empty() && !saved.remaining.is_zero();
        // A former leader has got no heartbeats, so its expiry says nothing against the journal.
        let is_overruled = |core: &SessionCore| is_takeover && !has_expired && core.is_over(tick);
        let stays = |core: &SessionCore| {
            is_only_known && !is_overruled(core)
                || core.was_closed()
                || core.keep_alive(tick, deadline).is_some()
        };
        let known = self.engine.sessions.by_id.get(saved.id);
        let core = known.filter(|core| stays(core)).or_else(|| {
            let new = self
                .open_until(saved.id.owner(), ttl, deadline, false)
                .ok()?;
            if has_expired {
                self.end(&new, true);
            }
            Some(self.give_id(saved.id, &new, stays))
        })?;
        // Before the gate opens, or a late request would be granted.
        if saved.remaining.is_zero() && !core.was_closed() {
            // It may have expired here.
            let _ = self.end_everywhere(&core, false);
        }
        self.engine.sessions.by_id.touch(saved.id, span);
        core.book.lock().moved.extend(&saved.leases);
        self.note(&core);
        Some(core)
    }

    /// Runs once the gate is open: the session may have been closed on either node, or may last
    /// longer here.
    pub(in crate::engine) fn settle_import(self, saved: &SavedSession, core: &Arc<SessionCore>) {
        let (engine, now) = (self.engine, self.engine.time.now());
        for &(key, token) in &saved.leases {
            let name = engine.name(key, token);
            // An error says that the lease is over.
            if core.was_closed() || saved.remaining.is_zero() {
                let _ = engine.leases().release_session_entries(&name, false);
            } else {
                let _ = engine.leases().renew_by_key(&name, core.deadline(), now);
            }
        }
    }
}
