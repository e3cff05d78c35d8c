//! One budget for the memory that clients make a node hold: requests, transactions, waits, replies
//! and messages.
//!
//! Each connection measures its buffers and updates its [`Account`]: at the end of each poll, and
//! when its replies have grown. Only the task of a connection changes its account, or frees its
//! buffers.
//!
//! A reply that is built between other commands has a second account, which is charged first. Any
//! other reply is built and charged under the mutex of the shards. So at most one is not counted.
//!
//! - Above half of the budget (*tight*), connections stop reading ahead, and run a command only
//!   when their replies are nearly sent.
//! - Above the budget, the largest connections are dropped, until the rest fits.
//! - Above five quarters of it (*overdrawn*), connections yield, and neither read nor run commands.
//!
//! An account has three states:
//!
//! - *Small*: below one [`UNIT`], and counted nowhere. It can become charged.
//! - *Charged*: in the ledger and in `Stats::client_memory`. It can become small, or be dropped by
//!   any connection.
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

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use parking_lot::Mutex;

use super::refusals::Limit;
use super::stats::Stats;

/// Accounts are rounded down to this. So a usual command writes nothing that is shared, even while
/// its reply is held.
const UNIT: usize = 1 << 10;
/// A buffer keeps this much spare capacity, however short it is.
const SPARE: usize = 2 << 10;

/// The handle by which other tasks close a connection: its inbox.
pub(super) trait Closable: Debug + Send + Sync {
    fn is_closed(&self) -> bool;

    /// Closes the connection at once. It reports the cause when it ends.
    fn refuse(&self, limit: Limit, why: String);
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
pub(super) struct Budget {
    /// In bytes.
    pub(super) limit: usize,
    pub(super) stats: Arc<Stats>,
    ledger: Mutex<Ledger>,
}

#[derive(Debug, Default)]
struct Ledger {
    /// Keyed by size in bytes, and client ID.
    accounts: BTreeMap<(usize, u64), Arc<dyn Closable>>,
    sum: usize,
}

impl Ledger {
    fn remove(&mut self, key: (usize, u64)) -> Option<Arc<dyn Closable>> {
        self.accounts.remove(&key).inspect(|_| self.sum -= key.0)
    }
}

impl Budget {
    pub(super) fn new(limit: usize, stats: Arc<Stats>) -> Self {
        Self {
            limit,
            stats,
            ledger: Mutex::default(),
        }
    }

    fn used(&self) -> usize {
        self.stats.client_memory.get() as usize
    }

    pub(super) fn is_tight(&self) -> bool {
        self.used() > self.limit / 2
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
        inbox.refuse(Limit::ClientMemory, why);
    }
}

/// The part of the budget that one connection takes.
#[derive(Debug)]
pub(super) struct Account {
    budget: Arc<Budget>,
    client: u64,
    inbox: Arc<dyn Closable>,
    bytes: usize,
}

impl Account {
    pub(super) fn new(budget: Arc<Budget>, client: u64, inbox: Arc<dyn Closable>) -> Self {
        Self {
            budget,
            client,
            inbox,
            bytes: 0,
        }
    }

    /// Records the memory of the connection. This may drop it, or others.
    #[inline]
    pub(super) fn set(&mut self, bytes: usize) {
        let bytes = bytes / UNIT * UNIT;
        if bytes != self.bytes {
            self.set_slow(bytes);
        }
    }

    #[cold]
    fn set_slow(&mut self, bytes: usize) {
        let budget = &*self.budget;
        let own = (bytes, self.client);
        let mut ledger = budget.ledger.lock();
        ledger.remove((self.bytes, self.client));
        budget.stats.client_memory.update(&mut self.bytes, bytes);
        if bytes > 0 && !self.inbox.is_closed() {
            ledger.accounts.insert(own, Arc::clone(&self.inbox));
            ledger.sum += bytes;
        }
        while ledger.sum > budget.limit
            && let Some((&largest, _)) = ledger.accounts.last_key_value()
        {
            // Among accounts of equal size, the caller's own frees its memory soonest.
            let is_own = largest.0 == bytes && ledger.accounts.contains_key(&own);
            let key = if is_own { own } else { largest };
            if let Some(inbox) = ledger.remove(key) {
                budget.drop_client(&*inbox, key.0);
            }
        }
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.set(0);
    }
}
