//! Starts and stops a node of a group.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::duplex;
use tokio::task::{JoinSet, spawn_blocking};

use super::machine::TableMachine;
use super::node::ServerGroup;
use super::options::GroupConfig;
use super::tls::GroupKeys;
use crate::raft::pipes::{PipeEvent, Pipes, WINDOW};
use crate::raft::wire::Setting;
use crate::raft::{Advice, OpenError, OpenedLog, RaftOptions, RaftService, Running};
use crate::server::config::Config;
use crate::server::error::{ErrorKind, ServerError};
use crate::server::keyspace::SharedKeyspaces;
use crate::server::lifecycle::Lifecycle;
use crate::server::recovery;
use crate::server::standalone::close_log;

const ADVICE: Advice = Advice {
    behind: "this node has lost changes that it has acknowledged: its directory is an old copy. It has no vote \
                      until it has heard the other nodes, and has caught up: start them all. If a majority is lost or \
                      restored, clients may hold locks that no node has: stop all nodes and run tenure serve --repair",
    copied: "this node's directory is a copy, which may be old. It has no vote until it has heard enough nodes with \
                      original directories, and has caught up: start them all. If a majority is restored, stop all nodes \
                      and run tenure serve --repair. Or, if the original has not run since it was copied, delete the file \
                      log/origin and restart this node",
    displaced: "another group of this name has a member at this address, so this node serves no more: stop that \
                         group, or start this node with an empty directory and send TENURE.GROUP REPLACE to that group",
    outsider: "this node is not a member of the group: send TENURE.GROUP ADD with its address to a member, or \
                        TENURE.GROUP REPLACE if it has lost its data. If a majority has, no second group is founded: \
                        clients may hold locks, so stop all nodes and run tenure serve --repair",
    unfounded: "this node is in no group, and one peer founds none: it may have lost the disk of a group that has grown \
                     since. If the group is new, send TENURE.GROUP FOUND to this node. Otherwise send TENURE.GROUP REPLACE \
                     with its address to another member",
    successor: "if it has a new data directory, use TENURE.GROUP REPLACE",
    peers: "--peers",
    status: "TENURE.GROUP STATUS",
    remove: "TENURE.GROUP REMOVE",
    replace: "TENURE.GROUP REPLACE",
};

/// The options in which all nodes have to agree.
fn settings(config: &Config) -> Vec<Setting> {
    let credentials = &config.credentials;
    let settings = [
        (
            "whether they require passwords (password-optional is the step between)",
            (!credentials.are_optional).then(|| credentials.are_required().to_string()),
        ),
        ("token-suffix", Some(config.token_suffix.clone())),
        ("databases", Some(config.databases.to_string())),
        ("max-argument", Some(config.max_argument.to_string())),
    ];
    let setting = |(name, value): (&str, _)| Setting {
        name: name.to_owned(),
        value,
    };
    settings.map(setting).into()
}

/// Opens the node's directory. The future takes part in the group until the server stops.
pub(crate) async fn open(
    options: GroupConfig,
    config: &Config,
    shards: Arc<SharedKeyspaces>,
    lifecycle: Lifecycle,
) -> Result<
    (
        Arc<ServerGroup>,
        impl Future<Output = Result<(), ServerError>> + use<>,
    ),
    ServerError,
> {
    let stats = Arc::clone(&shards.stats);
    let (options, stored, keys) = spawn_blocking(move || {
        let keys = GroupKeys::derive(&options.name, &options.secrets);
        let keys = keys.map_err(|error| ServerError::new(ErrorKind::Tls, error.to_string()))?;
        let (directory, database) = recovery::open(&options.directory, |_, _| Ok(()))?;
        Ok::<_, ServerError>((options, OpenedLog::new(directory, database, stats)?, keys))
    })
    .await
    .map_err(ServerError::task)??;
    let of_raft = RaftOptions {
        name: options.name,
        address: options
            .peers
            .first()
            .filter(|_| options.peers.len() == 1)
            .cloned(),
        peers: options.peers,
        timeouts: options.timeouts,
        handshake: Arc::new(keys),
        settings: settings(config),
        advice: &ADVICE,
    };
    let started = stored.start(of_raft, |store| {
        if store.last().is_some() {
            shards.channels.expect_resubscriptions(Duration::ZERO);
        }
        TableMachine::new(store.clone(), Arc::clone(&shards.channels))
    });
    let (member, machine, running) = started
        .await
        .map_err(|error| explain(error, &options.directory))?;
    let group = Arc::new(ServerGroup::new(member, machine, shards));
    Ok((Arc::clone(&group), run(group, running, lifecycle)))
}

fn explain(error: OpenError, directory: &Path) -> ServerError {
    let directory = directory.display();
    match error {
        OpenError::OtherGroup(name) => {
            let cause = format!(
                "{directory} is of the group {name:?}: give that name, or an empty directory"
            );
            ServerError::invalid("group", cause)
        }
        OpenError::NoAddress => {
            let cause = format!(
                "{directory} has the locks and tokens of a single server. To keep them, give only its own address, and \
                 then add the other nodes with TENURE.GROUP ADD"
            );
            ServerError::invalid("peers", cause)
        }
        OpenError::Storage(error) => error.into(),
    }
}

async fn run(
    group: Arc<ServerGroup>,
    running: Running,
    lifecycle: Lifecycle,
) -> Result<(), ServerError> {
    let Lifecycle { leave, left, stop } = lifecycle;
    let mut background = JoinSet::new();
    background.spawn_on(loop_back(Arc::clone(&group)), &group.raft_runtime);
    // After the hand-over, the node waits for the outcomes of its clients' last commands.
    let linger = async {
        group.has_left.send_replace(true);
        drop(left);
        let _ = stop.await;
    };
    let failure = running.run(group.clone(), leave, linger).await;
    drop(background);
    let closed = close_log(Arc::clone(&group.log), group.shards.take(0)).await;
    running.stop(&group).await;
    closed.and(failure.map_or(Ok(()), |cause| {
        Err(ServerError::new(
            ErrorKind::Storage,
            format!("the node has stopped: {cause}"),
        ))
    }))
}

/// The commands that this node has forwarded go on in a pipe if it becomes the leader itself.
async fn loop_back(group: Arc<ServerGroup>) {
    let (near, far) = duplex(WINDOW);
    let accepted = Arc::default();
    let never = || Duration::from_secs(u32::MAX.into());
    tokio::join!(
        group.loopback.run(near, &group.runtime, never, drop),
        Pipes::run(&accepted, far, &group.runtime, never, |event| {
            if let PipeEvent::Opened(pipe, purpose) = event {
                group.on_pipe(pipe, purpose);
            }
        })
    );
}
