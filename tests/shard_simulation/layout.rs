//! The options of a run, its keys and its spans.
//!
//! The key space has [`UNITS`] units, and a shard is a range of them. A unit is a slot, or the keys between two bounds.

use std::ops::Range;

use tenure::node::{Routing, Span};
use tenure::{HashSeed, Key, LockManager, ManualClock, Node};

pub(crate) const UNITS: usize = 8;
pub(crate) const KEYS: usize = 2 * UNITS;
/// So many seeds in a row have all combinations of routing, term and limit.
pub(crate) const VARIANTS: u64 = 12;

/// The first key of each unit under `Routing::Ranges`. Some differ only after the 15 bytes that a `Key` has room for.
const BOUNDS: [&[u8]; UNITS] = [
    b"",
    b"\0\0\0\0\0\0\x01\0",
    b"a",
    b"fifteen bytes..",
    b"fifteen bytes..\x01",
    b"tenants/0000000001/orders/1",
    b"tenants/0000000001/orders/2",
    b"\xff\xff",
];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) routing: Routing,
    pub(crate) has_term: bool,
    pub(crate) limit: Option<usize>,
    hash_seed: u64,
}

/// A key as a caller passes it to a node.
#[derive(Clone, Debug)]
pub(crate) enum Name {
    Number(u64),
    Bytes(Vec<u8>),
    InSlot(Key),
}

/// Evaluates `$call` with `$name` bound to the value in a [`Name`], which has one of several types.
macro_rules! with_name {
    ($of:expr, |$name:ident| $call:expr) => {
        match &$of {
            $crate::layout::Name::Number($name) => $call,
            $crate::layout::Name::Bytes($name) => $call,
            $crate::layout::Name::InSlot($name) => $call,
        }
    };
}
pub(crate) use with_name;

#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) options: Options,
    /// For calls of a node. Keys `2 * u` and `2 * u + 1` are in unit `u`.
    pub(crate) names: Vec<Name>,
    /// The same keys for calls of a shard's handle.
    pub(crate) names_in_shard: Vec<Name>,
}

pub(crate) fn unit_of(key: usize) -> usize {
    key / 2
}

pub(crate) fn keys_of(units: &Range<usize>) -> Range<usize> {
    2 * units.start..2 * units.end
}

impl Options {
    fn new(seed: u64) -> Self {
        let slots = UNITS as u32;
        Self {
            routing: match seed % 3 {
                0 => Routing::Hashed { slots },
                1 => Routing::Caller { slots },
                _ => Routing::Ranges,
            },
            has_term: seed / 3 % 2 == 1,
            limit: (seed / 6 % 2 == 1).then_some(4),
            hash_seed: seed,
        }
    }

    pub(crate) fn node(self, cluster: &str, clock: &ManualClock) -> Node {
        let locks = LockManager::builder().clock(clock.clone()).driver(false);
        let locks = locks.hash_seed(HashSeed::new(self.hash_seed.into()));
        let mut builder = Node::builder(cluster, self.routing).locks(locks);
        if self.has_term {
            builder = builder.with_term();
        }
        if let Some(limit) = self.limit {
            builder = builder.max_leases_per_shard(limit);
        }
        builder.build().expect("these options are in order")
    }
}

impl Layout {
    pub(crate) fn new(seed: u64) -> Self {
        let options = Options::new(seed);
        let node = options.node("simulation", &ManualClock::new());
        let names_in_shard: Vec<_> = (0..KEYS).map(|key| name(&node, key)).collect();
        let mut names = names_in_shard.clone();
        if matches!(options.routing, Routing::Caller { .. }) {
            for (key, name) in names.iter_mut().enumerate() {
                let shard = node.shard(unit_of(key) as u32);
                *name = Name::InSlot(with_name!(*name, |it| shard.key(it)));
            }
        }
        Self {
            options,
            names,
            names_in_shard,
        }
    }

    pub(crate) fn span(&self, units: &Range<usize>) -> Span {
        match self.options.routing {
            Routing::Ranges => Span::keys(
                BOUNDS[units.start],
                BOUNDS.get(units.end).unwrap_or(&&[][..]),
            ),
            _ => Span::slots(units.start as u32..units.end as u32),
        }
    }
}

/// The first key of a unit is short, or its bound. The second one is long.
fn name(node: &Node, key: usize) -> Name {
    let (unit, is_long) = (unit_of(key), key % 2 == 1);
    let numbered = |number: u64| {
        if is_long {
            Name::Bytes(format!("a name of more than 15 bytes: {number}").into())
        } else {
            Name::Number(number)
        }
    };
    match node.routing() {
        Routing::Ranges if is_long => {
            Name::Bytes([BOUNDS[unit], &[0; 6], b"\0 and more bytes"].concat())
        }
        Routing::Ranges if unit < 2 => Name::Number(255 + unit as u64),
        Routing::Ranges => Name::Bytes(BOUNDS[unit].to_vec()),
        // All slots have the same two names.
        Routing::Caller { .. } => numbered(7),
        _ => (0..1000)
            .map(numbered)
            .find(|name| with_name!(*name, |it| node.slot_of(it)) == Some(unit as u32))
            .expect("a thousand names reach every slot"),
    }
}
