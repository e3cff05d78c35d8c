//! Threads against an engine in which every counter wraps within seconds: versions every 240 grants
//! of a bucket, eras every 512 ticks. Its array grows, shrinks and is copied all the time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use fastrand::Rng;

use crate::engine::ticks::Timeline;
use crate::engine::{Engine, EngineOptions, ReleaseFailure};
use crate::error::AcquireError;
use crate::queue::{AcquireRequest, Acquired, EnterResult, PlainRequest};
use crate::table::{GrantId, Handle, Narrow};
use crate::types::{Nanos, OwnerId, Tick, Token};
use crate::{Key, ManualClock};

const TICK: u64 = 1_000_000;
const KEYS: usize = 64;
const WORKERS: usize = 3;
const ROUNDS: usize = if cfg!(debug_assertions) {
    30_000
} else {
    400_000
};

fn engine(clock: &ManualClock) -> Arc<Engine<Narrow>> {
    let (shortest, longest) = (Duration::from_nanos(1), Duration::from_secs(10));
    let time = Timeline::new(Arc::new(clock.clone()), Nanos(TICK), shortest, longest);
    Engine::new(EngineOptions::plain(time, 2)).expect("memory")
}

fn plain(key: usize, ticks: u64) -> PlainRequest {
    PlainRequest {
        key: Key::from_raw(key as u128),
        owner: OwnerId(1),
        ttl: Duration::from_nanos(ticks * TICK),
        at_least: Token::NONE,
    }
}

struct World {
    engine: Arc<Engine<Narrow>>,
    clock: ManualClock,
    /// The highest token seen for each key.
    highest: Vec<AtomicU64>,
    /// The token of the holder inside each key; only for leases that can't expire.
    inside: Vec<AtomicU64>,
    granted: AtomicUsize,
    /// Rounds that each worker has done; `usize::MAX` at its end.
    rounds: [AtomicUsize; WORKERS],
}

impl World {
    fn grant(&self, key: usize, ticks: u64) -> Result<Acquired, AcquireError> {
        let plain = plain(key, ticks);
        Ok(self
            .engine
            .grant_in_mode(plain, crate::Mode::Exclusive, |engine, plain, mode| {
                engine.grants().grant(plain, mode)
            })?
            .0)
    }

    /// Waits in the queue, or gives up after a while.
    fn wait(&self, key: usize, ticks: u64, leaves: bool) -> Option<Acquired> {
        let request = AcquireRequest::plain(plain(key, ticks));
        let waiter = match self
            .engine
            .requests()
            .enter(&request, true)
            .expect("a cell")
        {
            EnterResult::Granted(acquired) => return Some(acquired),
            EnterResult::Waiting(waiter) => waiter,
        };
        for polls in 0.. {
            if let Some(granted) = waiter.take() {
                return Some(granted.expect("a cell"));
            }
            if leaves && polls == 20 {
                self.engine.queues().leave(&waiter);
                break;
            }
            std::thread::yield_now();
        }
        None
    }

    fn name(&self, key: usize, acquired: &Acquired) -> GrantId {
        self.engine.name(Key::from_raw(key as u128), acquired.token)
    }

    /// Counts a grant. Its token must be above the highest from `before` the request (I2).
    fn record(&self, key: usize, Token(token): Token, before: u64) {
        self.granted.fetch_add(1, Ordering::Relaxed);
        assert!(token > before, "I2: {token} after {before}");
        self.highest[key].fetch_max(token, Ordering::SeqCst);
    }

    /// One lease that is always released before it expires: granted, renewed, released.
    fn hold(&self, key: usize, random: &mut Rng) {
        let before = self.highest[key].load(Ordering::SeqCst);
        let granted = match random.u8(..4) {
            0 => self.wait(key, 400, random.u8(..3) == 0),
            _ => self.grant(key, 400).ok(),
        };
        let Some(granted) = granted else {
            return;
        };
        self.record(key, granted.token, before);
        let other = self.inside[key].swap(granted.token.0, Ordering::SeqCst);
        assert_eq!(other, 0, "I1: key {key} had a holder");
        let name = self.name(key, &granted);
        let (mut handle, mut until) = (granted.handle, granted.deadline);
        let (
            engine,
            GrantId {
                key: raw, token, ..
            },
        ) = (&self.engine, name);
        for _ in 0..random.u8(..3) {
            let now = engine.time.now();
            let deadline = engine.time.tick_of(now) + 400;
            let wanted = (engine.time.tick_of(now), deadline);
            let unchanged = engine.renew_unchanged(handle, raw, token, &wanted);
            let fast = unchanged.or_else(|| engine.renew_fast(handle, &name, &wanted));
            let renewed =
                fast.map_or_else(|| engine.leases().renew_by_key(&name, deadline, now), Ok);
            (until, handle) = renewed.expect("I3: ended early");
        }
        let inside = self.inside[key].swap(0, Ordering::SeqCst);
        assert_eq!(inside, granted.token.0, "I1: another holder came in");
        let released = if random.bool() {
            release(engine, handle, until, raw, token)
        } else {
            let released = engine.leases().release_by_key(&name, engine.time.now());
            released.map_err(ReleaseFailure::Ended)
        };
        assert_eq!(released, Ok(()), "I3: ended early");
    }

    /// One lease that is left to expire, or is revoked.
    fn abandon(&self, key: usize, random: &mut Rng) {
        let before = self.highest[key].load(Ordering::SeqCst);
        match self.grant(key, random.u64(1..=20)) {
            Ok(granted) => self.record(key, granted.token, before),
            Err(AcquireError::Held { .. }) if random.u8(..4) == 0 => {
                let now = self.engine.time.now();
                let _ = self.engine.leases().revoke(Key::from_raw(key as u128), now);
            }
            Err(AcquireError::Held { .. }) => {}
            Err(other) => panic!("{other:?}"),
        }
    }

    /// Many leases at once, so that the array grows, and shrinks afterwards.
    fn crowd(&self, base: usize, random: &mut Rng) {
        let count = random.usize(..600);
        let held: Vec<_> = (0..count)
            .filter_map(|i| {
                let key = 1_000 + base * 1_000 + i;
                Some((key, self.grant(key, 400).ok()?))
            })
            .collect();
        assert_eq!(held.len(), count, "a key of this thread alone was held");
        for (key, granted) in held {
            let key = Key::from_raw(key as u128);
            let released = release(
                &self.engine,
                granted.handle,
                granted.deadline,
                key,
                granted.token,
            );
            assert_eq!(released, Ok(()), "I3");
        }
    }
}

/// Releases as a guard does.
fn release(
    engine: &Engine<Narrow>,
    handle: Handle,
    deadline: Tick,
    key: Key,
    token: Token,
) -> Result<(), ReleaseFailure> {
    if engine.release_simple((handle, None), deadline, token) {
        return Ok(());
    }
    engine.release_guarded(handle, deadline, key, token)
}

#[test]
fn nothing_is_lost_while_every_word_wraps_and_the_array_changes_size() {
    let clock = ManualClock::new();
    let world = World {
        engine: engine(&clock),
        clock,
        highest: (0..KEYS).map(|_| AtomicU64::new(0)).collect(),
        inside: (0..KEYS).map(|_| AtomicU64::new(0)).collect(),
        granted: AtomicUsize::new(0),
        rounds: [const { AtomicUsize::new(0) }; WORKERS],
    };
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..WORKERS)
            .map(|worker| {
                let world = &world;
                scope.spawn(move || {
                    let mut random = Rng::with_seed(worker as u64);
                    for round in 0..ROUNDS {
                        let key = random.usize(..KEYS / 2);
                        match random.u8(..8) {
                            0..=4 => world.hold(key, &mut random),
                            _ => world.abandon(KEYS / 2 + key, &mut random),
                        }
                        if round % 512 == 0 {
                            world.crowd(worker, &mut random);
                        }
                        world.rounds[worker].store(round + 1, Ordering::Relaxed);
                    }
                    world.rounds[worker].store(usize::MAX, Ordering::Relaxed);
                })
            })
            .collect();
        // While any worker is in one round, the clock goes on by 100 ticks at most. So no lease of
        // 400 ticks expires between two steps of its holder.
        let (world, done) = (&world, &done);
        let driver = scope.spawn(move || {
            let load = |rounds: &AtomicUsize| rounds.load(Ordering::Relaxed);
            let rounds = || world.rounds.each_ref().map(load);
            let (mut mark, mut ticks, mut seen) = (rounds(), 0, 0);
            while !done.load(Ordering::Relaxed) {
                let now = rounds();
                let mut workers = now.iter().zip(&mark);
                if workers.all(|(now, mark)| now != mark || *now == usize::MAX) {
                    (mark, ticks) = (now, 0);
                }
                let granted = world.granted.load(Ordering::Relaxed);
                if granted > seen + 200 && ticks < 100 {
                    (seen, ticks) = (granted, ticks + 1);
                    world.clock.advance(Duration::from_nanos(TICK));
                }
                world.engine.expiry().advance();
                std::thread::yield_now();
            }
        });
        for worker in workers {
            worker.join().expect("a worker failed");
        }
        done.store(true, Ordering::Relaxed);
        driver.join().expect("the driver failed");
    });
    world.clock.advance(Duration::from_nanos(500 * TICK));
    world.engine.expiry().advance();
    while world.engine.expiry().next_due() == Some(Tick::ZERO) {
        world.engine.expiry().advance();
    }
    let (totals, memory) = (world.engine.threads.totals(), world.engine.memory());
    assert_eq!(totals.leases, 0, "a lease was lost or ended twice");
    assert_eq!(world.engine.queues().waiting(), 0);
    assert!(totals.expired > 0 && totals.revoked > 0);
    assert!(memory < 4 << 20, "I9: {memory} bytes");
}
