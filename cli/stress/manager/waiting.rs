//! A worker's part of a run: its keys, and its waits for them, which it often gives up (I7).

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use rand::Rng;
use rand::seq::index;
use tenure::{AcquireError, Loss, Lost, OwnerId};

use super::latencies::Kind;
use super::subject::Subject;
use super::wait::{Wait, Waitable};
use super::waiters::Waiter;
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
/// Half of the acquisitions go to so small a part of the keys, so that there are queues however many there are.
const HOT_PART: u32 = 8;
/// The most turns of a loop before a worker gives up a wait that it is to give up at once.
const MAX_SPINS: u32 = 20_000;

/// The order in which an acquisition is granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// One key, in the order of arrival.
    InOrder,
    /// One key, ahead of other waiters.
    Ahead,
    /// Several keys at once.
    Set,
}

/// An acquisition that may have to wait.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ask<'a> {
    /// One for each key.
    pub(super) requests: &'a [Request],
    pub(super) turn: Turn,
    /// The owner, if only this acquisition has it.
    pub(super) owner: Option<OwnerId>,
}

impl<'a> Ask<'a> {
    /// One key, for an owner that may have other leases.
    pub(super) fn one(request: &'a Request, turn: Turn) -> Self {
        let requests = std::slice::from_ref(request);
        Self {
            requests,
            turn,
            owner: None,
        }
    }

    fn key(&self) -> Option<&'static CheckedKey> {
        (self.turn != Turn::Set).then(|| self.requests[0].key)
    }

    fn revocations(&self) -> u64 {
        self.requests.iter().map(Request::interruptions).sum()
    }

    /// The most leases that it may have been granted until now. A set begins anew whenever one of its leases is revoked.
    fn most_grants(&self) -> u64 {
        match self.turn {
            Turn::Set => self.requests.len() as u64 * (1 + self.revocations()),
            _ => 1,
        }
    }

    /// The most wakes in so many begun TTLs. A lease may be over before its waiter has polled: once in a TTL, or when it is
    /// revoked. And the manager asks a waiter for a set three times in a TTL whether it is still there.
    fn most_wakes(&self, ttls: u64) -> u64 {
        match self.turn {
            Turn::Set => self.most_grants() + 4 * ttls,
            _ => 1 + ttls + self.revocations(),
        }
    }
}

#[derive(Debug)]
pub(super) struct Part {
    pub(super) subject: &'static Subject,
    /// The kind under which a soak reports its waits.
    pub(super) kind: Option<Kind>,
    pub(super) keys: Range<u32>,
}

impl Part {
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
        let Range { start, end } = self.keys;
        let hot = start + ((end - start) / HOT_PART).max(1);
        let end = if worker.rng.random() { hot } else { end };
        &self.subject.keys[worker.rng.random_range(start..end) as usize]
    }

    /// Some of its keys, each once, in any order.
    pub(super) fn pick_several(
        &self,
        most: usize,
        worker: &mut Worker,
    ) -> Vec<&'static CheckedKey> {
        let keys = &self.subject.keys[self.keys.start as usize..self.keys.end as usize];
        let number = worker.rng.random_range(1..=most.min(keys.len()));
        let picked = index::sample(&mut worker.rng, keys.len(), number);
        picked.into_iter().map(|index| &keys[index]).collect()
    }

    /// Now and then revokes the leases of one of its keys.
    pub(super) fn disturb(&self, worker: &mut Worker) {
        if worker.rng.random_ratio(1, REVOKE_EVERY) {
            self.subject.revoke(self.pick(worker), &mut worker.tally);
        }
    }

    /// Waits for the acquisition. The error is `TimedOut` if the worker has given up.
    pub(super) async fn wait<F: Waitable>(
        &self,
        ask: Ask<'_>,
        future: F,
        worker: &mut Worker,
    ) -> F::Output {
        let (subject, begun) = (self.subject, Instant::now());
        let mut wait = Wait::new(future, &subject.waiters.wakes);
        let queue = (ask.turn == Turn::InOrder && worker.rng.random())
            .then(|| &subject.queues[ask.requests[0].key.number as usize]);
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
        let answer = match polled {
            Poll::Ready(answer) => answer,
            Poll::Pending => self.wait_in_queue(ask, begun, wait, worker).await,
        };
        let tally = &mut worker.tally;
        if let Some((queue, ticket)) = ticket {
            // A lease that is revoked or expires before its waiter has polled is waited for again, from the end of the
            // queue.
            let came_again = begun.elapsed() >= subject.control.ttl || ask.revocations() > 0;
            match answer.as_ref().ok().and_then(F::token) {
                Some(token) if !came_again => {
                    if !queue.granted(ticket, token.get()) {
                        let detail =
                            format!("{}: {token} was granted out of order", ask.requests[0].key);
                        tally.violate(Violation::FifoInversion, detail);
                    }
                }
                _ => queue.gone(ticket),
            }
        }
        let seen = if answer.is_ok() {
            ask.requests.len() as u64
        } else {
            0
        };
        tally[Count::Unseen] += ask.most_grants() - seen;
        if let (Ok(_), Some(kind)) = (&answer, self.kind) {
            subject.latencies.record(kind, begun.elapsed());
        }
        if let Err(AcquireError::TimedOut) = answer {
            tally[Count::Cancelled] += 1;
            subject.waiters.gone.lock().extend(ask.owner);
        }
        answer
    }

    /// The rest of a wait whose first poll was pending.
    async fn wait_in_queue<F: Waitable>(
        &self,
        ask: Ask<'_>,
        begun: Instant,
        wait: Wait<F>,
        worker: &mut Worker,
    ) -> F::Output {
        let (subject, timeout) = (self.subject, timeout(worker));
        if timeout == Some(Duration::ZERO) {
            for _ in 0..worker.rng.random_range(0..MAX_SPINS) {
                std::hint::spin_loop();
            }
            return Err(AcquireError::TimedOut);
        }
        let blocks = worker.host == Host::Thread && worker.rng.random();
        let counter = Arc::clone(wait.counter());
        let _registration = subject.waiters.register(Waiter {
            key: ask.key(),
            owner: ask.owner,
            cancel_at: timeout.map(|timeout| Instant::now() + timeout),
            cancellable: !blocks && worker.rng.random(),
            counter: Arc::clone(&counter),
        });
        if blocks {
            // From here on the manager wakes the library's own waker.
            let answer = wait
                .into_future()
                .wait_at_most(timeout.unwrap_or(2 * subject.stuck()));
            if timeout.is_none() && matches!(answer, Err(AcquireError::TimedOut)) {
                let detail = format!("{}: blocked indefinitely", ask.requests[0].key);
                worker.tally.violate(Violation::LostWakeup, detail);
            }
            return answer;
        }
        let answer = wait.end().await.unwrap_or(Err(AcquireError::TimedOut));
        if answer.is_ok() {
            let ttls = 1 + begun.elapsed().as_nanos() / subject.control.ttl.as_nanos();
            counter.granted(u32::try_from(ask.most_wakes(ttls as u64)).unwrap_or(u32::MAX));
        }
        answer
    }

    /// Waits for the signal that a lease of the key has ended, for so long at most.
    pub(super) async fn lost(
        &self,
        signal: Lost,
        key: &'static CheckedKey,
        timeout: Option<Duration>,
    ) -> Option<Loss> {
        let wait = Wait::new(signal, &self.subject.waiters.wakes);
        // If the key has been free for long and the signal has not come, the watchdog counts this wait as forgotten.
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

/// The time after which a worker gives up. `None` if it waits to the end, as every worker does in a lull.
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
