//! Shares the time for scripts fairly among the clients.
//!
//! No command runs beside a script, and neither its client nor its size shows how long it will
//! take. But it can be undone. So:
//!
//! 1. As long as no script is slow, each runs at once and to its end.
//! 2. A slow one is followed by a *rest*, in which other commands run and commit.
//! 3. During a rest, or while clients queue, a new script gets a short *quantum*. If that is not
//!    enough, the script is undone, and queues for a turn with a quantum four times as long. If
//!    such a script has been slow before, the quantum is at least twice that time.
//! 4. The oldest script has a turn. Then much shorter ones go first, for as long as that turn took.
//!    So neither kind is starved. A script that is alone has no quantum.
//!
//! A renewal then waits for one slow script at most, however many clients repeat theirs. A
//! transaction counts as one script. If it changes the state of its connection, it can't be undone:
//! then it queues at once, for the time that its client's last one took.
//!
//! A run begins and ends under the mutex of the shards, so each sees the rest of the one before.
//! The queue's mutex is taken under that one. A client stores its waker under the queue's mutex,
//! and each change of the queue wakes the client whose turn is next
//! (`tests/spin/clusters/scheduler.pml`).

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep_until};

/// A run is slow if it takes longer. Scripts of lock libraries take microseconds.
const FIRST_QUANTUM: Duration = Duration::from_millis(20);
const GROWTH: u32 = 4;
/// A rest is as long as the runs before it, up to this.
const MAX_REST: Duration = Duration::from_millis(500);
/// The number of slow scripts whose times are remembered.
const MAX_KNOWN: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Scheduler(Mutex<ScriptQueue>);

#[derive(Debug, Default)]
struct ScriptQueue {
    /// By their arrival.
    waiting: BTreeMap<u64, (ScriptTurn, Option<Waker>)>,
    by_quantum: BTreeSet<ScriptTurn>,
    /// Short scripts may overtake the oldest one, until a turn of theirs ends after this time.
    overtaking_end: Option<Instant>,
    arrivals: u64,
    /// The times of slow runs that came to their end, by the fingerprints of their scripts.
    known: BTreeMap<u64, Duration>,
    rest_end: Option<Instant>,
    /// The first quanta of new scripts lengthen a rest, but not beyond this.
    latest_rest_end: Option<Instant>,
}

impl ScriptQueue {
    fn is_resting(&self, now: Instant) -> bool {
        self.rest_end.is_some_and(|end| now < end)
    }

    fn oldest(&self) -> Option<ScriptTurn> {
        self.waiting.values().next().map(|(place, _)| *place)
    }

    /// The place whose turn is next.
    fn next(&self) -> Option<ScriptTurn> {
        let oldest = self.oldest()?;
        let shortest = *self.by_quantum.first()?;
        let overtakes =
            self.overtaking_end.is_some() && shortest.quantum <= oldest.quantum / GROWTH;
        Some(if overtakes { shortest } else { oldest })
    }

    /// Accounts for a run without a quantum, or in the turn of that place.
    fn charge(&mut self, place: Option<ScriptTurn>, spent: Duration, now: Instant) {
        if place == self.oldest() {
            self.overtaking_end = self.overtaking_end.max(Some(now + spent));
        } else if place.is_some() {
            self.overtaking_end.take_if(|end| *end < now);
        }
    }

    fn remember(&mut self, fingerprint: u64, spent: Duration) {
        if self.known.len() == MAX_KNOWN {
            self.known.clear();
        }
        // One stall of the machine must not put a renewal behind the longest scripts.
        let known = self.known.entry(fingerprint).or_insert(spent);
        *known = spent.min(*known * GROWTH);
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
pub(super) enum ScriptWork {
    /// It stops at the end of its quantum.
    Script,
    /// A transaction with scripts that can't be undone.
    Uninterruptible,
    /// It can't be stopped either, but is rarely slow.
    Other,
}

/// A run that has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct EndedRun {
    pub(super) work: ScriptWork,
    /// The same for scripts that are likely to take the same time.
    pub(super) fingerprint: u64,
    pub(super) spent: Duration,
    pub(super) is_preempted: bool,
}

/// A client's place in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ScriptTurn {
    quantum: Duration,
    /// It stays the same when the command queues again.
    arrival: u64,
}

/// One client's use of the scheduler.
#[derive(Debug)]
pub(super) struct Share {
    scheduler: Arc<Scheduler>,
    place: Option<ScriptTurn>,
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
    pub(super) fn begin(&mut self, work: ScriptWork, now: Instant) -> bool {
        let queue = self.scheduler.0.lock();
        let is_resting = queue.is_resting(now);
        let quantum = match self.place {
            Some(place) if is_resting || queue.next() != Some(place) => return false,
            Some(place) => (queue.waiting.len() > 1).then_some(place.quantum),
            None if !is_resting && queue.waiting.is_empty() => None,
            None if work == ScriptWork::Uninterruptible || self.overrun.is_some() => {
                drop(queue);
                self.enqueue(self.overrun.unwrap_or(FIRST_QUANTUM));
                return false;
            }
            None => Some(FIRST_QUANTUM),
        };
        self.quantum = quantum.filter(|_| work == ScriptWork::Script);
        true
    }

    /// Ends a run. If it was preempted, the client queues.
    pub(super) fn end(&mut self, run: EndedRun, now: Instant) {
        let quantum = self.quantum.take();
        let is_slow = run.spent >= FIRST_QUANTUM;
        // A compilation, or a single command, does not stop at the quantum.
        let is_beyond = !run.is_preempted && quantum.is_some_and(|quantum| run.spent > quantum);
        self.overrun =
            (is_slow && (run.work != ScriptWork::Script || is_beyond)).then_some(run.spent);
        if !is_slow && !run.is_preempted && !self.is_queued() {
            return;
        }
        let mut queue = self.scheduler.0.lock();
        queue.charge(self.place, run.spent, now);
        // A short script may be waiting behind many runs that are undone.
        let is_wasted_turn = run.is_preempted && self.is_queued();
        let rest = if is_wasted_turn {
            run.spent / GROWTH
        } else {
            run.spent
        };
        queue.add_rest(rest, !self.is_queued(), now);
        if let Some(quantum) = quantum.filter(|_| run.is_preempted) {
            let known = queue
                .known
                .get(&run.fingerprint)
                .copied()
                .unwrap_or_default();
            drop(queue);
            self.enqueue(quantum.saturating_mul(GROWTH).max(2 * known));
        } else {
            queue.remember(run.fingerprint, run.spent);
            drop(queue);
            self.leave();
        }
    }

    fn enqueue(&mut self, quantum: Duration) {
        self.change_place(Some(quantum));
    }

    /// Gives up the client's place, if it has one.
    pub(super) fn leave(&mut self) {
        if self.is_queued() {
            self.change_place(None);
        }
    }

    fn change_place(&mut self, quantum: Option<Duration>) {
        self.timer = None;
        let mut queue = self.scheduler.0.lock();
        queue.arrivals += 1;
        let mut arrival = queue.arrivals;
        if let Some(old) = self.place {
            arrival = old.arrival;
            queue.waiting.remove(&arrival);
            queue.by_quantum.remove(&old);
        }
        self.place = quantum.map(|quantum| ScriptTurn { quantum, arrival });
        if let Some(new) = self.place {
            queue.waiting.insert(arrival, (new, None));
            queue.by_quantum.insert(new);
        }
        let next = queue
            .next()
            .and_then(|next| queue.waiting.get_mut(&next.arrival)?.1.take());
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
            .insert(place.arrival, (place, Some(context.waker().clone())));
        if queue.next() != Some(place) {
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
    fn simulate(work: ScriptWork, costs: &[Duration]) -> Vec<Vec<Duration>> {
        let scheduler = Arc::<Scheduler>::default();
        let share = |_| Share::new(Arc::clone(&scheduler));
        let mut shares: Vec<_> = costs.iter().map(share).collect();
        let origin = Instant::now();
        let mut now = origin;
        let mut arrived = vec![origin; costs.len()];
        let mut times = vec![vec![]; costs.len()];
        while now - origin < Duration::from_secs(600) {
            for (client, share) in shares.iter_mut().enumerate() {
                now += Duration::from_millis(1);
                if !share.begin(work, now) {
                    continue;
                }
                let spent = share.quantum.unwrap_or(Duration::MAX).min(costs[client]);
                now += spent;
                let run = EndedRun {
                    work,
                    fingerprint: costs[client].as_micros() as u64,
                    spent,
                    is_preempted: spent < costs[client],
                };
                share.end(run, now);
                if !share.is_queued() {
                    times[client].push(now - std::mem::replace(&mut arrived[client], now));
                }
            }
        }
        times
    }

    #[test]
    fn a_short_script_waits_for_one_long_one_and_no_long_one_starves() {
        // With a step, each long script is another one.
        for (millis, step) in [(1, 0), (100, 0), (1000, 0), (1, 1), (50, 1)] {
            let long = (0..10).map(|client| LONG + Duration::from_micros(client * step));
            let mut costs: Vec<_> = long.collect();
            costs.push(Duration::from_millis(millis));
            let times = simulate(ScriptWork::Script, &costs);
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
        let times = simulate(ScriptWork::Uninterruptible, &costs);
        assert!(times[10][1..].iter().all(|time| *time < 2 * LONG));
        assert!(times.iter().all(|times| times.len() >= 4));
    }

    #[test]
    fn new_clients_that_overrun_their_quanta_do_not_keep_the_queue_waiting() {
        let scheduler = Arc::<Scheduler>::default();
        let mut now = Instant::now();
        let mut run_new = |is_preempted| {
            let mut share = Share::new(Arc::clone(&scheduler));
            assert!(share.begin(ScriptWork::Script, now));
            now += 5 * FIRST_QUANTUM;
            let run = EndedRun {
                work: ScriptWork::Script,
                fingerprint: 0,
                spent: 5 * FIRST_QUANTUM,
                is_preempted,
            };
            share.end(run, now);
            (share, now)
        };
        run_new(false);
        let (mut queued, _) = run_new(true);
        assert!(queued.is_queued());
        assert!((0..20).any(|_| queued.begin(ScriptWork::Script, run_new(false).1)));
    }

    #[test]
    fn a_slow_script_that_is_alone_only_waits_for_its_rest() {
        let times = simulate(ScriptWork::Script, &[LONG]);
        assert!(times[0].iter().all(|time| *time < LONG + 2 * MAX_REST));
    }
}
