//! The progress that the nodes store of each other, to detect one with a wiped or restored
//! directory.
//!
//! 1. Each node reports its [`RunProgress`], as far as it is synced. Heartbeats spread the reports,
//!    and every node stores them. A new run is accepted only from the node itself, with the runs
//!    before it: gossip about a restored node would overwrite the evidence that it is old.
//! 2. A connection begins with a [`Greeting`] in each direction. So a node has seen all that a peer
//!    has stored of it before it answers that peer or counts its vote. After a start, it first
//!    greets all members that it can reach.
//! 3. A node whose runs do not include the progress that a peer has stored is *behind*. It stores
//!    that fact, and begins a [`Rejoin`]. So does a node whose files are copies. It reports nothing
//!    meanwhile.
//! 4. When the rejoin is over, it begins a run that supersedes the lost ones.
//! 5. A node in no group stores the first founder that it hears of, and then founds no group
//!    itself.
//! 6. The greeting of a copy makes a node owe a [`Skip`].

use std::collections::hash_map::{Entry, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::advice::Advice;
use super::call::RaftCall;
use super::log::{KnownProgress, LogWrite, LoggedMembers, RunHistory, RunProgress};
use super::observer::{RaftObserver, RaftTask};
use super::random;
use super::rejoin::{Freshness, LogEnd, RaftReport, Rejoin, RejoinAnswer, log_end};
use super::skip::Skip;
use super::store::RaftStore;

/// A peer that is behind is logged and counted at this interval.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
const STORE_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Greeting {
    pub(super) node: u64,
    runs: RunHistory,
    /// Whether peers may store the present run.
    reports: bool,
    known: KnownProgress,
    /// `None` in the first moments after a start.
    account: Option<RaftReport>,
}

pub(super) struct PeerHistory {
    node: u64,
    store: RaftStore,
    observer: Arc<dyn RaftObserver>,
    advice: &'static Advice,
    state: Mutex<PeerHistoryState>,
    pub(super) skip: Skip,
    /// Notified when `known` has to be stored.
    known_changed: Notify,
    /// The node has greeted the members that it could reach after its start.
    pub(super) has_greeted: watch::Sender<bool>,
}

struct PeerHistoryState {
    runs: RunHistory,
    /// Whether the present run is synced.
    is_stored: Arc<AtomicBool>,
    known: KnownProgress,
    /// The nodes for which gossip has named a later run, and when to ask them.
    unconfirmed: HashMap<u64, Instant>,
    /// The highest of this node's runs that a peer has stored.
    highest_run: u64,
    /// `None` until Raft has read them.
    members: Option<(LogEnd, LoggedMembers)>,
    rejoin: Option<Rejoin>,
    /// This node is a group by itself, and another group has called it as a member.
    is_displaced: bool,
    warned: HashMap<u64, Instant>,
}

impl PeerHistory {
    /// Begins a run. Blocks.
    pub(super) fn open(
        node: u64,
        store: RaftStore,
        runs: RunHistory,
        observer: Arc<dyn RaftObserver>,
        advice: &'static Advice,
    ) -> io::Result<Self> {
        let origin = &store.log.origin;
        let is_copy = origin.is_copy();
        let skip = Skip::open(origin.clone())?;
        let mut state = PeerHistoryState {
            rejoin: (is_copy || runs.is_behind).then(Rejoin::default),
            runs,
            is_stored: Arc::default(),
            known: store.log.peers.read(),
            unconfirmed: HashMap::new(),
            highest_run: 0,
            members: None,
            is_displaced: false,
            warned: HashMap::new(),
        };
        state.runs.begin(random(), store.log.synced());
        state.store_runs(&store);
        let history = Self {
            node,
            skip,
            store,
            observer,
            advice,
            state: Mutex::new(state),
            known_changed: Notify::new(),
            has_greeted: watch::Sender::default(),
        };
        if let Some(obstacle) = history.obstacle() {
            tracing::warn!("{obstacle}");
        }
        Ok(history)
    }

    /// Locks the state, and updates the progress of the present run.
    fn state(&self) -> parking_lot::MutexGuard<'_, PeerHistoryState> {
        let mut state = self.state.lock();
        state.runs.advance(self.store.log.synced());
        state
    }

    fn account(&self, state: &PeerHistoryState) -> Option<RaftReport> {
        Some(RaftReport {
            standing: state.standing(),
            vote: self.store.log.state().vote,
            last: log_end(self.store.last()),
            members: state.members.clone()?,
        })
    }

    pub(super) fn founder(&self) -> Option<u64> {
        self.store.log.state().group?.founder
    }

    /// A node belongs to the first group that it hears of.
    pub(super) async fn pin(&self, founder: Option<u64>) -> io::Result<()> {
        if founder.is_none() || self.founder().is_some() {
            return Ok(());
        }
        let pinned = self.store.log.update(|state| {
            if let Some(group) = &mut state.group {
                group.founder = group.founder.or(founder);
            }
        });
        pinned.await
    }

    pub(super) fn greeting(&self) -> Greeting {
        let state = self.state();
        Greeting {
            node: self.node,
            runs: state.runs.clone(),
            reports: state.reports(),
            known: state.known.clone(),
            account: self.account(&state),
        }
    }

    /// Handles a node's greeting at the start of a connection.
    pub(super) async fn on_greeting(&self, founder: Option<u64>, peer: Greeting) -> io::Result<()> {
        self.pin(founder).await?;
        if peer.node == self.node || founder != self.founder() {
            return Ok(());
        }
        self.merge_gossip(&peer.known);
        match peer.account.as_ref().map(|account| account.standing) {
            Some(Freshness::Behind) => self.warn_of(peer.node),
            Some(Freshness::Copied) => self.skip.owe().await?,
            Some(Freshness::Sure) | None => {}
        }
        let mut state = self.state();
        // The peer may be behind, and not have seen this node's greeting yet.
        let known = state.known.get(&peer.node);
        if peer.reports && known.is_none_or(|known| peer.runs.include(known)) {
            state.unconfirmed.remove(&peer.node);
            self.learn(&mut state, peer.node, peer.runs.present());
        }
        if let (Some(rejoin), Some(account)) = (&mut state.rejoin, peer.account) {
            let runs = peer.runs;
            let known = peer.known;
            rejoin.note(
                peer.node,
                RejoinAnswer {
                    account,
                    runs,
                    known,
                },
            );
        }
        Ok(())
    }

    /// For a heartbeat or its answer: the stored progress of all other nodes, and this node's own.
    pub(super) fn gossip(&self) -> KnownProgress {
        let state = self.state();
        let own = state.reports().then(|| (self.node, state.runs.present()));
        state.known.clone().into_iter().chain(own).collect()
    }

    pub(super) fn merge_gossip(&self, gossip: &KnownProgress) {
        let mut state = self.state();
        for (node, progress) in gossip.iter().filter(|(node, _)| **node != self.node) {
            match state.known.get(node) {
                Some(known) if progress.run > known.run => {
                    state.unconfirmed.entry(*node).or_insert_with(Instant::now);
                }
                Some(known)
                    if !known.is_of_same_run(progress) || known.synced >= progress.synced => {}
                _ => self.learn(&mut state, *node, *progress),
            }
        }
        let Some(own) = gossip
            .get(&self.node)
            .filter(|own| !state.runs.include(own))
        else {
            return;
        };
        state.highest_run = state.highest_run.max(own.run);
        if !std::mem::replace(&mut state.runs.is_behind, true) {
            state.rejoin.get_or_insert_default();
            state.store_runs(&self.store);
            self.observer.fail(RaftTask::Restore, &self.advice.behind);
        }
    }

    fn learn(&self, state: &mut PeerHistoryState, node: u64, progress: RunProgress) {
        if state.known.insert(node, progress) != Some(progress) {
            self.known_changed.notify_one();
        }
    }

    /// Logs and counts a peer that is behind.
    pub(super) fn warn_of(&self, node: u64) {
        let mut state = self.state();
        state.warned.retain(|_, at| at.elapsed() < WARNING_INTERVAL);
        if let Entry::Vacant(warned) = state.warned.entry(node) {
            warned.insert(Instant::now());
            let address = state
                .members
                .as_ref()
                .and_then(|(_, members)| members.addresses.get(&node));
            self.observer.fail(
                RaftTask::Restore,
                &format_args!(
                    "{} has lost changes that it has acknowledged: its directory is an old copy, or its disk ignores syncs",
                    address.map_or("a node", String::as_str)
                ),
            );
        }
    }

    /// Another group has called this node as its member. If this node is a group of one, it may be
    /// an old backup of that group.
    pub(super) fn note_other_group(&self) {
        let mut state = self.state();
        if state.is_only_voter(self.node) && !std::mem::replace(&mut state.is_displaced, true) {
            self.observer
                .fail(RaftTask::Restore, &self.advice.displaced);
        }
    }

    /// Fails if the node must not answer this call, or make it.
    pub(super) async fn permit(&self, call: &RaftCall) -> io::Result<()> {
        if !matches!(call, RaftCall::Query(_)) {
            let _ = self
                .has_greeted
                .subscribe()
                .wait_for(|has_greeted| *has_greeted)
                .await;
        }
        if self
            .state
            .lock()
            .rejoin
            .as_ref()
            .is_none_or(|rejoin| rejoin.permits(call))
        {
            return Ok(());
        }
        Err(io::Error::other(self.obstacle().unwrap_or_default()))
    }

    /// Why the node must not serve.
    pub(super) fn obstacle(&self) -> Option<&'static str> {
        let state = self.state.lock();
        match state.standing() {
            _ if state.is_displaced => Some(self.advice.displaced),
            Freshness::Behind => Some(self.advice.behind),
            Freshness::Copied => Some(self.advice.copied),
            Freshness::Sure => None,
        }
    }

    /// Sets the present members, and drops the progress of other nodes.
    pub(super) fn set_members(&self, at: LogEnd, members: LoggedMembers) {
        let mut state = self.state.lock();
        state
            .known
            .retain(|node, _| members.addresses.contains_key(node));
        state.members = Some((at, members));
    }

    pub(super) fn is_only_voter(&self) -> bool {
        self.state.lock().is_only_voter(self.node)
    }

    /// The addresses of the nodes that this one has to ask now.
    pub(super) fn nodes_to_ask(&self) -> Vec<String> {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let Some(own) = self.account(state) else {
            return vec![];
        };
        let rejoin = state.rejoin.as_ref().filter(|rejoin| !rejoin.has_floor());
        let asks_all = rejoin.is_some() || !*self.has_greeted.borrow();
        let members = rejoin.map_or(&own.members.1, |rejoin| rejoin.members(&own));
        state
            .unconfirmed
            .retain(|node, _| members.addresses.contains_key(node));
        let mut is_due = |node: &u64| {
            let due = state
                .unconfirmed
                .get_mut(node)
                .filter(|due| **due <= Instant::now());
            due.map(|due| *due = Instant::now() + CONFIRM_INTERVAL)
                .is_some()
        };
        let asked = members
            .addresses
            .iter()
            .filter(|(node, _)| **node != self.node && (asks_all || is_due(node)));
        asked.map(|(_, address)| address.clone()).collect()
    }

    /// Advances the rejoin, if there is one. Returns whether the node may stand for election.
    pub(super) fn review(&self) -> bool {
        let mut guard = self.state();
        let state = &mut *guard;
        let own = self.account(state);
        let Some(own) = own.filter(|_| *self.has_greeted.borrow() && !state.is_displaced) else {
            return false;
        };
        let Some(rejoin) = &mut state.rejoin else {
            return true;
        };
        rejoin.find_floor(self.node, &own);
        if !rejoin.is_over(&own) {
            return rejoin.may_campaign(&own);
        }
        let log = &self.store.log;
        let synced = state.runs.present().synced;
        state.rejoin = None;
        state.runs.begin_after(state.highest_run, random(), synced);
        state.store_runs(&self.store);
        // Like the runs, this is stored only after the entries that have ended the rejoin.
        let origin = log.origin.clone();
        log.submit(LogWrite::Append(vec![]), move |result| {
            if result.is_ok() {
                origin.adopt();
            }
        });
        tracing::info!("this node has all that it may have acknowledged, and votes again");
        true
    }

    /// Keeps the file of the peers up to date. Never returns.
    pub(super) async fn keep_stored(&self) {
        let mut synced_runs = vec![];
        let mut has_failed = false;
        loop {
            self.known_changed.notified().await;
            let file = self.store.log.peers.clone();
            let known = self.state.lock().known.clone();
            let runs: Vec<_> = known.values().map(|progress| progress.id).collect();
            let must_sync = runs != synced_runs;
            let written = spawn_blocking(move || file.write(&known, must_sync)).await;
            match &written {
                Ok(Ok(())) => synced_runs = runs,
                Ok(Err(error)) if !has_failed => self.observer.fail(RaftTask::Disk, error),
                _ => {}
            }
            has_failed = !matches!(written, Ok(Ok(())));
            sleep(STORE_INTERVAL).await;
        }
    }
}

impl PeerHistoryState {
    fn standing(&self) -> Freshness {
        match self.rejoin {
            None => Freshness::Sure,
            Some(_) if self.runs.is_behind => Freshness::Behind,
            Some(_) => Freshness::Copied,
        }
    }

    fn reports(&self) -> bool {
        self.rejoin.is_none() && self.is_stored.load(Ordering::Acquire)
    }

    fn is_only_voter(&self, node: u64) -> bool {
        let members = self.members.as_ref();
        members.is_some_and(|(_, members)| members.voters.iter().flatten().eq([&node]))
    }

    /// Stores the runs. No later vote or entry is synced before them.
    fn store_runs(&mut self, store: &RaftStore) {
        self.is_stored = Arc::default();
        let is_stored = Arc::clone(&self.is_stored);
        store
            .log
            .submit(LogWrite::Runs(self.runs.clone()), move |result| {
                is_stored.store(result.is_ok(), Ordering::Release);
            });
    }
}
