//! Carries out a forwarded call, on the node that has the lock.
//!
//! A call runs between the check of its shard and the next export ([`ShardHandler::calling`]), so
//! its effect moves on with the lock.
//!
//! [`ShardHandler::calling`]: crate::engine::seam::ShardHandler::calling

use super::OutboxHandler;
use crate::engine::seam::{Failure, Member, Op, Stamp};
use crate::engine::ticks::nanos;
use crate::error::TransactionError;
use crate::node::journal::Log;
use crate::node::wire::forwarded::{Call, Verdict};
use crate::queue::LockName;
use crate::routing::{Routing, ShardState};
use crate::table::{BY_TOKEN, Ended, Name, RenewalFailure};
use crate::types::{Epoch, Tick, Timestamp, Token};

impl OutboxHandler<'_> {
    pub(crate) fn receive(self, call: &Call) -> Verdict {
        self.receive_if_here(call).unwrap_or_else(|| {
            self.prolong_unconfirmed(call);
            Verdict::Later
        })
    }

    /// Lets a heartbeat prolong a lock whose shard may serve again: it is exported and may thaw, or
    /// has no term yet.
    fn prolong_unconfirmed(self, call: &Call) {
        let engine = self.engine;
        let transactions = engine.transactions().in_part();
        if !matches!(call.op, Op::Renew(_)) || engine.shards().is_closed_at(&call.position) {
            return;
        }
        let Member::Transaction { id, .. } = call.member else {
            self.apply(call);
            return;
        };
        // It may have been upgraded by its id.
        let (key, token) = call.lock;
        let core = transactions.find_by_id(id, key);
        let newest = core.and_then(|core| core.token_of(key));
        let _ = transactions.apply_to_lock(
            (key, newest.unwrap_or(Token::NONE).max(token)),
            call.op,
            None,
        );
    }

    /// `None` unless the call's shard is open here, or is frozen and not exported.
    pub(super) fn receive_if_here(self, call: &Call) -> Option<Verdict> {
        let engine = self.engine;
        let time = &engine.time;
        let routes = engine.node().routes;
        let mut journal = None;
        let mut lasts_until = Tick::ZERO;
        let verdict = engine.shards().calling(|| {
            let map = routes.map();
            let record = map.find(&call.position)?;
            let is_here = matches!(record.gate.state(), ShardState::Open | ShardState::Frozen);
            if !is_here || record.exported_for > Epoch::NONE {
                return None;
            }
            // With a token of a later epoch, this node has been deposed, and does not know it yet.
            if record.journal.is_some() && call.lock.1 > routes.last_token(record.gate.epoch()) {
                return None;
            }
            if matches!(call.op, Op::Prepare | Op::Durable) {
                journal = Log::of(record);
            }
            let term = engine.node().end_of_terms(record);
            let next = (routes.routing == Routing::Ranges && !record.span.end().is_empty())
                .then(|| record.span.end().to_vec());
            drop(map);
            let now = time.precise_now();
            if engine.is_closed() {
                return Some(Verdict::Later);
            }
            if term <= time.tick_of(now) {
                self.prolong_unconfirmed(call);
                return Some(Verdict::Later);
            }
            let safe = match (call.op, &journal) {
                (Op::Durable, Some(_)) => time.last_tick(),
                (Op::Durable, None) => Tick::ZERO,
                _ => term.min(time.last_tick()),
            };
            let stamp = self.stamp(call);
            let Some(until) = self.apply_once(call) else {
                return Some(Verdict::Later);
            };
            lasts_until = until.unwrap_or(Tick::ZERO);
            let left = until.map(|until| time.nanos_until(until.min(safe), now));
            Some(Verdict::Done { left, next, stamp })
        })?;
        let (Some(log), Some(journals)) = (journal, engine.journals()) else {
            return Some(verdict);
        };
        if lasts_until == Tick::ZERO {
            return Some(verdict);
        }
        // These two calls are answered when they are durable. Their senders ask again until then.
        let is_durable = match (call.op, call.member) {
            (Op::Prepare, Member::Transaction { id, .. }) => {
                journals.check_prepared(&log, id, call.lock.0, &call.position)
            }
            (Op::Durable, _) => journals.check_lease(&log, call.lock, lasts_until, &call.position),
            _ => true,
        };
        Some(if is_durable { verdict } else { Verdict::Later })
    }

    /// Read before the lock is checked. There is none while an intervention is under way.
    fn stamp(self, call: &Call) -> Option<Stamp> {
        let (Op::Check, Member::Transaction { id, .. }) = (call.op, call.member) else {
            return None;
        };
        let counter = self.engine.interventions.counter(id.owner());
        let version = counter.version();
        (counter.is_still(version)).then_some((self.engine.origin, version))
    }

    /// The tick until which the lock lasts, or why it does not. `None` if that can't be said now.
    pub(super) fn apply(self, call: &Call) -> Option<Result<Tick, Failure>> {
        let engine = self.engine;
        let lock = call.lock;
        let op = call.op;
        let transactions = engine.transactions().for_call(call);
        let result = match call.member {
            Member::Guard(hold) => return self.apply_to_lease(lock, hold, op),
            Member::Session(id) => {
                let verdict = self.apply_to_lease(lock, BY_TOKEN, op);
                engine.sessions().follow(id, op);
                return verdict;
            }
            Member::Owner => transactions.apply_to_lock(lock, op, None),
            // Another shard of the same range is exported.
            Member::Transaction { .. }
                if transactions.is_exported(lock) && engine.spaces().of(lock.0).is_some() =>
            {
                return None;
            }
            Member::Transaction { id, .. } => transactions.receive(id, call),
        };
        match result {
            Ok(until) => Some(Ok(until)),
            Err(TransactionError::Aborted { by }) => Some(Err(Failure::Aborted(by))),
            Err(TransactionError::Lost { .. } | TransactionError::Ended) => {
                Some(Err(Failure::Over))
            }
            Err(_) => None,
        }
    }

    fn deadline_of(self, name: &Name, now: Timestamp) -> Result<Tick, Ended> {
        let seen = self.engine.leases().validate(name, now)?;
        Ok(seen.contents.deadline)
    }

    fn apply_to_lease(
        self,
        (key, token): LockName,
        hold: u64,
        op: Op,
    ) -> Option<Result<Tick, Failure>> {
        let engine = self.engine;
        let leases = engine.leases();
        let name = Name {
            hold,
            ..engine.name(key, token)
        };
        let now = engine.time.now();
        let until = match op {
            Op::Renew(ttl) => {
                // The nodes may differ in their limits on TTLs.
                let wanted = engine.time.resumed(now, nanos(ttl))?;
                match leases.renew_by_key(&name, wanted, now) {
                    Ok((until, _)) => Ok(until),
                    Err(RenewalFailure::Ended(ended)) => Err(ended),
                    // The shard has thawed, and the session holds the lease again.
                    Err(RenewalFailure::InSession) => self.deadline_of(&name, now),
                    Err(RenewalFailure::NoMemory) => return None,
                }
            }
            Op::Weaken(mode) => {
                // A transaction may have resumed the lease since, and count on its mode (I1).
                let owner = leases.find(&name, now).map(|seen| seen.contents.owner);
                let is_resumed = owner.is_some_and(|owner| {
                    engine
                        .transactions()
                        .publisher(owner, (key, token))
                        .is_some()
                });
                if !is_resumed {
                    // A lease that is over is found below.
                    let _ = leases.weaken(&name, mode);
                }
                self.deadline_of(&name, now)
            }
            Op::Release { .. } if hold == BY_TOKEN && leases.release_counted(&name) => {
                Ok(Tick::ENDLESS)
            }
            Op::Release { unclean } => leases
                .release_remote(&name, unclean)
                .map(|()| Tick::ENDLESS),
            Op::Close { unclean } => leases
                .release_session_holds(&name, unclean)
                .map(|()| Tick::ENDLESS),
            Op::Detach => {
                engine.queues().unguard_hold(&name);
                self.deadline_of(&name, now)
            }
            _ => self.deadline_of(&name, now),
        };
        // An export that has just begun refuses the release of a hold.
        if until.is_err() && engine.shards().is_exported(key) {
            return None;
        }
        Some(until.map_err(|_| Failure::Over))
    }
}
