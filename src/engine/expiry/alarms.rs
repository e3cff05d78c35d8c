//! Alarms: rare work that is due at a tick, such as the end of a term. All share one timer.
//!
//! A job runs as a waker does: when the operation that has found it due is over, and no lock is
//! held.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::task::{Wake, Waker};

use super::ExpiryHandler;
use crate::engine::Engine;
use crate::engine::thread_state::ThreadState;
use crate::queue::QueueTimer;
use crate::sync::{Arc, Mutex};
use crate::table::{Due, Layout};
use crate::types::Tick;

type AlarmJob<L> = Box<dyn FnOnce(&Engine<L>) + Send>;

/// No other lock is taken under this one.
pub(in crate::engine) struct Alarms<L: Layout>(Mutex<AlarmQueue<L>>);

struct AlarmQueue<L: Layout> {
    /// By tick, and then in the order in which they were set.
    jobs: BTreeMap<(Tick, u64), AlarmJob<L>>,
    count: u64,
    timer: Option<QueueTimer>,
}

impl<L: Layout> Default for Alarms<L> {
    fn default() -> Self {
        Self(Mutex::new(AlarmQueue {
            jobs: BTreeMap::new(),
            count: 0,
            timer: None,
        }))
    }
}

struct DueJob<L: Layout> {
    engine: Weak<Engine<L>>,
    job: Mutex<Option<AlarmJob<L>>>,
}

impl<L: Layout> Wake for DueJob<L> {
    fn wake(self: Arc<Self>) {
        let job = self.job.lock().take();
        if let Some(engine) = self.engine.upgrade()
            && !engine.is_closed()
            && let Some(job) = job
        {
            job(&engine);
        }
    }
}

impl<L: Layout> ExpiryHandler<'_, L> {
    /// Runs the job when the wheel has come to that tick. Without a cell for the timer, it waits
    /// for the next alarm.
    pub(crate) fn alarm(self, tick: Tick, job: impl FnOnce(&Engine<L>) + Send + 'static) {
        self.alarm_boxed(tick, Box::new(job));
    }

    #[inline(never)]
    fn alarm_boxed(self, tick: Tick, job: AlarmJob<L>) {
        let engine = self.engine;
        if engine.is_closed() {
            return;
        }
        engine.with_cold(engine.time.now(), |thread| {
            self.add_alarm(thread, tick, job);
        });
    }

    /// Sets an [`alarm`](Self::alarm) within an operation.
    pub(crate) fn alarm_within(
        self,
        thread: &mut ThreadState,
        tick: Tick,
        job: impl FnOnce(&Engine<L>) + Send + 'static,
    ) {
        self.add_alarm(thread, tick, Box::new(job));
    }

    #[inline(never)]
    fn add_alarm(self, thread: &mut ThreadState, tick: Tick, job: AlarmJob<L>) {
        let mut state = self.engine.alarms.0.lock();
        state.count += 1;
        let order = (tick.min(self.engine.time.last_tick()), state.count);
        state.jobs.insert(order, job);
        self.set_alarm_timer(thread, &mut state);
    }

    /// Runs the job when this operation is over.
    pub(crate) fn run_after(
        self,
        thread: &mut ThreadState,
        job: impl FnOnce(&Engine<L>) + Send + 'static,
    ) {
        thread.wakes.push(self.waker_of(Box::new(job)));
    }

    #[inline(never)]
    fn waker_of(self, job: AlarmJob<L>) -> Waker {
        Waker::from(Arc::new(DueJob {
            engine: self.engine.weak_share(),
            job: Mutex::new(Some(job)),
        }))
    }

    pub(in crate::engine) fn alarm_fired(self, thread: &mut ThreadState) {
        let mut state = self.engine.alarms.0.lock();
        while let Some(first) = state.jobs.first_entry()
            && first.key().0 <= thread.tick
        {
            let job = first.remove();
            thread.wakes.push(self.waker_of(job));
        }
        if let Some(timer) = state.timer.take() {
            self.engine.table.stop_timer(thread, timer.cell);
        }
        self.set_alarm_timer(thread, &mut state);
    }

    #[inline(never)]
    fn set_alarm_timer(self, thread: &mut ThreadState, state: &mut AlarmQueue<L>) {
        let table = &self.engine.table;
        let Some((&(due, _), _)) = state.jobs.first_key_value() else {
            return;
        };
        let set = match state.timer {
            Some(timer) if timer.set_to <= due => None,
            Some(QueueTimer { cell, .. }) => Some((cell, table.set_timer(cell, due))),
            None => table.timer(thread, Due::Alarm, due),
        };
        if let Some((cell, word)) = set {
            state.timer = Some(QueueTimer { cell, set_to: due });
            self.engine.schedule(cell, word, due);
        }
    }
}
