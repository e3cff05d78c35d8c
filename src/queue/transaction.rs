//! The part of a transaction that other threads see.
//!
//! A transaction that never waits has none, and costs only its leases. It gets one when it waits
//! while it has a lock, locks in a space, or is given a handle, an age or an automatic renewal.
//!
//! | phase | further locks | abort by its handle | wound | becomes |
//! |---|---|---|---|---|
//! | active | yes | yes | yes | prepared, aborted, ended |
//! | prepared | no | yes | no | aborted, ended; active by a restart |
//! | aborted | no | no | no | ended; active by a restart |
//! | ended | no | no | no | |
//!
//! One mutex guards all of it, and no other lock is taken inside but that of a waiter's answer. So
//! it decides each race:
//!
//! - *A grant* against *an abort*. The transaction is granted a lock, *then* publishes it here. If
//!   that comes first, the abort releases the lock. If the abort comes first, the transaction sees
//!   it, and releases the lock itself.
//! - *A wait* against *an abort*. The transaction joins a queue, *then* publishes its waiter. In
//!   the same way, one of the two takes the waiter out.
//! - *A commit* against *an abort*. The commit ends the transaction here before it releases a lock.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Weak;
use std::task::Waker;
use std::time::Duration;

use foldhash::fast::RandomState;
use smallvec::SmallVec;

use super::{AcquireRequest, LockName, RangeOrder, Waiter};
use crate::sync::{Arc, Mutex};
use crate::types::{HolderId, Key, Mode, OwnerId, Tick, Token, Victim};

/// The steps at which a coordinator has asked for a lock, each with its mode.
pub(crate) type Steps = SmallVec<(u64, Mode), 1>;

/// See the head of this file.
#[derive(Debug)]
pub(crate) struct TransactionCore {
    /// Unique among all transactions of the manager. Never 0.
    pub(crate) id: u64,
    pub(crate) owner: OwnerId,
    pub(crate) ttl: Duration,
    pub(crate) state: Mutex<Published>,
}

/// See the head of this file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TransactionPhase {
    #[default]
    Active,
    Prepared,
    /// By the older transaction of that owner, or else by a handle.
    Aborted(Option<OwnerId>),
    Ended,
}

impl TransactionPhase {
    /// The one that counts if two shards have the same transaction. A wound spares one that is
    /// prepared.
    pub(crate) fn later(self, other: Self) -> Self {
        std::cmp::max_by_key(self, other, |phase| match phase {
            Self::Active => 0,
            Self::Aborted(Some(_)) => 1,
            Self::Prepared => 2,
            Self::Ended => 3,
            Self::Aborted(None) => 4,
        })
    }
}

/// The state that a transaction shares with other threads.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Published {
    pub(crate) phase: TransactionPhase,
    /// Its id in the cluster, together with its owner. A restart changes it.
    pub(crate) number: u64,
    /// It has no guard on this node, and its locks are in records (`node/holder_records.rs`).
    pub(crate) is_recorded: bool,
    /// One of its records has come with the lock of a guard.
    pub(crate) has_guard_elsewhere: bool,
    /// Its coordinator sends heartbeats while it waits, so a wait renews nothing.
    pub(crate) is_coordinated: bool,
    /// Set once it has asked a queue for a coordinator.
    pub(crate) remote: Option<Box<CoordinatedPart>>,
    /// The steps that its coordinator has rolled back.
    pub(crate) undone: Undone,
    /// Its records are kept up to this tick, or for as long as one has a lock.
    pub(crate) kept_until: Tick,
    /// The tokens of its locks. All are here while it waits, and always if other threads may keep
    /// it alive or abort it.
    pub(crate) locks: HashMap<Key, Token, RandomState>,
    /// Set before its guard resumes a lock.
    pub(crate) has_resumed: bool,
    /// The locks that such a guard still lists, and that are no longer its own
    /// (`transaction/handler/resumed.rs`).
    pub(crate) taken_over: BTreeSet<LockName>,
    /// The key of a lock that may have another token by now.
    pub(crate) upgrading: Option<Key>,
    /// One of these is or was a permit.
    pub(crate) has_permit: bool,
    /// The age that its caller has given it.
    pub(crate) age: Option<u64>,
    /// Its last wait. The last reference to a waiter drops a waker, so upgrade it only to use it
    /// after this lock.
    pub(crate) waiter: Weak<Waiter>,
    /// The tick at which a third of the TTL has passed since it began or was last renewed by the
    /// manager.
    pub(crate) renew_at: Tick,
    /// The tick up to which the manager renews its locks even if it does not wait; 0 if it does
    /// not.
    pub(crate) renew_until: Tick,
    /// The last renewal ended at `renew_until`, so the locks may end before `renew_at`.
    pub(crate) was_cut_short: bool,
    /// The cell of its timer, which is set to `renew_at` or earlier.
    pub(crate) timer: Option<u32>,
}

/// What only the transaction of a coordinator has.
#[derive(Debug, Default)]
pub(crate) struct CoordinatedPart {
    /// The numbers of the holders of its coordinator (`node/holder_records/owners.rs`).
    pub(crate) siblings: Option<Range<u64>>,
    /// The leases that its reentrant request may enter.
    pub(crate) own_leases: Vec<Token>,
    /// As of its last wait.
    pub(crate) standing: Option<VictimStanding>,
    /// The number of its last waiter that was let pass.
    pub(crate) passing: Option<u64>,
    /// Woken when it is aborted.
    pub(crate) watch: Option<Waker>,
}

/// What the choice of a victim needs to know about a whole transaction, besides a given age.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VictimStanding {
    /// Lower for one that has begun earlier.
    pub(crate) begun: u64,
    pub(crate) locks: usize,
    pub(crate) was_restarted: bool,
    /// It acquires leases, so it expects to fail only where each acquisition looks for cycles.
    pub(crate) is_spared: bool,
    /// For a cycle that it closes.
    pub(crate) rule: Victim,
}

/// Ranges of steps, in their order. No two meet.
#[derive(Debug, Default)]
pub(crate) struct Undone(Vec<Range<u64>>);

impl Undone {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(crate) fn contains(&self, step: u64) -> bool {
        let at = self.0.partition_point(|own| own.end <= step);
        self.0.get(at).is_some_and(|own| own.start <= step)
    }

    pub(crate) fn covers(&self, steps: &Range<u64>) -> bool {
        let at = self.0.partition_point(|own| own.end < steps.end);
        self.0.get(at).is_some_and(|own| own.start <= steps.start)
    }

    #[inline]
    pub(crate) fn as_slice(&self) -> &[Range<u64>] {
        &self.0
    }

    #[inline]
    pub(crate) fn to_vec(&self) -> Vec<Range<u64>> {
        self.0.clone()
    }

    /// False if it had all of these steps.
    pub(crate) fn insert(&mut self, mut steps: Range<u64>) -> bool {
        if steps.is_empty() {
            return false;
        }
        let from = self.0.partition_point(|own| own.end < steps.start);
        let to = self.0.partition_point(|own| own.start <= steps.end);
        let met = &self.0[from..to];
        if let Some(first) = met.first()
            && let Some(last) = met.last()
        {
            steps = first.start.min(steps.start)..last.end.max(steps.end);
            if *first == steps {
                return false;
            }
        }
        self.0.drain(from..to);
        self.0.insert(from, steps);
        true
    }
}

impl AcquireRequest {
    /// Whether a coordinator has sent it.
    pub(crate) fn is_of_coordinator(&self) -> bool {
        self.is_remote || self.core().is_some_and(|core| core.siblings().is_some())
    }
}

impl Published {
    pub(crate) fn lists(&self, (key, token): LockName) -> bool {
        self.locks.get(&key) == Some(&token)
    }

    pub(crate) fn unlist(&mut self, lock: LockName) {
        if !self.locks.is_empty() && self.lists(lock) {
            self.locks.remove(&lock.0);
        }
    }
}

impl TransactionCore {
    /// Its id in the cluster, by its locked state.
    pub(crate) fn id_in(&self, state: &Published) -> HolderId {
        HolderId::new(self.owner, state.number)
    }

    pub(crate) fn token_of(&self, key: Key) -> Option<Token> {
        self.state.lock().locks.get(&key).copied()
    }

    /// Its waiter, if that has no answer yet.
    pub(crate) fn waiter(&self) -> Option<Arc<Waiter>> {
        let last = self.state.lock().waiter.upgrade();
        last.filter(|waiter| !waiter.is_answered())
    }

    /// See [`CoordinatedPart::siblings`].
    pub(crate) fn siblings(&self) -> Option<Range<u64>> {
        self.state.lock().remote.as_ref()?.siblings.clone()
    }

    /// The number of its id, if a coordinator has its guard.
    pub(crate) fn number_on_coordinator(&self) -> Option<u64> {
        let state = self.state.lock();
        (state.is_recorded && !state.has_guard_elsewhere).then_some(state.number)
    }

    /// Adds the lease of the holder with that number to [`CoordinatedPart::own_leases`], if it is a
    /// sibling.
    pub(crate) fn note_lease_of(&self, number: u64, token: Token) {
        if let Some(remote) = &mut self.state.lock().remote
            && remote
                .siblings
                .as_ref()
                .is_some_and(|own| own.contains(&number))
        {
            remote.own_leases.push(token);
        }
    }

    /// Whether one of these tokens is among its [`CoordinatedPart::own_leases`].
    pub(crate) fn owns(&self, tokens: impl IntoIterator<Item = Token>) -> bool {
        let state = self.state.lock();
        let own = state.remote.as_ref().map(|remote| &remote.own_leases);
        own.is_some_and(|own| tokens.into_iter().any(|token| own.contains(&token)))
    }

    pub(crate) fn rank(&self) -> Option<AgeRank> {
        Some((self.state.lock().age?, self.owner))
    }

    /// The keys and tokens of its locks.
    pub(crate) fn locks(&self) -> Vec<(Key, Token)> {
        let state = self.state.lock();
        let mut locks: Vec<_> = state
            .locks
            .iter()
            .map(|(&key, &token)| (key, token))
            .collect();
        drop(state);
        // In an order that is the same in each run.
        locks.sort_unstable();
        locks
    }
}

/// The age that a transaction was given, and its owner. Lower is older.
pub(crate) type AgeRank = (u64, OwnerId);

/// How a transaction ranks when one of several has to fail.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Age {
    /// By its caller. Lower is older.
    pub(crate) given: Option<u64>,
    /// When it began, among the numbers of the waiters. Taken only if it matters.
    pub(crate) number: Option<u64>,
    pub(crate) was_restarted: bool,
}

/// The transaction that asks for a lock, as the engine sees it.
#[derive(Clone, Debug)]
pub(crate) struct AskingTransaction {
    pub(crate) core: Option<Arc<TransactionCore>>,
    pub(crate) age: Age,
    /// The number of its locks.
    pub(crate) locks: usize,
    /// The number of its locks on all nodes, by which it may pass other waiters of a key
    /// (`queue/precedence.rs`). `None` if it neither passes nor is passed.
    pub(crate) weight: Option<usize>,
    /// The number of its last waiter, if it has given up that wait for the same lock. The new
    /// waiter gets that position in the queue.
    pub(crate) position: Option<u64>,
    /// The lock is a position or a range of a space.
    pub(crate) is_in_space: bool,
    pub(crate) order: RangeOrder,
}

/// The transactions of one owner that have published a lock on one key, by its token. A search
/// looks up the sharers of a key one after the other, and all may have the same owner.
#[derive(Debug, Default)]
pub(crate) struct HolderCache {
    pub(crate) of: Option<(OwnerId, Key)>,
    pub(crate) holders: Vec<(Token, Arc<TransactionCore>)>,
}
