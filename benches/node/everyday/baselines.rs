//! What the baselines do for each everyday call.
//!
//! The [`Baseline`] has no waiters or options. Where a call has one, the baseline takes a plain
//! lease. Sessions are compared with a transaction of `lock-db`, which has no tokens, deadlines or
//! shards that move.

use std::array;

use lock_db::{LockMode, ResourceId, TxnId};
use tenure::Mode;
use tenure_harness::baseline::{Baseline, BaselineKey, Guard, Slot, UNLIMITED, released};
use tenure_harness::calls::{
    Call, MAX_KEYS, MAX_LEASES_PER_SHARD, SESSION_MODES, TABLE, Texts, bytes_of, each_number,
    oldest_first, tuple_of,
};
use tenure_harness::measure::{Lane, Meter, Sample, Seat};
use tenure_harness::nodes::{SHARDS, shard_of};
use tenure_harness::turns::Kind;

/// The mutexes of a baseline that stands in for a manager.
const STRIPES: u32 = 64;

/// The baseline of a call: with a mutex for each shard if `SHARDED`, else with [`STRIPES`] that it
/// chooses by hash.
pub(super) fn lane<const SHARDED: bool>(call: Call) -> Lane<'static> {
    match call {
        Call::TryAcquire
        | Call::Wait
        | Call::WaitTimeout
        | Call::Await
        | Call::Reentrant
        | Call::AutoRenew
        | Call::Introspection => pairs::<SHARDED, _>(UNLIMITED, |number| number),
        Call::Limited if SHARDED => pairs::<SHARDED, _>(MAX_LEASES_PER_SHARD, |number| number),
        Call::Limited => pairs::<SHARDED, _>(MAX_KEYS / STRIPES as usize, |number| number),
        Call::Tuple | Call::Row => pairs::<SHARDED, _>(UNLIMITED, tuple_of),
        Call::Bytes | Call::Array => pairs::<SHARDED, _>(UNLIMITED, bytes_of),
        Call::Text(length) => with_baseline::<SHARDED, [u8]>(UNLIMITED, move |baseline, seat| {
            let texts = &Texts::new(length);
            each_number(seat, move |at| {
                released(acquire::<SHARDED, _>(baseline, at, texts.of(at).as_bytes()))
            })
        }),
        Call::Lock(count) | Call::TryLock(count) => with_baseline::<SHARDED, _>(UNLIMITED, {
            move |baseline, seat| {
                let mut numbers = seat.numbers();
                seat.repeat(move || {
                    let at = numbers.draw();
                    transaction::<SHARDED>(baseline, at, None, (0..count).map(|_| numbers.draw()))
                })
            }
        }),
        Call::AcquireAll => with_baseline::<SHARDED, _>(UNLIMITED, |baseline, seat| {
            let mut numbers = seat.numbers();
            seat.repeat(move || {
                let keys: [u64; 4] = array::from_fn(|_| numbers.draw());
                transaction::<SHARDED>(baseline, keys[0], None, keys.into_iter())
            })
        }),
        Call::Intention => with_baseline::<SHARDED, _>(UNLIMITED, |baseline, seat| {
            let intend =
                move || baseline.intend(slot::<SHARDED, _>(baseline, TABLE, &TABLE), &TABLE);
            let others: Vec<_> = (0..64).map(|_| intend()).collect();
            let mut numbers = seat.numbers();
            let sample = seat.repeat(move || {
                transaction::<SHARDED>(baseline, TABLE, intend(), (0..3).map(|_| numbers.draw()))
            });
            assert!(others.into_iter().all(released));
            sample
        }),
        Call::Outstanding(count) => {
            with_baseline::<SHARDED, _>(UNLIMITED, move |baseline, seat| {
                let acquire =
                    move |at| acquire::<SHARDED, _>(baseline, at, &at).expect("a free key");
                oldest_first(seat, count, acquire, Guard::release)
            })
        }
        Call::Session => lock_db_transactions(),
    }
}

fn with_baseline<const SHARDED: bool, K: BaselineKey + ?Sized + 'static>(
    limit: usize,
    run: impl Fn(&Baseline<K>, Seat<'_>) -> Sample + Sync + 'static,
) -> Lane<'static> {
    let baseline = Baseline::new(if SHARDED { SHARDS } else { STRIPES }, limit);
    Lane::new("baseline", Kind::Coarse, move |seat| run(&baseline, seat))
}

#[inline(always)]
fn acquire<'p, const SHARDED: bool, K: BaselineKey + ?Sized>(
    baseline: &'p Baseline<K>,
    at: u64,
    key: &K,
) -> Option<Guard<'p, K>> {
    baseline.acquire(slot::<SHARDED, _>(baseline, at, key), key)
}

#[inline(always)]
fn slot<const SHARDED: bool, K: BaselineKey + ?Sized>(
    baseline: &Baseline<K>,
    at: u64,
    key: &K,
) -> Slot {
    if SHARDED {
        baseline.in_shard(shard_of(at, SHARDS), key)
    } else {
        baseline.by_hash(key)
    }
}

fn pairs<const SHARDED: bool, K: BaselineKey + 'static>(
    limit: usize,
    key_of: impl Fn(u64) -> K + Copy + Sync + 'static,
) -> Lane<'static> {
    with_baseline::<SHARDED, K>(limit, move |baseline, seat| {
        each_number(seat, move |at| {
            released(acquire::<SHARDED, _>(baseline, at, &key_of(at)))
        })
    })
}

/// A transaction is a vector of guards. It doesn't check whether it has a key already.
#[inline(always)]
fn transaction<const SHARDED: bool>(
    baseline: &Baseline<u64>,
    at: u64,
    table: Option<Guard<'_, u64>>,
    keys: impl Iterator<Item = u64>,
) -> bool {
    let mut guards = Vec::with_capacity(16);
    guards.extend(table);
    for key in keys {
        match acquire::<SHARDED, _>(baseline, at, &key) {
            Some(guard) => guards.push(guard),
            None => return false,
        }
    }
    guards.into_iter().all(Guard::release)
}

fn lock_db_transactions() -> Lane<'static> {
    let locks = lock_db::LockManager::new();
    Lane::new("lock-db", Kind::Product, move |seat| {
        let (locks, mut numbers) = (&locks, seat.numbers());
        seat.repeat(move || {
            let id = TxnId::new(numbers.draw());
            let lock = |&mode| {
                let mode = match mode {
                    Mode::Shared => LockMode::Shared,
                    _ => LockMode::Exclusive,
                };
                let key = ResourceId::new(numbers.draw());
                locks.try_acquire(id, key, mode).is_ok()
            };
            SESSION_MODES.iter().all(lock) && locks.release_all(id) == SESSION_MODES.len()
        })
    })
}
