//! What the peers do for each everyday call.
//!
//! The [`Peer`] has no modes, waiters or options. Where a call has one, the peer takes a plain lease: so the table of
//! [`Call::Intention`] is a fourth exclusive lock, without the 64 others. Sessions are compared with a transaction of
//! `lock-db`, which has no tokens, deadlines or shards that move.

use std::array;

use lock_db::{LockMode, ResourceId, TxnId};
use tenure::Mode;
use tenure_benches::measure::{Kind, Lane, Sample, Seat};

use super::calls::{
    Call, MAX_KEYS, MAX_LEASES_PER_SHARD, Meter, SESSION_MODES, SHARDS, TABLE, Texts, bytes_of,
    each_number, oldest_first, tuple_of,
};
use crate::nodes::shard_of;
use crate::peer::{Guard, Peer, PeerKey, UNLIMITED, released};

/// The mutexes of a peer that stands in for a manager.
const STRIPES: u32 = 64;

/// The peer of a call: with a mutex for each shard if `SHARDED`, else with [`STRIPES`] that it chooses by hash.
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
        Call::Text(length) => with_peer::<SHARDED, str>(UNLIMITED, move |peer, seat| {
            let texts = &Texts::new(length);
            each_number(seat, move |at| {
                released(acquire::<SHARDED, _>(peer, at, texts.of(at)))
            })
        }),
        Call::Lock(count) | Call::TryLock(count) => with_peer::<SHARDED, _>(UNLIMITED, {
            move |peer, seat| {
                let mut numbers = seat.numbers();
                seat.repeat(move || {
                    let at = numbers.draw();
                    transaction::<SHARDED>(peer, at, (0..count).map(|_| numbers.draw()))
                })
            }
        }),
        Call::AcquireAll => four_keys::<SHARDED>(|keys| keys),
        Call::Intention => four_keys::<SHARDED>(|[_, a, b, c]| [TABLE, a, b, c]),
        Call::Outstanding(count) => with_peer::<SHARDED, _>(UNLIMITED, move |peer, seat| {
            let acquire = move |at| acquire::<SHARDED, _>(peer, at, &at).expect("a free key");
            oldest_first(seat, count, acquire, Guard::release)
        }),
        Call::Session => lock_db_transactions(),
    }
}

fn with_peer<const SHARDED: bool, K: PeerKey + ?Sized + 'static>(
    limit: usize,
    run: impl Fn(&Peer<K>, Seat<'_>) -> Sample + Sync + 'static,
) -> Lane<'static> {
    let peer = Peer::new(if SHARDED { SHARDS } else { STRIPES }, limit);
    Lane {
        name: "peer",
        kind: Kind::Coarse,
        run: Box::new(move |seat| run(&peer, seat)),
    }
}

#[inline(always)]
fn acquire<'p, const SHARDED: bool, K: PeerKey + ?Sized>(
    peer: &'p Peer<K>,
    at: u64,
    key: &K,
) -> Option<Guard<'p, K>> {
    if SHARDED {
        peer.acquire_in(shard_of(at, SHARDS), key)
    } else {
        peer.acquire_by_hash(key)
    }
}

fn pairs<const SHARDED: bool, K: PeerKey + 'static>(
    limit: usize,
    key_of: impl Fn(u64) -> K + Copy + Sync + 'static,
) -> Lane<'static> {
    with_peer::<SHARDED, K>(limit, move |peer, seat| {
        each_number(seat, move |at| {
            released(acquire::<SHARDED, _>(peer, at, &key_of(at)))
        })
    })
}

/// Transactions on the keys that `keys_of` makes of four random numbers. The first key chooses the shard.
fn four_keys<const SHARDED: bool>(
    keys_of: impl Fn([u64; 4]) -> [u64; 4] + Copy + Sync + 'static,
) -> Lane<'static> {
    with_peer::<SHARDED, _>(UNLIMITED, move |peer, seat| {
        let mut numbers = seat.numbers();
        seat.repeat(move || {
            let keys = keys_of(array::from_fn(|_| numbers.draw()));
            transaction::<SHARDED>(peer, keys[0], keys.into_iter())
        })
    })
}

/// A transaction is a vector of guards. It doesn't check whether it has a key already.
#[inline(always)]
fn transaction<const SHARDED: bool>(
    peer: &Peer<u64>,
    at: u64,
    keys: impl Iterator<Item = u64>,
) -> bool {
    let mut guards = Vec::with_capacity(16);
    for key in keys {
        match acquire::<SHARDED, _>(peer, at, &key) {
            Some(guard) => guards.push(guard),
            None => return false,
        }
    }
    guards.into_iter().all(Guard::release)
}

fn lock_db_transactions() -> Lane<'static> {
    let locks = lock_db::LockManager::new();
    Lane {
        name: "lock-db",
        kind: Kind::Product,
        run: Box::new(move |seat| {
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
        }),
    }
}
