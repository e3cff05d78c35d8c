//! On a node: which spaces may have a lock or a waiter in a span. So a move visits the spaces of
//! its shard only.
//!
//! A space has *regions*: disjoint intervals of positions, which cover all its locks and waiters.
//! With slots, its one region is the slot of its name. With ranges of keys, a region is the span
//! that a shard had when the space was first asked for a lock there. So further locks in that shard
//! cost one search of the space's own regions.
//!
//! A split or a release leaves regions that are too wide, which does no harm. They are *narrowed*
//! to the shards that have a lock or a waiter when a move finds them, and when their number has
//! doubled.
//!
//! A request adds its region, *then* reads the gate. A freeze closes the gate, *then* searches the
//! regions. If the request has the mutex of the index first, the freeze finds the space. If the
//! freeze has it first, the request is refused.
//!
//! That mutex is taken under the lock of the space, and no lock is taken inside it.

use std::collections::BTreeMap;

use super::{LockedSpace, STRIPES};
use crate::engine::{LazyStripes, stripes};
use crate::error::AcquireError;
use crate::queue::{IntervalIndex, RangeTable};
use crate::routing::{KeyRouter, Routing, Span};
use crate::sync::Mutex;
use crate::table::Layout;
use crate::types::{Interval, Key, Mode, Point};

/// Regions are narrowed when there are this many more than twice the number after the last
/// narrowing.
const SPARE: usize = 8;
/// The index has a tree for each kind of mode. Regions need only one.
const ANY: Mode = Mode::Exclusive;

/// The regions of all spaces, each with the number of its space.
#[derive(Debug)]
pub(super) struct RegionIndex(LazyStripes<Mutex<IntervalIndex<u64>>, STRIPES>);

/// The regions of one space.
#[derive(Debug, Default)]
pub(super) struct Regions {
    /// The end of each, by its start.
    ends: BTreeMap<Point, Point>,
    /// Their number when all were last narrowed.
    needed: usize,
}

impl RegionIndex {
    pub(super) fn new() -> Self {
        Self(stripes())
    }

    /// The numbers of the spaces with a region in the span, each once.
    pub(super) fn spaces_in(&self, span: &Span) -> Vec<u64> {
        let mut numbers = vec![];
        let positions = span.positions();
        for stripe in self.0.iter() {
            stripe.lock().find(u64::MAX, &positions, |number| {
                numbers.push(number);
                None::<()>
            });
        }
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }

    /// Gives a new space its region, if the node has slots.
    pub(super) fn add_space(&self, number: u64, name: Key, routing: Routing) -> Regions {
        let mut regions = Regions::default();
        let slot = routing.slot(name);
        if slot < routing.slots() {
            self.replace(number, &mut regions, &[], &[Span::from(slot).positions()]);
        }
        regions
    }

    pub(super) fn remove_space(&self, number: u64, regions: &mut Regions) {
        if !regions.ends.is_empty() {
            let all = regions.overlapping(&Interval::all());
            self.replace(number, regions, &all, &[]);
        }
    }

    /// In one step, so that no search misses the space in between.
    fn replace(&self, number: u64, regions: &mut Regions, old: &[Interval], new: &[Interval]) {
        let mut index = self.0[number as usize % STRIPES].lock();
        for region in old {
            index.remove(ANY, region, number);
            regions.ends.remove(&region.start);
        }
        for region in new {
            index.insert(ANY, region, number, number);
            let Interval { start, end } = region.clone();
            regions.ends.insert(start, end);
        }
    }
}

impl Regions {
    fn cover(&self, interval: &Interval) -> bool {
        let last = self.ends.range(..=&interval.start).next_back();
        last.is_some_and(|(_, end)| interval.start < *end && interval.end <= *end)
    }

    /// The last one first.
    #[inline(never)]
    fn overlapping(&self, interval: &Interval) -> Vec<Interval> {
        let mut found = vec![];
        for (start, end) in self.ends.range(..&interval.end).rev() {
            if *end <= interval.start {
                break;
            }
            found.push(Interval {
                start: start.clone(),
                end: end.clone(),
            });
        }
        found
    }
}

/// The positions of the shard that has this one; all, if there is no such shard.
fn shard_at(routes: KeyRouter<'_>, position: &Point) -> Interval {
    let mut buffer = [0; 16];
    let map = routes.map();
    let record = position
        .bytes(&mut buffer)
        .and_then(|bytes| map.find(bytes));
    record.map_or_else(Interval::all, |record| record.span.positions())
}

/// The smallest interval that has both.
fn hull(one: Interval, other: &Interval) -> Interval {
    Interval {
        start: one.start.min(other.start.clone()),
        end: one.end.max(other.end.clone()),
    }
}

/// A position in `part` that a lock or a waiter has.
fn used_in(table: &RangeTable, part: &Interval) -> Option<Point> {
    if let Some(lock) = table.any_overlapping(part)
        && let Some(held) = lock.intervals().iter().find_map(|piece| piece.within(part))
    {
        return Some(held.start);
    }
    let mut waiters = table.waiters_against(part, Mode::Exclusive);
    let awaited = waiters.find_map(|(_, ask)| ask.interval.within(part))?;
    Some(awaited.start)
}

impl<L: Layout> LockedSpace<'_, L> {
    /// Fails unless the interval can get a token. From then on, a freeze of any of its shards finds
    /// this space.
    #[inline]
    pub(super) fn enter_shard(&mut self, interval: &Interval) -> Result<(), AcquireError> {
        // First, so that a request that is refused leaves no region.
        self.gate(interval)?;
        if self.add_region(interval) {
            self.gate(interval)?;
        }
        Ok(())
    }

    /// Makes the regions cover a lock or a waiter that is about to be added. False if they do
    /// already.
    #[inline]
    pub(super) fn add_region(&mut self, interval: &Interval) -> bool {
        let is_new = self.ranges().is_some() && !self.state.regions.cover(interval);
        if is_new {
            self.add_region_slow(interval);
        }
        is_new
    }

    #[cold]
    fn add_region_slow(&mut self, interval: &Interval) {
        if self.state.regions.ends.len() > 2 * self.state.regions.needed + SPARE {
            self.narrow_regions(&Interval::all());
            self.state.regions.needed = self.state.regions.ends.len();
        }
        let Some(routes) = self.ranges() else {
            return;
        };
        let wanted = hull(shard_at(routes, &interval.start), interval);
        let old = self.state.regions.overlapping(&wanted);
        let new = old.iter().fold(wanted, hull);
        self.replace_regions(&old, &[new]);
    }

    /// Narrows the regions that overlap these positions. Takes a search for each shard that they
    /// keep.
    pub(super) fn narrow_regions(&mut self, positions: &Interval) {
        let Some(routes) = self.ranges() else {
            return;
        };
        let old = self.state.regions.overlapping(positions);
        let mut parts = old.clone();
        let mut new = vec![];
        while let Some(part) = parts.pop() {
            if let Some(used) = used_in(&self.state.table, &part) {
                let shard = shard_at(routes, &used);
                if let Some(region) = shard.within(&part) {
                    new.push(region);
                }
                parts.extend(part.without(&shard));
            }
        }
        if old != new {
            self.replace_regions(&old, &new);
        }
    }

    fn replace_regions(&mut self, old: &[Interval], new: &[Interval]) {
        let index = &self.spaces.regions;
        index.replace(self.space.number, &mut self.state.regions, old, new);
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
