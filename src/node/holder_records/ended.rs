//! The index of the transactions that have ended. It has each [`End`] that a shard of this node
//! lists, and the *shardless* ends: those that are in no shard here, and hold whichever node leads.
//! These are those that the coordinator has asked for, and the wounds in shards without a journal.
//!
//! An end is kept for a TTL.

use std::hash::BuildHasher;
use std::sync::atomic::Ordering::Relaxed;

use crossbeam_utils::CachePadded;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use smallvec::SmallVec;

use super::{STRIPES, stripe_of};
use crate::node::ended_transactions::{End, Ending, Ends};
use crate::sync::shrink::shrinks;
use crate::sync::{Arc, Mutex};
use crate::types::{HolderId, Timestamp};

/// Most holders have one end on a node, or none.
pub(super) type EndsOfHolder = SmallVec<Arc<End>, 2>;

type Stripe = HashTable<Arc<End>>;

/// See the head of this file. The lock of the shardless ends comes before that of a stripe.
#[derive(Debug)]
pub(super) struct Ended {
    /// An id has one end for each journal, and may have further ones.
    stripes: Box<[CachePadded<Mutex<Stripe>>]>,
    hasher: RandomState,
    shardless: Mutex<Ends>,
}

impl Ended {
    pub(super) fn new() -> Self {
        Self {
            stripes: (0..STRIPES).map(|_| CachePadded::default()).collect(),
            hasher: RandomState::default(),
            shardless: Mutex::default(),
        }
    }

    #[inline]
    pub(super) fn of(&self, id: HolderId) -> EndsOfHolder {
        let stripe = self.stripes[stripe_of(id)].lock();
        let mut ends = EndsOfHolder::new();
        for end in stripe.iter_hash(self.hasher.hash_one(id)) {
            if end.id == id {
                ends.push(Arc::clone(end));
            }
        }
        ends
    }

    /// Counts so many more lists that have the end. Returns the one for these lists: an equal one
    /// may be here already.
    pub(super) fn list(&self, end: &Arc<End>, lists: u32) -> Arc<End> {
        debug_assert!(lists > 0, "only a list takes an end out of the index");
        let mut stripe = self.stripes[stripe_of(end.id)].lock();
        let hash = self.hasher.hash_one(end.id);
        let entry = stripe.entry(hash, |own| own == end, |own| self.hasher.hash_one(own.id));
        let listed = entry.or_insert_with(|| Arc::clone(end)).into_mut();
        listed.listings.fetch_add(lists, Relaxed);
        Arc::clone(listed)
    }

    /// Counts one list less.
    pub(super) fn unlist(&self, end: &Arc<End>) {
        let mut stripe = self.stripes[stripe_of(end.id)].lock();
        let listings = end.listings.fetch_sub(1, Relaxed);
        debug_assert!(listings > 0, "it was listed");
        if listings > 1 {
            return;
        }
        let hash = self.hasher.hash_one(end.id);
        let entry = stripe.find_entry(hash, |own| Arc::ptr_eq(own, end));
        debug_assert!(entry.is_ok(), "the index has each end that is listed");
        let _removed = entry.map(hashbrown::hash_table::OccupiedEntry::remove);
        if let Some(capacity) = shrinks(stripe.len(), stripe.capacity()) {
            stripe.shrink_to(capacity, |own| self.hasher.hash_one(own.id));
        }
    }

    /// Remembers an end outside of the shards, until that time.
    pub(super) fn add_shardless(&self, end: &End, until: Timestamp) {
        let ending = match end.ending {
            Ending::Committed | Ending::CommittedInPart(_) | Ending::Lost(_) => Ending::Committed,
            Ending::Aborted(by) => Ending::Aborted(by),
        };
        let end = Arc::new(End {
            is_shardless: true,
            ..End::new(end.id, ending, end.released.clone())
        });
        self.shardless.lock().push(until, self.list(&end, 1));
    }

    /// Drops the shardless ends whose time is up, and returns when the next ones are.
    pub(super) fn sweep_shardless(&self, now: Timestamp) -> Option<Timestamp> {
        let mut shardless = self.shardless.lock();
        let due = shardless.take_due(now);
        let next = shardless.first_due();
        drop(shardless);
        for (_, end) in due.iter() {
            self.unlist(end);
        }
        next
    }
}
