//! The nodes that are measured, and their keys.

use std::hash::Hash;

use tenure::node::{NodeBuilder, Routing, Span};
use tenure::{AcquireError, Builder, Lease, Node, OwnerId};
pub(crate) use tenure_benches::peer::{TTL, shard_of};

pub(crate) const OWNER: OwnerId = OwnerId(1);

/// The shards of a node, unless a table varies their number.
pub(crate) const SHARDS: u32 = 256;

/// Repeats an operation, and measures it.
pub(crate) trait Meter {
    type Reading;

    /// Random numbers for the keys.
    fn numbers(&self) -> Numbers;

    /// The operation says whether it succeeded.
    fn repeat(self, operation: impl FnMut() -> bool) -> Self::Reading;
}

pub(crate) fn builder(routing: Routing) -> NodeBuilder {
    Node::builder("bench", routing)
}

/// A node that serves each of its slots as a shard.
pub(crate) fn of_slots(builder: NodeBuilder, slots: u32) -> Node {
    let node = builder.build().expect("valid settings");
    for slot in 0..slots {
        node.open(slot, 1).expect("a new shard");
    }
    node
}

pub(crate) fn by_caller(slots: u32) -> Node {
    of_slots(builder(Routing::Caller { slots }), slots)
}

pub(crate) fn hashed(slots: u32) -> Node {
    of_slots(builder(Routing::Hashed { slots }), slots)
}

/// A node that serves all keys, in so many equal ranges.
pub(crate) fn of_ranges<K: Name>(shards: u32) -> Node {
    in_ranges::<K>(builder(Routing::Ranges), shards)
}

/// The same with these options.
pub(crate) fn in_ranges<K: Name>(builder: NodeBuilder, shards: u32) -> Node {
    let node = builder.build().expect("valid settings");
    let mut start = vec![];
    for end in boundaries::<K>(shards).map(K::bytes).chain([vec![]]) {
        node.open(Span::keys(&start, &end), 1).expect("a new shard");
        start = end;
    }
    node
}

/// A node with [`SHARDS`] shards, whose term lasts for the run. Its ranges are those of [`Long`] keys.
pub(crate) fn with_term(routing: Routing, locks: Builder) -> Node {
    let builder = builder(routing).locks(locks).with_term();
    let node = match routing {
        Routing::Ranges => in_ranges::<Long>(builder, SHARDS),
        _ => of_slots(builder, SHARDS),
    };
    node.extend_term(node.now().saturating_add(TTL));
    node
}

/// The first key of each of so many equal ranges, except the lowest.
pub(crate) fn boundaries<K: Name>(shards: u32) -> impl Iterator<Item = K> {
    let width = u64::MAX / u64::from(shards);
    (1..u64::from(shards)).map(move |shard| K::of(shard * width))
}

/// A type of key. Keys are in the order of their numbers.
pub(crate) trait Name: Copy + Ord + Hash + Send + Sync {
    fn of(number: u64) -> Self;
    /// As a span has it.
    fn bytes(self) -> Vec<u8>;
    /// Acquires and releases.
    fn pair(&self, node: &Node) -> bool;
}

impl Name for u64 {
    #[inline(always)]
    fn of(number: u64) -> Self {
        number
    }

    fn bytes(self) -> Vec<u8> {
        self.to_be_bytes().into()
    }

    #[inline(always)]
    fn pair(&self, node: &Node) -> bool {
        released(node.try_acquire(*self, OWNER, TTL))
    }
}

/// A table's prefix, a row's number and a column's name.
pub(crate) type Long = [u8; 40];

impl Name for Long {
    #[inline(always)]
    fn of(number: u64) -> Self {
        let mut key = *b"account/......../balance-in-euro-cents/1";
        key[8..16].copy_from_slice(&number.to_be_bytes());
        key
    }

    fn bytes(self) -> Vec<u8> {
        self.into()
    }

    #[inline(always)]
    fn pair(&self, node: &Node) -> bool {
        released(node.try_acquire(self.as_slice(), OWNER, TTL))
    }
}

/// Acquires and releases a key of a shard that the caller names.
#[inline(always)]
pub(crate) fn pair_in(node: &Node, shard: u32, key: u64) -> bool {
    released(node.shard(shard).try_acquire(key, OWNER, TTL))
}

/// Whether the lease was granted and released. Not by `is_ok_and`, which the compiler may leave as a call.
#[inline(always)]
pub(crate) fn released(granted: Result<Lease<'_>, AcquireError>) -> bool {
    match granted {
        Ok(lease) => lease.release().is_ok(),
        Err(_) => false,
    }
}

/// Random numbers of keys, by Knuth's linear congruential generator. No two threads get the same.
pub(crate) struct Numbers {
    state: u64,
    thread: u64,
}

impl Numbers {
    pub(crate) fn new(thread: u64, round: u64) -> Self {
        let state = (round << 8 | thread).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        Self { state, thread }
    }

    #[inline(always)]
    pub(crate) fn draw(&mut self) -> u64 {
        let product = self.state.wrapping_mul(6_364_136_223_846_793_005);
        self.state = product.wrapping_add(1_442_695_040_888_963_407);
        self.state & !0xFF | self.thread
    }
}
