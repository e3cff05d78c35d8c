//! The calls on a node as a database has it: 256 shards, keys of 40 bytes, and other leases held.

use std::borrow::Borrow;
use std::hint::black_box;

use tenure::Builder;
use tenure::node::Routing;

use crate::contender::Contender;
use crate::measure::{Meter, Numbers};
use crate::nodes::{self, Long, Name, OWNER, SHARDS, TTL, shard_of};
pub use crate::subjects::RealNode;

/// The routings, with their names in rows.
pub const ROUTINGS: [(&str, Routing); 3] = [
    ("Hashed", Routing::Hashed { slots: SHARDS }),
    ("Caller", Routing::Caller { slots: SHARDS }),
    ("Ranges", Routing::Ranges),
];

/// The table of all rows.
const TABLE: &[u8] = b"account";
/// The rows of a transaction.
const ROWS: usize = 10;

/// A call.
#[derive(Clone, Copy, Debug)]
pub enum Row {
    /// The acquisition of a new key, and its release.
    Pair,
    /// An intention lock on a table, 10 new keys, and the commit.
    Transaction,
    /// The acquisition of a key that is held.
    Refusal,
    /// The renewal of a lease that is held, by its key and token.
    Renewal,
}

/// The key of a number. As in a database, the compiler does not know its length.
struct Key(Long);

impl Borrow<[u8]> for Key {
    #[inline(always)]
    fn borrow(&self) -> &[u8] {
        black_box(&self.0)
    }
}

/// A table with leases held. If it routes `BY_CALLER`, the number of a key chooses its shard.
pub struct Loaded<C, const BY_CALLER: bool> {
    /// The contender.
    pub table: C,
    /// The number of each key that is held, and its token.
    held: Box<[(u64, u64)]>,
}

impl<const BY_CALLER: bool> Loaded<RealNode<BY_CALLER>, BY_CALLER> {
    /// `tenure`: a node that has a term.
    pub fn node(routing: Routing, locks: Builder, held: usize) -> Self {
        let loaded = Self::new(RealNode(nodes::with_term(routing, locks)), held);
        let loaded = loaded.expect("free keys");
        // A table that has just been filled is still growing.
        while loaded.table.0.stats().resizing {
            loaded.table.0.advance();
        }
        loaded
    }
}

impl<C: Contender, const BY_CALLER: bool> Loaded<C, BY_CALLER> {
    /// Takes so many leases in an empty table. Returns `None` if one is refused.
    pub(super) fn new(table: C, held: usize) -> Option<Self> {
        // No thread of a measurement has this number, and so none of these keys.
        let mut numbers = Numbers::new(0xFF, 0);
        let keep = |_| {
            let number = numbers.draw();
            let lease = Self::acquire(&table, number).ok()?;
            let token = C::token(&lease);
            table.keep(lease);
            Some((number, token))
        };
        let held = (0..held).map(keep).collect::<Option<_>>()?;
        Some(Self { table, held })
    }

    #[inline(always)]
    fn shard(number: u64) -> u32 {
        if BY_CALLER {
            shard_of(number, SHARDS)
        } else {
            0
        }
    }

    #[inline(always)]
    fn acquire(table: &C, number: u64) -> Result<C::Lease<'_>, C::Refusal> {
        table.acquire(
            Self::shard(number),
            Key(Long::of(number)).borrow(),
            OWNER.0,
            TTL,
        )
    }

    /// Repeats the call of a row.
    pub fn repeat<M: Meter>(&self, row: Row, meter: M) -> M::Reading {
        let (Self { table, held }, mut numbers) = (self, meter.numbers());
        let any = move |random| held[shard_of(random, held.len() as u32) as usize];
        match row {
            Row::Pair => meter.repeat(move || match Self::acquire(table, numbers.draw()) {
                Ok(lease) => table.release(lease),
                Err(_) => false,
            }),
            Row::Transaction => meter.repeat(move || {
                let home = numbers.draw();
                let rows = (0..ROWS).map(|_| Key(Long::of(numbers.draw())));
                table.transaction(Self::shard(home), home, black_box(TABLE), rows) == Some(true)
            }),
            Row::Refusal => meter.repeat(move || {
                let (number, _) = any(numbers.draw());
                let answer = Self::acquire(table, number);
                answer.as_ref().map_err(black_box).is_err()
            }),
            Row::Renewal => meter.repeat(move || {
                let (number, token) = any(numbers.draw());
                let key = Key(Long::of(number));
                table.renew(Self::shard(number), key.borrow(), token, TTL) == Some(true)
            }),
        }
    }
}
