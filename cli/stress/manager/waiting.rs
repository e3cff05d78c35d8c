//! A worker's part of a run: its keys, and its waits for them, which it often gives up (I7).

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::seq::IndexedRandom;
use tenure::{AcquireError, Loss, Lost, OwnerId};

use super::latencies::{KINDS, Kind};
use super::subject::Subject;
use super::wait::{Wait, Waitable};
use super::waiters::Waiter;
use crate::stress::args::{Args, MIXED_PARTS, Scenario};
use crate::stress::checker::{CheckedKey, Request};
use crate::stress::tally::{Count, Violation};
use crate::stress::worker::hosts::Host;
use crate::stress::worker::{Pace, Worker};

/// The longest time that a holder works, unless it pauses.
pub(super) const MAX_WORK: Duration = Duration::from_micros(1500);
/// The average time between two acquisitions, by all workers together.
const REST: Duration = Duration::from_micros(100);
/// A lease is revoked after one acquisition in so many, or one slice of them.
const REVOKE_EVERY: u32 = 40;
/// Half of the acquisitions go to so small a part of the keys, so that there are queues however
/// many there are.
const HOT_PART: usize = 8;
/// The most turns of a loop before a worker gives up a wait that it is to give up at once.
const MAX_SPINS: u32 = 20_000;

/// The kind of an acquisition that may have to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// One key in the order of arrival, for an owner of its own.
    Sole,
    /// The same for an owner that may have other leases.
    InOrder,
    /// One key, ahead of other waiters.
    Ahead,
    /// Several keys at once, for an owner of its own.
    Set,
}

#[derive(Debug)]
pub(super) struct Part {
    pub(super) subject: &'static Subject,
    /// The kind of its acquisitions, under which a soak reports them. Transactions have none.
    pub(super) kind: Option<Kind>,
    keys: &'static [CheckedKey],
}

impl Part {
    /// The part of the worker with that number.
    pub(super) fn new(args: &Args, subject: &'static Subject, number: u32) -> Self {
        let mut keys = subject.keys;
        let kind = match args.scenario() {
            None => Some(Kind::TryAcquire),
            Some(Scenario::Exclusive) => Some(Kind::Exclusive),
            Some(Scenario::Shared) => Some(Kind::Shared),
            Some(Scenario::Semaphore) => Some(Kind::Semaphore),
            Some(Scenario::Sessions) => Some(Kind::Sessions),
            Some(Scenario::Multi) => Some(Kind::Multi),
            Some(Scenario::Transactions) => None,
            Some(Scenario::Mixed) => {
                let part = (number % MIXED_PARTS) as usize;
                let parts = MIXED_PARTS as usize;
                keys = &keys[keys.len() * part / parts..keys.len() * (part + 1) / parts];
                Some(KINDS[Kind::Exclusive as usize + part].0)
            }
        };
        Self {
            subject,
            kind,
            keys,
        }
    }

    /// The pace of a worker that waits.
    pub(super) fn pace(&self) -> Pace {
        Pace {
            rest: REST * self.subject.workers,
            crash: 1.0 / 48.0,
            pause: 1.0 / 32.0,
            work: 1.0 / 3.0,
            work_time: MAX_WORK,
            ..Pace::default()
        }
    }

    /// One of its keys.
    pub(super) fn pick(&self, worker: &mut Worker) -> &'static CheckedKey {
        let part = if worker.rng.random() { HOT_PART } else { 1 };
        &self.keys[worker.rng.random_range(0..(self.keys.len() / part).max(1))]
    }

    /// Up to four of its keys, each once, in any order.
    pub(super) fn pick_several(&self, worker: &mut Worker) -> Vec<&'static CheckedKey> {
        let number = worker.rng.random_range(1..=4);
        self.keys.sample(&mut worker.rng, number).collect()
    }

    /// Now and then revokes the leases of one of its keys.
    pub(super) fn disturb(&self, worker: &mut Worker) {
        if worker.rng.random_ratio(1, REVOKE_EVERY) {
            self.subject.revoke(self.pick(worker), &mut worker.tally);
        }
    }

    /// Waits for an acquisition, which has a request for each key. The error is `TimedOut` if the
    /// worker has given up.
    pub(super) async fn wait<F: Waitable>(
        &self,
        requests: &[Request],
        turn: Turn,
        future: F,
        worker: &mut Worker,
    ) -> F::Output {
        let subject = self.subject;
        let key = requests[0].key;
        let begun = Instant::now();
        let owner = matches!(turn, Turn::Sole | Turn::Set).then_some(requests[0].owner);
        let mut wait = Wait::new(future, &subject.waiters.wakes);
        let counter = Arc::clone(wait.counter());
        let has_ticket = matches!(turn, Turn::Sole | Turn::InOrder) && worker.rng.random();
        let queue = has_ticket.then(|| &subject.queues[key.number as usize]);
        let arrival = poll_fn(|context| {
            Poll::Ready(match queue {
                Some(queue) => {
                    let (polled, ticket) = queue.arrive(|| wait.poll(context));
                    (polled, Some((queue, ticket)))
                }
                None => (wait.poll(context), None),
            })
        });
        let (polled, ticket) = arrival.await;
        let (answer, is_counted) = match polled {
            Poll::Ready(answer) => (answer, false),
            Poll::Pending => {
                let key = (turn != Turn::Set).then_some(key);
                self.wait_in_queue(key, owner, wait, worker).await
            }
        };
        // A lease may be over before its waiter has polled: once in a TTL, or when it is revoked.
        // The waiter then comes again, at the end of the queue.
        let revocations: u64 = requests.iter().map(Request::interruptions).sum();
        let ttls = (begun.elapsed().as_nanos() / subject.control.ttl.as_nanos()) as u64;
        // A TTL may be shorter in real time, if the clock of the manager lags.
        let ttls = ttls.max(requests[0].lifetime.left().is_zero().into());
        let keys = requests.len() as u64;
        let tally = &mut worker.tally;
        tally[Count::Unseen] += keys * (revocations + ttls + u64::from(answer.is_err()));
        if let Some((queue, ticket)) = ticket {
            match answer.as_ref().ok().and_then(F::token) {
                Some(token) if revocations + ttls == 0 => {
                    if !queue.granted(ticket, token.get()) {
                        tally.violate(Violation::FifoInversion, format!("{key}: granted {token}"));
                    }
                }
                _ => queue.gone(ticket),
            }
        }
        if answer.is_ok() && is_counted {
            // The manager also asks a waiter for a set three times in a TTL whether it is still
            // there.
            let in_a_ttl = if turn == Turn::Set { 4 } else { 1 };
            let most = keys * (1 + revocations) + in_a_ttl * (1 + ttls);
            counter.granted(u32::try_from(most).unwrap_or(u32::MAX));
        }
        if let (Ok(_), Some(kind)) = (&answer, self.kind) {
            subject.latencies.record(kind, begun.elapsed());
        }
        if let Err(AcquireError::TimedOut) = answer {
            tally[Count::Cancelled] += 1;
            subject.waiters.gone.lock().extend(owner);
        }
        answer
    }

    /// The rest of a wait whose first poll was pending. Also returns whether its counter has had
    /// all wakes.
    async fn wait_in_queue<F: Waitable>(
        &self,
        key: Option<&'static CheckedKey>,
        owner: Option<OwnerId>,
        wait: Wait<F>,
        worker: &mut Worker,
    ) -> (F::Output, bool) {
        let subject = self.subject;
        let timeout = timeout(worker);
        if timeout == Some(Duration::ZERO) {
            for _ in 0..worker.rng.random_range(0..MAX_SPINS) {
                std::hint::spin_loop();
            }
            return (Err(AcquireError::TimedOut), false);
        }
        let blocks = worker.host == Host::Thread && worker.rng.random();
        let _registration = subject.waiters.register(Waiter {
            key,
            owner,
            cancel_at: timeout.map(|timeout| Instant::now() + timeout),
            cancellable: !blocks && worker.rng.random(),
            counter: Arc::clone(wait.counter()),
        });
        if !blocks {
            return (
                wait.end().await.unwrap_or(Err(AcquireError::TimedOut)),
                true,
            );
        }
        // From here on the manager wakes the library's own waker.
        let longest = timeout.unwrap_or(2 * subject.stuck());
        let answer = wait.into_future().wait_at_most(longest);
        if timeout.is_none() && matches!(answer, Err(AcquireError::TimedOut)) {
            let detail = format!("blocked indefinitely: key {:?}", key.map(|key| key.number));
            worker.tally.violate(Violation::LostWakeup, detail);
        }
        (answer, false)
    }

    /// Waits for the signal that a lease of the key has ended, for so long at most.
    pub(super) async fn lost(
        &self,
        signal: Lost,
        key: &'static CheckedKey,
        timeout: Option<Duration>,
    ) -> Option<Loss> {
        let wait = Wait::new(signal, &self.subject.waiters.wakes);
        // If the key has been free for long and the signal has not come, the watchdog counts this
        // wait as forgotten.
        let _registration = self.subject.waiters.register(Waiter {
            key: Some(key),
            owner: None,
            cancel_at: timeout.map(|timeout| Instant::now() + timeout),
            cancellable: false,
            counter: Arc::clone(wait.counter()),
        });
        wait.end().await
    }
}

/// The time after which a worker gives up. `None` if it waits to the end, as every worker does in a
/// lull.
fn timeout(worker: &mut Worker) -> Option<Duration> {
    let longest = match worker.rng.random_range(0..16) {
        _ if worker.control.is_quiet() => return None,
        0 => Duration::ZERO,
        1 | 2 => Duration::from_micros(200),
        3..=6 => worker.control.ttl,
        _ => return None,
    };
    Some(worker.up_to(longest))
}
