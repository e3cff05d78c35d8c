//! Several servers that share the names of locks. Each shard of them is served by one node at a time.
//!
//! A shard is a range of the 16,384 slots of a Redis Cluster, with a lock manager of its own. Its authority and its
//! tokens are a reservation in etcd or PostgreSQL. So no two nodes grant locks of a shard at the same time, and its
//! tokens rise wherever it is served. Nothing else decides that: what follows is only to spread the shards.
//!
//! Each node says in the store which shards it serves, and reads the same of the others (`registry.rs`). All come to
//! the same plan (`plan.rs`).
//!
//! | a shard | its clients are told |
//! |---|---|
//! | is served here | what they ask for |
//! | is served by another node | `MOVED`, with its address |
//! | is being opened, or given away | `TRYAGAIN` |
//! | is not served | `CLUSTERDOWN` |
//!
//! # A shard that moves
//!
//! Its node stops to serve it, stores its locks, ends their leases and resigns. The next node wins the authority, reads
//! the stored locks, and grants them anew, with higher tokens.
//!
//! Each opening of a shard has a number: the first token that it may grant, so later ones have higher numbers. In the
//! store,
//!
//! - `opened/SHARD/OPENING` is there once the shard is served. The next node takes the last one.
//! - `moved/SHARD/OPENING/PART` are the locks that it has left. Only those of the last opening are read.
//!
//! A node that stood still may go on with any step, long after others have opened the shard. So each opening writes
//! names of its own, and removes only those of older ones. `tests/model/clusters/hand_over.pml` checks that no lock is
//! lost or comes back, and fails if a step is left out.
//!
//! If a node dies, its shards are free when their terms are over, and their locks are lost. A lock with a TTL of up to
//! a third of the term is over by then: the authority is kept alive each third of the term, and no lock is granted that
//! it does not outlast. Of a longer one, only the token protects what it guards.

mod plan;
mod registry;

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use parking_lot::{Mutex, RwLock};
use tenure::LockManager;
use tenure::reservation::Authority;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

pub(super) use self::plan::Member;
use self::plan::plan;
use self::registry::Registry;
use super::SWEEP;
use super::commands::{Server, Shared};
use super::durable::{Saved, decode, encode};
use super::options::Options;
use super::store::Store;

/// What a Redis Cluster has.
pub(super) const SLOTS: usize = 16_384;
/// How often a node looks at the others.
const LOOK: Duration = Duration::from_millis(300);
/// Locks that are stored in one value: etcd takes 1.5 MB.
const PART: usize = 1 << 20;

/// The cluster, as one of its nodes sees it.
pub(super) struct Cluster {
    registry: Registry,
    name: String,
    /// The address that clients of other nodes are sent to.
    pub(super) me: String,
    term: Duration,
    pub(super) shards: Box<[Shard]>,
    /// The other nodes: the shards that each serves.
    members: RwLock<Vec<Member>>,
    /// What each node has said last, and when that was new.
    seen: Mutex<HashMap<String, (Vec<u8>, Instant)>>,
    beat: AtomicU64,
    /// Held while this node says what it serves. It says nothing after it has left.
    saying: tokio::sync::Mutex<()>,
    changed: Notify,
    ends: AtomicBool,
}

/// A shard, as this node sees it.
#[derive(Default)]
pub(super) struct Shard {
    /// There if it is served here.
    server: ArcSwapOption<Server>,
    /// It is being opened or given away.
    moves: AtomicBool,
    /// This node should have it.
    wanted: AtomicBool,
    /// The number of its opening here: the first token that its manager may grant. No other opening has it.
    opening: Mutex<String>,
}

impl Cluster {
    /// Joins the cluster that the options name, if they name one. Serves no shard yet.
    pub(super) async fn join(options: &Options, listen: SocketAddr) -> io::Result<Option<Self>> {
        let (Some(name), Some(store)) = (&options.cluster, &options.store) else {
            return Ok(None);
        };
        let me = options.announced(listen)?;
        let registry = Registry::new(store);
        let shards = layout(&registry, name, options)
            .await
            .map_err(|error| io::Error::other(format!("--store {store}: {error}")))?;
        Ok(Some(Self {
            registry,
            name: name.clone(),
            me,
            term: Duration::from_secs(options.term),
            shards: (0..shards).map(|_| Shard::default()).collect(),
            members: RwLock::default(),
            seen: Mutex::default(),
            // Not what an earlier process at this address has said.
            beat: AtomicU64::new(u64::from(std::process::id()) << 32),
            saying: tokio::sync::Mutex::new(()),
            changed: Notify::new(),
            ends: AtomicBool::new(false),
        }))
    }

    /// The shards that are served here.
    pub(super) fn here(&self) -> impl Iterator<Item = Arc<Server>> {
        self.shards
            .iter()
            .filter_map(|shard| shard.server.load_full())
    }

    pub(super) fn shard_of(&self, slot: usize) -> usize {
        slot * self.shards.len() / SLOTS
    }

    /// The first and the last slot of a shard.
    pub(super) fn slots_of(&self, shard: usize) -> (usize, usize) {
        let first = |shard: usize| (shard * SLOTS).div_ceil(self.shards.len());
        (first(shard), first(shard + 1) - 1)
    }

    /// All nodes with the shards that they serve, this one first.
    pub(super) fn members(&self) -> Vec<Member> {
        let mut members = vec![self.myself()];
        members.extend(self.members.read().iter().cloned());
        members
    }

    fn myself(&self) -> Member {
        let is_here = |shard: &usize| self.shards[*shard].server.load().is_some();
        Member {
            address: self.me.clone(),
            shards: (0..self.shards.len()).filter(is_here).collect(),
        }
    }

    /// The server for a name that stands in `slot`. The client has asked for one in the slot `asked`. The error
    /// tells the client where to go.
    pub(super) fn place(&self, slot: usize, asked: usize) -> Result<Arc<Server>, String> {
        let number = self.shard_of(slot);
        let shard = &self.shards[number];
        if let Some(server) = shard.server.load_full() {
            return Ok(server);
        }
        let members = self.members.read();
        let owner = members
            .iter()
            .find(|member| member.shards.contains(&number));
        Err(match owner {
            // The client must not remember it for a slot that is another one's.
            Some(owner) if slot != asked => format!("ASK {asked} {}", owner.address),
            Some(owner) => format!("MOVED {slot} {}", owner.address),
            None if shard.moves.load(Ordering::Relaxed) => {
                "TRYAGAIN the shard is moving".to_owned()
            }
            None => "CLUSTERDOWN Hash slot not served".to_owned(),
        })
    }

    /// Takes part in the cluster until [`leave`](Self::leave) is called.
    pub(super) async fn tend(self: Arc<Self>, shared: Arc<Shared>) {
        let mut looks = interval(LOOK);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut said, mut told) = (vec![], Instant::now());
        while !self.ends.load(Ordering::Relaxed) {
            tokio::select! {
                _ = looks.tick() => {}
                () = self.changed.notified() => {}
            }
            let mine = self.myself().shards;
            if said != mine || told.elapsed() >= self.term / 5 || said.is_empty() {
                let _saying = self.saying.lock().await;
                if self.ends.load(Ordering::Relaxed) {
                    return;
                }
                if let Err(error) = self.say(&mine).await {
                    tracing::warn!(%error, "the other nodes can't be told what this one serves");
                    continue;
                }
                (said, told) = (mine, Instant::now());
            }
            if let Err(error) = self.look().await {
                tracing::warn!(%error, "the other nodes can't be seen");
                continue;
            }
            self.spread(&shared);
        }
    }

    async fn say(&self, shards: &[usize]) -> io::Result<()> {
        let beat = self.beat.fetch_add(1, Ordering::Relaxed);
        let numbers: Vec<String> = shards.iter().map(ToString::to_string).collect();
        let text = format!("{beat} {}", numbers.join(","));
        let name = format!("{}/nodes/{}/", self.name, self.me);
        self.registry.put(&name, text.as_bytes()).await
    }

    /// Reads what the other nodes serve. One that has said nothing new for half a term counts as gone.
    async fn look(&self) -> io::Result<()> {
        let prefix = format!("{}/nodes/", self.name);
        let found = self.registry.list(&prefix).await?;
        let (members, gone) = self.heed(prefix.len(), found);
        *self.members.write() = members;
        for name in gone {
            self.registry.remove(&name).await?;
        }
        Ok(())
    }

    /// The other nodes that are there, and the names of what is left of those that went long ago.
    fn heed(&self, prefix: usize, found: Vec<(String, Vec<u8>)>) -> (Vec<Member>, Vec<String>) {
        let (mut members, mut gone) = (vec![], vec![]);
        let mut seen = self.seen.lock();
        for (name, text) in found {
            // It ends with a slash, so that no name is the beginning of another one.
            let address = name[prefix..].trim_end_matches('/').to_owned();
            if address == self.me {
                continue;
            }
            let (last, since) = seen
                .entry(address.clone())
                .or_insert_with(|| (text.clone(), Instant::now()));
            if *last != text {
                (*last, *since) = (text, Instant::now());
            }
            if since.elapsed() > 10 * self.term {
                gone.push(name);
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
        (members, gone)
    }

    /// Opens the shards that this node should have and none has, and gives away those that others should have.
    fn spread(self: &Arc<Self>, shared: &Arc<Shared>) {
        let members = self.members();
        for (number, owner) in plan(self.shards.len(), &members).into_iter().enumerate() {
            let seat = &self.shards[number];
            let (is_mine, is_here) = (owner == Some(0), seat.server.load().is_some());
            seat.wanted.store(is_mine, Ordering::Relaxed);
            let is_free = || !members[1..].iter().any(|it| it.shards.contains(&number));
            if is_mine == is_here || !is_here && !is_free() {
                continue;
            }
            if seat.moves.swap(true, Ordering::Relaxed) {
                continue;
            }
            let (cluster, shared) = (Arc::clone(self), Arc::clone(shared));
            tokio::spawn(async move {
                let moved = if is_here {
                    cluster.give_away(number).await
                } else {
                    cluster.open(number, &shared).await
                };
                if let Err(error) = moved {
                    tracing::warn!(shard = number, %error, "a shard has not moved");
                    sleep(LOOK).await;
                }
                cluster.shards[number].moves.store(false, Ordering::Relaxed);
                cluster.changed.notify_one();
            });
        }
    }

    /// Waits for the authority over a shard, and serves it.
    async fn open(self: &Arc<Self>, number: usize, shared: &Arc<Shared>) -> io::Result<()> {
        let cluster = Arc::clone(self);
        let options = shared.options.clone();
        let opened = tokio::task::spawn_blocking(move || {
            let name = format!("{}/shard-{number}", cluster.name);
            let builder = super::manager(&options);
            let authority = (&*cluster.me, cluster.term);
            let locks = cluster.registry.manage(builder, &name, authority)?;
            let seat = &cluster.shards[number];
            while !locks.wait_for_authority(Duration::from_millis(200)) {
                if !seat.wanted.load(Ordering::Relaxed) || cluster.ends.load(Ordering::Relaxed) {
                    return Ok::<_, io::Error>(None);
                }
            }
            Ok(Some(locks))
        });
        let Some(locks) = opened.await?? else {
            return Ok(());
        };
        // The last handle waits for the thread of the reservation.
        let last = locks.clone();
        let served = self.serve(number, locks, shared).await;
        tokio::task::spawn_blocking(move || drop(last));
        served
    }

    /// Serves a shard, for which this node has won the authority, with the locks that its last node has stored.
    async fn serve(
        &self,
        number: usize,
        locks: LockManager,
        shared: &Arc<Shared>,
    ) -> io::Result<()> {
        let block = locks.standing().and_then(|standing| standing.block);
        let block = block.ok_or_else(|| io::Error::other("the shard has no tokens"))?;
        // With all its digits, so that a name stands behind those of all openings before.
        let opening = format!("{:020}", block.first());
        let (opened, moved) = (
            self.name_of("opened", number),
            self.name_of("moved", number),
        );
        let mut saved = vec![];
        if let Some((last, _)) = self.registry.list(&opened).await?.last() {
            let stored = format!("{moved}{}/", &last[opened.len()..]);
            // One after the other, since all together may be more than an answer can be.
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
        // From now on, nobody reads those again. So this comes before they are granted. An answer may be lost, and the
        // locks are only here then: it is done again as long as the authority lasts.
        let own = format!("{opened}{opening}");
        while let Err(error) = self.registry.put(&own, self.me.as_bytes()).await {
            if is_lost(&locks) {
                return Err(error);
            }
            sleep(LOOK).await;
        }
        self.shards[number].opening.lock().clone_from(&opening);

        let mut store = Store::new(locks, Duration::ZERO);
        for saved in &saved {
            if let Err(refused) = store.restore(saved) {
                let name = saved.name.escape_ascii();
                tracing::warn!(shard = number, %name, ?refused, "a lock was lost as its shard moved");
            }
        }
        store.least = self.term / 3;
        let server = Server::new(store, Arc::clone(shared));
        self.shards[number].server.store(Some(Arc::new(server)));
        tracing::info!(shard = number, locks = saved.len(), "served here");
        // Only that: if this node has stood still, others may have opened the shard since, and left their locks.
        for all in [opened, moved] {
            let own = format!("{all}{opening}");
            if let Err(error) = self.registry.remove_before(&all, &own).await {
                tracing::warn!(shard = number, %error, "what older openings have left stays until the next one");
            }
        }
        Ok(())
    }

    fn name_of(&self, what: &str, shard: usize) -> String {
        format!("{}/{what}/{shard}/", self.name)
    }

    /// Stops to serve a shard, and leaves its locks in the store for the next node.
    async fn give_away(&self, number: usize) -> io::Result<()> {
        let Some(server) = self.shards[number].server.swap(None) else {
            return Ok(());
        };
        // Commands that have begun end first.
        server.close();
        let locks = server.store.collect();
        let stored = self.keep_locks(number, &locks).await;
        let is_stored = stored.is_ok();
        tracing::info!(shard = number, locks = locks.len(), "given away");
        let retired = tokio::task::spawn_blocking(move || retire(server, is_stored));
        // If it takes longer, clients still hold on to it.
        let _ = timeout(2 * LOOK, retired).await;
        stored
    }

    async fn keep_locks(&self, number: usize, locks: &[Saved]) -> io::Result<()> {
        let opening = self.shards[number].opening.lock().clone();
        let stored = self.name_of("moved", number);
        for (part, locks) in parts(locks).enumerate() {
            let name = format!("{stored}{opening}/{part:06}");
            self.registry.put(&name, &encode(&locks)?).await?;
        }
        Ok(())
    }

    /// Gives all shards away, and leaves the cluster.
    pub(super) async fn leave(self: &Arc<Self>) {
        self.ends.store(true, Ordering::Relaxed);
        let mut moves = JoinSet::new();
        for number in 0..self.shards.len() {
            let cluster = Arc::clone(self);
            moves.spawn(async move {
                while cluster.shards[number].moves.swap(true, Ordering::Relaxed) {
                    sleep(Duration::from_millis(10)).await;
                }
                if let Err(error) = cluster.give_away(number).await {
                    tracing::warn!(shard = number, %error, "the locks of a shard are lost");
                }
            });
        }
        moves.join_all().await;
        let _saying = self.saying.lock().await;
        let name = format!("{}/nodes/{}/", self.name, self.me);
        if let Err(error) = self.registry.remove(&name).await {
            tracing::warn!(%error, "the other nodes are not told that this one has gone");
        }
    }

    /// Looks after the locks of all shards that are served here.
    ///
    /// A lease ends with the authority over its shard at the latest. That is prolonged all the time, and so are the
    /// leases of locks that should last longer.
    pub(super) async fn keep(self: Arc<Self>) {
        let (mut sweeps, mut renewals) = (interval(SWEEP), interval(self.term / 8));
        loop {
            tokio::select! {
                _ = sweeps.tick() => {
                    self.drop_lost();
                    for server in self.here() {
                        server.store.sweep();
                    }
                }
                _ = renewals.tick() => for server in self.here() {
                    server.store.renew_longer_than(self.term / 3);
                }
            }
        }
    }

    /// Stops to serve shards whose authority is lost. Other nodes may have them by now.
    fn drop_lost(&self) {
        for shard in &self.shards {
            let server = shard.server.load_full();
            if server.is_some_and(|server| is_lost(&server.store.locks))
                && let Some(server) = shard.server.swap(None)
            {
                tracing::warn!("a shard was lost: its authority could not be kept alive");
                tokio::task::spawn_blocking(move || {
                    server.close();
                    retire(server, false);
                });
                self.changed.notify_one();
            }
        }
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster")
            .field("name", &self.name)
            .field("me", &self.me)
            .finish_non_exhaustive()
    }
}

/// Agrees with the other nodes on which shard has which lock, and returns the number of shards.
async fn layout(registry: &Registry, name: &str, options: &Options) -> io::Result<usize> {
    // A name that ends in the suffix belongs to the shard of the name without it.
    let key = format!("{name}/token-suffix");
    let suffix = setting(registry, &key, &options.token_suffix).await?;
    if suffix != options.token_suffix {
        return Err(io::Error::other(format!(
            "the cluster has the token suffix {suffix:?}, and a node with another one would grant locks twice: set \
             --token-suffix to that"
        )));
    }
    let key = format!("{name}/shards");
    let number = setting(registry, &key, &options.shards.to_string()).await?;
    let number = number.parse().ok().filter(|it| (1..=SLOTS).contains(it));
    number.ok_or_else(|| io::Error::other(format!("the store has no number of shards at {key}")))
}

/// The value that the first node has set.
async fn setting(registry: &Registry, key: &str, own: &str) -> io::Result<String> {
    registry.put_first(key, own.as_bytes()).await?;
    let found = registry.list(key).await?;
    let found = found.first().map_or(&[][..], |(_, found)| found);
    Ok(String::from_utf8_lossy(found).into_owned())
}

/// Whether the authority over the shard is gone.
fn is_lost(locks: &LockManager) -> bool {
    let standing = locks.standing();
    standing.is_some_and(|standing| standing.authority == Authority::Without)
}

/// Ends the manager of a shard, which is closed. Its authority passes on at once if its leases are ended, which is
/// right if the next node has the locks. Blocks until no client holds on to it.
#[expect(clippy::needless_pass_by_value, reason = "it is dropped here")]
fn retire(server: Arc<Server>, ends_leases: bool) {
    server.store.wake_all();
    if ends_leases {
        let _ = server.store.clear(None);
    }
    server.store.locks.resign();
    // The last handle waits for the thread of the reservation, which must not be on a client's time.
    while Arc::strong_count(&server) > 1 {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// So many locks as fit one value.
fn parts(mut locks: &[Saved]) -> impl Iterator<Item = &[Saved]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |lock: &&Saved| {
            bytes += lock.name.len() + lock.value.len() + 32;
            bytes <= PART
        };
        let count = locks.iter().take_while(fits).count().max(1);
        let (part, rest) = locks.split_at_checked(count)?;
        locks = rest;
        Some(part)
    })
}
