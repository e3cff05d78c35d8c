//! Striped mutexes over hash tables, with lock modes, a FIFO queue for each key, and Tokio's
//! channels to wake waiters.
//!
//! It is not the [`Baseline`](crate::baseline::Baseline): queues and modes would slow that down in
//! all rows that never wait.
//!
//! Its answer to deadlocks is a timeout. They are rare here, while most waits are for a warehouse
//! and would be aborts under wait-die.
//!
//! In its favour: it has no tokens, deadlines or owners, only a count of holders for each mode. So
//! it has no upgrades, and doesn't check whether a transaction has a key already. Keys are stored
//! without an allocation.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::time::Duration;

use crossbeam_utils::CachePadded;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tenure::Mode;
use tokio::sync::oneshot::{self, Receiver, Sender};
use tokio::time::timeout;

use crate::attempt::{Attempt, KEY_BYTES};
use crate::contender::Contender;

const STRIPES: usize = 64;

/// A wait that takes longer aborts its transaction.
const TIMEOUT: Duration = Duration::from_millis(2);

pub(super) struct Striped {
    hasher: RandomState,
    stripes: [CachePadded<Mutex<Stripe>>; STRIPES],
}

#[derive(Default)]
struct Stripe {
    locks: HashTable<Lock>,
    last_number: u64,
}

/// A key that has a holder.
struct Lock {
    key: SmallVec<u8, KEY_BYTES>,
    /// Unique in the stripe, so that a release compares no key.
    number: u64,
    /// By [`Kind`].
    holders: [u32; 4],
    queue: VecDeque<Waiter>,
}

struct Waiter {
    transaction: u64,
    kind: Kind,
    granted: Sender<()>,
}

/// A lock that is held or waited for.
#[derive(Clone, Copy)]
pub(super) struct Ticket {
    hash: u64,
    number: u64,
    kind: Kind,
}

#[derive(Clone, Copy)]
enum Kind {
    IntentionShared,
    IntentionExclusive,
    Shared,
    Exclusive,
}

impl Kind {
    fn of(mode: Mode) -> Self {
        match mode {
            Mode::IntentionShared => Self::IntentionShared,
            Mode::IntentionExclusive => Self::IntentionExclusive,
            Mode::Shared => Self::Shared,
            _ => Self::Exclusive,
        }
    }

    fn is_compatible_with(self, [is, ix, s, x]: [u32; 4]) -> bool {
        0 == match self {
            Self::IntentionShared => x,
            Self::IntentionExclusive => s | x,
            Self::Shared => ix | x,
            Self::Exclusive => is | ix | s | x,
        }
    }
}

impl Striped {
    pub(super) fn new() -> Self {
        Self {
            hasher: RandomState::default(),
            stripes: std::array::from_fn(|_| CachePadded::default()),
        }
    }

    /// `HashTable` takes the lowest bits for the bucket and the highest for the tag.
    fn stripe(&self, hash: u64) -> &Mutex<Stripe> {
        &self.stripes[(hash >> 32) as usize % STRIPES]
    }

    /// Grants the lock, or queues the request and returns the channel of its grant.
    #[inline]
    fn request(&self, transaction: u64, key: &[u8], kind: Kind) -> (Ticket, Option<Receiver<()>>) {
        let hash = self.hasher.hash_one(key);
        let Stripe { locks, last_number } = &mut *self.stripe(hash).lock();
        let hash_of = |lock: &Lock| self.hasher.hash_one(&*lock.key);
        let lock = match locks.entry(hash, |lock| *lock.key == *key, hash_of) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                *last_number += 1;
                let lock = Lock {
                    key: SmallVec::from(key),
                    number: *last_number,
                    holders: [0; 4],
                    queue: VecDeque::new(),
                };
                entry.insert(lock).into_mut()
            }
        };
        let number = lock.number;
        let ticket = Ticket { hash, number, kind };
        if lock.queue.is_empty() && kind.is_compatible_with(lock.holders) {
            lock.holders[kind as usize] += 1;
            return (ticket, None);
        }
        let (granted, receiver) = oneshot::channel();
        lock.queue.push_back(Waiter {
            transaction,
            kind,
            granted,
        });
        (ticket, Some(receiver))
    }

    /// Leaves the queue, or releases the lock if it was granted meanwhile.
    fn give_up(&self, transaction: u64, ticket: Ticket) {
        self.change(ticket, |lock| {
            match lock
                .queue
                .iter()
                .position(|waiter| waiter.transaction == transaction)
            {
                Some(at) => drop(lock.queue.remove(at)),
                None => lock.holders[ticket.kind as usize] -= 1,
            }
        });
    }

    /// Changes a lock, and grants it to the first waiters that are compatible then. Wakes them
    /// outside of the mutex.
    #[inline]
    fn change(&self, ticket: Ticket, change: impl FnOnce(&mut Lock)) {
        let mut stripe = self.stripe(ticket.hash).lock();
        let found = stripe
            .locks
            .find_entry(ticket.hash, |lock| lock.number == ticket.number);
        let Ok(mut entry) = found else {
            panic!("a lock is missing");
        };
        let lock = entry.get_mut();
        change(lock);
        if lock.queue.is_empty() {
            if lock.holders == [0; 4] {
                entry.remove();
            }
            return;
        }
        let is_next = |waiter: &&Waiter, holders| waiter.kind.is_compatible_with(holders);
        let mut woken = SmallVec::<Sender<()>, 8>::new();
        while let Some(next) = lock
            .queue
            .front()
            .filter(|first| is_next(first, lock.holders))
        {
            lock.holders[next.kind as usize] += 1;
            woken.extend(lock.queue.pop_front().map(|waiter| waiter.granted));
        }
        drop(stripe);
        for granted in woken {
            // A waiter that has timed out releases the lock in `give_up`.
            let _ = granted.send(());
        }
    }
}

impl Contender for Striped {
    type Lease<'table> = Ticket;
    type Refusal = ();

    fn acquire(&self, _: u32, key: &[u8], owner: u64, _: Duration) -> Result<Ticket, ()> {
        let (ticket, grant) = self.request(owner, key, Kind::Exclusive);
        if grant.is_some() {
            self.give_up(owner, ticket);
            return Err(());
        }
        Ok(ticket)
    }

    #[inline]
    fn release(&self, ticket: Ticket) -> bool {
        self.change(ticket, |lock| lock.holders[ticket.kind as usize] -= 1);
        true
    }

    async fn attempt(&self, id: u64, attempt: &mut Attempt<'_>) -> Option<bool> {
        // As `tenure`, it is not told the number of locks. This has capacity for all, and is quick
        // to allocate.
        let mut held = scopeguard::guard(Vec::with_capacity(64), |held| {
            for ticket in held {
                self.release(ticket);
            }
        });
        for step in attempt.steps() {
            let (ticket, grant) = self.request(id, step.key(), Kind::of(step.mode()));
            if let Some(grant) = grant
                && timeout(TIMEOUT, grant).await.is_err()
            {
                self.give_up(id, ticket);
                return Some(false);
            }
            held.push(ticket);
            attempt.work(step).await;
        }
        attempt.commit();
        Some(true)
    }
}
