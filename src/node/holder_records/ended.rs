//! The index of the transactions that have ended. It has each [`TransactionEnd`] that a shard of
//! this node lists, and the *shardless* ends: those that are in no shard here, and hold whichever
//! node leads. These are those that the coordinator has asked for, and the wounds in shards without
//! a journal.
//!
//! An end is kept for a TTL.

use std::hash::BuildHasher;
use std::sync::atomic::Ordering::Relaxed;

use crossbeam_utils::CachePadded;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use smallvec::SmallVec;

use super::{STRIPES, stripe_of};
use crate::node::ended_transactions::{ShardEnds, TransactionEnd, TransactionEnding};
use crate::sync::shrink::shrinks;
use crate::sync::{Arc, Mutex};
use crate::types::{HolderId, Timestamp};

/// Most holders have one end on a node, or none.
pub(super) type EndsOfHolder = SmallVec<Arc<TransactionEnd>, 2>;

type EndStripe = HashTable<Arc<TransactionEnd>>;

/// See the head of this file. The lock of the shardless ends comes before that of a stripe.
#[derive(Debug)]
pub(super) struct EndIndex {
    /// An id has one end for each journal, and may have further ones.
    stripes: Box<[CachePadded<Mutex<EndStripe>>]>,
    hasher: RandomState,
    shardless: Mutex<ShardEnds>,
}

impl EndIndex {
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
    pub(super) fn list(&self, end: &Arc<TransactionEnd>, lists: u32) -> Arc<TransactionEnd> {
        debug_assert!(lists > 0, "only a list takes an end out of the index");
        let mut stripe = self.stripes[stripe_of(end.id)].lock();
        let hash = self.hasher.hash_one(end.id);
        let entry = stripe.entry(hash, |own| own == end, |own| self.hasher.hash_one(own.id));
        let listed = entry.or_insert_with(|| Arc::clone(end)).into_mut();
        listed.listings.fetch_add(lists, Relaxed);
        Arc::clone(listed)
    }

    /// Counts one list less.
    pub(super) fn unlist(&self, end: &Arc<TransactionEnd>) {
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
    pub(super) fn add_shardless(&self, end: &TransactionEnd, until: Timestamp) {
        let ending = match end.ending {
            TransactionEnding::Committed
            | TransactionEnding::CommittedInPart(_)
            | TransactionEnding::Lost(_) => TransactionEnding::Committed,
            TransactionEnding::Aborted(by) => TransactionEnding::Aborted(by),
        };
        let end = Arc::new(TransactionEnd {
            is_shardless: true,
            ..TransactionEnd::new(end.id, ending, end.released.clone())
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
