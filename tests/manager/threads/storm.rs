//! Every operation at once, from all threads.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tenure::{FencingToken, Lease, LockManager, ManualClock};
use tenure_test_support::setup::{HOUR, assert_idle, manual};
use tenure_test_support::threads::on_threads;

use super::{THREADS, scaled};

const TICK: Duration = Duration::from_millis(1);

/// What a storm of operations is checked against.
struct Storm {
    manager: LockManager,
    clock: ManualClock,
    /// For each key the greatest token that was known to be granted.
    known: [AtomicU64; 8],
    granted: AtomicU64,
    released: AtomicU64,
}

/// I1, I4: a lease in force is not older than a grant that was known before the call.
#[track_caller]
fn assert_current(token: FencingToken, known: u64) {
    assert!(
        token.get() >= known,
        "I1, I4: {token} is in force, {known} was known"
    );
}

impl Storm {
    fn known(&self, key: u64) -> u64 {
        self.known[key as usize].load(Ordering::Acquire)
    }

    /// Some leases, one after the other or a crowd at once, each used in a random way.
    ///
    /// Any thread may revoke the leases of the even keys. Those of the odd keys end by their holder
    /// or by time alone.
    fn turn(&self, number: u64, draw: &mut impl FnMut(u64) -> u64) {
        let key = draw(8);
        let before = self.known(key);
        match draw(16) {
            0 => self.clock.advance(Duration::from_micros(draw(3_000))),
            1 => drop(self.manager.advance()),
            2 if key.is_multiple_of(2) => {
                if let Ok(holder) = self.manager.revoke(key) {
                    assert_current(holder.token, before);
                }
            }
            3 => {
                if let Some(holder) = self.manager.holder(key).unwrap() {
                    assert_current(holder.token, before);
                }
            }
            4 if draw(32) == 0 => {
                let now = self.manager.now();
                let known: Vec<_> = (0..8).map(|key| self.known(key)).collect();
                for holder in self.manager.iter().filter(|holder| holder.owner.0 < 1_000) {
                    assert!(holder.deadline > now, "I4: {holder:?} at {now:?}");
                    let key = (0..8_u64).find(|&key| self.manager.key(key) == holder.key);
                    let before = known[key.expect("there are no other keys") as usize];
                    assert_current(holder.token, before);
                }
            }
            5 if draw(64) == 0 => self.crowd(number),
            _ => {
                let Ok(lease) = self.manager.try_acquire(key, number, TICK * 3) else {
                    return;
                };
                self.granted.fetch_add(1, Ordering::Relaxed);
                let token = lease.token();
                assert!(token.get() > before, "I2: {token}, {before} was known");
                self.known[key as usize].fetch_max(token.get(), Ordering::AcqRel);
                self.hold(&lease, key, draw);
                let before = self.known(key);
                let ended = match draw(3) {
                    0 => lease.release(),
                    1 => self.manager.release(key, lease.detach()),
                    _ => {
                        lease.detach();
                        return;
                    }
                };
                if ended.is_ok() {
                    assert_current(token, before);
                    self.released.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    }

    /// Renews and validates a lease in various ways, until it is over or enough.
    fn hold(&self, lease: &Lease<'_>, key: u64, draw: &mut impl FnMut(u64) -> u64) {
        let (token, mut deadline) = (lease.token(), lease.deadline());
        for _ in 0..draw(4) {
            let before = self.known(key);
            let mut note = |renewed: Result<_, _>| renewed.map(|until| deadline = until).is_ok();
            let live = match draw(4) {
                0 => note(lease.renew(TICK * 4)),
                1 => note(self.manager.renew(key, token, TICK * 4)),
                2 => self.manager.validate(key, token).is_ok(),
                _ => lease.is_live(),
            };
            if live {
                assert_current(token, before);
            } else {
                let early = self.manager.now() < deadline;
                assert!(
                    key.is_multiple_of(2) || !early,
                    "I3: {lease:?} ended before {deadline:?}"
                );
                return;
            }
        }
    }

    /// Enough leases at once for the table to grow, and then to shrink.
    fn crowd(&self, number: u64) {
        const CROWD: u64 = 900;
        let acquire = |key| self.manager.try_acquire(key, 1_000 + number, HOUR);
        let keys = (1_000 * (number + 1)..).take(CROWD as usize);
        let leases: Vec<_> = keys.map(|key| acquire(key).expect("it is free")).collect();
        assert!(leases.iter().all(Lease::is_live), "I3");
        self.granted.fetch_add(CROWD, Ordering::Relaxed);
        self.released.fetch_add(CROWD, Ordering::Relaxed);
    }
}

/// I1 to I5 and I9 in a storm of every operation, with expiry, revocation, growth and shrinking,
/// and with clocks and wheels turned by all threads: in the end each grant has ended exactly once.
#[test]
fn in_a_storm_of_all_operations_every_grant_ends_once() {
    let (manager, clock) = manual();
    let storm = Storm {
        manager,
        clock,
        known: Default::default(),
        granted: AtomicU64::new(0),
        released: AtomicU64::new(0),
    };
    on_threads(0..THREADS, |number| {
        let mut random = fastrand::Rng::with_seed(number);
        let mut draw = |below| random.u64(..below);
        for _ in 0..scaled(400_000) {
            storm.turn(number, &mut draw);
        }
    });
    storm.clock.advance(TICK * 10);
    storm.manager.advance();
    let stats = storm.manager.stats();
    assert!(
        stats.expired > 0 && stats.revoked > 0,
        "nothing is shown: {stats:?}"
    );
    assert_idle(&storm.manager);
    let ended = storm.released.into_inner() + stats.revoked + stats.expired;
    assert_eq!(ended, storm.granted.into_inner());
}
