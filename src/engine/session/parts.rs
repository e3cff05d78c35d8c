//! Sessions on a node: their leases that have moved, and their *parts*. A part stands for a session
//! whose guard is on a coordinator or on another node, and is found by the session's id.
//!
//! A lease that has been exported has a deadline of its own from then on. Its session keeps its key
//! and token in [`SessionBook::moved`](crate::queue::SessionCore), and renews and ends it by those
//! if it is on this node. An import notes the leases of a guard's session in the same way. Those of
//! a coordinator's session enter its part (`queued/groups.rs`).

use std::ops::Bound;
use std::sync::Weak;
use std::time::Duration;

use super::SessionHandler;
use crate::engine::Engine;
use crate::engine::seam::NotedHolder;
use crate::engine::thread_state::set_signals;
use crate::error::AcquireError;
use crate::queue::{EndSignal, LockName, SessionCore};
use crate::routing::Span;
use crate::sync::Arc;
use crate::sync::shrink::shrink;
use crate::sync::wake::wake_all;
use crate::table::Layout;
use crate::types::{HolderId, Loss, OwnerId, Tick, Token};

/// Set in the number of a session whose guard does not coordinate. Those of a coordinator lack it.
const OF_GUARD: u64 = 1 << 63;

impl HolderId {
    /// Whether the session with this id is a coordinator's.
    pub(crate) fn is_coordinated(self) -> bool {
        self.number() & OF_GUARD == 0
    }
}

impl SessionCore {
    /// Its id, if it has got one.
    pub(crate) fn holder_id(&self) -> Option<HolderId> {
        Some(HolderId::new(self.owner, self.book.lock().number?))
    }

    /// Whether it was closed, in time or after its expiry.
    pub(crate) fn is_closed_for_good(&self) -> bool {
        self.was_closed() || self.book.lock().closed_late.is_some()
    }

    /// Sets the signals of a session that goes on.
    pub(in crate::engine) fn signal(&self, loss: Loss) {
        let watches = std::mem::take(&mut self.book.lock().watches);
        signal_now(&watches, loss);
    }

    /// Takes out a lease that has moved, and is over.
    pub(crate) fn lose_moved(&self, lease: LockName) {
        let (key, token) = lease;
        let mut book = self.book.lock();
        book.moved.remove(&lease);
        let watches = book.lose_lease(key, token, Loss::Revoked);
        drop(book);
        signal_now(&watches, Loss::Revoked);
    }

    #[inline(never)]
    pub(crate) fn moved(&self) -> Vec<LockName> {
        self.book.lock().moved.iter().copied().collect()
    }
}

impl<L: Layout> SessionHandler<'_, L> {
    /// This node's part of a coordinator's session, which lasts until the `deadline` at least,
    /// unless it was closed.
    ///
    /// The coordinator alone knows whether the session lives: it sends no heartbeat to a node on
    /// which it has no lease. So a part that has expired begins anew, without leases.
    pub(crate) fn part_of(
        self,
        id: HolderId,
        ttl: Duration,
        deadline: Tick,
    ) -> Result<Arc<SessionCore>, AcquireError> {
        self.part_of_kind(id, ttl, deadline, false)
    }

    /// The same, or an automatic part. Only its coordinator finds that by the id: for exports,
    /// journals and operators it has none.
    pub(crate) fn part_of_kind(
        self,
        id: HolderId,
        ttl: Duration,
        deadline: Tick,
        is_automatic: bool,
    ) -> Result<Arc<SessionCore>, AcquireError> {
        let tick = self.engine.time.current_tick();
        let known = self.engine.sessions.with_id(id);
        if let Some(core) = &known
            && (core.keep_alive(tick, deadline).is_some() || core.is_closed_for_good())
        {
            return Ok(Arc::clone(core));
        }
        let new = self.open_until(id.owner(), ttl, deadline.max(tick + 1), false)?;
        new.book.lock().is_part = true;
        if is_automatic {
            new.make_automatic();
        }
        let core = self.give_id(id, &new, known.as_ref());
        // Another thread may have opened it first.
        core.keep_alive(tick, deadline);
        Ok(core)
    }

    /// Whether the session has a guard here, or a record in a shard that this node serves.
    pub(crate) fn is_served(self, core: &SessionCore) -> bool {
        let book = core.book.lock();
        let (Some(records), Some(number)) = (self.engine.records(), book.number) else {
            return true;
        };
        if !book.is_part {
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

    /// Drops the records of a session in all shards.
    pub(crate) fn forget_records(self, id: HolderId, core: &SessionCore) {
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

    /// The id that a session has, or would get from [`id_of`](Self::id_of).
    pub(crate) fn future_id(self, core: &SessionCore) -> HolderId {
        let number = core.book.lock().number;
        let own = (self.engine.origin | OF_GUARD) ^ core.id;
        HolderId::new(core.owner, number.unwrap_or(own))
    }

    /// The session of this node that would get the number of that id.
    pub(crate) fn with_future_id(self, id: HolderId) -> Option<Arc<SessionCore>> {
        (self.engine.sessions).get(id.number() ^ (self.engine.origin | OF_GUARD))
    }

    /// Notes for the journals of its leases that a session has changed.
    pub(crate) fn note(self, core: &Arc<SessionCore>) {
        if let Some(journals) = self.engine.journaling() {
            let spans: Vec<_> = core.book.lock().spans.iter().cloned().collect();
            journals.note_session(self.engine, core, &spans);
        }
    }

    /// Gives the id to a new session, unless another one than `old` has it. Returns the session
    /// that has it.
    pub(crate) fn give_id(
        self,
        id: HolderId,
        new: &Arc<SessionCore>,
        old: Option<&Arc<SessionCore>>,
    ) -> Arc<SessionCore> {
        new.book.lock().number = (!new.is_automatic()).then_some(id.number());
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
    pub(crate) fn remembered_until(self, core: &SessionCore) -> Tick {
        let book = core.book.lock();
        let closed = book.closed_late;
        let ttl = book.asked_ttl;
        drop(book);
        let time = &self.engine.time;
        let after_close = closed.map_or(Tick::ZERO, |tick| time.after(tick, ttl.max(core.ttl)));
        time.after(core.deadline(), core.ttl).max(after_close)
    }

    #[inline(never)]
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
        let (Some(id), Some(records)) = (core.holder_id(), self.engine.records()) else {
            return;
        };
        let new = records.add_session(id, span);
        if let Some(journals) = self.engine.journaling()
            && !new.is_empty()
        {
            core.book.lock().spans.extend(new.iter().cloned());
            journals.note_session(self.engine, core, &new);
        } else {
            core.book.lock().spans.extend(new);
        }
    }

    /// Whether a session of that owner on this node has that lease, which has been exported.
    pub(crate) fn has_moved(self, owner: OwnerId, lease: LockName) -> bool {
        let mut cores = self.engine.sessions.exported_of(owner).into_iter();
        cores.any(|core| core.book.lock().moved.contains(&lease))
    }

    /// The leases of that owner that have arrived with a part that lives, each with that part.
    pub(crate) fn arrived(self, owner: OwnerId) -> Vec<(LockName, Arc<SessionCore>)> {
        let tick = self.engine.time.current_tick();
        let mut leases = vec![];
        for core in self.engine.sessions.exported_of(owner) {
            let book = core.book.lock();
            if book.is_part && !core.is_over(tick) {
                leases.extend(book.moved.iter().map(|&lease| (lease, Arc::clone(&core))));
            }
        }
        leases
    }

    /// Gives the session of a lease that has left and come back the token of its upgrade.
    pub(crate) fn follow_upgrade(self, owner: OwnerId, old: LockName, token: Token) {
        for core in self.engine.sessions.exported_of(owner) {
            let mut book = core.book.lock();
            let had_lease = book.moved.remove(&old) && book.moved.insert((old.0, token));
            drop(book);
            if let Some(journals) = self.engine.journaling()
                && had_lease
            {
                journals.note_holder(self.engine, NotedHolder::Session(core), (old.0, token));
            }
        }
    }
}

/// Sets the signals, and wakes their tasks. The caller holds no lock.
#[inline(never)]
fn signal_now(watches: &[Weak<EndSignal>], loss: Loss) {
    let mut wakes = vec![];
    set_signals(watches, loss, &mut wakes);
    wake_all(wakes);
}
