//! One lease at a time: tried or waited for, in any mode, used by its guard or by its token.
//!
//! The *mingled* part of a mixed run has all modes on the same keys. Its leases have lease options,
//! and are upgraded, downgraded, entered again, and watched for their ends.

use std::thread;
use std::time::Duration;

use rand::RngExt;
use tenure::{AcquireError, Lease, Loss, Mode, OwnerId};

use super::latencies::Kind;
use super::waiting::{MAX_WORK, Part, Turn};
use crate::stress::args::{self, Args};
use crate::stress::checker::{self, Answer, Claim, Lifetime, Request};
use crate::stress::tally::{Count, Tally, Violation};
use crate::stress::worker::{Holder, Pace, Way, Worker};

/// The longest lock-delay or minimum hold.
pub(super) const MAX_DELAY: Duration = Duration::from_millis(5);
/// The manager renews a lease for so many TTLs at most.
const MAX_HOLD: u32 = 3;
/// The most holders that a worker parks, if it never waits.
const MAX_PARKED: usize = 4096;

#[derive(Debug)]
pub(super) struct Leases {
    part: Part,
    kind: Kind,
    pace: Pace,
}

#[derive(Debug)]
pub(super) struct Guard {
    /// `None` once it is detached or forgotten: then all calls go by token.
    lease: Option<Lease<'static>>,
    /// The least that a renewal adds. Zero under a `max_hold`, which may end the lease sooner.
    sure_ttl: Duration,
}

impl Leases {
    pub(super) fn new(args: &Args, part: Part, kind: Kind) -> Self {
        let pace = match kind {
            Kind::TryAcquire => pace_without_waits(args),
            _ => part.pace(),
        };
        Self { part, kind, pace }
    }

    /// Tries a key, as fast as it can.
    fn try_acquire(&self, worker: &mut Worker) -> Option<Holder<Guard>> {
        let subject = self.part.subject;
        let ttl = worker.control.ttl;
        if let Some(long_leases) = &subject.long_leases
            && worker.rng.random()
        {
            long_leases.visit(subject.keys.len() as u32, worker);
            return None;
        }
        let key = &subject.keys[worker.rng.random_range(0..subject.keys.len())];
        let owner = OwnerId(worker.index.into());
        let request = key.request(owner, Mode::Exclusive, subject.lifetime());
        let tally = &mut worker.tally;
        let answer = tally.timed(|| subject.manager.try_acquire(key.number, owner, ttl));
        self.holder(request, answer, ttl, tally)
    }

    /// Asks for a key under an owner of its own, and mostly waits for its turn.
    async fn wait(&self, worker: &mut Worker) -> Option<Holder<Guard>> {
        let subject = self.part.subject;
        let ttl = worker.control.ttl;
        let key = self.part.pick(worker);
        let owner = subject.owner();
        let of = 2 + key.number % 4;
        let mode = match (self.kind, worker.rng.random_range(0..8)) {
            (Kind::Shared, 0..6) | (Kind::Mingled, 0..3) => Mode::Shared,
            (Kind::Semaphore, _) | (Kind::Mingled, 3..5) => Mode::Permit { of },
            _ => Mode::Exclusive,
        };
        let delay = worker.up_to(MAX_DELAY);
        let option = (self.kind == Kind::Mingled).then(|| worker.rng.random_range(0..12));
        let sure_ttl = if option == Some(0) {
            Duration::ZERO
        } else {
            ttl
        };
        let request = key.request(owner, mode, Lifetime::from_now(subject, sure_ttl));
        let acquire = subject.manager.acquire(key.number, owner, ttl).mode(mode);
        let acquire = match option {
            Some(0) => acquire.auto_renew(MAX_HOLD * ttl),
            Some(1) => acquire.lock_delay(delay),
            Some(2) => acquire.min_hold(delay),
            _ => acquire,
        };
        let answer = if worker.rng.random_ratio(1, 8) {
            worker.tally.timed(|| acquire.try_now())
        } else {
            match self
                .part
                .wait(&[request], Turn::Sole, acquire, worker)
                .await
            {
                Err(AcquireError::TimedOut) => return None,
                answer => answer,
            }
        };
        self.holder(request, answer, sure_ttl, &mut worker.tally)
    }

    /// Checks and counts the answer to a request.
    fn holder(
        &self,
        request: Request,
        answer: Result<Lease<'static>, AcquireError>,
        sure_ttl: Duration,
        tally: &mut Tally,
    ) -> Option<Holder<Guard>> {
        match answer {
            Ok(lease) => {
                let claim = self.granted(request, &lease, tally);
                let lease = Some(lease);
                return Some(Holder::new(Guard { lease, sure_ttl }, vec![claim]));
            }
            Err(AcquireError::Held { token, .. }) if self.kind == Kind::TryAcquire => {
                tally[Count::Refusals] += 1;
                checker::check_holder(request.key, token, request.highest, tally);
            }
            Err(AcquireError::Held { .. } | AcquireError::Delayed { .. })
                if self.kind != Kind::TryAcquire =>
            {
                tally[Count::Refusals] += 1;
            }
            Err(error) => tally.unexpected(request.key, error),
        }
        None
    }

    fn granted(&self, request: Request, lease: &Lease<'_>, tally: &mut Tally) -> Claim {
        tally[Count::Grants] += 1;
        let mut claim = request.granted(lease.token(), tally);
        // Automatic renewals and further holds move the deadline of a mingled lease.
        claim.set_deadline(lease.deadline(), self.kind != Kind::Mingled, tally);
        claim
    }

    /// Does a few random things with a mingled lease.
    async fn vary(&mut self, holder: &mut Holder<Guard>, worker: &mut Worker) {
        for _ in 0..worker.rng.random_range(0..4) {
            self.confirm(holder, worker);
            let (Some(lease), claim) = (&mut holder.guard.lease, &mut holder.claims[0]) else {
                return;
            };
            let sure_ttl = holder.guard.sure_ttl;
            match (worker.rng.random_range(0..6), claim.request.mode) {
                (0, _) => self.enter_again(lease, claim, worker).await,
                (1 | 2, Mode::Shared) => self.upgrade(lease, claim, sure_ttl, worker).await,
                (1 | 2, Mode::Exclusive) => {
                    claim.suspend(&mut worker.tally);
                    if let Err(error) = lease.downgrade()
                        && lease.is_live()
                    {
                        worker.tally.unexpected(&claim, error);
                    }
                    claim.resume(lease.mode());
                }
                (3, _) => {
                    let timeout = worker.up_to(2 * MAX_WORK);
                    self.watch(lease, claim, Some(timeout), worker).await;
                }
                (4, _) => self.renew(holder, worker),
                _ => worker.sleep_up_to(MAX_WORK).await,
            }
        }
    }

    /// Enters the lease once more, and leaves it.
    async fn enter_again(&self, lease: &Lease<'static>, claim: &Claim, worker: &mut Worker) {
        let subject = self.part.subject;
        let Request { key, owner, .. } = claim.request;
        let request = key.request(owner, lease.mode(), subject.lifetime());
        let tally = &mut worker.tally;
        let acquire = subject
            .manager
            .acquire(key.number, owner, worker.control.ttl);
        match acquire.mode(request.mode).reentrant().try_now() {
            // The outer guard still holds the lease after the drop of this one.
            Ok(inner) if inner.token() == claim.token => worker.sleep_up_to(MAX_WORK).await,
            // The first lease is over, so this is a new grant.
            Ok(fresh) => {
                let mut claim = self.granted(request, &fresh, tally);
                claim.confirm(tally, |_| fresh.is_live().into());
                claim.release(tally, |_| fresh.release().into());
            }
            // A lease that is live now was live at the time of the refusal.
            Err(AcquireError::Held { .. } | AcquireError::Delayed { .. }) if !lease.is_live() => {
                tally[Count::Refusals] += 1;
            }
            Err(error) => tally.unexpected(format!("{claim}, entered again"), error),
        }
    }

    /// Makes a shared lease exclusive, or gives up on it: then it may be either.
    async fn upgrade(
        &self,
        lease: &mut Lease<'static>,
        claim: &mut Claim,
        sure_ttl: Duration,
        worker: &mut Worker,
    ) {
        claim.suspend(&mut worker.tally);
        let Request { key, owner, .. } = claim.request;
        let part = &self.part;
        let lifetime = Lifetime::from_now(self.part.subject, sure_ttl);
        let request = key.request(owner, Mode::Exclusive, lifetime);
        let upgrade = lease.upgrade(worker.control.ttl);
        let answer = part.wait(&[request], Turn::Ahead, upgrade, worker).await;
        let tally = &mut worker.tally;
        match answer {
            Ok(()) | Err(AcquireError::TimedOut) => {}
            Err(AcquireError::Deadlock { .. }) => tally[Count::Refusals] += 1,
            Err(AcquireError::Lapsed { .. }) if !lease.is_live() => {}
            Err(error) => tally.unexpected(&claim, error),
        }
        let is_upgraded = lease.token() != claim.token;
        if is_upgraded != (lease.mode() == Mode::Exclusive) {
            tally.unexpected(&claim, format!("half upgraded: {lease:?}"));
        }
        if is_upgraded {
            // The exclusive lease is a new one, and the shared one has ended.
            tally[Count::Releases] += 1;
            *claim = self.granted(request, lease, tally);
        } else {
            claim.resume(Mode::Shared);
        }
    }

    /// Waits for the end of a lease that its holder has not released. It ends in its time, or is
    /// revoked.
    async fn watch(
        &self,
        lease: &Lease<'static>,
        claim: &mut Claim,
        timeout: Option<Duration>,
        worker: &mut Worker,
    ) {
        let key = claim.request.key;
        let tally = &mut worker.tally;
        if let Some(loss) = self.part.lost(lease.lost(), key, timeout).await {
            claim.lost("signalled", tally);
            if lease.is_live() {
                claim.violate(Violation::Resurrection, "live after its loss", tally);
            }
            if !matches!(loss, Loss::Expired | Loss::MaxHold | Loss::Revoked) {
                tally.unexpected(&claim, format!("lost as {loss:?}"));
            }
        }
    }
}

impl Way for Leases {
    type Guard = Guard;

    fn pace(&self) -> Pace {
        self.pace
    }

    async fn acquire(&mut self, worker: &mut Worker) -> Option<Holder<Guard>> {
        let mut holder = match self.kind {
            Kind::TryAcquire => self.try_acquire(worker)?,
            _ => self.wait(worker).await?,
        };
        if self.kind == Kind::Mingled {
            self.vary(&mut holder, worker).await;
        } else if worker.rng.random_ratio(1, 6) {
            holder.guard.lease.take().map(Lease::detach);
        }
        Some(holder)
    }

    fn confirm(&mut self, holder: &mut Holder<Guard>, worker: &mut Worker) -> bool {
        let manager = &self.part.subject.manager;
        holder.claims[0].confirm(&mut worker.tally, |claim| match &holder.guard.lease {
            Some(lease) if self.kind == Kind::Mingled && lease.is_live() => {
                // If the lease is live afterwards, this is its current deadline and not an earlier
                // one.
                let deadline = lease.deadline();
                Answer::Live(lease.is_live().then_some(deadline))
            }
            Some(lease) => lease.is_live().into(),
            None => claim.validated(manager.validate(claim.key(), claim.token)),
        })
    }

    fn renew(&mut self, holder: &mut Holder<Guard>, worker: &mut Worker) {
        let subject = self.part.subject;
        let ttl = worker.control.ttl;
        let claim = &mut holder.claims[0];
        let tally = &mut worker.tally;
        let renewal = Lifetime::from_now(subject, holder.guard.sure_ttl);
        let answer = match &holder.guard.lease {
            Some(lease) => lease.renew(ttl),
            None => subject.manager.renew(claim.key(), claim.token, ttl),
        };
        tally[Count::Renewals] += u64::from(claim.renewed(renewal, &answer.into(), tally));
    }

    async fn release(&mut self, mut holder: Holder<Guard>, worker: &mut Worker) {
        let lease = holder.guard.lease;
        let claim = &mut holder.claims[0];
        let manager = &self.part.subject.manager;
        let is_watched = self.kind == Kind::Mingled && worker.rng.random();
        let signal = lease.as_ref().filter(|_| is_watched).map(Lease::lost);
        let is_released = claim.release(&mut worker.tally, |claim| match lease {
            Some(lease) => lease.release().into(),
            None => manager.release(claim.key(), claim.token).into(),
        });
        if let Some(signal) = signal.filter(|signal| signal.now().is_none()) {
            if is_released {
                let detail = format!("{claim}: released, and the signal has not come");
                worker.tally.violate(Violation::LostWakeup, detail);
            }
            // Otherwise another thread has ended the lease first, and was stopped before it sent
            // the signal.
            self.part.lost(signal, claim.request.key, None).await;
        }
    }

    async fn abandon(&mut self, holder: &mut Holder<Guard>, worker: &mut Worker) {
        if let Some(lease) = holder.guard.lease.take() {
            if self.kind == Kind::Mingled {
                self.watch(&lease, &mut holder.claims[0], None, worker)
                    .await;
            }
            std::mem::forget(lease);
        }
    }

    fn disturb(&mut self, worker: &mut Worker) {
        self.part.disturb(worker);
    }
}

/// The pace of workers that never wait.
fn pace_without_waits(args: &Args) -> Pace {
    let slice = Duration::from_micros(500);
    let in_memory = args.resource == args::Kind::Memory;
    // All workers together take at most 60 % of the cores.
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let share = (0.6 * f64::from(cores as u32) / f64::from(args.threads)).min(0.9);
    Pace {
        slice,
        // One call to a database takes as long as many in memory.
        batch: if in_memory { 16 } else { 1 },
        rest: slice.mul_f64((1.0 - share) / share),
        // About half of the keys stay free.
        capacity: ((args.checked_keys() / (2 * args.threads)) as usize).clamp(1, MAX_PARKED),
        crash: 2.0 / 256.0,
        pause: 4.0 / 256.0,
        ..Pace::default()
    }
}
