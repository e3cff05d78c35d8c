//! A request for a lock. Its identity is its key, step and mode: the record keeps these with the
//! lock, and a retry gets that lock's token.
//!
//! 1. It waits for its turn, until the request before it has ended. Then it asks the table, in one
//!    call. A grant enters the record at once.
//! 2. Otherwise the record notes its waiter. A grant enters the record when any thread next reads
//!    that, whether the request's task has run or not.
//! 3. The task takes its answer from the record, in a further call.

mod across;
mod waiting_lock;

use std::task::Waker;

use smallvec::SmallVec;

use self::across::FurtherBooks;
pub(in crate::node) use self::waiting_lock::WaitingLock;
use super::book::{BookState, LockPosition, RecordShard, ShardBook};
use super::call::{Addressee, HolderCall};
use super::queueing::Queueing;
use super::record::{HolderRecord, RecordCore, RecordLock, RecordWait};
use super::verdicts::ShardPiece;
use crate::engine::{Conflict, Engine};
use crate::error::{AcquireError, TransactionError};
use crate::node::stored_record::{Facts, HolderKind};
use crate::node::wire::leases::AskOptions;
use crate::queue::{
    AcquireRequest, Acquired, Age, AskingTransaction, EnterResult, PlainRequest, WaitPolicy, Waiter,
};
use crate::routing::{KnownGate, Span};
use crate::sync::wake::wake_all;
use crate::sync::{Arc, Ordering};
use crate::table::{FIRST_HOLD, Given, table_can_hold};
use crate::transaction::{InSpace, enter_request};
use crate::types::{FencingToken, HolderId, Key, Mode, Tick, Timestamp, Token};

/// A request in a space gets the names of so many locks of its transaction. With more, the space
/// searches for them.
const FEW_LOCKS: usize = 16;

/// A request with `at_least` skips so many tokens at most. They count against the epochs of all
/// shards of the node, which have 2^39 tokens or more.
const MOST_SKIPPED: u64 = 1 << 20;

/// The part of a request besides its key.
#[derive(Debug)]
pub(in crate::node) enum LockExtent {
    Nameless,
    /// The name of the key, on a node that keeps it.
    Named(Arc<[u8]>),
    /// The name that only operators need, on a node whose table does not keep it.
    Told(Arc<[u8]>),
    InSpace(Box<InSpace>),
}

/// The arguments of a request.
#[derive(Debug)]
pub(in crate::node) struct LockArguments {
    pub(in crate::node) kind: HolderKind,
    pub(in crate::node) key: Key,
    pub(in crate::node) target: LockExtent,
    pub(in crate::node) mode: Mode,
    pub(in crate::node) step: u64,
    pub(in crate::node) age: Option<u64>,
    /// The token under which the coordinator holds the lock already.
    pub(in crate::node) upgrades: Option<FencingToken>,
}

/// A request that has the turn of its transaction, and waits.
#[derive(Debug)]
struct PendingLock {
    waiting: Arc<RecordWait>,
    /// Those whose records have noted the waiter.
    shards: SmallVec<Arc<RecordShard>, 1>,
}

/// The result of an attempt.
#[derive(Debug)]
enum LockProgress {
    Granted(FencingToken),
    Waits(PendingLock),
    /// Another request has the turn.
    Behind,
    /// Its grant was over before its task has seen it. Nothing was done under it.
    Again,
}

type LockAttempt = Result<LockProgress, AcquireError>;

impl PendingLock {
    /// One that no record has noted yet.
    fn new(waiting: Arc<RecordWait>) -> Self {
        let shards = SmallVec::new();
        Self { waiting, shards }
    }

    fn waiter(&self) -> &Arc<Waiter> {
        &self.waiting.waiter
    }
}

impl LockArguments {
    /// Whether its holder counts on it only after a heartbeat or `prepare`. The journal may get it
    /// then.
    #[inline]
    fn is_provisional(&self) -> bool {
        self.kind == HolderKind::Transaction
    }

    #[inline]
    fn name(&self) -> Option<&[u8]> {
        match &self.target {
            LockExtent::Named(name) => Some(name),
            LockExtent::Nameless | LockExtent::Told(_) | LockExtent::InSpace(_) => None,
        }
    }

    #[inline]
    fn told(&self) -> Option<&Arc<[u8]>> {
        match &self.target {
            LockExtent::Told(name) => Some(name),
            _ => None,
        }
    }

    /// The bytes of a key that needs them to be routed.
    #[inline]
    fn routing_name(&self, engine: &Engine) -> Option<Arc<[u8]>> {
        let routes = engine.shards().routes()?;
        match &self.target {
            _ if !routes.needs_name(self.key) => None,
            LockExtent::Named(name) => Some(Arc::clone(name)),
            _ => routes.name_of(self.key),
        }
    }

    /// Grants a new lock on a key, if the table can by itself. The caller notes it in the book.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn grant(
        &self,
        engine: &Engine,
        shard: &RecordShard,
        gate: &mut KnownGate,
        plain: &PlainRequest,
        now: Timestamp,
    ) -> Option<Acquired> {
        if self.upgrades.is_some()
            || !table_can_hold(self.mode)
            || self.key.space_of_lock().is_some()
        {
            return None;
        }
        gate.refresh(&*engine.shards().routes()?, &shard.span);
        let granted = self.grant_fast(engine, plain, gate, now);
        granted.or_else(|| self.grant_plain(engine, shard, plain))
    }

    /// Makes that grant a lock of a record whose holder has not published its locks.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn add_to(&self, record: &mut HolderRecord, engine: &Engine, granted: &Acquired) {
        let lock = record.insert_fast(RecordLock {
            name: self.routing_name(engine),
            ..RecordLock::new(
                self.key,
                granted,
                SmallVec::inline([(self.step, self.mode)]),
            )
        });
        lock.note_told(self.told());
    }

    /// For an exclusive lock that a short walk can grant.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn grant_fast(
        &self,
        engine: &Engine,
        plain: &PlainRequest,
        gate: &KnownGate,
        now: Timestamp,
    ) -> Option<Acquired> {
        let given = match self.name() {
            _ if self.mode != Mode::Exclusive => return None,
            Some(name) => Given::Bytes(name),
            // The table may have a name of this key, or two.
            None if engine.shards().wants_name_of(self.key) => return None,
            None => Given::Nameless,
        };
        engine.grant_recorded(now, plain, given, gate)
    }

    #[inline(never)]
    fn grant_plain(
        &self,
        engine: &Engine,
        shard: &RecordShard,
        plain: &PlainRequest,
    ) -> Option<Acquired> {
        let _recording = shard.journal.as_ref().map(|_| engine.record(self.key));
        let given = self.name().map_or(Given::Pinned, Given::Bytes);
        match engine.queues().grant_plain(plain, self.mode, given) {
            Err(Conflict::Other) if self.name().is_some() => self.grant_slow(engine, plain, given),
            granted => granted.ok(),
        }
    }

    /// A name has to be pinned for a long walk, and during a resize.
    #[cold]
    fn grant_slow(
        &self,
        engine: &Engine,
        plain: &PlainRequest,
        given: Given<'_>,
    ) -> Option<Acquired> {
        let _pin = engine.shards().pin_given(self.key, given);
        engine
            .queues()
            .grant_plain(plain, self.mode, Given::Pinned)
            .ok()
    }
}

impl Addressee<'_> {
    /// Asks for a lock, and never waits.
    pub(in crate::node) fn try_ask(
        self,
        asked: &LockArguments,
        queueing: &Queueing,
    ) -> Result<FencingToken, AcquireError> {
        match self.ask(asked, None, queueing)? {
            LockProgress::Granted(token) => Ok(token),
            // Another request of the transaction is under way.
            _ => Err(AcquireError::TimedOut),
        }
    }

    /// Asks for a lock. Only a request with a `waker` may wait. If it is not its turn, that is
    /// woken when it may be.
    fn ask(self, asked: &LockArguments, waker: Option<&Waker>, queueing: &Queueing) -> LockAttempt {
        let engine = self.engine;
        // Before the holder is made, which would keep that TTL.
        if let Err(bad) = engine.time.deadline_of(engine.time.now(), self.ttl) {
            return Err(self.plain(asked.key).refused(Some(bad)));
        }
        if engine.is_closed() {
            return Err(AcquireError::Closed);
        }
        let attempt = (self.holders).call(engine, self.id, self.ttl, |call| {
            call.queueing = Some(Box::new(queueing.clone()));
            call.ask(asked, waker.is_some())
        });
        match (attempt, waker) {
            (Ok(LockProgress::Behind), Some(waker)) => Ok(self.await_turn(waker.clone())),
            (attempt, _) => attempt,
        }
    }

    /// Grants those keys that need no queue, in one call. `asked` makes the request of a piece, and
    /// `granted` gets its token and the tick until which that is safe.
    #[inline]
    pub(in crate::node) fn ask_free(
        self,
        pieces: &[ShardPiece<'_>],
        asked: impl Fn(&ShardPiece<'_>) -> Option<LockArguments>,
        mut granted: impl FnMut(&ShardPiece<'_>, Token, Tick),
    ) {
        let time = &self.engine.time;
        if time.nearest_ttl(self.ttl) != self.ttl {
            return;
        }
        if let [piece] = pieces
            && piece.item.kind == HolderKind::Lease
            && asked(piece).is_none_or(|asked| {
                self.ask_at_rest(&piece.shard, &asked, |token, until| {
                    granted(piece, token, until);
                })
            })
        {
            return;
        }
        self.holders.call(self.engine, self.id, self.ttl, |call| {
            for piece in pieces {
                if let Some(asked) = asked(piece)
                    && let Some((token, until)) = call.ask_if_free(&piece.shard, &asked)
                {
                    granted(piece, token, until);
                }
            }
        });
    }

    pub(super) fn plain(self, key: Key) -> PlainRequest {
        PlainRequest {
            key,
            owner: self.id.owner(),
            ttl: self.ttl,
            at_least: Token::NONE,
        }
    }

    #[cold]
    fn await_turn(self, waker: Waker) -> LockProgress {
        // A waker that is not needed is dropped outside of the call.
        let mut waker = Some(waker);
        self.holders.call(self.engine, self.id, self.ttl, |call| {
            if let Some(next) = &mut call.holder.turn
                && let Some(waker) = waker.take()
            {
                next.push(waker);
            }
        });
        // The turn has ended between the two calls, so nothing would wake this request.
        if waker.is_some() {
            LockProgress::Again
        } else {
            LockProgress::Behind
        }
    }

    /// Takes the answer of a request that has waited, or gives it up if it `is_cancelled`.
    fn finish(self, pending: &PendingLock, is_cancelled: bool) -> LockAttempt {
        self.holders.call(self.engine, self.id, self.ttl, |call| {
            wake_all(call.holder.turn.take().unwrap_or_default());
            call.finish_request(pending, is_cancelled)
        })
    }
}

impl HolderCall<'_> {
    /// Fails unless the transaction may be granted a lock at that step.
    #[inline(never)]
    pub(super) fn check_request(&self, step: u64) -> Result<(), AcquireError> {
        self.check_not_aborted()?;
        if self.has_committed() || self.holder.core.state.lock().undone.contains(step) {
            return Err(AcquireError::Aborted { by: None });
        }
        Ok(())
    }

    /// Takes the options of a request. False if it is not its turn.
    #[inline]
    fn admit(&mut self, asked: &LockArguments) -> Result<bool, AcquireError> {
        self.check_request(asked.step)?;
        if self.holder.turn.is_some() {
            return Ok(false);
        }
        if let Some(age) = asked.age {
            self.take_age(age);
        }
        // A search that follows owners has to find the coordinator of each lock.
        if self.engine.detector.is_on() {
            self.publish();
        }
        Ok(true)
    }

    #[inline]
    fn ask(&mut self, asked: &LockArguments, may_wait: bool) -> LockAttempt {
        if !self.admit(asked)? {
            return Ok(LockProgress::Behind);
        }
        if matches!(asked.target, LockExtent::InSpace(_)) {
            self.use_ranges();
        }
        loop {
            let shard = self.shard_for(asked)?;
            let mut book = shard.lock();
            match book.state {
                BookState::Serving => {}
                // A split or a merge has come between the lookup and the lock.
                BookState::Replaced(_) => continue,
                _ => return Err(self.refusal(asked)),
            }
            if let Some(extent) = self.extent_beyond(&shard, asked) {
                drop(book);
                match self.ask_across(&extent, asked, may_wait) {
                    Some(attempt) => return attempt,
                    None => continue,
                }
            }
            let further = &mut FurtherBooks::default();
            let token = match self.ask_table(&shard, &mut book, asked) {
                Some(granted) => granted.token,
                // The queue may make it wait, and a search for deadlocks then has to find its
                // locks. `publish` takes the books, so this one is freed and looked up again.
                None if !self.holder.is_published => {
                    drop(book);
                    self.publish();
                    continue;
                }
                None => match self.ask_queue(&shard, &mut book, further, asked, may_wait) {
                    Ok(LockProgress::Granted(token)) => token.to_token(),
                    other => {
                        drop(book);
                        return other.map_err(|error| self.explain_refusal(error, asked.step));
                    }
                },
            };
            drop(book);
            return self.answer(asked.key, token, asked.step);
        }
    }

    /// The first request with an age sets it.
    fn take_age(&mut self, age: u64) {
        let mut state = self.holder.core.state.lock();
        if state.age.is_some() {
            return;
        }
        state.age = Some(age);
        drop(state);
        if self.engine.detector.prevents() {
            self.publish();
        }
        self.each_record(|call, _, book| book.note_changed(call.id));
    }

    #[inline]
    fn with_position<R>(&self, asked: &LockArguments, f: impl FnOnce(&[u8]) -> R) -> Option<R> {
        if let LockExtent::InSpace(place) = &asked.target {
            let spaces = self.engine.spaces();
            return Some(f(&spaces.position_of(&place.space, &place.interval)));
        }
        self.engine.node().routes.at(asked.key, asked.name(), f)
    }

    #[inline]
    fn shard_for(&self, asked: &LockArguments) -> Result<Arc<RecordShard>, AcquireError> {
        let shard = self.with_position(asked, |position| self.holders.shard_at(position));
        shard.flatten().ok_or_else(|| self.refusal(asked))
    }

    #[cold]
    fn refusal(&self, asked: &LockArguments) -> AcquireError {
        let shards = self.engine.shards();
        let refusal = if let LockExtent::InSpace(place) = &asked.target {
            place.check(self.engine, asked.mode).err()
        } else {
            let given = asked.name().map_or(Given::Pinned, Given::Bytes);
            let _pin = shards.pin_given(asked.key, given);
            shards.check_grant(asked.key).err()
        };
        let refusal = refusal
            .or_else(|| self.with_position(asked, |position| shards.refusal_at(position).into()));
        refusal.unwrap_or(AcquireError::Unroutable)
    }

    /// Grants a new lock on a key, if the table can by itself.
    fn ask_table(
        &mut self,
        shard: &Arc<RecordShard>,
        book: &mut ShardBook,
        asked: &LockArguments,
    ) -> Option<Acquired> {
        debug_assert!(book.is_serving(), "only a serving book grants");
        let engine = self.engine;
        let key = asked.key;
        let mode = asked.mode;
        book.note_kind(self.id, key, asked.kind);
        let plain = self.plain(key);
        self.holder.kind = asked.kind;
        let core = &self.holder.core;
        let record = book.records.get_or_insert_with(self.id, || {
            self.holder.shards.push(Arc::clone(shard));
            HolderRecord::new(RecordCore::Active(Arc::clone(core)))
        });
        record.role.add_kind(asked.kind);
        let is_special = self.is_prepared
            || record.role.has_decisions()
            || (self.queueing.as_ref()).is_some_and(|own| own.options.is_some());
        if is_special || record.get(key).is_some() {
            return None;
        }
        let granted = asked.grant(engine, shard, &mut book.gate, &plain, self.now)?;
        if self.holder.is_published {
            let place = LockPosition::Key(asked.routing_name(engine));
            book.enter(self.id, key, &granted, (asked.step, mode), place);
            book.note_told(self.id, key, asked.told());
        } else {
            asked.add_to(record, engine, &granted);
            if matches!(mode, Mode::Permit { .. }) {
                core.state.lock().has_permit = true;
            }
            if asked.is_provisional() {
                book.note_later(engine, self.id, key);
            } else {
                book.note(self.id, key);
            }
        }
        Some(granted)
    }

    /// The first half of [`ask`](Self::ask), for a caller that knows the shard. Returns the token,
    /// and the tick until which it is safe. A retry by `ask` says why there is none.
    fn ask_if_free(
        &mut self,
        shard: &Arc<RecordShard>,
        asked: &LockArguments,
    ) -> Option<(Token, Tick)> {
        if !self.admit(asked).ok()? {
            return None;
        }
        let mut book = shard.lock();
        if !book.is_serving() {
            return None;
        }
        let granted = self.ask_table(shard, &mut book, asked)?;
        drop(book);
        self.answer(asked.key, granted.token, asked.step).ok()?;
        self.is_durable = !asked.is_provisional() && shard.journal.is_some();
        let until = self
            .checker()
            .within_term((asked.key, granted.token), granted.deadline);
        Some((granted.token, until.ok()?))
    }

    /// The key of the lock. A range gets another one if the transaction has other bounds under the
    /// same hash, or has a range there that has left in part.
    fn key_for(&self, asked: &LockArguments) -> Result<Key, AcquireError> {
        let spaces = self.engine.spaces();
        let core = &self.holder.core;
        let mut key = asked.key;
        let LockExtent::InSpace(place) = &asked.target else {
            let is_in_space = core.token_of(key).is_some() && spaces.of(key).is_some();
            if is_in_space {
                return Err(AcquireError::NotInSpace);
            }
            return Ok(key);
        };
        place.check(self.engine, asked.mode)?;
        while let Some(token) = core.token_of(key)
            && !spaces.has_bounds(&place.space, (key, token), &place.interval)
        {
            key = key.next_range();
        }
        Ok(key)
    }

    /// Prepares the key's queue for the options of a lease, if the request has any.
    fn prepare_options(
        &mut self,
        shard: &RecordShard,
        book: &mut ShardBook,
        (key, mode): (Key, Mode),
        may_wait: bool,
    ) -> Result<(), AcquireError> {
        let Some(options) = self.queueing.as_ref().and_then(|own| own.options.as_ref()) else {
            return Ok(());
        };
        if options.conditions.at_least != Token::NONE {
            self.raise_counter(shard, key, options.conditions.at_least);
        }
        if options.conditions.is_reentrant {
            self.list_own_leases(book, key, options.conditions.enters);
        }
        self.keep_out_of_groups(book, (key, mode), may_wait)
    }

    /// Lets the key's next token reach `at_least`, if that is near. Otherwise the request fails.
    #[cold]
    fn raise_counter(&self, shard: &RecordShard, key: Key, at_least: Token) {
        let map = self.engine.node().routes.map();
        let counter = (map.find(shard.span.start())).and_then(|own| own.gate.counter_of(at_least));
        drop(map);
        if let Some(counter) = counter {
            (self.engine.leases()).raise_counter(key, counter, MOST_SKIPPED);
        }
    }

    /// Does what needs the coordinator of a new lease, which only its record names.
    fn after_recording(&mut self, book: &mut ShardBook, key: Key) {
        self.admit_siblings(book, key);
        let options = self.queueing.as_ref().and_then(|own| own.options.as_ref());
        if options.is_some_and(|own| own.conditions.replaces) {
            self.engine.waits().break_cycles_of(self.id.owner());
        }
    }

    /// A retry, an upgrade, a range, or a key that is in use.
    fn ask_queue(
        &mut self,
        shard: &Arc<RecordShard>,
        book: &mut ShardBook,
        further: &mut FurtherBooks<'_>,
        asked: &LockArguments,
        may_wait: bool,
    ) -> LockAttempt {
        let engine = self.engine;
        let step = (asked.step, asked.mode);
        // A late copy would undo what its guard has done since.
        if book.facts(self.id).is_some_and(Facts::has_changed) {
            return Err(AcquireError::Aborted { by: None });
        }
        // The server checks that the hold of a retry is still there.
        if let Some(name) = book.reentry(engine, self.id) {
            return Ok(LockProgress::Granted(FencingToken::granted(name.token)));
        }
        // A range that a split has divided is found by the key of its bounds.
        let is_retry = book.records[&self.id].has_step(asked.key, step);
        let key = if is_retry {
            asked.key
        } else {
            self.key_for(asked)?
        };
        let record = self.record_in(shard, book);
        if let Some(token) = asked
            .upgrades
            .map(FencingToken::to_token)
            .filter(|&token| record.find((key, token)).is_none())
        {
            let upgraded = further.kept_upgrade(self.id, (asked.key, token));
            return Err(self.missing((key, upgraded.unwrap_or(token))).into());
        }
        let mut request = AcquireRequest::in_mode(self.plain(key), asked.mode);
        if let Some(lock) = record.get(key) {
            let token = lock.token;
            self.checker().check(lock).map_err(|error| match error {
                TransactionError::Moved { .. } => self.refusal(asked),
                other => other.into(),
            })?;
            let held = engine
                .transactions()
                .mode_of(key, token)
                .unwrap_or_default();
            // A range gets a token above those of the transaction's other locks there.
            let is_newest =
                !matches!(asked.target, LockExtent::InSpace(_)) || record.has_step(key, step);
            // The step alone proves no grant: a stored record may have that of an upgrade that was
            // still waiting. So the mode is checked too.
            if is_newest && held.covers(asked.mode) {
                let record = book.record_mut(self.id);
                if record.is_some_and(|record| record.add_step(key, step)) {
                    book.note(self.id, key);
                }
                return Ok(LockProgress::Granted(FencingToken::granted(token)));
            }
            request.upgrade = Some(token);
            request.hold = FIRST_HOLD;
            request.mode = held.join(asked.mode);
        }
        if self.is_prepared {
            return Err(AcquireError::Prepared);
        }
        self.check_further(further, &request)?;
        self.prepare_options(shard, book, (key, asked.mode), may_wait)?;
        let entered = self.enter(request, asked, may_wait)?;
        let span = self.span_of(asked).unwrap_or_else(|| shard.span.clone());
        match entered {
            EnterResult::Granted(granted) => {
                let place = match asked.target {
                    LockExtent::InSpace(_) => LockPosition::InSpace(&span),
                    _ => LockPosition::Key(asked.routing_name(engine)),
                };
                book.enter(self.id, key, &granted, step, place);
                book.note_told(self.id, key, asked.told());
                for (shard, book) in &mut further.books {
                    self.record_in(shard, book);
                    book.enter(self.id, key, &granted, step, LockPosition::InSpace(&span));
                }
                self.after_recording(book, key);
                Ok(LockProgress::Granted(FencingToken::granted(granted.token)))
            }
            EnterResult::Waiting(waiter) => {
                let waiting = Arc::new(RecordWait {
                    waiter,
                    step,
                    span,
                    name: asked.routing_name(engine),
                    told: asked.told().cloned(),
                });
                let mut pending = PendingLock::new(waiting);
                self.wait_in(shard, book, &mut pending);
                for (shard, book) in &mut further.books {
                    self.wait_in(shard, book, &mut pending);
                }
                self.holder.turn = Some(vec![]);
                Ok(LockProgress::Waits(pending))
            }
        }
    }

    /// Notes the waiter in the record of that shard.
    #[inline(never)]
    fn wait_in(
        &mut self,
        shard: &Arc<RecordShard>,
        book: &mut ShardBook,
        pending: &mut PendingLock,
    ) {
        debug_assert!(book.is_serving(), "a request waits only in a serving book");
        self.record_in(shard, book)
            .set_waiting(Some(Arc::clone(&pending.waiting)));
        book.waiting.insert((pending.waiter().key(), self.id));
        pending.shards.push(Arc::clone(shard));
    }

    fn plain(&self, key: Key) -> PlainRequest {
        PlainRequest {
            key,
            owner: self.holder.core.owner,
            ttl: self.holder.core.ttl,
            at_least: Token::NONE,
        }
    }

    /// The smallest span that has the lock.
    fn span_of(&self, asked: &LockArguments) -> Option<Span> {
        match &asked.target {
            LockExtent::InSpace(place) => self
                .engine
                .spaces()
                .extent_of(&place.space, &place.interval),
            _ => self.with_position(asked, |position| self.holders.routing.span_at(position)),
        }
    }

    /// Asks the queue of the key, or the space.
    fn enter(
        &self,
        mut request: AcquireRequest,
        asked: &LockArguments,
        may_wait: bool,
    ) -> Result<EnterResult, AcquireError> {
        debug_assert!(!self.is_prepared, "a prepared transaction takes no lock");
        debug_assert!(self.holder.turn.is_none(), "one request at a time asks");
        debug_assert!(
            self.holder.is_published,
            "a search for deadlocks has to find its locks"
        );
        let core = &self.holder.core;
        let key = request.plain.key;
        let place = match &asked.target {
            LockExtent::InSpace(place) => Some(&**place),
            _ => None,
        };
        debug_assert!(
            place.is_none() || self.holder.has_ranges,
            "the cuts of spaces are kept out"
        );
        let mut state = core.state.lock();
        state.upgrading = request.upgrade.map(|_| key);
        let queueing = self.queueing.as_deref().cloned().unwrap_or_default();
        let order = queueing.publish(&mut state);
        let given = state.age;
        let locks = state.locks.len();
        let own = state.locks.iter().map(|(&key, &token)| (key, token));
        let own: Option<Vec<_>> = (place.is_some() && locks <= FEW_LOCKS).then(|| own.collect());
        drop(state);
        if locks > 0 {
            request.waits = WaitPolicy::ForNoSlot;
        }
        if place.is_none() {
            let given = asked.name().map_or(Given::Pinned, Given::Bytes);
            request.name = self.engine.shards().pin_given(key, given);
        }
        if let Some(options) = &queueing.options {
            self.take_lease_options(&mut request, options)?;
            // Only a plain lease can replace others. No coordinator asks for more.
            let is_plain = place.is_none() && request.upgrade.is_none() && request.fits_table();
            if options.conditions.replaces && is_plain && request.mode == Mode::Exclusive {
                return Ok(EnterResult::Granted(
                    self.engine.requests().replace(&request)?,
                ));
            }
        }
        // Its coordinator counts the locks on other nodes too, and says whether it is a lease.
        let standing = queueing.standing.filter(|standing| !standing.is_spared);
        let detector = &self.engine.detector;
        request.work = Some(AskingTransaction {
            core: Some(Arc::clone(core)),
            age: Age {
                given,
                ..Age::default()
            },
            locks,
            weight: standing.and_then(|standing| detector.weight_of(standing.locks, given)),
            position: queueing.position,
            order,
            is_in_space: place.is_some(),
        });
        let own = own.as_ref().map(|own| own.iter().copied());
        let entered = enter_request(self.engine, request, place, own.as_ref(), may_wait);
        entered.inspect_err(|_| core.state.lock().upgrading = None)
    }

    /// Gives the request for a lease its options and its session.
    #[cold]
    fn take_lease_options(
        &self,
        request: &mut AcquireRequest,
        options: &AskOptions,
    ) -> Result<(), AcquireError> {
        let conditions = &options.conditions;
        request.is_remote = true;
        request.plain.at_least = conditions.at_least;
        request.options.lock_delay = conditions.lock_delay;
        request.options.min_hold = conditions.min_hold;
        request.options.max_hold = conditions.max_hold;
        request.options.permits = request.mode.permit_limit().and(conditions.permits);
        request.value.clone_from(&conditions.value);
        request.reentrant = conditions.is_reentrant;
        if conditions.is_reentrant {
            self.holders.has_reentries.store(true, Ordering::SeqCst);
        }
        if let Some(session) = &options.session {
            let id = HolderId::new(self.id.owner(), session.number);
            let core = self.engine.sessions.with_id(id);
            request.session = Some(core.ok_or(AcquireError::SessionOver)?);
        }
        Ok(())
    }

    /// A wound or an end may be the cause of any refusal.
    fn explain_refusal(&mut self, error: AcquireError, step: u64) -> AcquireError {
        self.take_any_abort();
        self.check_request(step).err().unwrap_or(error)
    }

    /// Applies wait-die or wound-wait to the waiters of a new lock, which may wound this one.
    #[inline(never)]
    fn answer(&mut self, key: Key, token: Token, step: u64) -> LockAttempt {
        if self.holder.is_published {
            let core = &self.holder.core;
            if let Some(rank) = core.rank() {
                self.engine
                    .waits()
                    .prevent_waits_for(core, rank, (key, token));
            }
            self.take_any_abort();
            self.check_request(step)?;
        }
        Ok(LockProgress::Granted(FencingToken::granted(token)))
    }

    fn finish_request(&mut self, pending: &PendingLock, is_cancelled: bool) -> LockAttempt {
        let waiting = &pending.waiting;
        let waiter = pending.waiter();
        if is_cancelled && !self.engine.is_closed() {
            self.engine.waits().leave(waiter, None);
        }
        let granted = waiter.untaken().map(|granted| granted.token);
        let id = self.id;
        let key = waiter.key();
        let mut answer = None;
        let mut reentry = None;
        for listed in &pending.shards {
            listed.visit(|shard, book| {
                let own = book.record(id).and_then(|record| record.waiting());
                if own.is_some_and(|own| Arc::ptr_eq(own, waiting)) {
                    book.stop_waiting(id, waiting);
                }
                reentry = book.reentry(self.engine, id).or(reentry.take());
                if !book.is_serving() {
                    return;
                }
                if granted.is_some() {
                    self.admit_siblings(book, key);
                }
                let lock = book.record(id).and_then(|record| record.get(key));
                let Some(lock) = lock.filter(|lock| Some(lock.token) == granted) else {
                    return;
                };
                let checked = self.checker().check(lock).map(|_| lock.token);
                let is_over = matches!(checked, Err(TransactionError::Lost { .. }));
                // No caller has its token. An upgrade stays.
                if (is_cancelled || is_over) && waiter.request.upgrade.is_none() {
                    let _ = self.give_up(shard, book, key);
                    answer = Some(Ok(None));
                } else if answer.is_none() {
                    answer = Some(checked.map(Some));
                }
            });
        }
        // The record has it now, or has given it up.
        let refusal = waiter.take().and_then(Result::err);
        if let Some(name) = reentry {
            answer = Some(Ok(Some(name.token)));
        }
        let error = match (answer, refusal) {
            (Some(Ok(Some(token))), _) => return self.answer(key, token, waiting.step.0),
            (Some(Ok(None)), _) => return Ok(LockProgress::Again),
            (Some(Err(error)), _) if !matches!(error, TransactionError::Moved { .. }) => {
                error.into()
            }
            (_, Some(refusal)) => refusal,
            // The shard has left with the grant, and the retry of this request finds it there.
            _ => self.engine.shards().refusal_at(waiting.span.start()).into(),
        };
        Err(self.explain_refusal(error, waiting.step.0))
    }
}
