//! Calls of a holder whose lock has left with its shard. The node carries them
//! (`node/adapters/forwarding.rs`).

use std::time::Duration;

use super::{Answers, Failure, Member, Op, Outcome};
use crate::engine::Engine;
use crate::error::TransactionError;
use crate::queue::{LockName, Steps};
use crate::routing::{NotServed, ShardState, Span};
use crate::sync::Arc;
use crate::table::Layout;
use crate::types::{FencingToken, Key, Tick};

/// The position of a lock, and its span if it is a range that may lie in several shards.
pub(crate) type Route = (Vec<u8>, Option<Span>);

/// The part of a node that sends calls to other nodes.
pub(crate) trait Forwarding<L: Layout> {
    /// How long a guard waits for a verdict. `None` if the node has no transport.
    fn timeout(&self) -> Option<Duration>;
    /// Sends one call for each of these locks.
    fn ask(
        &self,
        engine: &Engine<L>,
        locks: &mut dyn Iterator<Item = (LockName, Steps)>,
        op: Op,
        member: Member,
    ) -> Arc<Answers>;
}

/// Sends calls, and turns their verdicts into errors. The caller holds no lock, or has postponed
/// its wakers.
#[derive(Clone, Copy)]
pub(crate) struct Forwarder<'e, L: Layout> {
    engine: &'e Engine<L>,
}

impl<L: Layout> Engine<L> {
    pub(crate) fn forwarding(&self) -> Forwarder<'_, L> {
        Forwarder { engine: self }
    }
}

impl<L: Layout> Forwarder<'_, L> {
    /// Whether the node has a transport.
    pub(crate) fn is_on(self) -> bool {
        self.engine.host().and_then(Forwarding::timeout).is_some()
    }

    /// How long a guard waits for a verdict.
    pub(crate) fn timeout(self) -> Duration {
        self.engine
            .host()
            .and_then(Forwarding::timeout)
            .unwrap_or_default()
    }

    /// Sends one call for each of these locks. Without a transport, each is unanswered at once.
    pub(crate) fn ask(
        self,
        locks: impl IntoIterator<Item = LockName>,
        op: Op,
        member: Member,
    ) -> Arc<Answers> {
        let mut locks = locks.into_iter().map(|lock| (lock, Steps::new()));
        self.ask_with_steps(&mut locks, op, member)
    }

    /// Like [`ask`](Self::ask), with the steps at which a transaction has asked for each lock.
    #[inline(never)]
    pub(crate) fn ask_with_steps(
        self,
        locks: &mut dyn Iterator<Item = (LockName, Steps)>,
        op: Op,
        member: Member,
    ) -> Arc<Answers> {
        if let Some(host) = self.engine.host() {
            return host.ask(self.engine, locks, op, member);
        }
        let answers = Answers::new();
        for (lock, _) in locks {
            answers.note(lock, Err(Failure::Unanswered));
        }
        answers.finish_one();
        answers
    }

    /// Whether a guard's release during a lapse is also sent as a call. Another node may have taken
    /// the lock over from a journal. The call waits here until the shard closes, or finds nothing
    /// to do when the term is back.
    pub(crate) fn retries_lapsed(self) -> bool {
        self.engine.table.has_journals() && self.is_on()
    }

    /// The smallest span that has all of the lock. `None` if its position is forgotten.
    #[inline(never)]
    pub(crate) fn span_of(self, lock: LockName) -> Option<Span> {
        let (first, range) = self.route_of(lock, Op::Check)?;
        range.or_else(|| Some(self.engine.shards().routes()?.routing.span_at(&first)))
    }

    /// Whether the shard in which the lock begins is known to be closed here.
    #[inline(never)]
    pub(crate) fn is_elsewhere(self, lock: LockName) -> bool {
        let route = self.route_of(lock, Op::Check);
        route.is_some_and(|(position, _)| self.engine.shards().is_closed_at(&position))
    }

    /// The result of the verdicts for a transaction: the first tick at which one of the locks may
    /// end.
    #[inline(never)]
    pub(crate) fn judge(self, outcome: &Outcome) -> Result<Tick, TransactionError> {
        outcome.result().map_err(|(lock, failure)| {
            let (key, token) = lock;
            let token = FencingToken::granted(token);
            match failure {
                Failure::Over => TransactionError::Lost { key, token },
                Failure::Aborted(by) => TransactionError::Aborted { by },
                Failure::Unanswered
                    if self.is_on() && (outcome.was_put_off || !self.is_elsewhere(lock)) =>
                {
                    TransactionError::Moving { key, token }
                }
                Failure::Unanswered => TransactionError::Moved { key, token },
            }
        })
    }

    /// The error for the holder of a lease whose call has no verdict.
    #[inline(never)]
    pub(crate) fn refusal(self, outcome: &Outcome, key: Key) -> NotServed {
        let mut refusal = self.engine.shards().departure(key);
        if outcome.was_put_off && self.is_on() {
            refusal.state = ShardState::Frozen;
        }
        refusal
    }

    /// Ends the wait for these verdicts after that time. Those that are missing then count against
    /// the lock.
    #[inline(never)]
    pub(crate) fn give_up_after(self, timeout: Duration, answers: &Arc<Answers>, lock: LockName) {
        let time = &self.engine.time;
        let answers = Arc::downgrade(answers);
        let due = time.after(time.current_tick(), timeout);
        self.engine.expiry().alarm(due, move |_| {
            if let Some(answers) = answers.upgrade() {
                answers.give_up(lock);
            }
        });
    }

    /// `None` if the position of the lock is forgotten.
    #[inline(never)]
    pub(crate) fn route_of(self, lock: LockName, op: Op) -> Option<Route> {
        let engine = self.engine;
        let routes = engine.shards().routes()?;
        if let Some(space) = engine.spaces().of(lock.0) {
            return engine.spaces().route_of(&space, lock);
        }
        if let Op::Renew(ttl) = op {
            engine.keep_name(lock.0, ttl);
        }
        Some((routes.at(lock.0, None, <[u8]>::to_vec)?, None))
    }
}
