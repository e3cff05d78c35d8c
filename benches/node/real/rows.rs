//! The calls of `tenure` on a node as a database has it: 256 shards, a term, keys of 40 bytes, and other leases out.
//!
//! `benches/instructions.rs` counts the instructions of the same code, so this file uses no other crate.

use std::hint::black_box;

use tenure::node::Routing;
use tenure::{AcquireError, Builder, FencingToken, Lease, Mode, Node, Transaction};

use crate::nodes::{self, Long, Meter, Name, Numbers, OWNER, SHARDS, TTL, released, shard_of};

pub(crate) const ROUTINGS: [(&str, Routing); 3] = [
    ("Hashed", Routing::Hashed { slots: SHARDS }),
    ("Caller", Routing::Caller { slots: SHARDS }),
    ("Ranges", Routing::Ranges),
];

/// The table of all rows.
pub(crate) const TABLE: &[u8] = b"account";
/// The rows of a transaction.
pub(crate) const ROWS: usize = 10;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Row {
    /// `try_acquire` of a new key, and its release.
    Pair,
    /// IX on [`TABLE`], [`ROWS`] new keys, and the commit.
    Transaction,
    /// `try_acquire` of a key that is held.
    Refusal,
    /// `renew` of a lease that is out, by its key and token.
    Renewal,
}

/// The leases that are out during a measurement: the number of each key, and its token.
pub(crate) struct Out<T>(Box<[(u64, T)]>);

impl<T: Copy> Out<T> {
    pub(crate) fn new(count: usize, acquire: impl Fn(u64) -> T) -> Self {
        // No thread of a measurement has this number, and so none of these keys.
        let mut numbers = Numbers::new(0xFF, 0);
        let lease = |_| {
            let number = numbers.draw();
            (number, acquire(number))
        };
        Self((0..count).map(lease).collect())
    }

    /// The lease that a random number chooses.
    #[inline(always)]
    pub(crate) fn any(&self, random: u64) -> (u64, T) {
        self.0[shard_of(random, self.0.len() as u32) as usize]
    }
}

/// Runs `call` on the key of a number. As in a database, the compiler does not know its length.
#[inline(always)]
pub(crate) fn with_key<R>(number: u64, call: impl FnOnce(&[u8]) -> R) -> R {
    call(black_box(&Long::of(number)))
}

/// A node with its leases. If it routes `BY_CALLER`, the number of a key chooses its shard.
pub(crate) struct RealNode<const BY_CALLER: bool> {
    pub(crate) node: Node,
    out: Out<FencingToken>,
}

impl<const BY_CALLER: bool> RealNode<BY_CALLER> {
    pub(crate) fn new(routing: Routing, locks: Builder, out: usize) -> Self {
        let node = nodes::with_term(routing, locks);
        let acquire = |number| Self::try_acquire(&node, number).expect("a free key");
        let out = Out::new(out, |number| acquire(number).detach());
        // A table that has just been filled is still growing.
        while node.stats().resizing {
            node.advance();
        }
        Self { node, out }
    }

    #[inline(always)]
    fn try_acquire(node: &Node, number: u64) -> Result<Lease<'_>, AcquireError> {
        with_key(
            number,
            #[inline(always)]
            |key| {
                if BY_CALLER {
                    let shard = node.shard(shard_of(number, SHARDS));
                    shard.try_acquire(key, OWNER, TTL)
                } else {
                    node.try_acquire(key, OWNER, TTL)
                }
            },
        )
    }

    #[inline(always)]
    fn renew(node: &Node, (number, token): (u64, FencingToken)) -> bool {
        with_key(number, |key| {
            if BY_CALLER {
                let shard = node.shard(shard_of(number, SHARDS));
                shard.renew(key, token, TTL).is_ok()
            } else {
                node.renew(key, token, TTL).is_ok()
            }
        })
    }

    #[inline(always)]
    fn transaction(node: &Node, number: u64) -> Transaction<'_> {
        if BY_CALLER {
            let shard = node.shard(shard_of(number, SHARDS));
            shard.transaction(number, TTL)
        } else {
            node.transaction(number, TTL)
        }
    }

    pub(crate) fn repeat<M: Meter>(&self, row: Row, meter: M) -> M::Reading {
        let (Self { node, out }, mut numbers) = (self, meter.numbers());
        match row {
            Row::Pair => meter.repeat(move || released(Self::try_acquire(node, numbers.draw()))),
            Row::Transaction => meter.repeat(move || {
                let mut transaction = Self::transaction(node, numbers.draw());
                let table = transaction.lock(black_box(TABLE), Mode::IntentionExclusive);
                let has_table = table.wait().is_ok();
                let mut lock = |key: &[u8]| transaction.lock(key, Mode::Exclusive).wait().is_ok();
                has_table
                    && (0..ROWS).all(|_| with_key(numbers.draw(), &mut lock))
                    && transaction.commit().is_ok()
            }),
            Row::Refusal => meter.repeat(move || {
                let refusal = Self::try_acquire(node, out.any(numbers.draw()).0);
                matches!(refusal, Err(AcquireError::Held { owner: OWNER, .. }))
            }),
            Row::Renewal => meter.repeat(move || Self::renew(node, out.any(numbers.draw()))),
        }
    }
}
