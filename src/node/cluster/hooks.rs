//! The application's steps in a move: a member asks for them, and continues with a shard when they
//! are complete.
//!
//! The member only puts a hook into a queue, and checks its outcome in each round. So none of the
//! application's work runs on the member's threads.
//!
//! | outcome | before a hand-over | before serving |
//! |---|---|---|
//! | completed | the shard is exported | the shard opens |
//! | failed | the move is cancelled | asked again after a pause |
//! | dropped | asked again after a pause | the same |

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};
use std::{fmt, mem};

use parking_lot::Mutex;

use super::pending::{PendingReply, channel};
use super::{ClusterError, Pending};
use crate::node::Span;
use crate::types::Epoch;

/// The queue of one member's [`Hook`]s: the steps in which you move your own data with a shard.
///
/// Pass it to [`ClusterBuilder::hooks`](super::ClusterBuilder::hooks), and take the hooks in a
/// thread or a task of your own. Any number may be under way at once. Clones share the queue, and
/// do not keep the member alive.
///
/// A hook has no timeout. While it is under way, its shard is not served. The member keeps its
/// term, and serves its other shards. Calls that wait for all shards wait for the hook too:
/// `served`, `rebalance`, `leave`, and any move, split or merge that is asked for while the shards
/// are being rebalanced. So raise the [`leave_timeout`](super::ClusterBuilder::leave_timeout) for
/// slow hooks. A member with hooks is never [evicted](super#evictions).
///
/// A slow hook may also hold up the member's next batch of moves, for a term at most. A leaving
/// member stays until the next owners have completed their `Serve` hooks, so they can fetch its
/// data. It also waits for a shard of its own that can't open: drop the member then. The last
/// member gets no hook, so flush your data before it leaves.
///
/// ```
/// use tenure::node::cluster::{Cluster, HookKind, Hooks, Memory};
/// use tenure::node::{Node, Routing};
///
/// let hooks = Hooks::new();
/// let node = Node::builder("bank", Routing::Ranges);
/// let member = Cluster::builder(node, Memory::new(), "a").hooks(&hooks).join().wait()?;
///
/// let hook = hooks.next().wait()?; // or `.await`
/// assert_eq!(hook.kind(), &HookKind::Serve { from: None });
/// assert!(member.node().shards().is_empty()); // load the data of `hook.span()` now
/// hook.complete();
/// member.served().wait()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Default)]
pub struct Hooks(Arc<Mutex<HookQueue>>);

#[derive(Default)]
struct HookQueue {
    hooks: VecDeque<Hook>,
    receivers: VecDeque<PendingReply<Hook>>,
    has_member: bool,
    ended: Option<ClusterError>,
}

/// A step that a member waits for. If it is dropped without an answer, the member asks again after
/// a pause.
///
/// The member may lose the shard meanwhile. Then the answer changes nothing. So a hook may still be
/// under way when a later one for the same keys comes: the one with the higher [epoch](Self::epoch)
/// counts.
#[derive(Debug)]
#[must_use = "the shard waits until `complete` is called"]
pub struct Hook {
    pub(super) kind: HookKind,
    pub(super) span: Span,
    pub(super) epoch: Epoch,
    /// Dangling if the member no longer waits.
    pub(super) answer: Weak<OnceLock<HookAnswer>>,
    pub(super) member: Weak<dyn WakeMember>,
}

/// The member that waits for the answer to a hook.
pub(super) trait WakeMember: Send + Sync {
    fn wake(&self);
}

/// The member's next step after a [`Hook`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HookKind {
    /// The member hands the shard over. It is frozen already: no lock is granted, and no token is
    /// confirmed.
    ///
    /// If the move is cancelled, a `Serve` from the member's own address follows. Keep the data
    /// until the routes show the shard as settled elsewhere.
    HandOver {
        /// The address of the next owner.
        to: String,
    },
    /// The member serves the shard. No other member serves it any more. A split or merge has no
    /// hook.
    Serve {
        /// The address of the member that has handed it over. `None` after a crash, and in a new
        /// cluster.
        from: Option<String>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HookAnswer {
    Completed,
    Failed,
    Dropped,
}

impl Hooks {
    /// An empty queue, for one member.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Waits for the next hook. It is cancel safe: a hook that is lost this way comes again.
    ///
    /// # Errors
    ///
    /// The reason for which the member has stopped, or could not join.
    pub fn next(&self) -> Pending<Hook> {
        let mut queue = self.0.lock();
        if let Some(reason) = &queue.ended {
            return Pending::ready(Err(reason.clone()));
        }
        while let Some(hook) = queue.hooks.pop_front() {
            if hook.is_awaited() {
                return Pending::ready(Ok(hook));
            }
        }
        queue.receivers.retain(|receiver| !receiver.is_abandoned());
        let (reply, pending) = channel();
        queue.receivers.push_back(reply);
        pending
    }

    /// Returns whether no member has had this queue.
    pub(super) fn claim(&self) -> bool {
        !mem::replace(&mut self.0.lock().has_member, true)
    }

    pub(super) fn push(&self, hook: Hook) {
        let mut queue = self.0.lock();
        while let Some(receiver) = queue.receivers.pop_front() {
            if !receiver.is_abandoned() {
                drop(queue);
                return receiver.send(Ok(hook));
            }
        }
        if queue.hooks.len() == queue.hooks.capacity() {
            queue.hooks.retain(Hook::is_awaited);
        }
        queue.hooks.push_back(hook);
    }

    pub(super) fn end(&self, reason: &ClusterError) {
        let mut queue = self.0.lock();
        queue.ended.get_or_insert_with(|| reason.clone());
        let hooks = mem::take(&mut queue.hooks);
        let receivers = mem::take(&mut queue.receivers);
        drop(queue);
        drop(hooks);
        for receiver in receivers {
            receiver.send(Err(reason.clone()));
        }
    }
}

impl fmt::Debug for Hooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hooks").finish_non_exhaustive()
    }
}

impl Hook {
    /// The member's next step.
    #[must_use]
    pub fn kind(&self) -> &HookKind {
        &self.kind
    }

    /// The shard.
    #[must_use]
    pub fn span(&self) -> &Span {
        &self.span
    }

    /// The epoch at which this member has served the shard, or will serve it.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch.0
    }

    /// Lets the member continue with the shard.
    pub fn complete(self) {
        self.answer(HookAnswer::Completed);
    }

    /// Says that the step has failed.
    ///
    /// A hand-over is cancelled, and the shard keeps its locks. A rebalancing leaves the shard
    /// where it is. A `leave` or a `merge` tries again after a pause.
    ///
    /// A shard that was to be served stays unserved. The member asks again after a pause, which
    /// doubles from 50 ms to 6.4 s. To give the shard to another member, drop this one.
    pub fn fail(self) {
        self.answer(HookAnswer::Failed);
    }

    fn is_awaited(&self) -> bool {
        self.answer.strong_count() > 0
    }

    /// Only the first answer counts.
    fn answer(&self, answer: HookAnswer) {
        if self
            .answer
            .upgrade()
            .is_some_and(|slot| slot.set(answer).is_ok())
            && let Some(member) = self.member.upgrade()
        {
            member.wake();
        }
    }
}

impl Drop for Hook {
    fn drop(&mut self) {
        self.answer(HookAnswer::Dropped);
    }
}
