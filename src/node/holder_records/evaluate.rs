//! The evaluator: what a call does to the record of one holder in one book.
//!
//! It says of each lock until when it is held, or that it is lost. It guesses nothing about other
//! shards. A lock that it can't answer for is listed as *moved*.
//! `request.rs` has its grants, and `commit.rs` its commits.

use std::ops::Range;
use std::time::Duration;

use super::book::{RecordShard, ShardBook};
use super::call::HolderCall;
use super::record::RecordLock;
use crate::engine::Engine;
use crate::error::TransactionError;
use crate::queue::LockName;
use crate::sync::Arc;
use crate::table::WantedDeadline;
use crate::transaction::handler::lost;
use crate::types::{HolderId, Tick, Timestamp};

type Until = Result<Tick, TransactionError>;

/// Checks and renews the locks of serving books.
#[derive(Clone, Copy)]
pub(super) struct Checker<'e> {
    pub(super) engine: &'e Engine,
    /// A reading of the clock.
    pub(super) now: Timestamp,
    /// The answer waits for a journal. So it holds beyond the term.
    pub(super) is_durable: bool,
}

impl Checker<'_> {
    /// Whether its lease has further holds. The journal would prolong all of them, so a renewal has
    /// to name its own (`server/leases.rs`).
    #[inline]
    pub(super) fn was_entered(&self, lock: &RecordLock) -> bool {
        let engine = self.engine;
        !lock.is_in_place(engine, self.now)
            && engine
                .queues()
                .was_entered(&engine.name(lock.key, lock.token))
    }

    /// The tick until which a lock lasts.
    #[inline]
    pub(super) fn check(&self, lock: &RecordLock) -> Until {
        let engine = self.engine;
        if lock.is_in_place(engine, self.now) && engine.time.vouches_for_all(self.now) {
            return Ok(lock.deadline);
        }
        self.confirm_lock(lock, None)
    }

    /// Checks one lock of a serving book by its token, and renews it if there is a TTL. Returns the
    /// tick until which it is safe.
    #[inline(never)]
    pub(super) fn confirm_lock(&self, lock: &RecordLock, ttl: Option<Duration>) -> Until {
        let transactions = self.engine.transactions().in_part();
        let transactions = transactions.durable_if(self.is_durable);
        let confirmed = if let Some(ttl) = ttl {
            transactions.renew(lock.id(), ttl, self.now)
        } else {
            // A note would make the journal read all holders of the key.
            let _recording = self.engine.record(lock.key);
            transactions.owned_until(lock.key, lock.token)
        };
        confirmed.map_err(|error| match error {
            // Only a range can be elsewhere while its record is served. The key of a lost one
            // routes to any shard.
            TransactionError::Moved { .. } if lock.extent().is_none() => lost(lock.key, lock.token),
            other => other,
        })
    }

    /// Renews a lock by its handle, if its lease is in the table.
    #[inline]
    fn renew_fast(&self, lock: &mut RecordLock, wanted: &impl WantedDeadline) -> Option<Tick> {
        let engine = self.engine;
        if lock.handle.queued_code().is_some() || engine.observers.is_on() {
            return None;
        }
        (lock.deadline, lock.handle) = engine
            .renew_unchanged(lock.handle, lock.key, lock.token, wanted)
            .or_else(|| {
                engine.renew_fast(lock.handle, &engine.name(lock.key, lock.token), wanted)
            })?;
        Some(lock.deadline)
    }

    fn renew_slow(&self, lock: &RecordLock, ttl: Duration) -> Until {
        // A journal gets the heartbeat from the record.
        let _recording = self.engine.record(lock.key);
        self.confirm_lock(lock, Some(ttl))
    }

    /// Checks all locks of a record, and renews them if there is a TTL. Returns the tick until
    /// which they are safe. A loss comes before other errors. `moved` gets the ranges that have a
    /// piece elsewhere.
    pub(super) fn confirm(
        &self,
        shard: &RecordShard,
        book: &mut ShardBook,
        id: HolderId,
        ttl: Option<Duration>,
        moved: &mut dyn FnMut(&RecordLock),
    ) -> Until {
        if ttl.is_some() {
            book.note_changed(id);
        }
        debug_assert!(book.is_serving(), "only a serving book confirms a lock");
        let Some(record) = book.records.get_mut(&id) else {
            return Ok(Tick::ENDLESS);
        };
        let Some(any) = record.locks().first().map(RecordLock::id) else {
            return Ok(Tick::ENDLESS);
        };
        let time = &self.engine.time;
        let renewal = ttl.and_then(|ttl| Some((ttl, time.renewal(self.now, ttl).ok()?)));
        let mut first = Tick::ENDLESS;
        let mut kept = Ok(());
        for lock in record.locks_mut() {
            let confirmed = match &renewal {
                Some((ttl, wanted)) => self
                    .renew_fast(lock, wanted)
                    .map_or_else(|| self.renew_slow(lock, *ttl), Ok),
                None => self.check(lock),
            };
            match confirmed {
                Ok(deadline) => first = first.min(deadline),
                Err(TransactionError::Moved { .. }) => moved(lock),
                Err(_) if matches!(kept, Err(TransactionError::Lost { .. })) => {}
                Err(error) => kept = Err(error),
            }
        }
        if let (Some(_), Some((_, wanted))) = (&shard.journal, &renewal) {
            if kept.is_ok() {
                // Unlike the answer, it is not cut off by a term.
                record.prolonged = record.prolonged.max(wanted.ticks().1);
            } else {
                // A lock that another owner has got by a transfer is not prolonged.
                let keys: Vec<_> = record.locks().iter().map(|lock| lock.key).collect();
                for key in keys {
                    book.note(id, key);
                }
            }
        }
        kept?;
        // All locks of a shard have one term.
        self.within_term(any, first)
    }

    /// The part of a lock's deadline that the term of its shard covers, or its journal.
    #[inline]
    pub(super) fn within_term(&self, lock: LockName, deadline: Tick) -> Until {
        match self.engine.authority().confirm(lock, deadline) {
            Some(until) if self.engine.time.has_authority(self.now) => {
                Ok(if self.is_durable { deadline } else { until })
            }
            _ => Err(TransactionError::AuthorityLost),
        }
    }
}

impl<'c> HolderCall<'c> {
    #[inline]
    pub(super) fn checker(&self) -> Checker<'c> {
        Checker {
            engine: self.engine,
            now: self.now,
            is_durable: self.is_durable,
        }
    }

    /// See [`Checker::confirm`].
    #[inline]
    pub(super) fn confirm_record(
        &mut self,
        shard: &RecordShard,
        book: &mut ShardBook,
        ttl: Option<Duration>,
    ) -> Until {
        let checker = self.checker();
        let id = self.id;
        let moved = &mut |lock: &RecordLock| self.note_moved(shard, lock);
        let confirmed = checker.confirm(shard, book, id, ttl, moved);
        if confirmed.is_ok() || book.waiting.is_empty() {
            return confirmed;
        }
        // A hand-over may have upgraded a lock just now.
        book.catch_up(id);
        checker.confirm(shard, book, id, ttl, moved)
    }

    /// Prolongs the locks of a shard that does not serve, if it may thaw.
    #[cold]
    pub(super) fn renew_copies(&self, book: &ShardBook, ttl: Duration) {
        debug_assert!(!book.is_serving(), "the locks have moved");
        for lock in book.records[&self.id].locks() {
            self.renew_copy(lock, ttl);
        }
    }

    pub(super) fn renew_copy(&self, lock: &RecordLock, ttl: Duration) {
        // Only its next node can confirm it.
        let _ = self.engine.transactions().renew(lock.id(), ttl, self.now);
    }

    /// A wound may have released the lock just now.
    pub(super) fn explain(&mut self, error: TransactionError) -> TransactionError {
        self.take_any_abort();
        self.check_not_aborted().err().unwrap_or(error)
    }

    /// Rolls these steps back in the records that are served, and `then` runs on each of them. The
    /// other locks of these steps have moved.
    pub(super) fn roll_back_records(
        &mut self,
        steps: &Range<u64>,
        then: &mut dyn FnMut(&Self, &Arc<RecordShard>, &mut ShardBook),
    ) {
        let time = &self.engine.time;
        let core = &self.holder.core;
        // Longer than other calls: the late requests of these steps have to be refused.
        let until = time.after(time.tick_of(self.now) + 1, core.ttl.saturating_mul(3));
        let mut state = core.state.lock();
        state.undone.insert(steps.clone());
        state.kept_until = state.kept_until.max(until);
        drop(state);
        self.each_record(|call, shard, book| {
            call.refuse_waiting(book, &|step| steps.contains(&step));
            for key in book.records[&call.id].keys_at(steps) {
                match book.records[&call.id].get(key) {
                    Some(lock) if !book.is_serving() => call.note_moved(shard, lock),
                    Some(_) => {
                        call.settle(shard, book, key);
                        book.note_changed(call.id);
                    }
                    None => {}
                }
            }
            if book.is_serving() {
                then(call, shard, book);
            }
        });
        self.holder.has_unsettled |= !self.moved.is_empty();
    }
}
