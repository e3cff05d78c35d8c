//! Callers that wait until their locks are durable.
//!
//! A wait goes into the inbox of each journal that has one of its locks, and counts on the next
//! round there (`cut.rs`). It notes its keys itself, so it relies on no other thread.
//!
//! The first of these events decides:
//!
//! - Its round ends. If the images have its locks, it succeeds with their first deadline there. If
//!   they lack one, it fails: the lock is lost.
//! - One of its shards closes. It fails: only the next leader knows the outcome.
//! - No delta commits for as long as the timeout. It fails, and until one commits, further waits
//!   fail at once.
//!
//! The flushes of a coordinator's requests share one wait for each round, and so its outcome.
//!
//! A wait enters the inbox under the read lock of the map. A shard closes under its write lock, and
//! *then* fails its waits.

use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use smallvec::SmallVec;

use super::delta::shifted;
use super::image::Image;
use super::{JournalCore, JournalHandler, JournalState};
use crate::engine::seam::{Commit, CommitFailure};
use crate::queue::LockName;
use crate::routing::{NotServed, RoutedShard, ShardMap, ShardState, Span};
use crate::sync::wake::{discard, postpone, wake_all};
use crate::types::{Epoch, Tick, Timestamp};

/// A flush that a second caller joins gets room for so many shards.
const USUAL_SHARDS: usize = 32;

/// The target of a wait. In a [`JournalWait`], it lies in one shard.
#[derive(Debug)]
enum JournalWaitTarget {
    /// A lock with one position. Most are, and a span would take three times as long to look up.
    At(Vec<u8>, LockName),
    /// A lock with these positions, or else all changes there.
    In(Span, Option<LockName>),
}

/// The part of a wait that one journal answers.
#[derive(Debug)]
pub(super) struct JournalWait {
    round: u64,
    /// The tick at which it began.
    pub(super) since: Tick,
    wanted: Vec<JournalWaitTarget>,
    /// The shards of the flushes that have joined it.
    joined: Vec<Span>,
    /// Its caller may have dropped it.
    commit: Weak<Commit>,
    kind: JournalWaitKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JournalWaitKind {
    Locks,
    Flush,
    /// A flush that others join until its round begins.
    SharedFlush,
    /// The same, begun by a clean-up (`pace.rs`).
    CleanUp,
}

/// The parts of a wait.
#[derive(Default)]
struct ByLog(SmallVec<(Arc<JournalCore>, Vec<JournalWaitTarget>), 1>);

type EnteredJournals = SmallVec<(Arc<JournalCore>, Duties), 1>;

/// The work that a new wait leaves until all locks are free.
struct Duties {
    needs_pruning: bool,
    /// Otherwise that of an older wait comes first.
    needs_alarm: bool,
    cutters: Vec<Waker>,
}

impl ByLog {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn of(&mut self, log: &Arc<JournalCore>) -> &mut Vec<JournalWaitTarget> {
        let is_first = self.0.first().is_some_and(|(own, _)| Arc::ptr_eq(own, log));
        let at = if is_first { 0 } else { self.index_slow(log) };
        &mut self.0[at].1
    }

    fn index_slow(&mut self, log: &Arc<JournalCore>) -> usize {
        let found = (self.0).binary_search_by_key(&log.serial, |(own, _)| own.serial);
        found.unwrap_or_else(|at| {
            self.0.insert(at, (Arc::clone(log), vec![]));
            at
        })
    }
}

impl JournalWaitTarget {
    fn lock(&self) -> Option<LockName> {
        match *self {
            Self::At(_, lock) => Some(lock),
            Self::In(_, lock) => lock,
        }
    }

    fn overlaps(&self, span: &Span) -> bool {
        match self {
            Self::At(position, _) => span.has(position),
            Self::In(own, _) => own.overlaps(span),
        }
    }
}

impl JournalWait {
    /// The spans whose records its round has to read. The note of a key leads to its records.
    pub(super) fn spans(&self) -> impl Iterator<Item = &Span> {
        let own = self.wanted.iter().filter_map(|wanted| match wanted {
            JournalWaitTarget::At(..) => None,
            JournalWaitTarget::In(span, _) => Some(span),
        });
        own.chain(&self.joined)
    }

    /// The first deadline of its locks in the images.
    fn outcome(&self, state: &JournalState, now: Timestamp) -> Result<Timestamp, CommitFailure> {
        let mut until = Timestamp::MAX;
        for wanted in &self.wanted {
            until = until.min(durable_until(state, wanted, now)?);
        }
        for span in self
            .joined
            .iter()
            .filter(|own| state.led.rank_of(own).is_none())
        {
            durable_until(state, &JournalWaitTarget::In(span.clone(), None), now)?;
        }
        Ok(until)
    }

    /// The caller wakes the result.
    fn answer(&self, result: Result<Timestamp, CommitFailure>) -> Option<Waker> {
        let commit = self.commit.upgrade()?;
        let waker = commit.answer(result);
        // The last reference drops a waker, which must not happen under a lock.
        if let Some(last) = Arc::into_inner(commit) {
            discard(vec![last]);
        }
        waker
    }
}

impl JournalCore {
    pub(crate) fn set_timeout(&self, timeout: Duration) {
        let mut inbox = self.inbox.lock();
        inbox.timeout = timeout;
        // The next wait sets one for the new timeout.
        inbox.alarm = None;
    }

    /// Makes each flush from that time on wait for a commit.
    pub(crate) fn let_flushes_commit_from(&self, time: Timestamp) {
        self.inbox.lock().lead_proven_until = Some(time);
    }

    pub(crate) fn fail_waits_in(&self, span: &Span, refusal: NotServed) {
        let mut wakers = vec![];
        let mut inbox = self.inbox.lock();
        inbox.is_stalled = false;
        inbox.waits.retain(|wait| {
            let closed = wait.wanted.iter().find(|wanted| wanted.overlaps(span));
            if closed.is_none() && !wait.joined.iter().any(|own| own.overlaps(span)) {
                return true;
            }
            let failure =
                CommitFailure::NotServed(refusal, closed.and_then(JournalWaitTarget::lock));
            if let Some(waker) = wait.answer(Err(failure)) {
                wakers.push(waker);
            }
            false
        });
        drop(inbox);
        wake_all(wakers);
    }
}

impl JournalHandler<'_> {
    /// Waits for locks, each of which needs a shard here with a journal. The answer is no later
    /// than the reading `until`.
    pub(crate) fn wait_for_all(self, locks: &[LockName], until: Timestamp) -> Arc<Commit> {
        let mut required = Vec::with_capacity(locks.len());
        for &lock in locks {
            match self.locate_or_fail(lock) {
                Ok(wanted) => required.push(wanted),
                Err(why) => return Commit::failed(why),
            }
        }
        self.wait(required, vec![], until)
    }

    /// Finds the position of a lock, or that of the upgrade which has replaced it.
    fn locate_or_fail(
        self,
        lock @ (key, token): LockName,
    ) -> Result<JournalWaitTarget, CommitFailure> {
        if let Some(wanted) = self.locate(lock) {
            return Ok(wanted);
        }
        if let Some(span) = self.engine.spaces().span_of_later(lock) {
            return Ok(JournalWaitTarget::In(span, Some(lock)));
        }
        match self.engine.shards().check_token(token) {
            Err(refusal) if key.space_of_lock().is_some() => {
                Err(CommitFailure::NotServed(refusal, Some(lock)))
            }
            _ => Err(CommitFailure::Lost(lock)),
        }
    }

    /// Waits for those of the locks that are in shards with a journal.
    pub(crate) fn wait_for_journaled(self, locks: &[LockName]) -> Arc<Commit> {
        let mut optional = vec![];
        for &lock in locks {
            if let Some(wanted) = self.locate(lock) {
                optional.push(wanted);
            }
        }
        self.wait(vec![], optional, Timestamp::MAX)
    }

    /// `None` if the lock's position is forgotten.
    fn locate(self, lock: LockName) -> Option<JournalWaitTarget> {
        Some(match self.engine.route_of(lock)? {
            (position, None) => JournalWaitTarget::At(position, lock),
            (_, Some(span)) => JournalWaitTarget::In(span, Some(lock)),
        })
    }

    /// Waits for all changes in these shards of one journal, like a flush of each. Afterwards the
    /// caller checks that none of them has closed.
    ///
    /// Other callers may get the same result. It has one waker, and fails if any of their shards
    /// closes. Unless it `is_awaited`, the flush waits a short time for the write of another one.
    #[inline]
    pub(crate) fn flush_shards<'s>(
        self,
        log: &Arc<JournalCore>,
        spans: impl Iterator<Item = &'s Span>,
        is_awaited: bool,
    ) -> Arc<Commit> {
        let mut inbox = log.inbox.lock();
        let next = inbox.rounds + 1;
        // Its first caller has set the alarm.
        if let Some(last) = inbox.waits.back_mut()
            && matches!(
                last.kind,
                JournalWaitKind::SharedFlush | JournalWaitKind::CleanUp
            )
            && last.round == next
            && let Some(commit) = last.commit.upgrade()
        {
            if last.joined.is_empty() {
                last.joined.reserve(USUAL_SHARDS);
            }
            spans.for_each(|span| last.joined.push(span.clone()));
            if is_awaited {
                let wakers = inbox.add_caller();
                drop(inbox);
                if !wakers.is_empty() {
                    wake_all(wakers);
                }
            }
            return commit;
        }
        drop(inbox);
        let wanted = spans.map(|span| JournalWaitTarget::In(span.clone(), None));
        self.begin_shared_flush(log, wanted.collect(), is_awaited)
    }

    fn begin_shared_flush(
        self,
        log: &Arc<JournalCore>,
        wanted: Vec<JournalWaitTarget>,
        is_awaited: bool,
    ) -> Arc<Commit> {
        let _postponed = postpone();
        let kind = if is_awaited {
            JournalWaitKind::SharedFlush
        } else {
            self.put_off(log);
            JournalWaitKind::CleanUp
        };
        let by_log = ByLog(SmallVec::inline([(Arc::clone(log), wanted)]));
        let (commit, logs) = self.enter(by_log, Timestamp::MAX, kind);
        self.follow_waits(logs);
        commit
    }

    /// Waits for all changes in a span.
    pub(crate) fn flush(self, span: Span) -> Arc<Commit> {
        self.wait(
            vec![JournalWaitTarget::In(span, None)],
            vec![],
            Timestamp::MAX,
        )
    }

    /// False for a token of a later epoch: this node has been deposed, and does not know it yet.
    fn knows_epoch(self, record: &RoutedShard, lock: Option<LockName>) -> bool {
        lock.is_none_or(|(_, token)| token <= self.node.routes.last_token(record.gate.epoch()))
    }

    /// Adds each part of the target to the list of its journal. If it `is_strict`, all parts need
    /// one.
    #[inline(never)]
    fn divide(
        self,
        map: &ShardMap,
        wanted: JournalWaitTarget,
        is_strict: bool,
        by_log: &mut ByLog,
    ) -> Result<(), CommitFailure> {
        let lock = wanted.lock();
        let span = match wanted {
            JournalWaitTarget::At(ref position, _) => {
                if let Some(record) = map.find(position)
                    && is_here(record)
                    && self.knows_epoch(record, lock)
                    && let Some(log) = JournalCore::of(record)
                {
                    by_log.of(&log).push(wanted);
                    return Ok(());
                }
                self.node.routes.routing.span_at(position)
            }
            // An empty range excludes nothing, and is in no image.
            JournalWaitTarget::In(span, _) if span.is_empty() => return Ok(()),
            JournalWaitTarget::In(span, _) => span,
        };
        let mut served = vec![];
        for record in map.overlapping(&span) {
            if !is_here(record) {
                continue;
            }
            if let Some(log) = JournalCore::of(record)
                && let Some(part) = span.within(&record.span)
            {
                by_log.of(&log).push(JournalWaitTarget::In(part, lock));
            } else if is_strict {
                return Err(CommitFailure::NoJournal);
            }
            if is_strict && self.knows_epoch(record, lock) {
                served.push(&record.span);
            }
        }
        if is_strict && let Some(rest) = span.without_all(served).pop() {
            return Err(closed(map.epoch_of(&rest), lock));
        }
        Ok(())
    }

    /// The `optional` targets count only as far as they are in shards with a journal.
    fn wait(
        self,
        required: Vec<JournalWaitTarget>,
        optional: Vec<JournalWaitTarget>,
        until: Timestamp,
    ) -> Arc<Commit> {
        let _postponed = postpone();
        let map = self.node.routes.map();
        let mut by_log = ByLog::default();
        let kind = match required[..] {
            [JournalWaitTarget::In(_, None)] => JournalWaitKind::Flush,
            _ => JournalWaitKind::Locks,
        };
        for (targets, is_strict) in [(required, true), (optional, false)] {
            for wanted in targets {
                if let Err(why) = self.divide(&map, wanted, is_strict, &mut by_log) {
                    return Commit::failed(why);
                }
            }
        }
        for (log, wanted) in &by_log.0 {
            let keys = wanted.iter().filter_map(|wanted| Some(wanted.lock()?.0));
            log.inbox.lock().add_keys(keys);
        }
        let (commit, logs) = self.enter(by_log, until, kind);
        drop(map);
        self.follow_waits(logs);
        commit
    }

    /// Puts the parts of a wait into their inboxes.
    fn enter(
        self,
        by_log: ByLog,
        until: Timestamp,
        kind: JournalWaitKind,
    ) -> (Arc<Commit>, EnteredJournals) {
        debug_assert!(
            by_log
                .0
                .is_sorted_by(|one, next| one.0.serial < next.0.serial),
            "each journal answers once"
        );
        let commit = Commit::new(by_log.0.len(), Ok(until));
        let since = self.engine.time.tick_of(self.engine.time.now());
        let mut logs = EnteredJournals::new();
        for (log, wanted) in by_log.0 {
            let mut inbox = log.inbox.lock();
            if inbox.is_stalled {
                commit.answer(Err(CommitFailure::Stalled));
            } else {
                let round = inbox.rounds + 1;
                debug_assert!(
                    !wanted.is_empty(),
                    "the close of a shard finds a wait by its targets"
                );
                debug_assert!(
                    inbox.waits.back().is_none_or(|last| last.round <= round),
                    "waits are in the order of their rounds"
                );
                let commit = Arc::downgrade(&commit);
                if inbox.waits.len() == inbox.waits.capacity() {
                    inbox.waits.retain(|wait| wait.commit.strong_count() > 0);
                    let remaining = inbox.waits.len();
                    inbox.waits.reserve(remaining);
                }
                inbox.needs_commit |=
                    kind != JournalWaitKind::Locks && inbox.lead_proven_until.is_some();
                inbox.waits.push_back(JournalWait {
                    round,
                    since,
                    wanted,
                    joined: vec![],
                    commit,
                    kind,
                });
            }
            let duties = Duties {
                needs_pruning: inbox.needs_pruning(),
                needs_alarm: inbox
                    .alarm
                    .is_none_or(|set| set <= since || inbox.waits.len() == 1),
                cutters: match kind {
                    JournalWaitKind::CleanUp => inbox.take_cutters_for_round(),
                    _ => inbox.add_caller(),
                },
            };
            drop(inbox);
            logs.push((log, duties));
        }
        (commit, logs)
    }

    fn follow_waits(self, logs: EnteredJournals) {
        let engine = self.engine;
        engine.telemetry().sample_later();
        for (log, duties) in logs {
            if duties.needs_pruning {
                engine.with_cold(engine.time.now(), |thread| self.prune(&log, thread));
            }
            wake_all(duties.cutters);
            if duties.needs_alarm {
                self.watch_waits(&log);
            }
        }
    }

    /// Fails the waits whose time is up, and sets an alarm for the next one.
    fn watch_waits(self, log: &Arc<JournalCore>) {
        let _postponed = postpone();
        let time = &self.engine.time;
        let mut wakers = vec![];
        let tick = time.tick_of(time.now());
        let mut inbox = log.inbox.lock();
        let mut next = None;
        while let Some(oldest) = inbox.waits.front() {
            let due = time.after(oldest.since.max(inbox.committed_at) + 1, inbox.timeout);
            if due > tick {
                next = Some(due);
                break;
            }
            if let Some(waker) = oldest.answer(Err(CommitFailure::Stalled)) {
                wakers.push(waker);
            }
            inbox.waits.pop_front();
            inbox.is_stalled = true;
        }
        let next = next.filter(|&next| inbox.alarm.is_none_or(|set| next < set));
        inbox.alarm = next.or(inbox.alarm);
        drop(inbox);
        wake_all(wakers);
        if let Some(next) = next {
            let log = Arc::downgrade(log);
            self.engine.expiry().alarm(next, move |engine| {
                if let Some(log) = log.upgrade()
                    && let Some(journals) = engine.journals()
                {
                    // So that a coarse clock is not behind the wheel.
                    engine.time.precise_now();
                    log.inbox.lock().alarm.take_if(|set| *set == next);
                    journals.watch_waits(&log);
                }
            });
        }
    }

    /// Starts the timeout anew. A round may have many deltas, and a log that commits them has not
    /// stalled.
    pub(super) fn note_commit(self, log: &JournalCore, took: Duration) {
        let time = &self.engine.time;
        let mut inbox = log.inbox.lock();
        inbox.pace.note_commit(took);
        inbox.committed_at = time.tick_of(time.now());
        inbox.is_stalled = false;
    }

    /// Answers the waits that have counted on that round.
    pub(super) fn end_waits(self, log: &JournalCore, state: &JournalState, round: u64) {
        let mut inbox = log.inbox.lock();
        inbox.is_stalled = false;
        debug_assert_eq!(round, inbox.rounds, "one round at a time is under way");
        let count = inbox.waits.partition_point(|wait| wait.round <= round);
        let waits: Vec<_> = inbox.waits.drain(..count).collect();
        if inbox.waits.is_empty() {
            inbox.waits = std::collections::VecDeque::new();
        }
        drop(inbox);
        let now = self.engine.time.now();
        let mut wakers = Vec::with_capacity(waits.len());
        for wait in waits {
            if let Some(waker) = wait.answer(wait.outcome(state, now)) {
                wakers.push(waker);
            }
        }
        wake_all(wakers);
    }
}

/// Whether the shard is open or frozen.
fn is_here(record: &RoutedShard) -> bool {
    record.gate.state() != ShardState::Closed
}

fn closed(epoch: Epoch, lock: Option<LockName>) -> CommitFailure {
    let state = ShardState::Closed;
    CommitFailure::NotServed(
        NotServed {
            state,
            epoch: epoch.0,
        },
        lock,
    )
}

/// Until when the images have a lock.
#[inline]
fn durable_until(
    state: &JournalState,
    wanted: &JournalWaitTarget,
    now: Timestamp,
) -> Result<Timestamp, CommitFailure> {
    let image = match wanted {
        JournalWaitTarget::At(position, _) => {
            let image = state.images.find(position).map(|(_, image)| image);
            if state.led.find(position).is_none() {
                let epoch = image.map_or(Epoch::NONE, |image| image.version.epoch);
                return Err(closed(epoch, wanted.lock()));
            }
            image
        }
        JournalWaitTarget::In(span, None) if state.led.rank_of(span).is_some() => None,
        JournalWaitTarget::In(span, _) => match state.images.get(span) {
            Some(image) if state.led.rank_of(span).is_some() => Some(image),
            _ => deciding_image(state, span, wanted)?,
        },
    };
    let Some(lock) = wanted.lock() else {
        return Ok(Timestamp::MAX);
    };
    let deadline = image.and_then(|image| deadline_in(image, lock));
    deadline
        .filter(|&deadline| deadline > now)
        .ok_or(CommitFailure::Lost(lock))
}

/// Of the images in a span, that in which the lock ends first.
#[cold]
fn deciding_image<'s>(
    state: &'s JournalState,
    span: &'s Span,
    wanted: &JournalWaitTarget,
) -> Result<Option<&'s Image>, CommitFailure> {
    let images = state.images.overlapping(span).map(|(_, image)| image);
    if !state.led.covers(span) {
        let epoch = images.map(|image| image.version.epoch).max();
        return Err(closed(epoch.unwrap_or(Epoch::NONE), wanted.lock()));
    }
    let Some(lock) = wanted.lock() else {
        return Ok(None);
    };
    let mut first = None;
    for image in images {
        match deadline_in(image, lock) {
            None => return Ok(Some(image)),
            Some(deadline) if first.is_none_or(|(known, _)| deadline < known) => {
                first = Some((deadline, image));
            }
            Some(_) => {}
        }
    }
    Ok(first.map(|(_, image)| image))
}

/// The deadline of a lock in an image, on this node's clock.
#[inline]
fn deadline_in(image: &Image, lock: LockName) -> Option<Timestamp> {
    // A late copy of a request may have upgraded it, and no caller has got the new token.
    let deadline = image
        .deadline(lock)
        .or_else(|| image.deadline_of_upgrade(lock))?;
    Some(shifted(deadline, image.offset))
}
