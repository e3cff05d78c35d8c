//! A session on a node or under a term: its leases that have moved, their journals, and the
//! coordinator.

use std::time::Duration;

use super::Session;
use crate::engine::seam::coordination::{Coordination, SessionOp};
use crate::engine::seam::{Answers, Failure, Member, Op, Outcome};
use crate::engine::ticks::BadTtl;
use crate::error::{DurableError, SessionError};
use crate::manager::coordinated;
use crate::manager::durable::{Durable, Losses};
use crate::manager::remote::{Sent, Wait, blocking};
use crate::routing::ShardState;
use crate::sync::Arc;
use crate::table::BY_TOKEN;
use crate::types::{FencingToken, Key, Tick, Timestamp};

/// # On a node
impl Session<'_> {
    /// Waits until the session's leases are durable in the [journals](crate::node::Journal) of
    /// their shards, with its last heartbeat. Takes time in their number.
    ///
    /// A node that does not [forward](crate::Node::forward_with) can't answer for a lease that has
    /// left, and fails.
    pub fn durable(&self) -> Durable {
        if let Some(coordinator) = self.coordinator() {
            return Durable::coordinated(
                self.engine.get(),
                coordinator.on_session(&self.core, SessionOp::Check),
            );
        }

        let engine = self.engine.get();
        let book = self.core.book.lock();
        let mut leases = book.all_leases();
        let moved = book.moved.clone();
        drop(book);
        if self.core.is_over(engine.time.tick_of(engine.time.now())) && !engine.is_closed() {
            return Durable::of(engine, Err(DurableError::SessionOver));
        }
        // One that has moved here is not taken off the list by its release.
        leases.retain(|&(key, token)| {
            !moved.contains(&(key, token))
                || engine
                    .leases()
                    .owned_until(&engine.name(key, token))
                    .is_some()
                || engine.shards().is_exported(key)
        });
        Durable::of_guard(
            engine,
            &leases,
            &[],
            self.core.deadline(),
            Member::Guard(BY_TOKEN),
            Losses::AreSkipped,
        )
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
}

impl Session<'_> {
    #[inline]
    pub(super) fn has_moved_leases(&self) -> bool {
        !self.core.book.lock().moved.is_empty()
    }

    /// The coordinator, if it has the session's leases.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn coordinator(&self) -> Option<&dyn Coordination> {
        self.engine.get().coordinator()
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
        let deadline = self.core.keep_alive(engine.time.tick_of(now), wanted);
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
}
