//! The keys of a run, their names and their spans.
//!
//! The key space has [`UNITS`] units, and a shard is a range of them. A unit is a slot, or the keys
//! between two bounds. Each unit has a short name and one of 40 bytes. One space has [`POSITIONS`]
//! positions. Under `Routing::Ranges` two of them are in each unit; otherwise all are in the first.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use tenure::node::{Routing, Span};
use tenure::{HashSeed, Key, LockManager, Node, Space, ToKey};

pub const NODES: usize = 3;
pub const LOGS: usize = 2;
pub const UNITS: usize = 4;
pub const KEYS: usize = 2 * UNITS;
pub const POSITIONS: usize = 2 * UNITS;

/// The first key of each unit under `Routing::Ranges`. The last two differ only after the 15 bytes
/// that a `Key` holds.
const BOUNDS: [&str; UNITS + 1] = ["", "a", "tenants/0000000001/1", "tenants/0000000001/2", ""];

/// What a lock is on: a key, or the positions from the first to the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Key(usize),
    Range(usize, usize),
}

impl Target {
    pub fn is_key(self) -> bool {
        matches!(self, Self::Key(_))
    }

    /// The keys and positions in it, numbered in one sequence.
    pub fn points(self) -> RangeInclusive<usize> {
        match self {
            Self::Key(key) => key..=key,
            Self::Range(first, last) => KEYS + first..=KEYS + last,
        }
    }

    /// One bit for each of its points.
    pub fn cover(self) -> u16 {
        self.points().map(|point| 1 << point).sum()
    }

    pub fn units(self, routing: Routing) -> RangeInclusive<usize> {
        match self {
            Self::Key(key) => key / 2..=key / 2,
            Self::Range(first, last) if routing == Routing::Ranges => first / 2..=last / 2,
            Self::Range(..) => 0..=0,
        }
    }
}

/// A TTL that has to be rounded up to so many ticks (I3).
pub fn ttl(ticks: u64) -> Duration {
    Duration::from_micros(ticks * 1000 - ticks % 2 * 300)
}

pub fn ticks(length: Duration) -> u64 {
    length.as_micros().div_ceil(1000) as u64
}

/// A key as a caller passes it.
#[derive(Clone, Debug)]
pub enum Name {
    Text(String),
    InSlot(Key),
}

impl ToKey for Name {
    fn to_key(&self, seed: &HashSeed) -> Key {
        match self {
            Self::Text(text) => text.to_key(seed),
            Self::InSlot(key) => *key,
        }
    }

    fn key_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Text(text) => Some(text.as_bytes()),
            Self::InSlot(_) => None,
        }
    }

    fn is_key_identity(&self) -> bool {
        matches!(self, Self::InSlot(_))
    }
}

#[derive(Debug)]
pub struct Layout {
    routing: Routing,
    pub names: Vec<Name>,
    /// A further name in each unit, which the specification does not know.
    pub spares: Vec<Name>,
    pub space: Name,
    pub keys: BTreeMap<Target, Key>,
    pub targets: BTreeMap<Key, Target>,
}

/// A name that sorts into the unit of this key or position.
fn text(point: usize, number: usize) -> String {
    let short = format!("{}.{number}", BOUNDS[point / 2]);
    if point.is_multiple_of(2) {
        short
    } else {
        format!("{short:~<40}")
    }
}

/// The bounds of a range, as byte strings.
pub fn bounds(first: usize, last: usize) -> RangeInclusive<String> {
    text(first, 0)..=text(last, 0)
}

impl Layout {
    /// `node` is `None` for a plain manager.
    pub fn new(routing: Routing, locks: &LockManager, node: Option<&Node>) -> Self {
        let name = |key: usize, skips: usize| match (node, routing) {
            (Some(node), Routing::Caller { .. }) => {
                Name::InSlot(node.shard(key as u32 / 2).key(text(key % 2, skips)))
            }
            (Some(node), Routing::Hashed { .. }) => {
                let names = (0..).map(|number| text(key % 2, number));
                Name::Text(
                    names
                        .filter(|name| node.slot_of(name) == Some(key as u32 / 2))
                        .nth(skips)
                        .expect("an endless search"),
                )
            }
            _ => Name::Text(text(key, skips)),
        };
        let names: Vec<_> = (0..KEYS).map(|key| name(key, 0)).collect();
        let space = locks.space(&names[1]);
        let keys = (0..KEYS).map(|key| (Target::Key(key), locks.key(&names[key])));
        let ranges =
            (0..POSITIONS).flat_map(|first| (first..POSITIONS).map(move |last| (first, last)));
        let ranges = ranges.map(|(first, last)| {
            (
                Target::Range(first, last),
                range_key(routing, &space, first, last),
            )
        });
        let keys: BTreeMap<_, _> = keys.chain(ranges).collect();
        let targets = keys.iter().map(|(&target, &key)| (key, target)).collect();
        Self {
            routing,
            space: names[1].clone(),
            spares: (0..UNITS).map(|unit| name(2 * unit + 1, 1)).collect(),
            names,
            keys,
            targets,
        }
    }

    pub fn span(&self, units: &Range<usize>) -> Span {
        match self.routing {
            Routing::Ranges => Span::keys(BOUNDS[units.start], BOUNDS[units.end]),
            _ => Span::slots(units.start as u32..units.end as u32),
        }
    }
}

/// Positions are byte strings under `Routing::Ranges`, and numbers otherwise.
fn range_key(routing: Routing, space: &Space, first: usize, last: usize) -> Key {
    match routing {
        Routing::Ranges => space.byte_key(bounds(first, last)),
        _ => space.key(first as u64..=last as u64),
    }
}
