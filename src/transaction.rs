//! Transactions: locks that are taken one by one, and released together.
//!
//! Each lock is an ordinary lease, or a lock in a space. The table, the queue or the space alone
//! decides whether it is in force. A transaction only lists its locks, to renew and release them
//! together, and to notice that one is lost.
//!
//! # The forms of that list
//!
//! Each form has another reader, and a transaction pays only for those that it needs.
//!
//! | form | type and file | read by |
//! |---|---|---|
//! | the list | `LockList`, `transaction/list.rs` | the guard |
//! | published | `Published`, `queue/transaction.rs` | other threads |
//! | a record | `Record`, `node/holder_records/record.rs` | a coordinator's requests |
//! | an export | `SavedTransaction`, `node/export_content.rs` | the next node of a shard |
//! | an image | `Record`, `node/journal/image.rs` | the next leader of a shard |
//!
//! - **The list** is private, so a lock on a free key takes no mutex. It has the order of the
//!   locks, for savepoints, and their handles, for a release without a lookup. Most transactions
//!   have no other form.
//! - **The published locks** are a copy of the keys and tokens, behind a mutex. With it, the
//!   deadlock detector finds the transaction of a lock, a timer renews the locks during a wait, and
//!   an abort releases them. A guard publishes its locks before it waits. Once another thread may
//!   renew or abort it at any time, it publishes each lock at its grant.
//! - **A record** has the locks in one shard of a transaction for which this node has no
//!   guard to keep a list. Its locks are kept by shard, since shards split and move one by one.
//! - **An export** has the locks in one shard as mere data. It has durations instead of deadlines,
//!   since the next node has another clock. An import makes a record of it.
//! - **An image** has the locks as far as the shard's journal has committed them. The forms in the
//!   leader's memory may be ahead of that, so a takeover builds its records from the image.
//!
//! On a coordinating node the list stays empty. The guard passes each call to a holder of
//! `node/client.rs`, of which the shards keep records.
//!
//! # The files
//!
//! | file | job |
//! |---|---|
//! | this file | [`Transaction`] |
//! | `lifecycle.rs` | its begin, options, keep-alive, restart, prepare and commit |
//! | `keys.rs`, `all.rs`, `space.rs` | the calls that lock a key, several keys, or a range |
//! | `request.rs` | one request: its fast paths, and its state machine |
//! | `state.rs` | how a lock is added, checked, published and released |
//! | `list.rs`, `spare.rs` | the list, and the reuse of its memory |
//! | `savepoint.rs`, `handle.rs`, `resume.rs` | savepoints; other threads' calls; restores |
//! | `handler.rs` | abort, renewal, and operations on one lock; records share these |
//! | `distributed.rs`, `request/distributed.rs` | on a node: moves, journals, coordinator |

// The reference shows the methods of a type in the order of these modules. The blank lines keep
// rustfmt from sorting them.
mod keys;

mod all;
mod lifecycle;
mod space;

mod savepoint;

mod handle;

mod distributed;
mod resume;

// The order of these does not matter.
pub(crate) mod handler;
mod list;
mod request;
mod spare;
mod state;

use std::fmt;

pub use self::all::LockAll;
pub use self::handle::TransactionHandle;
pub use self::keys::TransactionLock;
pub(crate) use self::request::{InSpace, enter_request};
pub use self::savepoint::Savepoint;
pub use self::space::{ByteRange, Space, SpaceLock};
use self::spare::Recycled;
use crate::engine::Engine;
use crate::manager::engine_ref::EngineRef;
use crate::manager::remote::WaitForAnswer;
use crate::types::{Key, ToKey};

/// A savepoint, and the lengths of the transaction's lists at it.
#[derive(Clone, Copy, Debug)]
struct SavepointState {
    savepoint: Savepoint,
    locks: usize,
    strengthened: usize,
}

/// Locks that are taken one by one and released together, made by
/// [`LockManager::transaction`](crate::LockManager::transaction).
///
/// This is two-phase locking: take a lock on whatever the transaction reads or writes, and release
/// all of them at the end, with [`commit`](Self::commit) or by a drop. A key that is locked again
/// gets the weakest [mode](crate::Mode) that covers both requests.
///
/// Each lock has a fencing token. Pass it along with every write to that key, to a resource that
/// rejects old tokens ([`Fenced`](crate::Fenced)): the transaction may have been paused for longer
/// than its TTL.
///
/// A lock is *lost* if it expires, or is revoked, replaced, transferred or released by its token.
/// Every further lock then fails with [`Lapsed`](crate::AcquireError::Lapsed), and `keep_alive` and
/// `commit` with [`Lost`](crate::TransactionError::Lost). [`restart`](Self::restart), or
/// [roll back](Self::rollback_to) to a savepoint from before that lock was taken.
///
/// On a [coordinating](crate::node::NodeBuilder::coordinating) node it locks the keys of all nodes.
/// Each call then blocks for its answer. In a task, await locks and the calls that end in `_async`,
/// such as [`commit_async`](Self::commit_async). A drop never waits.
///
/// On any other [`Node`](crate::Node), its calls fail with `Moved` once the shard of a lock has
/// left. Drop it and begin again: that lock expires on the next node. Or pass the lock on with
/// [`take_moved`](Self::take_moved) and [`resume`](Self::resume).
///
/// # Cost
///
/// A lock on a key costs as much as a lease, so it takes no mutex while the key is free or can be
/// shared. The transaction keeps 48 bytes for each, and finds a key among more than 128 by an
/// index.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::{AcquireError, LockManager, Mode};
///
/// let locks = LockManager::new();
/// let ttl = Duration::from_secs(10);
/// let mut one = locks.transaction(1, ttl);
/// let read = one.try_lock("a", Mode::Shared)?;
/// let mut two = locks.transaction(2, ttl);
/// two.try_lock("a", Mode::Shared)?;
/// assert!(matches!(one.try_lock("a", Mode::Exclusive), Err(AcquireError::Held { .. })));
/// drop(two);
/// assert!(one.try_lock("a", Mode::Exclusive)? > read);
/// # Ok::<(), AcquireError>(())
/// ```
#[must_use = "dropping a transaction releases its locks"]
pub struct Transaction<'m> {
    engine: EngineRef<'m>,
    state: Recycled,
}

/// The key of a lock of any kind that a transaction may have, whose names are in that slot.
#[inline]
pub(crate) fn key_in(engine: &Engine, slot: Option<u32>, named: &impl ToKey) -> Key {
    if named.is_key_identity()
        && let key = named.to_key(&engine.seed)
        && key.space_of_lock().is_some()
    {
        return key;
    }
    Key::of_name(named, slot, &engine.seed)
}

impl Transaction<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn in_slot(mut self, slot: Option<u32>) -> Self {
        self.state.slot = slot;
        self
    }

    fn key_of(&self, named: &impl ToKey) -> Key {
        key_in(self.engine.get(), self.state.slot, named)
    }
}

impl Drop for Transaction<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn drop(&mut self) {
        if !self.state.has_ended() {
            // The caller does not ask whether the locks were in force.
            let _ = self.state.end(self.engine.get(), WaitForAnswer::Skip);
        }
    }
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction")
            .field("owner", &self.owner())
            .field("ttl", &self.state.ttl)
            .field("locks", &self.len())
            .finish_non_exhaustive()
    }
}
