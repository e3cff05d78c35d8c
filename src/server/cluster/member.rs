//! This node's part in the cluster: heartbeats, membership, and the opening and hand-over of shards.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::options::ClusterConfig;
use super::plan::plan;
use super::registry::Registry;
use crate::LockManager;
use crate::reservation::Authority;
use crate::server::config::{Config, SWEEP_INTERVAL};
use crate::server::error::{ErrorKind, ServerError};
use crate::server::keyspace::Keyspace;
use crate::server::log::Saved;
use crate::server::log::format::{decode, encode_as};
use crate::server::router::{self, Member, SLOTS, Topology};
use crate::server::shard::{Gate, Shard};

/// How often a node reads the heartbeats of the others.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The bytes of locks that are stored in one value: etcd takes 1.5 MB.
const MAX_VALUE: usize = 1 << 20;

/// Numbers the heartbeats of all nodes of this process, so that a restarted node repeats none.
static HEARTBEATS: AtomicU64 = AtomicU64::new(0);

/// The cluster, as one of its nodes sees it.
pub(crate) struct Membership {
    config: Config,
    gate: Gate,
    registry: Registry,
    name: String,
    /// The address that clients of other nodes are sent to.
    address: String,
    term: Duration,
    shards: Box<[ShardState]>,
    /// The other nodes: the shards that each serves.
    members: RwLock<Vec<Member>>,
    /// Each node's last heartbeat, and when it was first seen.
    seen: Mutex<HashMap<String, (Vec<u8>, Instant)>>,
    /// Held during a heartbeat, so that none is written after this node has left.
    heartbeat_lock: tokio::sync::Mutex<()>,
    changed: Notify,
    is_leaving: AtomicBool,
}

/// A shard, as this node sees it.
#[derive(Default)]
struct ShardState {
    /// Set while it is served here.
    local: ArcSwapOption<Shard>,
    /// It is being opened or handed over.
    is_moving: AtomicBool,
    /// The plan assigns it to this node.
    is_assigned: AtomicBool,
    /// The number of its opening here: the first token that its manager may grant. No other opening has it.
    opening: Mutex<String>,
}

impl Membership {
    /// Joins the cluster, as a node that has bound `listen`. It serves no shard yet.
    pub(crate) async fn join(
        cluster: &ClusterConfig,
        config: &Config,
        listen: SocketAddr,
        gate: Gate,
    ) -> Result<Self, ServerError> {
        let address = cluster.announced(listen)?;
        let registry = Registry::new(&cluster.store);
        let shards = layout(&registry, cluster, &config.token_suffix).await;
        let shards = shards.map_err(|error| {
            ServerError::new(ErrorKind::Cluster, error.to_string()).about("store")
        })?;
        Ok(Self {
            config: config.clone(),
            gate,
            registry,
            name: cluster.name.clone(),
            address,
            term: cluster.term,
            shards: (0..shards).map(|_| ShardState::default()).collect(),
            members: RwLock::default(),
            seen: Mutex::default(),
            heartbeat_lock: tokio::sync::Mutex::new(()),
            changed: Notify::new(),
            is_leaving: AtomicBool::new(false),
        })
    }

    /// Begins to take part in the cluster. Awaiting the result hands all shards over and leaves it.
    pub(crate) fn start(self: Arc<Self>) -> impl Future<Output = ()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&self).run());
        tasks.spawn(Arc::clone(&self).maintain());
        async move {
            self.leave().await;
            tasks.shutdown().await;
        }
    }

    /// The shards that are served here.
    fn served(&self) -> impl Iterator<Item = Arc<Shard>> {
        self.shards
            .iter()
            .filter_map(|state| state.local.load_full())
    }

    /// All nodes with the shards that they serve, this one first.
    fn members(&self) -> Vec<Member> {
        let mut members = vec![self.myself()];
        members.extend(self.members.read().iter().cloned());
        members
    }

    fn myself(&self) -> Member {
        let is_here = |shard: &usize| self.shards[*shard].local.load().is_some();
        Member {
            address: self.address.clone(),
            shards: (0..self.shards.len()).filter(is_here).collect(),
        }
    }

    /// Takes part in the cluster until [`leave`](Self::leave) is called.
    async fn run(self: Arc<Self>) {
        let mut polls = interval(POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut announced, mut last_heartbeat) = (vec![], Instant::now());
        while !self.is_leaving.load(Ordering::Relaxed) {
            tokio::select! {
                _ = polls.tick() => {}
                () = self.changed.notified() => {}
            }
            let mine = self.myself().shards;
            if announced != mine
                || last_heartbeat.elapsed() >= self.term / 5
                || announced.is_empty()
            {
                let _heartbeat = self.heartbeat_lock.lock().await;
                if self.is_leaving.load(Ordering::Relaxed) {
                    return;
                }
                if let Err(error) = self.heartbeat(&mine).await {
                    tracing::warn!(%error, "heartbeat failed");
                    continue;
                }
                (announced, last_heartbeat) = (mine, Instant::now());
            }
            if let Err(error) = self.poll_members().await {
                tracing::warn!(%error, "can't read the cluster's members");
                continue;
            }
            self.rebalance();
        }
    }

    async fn heartbeat(&self, shards: &[usize]) -> io::Result<()> {
        // The ID of the process sets it apart from the heartbeats of an earlier one at this address.
        let beat =
            (u64::from(std::process::id()) << 32) + HEARTBEATS.fetch_add(1, Ordering::Relaxed);
        let numbers: Vec<String> = shards.iter().map(ToString::to_string).collect();
        let text = format!("{beat} {}", numbers.join(","));
        let name = format!("{}/nodes/{}/", self.name, self.address);
        self.registry.put(&name, text.as_bytes()).await
    }

    /// Reads the heartbeats of the other nodes. A node without a new one for half a term counts as failed.
    async fn poll_members(&self) -> io::Result<()> {
        let prefix = format!("{}/nodes/", self.name);
        let found = self.registry.list(&prefix).await?;
        let (members, stale) = self.update_members(prefix.len(), found);
        *self.members.write() = members;
        for name in stale {
            self.registry.remove(&name).await?;
        }
        Ok(())
    }

    /// Returns the other live nodes, and the keys of heartbeats that are ten terms old.
    fn update_members(
        &self,
        prefix: usize,
        found: Vec<(String, Vec<u8>)>,
    ) -> (Vec<Member>, Vec<String>) {
        let (mut members, mut stale) = (vec![], vec![]);
        let mut seen = self.seen.lock();
        for (name, text) in found {
            // It ends with a slash, so that no name is a prefix of another one.
            let address = name[prefix..].trim_end_matches('/').to_owned();
            if address == self.address {
                continue;
            }
            let (last, since) = seen
                .entry(address.clone())
                .or_insert_with(|| (text.clone(), Instant::now()));
            if *last != text {
                (*last, *since) = (text, Instant::now());
            }
            if since.elapsed() > 10 * self.term {
                stale.push(name);
            } else if since.elapsed() <= self.term / 2 {
                let text = String::from_utf8_lossy(last);
                let numbers = text.split_once(' ').map_or("", |(_, numbers)| numbers);
                let shards = numbers.split(',').filter_map(|it| it.parse().ok());
                members.push(Member {
                    address,
                    shards: shards.collect(),
                });
            }
        }
        (members, stale)
    }

    /// Opens the shards that this node should have and none has, and hands over those that others should have.
    fn rebalance(self: &Arc<Self>) {
        let members = self.members();
        for (number, owner) in plan(self.shards.len(), &members).into_iter().enumerate() {
            let state = &self.shards[number];
            let (is_mine, is_here) = (owner == Some(0), state.local.load().is_some());
            state.is_assigned.store(is_mine, Ordering::Relaxed);
            let is_free = || !members[1..].iter().any(|it| it.shards.contains(&number));
            if is_mine == is_here || !is_here && !is_free() {
                continue;
            }
            if state.is_moving.swap(true, Ordering::Relaxed) {
                continue;
            }
            let cluster = Arc::clone(self);
            tokio::spawn(async move {
                let moved = if is_here {
                    cluster.hand_over(number).await
                } else {
                    cluster.open(number).await
                };
                if let Err(error) = moved {
                    tracing::warn!(shard = number, %error, "moving a shard failed");
                    sleep(POLL_INTERVAL).await;
                }
                cluster.shards[number]
                    .is_moving
                    .store(false, Ordering::Relaxed);
                cluster.changed.notify_one();
            });
        }
    }

    /// Waits for the authority over a shard, and serves it.
    async fn open(self: &Arc<Self>, number: usize) -> io::Result<()> {
        let cluster = Arc::clone(self);
        let opened = tokio::task::spawn_blocking(move || {
            let name = format!("{}/shard-{number}", cluster.name);
            let builder = cluster.config.manager();
            let authority = (&*cluster.address, cluster.term);
            let manager = cluster.registry.build_manager(builder, &name, authority)?;
            let state = &cluster.shards[number];
            while !manager.wait_for_authority(Duration::from_millis(200)) {
                if !state.is_assigned.load(Ordering::Relaxed)
                    || cluster.is_leaving.load(Ordering::Relaxed)
                {
                    return Ok::<_, io::Error>(None);
                }
            }
            Ok(Some(manager))
        });
        let Some(manager) = opened.await?? else {
            return Ok(());
        };
        // The last handle waits for the thread of the reservation.
        let last = manager.clone();
        let served = self.serve(number, manager).await;
        tokio::task::spawn_blocking(move || drop(last));
        served
    }

    /// Serves a shard, for which this node has won the authority, with the locks that its last node has stored.
    async fn serve(&self, number: usize, manager: LockManager) -> io::Result<()> {
        let block = manager.standing().and_then(|standing| standing.block);
        let block = block.ok_or_else(|| io::Error::other("the shard has no tokens"))?;
        // Padded, so that a key sorts after those of all earlier openings.
        let opening = format!("{:020}", block.first());
        let (opened, moved) = (
            self.name_of("opened", number),
            self.name_of("moved", number),
        );
        let mut saved = vec![];
        if let Some((last, _)) = self.registry.list(&opened).await?.last() {
            let stored = format!("{moved}{}/", &last[opened.len()..]);
            // One after the other, since all together may be too large for one response.
            for part in 0.. {
                let part = self.registry.list(&format!("{stored}{part:06}")).await?;
                let Some((name, part)) = part.first() else {
                    break;
                };
                let locks = decode::<Vec<Saved>>(part);
                saved.extend(locks.ok_or_else(|| {
                    io::Error::other(format!("{name} in the store is damaged, and clients may hold its locks. Stop the clients that hold \
                         locks without a TTL, wait for the longest TTL, and only then remove it"))
                })?);
            }
        }
        // From now on, no node reads those again. So this comes before they are granted. A response may be lost, and
        // the locks are only here then: it is retried as long as the authority lasts.
        let own = format!("{opened}{opening}");
        while let Err(error) = self.registry.put(&own, self.address.as_bytes()).await {
            if is_lost(&manager) {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
        self.shards[number].opening.lock().clone_from(&opening);

        let mut keyspace = Keyspace::new(manager, Duration::ZERO);
        for saved in &saved {
            if let Err(error) = keyspace.restore(saved) {
                let name = saved.name.escape_ascii();
                tracing::warn!(shard = number, %name, ?error, "a lock was lost as its shard moved");
            }
        }
        keyspace.min_lease = self.term / 3;
        let shard = Shard::new(keyspace, Arc::clone(&self.gate));
        self.shards[number].local.store(Some(Arc::new(shard)));
        tracing::info!(shard = number, locks = saved.len(), "shard opened");
        // Only that: if this node was paused, others may have opened the shard since, and left their locks.
        for all in [opened, moved] {
            let own = format!("{all}{opening}");
            if let Err(error) = self.registry.remove_before(&all, &own).await {
                tracing::warn!(shard = number, %error, "can't remove the records of older openings");
            }
        }
        Ok(())
    }

    fn name_of(&self, what: &str, shard: usize) -> String {
        format!("{}/{what}/{shard}/", self.name)
    }

    /// Stops serving a shard, and leaves its locks in the store for the next node.
    async fn hand_over(&self, number: usize) -> io::Result<()> {
        let Some(shard) = self.shards[number].local.swap(None) else {
            return Ok(());
        };
        // Commands that have begun end first.
        shard.close();
        let locks = shard.keyspace.collect();
        let stored = self.store_locks(number, &locks).await;
        let is_stored = stored.is_ok();
        tracing::info!(shard = number, locks = locks.len(), "shard handed over");
        let retired = tokio::task::spawn_blocking(move || retire(shard, is_stored));
        // If it takes longer, clients still hold on to it.
        let _ = timeout(2 * POLL_INTERVAL, retired).await;
        stored
    }

    async fn store_locks(&self, number: usize, locks: &[Saved]) -> io::Result<()> {
        let opening = self.shards[number].opening.lock().clone();
        let stored = self.name_of("moved", number);
        for (part, locks) in chunks(locks).enumerate() {
            let name = format!("{stored}{opening}/{part:06}");
            self.registry.put(&name, &encode_as(1, &locks)?).await?;
        }
        Ok(())
    }

    /// Hands all shards over, and leaves the cluster.
    async fn leave(self: &Arc<Self>) {
        self.is_leaving.store(true, Ordering::Relaxed);
        let mut moves = JoinSet::new();
        for number in 0..self.shards.len() {
            let cluster = Arc::clone(self);
            moves.spawn(async move {
                while cluster.shards[number]
                    .is_moving
                    .swap(true, Ordering::Relaxed)
                {
                    sleep(Duration::from_millis(10)).await;
                }
                if let Err(error) = cluster.hand_over(number).await {
                    tracing::warn!(shard = number, %error, "the locks of a shard are lost");
                }
            });
        }
        while let Some(moved) = moves.join_next().await {
            if let Err(Ok(panic)) = moved.map_err(tokio::task::JoinError::try_into_panic) {
                std::panic::resume_unwind(panic);
            }
        }
        let _heartbeat = self.heartbeat_lock.lock().await;
        let name = format!("{}/nodes/{}/", self.name, self.address);
        if let Err(error) = self.registry.remove(&name).await {
            tracing::warn!(%error, "can't remove this node's heartbeat");
        }
    }

    /// Sweeps and renews the locks of all shards that are served here.
    ///
    /// A lease ends with the authority over its shard at the latest. The authority is renewed continually, and so are
    /// the leases of locks that should last longer.
    async fn maintain(self: Arc<Self>) {
        let (mut sweeps, mut renewals) = (interval(SWEEP_INTERVAL), interval(self.term / 8));
        loop {
            tokio::select! {
                _ = sweeps.tick() => {
                    self.drop_lost();
                    for shard in self.served() {
                        shard.keyspace.sweep();
                    }
                }
                _ = renewals.tick() => for shard in self.served() {
                    shard.keyspace.renew_longer_than(self.term / 3);
                }
            }
        }
    }

    /// Stops serving shards whose authority is lost. Other nodes may have them by now.
    fn drop_lost(&self) {
        for state in &self.shards {
            let shard = state.local.load_full();
            if shard.is_some_and(|shard| is_lost(&shard.keyspace.manager))
                && let Some(shard) = state.local.swap(None)
            {
                tracing::warn!("a shard was lost: its authority could not be renewed");
                tokio::task::spawn_blocking(move || {
                    shard.close();
                    retire(shard, false);
                });
                self.changed.notify_one();
            }
        }
    }
}

impl router::Cluster for Membership {
    fn locate(&self, slot: usize, requested: usize) -> Result<Arc<Shard>, String> {
        let number = slot * self.shards.len() / SLOTS;
        let state = &self.shards[number];
        if let Some(shard) = state.local.load_full() {
            return Ok(shard);
        }
        let members = self.members.read();
        let owner = members
            .iter()
            .find(|member| member.shards.contains(&number));
        Err(match owner {
            // The client must not remember it for a slot of another node.
            Some(owner) if slot != requested => format!("ASK {requested} {}", owner.address),
            Some(owner) => format!("MOVED {slot} {}", owner.address),
            None if state.is_moving.load(Ordering::Relaxed) => {
                "TRYAGAIN the shard is moving".to_owned()
            }
            None => "CLUSTERDOWN Hash slot not served".to_owned(),
        })
    }

    fn local_shards(&self) -> Vec<Arc<Shard>> {
        self.served().filter(|shard| shard.is_open()).collect()
    }

    fn topology(&self) -> Topology {
        Topology {
            members: self.members(),
            shards: self.shards.len(),
        }
    }
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster")
            .field("name", &self.name)
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

/// Agrees with the other nodes on which shard has which lock, and returns the number of shards.
async fn layout(
    registry: &Registry,
    cluster: &ClusterConfig,
    token_suffix: &str,
) -> io::Result<usize> {
    let name = &cluster.name;
    // A name that ends in the suffix belongs to the shard of the name without it.
    let key = format!("{name}/token-suffix");
    let suffix = setting(registry, &key, token_suffix).await?;
    if suffix != token_suffix {
        return Err(io::Error::other(format!(
            "the cluster has the token suffix {suffix:?}, and a node with another one would grant locks twice: use \
             that token suffix"
        )));
    }
    let key = format!("{name}/shards");
    let number = setting(registry, &key, &cluster.shards.to_string()).await?;
    let number = number.parse().ok().filter(|it| (1..=SLOTS).contains(it));
    number.ok_or_else(|| io::Error::other(format!("the store has no number of shards at {key}")))
}

/// The value that the first node has set.
async fn setting(registry: &Registry, key: &str, own: &str) -> io::Result<String> {
    registry.put_if_absent(key, own.as_bytes()).await?;
    let found = registry.list(key).await?;
    let found = found.first().map_or(&[][..], |(_, found)| found);
    Ok(String::from_utf8_lossy(found).into_owned())
}

/// Whether the authority over the shard is gone.
fn is_lost(manager: &LockManager) -> bool {
    let standing = manager.standing();
    standing.is_some_and(|standing| standing.authority == Authority::Without)
}

/// Ends the manager of a shard, which is closed. Its authority passes on at once if its leases are ended, which is
/// right if the next node has the locks. Blocks until no client holds on to it.
#[expect(clippy::needless_pass_by_value, reason = "it is dropped here")]
fn retire(shard: Arc<Shard>, releases_leases: bool) {
    shard.keyspace.wake_all();
    if releases_leases {
        let _ = shard.keyspace.clear(None);
    }
    shard.keyspace.manager.resign();
    // The last handle waits for the thread of the reservation, which must not delay a client.
    while Arc::strong_count(&shard) > 1 {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Splits the locks into chunks that each fit one value.
fn chunks(mut locks: &[Saved]) -> impl Iterator<Item = &[Saved]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |lock: &&Saved| {
            bytes += lock.name.len() + lock.value.len() + 32;
            bytes <= MAX_VALUE
        };
        let count = locks.iter().take_while(fits).count().max(1);
        let (part, rest) = locks.split_at_checked(count)?;
        locks = rest;
        Some(part)
    })
}
