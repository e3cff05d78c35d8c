//! Starts and stops a node of a group.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Raft, SnapshotPolicy};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;

use super::contacts::Contacts;
use super::elections::campaign_when_due;
use super::eligibility::track_eligibility;
use super::founding::found_or_wait;
use super::history::History;
use super::leading::lead_when_elected;
use super::link::Links;
use super::machine::Machine;
use super::members::finish_changes;
use super::moves::follow_moves;
use super::network::Network;
use super::node::Group;
use super::options::GroupConfig;
use super::pings::connect_to_members;
use super::store::Store;
use super::thread::RaftThread;
use super::timing::Timing;
use super::tls;
use super::view::keep_view;
use super::wire::{Dialer, Settings};
use crate::server::config::Config;
use crate::server::error::{ErrorKind, ServerError};
use crate::server::keyspace::{Capacity, Shards, random};
use crate::server::lifecycle::Lifecycle;
use crate::server::log::{Content, Entry, GroupState, Log, Members, Position, Runs, Write};
use crate::server::recovery;
use crate::server::standalone::close_log;
use crate::server::stats::Stats;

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

/// Opens the node's directory. The future takes part in the group until the server stops.
pub(crate) async fn open(
    options: GroupConfig,
    config: &Config,
    shards: Arc<Shards>,
    lifecycle: Lifecycle,
) -> Result<
    (
        Arc<Group>,
        impl Future<Output = Result<(), ServerError>> + use<>,
    ),
    ServerError,
> {
    let stats = Arc::clone(&shards.stats);
    let (options, log, (last, runs), keys, thread) = spawn_blocking(move || {
        let keys = tls::configure(&options.name, &options.secrets);
        let keys = keys.map_err(|error| ServerError::new(ErrorKind::Tls, error.to_string()))?;
        let (directory, database) = recovery::open(&options.directory, |_, _| Ok(()))?;
        let found = (database.last, database.runs.clone());
        Ok::<_, ServerError>((
            options,
            Arc::new(Log::start(directory, database, None, stats)?),
            found,
            keys,
            RaftThread::start()?,
        ))
    })
    .await
    .map_err(ServerError::task)??;
    let (node, last) = identify(&options, &log, last).await?;
    let store = Store::new(Arc::clone(&log), last);
    let machine = Machine::new(store.clone(), Arc::clone(&shards.channels))?;
    if last.is_some() {
        shards.channels.expect_resubscriptions(Duration::ZERO);
    }
    let history = open_history(node, store.clone(), runs, Arc::clone(&shards.stats)).await?;
    let timing = Arc::new(Timing::new(options.timeouts, Arc::clone(&log)));
    let dialer = Dialer {
        tls: keys.1,
        settings: Settings::of(config),
        is_password_optional: config.credentials.are_optional,
        history: Arc::clone(&history),
        timing: Arc::clone(&timing),
        process: random(),
    };
    let contacts = Arc::<Contacts>::default();
    let (opened, incoming) = mpsc::unbounded_channel();
    let links = Arc::new(Links::new(
        node,
        dialer.clone(),
        Arc::clone(&contacts),
        Arc::clone(&shards.stats),
    ));
    let network = Network(Arc::clone(&links));
    let raft = Raft::new(
        node,
        Arc::new(raft_config(&options.name, &timing)),
        network,
        store.clone(),
        machine.clone(),
    );
    let raft = thread.runtime.spawn(raft).await;
    let group = Arc::new(Group {
        name: options.name,
        node,
        peers: options.peers,
        raft: raft.map_err(ServerError::task)?.map_err(io::Error::other)?,
        runtime: tokio::runtime::Handle::current(),
        raft_runtime: thread.runtime.clone(),
        outcomes: Arc::clone(&machine.outcomes),
        machine,
        log,
        shards,
        history,
        dialer,
        links,
        warned_of_version: parking_lot::Mutex::default(),
        store,
        timing,
        contacts,
        loopback: Arc::default(),
        accepted: parking_lot::Mutex::default(),
        opened,
        incoming: incoming.into(),
        acceptor: keys.0,
        leader: watch::Sender::default(),
        heard: parking_lot::Mutex::default(),
        committed: 0.into(),
        is_up_to_date: false.into(),
        is_skipping: false.into(),
        pre_voted: parking_lot::Mutex::default(),
        may_campaign: false.into(),
        master: watch::Sender::default(),
        masters: parking_lot::Mutex::default(),
        has_news: tokio::sync::Notify::new(),
        cut_off_for: parking_lot::Mutex::default(),
        is_far_behind: false.into(),
        has_left: watch::Sender::default(),
        serving: watch::Sender::default(),
        committing: parking_lot::Mutex::default(),
        is_refusing: false.into(),
        transfer_target: watch::Sender::default(),
        is_leaving: watch::Sender::default(),
        changing: tokio::sync::Mutex::default(),
        founding_error: parking_lot::Mutex::default(),
    });
    Ok((Arc::clone(&group), run(group, thread, lifecycle)))
}

/// Reads the disk, and so on a thread that may block.
async fn open_history(
    node: u64,
    store: Store,
    runs: Runs,
    stats: Arc<Stats>,
) -> Result<Arc<History>, ServerError> {
    let opened = spawn_blocking(move || History::open(node, store, runs, stats));
    Ok(Arc::new(opened.await.map_err(ServerError::task)??))
}

/// Returns the node's ID, which is random for a new node, and the last entry. A single server's log
/// becomes that of a group of one: with more founders, those without its entries could be a
/// majority.
async fn identify(
    options: &GroupConfig,
    log: &Log,
    mut last: Option<Position>,
) -> Result<(u64, Option<Position>), ServerError> {
    let directory = options.directory.display();
    match log.state().group {
        Some(group) if group.name == options.name => return Ok((group.node, last)),
        Some(group) => {
            let cause = format!(
                "{directory} is of the group {:?}: give that name, or an empty directory",
                group.name
            );
            return Err(ServerError::invalid("group", cause));
        }
        None => {}
    }
    let node = random();
    let mut founder = None;
    if let Some(position) = &mut last {
        let [address] = &options.peers[..] else {
            let cause = format!(
                "{directory} has the locks and tokens of a single server. To keep them, give only its own address, and \
                 then add the other nodes with TENURE.GROUP ADD"
            );
            return Err(ServerError::invalid("peers", cause));
        };
        let members = Members {
            voters: vec![[node].into()],
            addresses: [(node, address.clone())].into(),
        };
        position.index += 1;
        founder = Some(node);
        log.write(Write::Append(vec![Entry {
            position: *position,
            content: Content::Members(members),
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

async fn run(
    group: Arc<Group>,
    thread: RaftThread,
    lifecycle: Lifecycle,
) -> Result<(), ServerError> {
    let Lifecycle { leave, left, stop } = lifecycle;
    let mut background = JoinSet::new();
    let mut watcher = JoinSet::new();
    background.spawn_on(connect_to_members(Arc::clone(&group)), &thread.runtime);
    background.spawn_on(campaign_when_due(Arc::clone(&group)), &thread.runtime);
    let shared = Arc::clone(&group);
    watcher.spawn_on(async move { keep_view(&shared).await }, &thread.runtime);
    let failure = tokio::select! {
        led = lead_until_stopped(&group, left, stop) => led.err().map(|error| error.to_string()),
        Some(failure) = watcher.join_next() => Some(failure.unwrap_or_else(|error| error.to_string())),
        () = group.follow_capacity() => None,
        () = maintain(&group, leave) => None,
    };
    drop((background, watcher));
    let keyspace = group.shards.take(0);
    // The log goes first: Raft may be waiting for a full disk.
    let closed = close_log(Arc::clone(&group.log), keyspace).await;
    let _ = group.raft.shutdown().await;
    let _ = spawn_blocking(move || drop(thread)).await;
    closed.and(failure.map_or(Ok(()), |cause| {
        Err(ServerError::new(
            ErrorKind::Storage,
            format!("the node has stopped: {cause}"),
        ))
    }))
}

/// After the hand-over, the node waits for the outcomes of its clients' last commands.
async fn lead_until_stopped(
    group: &Group,
    left: oneshot::Sender<()>,
    stop: oneshot::Receiver<()>,
) -> io::Result<()> {
    lead_when_elected(group).await?;
    group.has_left.send_replace(true);
    drop(left);
    let _ = stop.await;
    Ok(())
}

async fn maintain(group: &Group, leave: oneshot::Receiver<()>) {
    let compact = async {
        loop {
            let rewritten = group.machine.rewritten.notified();
            if timeout(PURGE_INTERVAL, rewritten).await.is_ok() {
                let _ = group.raft.trigger().snapshot().await;
            }
            if *group.log.capacity.borrow() != Capacity::Plenty {
                // Raft keeps some entries for slow followers, and they may be all that fills the
                // disk.
                let metrics = group.metrics();
                if let Some(base) = metrics.snapshot.filter(|base| Some(*base) > metrics.purged) {
                    let _ = group.raft.trigger().purge_log(base.index).await;
                }
            }
        }
    };
    let leave = async {
        let _ = leave.await;
        group.is_leaving.send_replace(true);
    };
    tokio::join!(
        found_or_wait(group),
        track_eligibility(group),
        group.history.keep_stored(),
        finish_changes(group),
        follow_moves(group),
        compact,
        leave
    );
}
