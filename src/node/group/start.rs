//! The start of a member, its tasks, and its end.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::admin::AdminClient;
use super::directory::{self, allows_founding, note_founded};
use super::error::{GroupError, NOT_FOUNDED};
use super::machine::{ReplicaMachine, replica_of};
use super::reporter::GroupReporter;
use super::requests::{self, AdminRequest};
use super::service::GroupService;
use crate::manager::remote::never_wait_on_this_thread;
use crate::node::network::{CALL_TIMEOUT, Listener, Network, deliver_clean_ups};
use crate::node::{LogReplica, Node};
use crate::raft::wire::Setting;
use crate::raft::{Advice, OpenError, OpenedLog, POLL_INTERVAL, RaftOptions, Running, Timeouts};

const ADVICE: Advice = Advice {
    behind: "this member has lost changes that it has acknowledged: its directory is an old copy. It has no vote until \
             it has heard the other members, and has caught up: start them all. If a majority is lost or restored, \
             stop all members and recover the group",
    copied: "this member's directory is a copy, which may be old. It has no vote until it has heard enough members \
             with original directories, and has caught up: start them all. If a majority is restored, stop all \
             members and recover the group. Or, if the original has not run since it was copied, delete the file \
             log/origin in it and restart this member",
    displaced: "another group of this name has a member at this address, so this one serves no more: stop that group, \
                or start this member with an empty directory",
    outsider: "this member is not in the group of its peers. If it is new, add it with `tenure group add` or \
               `Admin::add`. If it has lost its disk, it comes back once a majority runs. If a majority has, stop all \
               members and recover the group",
    unfounded: NOT_FOUNDED,
    successor: "with an empty directory, it replaces that one by itself once a majority runs",
    peers: "`peers`",
    status: "the status",
    remove: "`remove`",
    replace: "`replace`",
};

const READY_INTERVAL: Duration = Duration::from_millis(10);
/// Between two requests of a member for its vote.
const ADMISSION_INTERVAL: Duration = Duration::from_millis(500);
/// How long a shutdown waits for the releases of dropped guards.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The options of a member, after their checks.
pub(super) struct CheckedOptions {
    pub(super) network: Network,
    pub(super) directory: PathBuf,
    pub(super) address: String,
    /// Sorted, and with `address`.
    pub(super) peers: Vec<String>,
    pub(super) timeouts: Timeouts,
    pub(super) join_timeout: Duration,
    /// Stops the member.
    pub(super) crash: CancellationToken,
}

impl CheckedOptions {
    /// Long enough for a few elections.
    pub(super) fn call_timeout(&self) -> Duration {
        CALL_TIMEOUT.max(5 * self.timeouts.election)
    }
}

/// Starts the member, and waits until it is ready. After an error, it has stopped.
pub(super) async fn join(
    node: Node,
    listener: Listener,
    settings: CheckedOptions,
) -> Result<Arc<GroupService>, GroupError> {
    let join_timeout = settings.join_timeout;
    let (shared, running) = open(node, listener, settings).await?;
    let member = Arc::downgrade(&shared);
    shared
        .listener
        .serve_guests(Box::new(move |first, socket, admission| {
            let member = member.upgrade();
            Box::pin(async move {
                if let Some(member) = member {
                    requests::accept(member, first, socket, admission).await;
                }
            })
        }));
    shared.listener.open(None);
    shared.listener.carry_calls();
    tokio::spawn(run(Arc::clone(&shared), running));
    if let Err(error) = wait_until_ready(&shared, join_timeout).await {
        shared.crash.cancel();
        return shared.end().await.and(Err(error));
    }
    Ok(shared)
}

async fn open(
    node: Node,
    listener: Listener,
    settings: CheckedOptions,
) -> Result<(Arc<GroupService>, Running), GroupError> {
    let replica = replica_of(&node).map_err(GroupError::Log)?;
    let reporter = Arc::new(GroupReporter::of(&node));
    let (path, observer) = (settings.directory.clone(), Arc::clone(&reporter));
    let is_alone = settings.peers.len() == 1;
    let stored = spawn_blocking(move || {
        let (directory, database) = directory::open(&path)?;
        if is_alone && database.last.is_none() && !allows_founding(&path) {
            return Err(GroupError::NotFounded);
        }
        Ok(OpenedLog::new(directory, database, observer)?)
    });
    let stored = stored.await.map_err(io::Error::from)??;
    let options = RaftOptions {
        name: node.name().to_owned(),
        peers: settings.peers,
        address: Some(settings.address),
        timeouts: settings.timeouts,
        handshake: settings.network.handshake(),
        settings: vec![Setting {
            name: "their routing, `epoch_bits`, `key_hash` or hash seed".to_owned(),
            value: Some(node.fingerprint().to_string()),
        }],
        advice: &ADVICE,
    };
    let started = stored.start(options, |store| {
        ReplicaMachine::new(replica, store.log.state().base.map(|base| base.position))
    });
    let (member, machine, running) = started.await.map_err(|error| match error {
        OpenError::OtherGroup(name) => GroupError::OtherGroup { name },
        OpenError::NoAddress => GroupError::BadOption {
            reason: "give the member's address",
        },
        OpenError::Storage(error) => error.into(),
    })?;
    // That thread runs wakers. If one waited for a call, it would hold up the commit.
    member
        .raft_runtime
        .spawn(async { never_wait_on_this_thread() });
    let shared = GroupService {
        member: Arc::new(member),
        machine,
        locks: node,
        listener,
        network: settings.network,
        directory: settings.directory,
        reporter,
        leave: CancellationToken::new(),
        crash: settings.crash,
        outcome: watch::Sender::default(),
    };
    Ok((Arc::new(shared), running))
}

async fn wait_until_ready(shared: &GroupService, limit: Duration) -> Result<(), GroupError> {
    let start = Instant::now();
    while let Err(error) = shared.check_part() {
        let is_final = match error {
            _ if shared.outcome.borrow().is_some() => true,
            GroupError::CatchingUp => false,
            // No other member can vouch for its directory.
            GroupError::Waiting { .. }
                if shared.voters() == [shared.node] && shared.peers.len() == 1 =>
            {
                shared.is_suspect()
            }
            GroupError::Waiting { .. } if shared.is_removed() => true,
            _ => start.elapsed() > limit,
        };
        if is_final {
            return Err(error);
        }
        sleep(READY_INTERVAL).await;
    }
    Ok(())
}

async fn run(shared: Arc<GroupService>, running: Running) {
    let leave = async {
        shared.leave.cancelled().await;
        shared.locks.withdraw_waits();
        _ = deliver_clean_ups(shared.locks.engine(), CLEAN_UP_TIMEOUT).await;
    };
    let linger = async { shared.listener.drain().await };
    let failure = tokio::select! {
        failure = running.run(shared.clone(), leave, linger) => failure,
        () = shared.crash.cancelled() => None,
        (never, (), ()) = async {
            let gauges = shared.reporter.follow(&shared);
            tokio::join!(follow_members(&shared), seek_vote(&shared), gauges)
        } => never,
    };
    shared.listener.stop();
    shared.locks.withdraw_waits();
    shared.locks.stop_forwarding();
    let log = Arc::clone(&shared.log);
    let closed = spawn_blocking(move || log.close()).await;
    running.stop(&shared).await;
    _ = shared.machine.call(LogReplica::deposed).await;
    let closed = closed.unwrap_or_else(|error| Err(error.into()));
    let outcome = match closed.err().map(|error| error.to_string()).or(failure) {
        Some(reason) => Err(GroupError::Failed { reason }),
        None => Ok(()),
    };
    if let Err(error) = &outcome {
        tracing::error!(target: "tenure", node = shared.locks.label(), "{error}");
    }
    shared.outcome.send_replace(Some(outcome));
}

/// Tells the listener, and so the clients, of the members.
async fn follow_members(shared: &GroupService) -> ! {
    let mut announced = vec![];
    let mut is_noted = false;
    loop {
        let members: Vec<_> = shared
            .addresses()
            .into_iter()
            .map(|(_, address)| Arc::from(address))
            .collect();
        if !members.is_empty() && !is_noted {
            let path = shared.directory.clone();
            is_noted = matches!(
                spawn_blocking(move || note_founded(&path)).await,
                Ok(Ok(()))
            );
        }
        if members != announced {
            shared.listener.announce(members.clone());
            announced = members;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Has the leader replace the member of this address by this one, until this one votes. So a member
/// that has lost its disk comes back by itself, under a new ID.
async fn seek_vote(shared: &GroupService) {
    let address = shared.listener.address().to_owned();
    let others = shared.peers.iter().filter(|peer| **peer != address);
    let client = AdminClient::new(&shared.network, others.cloned());
    let request = AdminRequest::Succeed {
        node: shared.node,
        address: address.clone(),
    };
    let is_predecessor = |(node, at): &(u64, String)| *node != shared.node && *at == address;
    loop {
        sleep(ADMISSION_INTERVAL).await;
        // The leader may fail after this member has its vote, and before it has removed the other.
        if shared.voters().contains(&shared.node) && !shared.addresses().iter().any(is_predecessor)
        {
            return;
        } else if shared.founder().is_some() {
            _ = client.ask_leader(&request).await;
        }
    }
}
