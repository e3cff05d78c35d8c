//! The waits for hot keys while a node is slow.
//!
//! A wait gives its credit back when it joins a queue. So credits alone would let waiters in until
//! their cancellations and searches for deadlocks fill the node, and each hand-over would wait
//! behind those. Therefore a key has one such wait at a time, and the others stand in a *line*
//! here. Their holders have no locks, so that hides no cycle.
//!
//! A key gets a line while any node is slow, since waits on one node cause messages to the others.
//! The line stays until it is empty, so that no caller overtakes it.

use std::collections::BTreeMap;

use super::Calls;
use super::link::{OWN, UNKNOWN};
use crate::node::wire::RequestOp;
use crate::node::wire::link::LinkNumber;
use crate::types::{Key, Mode, Timestamp};

/// See the head of this file.
#[derive(Default)]
pub(super) struct HotKeys {
    /// The slots of the waits, by their keys and serial numbers. The first of each key is under
    /// way.
    lines: BTreeMap<(Key, u64), u32>,
    pub(super) slow_until: Timestamp,
}

impl HotKeys {
    fn first(&self, key: Key) -> Option<u32> {
        let mut line = self.lines.range((key, 0)..=(key, u64::MAX));
        line.next().map(|(_, &request)| request)
    }
}

impl Calls {
    /// Puts new work into the line of its key, if it needs one. True if another wait is ahead.
    #[inline]
    pub(super) fn join_line(&mut self, request: u32, lane: LinkNumber, now: Timestamp) -> bool {
        let is_slow = now < self.hot_keys.slow_until;
        if !is_slow && self.hot_keys.lines.is_empty() || lane == OWN {
            return false;
        }
        let open = &mut self.requests[request as usize];
        let call = &self.all[open.call];
        let (RequestOp::Lock(ask), [item]) = (&call.op, &call.items[..]) else {
            return false;
        };
        // With options, its owner may hold the key already.
        let holds_nothing =
            ask.options.is_none() && ask.turn.is_some_and(|turn| turn.standing.locks == 0);
        let is_behind = self.hot_keys.first(item.target.key).is_some();
        open.is_in_line =
            ask.waits && holds_nothing && item.mode == Mode::Exclusive && (is_slow || is_behind);
        if open.is_in_line {
            open.lane = lane;
            (self.hot_keys.lines).insert((item.target.key, open.serial), request);
        }
        open.is_in_line && is_behind
    }

    /// Takes a wait out of its line. If it was the first one, the next one goes.
    #[cold]
    pub(super) fn leave_line(&mut self, request: u32) {
        let open = &mut self.requests[request as usize];
        open.is_in_line = false;
        let target = &self.all[open.call].items[0].target;
        let was_first = self.hot_keys.first(target.key) == Some(request);
        self.hot_keys.lines.remove(&(target.key, open.serial));
        if was_first && let Some(next) = self.hot_keys.first(target.key) {
            let node = self.routes.nodes.at(target.place.start());
            let lane = node.map_or(UNKNOWN, |node| self.links.lane_of(node));
            self.enqueue(next, lane);
        }
    }
}
