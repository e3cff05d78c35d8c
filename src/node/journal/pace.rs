//! When the next round begins: a write costs far more than a change, so changes share writes.
//!
//! A *clean-up* is a request that no caller awaits, such as the release of a dropped guard. It
//! takes effect in memory at once, and *puts off* the next round, so that it rides on the write of
//! a later caller. A round takes all notes, so no later grant commits without it.
//!
//! | the next round is | and begins | a clean-up makes it | a wait, or the alarm, makes it |
//! |---|---|---|---|
//! | open | with the next cut | put off | due |
//! | put off | at its tick | the same | due |
//! | due | with the next cut | the same | the same |
//!
//! When it begins, the round after it is open. So a round is put off only once, and never while a
//! caller waits for it.
//!
//! The delay follows the time of the last commits. Where those take no time, there is nothing to
//! save, and nothing is put off.
//!
//! After a commit with several callers, the journal's owner *gathers*: it waits briefly for their
//! next calls. Otherwise they would form two groups, each waiting for the commit of the other, and
//! the log would get twice the writes. A lone caller never waits.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::{JournalCore, JournalHandler};
use crate::engine::Engine;
use crate::sync::wake::{postpone, wake_all};
use crate::types::Tick;

/// A round is put off for the time of so many commits. The next call of a lone caller may be for
/// any of several journals.
const COMMITS_PER_DELAY: u32 = 16;
/// A shutdown waits for its clean-ups, and a crash within this time leaves their locks to expire.
const LONGEST_DELAY: Duration = Duration::from_millis(20);

/// Callers are gathered for no longer than the last commit took, and than this.
const LONGEST_GATHERING: Duration = Duration::from_millis(2);
/// A sleep takes longer than such a commit.
const SHORT_COMMIT: Duration = Duration::from_micros(50);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum NextCut {
    #[default]
    Open,
    PutOff(Tick),
    Due,
}

/// Part of the inbox, and under its lock.
#[derive(Debug, Default)]
pub(super) struct CutPace {
    next: NextCut,
    /// One alarm at a time serves all rounds that are put off.
    has_alarm: bool,
    /// The times of the last two commits. The shorter one counts, since the other may be a stall.
    commits: [Duration; 2],
    /// The callers that wait for the next round.
    callers: usize,
    /// Those of the last round that has begun.
    earlier_callers: usize,
    /// Woken when the next round has so many callers.
    gatherer: Option<(usize, Waker)>,
}

impl CutPace {
    pub(super) fn is_put_off(&self) -> bool {
        matches!(self.next, NextCut::PutOff(_))
    }

    /// Whether a round may begin at that tick. It does not rely on a punctual alarm.
    pub(super) fn may_begin(&self, now: impl FnOnce() -> Tick) -> bool {
        !matches!(self.next, NextCut::PutOff(until) if now() < until)
    }

    pub(super) fn begin_round(&mut self) {
        self.next = NextCut::Open;
        self.earlier_callers = std::mem::take(&mut self.callers);
    }

    pub(super) fn note_commit(&mut self, took: Duration) {
        self.commits = [self.commits[1], took];
    }

    /// Makes the next round due. The caller wakes the result, and the cutters.
    #[inline]
    pub(super) fn add_caller(&mut self) -> Option<Waker> {
        self.next = NextCut::Due;
        self.callers += 1;
        let gatherer = self.gatherer.take_if(|(count, _)| *count <= self.callers);
        gatherer.map(|(_, waker)| waker)
    }
}

impl JournalCore {
    /// The callers of the delta in flight, and those that wait for the next one.
    pub(crate) fn active_callers(&self) -> usize {
        let pace = &self.inbox.lock().pace;
        pace.earlier_callers + pace.callers
    }

    /// After a commit that has taken that time, with so many [active](Self::active_callers) callers
    /// before it was applied: a wait for most of them, and its timeout. Only one task may wait.
    pub(crate) fn gather(
        &self,
        callers: usize,
        commit: Duration,
    ) -> Option<(impl Future<Output = ()>, Duration)> {
        // The others may have gone to other logs.
        let expected = callers * 3 / 4;
        let gathered = poll_fn(move |context| self.poll_callers(expected, context));
        (expected > 1 && commit > SHORT_COMMIT).then(|| (gathered, commit.min(LONGEST_GATHERING)))
    }

    fn poll_callers(&self, count: usize, context: &Context<'_>) -> Poll<()> {
        let waker = context.waker().clone();
        let mut inbox = self.inbox.lock();
        if inbox.pace.callers >= count {
            return Poll::Ready(());
        }
        let former = inbox.pace.gatherer.replace((count, waker));
        drop(inbox);
        drop(former);
        Poll::Pending
    }
}

impl JournalHandler<'_> {
    /// Puts off the next round, if that is open.
    pub(super) fn put_off(self, log: &Arc<JournalCore>) {
        let time = &self.engine.time;
        let mut inbox = log.inbox.lock();
        let pace = &mut inbox.pace;
        let commit = pace.commits[0].min(pace.commits[1]);
        if pace.next != NextCut::Open || commit.is_zero() || time.tick() > LONGEST_DELAY {
            return;
        }
        let delay = commit.saturating_mul(COMMITS_PER_DELAY).min(LONGEST_DELAY);
        let until = time.after(time.tick_of(time.now()), delay);
        pace.next = NextCut::PutOff(until);
        let has_alarm = std::mem::replace(&mut pace.has_alarm, true);
        drop(inbox);
        if !has_alarm {
            set_alarm(self.engine, log, until);
        }
    }
}

fn set_alarm(engine: &Engine, log: &Arc<JournalCore>, tick: Tick) {
    let log = Arc::downgrade(log);
    engine.expiry().alarm(tick, move |engine| {
        let Some(log) = log.upgrade() else {
            return;
        };
        let _postponed = postpone();
        let mut inbox = log.inbox.lock();
        match inbox.pace.next {
            NextCut::PutOff(until) if until > tick => {
                drop(inbox);
                set_alarm(engine, &log, until);
            }
            NextCut::PutOff(_) => {
                inbox.pace.has_alarm = false;
                inbox.pace.next = NextCut::Due;
                let cutters = inbox.take_cutters();
                drop(inbox);
                wake_all(cutters);
            }
            NextCut::Open | NextCut::Due => inbox.pace.has_alarm = false,
        }
    });
}
