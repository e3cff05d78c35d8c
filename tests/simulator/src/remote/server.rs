//! A node as its callers see it: the names of the bank's locks, and the time of the run.

use std::cell::Cell;
use std::ops::Bound;

use fastrand::Rng;
use tenure::node::Routing;
use tenure::{HashSeed, ManualClock, Node, ShardState, Space, Timestamp};

use super::holders::{POSITIONS, Tick};
use super::plan::{Setting, TICK, duration};
use tenure_test_support::setup::on;

/// A coordinator waits so many ticks for an answer.
pub(super) const CALL_TIMEOUT: Tick = 20;

pub(super) struct Server {
    pub(super) node: Node,
    /// The names of the rows, of 40 bytes each.
    pub(super) rows: [String; POSITIONS],
    /// Those of the semaphores.
    pub(super) quotas: [String; POSITIONS],
    pub(super) index: Space,
    clock: ManualClock,
    now: Cell<Tick>,
}

pub(super) fn bounds(first: usize, end: usize) -> (Bound<&'static str>, Bound<&'static str>) {
    let start = Bound::Included(Setting::bound(first));
    match end {
        // As in a span, where an empty end stands for no end.
        _ if end == first => (start, Bound::Excluded("")),
        POSITIONS => (start, Bound::Unbounded),
        _ => (start, Bound::Excluded(Setting::bound(end))),
    }
}

impl Server {
    pub(super) fn start(setting: Setting, has_callers: bool, now: Tick, rng: &mut Rng) -> Self {
        let clock = ManualClock::new();
        clock.advance(duration(rng.u64(..1_000_000)));
        let mut locks = on(&clock)
            .tick(TICK)
            .hash_seed(HashSeed::new(setting.seed.into()));
        if let Some(prevention) = setting.prevention {
            locks = locks.deadlock_prevention(prevention);
        }
        let mut node = Node::builder("bank", setting.routing).locks(locks);
        if has_callers {
            node = node.coordinating();
        }
        let node = node.build().unwrap();
        let name_at = |position: usize, first: u64| {
            let prefix = ["b", "d", "f", "h"][position];
            let mut names = (first..).map(|number| format!("{prefix}/{number:038}"));
            let is_there = |name: &String| node.slot_of(name) == Some(position as u32);
            let name = names.find(|name| setting.routing == Routing::Ranges || is_there(name));
            name.expect("each slot has a name")
        };
        let rows: [String; POSITIONS] = std::array::from_fn(|position| name_at(position, 0));
        Self {
            index: node.space(&rows[0]),
            rows,
            quotas: std::array::from_fn(|position| name_at(position, 1 << 32)),
            node,
            clock,
            now: Cell::new(now),
        }
    }

    /// Sets the clock after a tick or a pause.
    pub(super) fn wake(&self, now: Tick) {
        self.clock.advance(duration(now - self.now.replace(now)));
        self.node.advance();
    }

    /// Whether the position's shard is open or frozen here.
    pub(super) fn has(&self, position: usize) -> bool {
        let shard = self.node.route(&self.rows[position]);
        shard.is_some_and(|shard| shard.state != ShardState::Closed)
    }

    /// The tick of a time on this node's clock. One that has passed counts as the start of the run.
    pub(super) fn tick_of(&self, time: Timestamp) -> Tick {
        let left = time.checked_duration_since(self.node.now());
        left.map_or(0, |left| {
            self.now.get() + (left.as_nanos() / TICK.as_nanos()) as Tick
        })
    }
}
