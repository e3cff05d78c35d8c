//! A transaction by its id, for a coordinator on another machine. `engine/transactions/parts.rs`
//! has the rules.

use std::fmt;
use std::future::{Future, poll_fn};
use std::ops::{Range, RangeBounds};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::Transaction;
use super::space::{ByteRange, Space};
use crate::engine::block_on::block_on;
use crate::engine::journal::{Commit, CommitFailure};
use crate::engine::{Answers, Confirming, Engine, Expected};
use crate::error::{AcquireError, TransactionError};
use crate::manager::remote::{Wait, blocking};
use crate::queue::TransactionCore;
use crate::routing::ShardState;
use crate::sync::Arc;
use crate::types::{FencingToken, HolderId, Mode, ToKey};

/// The part of a transaction that is on one node, made by
/// [`Node::transaction_by_id`](crate::Node::transaction_by_id).
///
/// It is only a name: the node keeps the transaction, and dropping this value changes nothing. So
/// make one for each request of the coordinator. The transaction moves with its locks: their age,
/// prepared state, steps and renewal move too.
///
/// - **Ask the node that has the keys, or the one that had them.** That one
///   [forwards](crate::Node::forward_with) the call. A new lock needs the node that has its key.
/// - **Repeating a call is harmless**, on one node or on two. A late call revives nothing: a node
///   remembers the end of a transaction for its TTL, and that record moves with the shards in which
///   it has asked for locks.
/// - **Prepare all parts, then write, then commit them.** Unlike that of a [`Transaction`], a lock
///   does not check the other locks. Only [`keep_alive`](Self::keep_alive),
///   [`prepare`](Self::prepare) and [`commit`](Self::commit) do.
/// - After an error that [`needs_restart`](AcquireError::needs_restart), [`abort`](Self::abort) on
///   each node that was sent a request. Then begin with a new id and the same age.
///
/// # Cost
///
/// A lock takes a few mutexes more than that of a [`Transaction`]. A node keeps some 1,600 bytes
/// for a TTL after the end.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::node::{Node, Routing};
/// use tenure::{HolderId, Mode};
///
/// let routing = Routing::Hashed { slots: 16 };
/// let (a, b) = (Node::new("bank", routing)?, Node::new("bank", routing)?);
/// a.open(0..16, 1)?;
/// let (id, ttl) = (HolderId::new(7, 1), Duration::from_secs(30));
/// let alice = a.transaction_by_id(id, ttl).at_step(1).lock("alice", Mode::Exclusive).wait()?;
/// a.transaction_by_id(id, ttl).at_step(2).lock("bob", Mode::Exclusive).wait()?;
///
/// a.freeze(0..16)?;
/// b.import(&a.export(0..16, 2)?, 2)?;
/// a.close(0..16)?;
///
/// let part = b.transaction_by_id(id, ttl);
/// part.rollback(2..3).wait()?; // frees bob
/// part.prepare([("alice", alice)]).wait()?;
/// part.commit([("alice", alice)]).wait()?;
/// assert!(b.is_empty());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy)]
#[must_use = "it is only a name: call one of its methods"]
pub struct TransactionPart<'n> {
    pub(super) engine: &'n Engine,
    pub(super) id: HolderId,
    pub(super) ttl: Duration,
    pub(super) age: Option<u64>,
    pub(super) max_hold: Option<Duration>,
    pub(super) step: u64,
    /// The slot of its names, on a node whose callers route them.
    pub(super) slot: Option<u32>,
}

impl<'n> TransactionPart<'n> {
    pub(crate) fn new(engine: &'n Engine, id: HolderId, ttl: Duration, slot: Option<u32>) -> Self {
        Self {
            engine,
            id,
            ttl,
            age: None,
            max_hold: None,
            step: 0,
            slot,
        }
    }

    /// Gives the transaction an age, like [`Transaction::with_age`]. The first lock with one sets
    /// it.
    pub fn with_age(mut self, age: u64) -> Self {
        self.age = Some(age);
        self
    }

    /// Makes the node keep the transaction alive, like [`Transaction::auto_renew`]. The first lock
    /// with it starts that.
    pub fn auto_renew(mut self, max_hold: Duration) -> Self {
        self.max_hold = Some(max_hold);
        self
    }

    /// Numbers the next locks, for a [`rollback`](Self::rollback). Default: 0.
    ///
    /// The coordinator counts the steps of the whole transaction, and never goes back. A savepoint
    /// is the number of the next step.
    pub fn at_step(mut self, step: u64) -> Self {
        self.step = step;
        self
    }

    /// Locks `key` now, or returns why that is not possible. Never waits.
    ///
    /// # Errors
    ///
    /// Those of [`lock`](Self::lock) and of [`Transaction::try_lock`].
    /// [`TimedOut`](AcquireError::TimedOut) if another request of the part is under way.
    pub fn try_lock(&self, key: impl ToKey, mode: Mode) -> Result<FencingToken, AcquireError> {
        self.lock(key, mode).now()
    }

    /// Like [`try_lock`](Self::try_lock), for a range of a space.
    ///
    /// # Errors
    ///
    /// Those of that method and of [`Transaction::try_lock_range`].
    pub fn try_lock_range(
        &self,
        space: &Space,
        range: impl RangeBounds<u64>,
        mode: Mode,
    ) -> Result<FencingToken, AcquireError> {
        self.lock_range(space, range, mode).now()
    }

    /// Like [`try_lock_range`](Self::try_lock_range), for byte strings.
    ///
    /// # Errors
    ///
    /// Those of that method.
    pub fn try_lock_byte_range(
        &self,
        space: &Space,
        range: impl ByteRange,
        mode: Mode,
    ) -> Result<FencingToken, AcquireError> {
        self.lock_byte_range(space, range, mode).now()
    }

    pub(super) fn core(&self) -> Arc<TransactionCore> {
        self.engine.transactions().part(self.id, self.ttl)
    }

    fn confirmation(&self, confirming: Confirming) -> Confirmation {
        Confirmation {
            engine: self.engine.share(),
            confirming,
            commit: None,
        }
    }

    /// Makes each lock of the part last for the TTL from now. Call it about three times in a TTL.
    ///
    /// If another node has not answered after a third of the TTL, the result is `Moving` or
    /// `Moved`. The other locks were kept alive all the same.
    ///
    /// It knows nothing of locks that a crash has lost, or that had ended a TTL before the part's
    /// latest lock. Only [`prepare`](Self::prepare) and [`commit`](Self::commit) find those.
    ///
    /// # Errors
    ///
    /// Those of [`Transaction::keep_alive`], [`Ended`](TransactionError::Ended) and
    /// [`Unknown`](TransactionError::Unknown).
    pub fn keep_alive(&self) -> Confirmation {
        let transactions = self.engine.transactions();
        let core = transactions
            .known_part(self.id)
            .ok_or(TransactionError::Unknown);
        self.confirmation(core.and_then(|core| transactions.keep_part_alive(&core)))
    }

    /// Undoes these steps: a lock is released, or gets the mode that its other steps have asked
    /// for. A permit that was made exclusive stays exclusive.
    ///
    /// To return to a savepoint, pass the steps from there up to the next one that you will use.
    /// Later requests at these steps fail, and a late rollback leaves later steps alone. Send it to
    /// each node that was asked at these steps, or to those that have their keys now. These
    /// remember it for three TTLs without a call. After so long a silence, a node that has missed
    /// the rollback may report the lock as [`Lost`](TransactionError::Lost).
    ///
    /// # Errors
    ///
    /// [`Aborted`](TransactionError::Aborted), [`Ended`](TransactionError::Ended) and
    /// [`Moved`](TransactionError::Moved).
    pub fn rollback(&self, steps: Range<u64>) -> Confirmation {
        self.confirmation(
            self.engine
                .transactions()
                .roll_part_back(&self.core(), &steps),
        )
    }

    fn expected<K: ToKey>(
        &self,
        locks: impl IntoIterator<Item = (K, FencingToken)>,
    ) -> Vec<Expected> {
        let (engine, shards) = (self.engine, self.engine.shards());
        let expect = |(named, token): (K, FencingToken)| {
            let key = super::key_in(engine, self.slot, &named);
            let _pin = shards.pin(key, &named);
            let is_closed = shards
                .refusal(key)
                .is_some_and(|refusal| refusal.state == ShardState::Closed);
            let is_elsewhere = match key.space_of_lock() {
                Some(_) => {
                    engine.spaces().of(key).is_some()
                        && engine.forward().is_elsewhere((key, token.get()))
                        || shards.check_token(token.get()).is_err()
                }
                None => {
                    is_closed
                        || shards.is_exported(key)
                        || shards.check_leader(&named, key, token.get()).is_err()
                }
            };
            ((key, token.get()), !is_elsewhere)
        };
        locks.into_iter().map(expect).collect()
    }

    /// Checks that all locks of the part are in force, and ends the time in which it takes locks or
    /// can be wounded.
    ///
    /// Pass the `locks` that this node should have, with their tokens: those that it has granted,
    /// or those whose keys it serves now. Only then can it notice that a crash has lost one. Pass
    /// the token from before an upgrade too: after a crash, the upgrade is granted as a new lock.
    /// The key of a range is that of [`Space::key`].
    ///
    /// It may take effect although it fails. So from the first call on, ask no node for a further
    /// lock.
    ///
    /// # Errors
    ///
    /// Those of [`Transaction::prepare`]. [`Lost`](TransactionError::Lost) also if the node does
    /// not know one of the `locks`, and [`Moved`](TransactionError::Moved) if it has neither that
    /// lock nor its key.
    pub fn prepare<K: ToKey>(
        &self,
        locks: impl IntoIterator<Item = (K, FencingToken)>,
    ) -> Confirmation {
        let expected = self.expected(locks);
        let prepared = self
            .engine
            .transactions()
            .prepare_part(&self.core(), &expected);
        Confirmation {
            commit: prepared
                .as_ref()
                .ok()
                .and_then(|(_, commit)| commit.clone()),
            ..self.confirmation(prepared.map(|(answers, _)| answers))
        }
    }

    /// Releases all locks of the part, and reports whether each was in force until now. The `locks`
    /// are as for [`prepare`](Self::prepare).
    ///
    /// # Errors
    ///
    /// Those of that method. After [`AuthorityLost`](TransactionError::AuthorityLost),
    /// [`Moving`](TransactionError::Moving) and [`Moved`](TransactionError::Moved), repeat the
    /// call.
    pub fn commit<K: ToKey>(
        &self,
        locks: impl IntoIterator<Item = (K, FencingToken)>,
    ) -> Confirmation {
        let expected = self.expected(locks);
        self.confirmation(
            self.engine
                .transactions()
                .commit_part(&self.core(), &expected),
        )
    }

    /// Releases all locks of the part, and fails its wait and its later calls with `Aborted`.
    ///
    /// # Errors
    ///
    /// [`Ended`](TransactionError::Ended) if it was committed, and
    /// [`Moved`](TransactionError::Moved).
    pub fn abort(&self) -> Confirmation {
        self.confirmation(self.engine.transactions().abort_part(&self.core()))
    }
}

impl fmt::Debug for TransactionPart<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionPart")
            .field("id", &self.id)
            .field("ttl", &self.ttl)
            .field("step", &self.step)
            .finish_non_exhaustive()
    }
}

/// The result of a call of a [`TransactionPart`]: `.await` it, or block with [`wait`](Self::wait).
///
/// The call has been made already. The result is pending only while other nodes have yet to answer
/// for locks that have left. After five minutes without an answer from them it is
/// [`Moved`](TransactionError::Moved).
///
/// # Cancel safety
///
/// May be dropped at any time. The call continues.
#[must_use = "it says whether the locks were in force"]
pub struct Confirmation {
    engine: Arc<Engine>,
    confirming: Result<Arc<Answers>, TransactionError>,
    /// The wait of a `prepare` for the locks in shards with a journal.
    commit: Option<Arc<Commit>>,
}

impl Confirmation {
    /// Returns the result, if it is there.
    #[must_use]
    pub fn now(&self) -> Option<Result<(), TransactionError>> {
        let confirmed = match &self.confirming {
            Ok(answers) => self.engine.forward().judge(&answers.outcome()?).map(drop),
            Err(error) => Err(*error),
        };
        match self.commit.as_ref().filter(|_| confirmed.is_ok()) {
            Some(commit) => Some(
                commit
                    .now()?
                    .map(drop)
                    .map_err(CommitFailure::of_transaction),
            ),
            None => Some(confirmed),
        }
    }

    /// Blocks the thread until the result is there.
    ///
    /// # Errors
    ///
    /// Those of the call.
    pub fn wait(self) -> Result<(), TransactionError> {
        self.block(None).unwrap_or(Err(TransactionError::Closed))
    }

    /// Blocks the thread for `timeout` of real time at most, and returns the result if it is there.
    #[must_use]
    pub fn wait_timeout(&self, timeout: Duration) -> Option<Result<(), TransactionError>> {
        self.block(Instant::now().checked_add(timeout))
    }

    fn block(&self, deadline: Option<Instant>) -> Option<Result<(), TransactionError>> {
        let block = || {
            block_on(
                poll_fn(|context| self.poll_ref(context)),
                deadline,
                Some(&self.engine),
            )
        };
        self.now().or_else(block)
    }

    fn poll_ref(&self, context: &Context<'_>) -> Poll<Result<(), TransactionError>> {
        let answers = self.confirming.as_ref().map_err(|error| *error)?;
        self.engine
            .forward()
            .judge(&std::task::ready!(answers.poll(context)))?;
        match &self.commit {
            Some(commit) => commit
                .poll(context)
                .map(|outcome| outcome.map(drop).map_err(CommitFailure::of_transaction)),
            None => Poll::Ready(Ok(())),
        }
    }
}

impl Future for Confirmation {
    type Output = Result<(), TransactionError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.poll_ref(context)
    }
}

impl fmt::Debug for Confirmation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Confirmation").field(&self.now()).finish()
    }
}

impl Transaction<'_> {
    /// Gives up the guard and keeps the locks, and returns the id by which the transaction
    /// continues: see [`Node::transaction_by_id`](crate::Node::transaction_by_id).
    ///
    /// It keeps its age, its renewal and its prepared state. Its locks count as taken at the
    /// [steps](TransactionPart::at_step) that its savepoints give: 0 before the first one, and
    /// [`Savepoint::step`] after each. Their tokens from before earlier upgrades are no longer
    /// known. Without further calls, they end at their deadlines.
    ///
    /// If some have [moved](crate::Node::forward_with), it blocks until their next nodes know the
    /// id. A node that has not answered in time learns it later, or from the locks that `prepare`
    /// and `commit` name.
    ///
    /// [`Savepoint::step`]: super::Savepoint::step
    #[must_use = "only the id can release the locks"]
    pub fn detach(mut self) -> HolderId {
        blocking(self.state.detach(self.engine.get(), Wait::Block))
    }

    /// Like [`detach`](Self::detach), but awaits the answers for locks that have
    /// [moved](crate::Node::forward_with).
    ///
    /// # Cancel safety
    ///
    /// Dropping it releases the locks, since no caller has the id.
    pub async fn detach_async(mut self) -> HolderId {
        self.state.detach(self.engine.get(), Wait::Yield).await
    }
}
