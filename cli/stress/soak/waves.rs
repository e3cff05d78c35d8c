//! Waves of plain leases: thousands at once, and then none, for as long as the soak lasts.
//!
//! Half of the keys of a wave are new, and never come back after the next wave. The others were in
//! the last wave, and have been idle while the table shrank and grew again. Their tokens must still
//! rise. No other thread asks for these keys, so every grant must succeed. Each wave is a thread of
//! its own, as in a program that starts one for each request.

use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tenure::{Lease, Mode, Timestamp};

use crate::stress::checker::{self, CheckedKey, Claim, Lifetime};
use crate::stress::manager::latencies::Kind;
use crate::stress::manager::subject::Subject;
use crate::stress::tally::{Count, Tally};

/// Leases of a wave: the table grows to sixteen times its least size.
const WAVE: u32 = 4096;
/// Leases that are granted or ended in one go, before a rest.
const AT_ONCE: usize = 64;
const REST: Duration = Duration::from_millis(1);
/// The TTLs of the leases. Half of the leases are left to expire.
const TTL: std::ops::Range<Duration> = Duration::from_millis(300)..Duration::from_secs(1);
/// The time between two waves, in which the table shrinks.
const BETWEEN_WAVES: Duration = Duration::from_millis(500);
/// The first key of the waves. The keys of the workers are below.
const FIRST_KEY: u64 = 1 << 32;

/// Makes waves until the run is over.
pub(super) fn run(subject: &'static Subject) -> Tally {
    let slots = checker::keys("slot of a wave", WAVE, vec![]);
    let mut waves = Waves {
        subject,
        number: 0,
        rng: SmallRng::seed_from_u64(subject.control.seed.rotate_left(32)),
        tally: Tally::new(),
    };
    // Allocated once. Otherwise the allocator's arena of each new thread would keep a copy, and
    // memory would grow.
    let mut held = Vec::with_capacity(slots.len());
    while !subject.control.is_stopping() {
        let ending = thread::scope(|scope| scope.spawn(|| waves.wave(slots, &mut held)).join());
        if let Err(panic) = ending {
            waves.tally.merge(Err(panic));
            break;
        }
        waves.number += 1;
        thread::sleep(BETWEEN_WAVES);
    }
    waves.tally
}

/// A lease with its key.
type Held = (u64, Lease<'static>, Claim);

struct Waves {
    subject: &'static Subject,
    /// The number of this wave.
    number: u64,
    rng: SmallRng,
    tally: Tally,
}

impl Waves {
    fn wave(&mut self, slots: &'static [CheckedKey], held: &mut Vec<Held>) {
        for batch in slots.chunks(AT_ONCE) {
            thread::sleep(REST);
            held.extend(batch.iter().filter_map(|slot| self.acquire(slot)));
        }
        let mut last = Timestamp::ZERO;
        for (index, (key, lease, mut claim)) in held.drain(..).enumerate() {
            if index % AT_ONCE == 0 {
                thread::sleep(REST);
            }
            let subject = self.subject;
            let tally = &mut self.tally;
            match self.rng.random_range(0..4) {
                0 => {
                    let release = || lease.release();
                    claim.release(tally, |_| timed(subject, Kind::Release, release).into());
                }
                1 => {
                    let token = lease.detach();
                    let release = || subject.manager.release(key, token);
                    claim.release(tally, |_| timed(subject, Kind::Release, release).into());
                }
                2 => {
                    let ttl = self.rng.random_range(TTL);
                    let renewal = Lifetime::from_now(subject, ttl);
                    let answer = timed(subject, Kind::Renew, || lease.renew(ttl));
                    tally[Count::Renewals] +=
                        u64::from(claim.renewed(renewal, &answer.into(), tally));
                    lease.detach();
                }
                _ => drop(lease.detach()),
            }
            claim.abandon(tally);
            last = last.max(claim.request.lifetime.end().unwrap_or_default());
        }
        // All leases must be over when the next wave comes.
        while self.subject.manager.now() < last {
            thread::sleep(REST);
        }
    }

    /// Acquires the key of a slot. The even and the odd slots take turns to get a new one.
    fn acquire(&mut self, slot: &'static CheckedKey) -> Option<Held> {
        let age = self.number + u64::from(slot.number % 2);
        if age.is_multiple_of(2) {
            slot.set_highest(0);
        }
        let key = FIRST_KEY + age / 2 * u64::from(WAVE) + u64::from(slot.number);
        let subject = self.subject;
        let ttl = self.rng.random_range(TTL);
        let request = slot.request(
            subject.owner(),
            Mode::Exclusive,
            Lifetime::from_now(subject, ttl),
        );
        let answer = timed(subject, Kind::TryAcquire, || {
            subject.manager.try_acquire(key, request.owner, ttl)
        });
        let lease = answer
            .inspect_err(|error| self.tally.unexpected(slot, error))
            .ok()?;
        self.tally[Count::Grants] += 1;
        let mut claim = request.granted(lease.token(), &mut self.tally);
        claim.set_deadline(lease.deadline(), true, &mut self.tally);
        Some((key, lease, claim))
    }
}

fn timed<T>(subject: &Subject, kind: Kind, call: impl FnOnce() -> T) -> T {
    let begun = Instant::now();
    let answer = call();
    subject.latencies.record(kind, begun.elapsed());
    answer
}
