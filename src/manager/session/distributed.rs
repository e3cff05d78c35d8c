//! A session on a node or under a term: its records by id, its leases that have moved, their
//! journals, and the coordinator.

use std::time::Duration;

use super::Session;
use crate::engine::seam::coordination::{Coordination, SessionOp};
use crate::engine::seam::{Answers, Failure, Member, Op, Outcome};
use crate::engine::ticks::BadTtl;
use crate::error::{DurableError, SessionError};
use crate::manager::durable::{Durable, Losses};
use crate::manager::remote::{Sent, Wait, blocking};
use crate::manager::{Flush, coordinated};
use crate::routing::{ShardState, Span};
use crate::sync::Arc;
use crate::table::BY_TOKEN;
use crate::types::{FencingToken, Key, Tick, Timestamp};

/// # On a node
impl Session<'_> {
    /// Names the shards that a heartbeat, a wait for durability or a close of a
    /// [session by id](crate::Node::session_by_id) is for.
    ///
    /// Such a call fails with `NotServed` unless the node serves all of the span, and says nothing
    /// about leases on other nodes. The shards remember a close, also if no request of the session
    /// has reached them yet. A heartbeat says `Over` if the session has expired in these shards, or
    /// they have no record of it.
    pub fn within(mut self, span: impl Into<Span>) -> Self {
        self.span = Some(Box::new(span.into()));
        self
    }

    /// Waits until the session's leases are durable in the [journals](crate::node::Journal) of
    /// their shards, with its last heartbeat. Takes time in their number.
    ///
    /// A node that does not [forward](crate::Node::forward_with) can't answer for a lease that has
    /// left, and fails. Only for a [session by id](crate::Node::session_by_id) it answers for the
    /// others: ask each node that has a lease. A node without a record of such a session fails,
    /// since a failover may have lost it with its leases. In a span that the node serves,
    /// it reports a loss or an expiry only after a [flush](crate::Node::flush): it may be deposed.
    pub fn durable(&self) -> Durable {
        if let Some(coordinator) = self.coordinator() {
            return Durable::coordinated(
                self.engine.get(),
                coordinator.on_session(&self.core, SessionOp::Check),
            );
        }

        let engine = self.engine.get();
        loop {
            let before = engine.shards().generation();
            let durable = self.wait_for_journals();
            // Afterwards: a shard that closes later fails the wait.
            let over = match (self.check_recorded(), durable) {
                (Ok(()), Some(durable)) => return durable,
                (Err(SessionError::NotServed { state, epoch }), _) => {
                    return Durable::of(engine, Err(DurableError::NotServed { state, epoch }));
                }
                _ => self.over_after_flush(),
            };
            // The flush has to be one of the lead that has found the session over.
            if engine.shards().generation() == before {
                return over;
            }
        }
    }

    /// Returns the keys and tokens of its leases whose shards have left the [`Node`](crate::Node),
    /// and forgets them.
    ///
    /// For a node that does not [forward](crate::Node::forward_with). Each is a lease of its own on
    /// its next node, and lasts as long as the session did at the export. Renew and release it
    /// there by its token. Until this call, [`keep_alive`](Self::keep_alive) reports them.
    #[must_use]
    pub fn take_moved(&self) -> Vec<(Key, FencingToken)> {
        let shards = self.engine.get().shards();
        let mut moved = self.core.moved();
        moved.retain(|&(key, _)| {
            shards
                .refusal(key)
                .is_some_and(|refusal| refusal.state == ShardState::Closed)
        });
        let mut book = self.core.book.lock();
        moved.retain(|lease| book.moved.remove(lease));
        moved
            .into_iter()
            .map(|(key, token)| (key, FencingToken::granted(token)))
            .collect()
    }

    /// Closes a [session by id](crate::Node::session_by_id) [`within`](Self::within) a span, and
    /// waits until that is durable in its shards. No failover undoes the close then.
    ///
    /// # Errors
    ///
    /// [`Over`](SessionError::Over) if the session had expired; the close is durable all the same.
    /// [`NotServed`](SessionError::NotServed) if the node does not serve the span throughout, or
    /// its log commits nothing. Retry the call on the node that serves the span.
    ///
    /// # Cancel safety
    ///
    /// As for [`close_async`](Self::close_async).
    pub async fn close_durably(self, span: impl Into<Span>) -> Result<(), SessionError> {
        let span = span.into();
        let this = self.within(span.clone()).kept_open();
        let engine = this.engine.get();
        let shards = engine.shards();
        let (closed, flush) = loop {
            // The flush has to be one of the lead that has got the close.
            let before = shards.generation();
            let closed = this.end(Wait::Yield).await;
            let flush = Flush::new(engine, span.clone());
            if shards.generation() == before {
                break (closed, flush);
            }
        };
        if matches!(closed, Ok(()) | Err(SessionError::Over)) {
            match flush.await {
                Ok(()) | Err(DurableError::NoJournal) => {}
                Err(DurableError::NotServed { state, epoch }) => {
                    return Err(SessionError::NotServed { state, epoch });
                }
                Err(_) => return Err(shards.refusal_at(span.start()).into()),
            }
        }
        closed
    }
}

impl Session<'_> {
    #[inline]
    pub(super) fn has_moved_leases(&self) -> bool {
        !self.core.book.lock().moved.is_empty()
    }

    /// The coordinator, if it has the session's leases.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn coordinator(&self) -> Option<&dyn Coordination> {
        let coordinator = self.engine.get().coordinator()?;
        if self.is_by_id {
            None
        } else {
            Some(coordinator)
        }
    }

    /// Whether this node has a record of the session, or a lease that has left.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn is_recorded(&self) -> Result<bool, SessionError> {
        let engine = self.engine.get();
        let records = match engine.records() {
            Some(records) if self.is_by_id => records,
            _ => return Ok(true),
        };
        let span = self.span.as_deref();
        if span.is_some() {
            records.check_served(engine, span)?;
        }
        Ok(engine.sessions().is_served_in(&self.core, span)
            || span.is_none() && self.has_moved_leases())
    }

    /// Fails unless this node can answer for the session. One before its first lease lives on any
    /// node that serves some keys.
    pub(super) fn check_known(&self) -> Result<(), SessionError> {
        if self.is_recorded()? {
            return Ok(());
        }
        self.check_new()
    }

    /// Like [`check_known`](Self::check_known), but a session that looks new fails too.
    fn check_recorded(&self) -> Result<(), SessionError> {
        if self.is_recorded()? {
            return Ok(());
        }
        self.check_new()?;
        self.check_span_served()?;
        Err(SessionError::Over)
    }

    /// Fails unless a session without a record can be a new one.
    fn check_new(&self) -> Result<(), SessionError> {
        let engine = self.engine.get();
        if self.core.was_closed() {
            return Err(SessionError::Over);
        }
        if let (None, Some(records)) = (&self.span, engine.records()) {
            records.check_any_served(engine)?;
            return records.check_new_session(engine, self.id());
        }
        // The shard may have left just now.
        self.check_span_served()?;
        Err(SessionError::Over)
    }

    /// Without a span, the node has to serve all keys.
    fn check_span_served(&self) -> Result<(), SessionError> {
        let engine = self.engine.get();
        if let Some(records) = engine.records() {
            records.check_served(engine, self.span.as_deref())?;
        }
        Ok(())
    }

    fn over_after_flush(&self) -> Durable {
        let engine = self.engine.get();
        let error = DurableError::SessionOver;
        // A close is the holder's own decision, whichever node leads.
        let is_in_doubt = self.is_by_id && !self.core.is_closed_by_id();
        match engine.shards().routes() {
            Some(routes) if is_in_doubt && self.check_span_served().is_ok() => {
                let span = self.span.as_deref().cloned();
                Flush::new(engine, span.unwrap_or_else(|| routes.routing.whole())).then_fail(error)
            }
            _ => Durable::of(engine, Err(error)),
        }
    }

    /// Caps a deadline at the end of the session's terms. Fails if one of them has lapsed.
    pub(super) fn confirm(&self, deadline: Tick) -> Result<Tick, SessionError> {
        // Each shard answers for its own term.
        if self.coordinator().is_some() {
            return Ok(deadline);
        }
        let engine = self.engine.get();
        let term_end = engine.authority().term_end_of(&self.core);
        let until = engine.terms().confirm_within(term_end, deadline);
        until.ok_or(SessionError::AuthorityLost)
    }

    /// `None` if the session is over.
    fn wait_for_journals(&self) -> Option<Durable> {
        let engine = self.engine.get();
        let book = self.core.book.lock();
        let mut leases = book.all_leases();
        let moved = book.moved.clone();
        // A record has the deadline of the session, with or without a lease.
        let spans = match self.span.as_deref() {
            _ if !self.is_by_id => vec![],
            Some(span) => vec![span.clone()],
            None => book.spans.iter().cloned().collect(),
        };
        drop(book);
        if self.core.is_over(engine.time.tick_of(engine.time.now())) && !engine.is_closed() {
            return None;
        }
        let shards = engine.shards();
        // One that has moved here is not taken off the list by its release.
        leases.retain(|&(key, token)| {
            !moved.contains(&(key, token))
                || engine
                    .leases()
                    .owned_until(&engine.name(key, token))
                    .is_some()
                || shards.is_exported(key)
        });
        let skips_left = self.is_by_id
            && !engine.forwarding().is_on()
            && !leases.iter().all(|&(key, _)| shards.is_exported(key));
        if skips_left || self.span.is_some() {
            leases.retain(|&(key, _)| !shards.is_exported(key));
        }
        Some(Durable::of_guard(
            engine,
            &leases,
            &spans,
            self.core.deadline(),
            Member::Guard(BY_TOKEN),
            Losses::AreSkipped,
        ))
    }

    /// Keeps a session alive on a node or under a term.
    #[cold]
    #[inline(never)]
    pub(super) fn keep_alive_slow(&self) -> Result<Timestamp, SessionError> {
        // The TTL was in range at the start. So it is too long only near the end of the manager's
        // time.
        let ttl = self.core.ttl;
        if self.coordinator().is_some() {
            return blocking(self.prolong(ttl, Wait::Block)).unwrap_or(Err(SessionError::Over));
        }
        let now = self.engine.get().time.now();
        let wanted = self.wanted(now, ttl).unwrap_or(Err(SessionError::Over))?;
        let deadline = self.prolong_here(now, wanted)?;
        // Most heartbeats need no future.
        let elsewhere = if self.engine.get().shards().has_exported() {
            self.ask_moved_now(Op::Renew(ttl))?
        } else {
            Tick::ENDLESS
        };
        self.safe_until(deadline, elsewhere)
    }

    /// Makes the session and its leases last for `ttl` from now, wherever they are. Fails outright
    /// for a bad TTL.
    pub(in crate::manager) async fn prolong(
        &self,
        ttl: Duration,
        wait: Wait,
    ) -> Result<Result<Timestamp, SessionError>, BadTtl> {
        let now = self.engine.get().time.now();
        Ok(match self.wanted(now, ttl)? {
            Ok(deadline) => self.prolong_to(deadline, now, ttl, wait).await,
            Err(error) => Err(error),
        })
    }

    /// Prolongs the session and its leases to the `deadline`, which is `ttl` after `now`.
    async fn prolong_to(
        &self,
        deadline: Tick,
        now: Timestamp,
        ttl: Duration,
        wait: Wait,
    ) -> Result<Timestamp, SessionError> {
        let engine = self.engine.get();
        if let Some(coordinator) = self.coordinator() {
            let renewal = coordinator.on_session(&self.core, SessionOp::KeepAlive(deadline));
            // Boxed, so that the future of a local session stays small.
            let renewed = Box::pin(coordinated::answer(engine, wait, renewal)).await;
            return renewed
                .map_err(coordinated::session_error)?
                .until
                .ok_or(SessionError::Over);
        }
        let deadline = self.prolong_here(now, deadline)?;
        let elsewhere = self.ask_moved(Op::Renew(ttl), wait).await?;
        self.safe_until(deadline, elsewhere)
    }

    /// The tick to which a heartbeat at that reading prolongs the session.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn wanted(&self, now: Timestamp, ttl: Duration) -> Result<Result<Tick, SessionError>, BadTtl> {
        let engine = self.engine.get();
        let time = &engine.time;
        let deadline = match engine.terms().deadline_within(Tick::ENDLESS, now, ttl) {
            Err(BadTtl::NoAuthority) if self.core.is_over(time.tick_of(now)) => {
                return Ok(Err(SessionError::Over));
            }
            // Leases that have left do not depend on the term of this node.
            Err(BadTtl::NoAuthority) if engine.shards().is_node() => time.deadline_of(now, ttl)?,
            Err(BadTtl::NoAuthority) => return Ok(Err(SessionError::AuthorityLost)),
            deadline => deadline?,
        };
        Ok(Ok(deadline))
    }

    /// Prolongs the session on this node, and returns its deadline.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn prolong_here(&self, now: Timestamp, wanted: Tick) -> Result<Tick, SessionError> {
        let engine = self.engine.get();
        // Also without a record: its next request may come to this node.
        let deadline = self.core.keep_alive(engine.time.tick_of(now), wanted);
        self.check_known()?;
        let deadline = deadline.ok_or(SessionError::Over)?;
        engine.sessions().note(&self.core);
        Ok(deadline)
    }

    /// The time until which all its leases are safe, by their deadlines here and elsewhere.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn safe_until(&self, deadline: Tick, elsewhere: Tick) -> Result<Timestamp, SessionError> {
        let has_all_left = elsewhere != Tick::ENDLESS && self.is_empty();
        let here = if has_all_left {
            deadline
        } else {
            self.confirm(deadline)?
        };
        Ok(self.engine.get().time.start_of(here.min(elsewhere)))
    }

    /// Renews or checks the leases that have moved, and drops those that are over. Returns the
    /// first tick at which one may end on another node. The caller has changed the session before
    /// (`engine/queued/frozen.rs`).
    pub(in crate::manager) async fn ask_moved(
        &self,
        op: Op,
        wait: Wait,
    ) -> Result<Tick, SessionError> {
        let engine = self.engine.get();
        if !engine.shards().has_exported() {
            return Ok(Tick::ENDLESS);
        }
        let answers = engine.leases().apply_to_moved(&self.core, op);
        if self.span.is_some() {
            return Ok(Tick::ENDLESS);
        }
        self.wait_for(answers, true, wait).await
    }

    /// Runs [`ask_moved`](Self::ask_moved), and blocks for the verdicts.
    #[inline(never)]
    pub(in crate::manager) fn ask_moved_now(&self, op: Op) -> Result<Tick, SessionError> {
        blocking(self.ask_moved(op, Wait::Block))
    }

    pub(super) async fn wait_for(
        &self,
        answers: Arc<Answers>,
        notes_losses: bool,
        wait: Wait,
    ) -> Result<Tick, SessionError> {
        let engine = self.engine.get();
        let lock = self.core.book.lock().moved.first().copied();
        let outcome = Sent { answers, lock }.outcome(engine, wait).await;
        self.judge(&outcome, notes_losses)
    }

    /// Fails if a verdict is missing. The session continues without the leases that are over.
    #[inline(never)]
    fn judge(&self, outcome: &Outcome, notes_losses: bool) -> Result<Tick, SessionError> {
        let engine = self.engine.get();
        let mut unanswered = None;
        for &(lease, failure) in &outcome.failed {
            if failure == Failure::Unanswered {
                unanswered = Some(engine.forwarding().refusal(outcome, lease.0));
            } else if notes_losses {
                self.core.lose_moved(lease);
            }
        }
        unanswered.map_or(Ok(outcome.until), |refusal| Err(refusal.into()))
    }

    /// Lets the shards of a close remember it. Without a span, a node that serves only some keys
    /// remembers it by itself.
    pub(super) fn record_close(&self) -> Result<(), SessionError> {
        let engine = self.engine.get();
        let (Some(records), Some(routes)) = (engine.records(), engine.shards().routes()) else {
            return Ok(());
        };
        if self.span.is_none()
            && (!self.is_by_id
                || engine.sessions().is_served_in(&self.core, None)
                || self.has_moved_leases())
        {
            return Ok(());
        }
        match records.check_served(engine, self.span.as_deref()) {
            Err(_) if self.span.is_none() => {
                records.check_any_served(engine)?;
                return records.check_new_session(engine, self.id());
            }
            served => served?,
        }
        let whole = routes.routing.whole();
        engine
            .sessions()
            .record_in(&self.core, self.span.as_deref().unwrap_or(&whole));
        Ok(())
    }
}
