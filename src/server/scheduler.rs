//! Shares the time for scripts fairly among the clients.
//!
//! No command runs beside a script, and neither its client nor its size shows how long it will
//! take. But it can be undone. So:
//!
//! 1. As long as no script is slow, each runs at once and to its end.
//! 2. A slow one is followed by a *rest*, in which other commands run and commit.
//! 3. During a rest, or while clients queue, a new script gets a short *quantum*. If that is not
//!    enough, the script is undone, and queues for a turn with a quantum eight times as long.
//! 4. Turns are in the order in which they would end if all queued scripts ran side by side
//!    (Demers, Keshav and Shenker, "Analysis and Simulation of a Fair Queueing Algorithm", 1989).
//!    So short ones go first, and long ones are not starved. A script that is alone has no quantum.
//!
//! A renewal then waits for one slow script at most, however many clients repeat theirs. A
//! transaction counts as one script. If it changes the state of its connection, it can't be undone:
//! then it queues at once, for the time that its client's last one took.
//!
//! A run begins and ends under the mutex of the shards, so each sees the rest of the one before.
//! The queue's mutex is taken under that one. A client stores its waker under the queue's mutex,
//! and the client that leaves the queue wakes the first of the others.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

/// A run is slow if it takes longer. Scripts of lock libraries take microseconds.
const FIRST_QUANTUM: Duration = Duration::from_millis(20);
const GROWTH: u32 = 8;
/// A rest is as long as the runs before it, up to this.
const MAX_REST: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Scheduler(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    /// By the virtual time at which their turns end, and then by their arrival.
    waiting: BTreeMap<(Duration, u64), Option<Waker>>,
    /// The time that each queued script would have had so far.
    virtual_time: Duration,
    arrivals: u64,
    rest_end: Option<Instant>,
    /// The first quanta of new scripts lengthen a rest, but not beyond this.
    latest_rest_end: Option<Instant>,
}

impl Queue {
    fn is_resting(&self, now: Instant) -> bool {
        self.rest_end.is_some_and(|end| now < end)
    }

    fn is_first(&self, place: Place) -> bool {
        self.waiting.keys().next() == Some(&place.key())
    }

    fn add_rest(&mut self, spent: Duration, is_trial: bool, now: Instant) {
        if !is_trial || self.waiting.is_empty() {
            self.latest_rest_end = Some(now + 2 * MAX_REST);
        }
        let rest = self.rest_end.map_or(Duration::ZERO, |end| end - now);
        self.rest_end = self
            .latest_rest_end
            .min(Some(now + (rest + spent).min(MAX_REST)));
    }
}

/// How far the scheduler can control a command that may run Lua.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    /// It stops at the end of its quantum.
    Script,
    /// A transaction with scripts that can't be undone.
    Uninterruptible,
    /// It can't be stopped either, but is rarely slow.
    Other,
}

/// A client's place in the queue.
#[derive(Clone, Copy, Debug)]
struct Place {
    /// The virtual time at which the command first queued.
    since: Duration,
    quantum: Duration,
    arrival: u64,
}

impl Place {
    fn key(self) -> (Duration, u64) {
        (self.since.saturating_add(self.quantum), self.arrival)
    }
}

/// One client's use of the scheduler.
#[derive(Debug)]
pub(super) struct Share {
    scheduler: Arc<Scheduler>,
    place: Option<Place>,
    timer: Option<Pin<Box<Sleep>>>,
    /// The CPU time after which the running script is undone.
    pub(super) quantum: Option<Duration>,
    /// The time of its last command, if that was slow and could not be stopped.
    overrun: Option<Duration>,
}

impl Share {
    pub(super) fn new(scheduler: Arc<Scheduler>) -> Self {
        Self {
            scheduler,
            place: None,
            timer: None,
            quantum: None,
            overrun: None,
        }
    }

    pub(super) fn is_queued(&self) -> bool {
        self.place.is_some()
    }

    /// Begins a run. False if the client has to wait for its turn.
    pub(super) fn begin(&mut self, work: Work, now: Instant) -> bool {
        let queue = self.scheduler.0.lock();
        let is_resting = queue.is_resting(now);
        let quantum = match self.place {
            Some(place) if is_resting || !queue.is_first(place) => return false,
            Some(place) => (queue.waiting.len() > 1).then_some(place.quantum),
            None if !is_resting && queue.waiting.is_empty() => None,
            None if work == Work::Uninterruptible || self.overrun.is_some() => {
                drop(queue);
                self.enqueue(self.overrun.unwrap_or(FIRST_QUANTUM));
                return false;
            }
            None => Some(FIRST_QUANTUM),
        };
        self.quantum = quantum.filter(|_| work == Work::Script);
        true
    }

    /// Ends a run that took `spent`. If it was preempted, the client queues.
    pub(super) fn end(&mut self, work: Work, spent: Duration, is_preempted: bool, now: Instant) {
        let is_slow = spent >= FIRST_QUANTUM;
        if is_slow || self.is_queued() {
            let mut queue = self.scheduler.0.lock();
            queue.add_rest(spent, !self.is_queued(), now);
            let sharers = queue.waiting.len() + usize::from(!self.is_queued());
            queue.virtual_time += spent / sharers as u32;
        }
        let quantum = self.quantum.take();
        // A compilation, or a single command, does not stop at the quantum.
        let has_overrun =
            work != Work::Script || !is_preempted && quantum.is_some_and(|quantum| spent > quantum);
        self.overrun = (is_slow && has_overrun).then_some(spent);
        match quantum.filter(|_| is_preempted) {
            Some(quantum) => self.enqueue(quantum.saturating_mul(GROWTH)),
            None => self.leave(),
        }
    }

    fn enqueue(&mut self, quantum: Duration) {
        let since = self.place.map(|place| place.since);
        self.leave();
        let mut queue = self.scheduler.0.lock();
        queue.arrivals += 1;
        let place = Place {
            since: since.unwrap_or(queue.virtual_time),
            quantum,
            arrival: queue.arrivals,
        };
        queue.waiting.insert(place.key(), None);
        self.place = Some(place);
    }

    /// Gives up the client's place, if it has one.
    pub(super) fn leave(&mut self) {
        let Some(place) = self.place.take() else {
            return;
        };
        self.timer = None;
        let mut queue = self.scheduler.0.lock();
        queue.waiting.remove(&place.key());
        let next = queue.waiting.values_mut().next().and_then(Option::take);
        drop(queue);
        if let Some(waker) = next {
            waker.wake();
        }
    }

    /// Ready unless the client waits for its turn. It then has to run, or leave: the others wait
    /// for that.
    pub(super) fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(place) = self.place else {
            return Poll::Ready(());
        };
        let mut queue = self.scheduler.0.lock();
        queue
            .waiting
            .insert(place.key(), Some(context.waker().clone()));
        if !queue.is_first(place) {
            return Poll::Pending;
        }
        let Some(rest_end) = queue.rest_end.filter(|end| Instant::now() < *end) else {
            return Poll::Ready(());
        };
        drop(queue);
        self.timer
            .insert(Box::pin(sleep_until(rest_end)))
            .as_mut()
            .poll(context)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.leave();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(5);

    /// Each client repeats a command of its cost, for ten minutes. Returns the times that the
    /// commands of each have taken.
    fn simulate(work: Work, costs: &[Duration]) -> Vec<Vec<Duration>> {
        let scheduler = Arc::<Scheduler>::default();
        let share = |_| Share::new(Arc::clone(&scheduler));
        let mut shares: Vec<_> = costs.iter().map(share).collect();
        let origin = Instant::now();
        let mut now = origin;
        let mut sent = vec![origin; costs.len()];
        let mut times = vec![vec![]; costs.len()];
        while now - origin < Duration::from_secs(600) {
            for (client, share) in shares.iter_mut().enumerate() {
                now += Duration::from_millis(1);
                if !share.begin(work, now) {
                    continue;
                }
                let spent = share.quantum.unwrap_or(LONG).min(costs[client]);
                now += spent;
                share.end(work, spent, spent < costs[client], now);
                if !share.is_queued() {
                    times[client].push(now - std::mem::replace(&mut sent[client], now));
                }
            }
        }
        times
    }

    #[test]
    fn a_short_script_waits_for_one_long_one_and_no_long_one_starves() {
        for millis in [1, 100] {
            let mut costs = vec![LONG; 10];
            costs.push(Duration::from_millis(millis));
            let times = simulate(Work::Script, &costs);
            assert!(
                times[10].iter().all(|time| *time < 2 * LONG),
                "{millis} ms: {:?}",
                times[10].iter().max()
            );
            assert!(times.iter().all(|times| times.len() >= 4));
        }
    }

    #[test]
    fn what_cannot_be_undone_is_ordered_by_the_last_command_of_its_client() {
        let mut costs = vec![LONG; 10];
        costs.push(Duration::from_millis(1));
        let times = simulate(Work::Uninterruptible, &costs);
        assert!(times[10][1..].iter().all(|time| *time < 2 * LONG));
        assert!(times.iter().all(|times| times.len() >= 4));
    }

    #[test]
    fn new_clients_that_overrun_their_quanta_do_not_keep_the_queue_waiting() {
        let scheduler = Arc::<Scheduler>::default();
        let mut now = Instant::now();
        let mut run_new = |is_preempted| {
            let mut share = Share::new(Arc::clone(&scheduler));
            assert!(share.begin(Work::Script, now));
            now += 5 * FIRST_QUANTUM;
            share.end(Work::Script, 5 * FIRST_QUANTUM, is_preempted, now);
            (share, now)
        };
        run_new(false);
        let (mut queued, _) = run_new(true);
        assert!(queued.is_queued());
        assert!((0..20).any(|_| queued.begin(Work::Script, run_new(false).1)));
    }

    #[test]
    fn a_slow_script_that_is_alone_only_waits_for_its_rest() {
        let times = simulate(Work::Script, &[LONG]);
        assert!(times[0].iter().all(|time| *time < LONG + 2 * MAX_REST));
    }
}
