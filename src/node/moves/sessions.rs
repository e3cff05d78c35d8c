//! Sessions in exports and imports.

use std::time::Duration;

use crate::checkpoint::{Content, Saved};
use crate::engine::session::SessionHandler;
use crate::engine::ticks::nanos;
use crate::node::export_content::{EXPIRED, SavedSession};
use crate::queue::{LockName, SessionCore};
use crate::routing::Span;
use crate::sync::Arc;
use crate::table::Wide;
use crate::types::{HolderId, SlabMap};

impl SessionCore {
    /// Its leases in an export, sorted. Takes time in the number of those that have moved or of the
    /// export's, whichever is lower.
    fn moved_among(&self, content: &Content) -> Vec<LockName> {
        let moved = &self.book.lock().moved;
        let mut leases = vec![];
        if moved.len() < content.leases.len() {
            for lease in moved {
                if content
                    .leases
                    .binary_search_by_key(lease, Saved::name)
                    .is_ok()
                {
                    leases.push(*lease);
                }
            }
        } else {
            for holds in content.by_lease() {
                let lease = holds[0].name();
                if moved.contains(&lease) {
                    leases.push(lease);
                }
            }
        }
        leases
    }
}

impl SessionHandler<'_, Wide> {
    /// The session that has that id, or would get it.
    pub(in crate::node) fn find(self, id: HolderId) -> Option<Arc<SessionCore>> {
        let sessions = &self.engine.sessions;
        sessions
            .with_id(id)
            .or_else(|| self.with_future_id(id))
            .filter(|core| core.owner == id.owner())
    }

    /// The records of these sessions of exported leases, if they have ids, and of those that
    /// the shard has `recorded`.
    pub(in crate::node) fn export(
        self,
        recorded: &[HolderId],
        content: &Content,
        seen: impl Iterator<Item = Arc<SessionCore>>,
    ) -> Vec<SavedSession> {
        let time = &self.engine.time;
        let now = time.now();
        let mut cores = SlabMap::new();
        for &id in recorded {
            if let Some(core) = self.engine.sessions.with_id(id) {
                cores.insert(id, core);
            }
        }
        for core in seen {
            self.engine.sessions.note_exported(&core);
            if let Some(id) = core.holder_id() {
                cores.insert(id, core);
            }
        }
        let mut saved = Vec::with_capacity(cores.len());
        for (id, core) in cores {
            let remaining = time.until(core.until(), now);
            let leases = core.moved_among(content);
            let kept_for = time.until(self.remembered_until(&core), now);
            let (ttl, remaining, leases) = match remaining {
                Duration::ZERO if core.is_closed_for_good() => (kept_for, remaining, leases),
                Duration::ZERO => (kept_for, EXPIRED, vec![]),
                _ => (core.ttl, remaining, leases),
            };
            saved.push(SavedSession {
                id,
                ttl,
                remaining,
                leases,
            });
        }
        saved
    }

    /// Joins a record to its session here. The leases are there, and the gate is still closed.
    /// `None` if the shard drops the record.
    pub(in crate::node) fn import(
        self,
        saved: &SavedSession,
        span: &Span,
        is_takeover: bool,
    ) -> Option<Arc<SessionCore>> {
        let time = &self.engine.time;
        let now = time.now();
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
        let overrules_expiry = is_takeover && !has_expired;
        let known = self.engine.sessions.with_id(saved.id);
        let staying = known.as_ref().filter(|core| {
            core.is_closed_for_good()
                || self.is_served(core)
                    && is_only_known
                    && !(overrules_expiry && core.is_over(tick))
                || !has_expired && core.keep_alive(tick, deadline).is_some()
        });
        let core = if let Some(core) = staying {
            Arc::clone(core)
        } else {
            let new = self
                .open_until(saved.id.owner(), ttl, deadline, false)
                .ok()?;
            new.book.lock().is_part = true;
            if has_expired {
                self.end(&new, true);
            } else if let Some(expired) = &known
                && !saved.remaining.is_zero()
            {
                // The shards in which it has expired stay without it.
                self.forget_records(saved.id, expired);
            }
            self.give_id(saved.id, &new, known.as_ref())
        };
        // It lives on in other shards, and stays over in this one.
        if has_expired && !core.is_over(tick) {
            core.book.lock().spans.retain(|own| !span.contains(own));
            return None;
        }
        // Before the gate opens, or a late request would be granted.
        if saved.remaining.is_zero() && !core.was_closed() {
            // It may have expired here.
            let _ = self.engine.leases().end_session(&core, false);
        }
        self.engine.sessions.note_exported(&core);
        // The image has its deadline, so it needs its heartbeats, with or without a lease.
        core.book.lock().spans.insert(span.clone());
        for &lease in &saved.leases {
            if !(saved.id.is_coordinated() && self.take_in(&core, lease)) {
                core.book.lock().moved.insert(lease);
            }
        }
        self.note(&core);
        Some(core)
    }

    /// Lets an imported lease enter the part of its session.
    fn take_in(self, part: &Arc<SessionCore>, (key, token): LockName) -> bool {
        let engine = self.engine;
        let name = engine.name(key, token);
        // An export reads a lease before its session, so the lease may have a little more time.
        if let Some(own) = engine.leases().owned_until(&name) {
            let tick = engine.time.current_tick();
            part.keep_alive(tick, own.min(engine.time.after(tick + 1, part.ttl)));
        }
        engine.queues().enter_part(&name, part)
    }

    /// Runs once the gate is open: the session may have been closed on either node, or may last
    /// longer here.
    pub(in crate::node) fn settle_import(self, saved: &SavedSession, core: &Arc<SessionCore>) {
        let engine = self.engine;
        let now = engine.time.now();
        // Its journal has opened since the import.
        self.note(core);
        for &(key, token) in &saved.leases {
            if !core.book.lock().moved.contains(&(key, token)) {
                continue;
            }
            let name = engine.name(key, token);
            // An error says that the lease is over.
            if core.is_closed_for_good() || saved.remaining.is_zero() {
                let _ = engine.leases().release_session_holds(&name, false);
            } else {
                let _ = engine.leases().renew_by_key(&name, core.deadline(), now);
            }
        }
    }
}
