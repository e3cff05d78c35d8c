//! Founds or joins a cluster, serves the shards that this node is given, and leaves.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep};

use super::committer::Committer;
use super::journal::{JournalError, ShardLog};
use super::member::{ROLLED_BACK, ServerMember};
use super::options::{ClusterConfig, ClusterOptions};
use super::store::AnyStore;
use super::{shard, upgrade};
use crate::node::cluster::{Changes, Cluster, ClusterError, Registry, StoreError};
use crate::node::{Node, Routing, ShardState};
use crate::server::config::Config;
use crate::server::error::{ErrorKind, ServerError};
use crate::server::keyspace::{SharedKeyspaces, random};
use crate::server::lifecycle::Lifecycle;
use crate::server::stats::BackgroundTask;
use crate::server::topology::SLOTS;

/// The suffix of the stored number of shards. A node of format 1 can't parse it, and does not
/// start.
const FORMAT: &str = " shards, format 2";
/// The store may be starting too.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A try fails if another node has changed the setting since it was read.
const SETTING_TRIES: u32 = 8;

fn refused(option: &'static str, cause: impl Display) -> ServerError {
    ServerError::new(ErrorKind::Cluster, cause.to_string()).about(option)
}

fn store_error(error: StoreError) -> ServerError {
    refused("store", error)
}

fn open_store(options: &ClusterConfig) -> Result<AnyStore, ServerError> {
    let store = options.store.open(&options.name);
    store.map_err(|error| refused("cluster", error))
}

async fn read_head(options: &ClusterConfig) -> Result<Changes, ServerError> {
    let store = open_store(options)?;
    let read = spawn_blocking(move || store.read_head()).await;
    read.map_err(ServerError::task)?.map_err(store_error)
}

fn cluster_error(error: ClusterError) -> ServerError {
    match error {
        // The library's advice names a call that the server does not have.
        ClusterError::RolledBack { .. } => refused("store", ROLLED_BACK),
        _ => refused("store", error),
    }
}

impl ClusterOptions {
    /// Founds the cluster in its store, as `tenure cluster found` does. No node starts before that.
    ///
    /// Call it once, not at each start. It blocks, and uses only the name and the store's options.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Cluster`] if the store has the cluster already, or can't be reached. An option
    /// may also be invalid.
    pub fn found(self) -> Result<(), ServerError> {
        let options = self.check()?;
        let founding = open_store(&options)?.found(&options.name);
        founding.wait().map_err(|error| match error {
            // The command founds the library's clusters too.
            ClusterError::RolledBack { .. } => refused(
                "store",
                "the store has lost a cluster whose nodes may still run: stop them all. Then recover the \
                 library's nodes by `ClusterBuilder::recover`. For lock servers, wait for the longest TTL, \
                 found the cluster on an empty store, and start them with tokens-above",
            ),
            _ => cluster_error(error),
        })
    }
}

/// Joins as a node that has bound `listen`. The future serves its shards until the server stops.
pub(crate) async fn join(
    options: ClusterConfig,
    config: &Config,
    listen: SocketAddr,
    shards: Arc<SharedKeyspaces>,
    lifecycle: Lifecycle,
) -> Result<
    (
        Arc<ServerMember>,
        impl Future<Output = Result<(), ServerError>> + use<>,
    ),
    ServerError,
> {
    let address = options.announced(listen)?;
    let registry = Arc::new(open_store(&options)?.into_registry());
    reach(&registry, &options).await.map_err(store_error)?;
    check_founded(&registry, &options).await?;
    let count = layout(&registry, &options, &config.token_suffix).await?;
    let proposed = format!("{:016x}", random());
    let id = setting(&registry, &format!("{}/server-id", options.name), &proposed).await?;
    let cluster = join_store(&registry, &options, config, (&address, count)).await?;
    let serving = (0..count).map(|_| false.into()).collect();
    let member = Arc::new(ServerMember {
        config: options,
        id,
        cluster,
        registry,
        shards,
        serving,
        changes: watch::Sender::default(),
        refusal: OnceLock::new(),
        has_left: false.into(),
    });
    Ok((Arc::clone(&member), run(member, lifecycle)))
}

/// Tries each server at least once. A refusal, such as of a password, is not tried again.
async fn reach(registry: &Registry, options: &ClusterConfig) -> Result<(), StoreError> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let mut tries = 1;
    while let Err(error) = registry.get(&format!("{}/shards", options.name)).await {
        let is_final = matches!(error, StoreError::Refused(_)) || Instant::now() > deadline;
        if is_final && tries >= options.store.servers() {
            return Err(error);
        }
        tries += 1;
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Refuses a store without the cluster, before this node writes any setting there.
async fn check_founded(registry: &Registry, options: &ClusterConfig) -> Result<(), ServerError> {
    let name = &options.name;
    // In this order: the first node stores the number of shards before it appends an entry.
    let entries = read_head(options).await?.last;
    let shards = registry.get(&format!("{name}/shards")).await;
    match (entries, shards.map_err(store_error)?) {
        // Nodes of format 1 kept no log. Their settings show that the cluster exists.
        (0, Some(shards)) if !shards.ends_with(FORMAT.as_bytes()) => {
            match open_store(options)?.found(name).await {
                Ok(()) | Err(ClusterError::AlreadyFounded) => Ok(()),
                Err(error) => Err(cluster_error(error)),
            }
        }
        (0, _) => {
            let cause = format!(
                "the store has no cluster {name:?}: check the store's address and the cluster's name. Found a new \
                 cluster once, by `tenure cluster found` or `ClusterOptions::found`. If the store has lost it, first \
                 wait for the longest TTL, and then start the nodes with tokens-above"
            );
            Err(refused("store", cause))
        }
        // The founding is one entry. So nodes have joined, and their records are gone.
        (2.., None) => Err(refused("store", ROLLED_BACK)),
        _ => Ok(()),
    }
}

/// Returns the value that the first node has set. It is written again, since the store may not have
/// acknowledged that node's commit.
async fn setting(registry: &Registry, name: &str, own: &str) -> Result<String, ServerError> {
    for _ in 0..SETTING_TRIES {
        let found = registry.get(name).await.map_err(store_error)?;
        let value = found.as_deref().unwrap_or(own.as_bytes());
        if registry
            .swap(name, found.as_deref(), value, None)
            .await
            .map_err(store_error)?
        {
            return Ok(String::from_utf8_lossy(value).into_owned());
        }
    }
    let cause = format!(
        "{name} in the store can't be written: find the program, trigger or policy that prevents it"
    );
    Err(refused("store", cause))
}

/// Agrees with the other nodes on which shard has which lock, and returns the number of shards.
async fn layout(
    registry: &Registry,
    options: &ClusterConfig,
    token_suffix: &str,
) -> Result<u32, ServerError> {
    // A name that ends in the suffix belongs to the shard of the name without it.
    let suffix = setting(
        registry,
        &format!("{}/token-suffix", options.name),
        token_suffix,
    )
    .await?;
    if suffix != token_suffix {
        let cause = format!(
            "the cluster has the token suffix {suffix:?}, and a node with another one would grant locks twice: use that token suffix"
        );
        return Err(refused("store", cause));
    }
    let key = format!("{}/shards", options.name);
    let stored = setting(registry, &key, &format!("{}{FORMAT}", options.shards)).await?;
    let count = stored
        .trim_end_matches(FORMAT)
        .parse()
        .ok()
        .filter(|count| (1..=SLOTS as u32).contains(count));
    let count = count.ok_or_else(|| {
        refused(
            "store",
            format!("the store has no number of shards at {key}"),
        )
    })?;
    if !stored.ends_with(FORMAT) {
        if !upgrade::check_stopped(registry, options)
            .await
            .map_err(store_error)?
        {
            return Err(refused(
                "cluster",
                "a node of an earlier version is running: stop all of them with SIGTERM first",
            ));
        }
        let new = format!("{count}{FORMAT}");
        let swapped = registry.swap(&key, Some(stored.as_bytes()), new.as_bytes(), None);
        // If another node was first, the store may not have acknowledged its commit.
        if !swapped.await.map_err(store_error)? && setting(registry, &key, &new).await? != new {
            let cause = format!("{key} in the store has changed: start this node again");
            return Err(refused("store", cause));
        }
    }
    Ok(count)
}

async fn join_store(
    registry: &Registry,
    options: &ClusterConfig,
    config: &Config,
    (address, count): (&str, u32),
) -> Result<Cluster, ServerError> {
    // One node without passwords would open its shards to all.
    let key = format!("{}/access", options.name);
    let own = if config.credentials.are_required() {
        "with"
    } else {
        "without"
    };
    let access = setting(registry, &key, own).await?;
    if access != own {
        let sessions = read_head(options).await?.sessions;
        if !sessions.is_empty()
            || !registry
                .swap(&key, Some(access.as_bytes()), own.as_bytes(), None)
                .await
                .map_err(store_error)?
        {
            let cause = format!(
                "the other nodes run {access} passwords: start this one so too, or stop them all and wait for a term"
            );
            return Err(refused("password", cause));
        }
    }
    // The library only assigns the shards. The server stores its locks, and redirects its clients.
    let node = Node::builder(&options.name, Routing::Caller { slots: count })
        .epoch_bits(24)
        .grant_before_durable();
    let joined = open_store(options)?
        .into_member(node, address)
        .lose_locks_on_crash()
        .own_transport()
        .shards(count)
        .term(options.term)
        .leave_timeout(3 * options.term)
        .join()
        .await;
    joined.map_err(cluster_error)
}

async fn run(member: Arc<ServerMember>, lifecycle: Lifecycle) -> Result<(), ServerError> {
    let mut openings = Openings::new(&member);
    let leave = async {
        let _ = lifecycle.leave.await;
        member.cluster.leave().await
    };
    let left = tokio::select! {
        never = openings.follow_routes() => match never {},
        left = leave => left.map_err(|error| error.to_string()),
    };
    let refusal = member.refusal.get().cloned();
    member.has_left.store(true, Ordering::Relaxed);
    member.changes.send_replace(());
    let mut sealed = Ok(());
    while let Some(ended) = openings.tasks.join_next().await {
        sealed = sealed.and(openings.end(ended.map_err(ServerError::task)?));
    }
    drop(lifecycle.left);
    let _ = lifecycle.stop.await;
    match (refusal, left.and(sealed)) {
        (Some(refusal), _) => Err(refused("store", refusal)),
        (None, Ok(())) => Ok(()),
        (None, Err(cause)) => Err(refused(
            "store",
            format!(
                "the shards were not handed over, so they are served again only after a term: {cause}"
            ),
        )),
    }
}

type EndedShard = (usize, ShardLog, Result<(), JournalError>);

/// Runs one task for each shard that is open on the library's node.
struct Openings<'m> {
    member: &'m Arc<ServerMember>,
    /// `None` while a task has it.
    journals: Vec<Option<ShardLog>>,
    tasks: JoinSet<EndedShard>,
}

impl<'m> Openings<'m> {
    fn new(member: &'m Arc<ServerMember>) -> Self {
        let concurrency = member.config.store.concurrency();
        let committer = Arc::new(Committer::new(Arc::clone(&member.registry), concurrency));
        let journal = |shard| {
            Some(ShardLog::new(
                Arc::clone(&committer),
                &member.config.name,
                shard,
            ))
        };
        Self {
            member,
            journals: (0..member.serving.len()).map(journal).collect(),
            tasks: JoinSet::new(),
        }
    }

    async fn follow_routes(&mut self) -> ! {
        let member = self.member;
        let mut reported = None;
        loop {
            let version = member.cluster.routes().version();
            member.check_status();
            if let Some(error) = member
                .cluster
                .last_error()
                .filter(|error| !reported.as_ref().is_some_and(|old| Arc::ptr_eq(error, old)))
            {
                member.shards.stats.fail(BackgroundTask::Store, &error);
                reported = Some(error);
            }
            self.open_shards();
            tokio::select! {
                Ok(()) = member.cluster.changed(version) => member.changes.send_replace(()),
                Some(Ok(ended)) = self.tasks.join_next() => drop(self.end(ended)),
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }

    fn open_shards(&mut self) {
        let node = self.member.cluster.node();
        if self.member.has_stopped() || node.term_left().is_none_or(|left| left.is_zero()) {
            return;
        }
        let open = node
            .shards()
            .into_iter()
            .filter(|shard| shard.state == ShardState::Open);
        for number in open.filter_map(|shard| Some(shard.span.as_slots()?.start as usize)) {
            let Some(mut journal) = self.journals[number].take() else {
                continue;
            };
            let member = Arc::clone(self.member);
            self.tasks.spawn(async move {
                let ended = shard::run(&member, number, &mut journal).await;
                if matches!(ended, Err(JournalError::Store(_))) && !member.has_stopped() {
                    sleep(POLL_INTERVAL).await;
                }
                (number, journal, ended)
            });
        }
    }

    fn end(&mut self, (number, journal, ended): EndedShard) -> Result<(), String> {
        self.journals[number] = Some(journal);
        match ended {
            // The next node has not waited for the seal, so this node's lease had ended.
            Ok(()) | Err(JournalError::Replaced) => Ok(()),
            Err(JournalError::RolledBack) => {
                self.member.stop(ROLLED_BACK);
                Err(ROLLED_BACK.to_owned())
            }
            Err(JournalError::Store(error)) => {
                self.member.shards.stats.fail(
                    BackgroundTask::Store,
                    format_args!("shard {number} can't be opened or sealed: {error}"),
                );
                Err(error.to_string())
            }
        }
    }
}
