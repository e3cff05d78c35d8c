//! Judges deadlocks by the history of the callers.
//!
//! A caller does not see its place in a queue, a grant on its way, or the parts of a request
//! that it has already. So a `Deadlock` is accepted if its cycle *may* have existed, and a cycle
//! counts as missed only if it *must* exist.

use std::collections::{BTreeMap, BTreeSet};

use tenure::{Key, OwnerId};

use super::Millis;
use super::history::{History, Lock, Request, RequestId};

/// A victim may be told so long after the end of its cycle, apart from the lag of the servers.
const NOTICE: Millis = 20;

/// The reason why one transaction may wait for another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    Waiter,
    Holder,
}

impl History {
    /// Judges the `Deadlock` with which that request has just failed.
    pub fn deadlock(&mut self, victim: RequestId, cycle: &[(OwnerId, Key)]) {
        self.deadlocks += 1;
        let owners: BTreeSet<_> = cycle.iter().map(|wait| wait.0).collect();
        let fault = if cycle.len() < 2 || owners.len() < cycle.len() || cycle[0].0 != victim.0 {
            "names no whole cycle"
        } else if let Some(waits) = self.find_cycle(victim, cycle) {
            if self.broken.insert(waits) {
                return;
            }
            "is the second for its cycle"
        } else {
            "names a cycle that has not existed"
        };
        let mut lines = vec![format!("at {} ms, a `Deadlock` {fault}", self.now)];
        for (owner, key) in cycle.iter().take(8) {
            lines.push(format!("owner {owner} waits for {key:?}; newest first:"));
            let requests = self.requests_of(*owner).iter().rev().take(6);
            lines.extend(requests.map(|request| format!("    {request:?}")));
        }
        self.findings.push(lines.join("\n"));
    }

    fn requests_of(&self, owner: OwnerId) -> &[Request] {
        self.requests.get(&owner).map_or(&[], Vec::as_slice)
    }

    /// The requests that have formed that cycle last.
    fn find_cycle(&self, victim: RequestId, cycle: &[(OwnerId, Key)]) -> Option<Vec<RequestId>> {
        let earliest = self.now.saturating_sub(NOTICE + self.lag);
        (earliest..=self.now).rev().find_map(|time| {
            let mut waits = vec![];
            let mut has_holder = false;
            for (at, &(owner, key)) in cycle.iter().enumerate() {
                let next = cycle[(at + 1) % cycle.len()].0;
                let (index, obstacle) = self.edge(owner, key, next, time)?;
                waits.push((owner, index));
                has_holder |= obstacle == Obstacle::Holder;
            }
            waits.sort_unstable();
            // Waiters alone stand in a line.
            (has_holder && waits.contains(&victim)).then_some(waits)
        })
    }

    /// The last request by which an owner may have waited for the next one at that time.
    fn edge(
        &self,
        owner: OwnerId,
        key: Key,
        next: OwnerId,
        time: Millis,
    ) -> Option<(usize, Obstacle)> {
        let requests = self.requests_of(owner).iter().enumerate().rev();
        let mut waits = requests.filter(|(_, request)| self.may_wait(request, time));
        waits.find_map(|(index, request)| {
            let is_named = |lock: &&Lock| lock.key.is_none_or(|own| own == key);
            let lock = request.locks.iter().find(is_named)?;
            let others = self.requests_of(next).iter();
            let obstacles = others.filter_map(|other| self.obstacle(lock, other, time));
            Some((index, obstacles.max()?))
        })
    }

    fn obstacle(&self, lock: &Lock, other: &Request, time: Millis) -> Option<Obstacle> {
        let has_parts = other.locks.len() > 1 || other.locks[0].key.is_none();
        // A request that was given up may have been granted.
        let may_hold = has_parts || other.granted.or(other.ended).is_some();
        if may_hold && self.may_count(other, time) && other.locks.iter().any(|it| it.excludes(lock))
        {
            Some(Obstacle::Holder)
        } else if self.may_wait(other, time) && other.locks.iter().any(|it| it.overlaps(lock)) {
            Some(Obstacle::Waiter)
        } else {
            None
        }
    }

    fn may_count(&self, request: &Request, time: Millis) -> bool {
        request.asked <= time && request.ended.is_none_or(|end| time <= end + self.lag)
    }

    fn may_wait(&self, request: &Request, time: Millis) -> bool {
        self.may_count(request, time) && request.granted.is_none_or(|grant| time <= grant)
    }

    /// The owners that have been in a cycle, or behind one, from that time until now.
    pub fn deadlocked_since(&self, time: Millis) -> Vec<OwnerId> {
        let mut waits = BTreeMap::new();
        for (&owner, requests) in &self.requests {
            let is_waiting = |it: &&Request| it.asked <= time && it.granted.or(it.ended).is_none();
            waits.extend(requests.last().filter(is_waiting).map(|wait| (owner, wait)));
        }
        // A `lock_all` waits for one key at a time. While others pass through its keys, it may have
        // yet to ask for the one that closes a cycle.
        waits.retain(|_, wait| {
            let mut all = self.requests.values().flatten();
            wait.locks.len() == 1 || !all.any(|it| it.granted > Some(time) && it.excludes(wait))
        });
        let blocks = |holder: OwnerId, wait: &Request| {
            let mut requests = self.requests_of(holder).iter();
            requests.any(|it| it.granted.is_some() && it.ended.is_none() && it.excludes(wait))
        };
        loop {
            let owners: Vec<_> = waits.keys().copied().collect();
            waits.retain(|&waiter, wait| owners.iter().any(|&it| it != waiter && blocks(it, wait)));
            if waits.len() == owners.len() {
                return owners;
            }
        }
    }
}
