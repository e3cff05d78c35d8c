//! The alarm that looks at a node once a second, for as long as anything there is under way.
//!
//! A stall is the absence of an event, so no report would show it before its end. The alarm runs on
//! the thread that turns the wheel, and so waits for no journal and no store.

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use super::{NodeReporter, Series, Telemetry, TelemetryEvent};
use crate::engine::Engine;
use crate::sync::wake::postpone;
use crate::types::Timestamp;

const PERIOD: Duration = Duration::from_secs(1);
/// A lag of this length gets a warning.
const STALL: Duration = Duration::from_secs(3);
/// So many commit times wait for the next sample at most.
const MOST_COMMITS: usize = 1024;

/// A part of a node that the alarm looks at.
pub(in crate::node) trait SampleSource: Send + Sync {
    /// The age of its oldest change that has not committed. `None` if it needs no further sample
    /// until it calls [`Telemetry::sample_later`]. User code is postponed.
    fn sample(&self, engine: &Engine, now: Timestamp) -> Option<Duration>;
}

/// No other lock is taken under its mutexes.
pub(super) struct Sampler {
    engine: Weak<Engine>,
    sources: Mutex<Vec<Weak<dyn SampleSource>>>,
    /// A commit happens under a journal's lock. A postponed report for each would allocate.
    commits: Mutex<Vec<Duration>>,
    /// A sample clears it, *then* reads the sources. A source changes, *then* sets it.
    has_alarm: AtomicBool,
    is_stalled: AtomicBool,
}

impl Sampler {
    pub(super) fn new(engine: &Engine) -> Self {
        Self {
            engine: engine.weak_share(),
            sources: Mutex::default(),
            commits: Mutex::default(),
            has_alarm: AtomicBool::new(false),
            is_stalled: AtomicBool::new(false),
        }
    }
}

impl Telemetry {
    /// Includes the source in each sample, until it is dropped.
    #[inline]
    pub(in crate::node) fn add_source<S: SampleSource + 'static>(&self, source: &Arc<S>) {
        if let Some(reporter) = self.0.get() {
            let mut sources = reporter.sampler.sources.lock();
            if sources.len() == sources.capacity() {
                sources.retain(|source| source.strong_count() > 0);
            }
            sources.push(Arc::downgrade(source) as _);
        }
    }

    /// Makes sure that a sample follows. The caller is in no operation of the engine.
    #[inline]
    pub(in crate::node) fn sample_later(&self) {
        if let Some(reporter) = self.0.get() {
            reporter.sample_later();
        }
    }
}

impl NodeReporter {
    #[inline]
    fn sample_later(self: &Arc<Self>) {
        let has_alarm = &self.sampler.has_alarm;
        if !has_alarm.load(Ordering::SeqCst) && !has_alarm.swap(true, Ordering::SeqCst) {
            self.set_alarm();
        }
    }

    #[cold]
    fn set_alarm(self: &Arc<Self>) {
        if let Some(engine) = self.sampler.engine.upgrade() {
            let time = &engine.time;
            let due = time.after(time.tick_of(time.now()), PERIOD);
            let reporter = Arc::clone(self);
            (engine.expiry()).alarm(due, move |engine| reporter.sample(engine));
        }
    }

    fn sample(self: &Arc<Self>, engine: &Engine) {
        let _postponed = postpone();
        self.sampler.has_alarm.store(false, Ordering::SeqCst);
        let now = engine.time.precise_now();
        let sources = self.sampler.sources.lock().clone();
        let live = sources.iter().filter_map(Weak::upgrade);
        let lag = live.filter_map(|source| source.sample(engine, now)).max();
        if lag.is_some() {
            self.sample_later();
        }
        let lag = lag.unwrap_or_default();
        self.deliver(move |reporter| reporter.recorder.record(Series::CommitLag, lag));
        self.record_commits();
        let is_stalled = lag >= STALL;
        if self.sampler.is_stalled.swap(is_stalled, Ordering::Relaxed) != is_stalled {
            let seconds = lag.as_secs_f64();
            self.emit(|| {
                if is_stalled {
                    TelemetryEvent::CommitsStalled { seconds }
                } else {
                    TelemetryEvent::CommitsResumed {}
                }
            });
        }
    }

    /// Keeps the time of a commit for the next sample.
    pub(super) fn note_commit(self: &Arc<Self>, time: Duration) {
        if !cfg!(feature = "metrics") {
            return;
        }
        let mut commits = self.sampler.commits.lock();
        commits.push(time);
        let is_full = commits.len() >= MOST_COMMITS;
        drop(commits);
        if is_full {
            self.record_commits();
        }
    }

    pub(super) fn record_commits(self: &Arc<Self>) {
        let commits = mem::take(&mut *self.sampler.commits.lock());
        if !commits.is_empty() {
            self.deliver(move |reporter| {
                for time in commits {
                    reporter.recorder.record(Series::CommitTime, time);
                }
            });
        }
    }
}
