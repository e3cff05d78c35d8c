//! The fast paths of calls by id, for a *simple* transaction: it has never waited, has no range and
//! no rollback, and no other thread knows its locks. So only its own calls change its phase and its
//! ends, and they hold its stripe. These paths read neither.
//!
//!
//! Each returns `None` if the case is not simple. The general path then finds nothing changed that
//! it would not have changed itself.

use smallvec::SmallVec;

use super::orders::Outcome;
use crate::engine::Engine;
use crate::node::ended_transactions::{End, Ending, Ends, fingerprint};
use crate::node::holder_records::book::{Book, Shard, hash_of_start};
use crate::node::holder_records::call::Address;
use crate::node::holder_records::record::{Lock, Record};
use crate::node::holder_records::request::Asked;
use crate::node::holder_records::{Holder, Simple, Stripe};
use crate::queue::{LockName, Phase};
use crate::sync::wake::postpone;
use crate::sync::{Arc, Ordering};
use crate::table::Wanted;
use crate::types::{FencingToken, HolderId, Mode, Timestamp};

/// The locks that a coordinator has named, and that no record has shown yet.
struct Unmatched<'n> {
    named: &'n [LockName],
    /// One bit for each.
    bits: u32,
}

impl<'n> Unmatched<'n> {
    fn new(named: &'n [LockName]) -> Option<Self> {
        let bits = (named.len() < End::FEW_LOCKS).then(|| (1 << named.len()) - 1)?;
        Some(Self { named, bits })
    }

    /// Takes little time if they are named in the order of their requests.
    #[inline]
    fn remove(&mut self, lock: &Lock) {
        let mut left = self.bits;
        while left != 0 {
            let at = left.trailing_zeros();
            if self.named[at as usize] == lock.id() {
                self.bits ^= 1 << at;
                return;
            }
            left &= left - 1;
        }
    }
}

impl Address<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn is_simple(&self, holder: &Holder, now: Timestamp) -> bool {
        let is_current = holder.generation == self.holders.generation.load(Ordering::SeqCst);
        now < holder.simple.until && is_current && !self.engine.is_closed()
    }

    /// A new transaction, unless it may have ended or has to be published.
    #[inline(never)]
    fn begin_fast<'s>(
        &self,
        stripe: &'s mut Stripe,
        age: Option<u64>,
        now: Timestamp,
    ) -> Option<&'s mut Holder> {
        debug_assert!(!stripe.contains_key(&self.id), "the transaction is new");
        let engine = self.engine;
        let holders = self.holders;
        engine.time.renewal(now, self.ttl).ok()?;
        // This reads the generation, *then* the ends are read.
        let mut holder = Holder::new(
            holders,
            engine.transactions().core_by_id(self.id, self.ttl, now),
        );
        let is_published = engine.detector.is_on() || age.is_some() && engine.detector.prevents();
        if is_published || !holders.ended.of(self.id).is_empty() {
            return None;
        }
        let kept_until = holder.kept_after_call(engine, now);
        let mut state = holder.core.state.lock();
        state.kept_until = kept_until;
        state.age = age;
        drop(state);
        holder.simple = Simple {
            until: holder.needs_call_at(engine, kept_until),
            is_prepared: false,
            has_age: age.is_some(),
        };
        holders.sweep_at(engine, kept_until);
        Some(stripe.entry(self.id).or_insert(holder))
    }

    /// The indices of the holder's shards that the call is for, if each part of it has a record and
    /// all have one term and one journal.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn simple_scope(&self, holder: &Holder, now: Timestamp) -> Option<std::ops::Range<usize>> {
        let time = &self.engine.time;
        let shards = &holder.shards;
        if !time.vouches_for_all(now) || time.has_shard_terms() || self.engine.observers.is_on() {
            return None;
        }
        if let Some(span) = self.span {
            let start = hash_of_start(span);
            let first = || shards.iter().take(End::FEW_LOCKS);
            let same = first().position(|shard| shard.start == start && shard.span == *span);
            let at = same.or_else(|| first().position(|shard| shard.span.contains(span)))?;
            return Some(at..at + 1);
        }
        let first = shards.first()?.journal_id();
        (shards.iter().all(|shard| shard.journal_id() == first)).then_some(0..shards.len())
    }

    /// Grants a new lock on a key, if the table can by itself.
    pub(in crate::node) fn ask_fast(&self, asked: &Asked) -> Option<FencingToken> {
        if !asked.is_simple() {
            return None;
        }
        let engine = self.engine;
        let key = asked.key;
        let mode = asked.mode;
        let _postponed = postpone();
        let now = engine.time.now();
        let mut stripe = self.holders.stripe(self.id);
        let holder = match stripe.get_mut(&self.id) {
            Some(known) => known,
            None => self.begin_fast(&mut stripe, asked.age, now)?,
        };
        if !self.is_simple(holder, now)
            || holder.simple.is_prepared
            || asked.age.is_some() && !holder.simple.has_age
        {
            return None;
        }
        let routes = engine.shards().routes()?;
        let directory = self.holders.directory();
        let (_, shard) = routes.find_in(&directory, key, asked.name())?;
        let book = &mut *shard.lock();
        if !book.is_serving() {
            return None;
        }
        book.gate.refresh(&routes, &shard.span);
        let record = book.records.get_mut(&self.id);
        if record
            .as_ref()
            .is_some_and(|record| record.get(key).is_some())
        {
            return None;
        }
        let granted = asked.grant_fast(engine, &holder.core, &book.gate, now);
        let granted = granted.or_else(|| asked.grant(engine, shard, &holder.core))?;
        let steps = SmallVec::from_buf([(asked.step, mode)]);
        let lock = if let Some(record) = record {
            record.insert_fast(Lock::new(key, &granted, steps))
        } else {
            holder.shards.push(Arc::clone(shard));
            let core = Arc::clone(&holder.core);
            let record = book.records.insert_with(
                self.id,
                #[inline(always)]
                || Record::of(core, Lock::new(key, &granted, steps)),
            );
            &mut record.locks_mut()[0]
        };
        if shard.journal.is_some() {
            lock.name = match asked.name() {
                Some(name) if routes.needs_name(key) => Some(name.into()),
                _ => None,
            };
            book.note(self.id, key);
        }
        Some(FencingToken::granted(granted.token))
    }

    /// A heartbeat, or else a `prepare` with its named locks.
    #[inline]
    pub(super) fn renew_fast(&self, prepared: Option<&[LockName]>) -> Option<Outcome> {
        let engine = self.engine;
        let time = &engine.time;
        let _postponed = postpone();
        let now = time.now();
        let mut stripe = self.holders.stripe(self.id);
        let holder = stripe
            .get_mut(&self.id)
            .filter(|holder| self.is_simple(holder, now))?;
        let scope = self.simple_scope(holder, now)?;
        let mut unmatched = Unmatched::new(prepared.unwrap_or_default())?;
        let wanted = time.renewal(now, holder.core.ttl).ok()?;
        if prepared.is_some() && !std::mem::replace(&mut holder.simple.is_prepared, true) {
            holder.core.state.lock().phase = Phase::Prepared;
        }
        let until = wanted.ticks().1;
        let shards = &holder.shards[scope];
        let mut logged = SmallVec::<[_; 16]>::new();
        for shard in shards {
            let mut book = shard.lock();
            let record = simple_record(&mut book, self.id)?;
            for lock in record.locks_mut() {
                if lock.deadline < until || !lock.is_in_place(engine, now) {
                    (lock.deadline, lock.handle) =
                        engine.renew_unchanged(lock.handle, lock.key, lock.token, &wanted)?;
                }
                unmatched.remove(lock);
                if let (Some(log), Some(_)) = (&shard.journal, prepared) {
                    logged.push((log, &shard.span, Some(lock.id())));
                }
            }
            if shard.journal.is_some() {
                record.prolonged = record.prolonged.max(until);
                book.note_changed(self.id);
            }
        }
        if unmatched.bits != 0 || !time.has_authority(now) {
            return None;
        }
        let mut outcome = Outcome {
            until: Some(until.min(time.safe_tick())),
            ..Outcome::default()
        };
        if let Some(journals) = engine.journals()
            && shards[0].journal.is_some()
        {
            if prepared.is_some() {
                outcome.commit = Some(journals.wait_for_records(logged.iter().copied()));
                // A shard that closes later fails the wait.
                if shards.iter().any(Shard::has_left) {
                    return None;
                }
            } else {
                outcome.shards = shards.to_vec();
            }
        }
        Some(outcome)
    }

    /// The end that a commit leaves, if all locks are in force and the named ones are among them.
    #[inline]
    fn end_if_in_force(
        &self,
        shards: &[Arc<Shard>],
        named: &[LockName],
        now: Timestamp,
    ) -> Option<End> {
        debug_assert!(
            shards
                .iter()
                .all(|shard| shard.journal_id() == shards[0].journal_id()),
            "an end belongs to one journal"
        );
        let mut unmatched = Unmatched::new(named)?;
        let mut released = [0; End::FEW_LOCKS];
        let mut count = 0;
        for shard in shards {
            for lock in simple_record(&mut shard.lock(), self.id)?.locks() {
                if !lock.is_in_place(self.engine, now) {
                    return None;
                }
                unmatched.remove(lock);
                *released.get_mut(count)? = fingerprint(lock.id());
                count += 1;
            }
        }
        (unmatched.bits == 0).then(|| {
            End::new(
                self.id,
                Ending::Committed,
                SmallVec::from_slice(&released[..count]),
            )
        })
    }

    /// A shard that is exported, split or merged during the call is left to the general path. That
    /// finds the other shards committed, as after a commit within their spans.
    #[inline]
    pub(super) fn commit_fast(&self, named: &[LockName]) -> Option<Outcome> {
        let engine = self.engine;
        let ended = &self.holders.ended;
        let _postponed = postpone();
        let now = engine.time.now();
        let mut stripe = self.holders.stripe(self.id);
        let holder = stripe
            .get_mut(&self.id)
            .filter(|holder| self.is_simple(holder, now))?;
        let scope = self.simple_scope(holder, now)?;
        let end = Arc::new(self.end_if_in_force(&holder.shards[scope.clone()], named, now)?);
        let until = Ends::generation(now, holder.core.ttl);
        self.holders.sweep_after(engine, until);
        ended.list_new(&end, scope.len() as u32);
        let mut done = scope.start;
        while done < scope.end && end_simple_record(engine, &holder.shards[done], until, &end, now)
        {
            done += 1;
        }
        for _ in done..scope.end {
            ended.unlist(&end);
        }
        let has_journal = holder.shards[scope.start].journal.is_some();
        let mut shards = vec![];
        if done - scope.start < holder.shards.len() {
            let committed = holder.shards.drain(scope.start..done);
            if has_journal {
                shards = committed.collect();
            }
            if !std::mem::replace(&mut holder.simple.is_prepared, true) {
                holder.core.state.lock().phase = Phase::Prepared;
            }
        } else {
            if has_journal {
                shards = std::mem::take(&mut holder.shards);
            }
            // No other thread knows its core, and it has no timer.
            stripe.remove(&self.id);
        }
        (done == scope.end).then(|| Outcome {
            shards,
            ..Outcome::default()
        })
    }
}

/// The transaction's record, if it has a lock and its shard is served.
#[cfg_attr(not(debug_assertions), inline(always))]
fn simple_record(book: &mut Book, id: HolderId) -> Option<&mut Record> {
    let is_serving = book.is_serving();
    let record = book.records.get_mut(&id)?;
    (is_serving && !record.locks().is_empty()).then_some(record)
}

/// Releases the locks of a record, and lists its end. False if the shard is no longer served.
#[inline]
fn end_simple_record(
    engine: &Engine,
    shard: &Shard,
    until: Timestamp,
    end: &Arc<End>,
    now: Timestamp,
) -> bool {
    let mut book = shard.lock();
    if !book.is_serving() {
        return false;
    }
    book.release_committed(engine, end.id, now);
    book.add_end(until, end);
    true
}

impl Asked {
    /// Whether it is a request for a key, without an option that needs the general path.
    #[inline]
    fn is_simple(&self) -> bool {
        let has_option = self.max_hold.is_some() || self.names_token();
        let is_permit = matches!(self.mode, Mode::Permit { .. });
        !has_option && !is_permit && self.key.space_of_lock().is_none()
    }
}
