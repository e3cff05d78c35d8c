//! What the [`Peer`] does for each row.

use std::hint::black_box;

use tenure::node::Routing;
use tenure_benches::measure::{Kind, Lane, Seat};

use super::rows::{Out, ROWS, Row, TABLE, with_key};
use crate::nodes::{Long, Meter, SHARDS, TTL, boundaries, shard_of};
use tenure_benches::peer::{Guard, Peer, Place, UNLIMITED, released};

/// A peer with that routing and so many leases out, as a contender for each row.
pub(super) fn lanes(routing: Routing, out: usize) -> Box<dyn Fn(Row) -> Lane<'static>> {
    let of_slots = || Peer::new(SHARDS, UNLIMITED);
    match routing {
        Routing::Hashed { .. } => routed(of_slots(), out, |peer, _, key| peer.by_hash(key)),
        Routing::Caller { .. } => routed(of_slots(), out, |peer, number, key| {
            peer.in_shard(shard_of(number, SHARDS), key)
        }),
        _ => routed(
            Peer::of_ranges(boundaries::<Long>(SHARDS)),
            out,
            |peer, _, key| peer.by_range(key),
        ),
    }
}

/// `route` also gets the number that would choose the caller's shard.
fn routed(
    peer: Peer<[u8]>,
    out: usize,
    route: impl Fn(&Peer<[u8]>, u64, &[u8]) -> Place + Copy + Sync + 'static,
) -> Box<dyn Fn(Row) -> Lane<'static>> {
    let out = Out::new(out, |number| {
        let guard = with_key(number, |key| peer.acquire(route(&peer, number, key), key));
        guard.expect("a free key").token()
    });
    let shared = std::sync::Arc::new((peer, out));
    Box::new(move |row| {
        let shared = shared.clone();
        let run = move |seat: Seat<'_>| {
            let ((peer, out), mut numbers) = (&*shared, seat.numbers());
            let acquire = move |shard: u64, number: u64| {
                with_key(
                    number,
                    #[inline(always)]
                    |key| peer.acquire(route(peer, shard, key), key),
                )
            };
            match row {
                Row::Pair => seat.repeat(move || {
                    let number = numbers.draw();
                    released(acquire(number, number))
                }),
                Row::Transaction => seat.repeat(move || {
                    let (home, table) = (numbers.draw(), black_box(TABLE));
                    let mut guards = Vec::with_capacity(16);
                    guards.extend(peer.intend(route(peer, home, table), table));
                    for _ in 0..ROWS {
                        guards.extend(acquire(home, numbers.draw()));
                    }
                    guards.len() == ROWS + 1 && guards.into_iter().all(Guard::release)
                }),
                Row::Refusal => seat.repeat(move || {
                    let (number, _) = out.any(numbers.draw());
                    acquire(number, number).is_none()
                }),
                Row::Renewal => seat.repeat(move || {
                    let (number, token) = out.any(numbers.draw());
                    with_key(number, |key| {
                        peer.renew(route(peer, number, key), key, token, TTL)
                    })
                }),
            }
        };
        Lane {
            name: "peer",
            kind: Kind::Coarse,
            run: Box::new(run),
        }
    })
}
