//! One budget for the memory that clients make a node hold: requests, transactions, waits, replies
//! and messages.
//!
//! Each connection measures its buffers and updates its [`MemoryAccount`]: at the end of each poll,
//! and when its replies have grown. Only the task of a connection changes its account, or frees its
//! buffers.
//!
//! A reply that is built between other commands has a second account, which is charged first. Any
//! other reply is built and charged under the mutex of the shards. So at most one is not counted.
//!
//! Memory is *unfinished* if it belongs to an incomplete request, an open transaction or a wait.
//! Back-pressure does not free it, so it must not make other clients pause. The rest is *flowing*.
//!
//! - If over half of the budget is flowing (*tight*), connections stop reading ahead, and run a
//!   command only when their replies are nearly sent.
//! - Above the budget, connections are dropped until the rest fits. Those with the most unfinished
//!   memory go first, while that is over its share. Then the largest go.
//! - Above five quarters of it (*overdrawn*), connections yield, and neither read nor run commands.
//!
//! An account has three states:
//!
//! - *Small*: below one [`UNIT`], and counted nowhere. It can become charged.
//! - *Charged*: in the ledger and in `ServerStats::client_memory`. It can become small, or be
//!   dropped by any connection.
//! - *Dropped*: its inbox is closed, and it is in the statistic only. It becomes small when its
//!   task has freed the buffers.
//!
//! The ledger decides on drops, so memory that is about to be freed does not disconnect a second
//! client. The statistic decides on back-pressure, so that memory is not given out twice. It also
//! has the messages that a subscriber's task has not seen yet. Both kinds belong to tasks that have
//! been woken, so an overdraft ends without any help from a client.
//!
//! An account is dropped under the mutex of the ledger, and its task checks for that under the same
//! mutex. So it never returns to the ledger. No other mutex is taken under this one. The statistic
//! is read without it: a stale value allows one more step on each thread.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::refusals::RefusingLimit;
use super::stats::ServerStats;

/// Accounts are rounded down to this. So a usual command writes nothing that is shared, even while
/// its reply is held.
const UNIT: usize = 1 << 10;
/// A buffer keeps this much spare capacity, however short it is.
const SPARE: usize = 2 << 10;

/// The handle by which other tasks close a connection: its inbox.
pub(super) trait Closable: Debug + Send + Sync {
    fn is_closed(&self) -> bool;

    /// Closes the connection at once. It reports the cause when it ends.
    fn refuse(&self, limit: RefusingLimit, why: String);
}

/// Frees most of a buffer's spare capacity, which counts as memory. The rest still lets it grow in
/// linear time.
pub(super) fn trim(buffer: &mut Vec<u8>) {
    let length = buffer.len();
    if buffer.capacity() > length + length / 4 + SPARE {
        buffer.shrink_to(length + length / 8);
    }
}

#[derive(Debug)]
pub(super) struct MemoryBudget {
    /// In bytes.
    pub(super) limit: usize,
    pub(super) stats: Arc<ServerStats>,
    /// The unfinished part of the statistic.
    unfinished: AtomicUsize,
    ledger: Mutex<MemoryLedger>,
}

/// The memory of an account in bytes: all of it, and the unfinished part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Charge {
    total: usize,
    unfinished: usize,
}

/// Accounts in the order of a size.
#[derive(Debug, Default)]
struct Ranking {
    /// The size in bytes, and the ID.
    order: BTreeSet<(usize, u64)>,
    sum: usize,
}

impl Ranking {
    fn insert(&mut self, bytes: usize, id: u64) {
        if bytes > 0 && self.order.insert((bytes, id)) {
            self.sum += bytes;
        }
    }

    fn remove(&mut self, bytes: usize, id: u64) {
        if self.order.remove(&(bytes, id)) {
            self.sum -= bytes;
        }
    }

    /// Among accounts of equal size, the caller's `own` frees its memory soonest.
    fn largest(&self, own: u64) -> Option<u64> {
        let &(bytes, id) = self.order.last()?;
        let is_own = self.order.contains(&(bytes, own));
        Some(if is_own { own } else { id })
    }
}

#[derive(Debug, Default)]
struct MemoryLedger {
    accounts: BTreeMap<u64, (Charge, Arc<dyn Closable>)>,
    total: Ranking,
    unfinished: Ranking,
}

impl MemoryLedger {
    fn insert(&mut self, id: u64, charge: Charge, inbox: Arc<dyn Closable>) {
        self.total.insert(charge.total, id);
        self.unfinished.insert(charge.unfinished, id);
        self.accounts.insert(id, (charge, inbox));
    }

    fn remove(&mut self, id: u64) -> Option<(Charge, Arc<dyn Closable>)> {
        self.accounts.remove(&id).inspect(|(charge, _)| {
            self.total.remove(charge.total, id);
            self.unfinished.remove(charge.unfinished, id);
        })
    }

    /// The next account to drop, if they take more than `limit`.
    fn victim(&self, limit: usize, own: u64) -> Option<u64> {
        // By default, the largest request fits into this share. It leaves flowing memory its half,
        // and the spare capacity of its buffers.
        let share = limit / 8 * 3;
        if self.total.sum <= limit {
            None
        } else if self.unfinished.sum > share {
            self.unfinished.largest(own)
        } else {
            self.total.largest(own)
        }
    }
}

impl MemoryBudget {
    pub(super) fn new(limit: usize, stats: Arc<ServerStats>) -> Self {
        Self {
            limit,
            stats,
            unfinished: AtomicUsize::new(0),
            ledger: Mutex::default(),
        }
    }

    fn used(&self) -> usize {
        self.stats.client_memory.get() as usize
    }

    pub(super) fn is_tight(&self) -> bool {
        self.used() > self.limit / 2 + self.unfinished.load(Ordering::Relaxed)
    }

    /// Whether clients that were dropped have yet to free their memory.
    pub(super) fn is_exceeded(&self) -> bool {
        self.used() > self.limit
    }

    pub(super) fn is_overdrawn(&self) -> bool {
        self.used() > self.limit.saturating_add(self.limit / 4)
    }

    /// The bytes that each client could have at the same time.
    pub(super) fn fair_share(&self) -> usize {
        self.limit / self.stats.clients.get().max(1) as usize
    }

    /// Closes the connection of `inbox`, because it takes `bytes`.
    pub(super) fn drop_client(&self, inbox: &dyn Closable, bytes: usize) {
        let why = format!(
            "closed a connection whose buffers took {bytes} bytes, since client-memory allows {} for all",
            self.limit
        );
        inbox.refuse(RefusingLimit::ClientMemory, why);
    }
}

/// The part of the budget that one connection takes.
#[derive(Debug)]
pub(super) struct MemoryAccount {
    budget: Arc<MemoryBudget>,
    client: u64,
    inbox: Arc<dyn Closable>,
    charge: Charge,
}

impl MemoryAccount {
    pub(super) fn new(budget: Arc<MemoryBudget>, client: u64, inbox: Arc<dyn Closable>) -> Self {
        Self {
            budget,
            client,
            inbox,
            charge: Charge::default(),
        }
    }

    /// As [`set_parts`](Self::set_parts), if all memory is flowing.
    pub(super) fn set(&mut self, bytes: usize) {
        self.set_parts(bytes, 0);
    }

    /// Records the memory of the connection. This may drop it, or others.
    #[inline]
    pub(super) fn set_parts(&mut self, flowing: usize, unfinished: usize) {
        let charge = Charge {
            total: (flowing + unfinished) / UNIT * UNIT,
            unfinished: unfinished / UNIT * UNIT,
        };
        if charge != self.charge {
            self.set_slow(charge);
        }
    }

    #[cold]
    fn set_slow(&mut self, charge: Charge) {
        let budget = &*self.budget;
        let mut before = std::mem::replace(&mut self.charge, charge);
        let mut ledger = budget.ledger.lock();
        ledger.remove(self.client);
        // In this order, the budget does not look tight in between.
        let unfinished = &budget.unfinished;
        unfinished.fetch_add(charge.unfinished, Ordering::Relaxed);
        budget
            .stats
            .client_memory
            .update(&mut before.total, charge.total);
        unfinished.fetch_sub(before.unfinished, Ordering::Relaxed);
        if charge.total > 0 && !self.inbox.is_closed() {
            ledger.insert(self.client, charge, Arc::clone(&self.inbox));
        }
        while let Some(victim) = ledger.victim(budget.limit, self.client)
            && let Some((charge, inbox)) = ledger.remove(victim)
        {
            budget.drop_client(&*inbox, charge.total);
        }
    }
}

impl Drop for MemoryAccount {
    fn drop(&mut self) {
        self.set(0);
    }
}
