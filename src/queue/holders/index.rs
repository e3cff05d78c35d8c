//! The index of a queue with many leases: by owner, and by the tick at which a lease is due.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;

use crate::queue::QueuedLease;
use crate::types::{KINDS, OwnerId, Tick, Token};

/// The parts of a lease by which it is counted and indexed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexedLease {
    pub(super) token: Token,
    owner: OwnerId,
    pub(super) kind: usize,
    /// That of a permit, or else 0.
    pub(super) limit: u32,
    pub(super) permits: u32,
    deadline: Tick,
    renewal: Option<Tick>,
}

impl IndexedLease {
    #[inline]
    pub(super) fn of(holder: &QueuedLease) -> Self {
        Self {
            token: holder.token,
            owner: holder.owner,
            kind: holder.mode.kind() as usize,
            limit: holder.mode.permit_limit().unwrap_or(0),
            permits: holder.attributes.permits,
            deadline: holder.deadline,
            renewal: holder.visit,
        }
    }

    /// The next tick at which the lease ends, or has to be maintained.
    #[inline]
    pub(super) fn due(&self) -> Tick {
        self.deadline.min(self.renewal.unwrap_or(Tick::ENDLESS))
    }
}

/// See the head of this file.
#[derive(Debug, Default)]
pub(super) struct QueuedLeaseIndex {
    /// Owners and tokens. The first reentrant request makes this.
    pub(super) owners: OnceCell<BTreeSet<(OwnerId, Token)>>,
    /// Deadlines and tokens, for each kind of mode.
    pub(super) deadlines: [BTreeSet<(Tick, Token)>; KINDS],
    /// Ticks of [`QueuedLease::maintain`], and tokens.
    pub(super) renewals: BTreeSet<(Tick, Token)>,
    /// The leases that were taken out since it was last read.
    pub(super) unread_changes: Cell<usize>,
}

impl QueuedLeaseIndex {
    #[cold]
    pub(super) fn of(holders: &mut dyn Iterator<Item = &QueuedLease>) -> Box<Self> {
        let mut index = Box::<Self>::default();
        for holder in holders {
            index.add(IndexedLease::of(holder));
        }
        index
    }

    #[inline(never)]
    pub(super) fn add(&mut self, entry: IndexedLease) {
        self.deadlines[entry.kind].insert((entry.deadline, entry.token));
        if let Some(next) = entry.renewal {
            self.renewals.insert((next, entry.token));
        }
        if let Some(owners) = self.owners.get_mut() {
            owners.insert((entry.owner, entry.token));
        }
    }

    #[inline(never)]
    pub(super) fn remove(&mut self, entry: IndexedLease) {
        self.deadlines[entry.kind].remove(&(entry.deadline, entry.token));
        if let Some(next) = entry.renewal {
            self.renewals.remove(&(next, entry.token));
        }
        if let Some(owners) = self.owners.get_mut() {
            owners.remove(&(entry.owner, entry.token));
        }
        *self.unread_changes.get_mut() += 1;
    }

    pub(super) fn first_due(&self) -> Tick {
        let lists = self.deadlines.iter().chain([&self.renewals]);
        let firsts = lists.filter_map(|list| Some(list.first()?.0));
        firsts.min().unwrap_or(Tick::ENDLESS)
    }
}
