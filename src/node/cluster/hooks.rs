//! The embedder's steps in a move: a member asks for them, and goes on with a shard when they are complete.
//!
//! The member only puts a hook into a queue, and looks at its outcome in each round. So none of the embedder's work runs
//! on the member's threads.
//!
//! | outcome | before a hand-over | before serving |
//! |---|---|---|
//! | completed | the shard is exported | the shard opens |
//! | failed | the move is called off | asked again after a pause |
//! | dropped | asked again after a pause | the same |

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use std::{fmt, mem};

use parking_lot::Mutex;

use super::map::Map;
use super::pending::{Reply, channel};
use super::record::{Phase, Record};
use super::shared::Shared;
use super::{ClusterError, Pending, SessionId};
use crate::node::Span;

/// The pause before a hook is asked for again. It doubles with each try.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const DOUBLINGS: u32 = 7;

/// The queue of one member's [`Hook`]s: the steps in which you move your own data with a shard.
///
/// Pass it to [`ClusterBuilder::hooks`](super::ClusterBuilder::hooks), and take the hooks in a thread or a task of your own.
/// Any number may be under way at once. Clones share the queue, and do not keep the member alive.
///
/// A hook has no timeout. While it is under way, its shard is not served. The member keeps its term, and serves its other
/// shards. Calls that wait for the whole spread wait for the hook too: `served`, `rebalance`, `leave`, and any move, split
/// or merge that is asked for while the shards are being spread.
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
pub struct Hooks(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    hooks: VecDeque<Hook>,
    takers: VecDeque<Reply<Hook>>,
    has_member: bool,
    ended: Option<ClusterError>,
}

/// A step that a member waits for. If it is dropped without an answer, the member asks again after a pause.
///
/// The member may lose the shard meanwhile. Then the answer changes nothing. So a hook may still be under way when a later
/// one for the same keys comes: the one with the higher [epoch](Self::epoch) counts.
#[derive(Debug)]
#[must_use = "the shard waits until `complete` is called"]
pub struct Hook {
    kind: HookKind,
    span: Span,
    epoch: u64,
    /// Gone if the member waits no longer.
    answer: Weak<OnceLock<Answer>>,
    member: Weak<Shared>,
}

/// What comes after a [`Hook`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HookKind {
    /// The member hands the shard over. It is frozen already: no lock is granted, and no token is confirmed.
    ///
    /// If the move is called off, a `Serve` from the member's own address follows. Keep the data until the routes show the
    /// shard as settled elsewhere.
    HandOver {
        /// The address of the next owner.
        to: String,
    },
    /// The member serves the shard. No other member serves it any more. A split or merge has no hook.
    Serve {
        /// The address of the member that has handed it over. `None` after a crash, and in a new cluster.
        from: Option<String>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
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
        queue.takers.retain(|taker| !taker.is_abandoned());
        let (reply, pending) = channel();
        queue.takers.push_back(reply);
        pending
    }

    /// Returns whether no member has had this queue.
    pub(super) fn claim(&self) -> bool {
        !mem::replace(&mut self.0.lock().has_member, true)
    }

    fn push(&self, hook: Hook) {
        let mut queue = self.0.lock();
        while let Some(taker) = queue.takers.pop_front() {
            if !taker.is_abandoned() {
                drop(queue);
                return taker.send(Ok(hook));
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
        let (hooks, takers) = (mem::take(&mut queue.hooks), mem::take(&mut queue.takers));
        drop(queue);
        drop(hooks);
        for taker in takers {
            taker.send(Err(reason.clone()));
        }
    }
}

impl fmt::Debug for Hooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hooks").finish_non_exhaustive()
    }
}

impl Hook {
    /// What the member does next.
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
        self.epoch
    }

    /// Lets the member go on with the shard.
    pub fn complete(self) {
        self.answer(Answer::Completed);
    }

    /// Says that the step has failed.
    ///
    /// A hand-over is called off, and the shard keeps its locks. A rebalancing leaves the shard where it is. A `leave` or a
    /// `merge` tries again after a pause.
    ///
    /// A shard that was to be served stays unserved. The member asks again after a pause, which doubles from 50 ms to 6.4 s.
    /// To give the shard to another member, drop this one.
    pub fn fail(self) {
        self.answer(Answer::Failed);
    }

    fn is_awaited(&self) -> bool {
        self.answer.strong_count() > 0
    }

    /// Only the first answer counts.
    fn answer(&self, answer: Answer) {
        if self
            .answer
            .upgrade()
            .is_some_and(|slot| slot.set(answer).is_ok())
            && let Some(member) = self.member.upgrade()
        {
            member.update(|_| ());
        }
    }
}

impl Drop for Hook {
    fn drop(&mut self) {
        self.answer(Answer::Dropped);
    }
}

/// The hooks that the worker has asked for, one for each shard at most.
#[derive(Default)]
pub(super) struct Questions {
    by_span: BTreeMap<Span, Question>,
    /// The addresses of the sessions that have handed a shard over, while it is on its way. An outage of the store ends a session,
    /// but its member still has the data.
    senders: BTreeMap<SessionId, String>,
}

struct Question {
    epoch: u64,
    is_hand_over: bool,
    answer: Arc<OnceLock<Answer>>,
    tries: u32,
    /// When to ask. `None` while the hook is out.
    due: Option<Instant>,
}

impl Questions {
    /// Forgets the hooks of shards that wait for this session no longer.
    pub(super) fn follow(&mut self, map: &Map, session: SessionId) {
        let sender = |record: &Record| {
            let listed = record
                .parcel()
                .and_then(|parcel| map.address_of(parcel.sender));
            let address = listed.or_else(|| Some(self.senders.get(&record.stream())?));
            Some((record.stream(), address?.to_owned()))
        };
        self.senders = map.shards.unsettled().filter_map(sender).collect();
        self.by_span.retain(|span, question| {
            map.shards.get(span).is_some_and(|record| {
                (record.owner, record.epoch) == (session, question.epoch)
                    && record.phase != Phase::Served
            })
        });
    }

    /// Whether the embedder is ready for the shard to be served. It asks if need be.
    pub(super) fn may_serve(&mut self, shared: &Arc<Shared>, map: &Map, record: &Record) -> bool {
        self.ask(shared, map, record) == Some(Answer::Completed)
    }

    /// The answer to the hook that the shard's phase needs: `Completed`, or for a hand-over also `Failed`.
    pub(super) fn ask(
        &mut self,
        shared: &Arc<Shared>,
        map: &Map,
        record: &Record,
    ) -> Option<Answer> {
        let Some(hooks) = &shared.hooks else {
            return Some(Answer::Completed);
        };
        let (epoch, now) = (record.epoch, Instant::now());
        let is_hand_over = matches!(record.phase, Phase::Departing(_));
        let new = || Question {
            epoch,
            is_hand_over,
            answer: Arc::default(),
            tries: 0,
            due: Some(now),
        };
        let question = self.by_span.entry(record.span.clone()).or_insert_with(new);
        if (question.epoch, question.is_hand_over) != (epoch, is_hand_over) {
            *question = new();
        }
        match question.answer.get() {
            Some(Answer::Completed) => return Some(Answer::Completed),
            Some(Answer::Failed) if is_hand_over => return Some(Answer::Failed),
            Some(_) => {
                question.due = Some(now + FIRST_PAUSE * (1 << question.tries));
                question.tries = DOUBLINGS.min(question.tries + 1);
                question.answer = Arc::default();
            }
            None => {}
        }
        if question.due.take_if(|due| *due <= now).is_some() {
            hooks.push(Hook {
                kind: kind_of(map, &self.senders, record),
                span: record.span.clone(),
                epoch,
                answer: Arc::downgrade(&question.answer),
                member: Arc::downgrade(shared),
            });
        }
        None
    }
}

fn kind_of(map: &Map, senders: &BTreeMap<SessionId, String>, record: &Record) -> HookKind {
    let address = |session| map.address_of(session).map(str::to_owned);
    match record.phase {
        Phase::Departing(target) => HookKind::HandOver {
            to: address(target).unwrap_or_default(),
        },
        Phase::Opening => HookKind::Serve { from: None },
        _ => HookKind::Serve {
            from: address(record.stream()).or_else(|| {
                let is_back = |sender: &&String| {
                    map.members
                        .values()
                        .any(|member| member.address == **sender)
                };
                senders.get(&record.stream()).filter(is_back).cloned()
            }),
        },
    }
}
