//! Starts and stops a node of a group.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::{Raft, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use super::advice::Advice;
use super::contacts::Contacts;
use super::elections::campaign_when_due;
use super::eligibility::track_eligibility;
use super::founding::found_or_wait;
use super::history::PeerHistory;
use super::leading::lead_when_elected;
use super::link::RaftLinks;
use super::log::{
    DataDirectory, EntryContent, GroupState, LogCapacity, LogDatabase, LogPosition, LogWrite,
    LoggedMembers, RaftEntry, RaftLog, RunHistory,
};
use super::machine::{Adapter, RaftMachine};
use super::member::{POLL_INTERVAL, RaftMember};
use super::members::finish_changes;
use super::moves::follow_moves;
use super::network::RaftTransport;
use super::observer::RaftObserver;
use super::pings::connect_to_members;
use super::random;
use super::service::RaftService;
use super::store::RaftStore;
use super::thread::RaftThread;
use super::timing::{Timeouts, Timing};
use super::view::keep_view;
use super::wire::{PeerHandshake, RaftDialer, Setting};

const PURGE_INTERVAL: Duration = Duration::from_millis(20);

/// A follower votes for no candidate for the longest election timeout after a heartbeat. That ends
/// before any node stands.
fn raft_config(name: &str, timing: &Timing) -> openraft::Config {
    let heartbeat = timing.heartbeat().as_millis() as u64;
    openraft::Config {
        cluster_name: name.to_owned(),
        heartbeat_interval: heartbeat,
        election_timeout_min: 8 * heartbeat - 1,
        election_timeout_max: 8 * heartbeat,
        install_snapshot_timeout: 10_000,
        max_payload_entries: 4096,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 64,
        enable_pre_vote: Some(true),
        broadcast_submitted_on_append: Some(true),
        backoff: Some("20ms 40ms ...320ms".to_owned()),
        // A leader may have sent entries that its own disk has lost. In the same Raft term, it
        // would use their numbers again.
        enable_leader_restore: Some(false),
        // `elections.rs` has the timer.
        enable_elect: false,
        // The leader refills a follower that was restored from an old copy. That follower does not
        // vote meanwhile.
        allow_log_reversion: Some(true),
        ..openraft::Config::default()
    }
}

pub(crate) struct RaftOptions {
    pub(crate) name: String,
    /// The nodes of a new group, sorted. Later they only serve to find nodes that have moved.
    pub(crate) peers: Vec<String>,
    /// This node's own address, if it is known.
    pub(crate) address: Option<String>,
    pub(crate) timeouts: Timeouts,
    pub(crate) handshake: Arc<dyn PeerHandshake>,
    pub(crate) settings: Vec<Setting>,
    pub(crate) advice: &'static Advice,
}

#[derive(Debug)]
pub(crate) enum OpenError {
    /// The directory is of the group with that name.
    OtherGroup(String),
    /// The log has entries and no group, so it needs the node's own address.
    NoAddress,
    Storage(io::Error),
}

impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> Self {
        Self::Storage(error)
    }
}

/// A node's open log, before it takes part in its group.
pub(crate) struct OpenedLog {
    log: Arc<RaftLog>,
    last: Option<LogPosition>,
    runs: RunHistory,
    observer: Arc<dyn RaftObserver>,
    thread: RaftThread,
}

impl OpenedLog {
    /// Blocks.
    pub(crate) fn new(
        directory: DataDirectory,
        database: LogDatabase,
        observer: Arc<dyn RaftObserver>,
    ) -> io::Result<Self> {
        Ok(Self {
            last: database.last,
            runs: database.runs.clone(),
            log: Arc::new(RaftLog::start(
                directory,
                database,
                None,
                Arc::clone(&observer),
            )?),
            observer,
            thread: RaftThread::start()?,
        })
    }

    /// Starts Raft. The current runtime becomes that of the service.
    pub(crate) async fn start<M: RaftMachine + 'static>(
        self,
        options: RaftOptions,
        machine: impl FnOnce(&RaftStore) -> M,
    ) -> Result<(RaftMember, Arc<M>, Running), OpenError> {
        let Self {
            log,
            last,
            runs,
            observer,
            thread,
        } = self;
        let (node, last) = identify(&options, &log, last).await?;
        let store = RaftStore::new(Arc::clone(&log), last);
        let machine = Arc::new(machine(&store));
        let adapter = Adapter::new(machine.clone(), Arc::clone(&log))?;
        let history = spawn_blocking({
            let (store, observer) = (store.clone(), Arc::clone(&observer));
            move || PeerHistory::open(node, store, runs, observer, options.advice)
        });
        let history = Arc::new(history.await.map_err(io::Error::from)??);
        let timing = Arc::new(Timing::new(options.timeouts, Arc::clone(&log)));
        let dialer = RaftDialer {
            group: options.name.clone(),
            handshake: options.handshake,
            settings: options.settings,
            history: Arc::clone(&history),
            timing: Arc::clone(&timing),
            process: random(),
        };
        let contacts = Arc::<Contacts>::default();
        let links = RaftLinks::new(
            node,
            dialer.clone(),
            Arc::clone(&contacts),
            Arc::clone(&observer),
        );
        let links = Arc::new(links);
        let raft = Raft::new(
            node,
            Arc::new(raft_config(&options.name, &timing)),
            RaftTransport(Arc::clone(&links)),
            store.clone(),
            adapter.clone(),
        );
        // `Raft::new` spawns its tasks on the runtime that polls it, and they belong on Raft's
        // thread.
        let raft = thread.runtime.spawn(raft).await.map_err(io::Error::from)?;
        let member = RaftMember {
            name: options.name,
            node,
            peers: options.peers,
            raft: raft.map_err(io::Error::other)?,
            runtime: Handle::current(),
            raft_runtime: thread.runtime.clone(),
            adapter,
            log,
            observer,
            advice: options.advice,
            history,
            dialer,
            links,
            warned_of_version: Mutex::default(),
            store,
            timing,
            contacts,
            accepted: Mutex::default(),
            leader: watch::Sender::default(),
            heard: Mutex::default(),
            committed: 0.into(),
            is_up_to_date: false.into(),
            is_skipping: false.into(),
            pre_voted: Mutex::default(),
            may_campaign: false.into(),
            has_news: Notify::new(),
            serving: watch::Sender::default(),
            committing: Mutex::default(),
            is_refusing: false.into(),
            transfer_target: watch::Sender::default(),
            is_leaving: watch::Sender::default(),
            changing: tokio::sync::Mutex::default(),
            founding_error: Mutex::default(),
        };
        Ok((member, machine, Running(thread)))
    }
}

/// Returns the node's ID, which is random for a new node, and the last entry.
///
/// A log with entries and no group becomes that of a group of one: with more founders, those
/// without its entries could be a majority. Its other peers become members that have lost their
/// disks, and have no vote.
async fn identify(
    options: &RaftOptions,
    log: &RaftLog,
    mut last: Option<LogPosition>,
) -> Result<(u64, Option<LogPosition>), OpenError> {
    match log.state().group {
        Some(group) if group.name == options.name => return Ok((group.node, last)),
        Some(group) => return Err(OpenError::OtherGroup(group.name)),
        None => {}
    }
    let node = random();
    let mut founder = None;
    if let Some(position) = &mut last {
        let own = options.address.as_ref().ok_or(OpenError::NoAddress)?;
        let id = |address| if address == own { node } else { random() };
        let members = LoggedMembers {
            voters: vec![[node].into()],
            addresses: (options.peers.iter())
                .map(|address| (id(address), address.clone()))
                .collect(),
        };
        position.index += 1;
        founder = Some(node);
        log.write(LogWrite::Append(vec![RaftEntry {
            position: *position,
            content: EntryContent::Members(members),
        }]))
        .await?;
    }
    log.update(|state| {
        state.group = Some(GroupState {
            name: options.name.clone(),
            node,
            founder,
        });
    })
    .await?;
    Ok((node, last))
}

/// The thread of a node that has started.
pub(crate) struct Running(RaftThread);

impl Running {
    /// Takes part in the group. After `leave`, it hands the lead over, and goes on until `linger`
    /// is over too. It returns the failure of Raft, if there is one. A failure of the log ends it
    /// too, and is the error of [`RaftLog::close`].
    pub(crate) async fn run(
        &self,
        member: Arc<dyn RaftService>,
        leave: impl Future,
        linger: impl Future,
    ) -> Option<String> {
        let runtime = &self.0.runtime;
        let mut background = JoinSet::new();
        let mut watcher = JoinSet::new();
        let (elections, view) = (Arc::clone(&member), Arc::clone(&member));
        background.spawn_on(connect_to_members(Arc::clone(&member)), runtime);
        background.spawn_on(async move { campaign_when_due(&elections).await }, runtime);
        watcher.spawn_on(async move { keep_view(&*view).await }, runtime);
        let led = async {
            lead_when_elected(&*member).await?;
            linger.await;
            Ok::<_, io::Error>(())
        };
        tokio::select! {
            led = led => led.err().map(|error| error.to_string()),
            Some(failure) = watcher.join_next() => Some(failure.unwrap_or_else(|error| error.to_string())),
            () = follow_capacity(&*member) => None,
            () = maintain(&*member, leave) => None,
        }
    }

    /// Close the log first: Raft may be waiting for a full disk.
    pub(crate) async fn stop(self, member: &RaftMember) {
        let _ = member.raft.shutdown().await;
        let _ = spawn_blocking(move || drop(self)).await;
    }
}

/// Passes the capacity on to the service, until the log ends.
async fn follow_capacity(member: &dyn RaftService) {
    let mut own = member.log.capacity.clone();
    while !matches!(timeout(POLL_INTERVAL, own.changed()).await, Ok(Err(_))) {
        let capacity = member.capacity();
        let is_refusing = member.on_capacity(capacity) || matches!(capacity, LogCapacity::None(_));
        member.is_refusing.store(is_refusing, Ordering::Relaxed);
    }
}

async fn maintain(member: &dyn RaftService, leave: impl Future) {
    let compact = async {
        loop {
            let rewritten = member.adapter.rewritten.notified();
            if timeout(PURGE_INTERVAL, rewritten).await.is_ok() {
                let _ = member.raft.trigger().snapshot().await;
            }
            if *member.log.capacity.borrow() != LogCapacity::Plenty {
                // Raft keeps some entries for slow followers, and they may be all that fills the
                // disk.
                let metrics = member.metrics();
                if let Some(base) = metrics.snapshot.filter(|base| Some(*base) > metrics.purged) {
                    let _ = member.raft.trigger().purge_log(base.index).await;
                }
            }
        }
    };
    let leave = async {
        leave.await;
        member.is_leaving.send_replace(true);
    };
    tokio::join!(
        found_or_wait(member),
        track_eligibility(member),
        member.history.keep_stored(),
        finish_changes(member),
        follow_moves(member),
        compact,
        leave
    );
}
