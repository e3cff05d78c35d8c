//! The findings of all nodes, put together. It keeps no more than one page and one reply.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry as Slot;

use super::found::{Deadlock, HotKey, Lock, RowId};
use super::messages::{
    Census, ClientTally, EndCounts, Findings, InspectionQuestion, ListedLock, ReportedNode,
};
use super::roster::Rosters;
use crate::types::{Key, SharedSort, SlabMap};

/// The most deadlocks of a list.
const MOST_DEADLOCKS: usize = 64;

/// See the head of this file.
#[derive(Default)]
pub(super) struct Merged {
    pub(super) items: BTreeMap<RowId, ListedLock>,
    /// Rows behind this one were left out.
    pub(super) last: Option<RowId>,
    pub(super) census: Census,
    /// The hottest first.
    pub(super) hot: Vec<HotKey>,
    /// The newest first.
    pub(super) deadlocks: Vec<Deadlock>,
    pub(super) names: SlabMap<Key, Vec<u8>>,
    /// By the numbers of their requests.
    pub(super) counts: SlabMap<u64, EndCounts>,
    /// By their origins.
    pub(super) clients: BTreeMap<u64, ClientTally>,
    /// Clients behind this one were left out.
    pub(super) last_client: Option<u64>,
    /// A node may have several.
    pub(super) reports: Vec<ReportedNode>,
    pub(super) rosters: Rosters,
}

/// Puts the hottest keys first.
pub(super) fn sort_by_heat(keys: &mut [HotKey]) {
    keys.order_by_key(|hot| (Reverse((hot.waiters, hot.longest_wait)), hot.key.key));
}

impl Merged {
    pub(super) fn add(&mut self, question: &InspectionQuestion, findings: Findings) {
        match question {
            InspectionQuestion::List(listing) => self.add_items(findings, listing.query.limit),
            InspectionQuestion::Hot(limit) => {
                self.hot.extend(findings.hot);
                sort_by_heat(&mut self.hot);
                // A range may have waiters on several nodes.
                let mut seen = foldhash::HashSet::default();
                self.hot.retain(|hot| seen.insert(hot.key.key));
                self.hot.truncate(*limit);
            }
            InspectionQuestion::Deadlocks => {
                for deadlock in findings.deadlocks {
                    if self
                        .deadlocks
                        .iter()
                        .all(|own| own.identity != deadlock.identity)
                    {
                        self.deadlocks.push(deadlock);
                    }
                }
                self.deadlocks
                    .order_by_key(|own| (own.age, Reverse(own.identity)));
                self.deadlocks.truncate(MOST_DEADLOCKS);
            }
            InspectionQuestion::Names(_) => self.names.extend(findings.names),
            InspectionQuestion::Clients(..) => self.add_clients(findings),
            InspectionQuestion::Shards => self.reports.extend(findings.report),
            InspectionQuestion::End(..) => {}
        }
    }

    fn add_clients(&mut self, findings: Findings) {
        self.census.add(findings.census);
        let last = findings
            .clients
            .last()
            .filter(|_| findings.has_more_clients);
        let last = last.map(|tally| tally.origin);
        self.last_client = self.last_client.into_iter().chain(last).min();
        for tally in findings.clients {
            match self.clients.entry(tally.origin) {
                Slot::Vacant(slot) => _ = slot.insert(tally),
                Slot::Occupied(slot) => slot.into_mut().add(&tally),
            }
        }
        (self.clients).retain(|&origin, _| self.last_client.is_none_or(|last| origin <= last));
    }

    fn add_items(&mut self, findings: Findings, limit: usize) {
        self.census.add(findings.census);
        self.last = self.last.into_iter().chain(findings.last).min();
        for item in findings.items {
            match self.items.entry(item.lock.row()) {
                Slot::Vacant(slot) => _ = slot.insert(item),
                Slot::Occupied(slot) => complete(&mut slot.into_mut().lock, item.lock),
            }
        }
        self.items
            .retain(|row, _| self.last.is_none_or(|last| *row <= last));
        while self.items.len() > limit {
            self.items.pop_last();
            self.last = self.items.last_key_value().map(|(row, _)| *row);
        }
    }
}

impl ClientTally {
    /// Adds what the same client has on another node.
    fn add(&mut self, other: &Self) {
        self.locks = self.locks.saturating_add(other.locks);
        self.prepared = self.prepared.saturating_add(other.prepared);
        self.waits = self.waits.saturating_add(other.waits);
        self.oldest = self.oldest.max(other.oldest);
        self.silent_for = self.silent_for.into_iter().chain(other.silent_for).min();
    }
}

/// A scan finds a lock in the table, and again with its record or its guard. Only these know the
/// holder.
fn complete(known: &mut Lock, other: Lock) {
    known.key.name = known.key.name.take().or(other.key.name);
    known.key.is_cut |= other.key.is_cut;
    known.age = known.age.or(other.age);
    known.holder = known.holder.or(other.holder);
    known.client = known.client.take().or(other.client);
    known.is_prepared |= other.is_prepared;
}
