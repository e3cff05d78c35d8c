//! The scenarios for every resource: the order of tokens, one paused writer, and many of them.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use tenure::resources::ResourceError;
use tenure::{FencingToken, LockManager, OwnerId, StaleToken};

use crate::token;

const KEY: &str = "account/7";
const A: OwnerId = OwnerId(1);
const B: OwnerId = OwnerId(2);
const OPENING_BALANCE: u64 = 100;

/// How writers use a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// With the token check.
    Fenced,
    /// An ordinary read and an ordinary write, which ignore the token.
    Unfenced,
}

/// One writer's connection to a number that is stored somewhere.
pub(crate) trait Number {
    fn read(&mut self, access: Access, token: FencingToken) -> Result<u64, StaleToken>;
    fn write(&mut self, access: Access, token: FencingToken, new: u64) -> Result<(), StaleToken>;
}

/// The refusal in an answer of this crate's functions; any other error fails the test.
pub(crate) fn stale<T, E: Debug>(answer: Result<T, ResourceError<E>>) -> Result<T, StaleToken> {
    answer.map_err(|error| {
        error
            .stale()
            .unwrap_or_else(|| panic!("the resource failed: {error:?}"))
    })
}

/// The number in a text, as most of these resources store it; 0 if nothing is stored.
pub(crate) fn number(text: Option<impl AsRef<[u8]>>) -> u64 {
    text.map_or(0, |text| {
        let text = str::from_utf8(text.as_ref()).expect("digits");
        text.parse().expect("a number")
    })
}

/// Defines the tests that are the same for every resource, in a module of that name.
///
/// `begin` makes a new number for each run, and returns a function that connects a writer to it.
macro_rules! resource_tests {
    ($module:ident, $begin:expr) => {
        mod $module {
            use super::*;

            #[test]
            fn a_paused_writer_loses_anothers_write_only_without_the_check() {
                crate::scenarios::a_paused_writer($begin);
            }

            #[test]
            fn a_crowd_of_paused_writers_loses_writes_only_without_the_check() {
                crate::scenarios::many_writers($begin);
            }

            #[test]
            fn equal_tokens_are_accepted_lower_ones_refused_and_higher_ones_remembered() {
                crate::scenarios::tokens_are_compared($begin);
            }
        }
    };
}
pub(crate) use resource_tests;

/// Also where a digit is added, where a double has no odd numbers any more, and at the very end.
pub(crate) fn tokens_are_compared<N: Number, C: Fn() -> N>(begin: impl Fn(Access) -> C) {
    let (mut number, fenced) = (begin(Access::Fenced)(), Access::Fenced);
    // A read of nothing raises the fence too.
    assert_eq!(number.read(fenced, token(2)), Ok(0));
    assert!(number.write(fenced, token(1), 1).is_err());
    for lower in [
        2,
        9,
        99,
        1 << 53,
        (1 << 53) + 1,
        999_999_999_999_999_999,
        FencingToken::MAX.get() - 1,
    ] {
        let (lower, higher) = (token(lower), token(lower + 1));
        for (token, value) in [(lower, 1), (lower, 2), (higher, 3)] {
            number.write(fenced, token, value).unwrap();
        }
        let write = number.write(fenced, lower, 4).unwrap_err();
        for refused in [write, number.read(fenced, lower).unwrap_err()] {
            assert_eq!((refused.presented, refused.highest), (lower, higher));
        }
        assert_eq!(number.read(fenced, higher), Ok(3));
    }
}

/// A reads, is paused past its lease, and writes what it computed before; B has written meanwhile.
pub(crate) fn a_paused_writer<N: Number, C: Fn() -> N>(begin: impl Fn(Access) -> C) {
    let (kept, late) = pause_a_writer(Access::Unfenced, &begin(Access::Unfenced));
    assert_eq!(late, Ok(()), "without a check the late write is accepted");
    assert_eq!(
        kept,
        OPENING_BALANCE + 10,
        "without a check B's 25 should have been lost: this shows nothing"
    );

    let (kept, late) = pause_a_writer(Access::Fenced, &begin(Access::Fenced));
    let refusal = late.expect_err("A's late write was accepted (I6)");
    assert!(refusal.presented < refusal.highest, "{refusal:?}");
    assert_eq!(kept, OPENING_BALANCE + 25, "B's write was lost (I6)");
}

fn pause_a_writer<N: Number>(
    access: Access,
    connect: &impl Fn() -> N,
) -> (u64, Result<(), StaleToken>) {
    let ttl = Duration::from_millis(40);
    let manager = LockManager::new();
    let (mut a, mut b) = (connect(), connect());

    // B connects and reads first, so that its set-up takes no time out of its lease below.
    let lease = manager
        .try_acquire(KEY, A, Duration::from_secs(10))
        .unwrap();
    a.write(access, lease.token(), OPENING_BALANCE).unwrap();
    b.read(access, lease.token()).unwrap();
    lease.release().unwrap();

    let lease_of_a = manager.try_acquire(KEY, A, ttl).unwrap();
    let seen_by_a = a.read(access, lease_of_a.token()).unwrap();
    let mut pause = Duration::ZERO;
    while lease_of_a.is_live() {
        pause += Duration::from_millis(10);
        thread::sleep(Duration::from_millis(10));
    }

    // A long TTL: only the lease of A is to expire.
    let lease_of_b = manager
        .try_acquire(KEY, B, Duration::from_secs(10))
        .unwrap();
    assert!(lease_of_b.token() > lease_of_a.token(), "I2");
    let seen_by_b = b.read(access, lease_of_b.token()).unwrap();
    assert_eq!(seen_by_b, OPENING_BALANCE);
    // Once in between, when B has read and not yet written: its read must have raised the fence.
    let early = a.write(access, lease_of_a.token(), seen_by_a + 10);
    assert_eq!(early.is_err(), access == Access::Fenced, "after {pause:?}");
    b.write(access, lease_of_b.token(), seen_by_b + 25).unwrap();
    let late = a.write(access, lease_of_a.token(), seen_by_a + 10);
    // The same token may write again.
    if access == Access::Fenced {
        b.write(access, lease_of_b.token(), seen_by_b + 25).unwrap();
    }
    (b.read(access, lease_of_b.token()).unwrap(), late)
}

/// The writes to one counter, under short leases and pauses of many lengths.
#[derive(Debug)]
pub(crate) struct Counts {
    pub(crate) accepted: u64,
    pub(crate) rejected: u64,
    pub(crate) kept: u64,
}

const WRITERS: u64 = 4;
/// The shortest TTL of the writers. It is longer on a slow disk or machine: if each lease expired
/// before its holder could act, no write would succeed.
const SHORTEST: Duration = Duration::from_millis(4);
const LONGEST: Duration = Duration::from_millis(100);
/// The TTL, as a multiple of the time of one uncontended update.
const LEASE_PER_WORK: u32 = 4;
/// No run takes that long, on any machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Writers add one, again and again, and are often paused for longer than their leases.
pub(crate) fn many_writers<N: Number, C: Fn() -> N + Sync>(begin: impl Fn(Access) -> C) {
    // Until enough has happened, however fast the resource is.
    let counts = run(Access::Unfenced, &begin(Access::Unfenced), |counts| {
        counts.accepted >= 50
    });
    assert!(
        counts.kept < counts.accepted,
        "without a check writes should have been lost: {counts:?}"
    );

    let counts = run(Access::Fenced, &begin(Access::Fenced), |counts| {
        counts.accepted >= 100 && counts.rejected >= 25
    });
    assert_eq!(
        counts.kept, counts.accepted,
        "lost or repeated (I6): {counts:?}"
    );
}

fn run<N: Number>(
    access: Access,
    connect: &(impl Fn() -> N + Sync),
    enough: impl Fn(&Counts) -> bool,
) -> Counts {
    let manager = LockManager::new();
    let (accepted, rejected) = (AtomicU64::new(0), AtomicU64::new(0));
    let stop = AtomicBool::new(false);
    let ttl = {
        let lease = manager.try_acquire(KEY, A, TIMEOUT).unwrap();
        let mut number = connect();
        let mut works = [Duration::ZERO; 5];
        for work in &mut works {
            let begin = Instant::now();
            add_one(&mut number, access, lease.token(), || ()).unwrap();
            *work = begin.elapsed();
            accepted.fetch_add(1, Ordering::SeqCst);
        }
        works.sort_unstable();
        (works[2] * LEASE_PER_WORK).clamp(SHORTEST, LONGEST)
    };
    let count = |kept| Counts {
        accepted: accepted.load(Ordering::SeqCst),
        rejected: rejected.load(Ordering::SeqCst),
        kept,
    };
    thread::scope(|scope| {
        let spawn = |writer| {
            let (manager, stop) = (&manager, &stop);
            let (accepted, rejected) = (&accepted, &rejected);
            scope.spawn(move || {
                let mut number = connect();
                let mut random = fastrand::Rng::with_seed(writer);
                while !stop.load(Ordering::SeqCst) {
                    let Ok(lease) = manager.try_acquire(KEY, OwnerId(writer), ttl) else {
                        thread::sleep(Duration::from_micros(random.u64(200..600)));
                        continue;
                    };
                    let pause = || {
                        // Every third may outlast the lease, and some by far.
                        if random.u64(..3) == 0 {
                            let longest = u64::try_from(3 * ttl.as_micros()).unwrap();
                            thread::sleep(Duration::from_micros(random.u64(..longest)));
                        }
                    };
                    match add_one(&mut number, access, lease.token(), pause) {
                        Ok(()) => accepted.fetch_add(1, Ordering::SeqCst),
                        Err(_) => rejected.fetch_add(1, Ordering::SeqCst),
                    };
                }
            })
        };
        let writers: Vec<_> = (0..WRITERS).map(spawn).collect();
        let begin = Instant::now();
        // A writer that has ended has failed, and the scope reports its panic.
        while !enough(&count(0)) && !writers.iter().any(ScopedJoinHandle::is_finished) {
            thread::sleep(Duration::from_millis(5));
            if begin.elapsed() > TIMEOUT {
                stop.store(true, Ordering::SeqCst);
                panic!("{access:?}: {:?} after {TIMEOUT:?}", count(0));
            }
        }
        stop.store(true, Ordering::SeqCst);
    });
    // The last token of all: the read is not stale, and no writer comes after it.
    let last = manager.try_acquire(KEY, A, Duration::from_secs(60));
    let last = last.unwrap_or_else(|_| {
        // A writer that was paused at the end still holds the key.
        thread::sleep(3 * ttl);
        manager
            .try_acquire(KEY, A, Duration::from_secs(60))
            .unwrap()
    });
    count(connect().read(access, last.token()).unwrap())
}

fn add_one(
    number: &mut impl Number,
    access: Access,
    token: FencingToken,
    mut pause: impl FnMut(),
) -> Result<(), StaleToken> {
    pause();
    let seen = number.read(access, token)?;
    pause();
    number.write(access, token, seen + 1)
}
