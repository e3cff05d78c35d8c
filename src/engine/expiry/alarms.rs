//! Alarms: rare work that is due at a tick, such as the end of a term. All share one timer.
//!
//! A job runs as a waker does: when the operation that has found it due is over, and no lock is
//! held.

use std::fmt;
use std::sync::Weak;
use std::task::{Wake, Waker};

use super::ExpiryHandler;
use crate::collections::SortedMap;
use crate::engine::Engine;
use crate::engine::thread_state::ThreadState;
use crate::queue::Timer;
use crate::sync::{Arc, Mutex};
use crate::table::{Due, Layout};
use crate::types::Tick;

type Job<L> = Box<dyn FnOnce(&Engine<L>) + Send>;

/// No other lock is taken under this one.
pub(in crate::engine) struct Alarms<L: Layout>(Mutex<State<L>>);

struct State<L: Layout> {
    /// By tick, and then in the order in which they were set.
    jobs: SortedMap<(Tick, u64), Job<L>>,
    count: u64,
    timer: Option<Timer>,
}

impl<L: Layout> Default for Alarms<L> {
    fn default() -> Self {
        Self(Mutex::new(State {
            jobs: SortedMap::new(),
            count: 0,
            timer: None,
        }))
    }
}

impl<L: Layout> fmt::Debug for Alarms<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Alarms").finish_non_exhaustive()
    }
}

struct DueJob<L: Layout> {
    engine: Weak<Engine<L>>,
    job: Mutex<Option<Job<L>>>,
}

impl<L: Layout> Wake for DueJob<L> {
    fn wake(self: Arc<Self>) {
        let job = self.job.lock().take();
        if let Some((engine, job)) = self
            .engine
            .upgrade()
            .filter(|engine| !engine.is_closed())
            .zip(job)
        {
            job(&engine);
        }
    }
}

impl<L: Layout> ExpiryHandler<'_, L> {
    /// Runs the job when the wheel has come to that tick. Without a cell for the timer, it waits
    /// for the next alarm.
    pub(crate) fn alarm(self, tick: Tick, job: impl FnOnce(&Engine<L>) + Send + 'static) {
        let engine = self.engine;
        if engine.is_closed() {
            return;
        }
        engine.with(engine.time.now(), |thread| {
            self.alarm_within(thread, tick, job);
        });
    }

    /// The same within an operation.
    pub(crate) fn alarm_within(
        self,
        thread: &mut ThreadState,
        tick: Tick,
        job: impl FnOnce(&Engine<L>) + Send + 'static,
    ) {
        let mut state = self.engine.alarms.0.lock();
        state.count += 1;
        let order = (tick.min(self.engine.time.last_tick()), state.count);
        state.jobs.insert(order, Box::new(job));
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

    fn waker_of(self, job: Job<L>) -> Waker {
        Waker::from(Arc::new(DueJob {
            engine: self.engine.weak_share(),
            job: Mutex::new(Some(job)),
        }))
    }

    pub(in crate::engine) fn alarm_fired(self, thread: &mut ThreadState) {
        let mut state = self.engine.alarms.0.lock();
        while let Some((_, job)) = state.jobs.pop_first_if(|&(due, _)| due <= thread.tick) {
            thread.wakes.push(self.waker_of(job));
        }
        if let Some(timer) = state.timer.take() {
            self.engine.table.stop_timer(thread, timer.cell);
        }
        self.set_alarm_timer(thread, &mut state);
    }

    fn set_alarm_timer(self, thread: &mut ThreadState, state: &mut State<L>) {
        let (table, Some((&(due, _), _))) = (&self.engine.table, state.jobs.first_key_value())
        else {
            return;
        };
        let set = match state.timer {
            Some(timer) if timer.set_to <= due => None,
            Some(Timer { cell, .. }) => Some((cell, table.set_timer(cell, due))),
            None => table.timer(thread, Due::Alarm, due),
        };
        if let Some((cell, word)) = set {
            state.timer = Some(Timer { cell, set_to: due });
            self.engine.schedule(cell, word, due);
        }
    }
}
