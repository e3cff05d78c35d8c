//! Sessions on a node: their leases that have moved, and sessions by id.
//!
//! A lease that has been exported has a deadline of its own from then on. Its session keeps its key
//! and token in [`Book::moved`](crate::queue::SessionCore), and renews and ends it by those: on
//! this node if it is here, and otherwise by a forwarded call. An import notes the leases of a
//! session with an id in the same way.

use std::ops::Bound;
use std::time::Duration;

use super::SessionHandler;
use crate::checkpoint::{Content, Saved};
use crate::collections::SortedMap;
use crate::engine::Engine;
use crate::engine::call::{Answers, Member, Op};
use crate::engine::exported::SavedSession;
use crate::engine::ticks::nanos;
use crate::error::{AcquireError, SessionError};
use crate::queue::{Holder, LockName, SessionCore};
use crate::routing::{Router, Span};
use crate::sync::Arc;
use crate::sync::shrink::shrink;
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

    /// Whether it was closed, in time or after its expiry.
    fn is_closed_by_id(&self) -> bool {
        self.was_closed() || self.book.lock().closed_late.is_some()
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
        let tick = self.engine.time.tick_of(self.engine.time.now());
        let known = self.engine.sessions.with_id(id);
        // Its heartbeats go to the nodes that have its records. So without one, its expiry here
        // says nothing.
        let is_stale = |core: &SessionCore| {
            core.is_over(tick) && !core.is_closed_by_id() && !self.is_served(core)
        };
        if let Some(core) = known.as_ref().filter(|core| !is_stale(core)) {
            if core.ttl < ttl {
                core.book.lock().asked_ttl = ttl;
            }
            return Ok(Arc::clone(core));
        }
        let new = self.open(id.owner(), ttl, false)?;
        new.book.lock().is_by_id = true;
        Ok(self.give_id(id, &new, known.as_ref()))
    }

    /// Whether the session has a guard here, or a record in a shard that this node serves.
    fn is_served(self, core: &SessionCore) -> bool {
        let book = core.book.lock();
        let Some((records, number)) = self.engine.records().zip(book.number) else {
            return true;
        };
        if !book.is_by_id {
            return true;
        }
        let id = HolderId::new(core.owner, number);
        let mut next = book.spans.first().cloned();
        drop(book);
        while let Some(span) = next {
            if records.serves_session(id, &span) {
                return true;
            }
            let later = (Bound::Excluded(span), Bound::Unbounded);
            next = core.book.lock().spans.range(later).next().cloned();
        }
        false
    }

    /// The same for the shards of a span, or else for all. If the answer is no, it takes time in
    /// the number of the session's leases.
    pub(crate) fn is_served_in(self, core: &Arc<SessionCore>, span: Option<&Span>) -> bool {
        let has_record = || match (span, core.member(), self.engine.records()) {
            (Some(span), Member::Session(id), Some(records)) if core.book.lock().is_by_id => {
                records.serves_session(id, span)
            }
            _ => self.is_served(core),
        };
        if has_record() {
            return true;
        }
        // A request that began before its shard opened has got its lease without a record.
        let book = core.book.lock();
        let mut leases = book.all_leases();
        leases.retain(|lease| !book.moved.contains(lease));
        drop(book);
        for (key, _) in leases {
            self.record_at(core, key, None);
        }
        has_record()
    }

    /// Drops the records of a session in all shards.
    fn forget_records(self, id: HolderId, core: &SessionCore) {
        let spans = std::mem::take(&mut core.book.lock().spans);
        if let Some(records) = self.engine.records() {
            for span in &spans {
                records.forget_session(id, span);
            }
        }
    }

    /// The id of a session. It gets one now if it has none.
    pub(crate) fn id_of(self, core: &Arc<SessionCore>) -> HolderId {
        let id = self.future_id(core);
        if core.book.lock().number.is_none() {
            self.give_id(id, core, None);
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
            .with_id(id)
            .or_else(unnamed)
            .filter(|core| core.owner == id.owner().0)
    }

    /// Notes for the journals of its leases that a session has changed.
    pub(crate) fn note(self, core: &Arc<SessionCore>) {
        if let Some(journals) = self.engine.journals() {
            journals.note_session(core);
        }
    }

    /// Gives the id to a new session, unless another one than `old` has it. Returns the session
    /// that has it.
    fn give_id(
        self,
        id: HolderId,
        new: &Arc<SessionCore>,
        old: Option<&Arc<SessionCore>>,
    ) -> Arc<SessionCore> {
        new.book.lock().number = Some(id.number());
        let mut ids = self.engine.sessions.ids(id);
        let core = ids.entry(id).or_insert_with(|| Arc::clone(new));
        if old.is_some_and(|old| Arc::ptr_eq(old, core)) {
            // The records stay those of the id.
            let spans = core.book.lock().spans.clone();
            new.book.lock().spans.extend(spans);
            *core = Arc::clone(new);
        }
        let core = Arc::clone(core);
        drop(ids);
        if Arc::ptr_eq(&core, new) {
            self.forget_when_over(id, Arc::clone(&core));
        } else {
            self.close(new);
        }
        core
    }

    /// An id is remembered for a TTL after the last deadline of its session, and after its close.
    pub(in crate::engine) fn remembered_until(self, core: &SessionCore) -> u64 {
        let book = core.book.lock();
        let closed = book.closed_late;
        let ttl = book.asked_ttl;
        drop(book);
        let time = &self.engine.time;
        let after_close = closed.map_or(0, |tick| time.after(tick, ttl.max(core.ttl)));
        time.after(core.deadline(), core.ttl).max(after_close)
    }

    fn forget_when_over(self, id: HolderId, core: Arc<SessionCore>) {
        let until = self.remembered_until(&core);
        self.engine
            .expiry()
            .alarm(until, move |engine: &Engine<L>| {
                if engine.sessions().remembered_until(&core) > until {
                    return engine.sessions().forget_when_over(id, core);
                }
                let mut ids = engine.sessions.ids(id);
                if !ids.get(&id).is_some_and(|known| Arc::ptr_eq(known, &core)) {
                    return;
                }
                engine.sessions().forget_records(id, &core);
                ids.remove(&id);
                shrink(&mut ids);
            });
    }

    /// Gives a session with an id a record in the shards of the span.
    pub(crate) fn record_in(self, core: &Arc<SessionCore>, span: &Span) {
        let (Member::Session(id), Some(records)) = (core.member(), self.engine.records()) else {
            return;
        };
        let new = records.add_session(id, span);
        if let Some(journals) = self.engine.journals().filter(|_| !new.is_empty()) {
            core.book.lock().spans.extend(new.iter().cloned());
            journals.note_session_in(core, &new);
        } else {
            core.book.lock().spans.extend(new);
        }
    }

    /// The same for the shard of one key, with the bytes of its name.
    #[cold]
    pub(crate) fn record_at(self, core: &Arc<SessionCore>, key: Key, name: Option<&[u8]>) {
        let span_of = |routes: Router<'_>| routes.at(key, name, |at| routes.routing.span_at(at));
        if let Some(span) = self.engine.shards().routes().and_then(span_of) {
            self.record_in(core, &span);
        }
    }

    /// Renews, checks or ends the leases that have moved. The answers are for those that are on
    /// other nodes.
    pub(crate) fn apply_to_moved(self, core: &SessionCore, op: Op) -> Arc<Answers> {
        let engine = self.engine;
        let leases = self.engine.leases();
        let mut away = vec![];
        for lease @ (key, token) in core.moved() {
            let name = engine.name(key, token);
            let now = engine.time.now();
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
        let engine = self.engine;
        let name = self.engine.name(key, token);
        let in_session = |holder: &Holder| holder.session.as_ref().map(drop);
        !engine.shards().is_exported(key)
            && engine.leases().owned_until(&name).is_some()
            && engine.queues().read_holder(&name, in_session).is_none()
    }

    /// Lets this node's part of a session follow a call that another node has forwarded for one of
    /// its leases.
    pub(in crate::engine) fn follow(self, id: HolderId, op: Op) {
        let time = &self.engine.time;
        let now = self.engine.time.now();
        match (self.engine.sessions.with_id(id), op) {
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
        let mut book = core.book.lock();
        let has_id = book.number.is_some();
        let is_by_id = book.is_by_id;
        let keys = (has_id && !is_by_id).then(|| book.keys());
        let tick = self.engine.time.tick_of(self.engine.time.now());
        if is_by_id && core.is_over(tick) {
            book.closed_late = Some(tick);
        }
        drop(book);
        // A guard has asked for its leases without records.
        for key in keys.into_iter().flatten() {
            self.record_at(core, key, None);
        }
        // The close of a session by id may be repeated, or have come from another node.
        let has_ended = self.end(core, unclean) || has_id && core.was_closed();
        if has_id {
            self.note(core);
        }
        if !has_ended {
            return Err(SessionError::Over);
        }
        let close = || self.apply_to_moved(core, Op::Close { unclean });
        Ok(self.engine.shards().has_exported().then(close))
    }

    /// The records of these sessions of exported leases, if they have ids, and of those that
    /// the shard has `recorded`.
    pub(in crate::engine) fn export(
        self,
        recorded: &[HolderId],
        content: &Content,
        seen: impl Iterator<Item = Arc<SessionCore>>,
    ) -> Vec<SavedSession> {
        let time = &self.engine.time;
        let now = self.engine.time.now();
        let with_core = |&id: &HolderId| Some((id, self.engine.sessions.with_id(id)?));
        let mut cores: SortedMap<_, _> = recorded.iter().filter_map(with_core).collect();
        for core in seen {
            self.engine.sessions.note_exported(&core);
            if let Member::Session(id) = core.member() {
                cores.insert(id, core);
            }
        }
        let save = |(id, core): (HolderId, Arc<SessionCore>)| {
            let remaining = time.until(core.until(), now);
            let leases = core.moved_among(content);
            let kept_for = time.until(self.remembered_until(&core), now);
            let (ttl, remaining, leases) = match remaining {
                Duration::ZERO if core.is_closed_by_id() => (kept_for, remaining, leases),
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
    /// `None` if the shard drops the record.
    pub(in crate::engine) fn import(
        self,
        saved: &SavedSession,
        span: &Span,
        is_takeover: bool,
    ) -> Option<Arc<SessionCore>> {
        let time = &self.engine.time;
        let now = self.engine.time.now();
        // An id is remembered for a TTL after its deadline. So each takes half of the time that is
        // left of an ended one.
        let half = (saved.ttl / 2).max(time.shortest_ttl());
        let has_expired = saved.remaining == EXPIRED && saved.leases.is_empty();
        let (ttl, remaining) = if has_expired || saved.remaining.is_zero() {
            (half, half)
        } else {
            (saved.ttl, saved.remaining)
        };
        let tick = time.tick_of(now);
        let deadline = time.resumed(now, nanos(remaining))?;
        // Without a lease in the shard, the session here has no reason to last longer.
        let is_only_known = saved.leases.is_empty() && !saved.remaining.is_zero();
        // A former leader has got no heartbeats, so its expiry says nothing against the journal.
        let is_overruled = |core: &SessionCore| is_takeover && !has_expired && core.is_over(tick);
        let stays = |core: &&Arc<SessionCore>| {
            core.is_closed_by_id()
                || self.is_served(core) && is_only_known && !is_overruled(core)
                || !has_expired && core.keep_alive(tick, deadline).is_some()
        };
        let known = self.engine.sessions.with_id(saved.id);
        let core = known.as_ref().filter(stays).cloned().or_else(|| {
            let new = self
                .open_until(saved.id.owner(), ttl, deadline, false)
                .ok()?;
            new.book.lock().is_by_id = true;
            if has_expired {
                self.end(&new, true);
            } else if let Some(expired) = &known
                && !saved.remaining.is_zero()
            {
                // The shards in which it has expired stay without it.
                self.forget_records(saved.id, expired);
            }
            Some(self.give_id(saved.id, &new, known.as_ref()))
        })?;
        // It lives on in other shards, and stays over in this one.
        if has_expired && !core.is_over(tick) {
            core.book.lock().spans.retain(|own| !span.contains(own));
            return None;
        }
        // Before the gate opens, or a late request would be granted.
        if saved.remaining.is_zero() && !core.was_closed() {
            // It may have expired here.
            let _ = self.end_everywhere(&core, false);
        }
        let mut book = core.book.lock();
        // The image has its deadline, so it needs its heartbeats, with or without a lease.
        book.spans.insert(span.clone());
        book.moved.extend(saved.leases.iter().copied());
        drop(book);
        self.note(&core);
        Some(core)
    }

    /// Runs once the gate is open: the session may have been closed on either node, or may last
    /// longer here.
    pub(in crate::engine) fn settle_import(self, saved: &SavedSession, core: &Arc<SessionCore>) {
        let engine = self.engine;
        let now = self.engine.time.now();
        // Its journal has opened since the import.
        self.note(core);
        for &(key, token) in &saved.leases {
            let name = engine.name(key, token);
            // An error says that the lease is over.
            if core.is_closed_by_id() || saved.remaining.is_zero() {
                let _ = engine.leases().release_session_entries(&name, false);
            } else {
                let _ = engine.leases().renew_by_key(&name, core.deadline(), now);
            }
        }
    }
}
