//! The nodes that are measured, and their keys.

use std::hash::Hash;
use std::time::Duration;

use tenure::node::{LogReplica, NodeBuilder, Routing, Span};
use tenure::{AcquireError, Builder, Lease, Mode, Node, OwnerId};

/// Longer than any run.
pub const TTL: Duration = Duration::from_secs(3_600);

/// Of the leases that `versus` acquires and releases.
pub const BRIEF_TTL: Duration = Duration::from_secs(10);

/// Of most leases.
pub const OWNER: OwnerId = OwnerId(1);

/// The shards of a node, unless a table varies their number.
pub const SHARDS: u32 = 256;

/// With default options.
pub fn builder(routing: Routing) -> NodeBuilder {
    Node::builder("bench", routing)
}

/// A node that serves each of its slots as a shard.
pub fn of_slots(builder: NodeBuilder, slots: u32) -> Node {
    let node = builder.build().expect("valid settings");
    for slot in 0..slots {
        node.open(slot, 1).expect("a new shard");
    }
    node
}

/// Commits all proposals of a log that has no other replica.
pub fn commit(log: &LogReplica) {
    while let Some(proposal) = log.next_proposal().now() {
        let applied = log.apply(log.applied() + 1, proposal.bytes());
        applied.expect("in order");
    }
}

/// A node under `Routing::Caller`.
pub fn by_caller(slots: u32) -> Node {
    of_slots(builder(Routing::Caller { slots }), slots)
}

/// A node under `Routing::Hashed`.
pub fn hashed(slots: u32) -> Node {
    of_slots(builder(Routing::Hashed { slots }), slots)
}

/// A node that serves all keys, in so many equal ranges.
pub fn of_ranges<K: Name>(shards: u32) -> Node {
    in_ranges::<K>(builder(Routing::Ranges), shards)
}

/// The same with these options.
pub fn in_ranges<K: Name>(builder: NodeBuilder, shards: u32) -> Node {
    let node = builder.build().expect("valid settings");
    let mut start = vec![];
    for end in boundaries::<K>(shards).map(K::bytes).chain([vec![]]) {
        node.open(Span::keys(&start, &end), 1).expect("a new shard");
        start = end;
    }
    node
}

/// A node with [`SHARDS`] shards, whose term lasts for the run. Its ranges are those of [`Long`]
/// keys.
pub fn with_term(routing: Routing, locks: Builder) -> Node {
    let builder = builder(routing).locks(locks).with_term();
    let node = match routing {
        Routing::Ranges => in_ranges::<Long>(builder, SHARDS),
        _ => of_slots(builder, SHARDS),
    };
    node.extend_term(node.now().saturating_add(TTL));
    node
}

/// The first key of each of so many equal ranges, except the lowest.
pub fn boundaries<K: Name>(shards: u32) -> impl Iterator<Item = K> {
    let width = u64::MAX / u64::from(shards);
    (1..u64::from(shards)).map(move |shard| K::of(shard * width))
}

/// The first key of each shard under `Routing::Ranges`, in ascending order. The lowest shard has
/// none: it takes all keys below these.
pub fn range_starts() -> Vec<Vec<u8>> {
    boundaries::<Long>(SHARDS).map(Name::bytes).collect()
}

/// The high bits of a number choose one of so many shards.
#[inline(always)]
pub fn shard_of(number: u64, shards: u32) -> u32 {
    (((number >> 32) * u64::from(shards)) >> 32) as u32
}

/// A type of key. Keys are in the order of their numbers.
pub trait Name: Copy + Ord + Hash + Send + Sync {
    /// The key of a number.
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
pub type Long = [u8; 40];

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
pub fn pair_in(node: &Node, shard: u32, key: u64) -> bool {
    released(node.shard(shard).try_acquire(key, OWNER, TTL))
}

/// A transaction of 10 locks, in the one of [`SHARDS`] shards that the number chooses.
#[inline]
pub fn ten(node: &Node, number: u64) -> bool {
    let mut transaction = node.shard(shard_of(number, SHARDS)).transaction(OWNER, TTL);
    let mut keys = (0..10).map(|row| number ^ row << 8);
    keys.all(|key| transaction.try_lock(key, Mode::Exclusive).is_ok())
        && transaction.commit().is_ok()
}

/// Whether the lease was granted and released. Not by `is_ok_and`, which the compiler may leave as
/// a call.
#[inline(always)]
pub fn released(granted: Result<Lease<'_>, AcquireError>) -> bool {
    match granted {
        Ok(lease) => lease.release().is_ok(),
        Err(_) => false,
    }
}
