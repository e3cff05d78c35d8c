//! A transaction by its id, for a coordinator on another machine. `node/holder_records.rs` has the
//! rules.

use std::fmt;
use std::ops::{Range, RangeBounds};
use std::time::Duration;

use smallvec::SmallVec;

use super::confirmation::Confirmation;
use crate::engine::Engine;
use crate::engine::seam::Op;
use crate::error::{AcquireError, TransactionError};
use crate::node::holder_records::{Address, Holders, Location, Named, Outcome};
use crate::queue::LockName;
use crate::routing::{ShardState, Span};
use crate::transaction::{ByteRange, Space, key_in};
use crate::types::{FencingToken, HolderId, Mode, ToKey};

/// The part of a transaction that is on one node, made by
/// [`Node::transaction_by_id`](crate::Node::transaction_by_id).
///
/// A [coordinating](crate::node::NodeBuilder::coordinating) node makes these calls for its guards,
/// and has all the duties below. Prefer that: see [the manual](crate::manual::remote_locks).
///
/// Make these calls yourself only if your transactions are run by a program that can't have a node,
/// such as one in another language. Your RPC handlers then pass on the [`HolderId`] and the *step*
/// of each request. A step numbers a request within its transaction, so that a rollback can name
/// it.
///
/// It is only a name: the node keeps the transaction, and dropping this value changes nothing. So
/// make one for each request of the coordinator. The transaction moves with its locks: their age,
/// prepared state, steps and renewal move too.
///
/// - **Send each call to the node that serves its keys**, and name these by
///   [`within`](Self::within). Without that, a call is for all locks on the node, and the node
///   [forwards](crate::Node::forward_with) it for those that have left.
/// - **Retrying a call is harmless**, on one node or on two. A late call revives nothing: each
///   shard remembers the end of a transaction for its TTL.
/// - **Prepare all parts, then write, then commit them.** Unlike that of a
///   [`Transaction`](crate::Transaction), a lock does not check the other locks. Only
///   [`keep_alive`](Self::keep_alive), [`prepare`](Self::prepare) and [`commit`](Self::commit) do.
/// - After an error that [`needs_restart`](AcquireError::needs_restart), [`abort`](Self::abort) in
///   each shard that was sent a request. Then begin with a new id and the same age.
///
/// # Duties
///
/// The coordinator has to:
///
/// - Give each attempt a new id, and end it in each shard to which it has sent a request.
/// - Prepare in all shards, then write, and only then commit. A commit frees all locks of the
///   transaction in a shard, and shards merge.
/// - Roll back the step of a request that was refused or that it gives up, if the transaction goes
///   on. A copy may still arrive.
/// - With a journal, confirm a further request for a key by `prepare`, or on the leader that has
///   granted it. It gets the old token, so no other call shows that a failover has lost it.
/// - Let no call be delayed for longer than a TTL. A shard remembers the end of a transaction for
///   that long. A later retry of a commit says `Lost`.
/// - Name its tokens in `prepare` and `upgrading`. A crash can lose a grant together with its
///   record, and only the token shows that.
///
/// # Calls that name no shard
///
/// Without `within`, a call is for all records on the node, and the node forwards it for the locks
/// that have left. That takes one call for each node, but its `Ok` says nothing about other nodes.
/// Only the shards with a record remember it: so use `within` to end a request that has had no
/// reply. A node without a record answers as for a part without locks, even if another node has
/// some. It says `NotServed` if it serves no key, or if a shard has left it in which the
/// transaction was wounded or has lost a lock.
///
/// An end without `within` and without a record is never durable. The node's own logs still get a
/// rollback or an abort, so that they refuse its late requests.
///
/// A deposed leader can't know whether the reply of a grant has arrived. If the failover has lost
/// that grant, a call without `within` may say `Lost` until the request was retried or rolled back
/// on the next leader.
///
/// # Re-entries, releases and transfers
///
/// A token does not say which request a call means. So a `release` by token that is retried may
/// end a further hold of a reentrant lease, and no call shows whether a `transfer` by token has
/// survived a failover. Steps give these changes an identity. A remote caller uses a transaction of
/// one lock in place of such a lease:
///
/// | to | call |
/// |---|---|
/// | enter a lock again | `lock` at a new step |
/// | leave that hold | `rollback` of its step; the lock ends with its last step |
/// | pass the lock on | `take_over` by the next holder, with the token; then the former ends |
///
/// # Cost
///
/// A call takes a mutex for its transaction, and one for each of its shards in turn. After the end,
/// a node keeps some 100 bytes for a TTL, and 20 more for each lock.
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
    pub(super) address: Address<'n>,
    pub(super) age: Option<u64>,
    pub(super) max_hold: Option<Duration>,
    pub(super) step: u64,
    /// The slot of its names, on a node whose callers route them.
    pub(super) slot: Option<u32>,
}

impl<'n> TransactionPart<'n> {
    #[inline]
    pub(crate) fn new(
        engine: &'n Engine,
        holders: &'n Holders,
        id: HolderId,
        ttl: Duration,
        slot: Option<u32>,
    ) -> Self {
        let address = Address {
            engine,
            holders,
            id,
            ttl,
            span: None,
        };
        Self {
            address,
            age: None,
            max_hold: None,
            step: 0,
            slot,
        }
    }

    /// Gives the transaction an age, like [`Transaction::with_age`](crate::Transaction::with_age).
    /// The first lock with one sets it.
    #[inline]
    pub fn with_age(mut self, age: u64) -> Self {
        self.age = Some(age);
        self
    }

    /// Makes the node keep the transaction alive, like
    /// [`Transaction::auto_renew`](crate::Transaction::auto_renew). The first lock with it starts
    /// that.
    #[inline]
    pub fn auto_renew(mut self, max_hold: Duration) -> Self {
        self.max_hold = Some(max_hold);
        self
    }

    /// Numbers the next locks, for a [`rollback`](Self::rollback). Default: 0.
    ///
    /// The coordinator counts the steps of the whole transaction, and never goes back. A savepoint
    /// is the number of the next step.
    #[inline]
    pub fn at_step(mut self, step: u64) -> Self {
        self.step = step;
        self
    }

    /// Names the shards that the next heartbeat, rollback, `prepare` or end is for, such as
    /// [`span_of`](crate::Node::span_of) a key.
    ///
    /// The call fails with [`NotServed`](TransactionError::NotServed) unless the node serves all of
    /// the span. Otherwise its answer is final for these shards, and says nothing about others.
    /// They remember a rollback or an end, also if no request of the transaction has reached them
    /// yet. A call covers each of these shards as a whole, also one that has merged with others. An
    /// abort or a rollback frees the transaction's other locks on this node too.
    ///
    /// A call takes time in the number of the transaction's locks in these shards. So make one for
    /// each shard, not for each key. An end or a rollback also visits the transaction's other
    /// shards on the node: for thousands of them, name one span that has many.
    ///
    /// Without a span, a node that serves other keys does not notice that a call is misrouted.
    #[inline]
    pub fn within(mut self, span: &'n Span) -> Self {
        self.address.span = Some(span);
        self
    }

    /// Locks `key` now, or returns why that is not possible. Never waits.
    ///
    /// # Errors
    ///
    /// Those of [`lock`](Self::lock) and of
    /// [`Transaction::try_lock`](crate::Transaction::try_lock).
    /// [`TimedOut`](AcquireError::TimedOut) if another request of the part is under way.
    pub fn try_lock(&self, key: impl ToKey, mode: Mode) -> Result<FencingToken, AcquireError> {
        self.lock(key, mode).try_now()
    }

    /// Like [`try_lock`](Self::try_lock), for a range of a space.
    ///
    /// # Errors
    ///
    /// Those of that method and of
    /// [`Transaction::try_lock_range`](crate::Transaction::try_lock_range).
    pub fn try_lock_range(
        &self,
        space: &Space,
        range: impl RangeBounds<u64>,
        mode: Mode,
    ) -> Result<FencingToken, AcquireError> {
        self.lock_range(space, range, mode).try_now()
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
        self.lock_byte_range(space, range, mode).try_now()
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
    /// Those of [`Transaction::keep_alive`](crate::Transaction::keep_alive),
    /// [`Ended`](TransactionError::Ended), [`Unknown`](TransactionError::Unknown) and
    /// [`NotServed`](TransactionError::NotServed).
    pub fn keep_alive(&self) -> Confirmation {
        Confirmation::of(&self.address, false, || self.address.keep_alive())
    }

    /// Undoes these steps: a lock is released, or gets the mode that its other steps have asked
    /// for. A permit that was made exclusive stays exclusive.
    ///
    /// To return to a savepoint, pass the steps from there up to the next one that you will use.
    /// Later requests at these steps fail, and a late rollback leaves later steps alone. Send it to
    /// each shard that was asked at these steps.
    ///
    /// A journal's new leader can't know whether a lost request counts on a lock that it has taken
    /// over. So once `prepare` has confirmed such a lock, it keeps the mode of the takeover until
    /// the transaction ends. If a rollback has weakened such a key before, `prepare` says `Lost`,
    /// unless it names the shared token from before an upgrade.
    ///
    /// # Errors
    ///
    /// [`Aborted`](TransactionError::Aborted), [`Ended`](TransactionError::Ended),
    /// [`NotServed`](TransactionError::NotServed) and [`Moved`](TransactionError::Moved).
    pub fn rollback(&self, steps: Range<u64>) -> Confirmation {
        Confirmation::of(&self.address, true, || self.address.rollback(&steps))
    }

    /// Makes a call with the locks on which the coordinator counts.
    #[inline]
    fn naming<K: ToKey>(
        &self,
        locks: impl IntoIterator<Item = (K, FencingToken)>,
        call: fn(Address<'n>, Named<'_>) -> Result<Outcome, TransactionError>,
    ) -> Result<Outcome, TransactionError> {
        let engine = self.address.engine;
        let mut keys = SmallVec::<[K; 16]>::new();
        let mut with_tokens = SmallVec::<[LockName; 16]>::new();
        for (key, token) in locks {
            with_tokens.push((key_in(engine, self.slot, &key), token.to_token()));
            keys.push(key);
        }
        let named = Named {
            locks: &with_tokens,
            is_by_id: true,
            locate: &|at| locate(engine, &keys[at], with_tokens[at]),
        };
        call(self.address, named)
    }

    /// Checks that all locks of the part are in force, and makes them last for the TTL from now.
    /// It ends the time in which the transaction takes locks or can be wounded.
    ///
    /// In shards with a [journal](crate::node::Journal) it waits until the locks are durable.
    /// [`safe_until`](Confirmation::safe_until) of the result says until when they last.
    ///
    /// Pass the `locks` that this node should have, with their tokens: those that it has granted,
    /// or those whose keys it serves now. Only then can it notice that a crash has lost one. If an
    /// upgrade has not named its [earlier token](crate::PartLock::upgrading), pass that too.
    /// The key of a range is that of [`Space::key`]. [`within`](Self::within) a span, pass only the
    /// locks there.
    ///
    /// It may take effect although it fails. So from the first call on, ask no node for a further
    /// lock.
    ///
    /// # Errors
    ///
    /// Those of [`Transaction::prepare`](crate::Transaction::prepare).
    /// [`Lost`](TransactionError::Lost) also if the node does not know one of the `locks`, and
    /// [`Moved`](TransactionError::Moved) if it has neither that lock nor its key.
    pub fn prepare<K: ToKey>(
        &self,
        locks: impl IntoIterator<Item = (K, FencingToken)>,
    ) -> Confirmation {
        Confirmation::of(&self.address, false, || {
            self.naming(locks, Address::prepare)
        })
    }

    /// Releases all locks of the part, and reports whether each was in force until now. The `locks`
    /// are as for [`prepare`](Self::prepare). Without any, it also reports a loss that a `prepare`
    /// has found on this node, unless a rollback has followed.
    ///
    /// If it finds a loss, or has one range over many shards, it takes time in the square of its
    /// shards.
    ///
    /// # Errors
    ///
    /// Those of that method. After [`AuthorityLost`](TransactionError::AuthorityLost),
    /// [`Moving`](TransactionError::Moving) and [`Moved`](TransactionError::Moved), retry the
    /// call: after `Moved`, on the node that serves that key now.
    pub fn commit<K: ToKey>(
        &self,
        locks: impl IntoIterator<Item = (K, FencingToken)>,
    ) -> Confirmation {
        Confirmation::of(&self.address, true, || self.naming(locks, Address::commit))
    }

    /// Releases all locks of the part, and fails its wait and its later calls with `Aborted`.
    ///
    /// # Errors
    ///
    /// [`Ended`](TransactionError::Ended) if a commit has come first, and has left no lock here,
    /// [`NotServed`](TransactionError::NotServed) and [`Moved`](TransactionError::Moved).
    pub fn abort(&self) -> Confirmation {
        Confirmation::of(&self.address, true, || self.address.abort())
    }
}

/// Finds the place of a lock that no record has.
#[cold]
fn locate(engine: &Engine, named: &impl ToKey, lock: LockName) -> Location {
    let (key, token) = lock;
    let shards = engine.shards();
    let _pin = shards.pin(key, named);
    let is_in_space = key.space_of_lock().is_some();
    let route = if !is_in_space || engine.spaces().of(key).is_some() {
        engine.forwarding().route_of(lock, Op::Check)
    } else {
        None
    };
    let position = route.map(|(position, _)| position);
    let is_elsewhere = if is_in_space {
        position
            .as_ref()
            .is_some_and(|own| shards.is_closed_at(own))
            || shards.check_token(token).is_err()
    } else {
        shards
            .refusal(key)
            .is_some_and(|own| own.state == ShardState::Closed)
            || shards.is_exported(key)
            || shards.check_leader(named, key, token).is_err()
    };
    Location {
        position,
        is_here: !is_elsewhere,
    }
}

impl fmt::Debug for TransactionPart<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TransactionPart")
            .field("id", &self.address.id)
            .field("ttl", &self.address.ttl)
            .field("step", &self.step)
            .finish_non_exhaustive()
    }
}
