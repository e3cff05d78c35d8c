//! The state that a member's handles and its threads share.
//!
//! No call of the store, no call of the node that changes it, and no waker runs under the lock of
//! `state`.

pub(super) mod in_process;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::{Condvar, Mutex};

#[cfg(feature = "network")]
use super::direct::Direct;
use super::lookup::RouteLookup;
use super::request::ShardRequest;
use crate::Timestamp;
use crate::node::cluster::hooks::{Hooks, WakeMember};
use crate::node::cluster::journal::commands::MemberJournal;
use crate::node::cluster::journal::stream_ends::StreamEnds;
use crate::node::cluster::map::{ClusterSettings, Map};
use crate::node::cluster::pending::PendingReply;
use crate::node::cluster::routes::Viewer;
use crate::node::cluster::threads::spawn;
use crate::node::cluster::{ClusterError, Memory, Routes, SessionId, Store, StoreError};
use crate::node::pacing::LastCommit;
use crate::node::telemetry::MemberProbe;
use crate::node::{Forwarded, JournalHandle, Node};

const IDLE_POLL: Duration = Duration::from_millis(250);

/// How long a call waits for its answer.
pub(crate) fn default_call_timeout(term: Duration) -> Duration {
    2 * term
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberTerm {
    pub(crate) session: SessionId,
    /// When the last call began that the store has confirmed.
    pub(crate) renewed: Timestamp,
    pub(crate) is_lost: bool,
    pub(crate) is_withheld: bool,
    /// A keep-alive has had no answer, and none has succeeded since.
    pub(crate) has_timed_out: bool,
}

pub(crate) struct SharedMember {
    pub(crate) node: Node,
    pub(crate) address: Arc<str>,
    pub(crate) only_routes: bool,
    /// Set once, when the member has first read the store.
    pub(crate) journaling: OnceLock<MemberJournaling>,
    pub(crate) stream_ends: StreamEnds,
    pub(crate) hooks: Option<Hooks>,
    /// The application relies on the term for data of its own.
    pub(crate) guards_data: bool,
    pub(crate) has_own_transport: bool,
    pub(crate) leave_timeout: Duration,
    pub(crate) term: Duration,
    pub(crate) margin: Duration,
    /// A shard with fewer tokens left gets a new epoch.
    pub(crate) token_reserve: u64,
    pub(crate) routes: ArcSwap<Routes>,
    /// The connection by which it calls other members in this process.
    pub(crate) memory: Option<Memory>,
    #[cfg(feature = "network")]
    pub(crate) direct: Option<Direct>,
    pub(crate) state: Mutex<SharedMemberState>,
    /// The worker and the thread of the term wait here for a change of `state`.
    pub(crate) changed: Condvar,
    pub(in crate::node) probe: MemberProbe,
}

/// A member's part in the journal of its cluster.
pub(crate) enum MemberJournaling {
    /// The cluster has no journal.
    None,
    /// The cluster has one, but this member only routes.
    ByOthers,
    Writes(Arc<MemberJournal>),
}

#[derive(Default)]
pub(crate) struct SharedMemberState {
    pub(crate) term: Option<MemberTerm>,
    /// It is never reset.
    pub(super) first_session: Option<SessionId>,
    /// Calls that the worker has yet to take.
    pub(crate) requests: Vec<ShardRequest>,
    pub(crate) lookups: Vec<RouteLookup>,
    pub(crate) leave_replies: Vec<PendingReply<()>>,
    pub(crate) watchers: Vec<Watcher>,
    /// When this member's term last continued after an outage of the store, or what looked like
    /// one.
    pub(crate) outage_ended: Option<Timestamp>,
    /// `None` between appends.
    pub(super) record: Option<RecordUnderWay>,
    /// When a call of the store was last seen to be slow.
    #[cfg(feature = "network")]
    pub(super) slow_at: Option<Timestamp>,
    /// The last session in which this member has served a shard, or was due none.
    pub(super) ready_session: Option<SessionId>,
    /// When the writer began the change that it is storing.
    pub(super) append_began: Option<Timestamp>,
    pub(super) last_append: LastCommit,
    /// A call has shown that the store has lost data. It is never reset.
    pub(crate) is_rolled_back: bool,
    /// The worker has a reason to begin a round now.
    pub(crate) is_woken: bool,
    /// The index of the last entry that the worker has read.
    pub(crate) last_read: u64,
    /// Why the member takes no more calls. It is never reset.
    pub(crate) stopped: Option<ClusterError>,
    /// The threads have to end. After `leave` they stay, since their end stops the calls of guards.
    pub(crate) is_ended: bool,
    /// Counts failed calls of the store, and has the last error.
    pub(crate) failures: u64,
    pub(crate) last_error: Option<Arc<StoreError>>,
}

/// The record that the writer is appending.
#[derive(Clone, Copy)]
pub(super) struct RecordUnderWay {
    #[cfg_attr(not(feature = "network"), expect(dead_code))]
    pub(super) began: Timestamp,
    /// How many keep-alives have succeeded since.
    pub(super) renewals: u32,
}

/// A caller that waits for routes above a version.
pub(crate) struct Watcher {
    pub(crate) version: u64,
    pub(crate) reply: PendingReply<()>,
}

impl WakeMember for SharedMember {
    fn wake(&self) {
        self.wake_worker();
    }
}

impl SharedMember {
    /// The pause between rounds at rest.
    pub(crate) fn idle_poll(&self) -> Duration {
        IDLE_POLL.min(self.term / 8)
    }

    pub(crate) fn has_journal(&self) -> bool {
        !matches!(self.journaling.get(), None | Some(MemberJournaling::None))
    }

    /// Whether the others may evict this member (`journaled.rs`).
    pub(crate) fn is_fenced(&self) -> bool {
        self.listens()
            && self.writer().is_some()
            && self.node.locks.engine().coordinator().is_some()
            && !self.guards_data
            && !self.has_own_transport
    }

    /// `None` without a journal, and on a member that only routes.
    pub(crate) fn writer(&self) -> Option<&Arc<MemberJournal>> {
        match self.journaling.get()? {
            MemberJournaling::Writes(writer) => Some(writer),
            MemberJournaling::None | MemberJournaling::ByOthers => None,
        }
    }

    /// Takes the member's part in the journal, and starts the writer's thread if it needs one.
    pub(super) fn start_journal(
        self: &Arc<Self>,
        store: &Arc<dyn Store>,
        has_journal: bool,
    ) -> Result<(), ClusterError> {
        self.journaling.get_or_init(|| {
            if !has_journal {
                MemberJournaling::None
            } else if self.only_routes {
                MemberJournaling::ByOthers
            } else {
                MemberJournaling::Writes(Arc::new(MemberJournal::new(JournalHandle::new(
                    &self.node,
                ))))
            }
        });
        let Some(writer) = self.writer().cloned() else {
            return Ok(());
        };
        let (shared, store) = (Arc::clone(self), Arc::clone(store));
        let body = Box::new(move || writer.run(&shared, &*store));
        spawn("tenure-journal", body)
    }

    /// The settings of a cluster that this member would found with that session.
    pub(crate) fn settings(&self, cluster_id: u64) -> ClusterSettings {
        ClusterSettings {
            cluster_id,
            fingerprint: self.node.fingerprint(),
            term: self.term,
            has_journal: self.has_journal(),
        }
    }

    /// The routes as this member gives them out.
    pub(crate) fn own_routes(&self) -> Routes {
        self.routes.load().seen_by(Viewer {
            address: Arc::clone(&self.address),
            session: self.running_session(Duration::ZERO),
        })
    }

    /// Makes the worker begin its next round now.
    pub(crate) fn wake_worker(&self) {
        self.update(|_| ());
    }

    /// Changes the state, and wakes the threads that wait for it.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut SharedMemberState) -> T) -> T {
        let mut state = self.state.lock();
        state.is_woken = true;
        self.changed.notify_all();
        change(&mut state)
    }

    /// Makes the node pass its calls to this member, if that can carry them. They wait long enough
    /// for a takeover.
    pub(crate) fn start_forwarding(self: &Arc<Self>) {
        let call_timeout = default_call_timeout(self.term);
        #[cfg(feature = "network")]
        let call_timeout =
            (self.direct.as_ref()).map_or(call_timeout, |own| own.listener.call_timeout());
        // The node must not own itself.
        let shared = Arc::downgrade(self);
        let member = shared.clone();
        (self.node).set_roster(move || Some(member.upgrade()?.own_routes().roster()));
        let member = shared.clone();
        self.node.keep_names(true);
        self.node.set_atlas(move || {
            let routes = member.upgrade().map(|shared| shared.routes.load_full());
            routes.map_or(vec![], |routes| routes.owners())
        });
        if !self.listens() && self.memory.is_none() {
            return;
        }
        self.node.forward_with(call_timeout, move |call| {
            if let Some(shared) = shared.upgrade() {
                shared.send(call);
            }
        });
        #[cfg(feature = "network")]
        if let Some(direct) = &self.direct {
            direct.listener.batch_calls();
        }
    }

    #[cfg(feature = "network")]
    pub(super) fn listens(&self) -> bool {
        self.direct.is_some()
    }

    #[cfg(not(feature = "network"))]
    #[expect(clippy::unused_self)]
    pub(super) fn listens(&self) -> bool {
        false
    }

    /// Sends a call. Two members that listen use the network, even in one process.
    fn send(&self, call: Forwarded) {
        if let Some(memory) = &self.memory
            && let Some(owner) = in_process::InProcessMembers::of(memory).owner_of(call.span())
            && !(self.listens() && owner.listens())
        {
            in_process::deliver(call, self, &owner);
        } else {
            #[cfg(feature = "network")]
            if let Some(direct) = &self.direct {
                direct.listener.send(&call);
            }
        }
    }

    /// Keeps the addresses of listeners up to date, if this member has one.
    #[cfg_attr(
        not(feature = "network"),
        expect(unused_variables, clippy::unused_self, clippy::unnecessary_wraps)
    )]
    pub(crate) fn follow_addresses(
        &self,
        store: &dyn Store,
        session: SessionId,
        map: &Map,
    ) -> Result<(), StoreError> {
        #[cfg(feature = "network")]
        if let Some(direct) = &self.direct {
            direct.follow(store, session, map, !self.only_routes)?;
        }
        Ok(())
    }

    /// Fails if the other members refuse this one's secret or certificate. Their clients could not
    /// reach the shards that it would get.
    #[cfg_attr(
        not(feature = "network"),
        expect(clippy::unused_self, clippy::unnecessary_wraps)
    )]
    pub(crate) fn check_security(&self) -> Result<(), ClusterError> {
        #[cfg(feature = "network")]
        if let Some(direct) = &self.direct {
            direct.listener.check_security().wait()?;
        }
        Ok(())
    }

    /// Lets the listener answer its last calls, and waits for that. The member's own calls go on.
    #[cfg_attr(not(feature = "network"), expect(clippy::unused_self))]
    pub(crate) fn drain_listener(&self) {
        #[cfg(feature = "network")]
        if let Some(direct) = &self.direct {
            _ = direct.listener.drain().wait();
        }
    }

    /// Ends the threads and the forwarding. Returns the first reason that was given.
    pub(crate) fn stop(&self, reason: ClusterError) -> ClusterError {
        let reason = self.update(|state| {
            state.is_ended = true;
            state.stopped.get_or_insert(reason).clone()
        });
        self.observe_status();
        self.node.withdraw_waits();
        self.node.stop_forwarding();
        #[cfg(feature = "network")]
        if let Some(direct) = &self.direct {
            direct.listener.stop();
        }
        self.end_hooks(&reason);
        if let Some(writer) = self.writer() {
            writer.end();
        }
        reason
    }

    pub(crate) fn end_hooks(&self, reason: &ClusterError) {
        if let Some(hooks) = &self.hooks {
            hooks.end(reason);
        }
    }

    /// Records a failed call of the store.
    pub(crate) fn report(&self, error: StoreError) {
        self.observe_error(&error);
        let mut state = self.state.lock();
        if matches!(error, StoreError::RolledBack) {
            state.is_rolled_back = true;
            state.is_woken = true;
            self.changed.notify_all();
        }
        state.failures += 1;
        state.last_error = Some(Arc::new(error));
    }
}
