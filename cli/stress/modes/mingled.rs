//! Everything on the same keys: all modes of a lease, with terms, upgrades and downgrades, entered again,
//! renewed by the manager, and watched for their ends.

use std::time::{Duration, Instant};

use rand::Rng;
use tenure::{Acquire, AcquireError, Lease, Loss, Lost, Mode, OwnerId, RenewError, Timestamp};

use super::single::{MAX_WORK, in_mode};
use super::worker::{Ask, Waited, WaitingWorker};
use crate::stress::key::Before;
use crate::stress::occupancy::OpenInterval;
use crate::stress::state::SharedState;
use crate::stress::tally::{Tally, Violation};
use crate::stress::waiters::Waiter;
use crate::stress::waiting::Wait;

/// The longest delay after the end of a lease during which its key is not granted again.
pub(super) const MAX_DELAY: Duration = Duration::from_millis(5);
/// The permits of a key here.
const PERMITS: u32 = 3;
/// The most things that are done with one lease.
const MOST_TURNS: u32 = 4;
/// The manager renews a lease for so many TTLs at most.
const MAX_HOLD: u32 = 3;

/// A lease that may change its mode and its token.
#[derive(Debug)]
struct Changing<'w> {
    state: &'w SharedState,
    key: u32,
    owner: OwnerId,
    lease: Lease<'w>,
    promised: Promised,
    interval: OpenInterval,
}

/// Waits for a key in any mode, and does random things with the lease if it is granted.
pub(super) async fn visit(worker: &mut WaitingWorker<'_>) {
    let Some(mut held) = Changing::acquire(worker).await else {
        return;
    };
    for _ in 0..worker.rng.random_range(0..MOST_TURNS) {
        held.confirm(&mut worker.tally);
        match worker.rng.random_range(0..6) {
            0 => held.enter_again(worker).await,
            1 | 2 => held = held.change_mode(worker).await,
            3 => {
                if held.watch(worker).await {
                    break;
                }
            }
            4 => held.renew(&mut worker.tally),
            _ => worker.sleep_up_to(MAX_WORK).await,
        }
    }
    held.confirm(&mut worker.tally);
    match worker.rng.random_range(0..32) {
        0 => held.crash(worker).await,
        1 => {
            worker.pause().await;
            held.release(worker).await;
        }
        _ => held.release(worker).await,
    }
}

/// Adds random terms to an acquisition. The second value says whether they may end the lease before its renewed
/// deadline.
fn on_terms<'m>(worker: &mut WaitingWorker<'_>, acquire: Acquire<'m>) -> (Acquire<'m>, bool) {
    let delay = worker.rng.random_range(Duration::ZERO..MAX_DELAY);
    match worker.rng.random_range(0..12) {
        0 => (acquire.lock_delay(delay), false),
        1 => (acquire.min_hold(delay), false),
        2 => (acquire.auto_renew(MAX_HOLD * worker.state.setup.ttl), true),
        _ => (acquire, false),
    }
}

/// The manager's promises about a lease.
#[derive(Clone, Copy, Debug)]
struct Promised {
    key: u32,
    /// The shared words of the key before its token was asked for.
    before: Before,
    /// The latest deadline that was named.
    until: Timestamp,
    /// Whether it ends at some time, however often it is renewed.
    capped: bool,
}

impl Promised {
    /// The promises of a lease that was asked for at `asked` for a TTL.
    fn new(
        key: u32,
        until: Timestamp,
        (before, asked): (Before, Timestamp),
        capped: bool,
        state: &SharedState,
        tally: &mut Tally,
    ) -> Self {
        let promised = Self {
            key,
            before,
            until,
            capped,
        };
        promised.long_enough(asked, state, tally);
        promised
    }

    /// Checks that the deadline is a TTL after `asked`, the time before the grant or the renewal.
    fn long_enough(&self, asked: Timestamp, state: &SharedState, tally: &mut Tally) {
        let length = self.until.saturating_duration_since(asked);
        if length < state.setup.ttl && !self.capped {
            tally.violate(Violation::EarlyExpiry, || {
                format!("key {}: was given only {length:?}", self.key)
            });
        }
    }

    /// Checks an answer that the lease is over, though its holder has not ended it: its time must have passed,
    /// or the key was revoked.
    fn kept(&self, state: &SharedState, what: &str, tally: &mut Tally) {
        let Self {
            key, before, until, ..
        } = *self;
        let left = until.saturating_duration_since(state.setup.manager.now());
        let check = &state.setup.checked[key as usize];
        if !left.is_zero() && !check.may_be_revoked(before.revocations) {
            tally.violate(Violation::EarlyExpiry, || {
                format!("key {key}: {what} with {left:?} left")
            });
        }
    }
}

impl<'w> Changing<'w> {
    async fn acquire(worker: &mut WaitingWorker<'w>) -> Option<Self> {
        let state = worker.state;
        let setup = &state.setup;
        let key = worker.pick();
        let mode = match worker.rng.random_range(0..8) {
            0..=2 => Mode::Exclusive,
            3..=5 => Mode::Shared,
            _ => Mode::Permit { of: PERMITS },
        };
        let before = setup.checked[key as usize].before();
        let owner = state.owner();
        let acquire = in_mode(setup.manager.acquire(key, owner, setup.ttl), mode);
        let (acquire, capped) = on_terms(worker, acquire);
        let asked = (before, setup.manager.now());
        let lease = worker.acquire(key, owner, acquire).await?;
        setup.granted(key, lease.token(), before, &mut worker.tally);
        let interval = state.history(key).occupancy.enter(mode, lease.token());
        let until = lease.deadline();
        let promised = Promised::new(key, until, asked, capped, state, &mut worker.tally);
        Some(Self {
            state,
            key,
            owner,
            lease,
            promised,
            interval,
        })
    }

    /// The interval of the lease reaches up to now, if it is live; it must not be over before its time.
    fn confirm(&mut self, tally: &mut Tally) {
        let begun = self.state.setup.manager.now();
        let occupancy = &self.state.history(self.key).occupancy;
        let lease = &self.lease;
        if !occupancy.confirm(&mut self.interval, || lease.is_live()) {
            self.promised.kept(self.state, "not live", tally);
            return;
        }
        let deadline = lease.deadline();
        self.promised.until = self.promised.until.max(deadline);
        // The lease is still live, so this is its current deadline, not an earlier one.
        if begun >= deadline && lease.is_live() {
            tally.violate(Violation::Resurrection, || {
                format!("key {}: live at {begun}, past {deadline}", self.key)
            });
        }
    }

    /// Renews it for a TTL: it lasts for that at least, if its terms let it.
    fn renew(&mut self, tally: &mut Tally) {
        let begun = self.state.setup.manager.now();
        match self.lease.renew(self.state.setup.ttl) {
            Ok(deadline) => {
                tally.counts.renewals += 1;
                let before = self.promised.until;
                if begun >= deadline || deadline < before {
                    tally.violate(Violation::EarlyExpiry, || {
                        let key = self.key;
                        format!("key {key}: renewed at {begun} from {before} to {deadline}")
                    });
                }
                self.promised.until = deadline;
                self.promised.long_enough(begun, self.state, tally);
            }
            Err(RenewError::Expired { .. }) => {
                self.promised.kept(self.state, "renewal refused", tally);
            }
            Err(error) => tally.unexpected(self.key, &error),
        }
    }

    /// Enters the lease once more, and leaves it.
    async fn enter_again(&self, worker: &mut WaitingWorker<'w>) {
        let setup = &self.state.setup;
        let key = self.key;
        let before = setup.checked[key as usize].before();
        let acquire = setup.manager.acquire(key, self.owner, setup.ttl);
        let entered = in_mode(acquire, self.lease.mode()).reentrant().try_now();
        match entered {
            Ok(inner) if inner.token() == self.lease.token() => {
                worker.sleep_up_to(MAX_WORK).await;
                // The outer guard still holds the lease, so none has ended.
                drop(inner);
            }
            // The first lease is over, so this is a new grant.
            Ok(fresh) => {
                worker.tally.counts.grants += 1;
                setup.granted(key, fresh.token(), before, &mut worker.tally);
                let occupancy = &self.state.history(key).occupancy;
                let mut interval = occupancy.enter(fresh.mode(), fresh.token());
                occupancy.confirm(&mut interval, || fresh.is_live());
                worker.leave(key, interval);
                end(worker, fresh);
            }
            Err(AcquireError::Held { .. } | AcquireError::Delayed { .. }) => {
                worker.tally.counts.refusals += 1;
                // The lease is live now, so it was live at the time of the refusal.
                if self.lease.is_live() {
                    worker.tally.violate(Violation::UnexpectedError, || {
                        format!("key {key}: its holder can't enter again")
                    });
                }
            }
            Err(error) => worker.tally.unexpected(key, &error),
        }
    }

    /// Makes an exclusive lease a shared one, or the other way round, or has it stay as it is.
    async fn change_mode(self, worker: &mut WaitingWorker<'w>) -> Self {
        let Self {
            state,
            key,
            owner,
            mut lease,
            mut promised,
            interval,
        } = self;
        // The interval ends at the last time at which the lease is known to have had its old mode.
        worker.leave(key, interval);
        match lease.mode() {
            Mode::Exclusive => {
                if let Err(error) = lease.downgrade()
                    && lease.is_live()
                {
                    worker.tally.unexpected(key, &error);
                }
            }
            Mode::Shared => {
                let before = state.setup.checked[key as usize].before();
                let asked = (before, state.setup.manager.now());
                let token = lease.token();
                upgrade(worker, key, &mut lease).await;
                if lease.token() != token {
                    let (until, capped) = (lease.deadline(), promised.capped);
                    promised = Promised::new(key, until, asked, capped, state, &mut worker.tally);
                }
            }
            _ => {}
        }
        let interval = state
            .history(key)
            .occupancy
            .enter(lease.mode(), lease.token());
        Self {
            state,
            key,
            owner,
            lease,
            promised,
            interval,
        }
    }

    /// Waits a while for the end of the lease. Returns whether it has come.
    async fn watch(&self, worker: &mut WaitingWorker<'w>) -> bool {
        let timeout = worker.rng.random_range(Duration::ZERO..=2 * MAX_WORK);
        let Some(loss) = lost(worker, self.lease.lost(), self.key, Some(timeout)).await else {
            return false;
        };
        self.check_loss(worker, loss);
        if self.lease.is_live() {
            worker.tally.violate(Violation::Resurrection, || {
                format!("key {}: live after it was lost", self.key)
            });
        }
        true
    }

    /// A lease that its holder has not released ends by itself, in its time, or is revoked.
    fn check_loss(&self, worker: &mut WaitingWorker<'w>, loss: Loss) {
        self.promised.kept(self.state, "lost", &mut worker.tally);
        if !matches!(loss, Loss::Expired | Loss::MaxHold | Loss::Revoked) {
            worker.tally.violate(Violation::UnexpectedError, || {
                format!("key {}: lost as {loss:?}", self.key)
            });
        }
    }

    /// Forgets the guard, and waits to be told that the lease is over.
    async fn crash(self, worker: &mut WaitingWorker<'w>) {
        worker.tally.counts.crashes += 1;
        let signal = self.lease.lost();
        if let Some(loss) = lost(worker, signal, self.key, None).await {
            self.check_loss(worker, loss);
        }
        let Self {
            key,
            lease,
            interval,
            ..
        } = self;
        worker.leave(key, interval);
        std::mem::forget(lease);
    }

    async fn release(mut self, worker: &mut WaitingWorker<'w>) {
        self.confirm(&mut worker.tally);
        let signal = worker.rng.random::<bool>().then(|| self.lease.lost());
        worker.leave(self.key, self.interval);
        let released = end(worker, self.lease);
        if !released {
            self.promised
                .kept(self.state, "release refused", &mut worker.tally);
        }
        if let Some(signal) = signal
            && signal.now().is_none()
        {
            if released {
                worker.tally.violate(Violation::LostWakeup, || {
                    format!("key {}: released, and the signal has not come", self.key)
                });
            }
            // Otherwise another thread has ended the lease first, and was stopped before it sent the signal.
            lost(worker, signal, self.key, None).await;
        }
    }
}

/// Releases a lease that was entered once. Returns false if that came too late.
fn end(worker: &mut WaitingWorker<'_>, lease: Lease<'_>) -> bool {
    let released = lease.release().is_ok();
    if released {
        worker.tally.counts.releases += 1;
    } else {
        worker.tally.counts.late_releases += 1;
    }
    released
}

/// Makes a shared lease exclusive, or gives up on it: then it may be either.
async fn upgrade<'w>(worker: &mut WaitingWorker<'w>, key: u32, lease: &mut Lease<'w>) {
    let setup = &worker.state.setup;
    let before = setup.checked[key as usize].before();
    let shared = lease.token();
    let ask = Ask {
        key: Some(key),
        // An upgrade comes before all other waiters.
        in_order: false,
        // The owner holds a lease of the key already, so a lease under its name would prove nothing.
        owner: None,
        set: &[],
    };
    let waited = worker.wait(ask, lease.upgrade(setup.ttl)).await;
    match waited {
        Waited::Granted(()) | Waited::GivenUp => {}
        Waited::Refused(AcquireError::Deadlock { .. }) => worker.tally.counts.refusals += 1,
        Waited::Refused(AcquireError::Lapsed { .. }) if !lease.is_live() => {}
        Waited::Refused(error) => worker.tally.unexpected(key, &error),
    }
    if lease.token() != shared {
        // The exclusive lease is a new one, and the shared one has ended.
        worker.tally.counts.grants += 1;
        worker.tally.counts.releases += 1;
        setup.granted(key, lease.token(), before, &mut worker.tally);
    }
    if (lease.token() != shared) != (lease.mode() == Mode::Exclusive) {
        worker.tally.violate(Violation::UnexpectedError, || {
            format!("key {key}: half upgraded: {lease:?}")
        });
    }
}

/// Waits for the signal that a lease has ended, for so long at most.
async fn lost(
    worker: &mut WaitingWorker<'_>,
    signal: Lost,
    key: u32,
    timeout: Option<Duration>,
) -> Option<Loss> {
    let state = worker.state;
    let wait = Wait::new(signal, &state.waiters.wakes);
    // If the key has been free for long and the signal has not come, the watchdog counts this wait as forgotten.
    let registration = state.waiters.register(Waiter {
        key: Some(state.history(key).key),
        owner: None,
        cancel_at: timeout.map(|timeout| Instant::now() + timeout),
        cancellable: false,
        counter: std::sync::Arc::clone(wait.counter()),
    });
    let loss = wait.end().await;
    drop(registration);
    loss
}
