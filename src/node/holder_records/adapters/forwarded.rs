//! A call that another node has forwarded for one lock of a transaction. The sender is its guard,
//! or a node that has had its record. The answer comes from the record here.

use std::slice;

use super::orders::{Location, Named};
use crate::engine::Engine;
use crate::engine::seam::{Member, Op};
use crate::error::TransactionError;
use crate::node::ended_transactions::Ending;
use crate::node::holder_records::Holders;
use crate::node::holder_records::book::{Book, Shard};
use crate::node::holder_records::call::{Call, Scope};
use crate::node::holder_records::record::Lock;
use crate::node::wire::forwarded::Call as Forwarded;
use crate::queue::{LockName, Steps};
use crate::sync::Arc;
use crate::transaction::handler::{lost, moved};
use crate::types::{HolderId, Mode, Tick};

type Until = Result<Tick, TransactionError>;

/// The step and mode of the request that has got the lock, if the call names one.
fn first_request(forwarded: &Forwarded) -> Option<(u64, Mode)> {
    if forwarded.op == Op::Detach {
        return None;
    }
    forwarded.steps.first().copied()
}

impl Holders {
    /// Returns the tick until which the lock is safe.
    pub(in crate::node) fn receive_call(&self, engine: &Engine, forwarded: &Forwarded) -> Until {
        let (key, token) = forwarded.lock;
        let Member::Transaction { id, ttl, age } = forwarded.member else {
            return Err(lost(key, token));
        };
        let shard = self.shard_at(&forwarded.position);
        let shard = shard.filter(|shard| shard.lock().is_serving());
        let shard = shard.ok_or(moved(key, token))?;
        self.call(engine, id, ttl, |call| {
            let mut state = call.holder.core.state.lock();
            state.age = state.age.or(age);
            drop(state);
            call.publish();
            let retried = call.with_retried_grant(&shard, forwarded);
            let answer = call.receive(&shard, retried.as_ref().unwrap_or(forwarded));
            // The pieces in other shards get calls of their own.
            call.moved.clear();
            answer
        })
    }

    /// Whether the wound of that transaction has ended with the lead of its shards.
    pub(in crate::node) fn has_recovered(&self, id: HolderId) -> bool {
        let core = self.stripe(id).get(&id).map(|own| Arc::clone(&own.core));
        core.is_some_and(|core| core.check_running().is_ok())
            && !self
                .ended
                .of(id)
                .iter()
                .any(|end| matches!(end.ending, Ending::Aborted(_)))
    }
}

impl Call<'_> {
    /// If another lock has answered the request here, returns a copy of the call for that lock.
    fn with_retried_grant(&self, shard: &Shard, forwarded: &Forwarded) -> Option<Forwarded> {
        let request = first_request(forwarded)?;
        let book = shard.lock();
        let key = forwarded.lock.0;
        let record = book.record(self.id)?;
        let is_other = record.find(forwarded.lock).is_none() && record.has_step(key, request);
        if !is_other {
            return None;
        }
        let lock = record.get(key)?.id();
        Some(Forwarded {
            lock,
            ..forwarded.clone()
        })
    }

    /// Whether the call is for a grant that its coordinator has not named, and whose request it has
    /// settled here since: by a rollback, or by a commit that has found no loss. A failover may
    /// have lost that grant together with its reply.
    fn is_superseded(&self, shard: &Shard, forwarded: &Forwarded) -> bool {
        let Some((step, _)) = first_request(forwarded) else {
            return false;
        };
        let book = shard.lock();
        match book.record(self.id) {
            Some(record) if record.find(forwarded.lock).is_some() => false,
            // A grant that a commit has released is the one that counts, in each of its pieces.
            None if self.has_committed() => {
                self.ends.iter().all(|end| end.lost().is_none())
                    && !self.is_released_by_end(forwarded.lock)
            }
            _ => self.holder.core.state.lock().undone.contains(step),
        }
    }

    fn receive(&mut self, shard: &Arc<Shard>, forwarded: &Forwarded) -> Until {
        debug_assert!(
            self.holder.is_published,
            "a forwarded wound has to find its locks"
        );
        let lock = forwarded.lock;
        let op = forwarded.op;
        if lock.0.space_of_lock().is_some() {
            self.first_position.clone_from(&forwarded.position);
        }
        let was_running = self.ends.is_empty();
        // A late question must not list a committed range again: it would be a lost lock then.
        let only_asks = matches!(op, Op::Check | Op::Renew(_) | Op::Prepare);
        if !(only_asks && self.is_released_by_end(lock)) {
            self.adopt(shard, lock, op == Op::Detach && was_running);
        }
        if self.holder.has_ranges {
            self.list_pieces_for(shard, op, lock);
        }
        let is_superseded = self.is_superseded(shard, forwarded);
        let scope = Scope {
            span: Some(&shard.span),
            shards: slice::from_ref(shard),
        };
        let answer = match op {
            // Also after a wound, which leaves a prepared transaction its locks.
            Op::Abort(None) if !self.is_aborted_by_coordinator() && !self.has_committed() => {
                self.abort_records(None, scope.shards);
                self.forward(op);
                Ok(Tick::ENDLESS)
            }
            Op::Abort(by) => {
                if was_running && self.engine.transactions().abort(&self.holder.core, by) {
                    self.record_in_all(scope.shards);
                    self.take_abort(by);
                }
                Ok(Tick::ENDLESS)
            }
            Op::Commit => {
                let named = Named {
                    locks: if is_superseded {
                        &[]
                    } else {
                        slice::from_ref(&lock)
                    },
                    is_by_id: false,
                    locate: &|_| Location {
                        position: None,
                        is_here: true,
                    },
                };
                self.is_retried_by_sender = true;
                let outcome = self.commit(scope, named);
                self.is_retried_by_sender = false;
                match outcome {
                    Ok(outcome) if outcome.answers.is_some() => Err(moved(lock.0, lock.1)),
                    Ok(_) => Ok(Tick::ENDLESS),
                    Err(error) => Err(error),
                }
            }
            Op::Rollback(first, end) if was_running => {
                self.keeps_tokens = forwarded.steps.is_empty();
                self.record_in_all(scope.shards);
                self.undo(&(first..end));
                // An export may have come first, and taken the lock along.
                match Holders::check_stayed(self.engine, scope.shards) {
                    Ok(()) => Ok(Tick::ENDLESS),
                    Err(_) => Err(moved(lock.0, lock.1)),
                }
            }
            _ => {
                let mut prepared = Ok(());
                if op == Op::Prepare && self.check_not_aborted().is_ok() {
                    prepared = self.set_prepared();
                }
                let mut answer = Err(moved(lock.0, lock.1));
                shard.visit(|shard, book| {
                    if shard.span.has(&forwarded.position) && book.is_serving() {
                        answer = self.apply(shard, book, forwarded, is_superseded);
                    }
                });
                if op == Op::Prepare && answer.is_ok() {
                    answer = self.check_kept_durably(shard, lock).and(answer);
                }
                if let Err(TransactionError::Lost { .. }) = answer {
                    self.follow_loss(shard, forwarded);
                }
                prepared.and(answer)
            }
        };
        self.take_any_abort();
        // A lock that has come without its transaction, after the end.
        let is_over = self.check_not_aborted().is_err()
            || self.has_committed() && matches!(op, Op::Detach | Op::Abort(None));
        if is_over {
            self.each_record(scope.span, |call, shard, book| {
                if book.is_serving() {
                    call.end_record(shard, book);
                }
            });
        }
        match (op, answer) {
            (_, Err(TransactionError::Moved { .. })) | (Op::Abort(_), _) => answer,
            _ => self.check_not_aborted().and(answer),
        }
    }

    /// Notes the loss of a key that a `prepare` has named, until its guard gives it up.
    fn follow_loss(&mut self, shard: &Arc<Shard>, forwarded: &Forwarded) {
        let lock = forwarded.lock;
        let is_named = forwarded.steps.is_empty() && lock.0.space_of_lock().is_none();
        match forwarded.op {
            Op::Prepare if is_named => {
                self.note_missed(lock, slice::from_ref(shard));
            }
            Op::Release { .. } => self.forget_missed(),
            _ => {}
        }
    }

    /// Lists a lock that has come without its transaction, because its guard had not published it.
    /// A lock that is lost is listed only for a `detach`, so that calls by id find the loss (I1).
    /// But a lost range with a piece left is always listed, so that its end releases that piece.
    fn adopt(&mut self, shard: &Arc<Shard>, lock: LockName, even_if_lost: bool) {
        let (key, token) = lock;
        let transactions = self.engine.transactions();
        let core = Arc::clone(&self.holder.core);
        if let Some(record) = shard.lock().record(self.id)
            && (record.get(key).is_some() || record.has_released(lock))
        {
            return;
        }
        // A range still names the guard that has given it up by a restart.
        let own = [core.id, transactions.id_of_guard(self.id)];
        match transactions.find_own(key, token, core.owner) {
            Err(TransactionError::Lost { .. }) if even_if_lost => {}
            Err(TransactionError::Lost { .. })
                if !self.engine.spaces().is_lost_in_part(lock, core.owner) =>
            {
                return;
            }
            Ok(_) | Err(TransactionError::Lost { .. }) => {
                let publisher = transactions.publisher(core.owner, lock);
                if publisher.is_some_and(|other| !own.contains(&other.id)) {
                    return;
                }
            }
            Err(_) => return,
        }
        let adopted = Lock::adopted(self.engine, lock, Steps::new());
        let span = adopted.span(self.engine);
        if adopted.extent().is_some() {
            self.use_ranges();
        }
        // The end of a range releases all its pieces here, so each of their shards has to know it.
        let shards = match adopted.extent() {
            Some(extent) if !extent.is_empty() => self.holders.shards_in(extent),
            _ => vec![Arc::clone(shard)],
        };
        for shard in shards {
            shard.visit(|shard, book| {
                let is_there = span.as_ref().is_none_or(|span| span.overlaps(&shard.span));
                if is_there && book.is_serving() {
                    self.add_lock(shard, book, adopted.clone());
                    book.note(self.id, key);
                }
            });
        }
        core.state.lock().renew_at = Tick::ZERO;
    }

    /// Lists the live locks that a coordinator names before the `detach` of their guard has
    /// arrived.
    #[inline(never)]
    pub(in crate::node::holder_records) fn adopt_named(&mut self, named: Named<'_>) {
        // Without a record, or with one that an import has made.
        let may_lack = self.holder.shards.is_empty() || self.holder.is_published;
        if !may_lack || !self.ends.is_empty() || !self.engine.shards().has_exported() {
            return;
        }
        for (at, &lock) in named.locks.iter().enumerate() {
            if self.holder.core.token_of(lock.0).is_none()
                && let Location {
                    position: Some(position),
                    is_here: true,
                } = (named.locate)(at)
                && let Some(shard) = self.holders.shard_at(&position)
            {
                self.publish();
                self.adopt(&shard, lock, false);
            }
        }
    }

    /// A check, a renewal, or a change of one lock by a guard.
    fn apply(
        &mut self,
        shard: &Arc<Shard>,
        book: &mut Book,
        forwarded: &Forwarded,
        is_superseded: bool,
    ) -> Until {
        debug_assert!(book.is_serving(), "only a serving book answers");
        let named @ (key, token) = forwarded.lock;
        let op = forwarded.op;
        let id = self.id;
        let transactions = self.engine.transactions().for_call(forwarded);
        book.catch_up(id);
        if op == Op::Prepare {
            book.note_changed(id);
        }
        let record = book.record(id);
        let Some(lock) = record.and_then(|record| record.find(named)) else {
            if !is_superseded && self.has_lost_rest(named, shard, record) {
                return Err(self.missing(named));
            }
            let is_released =
                is_superseded || record.is_some_and(|record| record.has_released(named));
            return match op {
                // The answer has to hold for the locks that were taken since.
                Op::Renew(ttl) if is_released => {
                    let time = &self.engine.time;
                    Ok(time.after(time.tick_of(self.now), ttl))
                }
                _ if is_released || self.is_released_by_end(named) => Ok(Tick::ENDLESS),
                // The guard has shared the key anew while this release was on its way.
                Op::Release { .. } if record.is_some_and(|record| record.get(key).is_some()) => {
                    transactions.apply_to_lock(named, op, None)
                }
                _ => Err(self.missing(named)),
            };
        };
        let own = lock.id();
        // A guard's rollback may come after its `detach`, and after a request by id that has got
        // this very lock (I1).
        let needed = lock.standing_mode(&self.holder.core.state.lock().undone);
        match op {
            Op::Renew(ttl) => return transactions.renew(own, ttl, self.now),
            // A guard's change means that token alone.
            Op::Release { .. } | Op::Weaken(_) if own != named => return Ok(Tick::ENDLESS),
            Op::Release { .. } if needed.is_none() => {
                // A lost lock stays, so that a retry and the guard's commit find the loss.
                if let Err(lost @ TransactionError::Lost { .. }) = self.check(lock) {
                    // A range that has lost one piece may still have others here.
                    if lock.extent().is_some() {
                        let _ = transactions.release(key, token);
                    }
                    return Err(lost);
                }
                return self.give_up(shard, book, key).map(|()| Tick::ENDLESS);
            }
            Op::Weaken(mode) => {
                let mode = needed.map_or(mode, |needed| needed.join(mode));
                transactions.weaken(key, token, mode)?;
            }
            // A coordinating node's `prepare` comes here too, for the pieces of a range.
            Op::Prepare if needed.is_some() && lock.extent().is_none() => {
                self.keep_inherited(book, named)?;
            }
            Op::Detach => {
                self.take_steps(shard, book, forwarded);
                return Ok(Tick::ENDLESS);
            }
            _ => {}
        }
        transactions.owned_until(own.0, own.1)
    }

    /// Gives a lock the steps that its guard's savepoints have given it.
    fn take_steps(&mut self, shard: &Arc<Shard>, book: &mut Book, forwarded: &Forwarded) {
        let key = forwarded.lock.0;
        let record = self.record_in(shard, book);
        for &step in &forwarded.steps {
            record.add_step(key, step);
        }
        // A request by id has overtaken the call, and would wait for its own transaction.
        let waiter = record.waiting().map(|waiting| &waiting.waiter);
        if let Some(waiter) = waiter.filter(|own| own.key() == key && own.request.upgrade.is_none())
        {
            let refusal = self.engine.shards().refusal_at(&forwarded.position);
            self.engine.waits().leave(waiter, Some(refusal.into()));
        }
        book.note(self.id, key);
        // A rollback may have come before the steps.
        self.settle(shard, book, key);
    }
}
