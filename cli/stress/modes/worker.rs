//! One worker: it waits for keys, and sometimes gives up.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::seq::index;
use rand::{Rng, SeedableRng};
use tenure::{Acquire, AcquireError, Lease, OwnerId};

use crate::stress::key::{Before, KeyCheck};
use crate::stress::latencies::Kind;
use crate::stress::occupancy::{OpenInterval, Overlap};
use crate::stress::state::SharedState;
use crate::stress::tally::{Tally, Violation};
use crate::stress::tasks::Host;
use crate::stress::waiters::Waiter;
use crate::stress::waiting::{Wait, Waitable};

/// Half of the visits go to so small a part of the keys, so that there are queues however many there are.
const HOT_PART: u32 = 8;
/// A pausing worker checks so often whether the run is over.
const PAUSE_AT_ONCE: Duration = Duration::from_millis(50);
/// The most turns of a loop before a worker gives up a wait that it is to give up at once.
const MAX_SPINS: u32 = 20_000;

/// The task of a worker.
#[derive(Clone, Copy, Debug)]
pub(super) enum Part {
    Exclusive,
    Shared,
    Semaphore,
    Sessions,
    Multi,
    /// Everything on the same keys.
    Mingled,
    Transactions,
}

impl Part {
    /// The kind under which a soak reports its waits, if it has this part.
    fn kind(self) -> Option<Kind> {
        Some(match self {
            Self::Exclusive => Kind::Exclusive,
            Self::Shared => Kind::Shared,
            Self::Semaphore => Kind::Semaphore,
            Self::Sessions => Kind::Sessions,
            Self::Multi => Kind::Multi,
            Self::Mingled => Kind::Mingled,
            Self::Transactions => return None,
        })
    }
}

/// An acquisition that may have to wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ask<'a> {
    /// The key, if it is a single one.
    pub(super) key: Option<u32>,
    /// Whether it is granted in the order of arrival.
    pub(super) in_order: bool,
    /// The owner, if only this acquisition has it.
    pub(super) owner: Option<OwnerId>,
    /// The keys that are asked for at once, with their shared words of before.
    pub(super) set: &'a [(u32, Before)],
}

impl Ask<'_> {
    /// The number of leases that it asks for, and so waits for.
    fn leases(&self) -> u64 {
        self.set.len().max(1) as u64
    }

    /// The number of further wakes that are allowed. A lease may be over before its waiter has polled: once in a TTL,
    /// or when it is revoked. And the manager asks a waiter for several keys three times in a TTL whether it is still
    /// there.
    fn most_again(&self, state: &SharedState, asked: Instant) -> u32 {
        let ttls = asked.elapsed().as_nanos() / state.setup.ttl.as_nanos().max(1);
        let times = if self.set.is_empty() { 1 } else { 4 };
        u32::try_from(times * (ttls + 1)).unwrap_or(u32::MAX / 2)
    }

    /// The most times that it may have had to wait until now: once for each lease, and for all of them again
    /// whenever one was revoked.
    fn most_waits(&self, state: &SharedState) -> u32 {
        let revoked = |&(key, before): &(u32, Before)| {
            state.setup.checked[key as usize].revocations_since(before.revocations)
        };
        let rounds = 1 + self.set.iter().map(revoked).sum::<u64>();
        u32::try_from(self.leases() * rounds).unwrap_or(u32::MAX)
    }
}

/// The result of a wait.
#[derive(Debug)]
pub(super) enum Waited<T> {
    Granted(T),
    Refused(AcquireError),
    GivenUp,
}

/// One worker.
#[derive(Debug)]
pub(super) struct WaitingWorker<'w> {
    pub(super) state: &'w SharedState,
    pub(super) rng: SmallRng,
    pub(super) tally: Tally,
    pub(super) host: Host,
    pub(super) part: Part,
    keys: Range<u32>,
}

impl<'w> WaitingWorker<'w> {
    pub(super) fn new(
        state: &'w SharedState,
        part: Part,
        keys: Range<u32>,
        host: Host,
        index: u32,
        seed: u64,
    ) -> Self {
        Self {
            state,
            rng: SmallRng::seed_from_u64(seed.wrapping_add(index.into())),
            tally: Tally::new(),
            host,
            part,
            keys,
        }
    }

    /// One of its keys.
    pub(super) fn pick(&mut self) -> u32 {
        let Range { start, end } = self.keys;
        let hot = start + ((end - start) / HOT_PART).max(1);
        let end = if self.rng.random() { hot } else { end };
        self.rng.random_range(start..end)
    }

    /// Some of its keys, each once, in any order.
    pub(super) fn pick_several(&mut self, most: usize) -> Vec<u32> {
        let Range { start, end } = self.keys;
        let keys = (end - start) as usize;
        let number = self.rng.random_range(1..=most.min(keys));
        let at = index::sample(&mut self.rng, keys, number);
        at.into_iter().map(|at| start + at as u32).collect()
    }

    pub(super) async fn sleep_up_to(&mut self, time: Duration) {
        let time = self.rng.random_range(Duration::ZERO..=time);
        self.host.sleep(time).await;
    }

    /// Pauses during a lease, for longer than its TTL as often as not. The end of the run cuts the pause
    /// short.
    pub(super) async fn pause(&mut self) {
        self.tally.counts.pauses += 1;
        let time = self.rng.random_range(Duration::ZERO..=self.state.pause);
        let due = Instant::now() + time;
        while !self.state.is_stopping() {
            let left = due.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            self.host.sleep(left.min(PAUSE_AT_ONCE)).await;
        }
    }

    /// Ends an interval, and counts the leases or violations that it proves.
    pub(super) fn leave(&mut self, key: u32, interval: OpenInterval) {
        match self.state.history(key).occupancy.leave(interval) {
            Overlap::Alone => {}
            Overlap::Allowed => self.tally.counts.accompanied += 1,
            Overlap::Forbidden(what) => {
                self.tally
                    .violate(Violation::Exclusion, || format!("key {key}: {what}"));
            }
        }
    }

    /// Asks for one lease for an owner of its own: at once, or waiting for its turn.
    pub(super) async fn acquire(
        &mut self,
        key: u32,
        owner: OwnerId,
        acquire: Acquire<'w>,
    ) -> Option<Lease<'w>> {
        let waited = if self.rng.random_ratio(1, 8) {
            self.try_now(acquire)
        } else {
            let ask = Ask {
                key: Some(key),
                in_order: true,
                owner: Some(owner),
                set: &[],
            };
            self.wait(ask, acquire).await
        };
        match waited {
            Waited::Granted(lease) => {
                self.tally.counts.grants += 1;
                return Some(lease);
            }
            Waited::Refused(AcquireError::Held { .. } | AcquireError::Delayed { .. }) => {
                self.tally.counts.refusals += 1;
            }
            Waited::Refused(error) => self.tally.unexpected(key, &error),
            Waited::GivenUp => {}
        }
        None
    }

    fn try_now(&mut self, acquire: Acquire<'w>) -> Waited<Lease<'w>> {
        let asked = Instant::now();
        let answer = acquire.try_now();
        let nanos = asked.elapsed().as_nanos() as u64;
        self.tally.latency.saturating_record(nanos.max(1));
        match answer {
            Ok(lease) => Waited::Granted(lease),
            Err(error) => Waited::Refused(error),
        }
    }

    /// Waits for the acquisition, or gives up before its end.
    pub(super) async fn wait<F: Waitable>(&mut self, ask: Ask<'_>, future: F) -> Waited<F::Lease> {
        let state = self.state;
        let asked = Instant::now();
        let checked = ask.key.map(|key| &state.setup.checked[key as usize]);
        let before = checked.map(|checked| (checked, checked.before()));
        let mut wait = Wait::new(future, &state.waiters.wakes);
        let ticketed = ask.in_order && self.rng.random();
        let queue = ask.key.filter(|_| ticketed);
        let queue = queue.map(|key| &state.history(key).queue);
        let arrival = poll_fn(|context| {
            Poll::Ready(match queue {
                Some(queue) => {
                    let (polled, ticket) = queue.arrive(|| wait.poll(context));
                    (polled, Some((queue, ticket)))
                }
                None => (wait.poll(context), None),
            })
        });
        let (polled, place) = arrival.await;
        let result = match polled {
            Poll::Ready(result) => Some(result),
            Poll::Pending => self.wait_on(ask, asked, before, wait).await,
        };
        if let Some(Ok(lease)) = result {
            if let (Some(latencies), Some(kind)) = (&state.latencies, self.part.kind()) {
                latencies.record(kind, asked.elapsed());
            }
            // A lease that is revoked or expires before its waiter has looked is waited for again, from the end of the
            // queue.
            let revoked = |(checked, before): (&KeyCheck, Before)| {
                checked.revocations_since(before.revocations) > 0
            };
            let came_again = asked.elapsed() >= state.setup.ttl || before.is_some_and(revoked);
            if let Some((queue, ticket)) = place
                && let Some(token) = F::token(&lease)
                && !queue.granted_unless(came_again, ticket, token.get())
            {
                self.tally.violate(Violation::FifoInversion, || {
                    format!("key {:?}: {token} was granted out of FIFO order", ask.key)
                });
            }
            // Leases of a set may have been revoked or given back before the set was complete.
            self.tally.counts.unseen += u64::from(ask.most_waits(state)) - ask.leases();
            return Waited::Granted(lease);
        }
        if let Some((queue, ticket)) = place {
            queue.gone(ticket);
        }
        self.tally.counts.unseen += u64::from(ask.most_waits(state));
        match result {
            Some(Err(error)) if error != AcquireError::TimedOut => Waited::Refused(error),
            _ => {
                self.tally.counts.cancelled += 1;
                if let Some(owner) = ask.owner {
                    state.waiters.gone(owner);
                }
                Waited::GivenUp
            }
        }
    }

    /// The rest of a wait that has its place in the queue.
    async fn wait_on<F: Waitable>(
        &mut self,
        ask: Ask<'_>,
        asked: Instant,
        before: Option<(&KeyCheck, Before)>,
        wait: Wait<F>,
    ) -> Option<F::Output> {
        let state = self.state;
        let timeout = self.timeout();
        if timeout == Some(Duration::ZERO) {
            for _ in 0..self.rng.random_range(0..MAX_SPINS) {
                std::hint::spin_loop();
            }
            return None;
        }
        let blocks = self.host == Host::Thread && self.rng.random();
        let counter = Arc::clone(wait.counter());
        let registration = state.waiters.register(Waiter {
            key: ask.key.map(|key| state.history(key).key),
            owner: ask.owner,
            cancel_at: timeout.map(|timeout| Instant::now() + timeout),
            cancellable: !blocks && self.rng.random(),
            counter: Arc::clone(&counter),
        });
        let result = if blocks {
            // From here on the manager wakes the library's own waker.
            let result = wait
                .into_future()
                .wait_at_most(timeout.unwrap_or(2 * state.stuck()));
            if timeout.is_none() && matches!(result, Err(AcquireError::TimedOut)) {
                self.tally.violate(Violation::LostWakeup, || {
                    format!("blocked indefinitely: key {:?}", ask.key)
                });
            }
            Some(result)
        } else {
            let result = wait.end().await;
            if let Some(Ok(_)) = result {
                let revoked = before.map_or(0, |(checked, before)| {
                    u32::try_from(checked.revocations_since(before.revocations)).unwrap_or(u32::MAX)
                });
                let again = ask.most_again(state, asked).saturating_add(revoked);
                counter.granted(ask.most_waits(state).saturating_add(again));
            }
            result
        };
        drop(registration);
        result
    }

    /// The time after which it gives up. `None` if it waits to the end, as every worker does in a lull.
    fn timeout(&mut self) -> Option<Duration> {
        if self.state.is_quiet() {
            return None;
        }
        match self.rng.random_range(0..16) {
            0 => Some(Duration::ZERO),
            1 | 2 => Some(
                self.rng
                    .random_range(Duration::from_nanos(1)..Duration::from_micros(200)),
            ),
            3..=6 => Some(
                self.rng
                    .random_range(Duration::from_nanos(1)..self.state.setup.ttl),
            ),
            _ => None,
        }
    }
}
