//! A [`Replica`] on each of three nodes: a lease keeps its token and its time through a failover.
//!
//! [`Node`] is the code that you write around a Raft library. It proposes commands with the
//! leader's time, applies committed entries, and takes and installs snapshots.
//!
//! [`Cluster`] stands in for that library. It is no consensus protocol: it has one log in memory,
//! and `main` names the leader. The clocks are manual, so every run is the same.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use tenure::replica::{Command, Outcome, Refusal, Replica};
use tenure::{Checkpoint, Clock, Fenced, HashSeed, ManualClock, OwnerId, Timestamp, ToKey};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The same on all nodes. With different seeds, they would give long names different keys.
const SEED: HashSeed = HashSeed::new(0x5eed);
/// How often the leader commits the time. A failover adds up to this much to a lease, besides the
/// outage.
const ADVANCE_INTERVAL: Duration = Duration::from_secs(1);

/// An entry of the log. It carries its time, so that all replicas apply it at the same one.
struct Entry {
    command: Command,
    time: Timestamp,
}

/// The moment at which a leader took over, in the log's time and on the leader's own clock.
#[derive(Clone, Copy)]
struct Takeover {
    log_time: Timestamp,
    local_time: Timestamp,
}

struct Node {
    replica: Replica,
    /// A real node has a `SystemClock`, which is monotonic.
    clock: ManualClock,
    /// Set while this node leads. It is valid for one term only.
    takeover: Option<Takeover>,
}

impl Node {
    fn new(clock: ManualClock) -> Result<Self> {
        Ok(Self {
            replica: Replica::new(SEED)?,
            clock,
            takeover: None,
        })
    }

    /// Call this in each term that the node leads, once it has applied the term's first entry. The
    /// replica then has the last committed time.
    fn take_over(&mut self) {
        self.takeover = Some(Takeover {
            log_time: self.replica.now(),
            local_time: self.clock.now(),
        });
    }

    /// Returns the entry to append to the log, in the term of the takeover only.
    ///
    /// The local clock only measures the time since the takeover. Its reading must not enter the
    /// log: a clock that is ahead of the last leader's would end leases early.
    fn propose(&self, command: Command) -> Result<Entry> {
        let takeover = self.takeover.ok_or("this node is not the leader")?;
        let now = self.clock.now();
        let elapsed = now.saturating_duration_since(takeover.local_time);
        let time = takeover.log_time.saturating_add(elapsed);
        Ok(Entry { command, time })
    }

    /// Applies a committed entry. The index becomes the fencing token of a grant.
    ///
    /// After an error the node must not continue with the next entry: other nodes may have applied
    /// this one.
    fn apply(&mut self, index: u64, entry: &Entry) -> Result<Outcome> {
        Ok(self.replica.apply(&entry.command, entry.time, index)?)
    }

    /// Returns the leases, the time and the last applied index. Needs the feature `serde`.
    fn snapshot(&self) -> Vec<u8> {
        self.replica.checkpoint().to_bytes()
    }

    /// Replaces the replica. A damaged snapshot changes nothing.
    fn install(&mut self, snapshot: &[u8]) -> Result<()> {
        self.replica = Replica::from_checkpoint(&Checkpoint::from_bytes(snapshot)?)?;
        Ok(())
    }
}

/// The part of a Raft library: it orders entries, delivers them, and compacts the log.
struct Cluster {
    clocks: [ManualClock; 3],
    /// The nodes that are running.
    nodes: BTreeMap<usize, Node>,
    leader: Option<usize>,
    snapshot: Option<Vec<u8>>,
    /// The committed commands after the snapshot, by index.
    log: BTreeMap<u64, Entry>,
    last_index: u64,
}

impl Cluster {
    /// Creates a cluster with no node running. Each node's clock is an hour ahead of the last
    /// one's.
    fn new() -> Self {
        let clocks = [0, 1, 2].map(|hours| {
            let clock = ManualClock::new();
            clock.advance(Duration::from_secs(hours * 3600));
            clock
        });
        Self {
            clocks,
            nodes: BTreeMap::new(),
            leader: None,
            snapshot: None,
            log: BTreeMap::new(),
            last_index: 0,
        }
    }

    /// Starts a node, which catches up by the snapshot and the rest of the log.
    fn start(&mut self, id: usize) -> Result<()> {
        let mut node = Node::new(self.clocks[id].clone())?;
        if let Some(snapshot) = &self.snapshot {
            node.install(snapshot)?;
        }
        for (&index, entry) in &self.log {
            node.apply(index, entry)?;
        }
        self.nodes.insert(id, node);
        Ok(())
    }

    fn crash_leader(&mut self) {
        if let Some(id) = self.leader.take() {
            self.nodes.remove(&id);
        }
    }

    fn elect(&mut self, id: usize) -> Result<()> {
        // A term begins with a blank entry. It is no command, so the replicas skip its index.
        self.last_index += 1;
        let node = self.nodes.get_mut(&id).ok_or("the node is down")?;
        node.take_over();
        // A node with another seed or other options stops at this entry.
        let check = node.replica.settings_check();
        self.leader = Some(id);
        self.submit(check)?;
        Ok(())
    }

    fn leader(&self) -> Result<&Node> {
        Ok(&self.nodes[&self.leader.ok_or("there is no leader")?])
    }

    /// Commits a command, and returns the response to its client.
    fn submit(&mut self, command: Command) -> Result<Outcome> {
        let entry = self.leader()?.propose(command)?;
        self.last_index += 1;
        let mut outcomes = Vec::new();
        for node in self.nodes.values_mut() {
            outcomes.push(node.apply(self.last_index, &entry)?);
        }
        self.log.insert(self.last_index, entry);
        outcomes.dedup();
        assert_eq!(outcomes.len(), 1, "all replicas agree");
        Ok(outcomes.remove(0))
    }

    /// Replaces the log by a snapshot.
    fn compact(&mut self) -> Result<()> {
        self.snapshot = Some(self.leader()?.snapshot());
        self.log.clear();
        Ok(())
    }

    /// Lets time pass. The leader commits it while leases are held: the next leader knows only the
    /// committed time, so repeated elections could otherwise keep a lease from ending.
    fn wait(&mut self, length: Duration) -> Result<()> {
        for _ in 0..length.as_nanos() / ADVANCE_INTERVAL.as_nanos() {
            for clock in &self.clocks {
                clock.advance(ADVANCE_INTERVAL);
            }
            if self.leader().is_ok_and(|node| !node.replica.is_empty()) {
                self.submit(Command::Advance)?;
            }
        }
        Ok(())
    }
}

fn main() -> Result<()> {
    let secs = Duration::from_secs;
    let (key, ttl) = ("orders/42".to_key(&SEED), secs(10));
    let (alice, bob) = (OwnerId(1), OwnerId(2));
    let ledger = Fenced::new(Vec::new());

    let mut cluster = Cluster::new();
    cluster.start(0)?;
    cluster.start(1)?;
    cluster.elect(0)?;
    let Outcome::Granted { token, .. } = cluster.submit(Command::acquire(key, alice, ttl))? else {
        panic!("the key is free");
    };
    assert_eq!(token.get(), cluster.last_index);
    println!("node 0 grants Alice a lease of {ttl:?}, with token {token}");

    cluster.wait(secs(2))?;
    cluster.compact()?;
    cluster.wait(secs(2))?;
    cluster.start(2)?;
    assert_eq!(cluster.nodes[&2].snapshot(), cluster.leader()?.snapshot());
    println!("after 4s, node 2 catches up by a snapshot and the rest of the log");

    cluster.crash_leader();
    cluster.wait(secs(3))?;
    cluster.elect(2)?;
    println!("node 0 crashes; after 3s node 2 leads, with a clock that is two hours ahead");

    // Neither the outage nor the clock skew counts against the lease.
    let remaining = secs(6);
    let held = Outcome::Refused(Refusal::Held {
        owner: alice,
        token,
        remaining,
    });
    assert_eq!(cluster.submit(Command::acquire(key, bob, ttl))?, held);
    println!("Bob is refused: Alice's lease has {remaining:?} left");

    // If the crash has lost Alice's response, her retry returns the token.
    assert_eq!(cluster.submit(Command::acquire(key, alice, ttl))?, held);
    let renewal = cluster.submit(Command::renew(key, token, ttl))?;
    assert!(matches!(renewal, Outcome::Renewed { .. }));
    ledger.write(token, |rows| rows.push("Alice"))?;
    println!("Alice renews and writes with token {token}, and then is paused");

    cluster.wait(ttl)?;
    assert_eq!(cluster.leader()?.replica.holder(key), None);
    let Outcome::Granted { token: next, .. } = cluster.submit(Command::acquire(key, bob, ttl))?
    else {
        panic!("Alice's lease has expired");
    };
    assert!(next > token);
    ledger.write(next, |rows| rows.push("Bob"))?;
    assert!(ledger.write(token, |rows| rows.push("Alice")).is_err());
    println!("after {ttl:?} Bob gets token {next}, and the ledger rejects Alice's late write");

    cluster.start(0)?;
    let snapshot = cluster.leader()?.snapshot();
    assert!(
        cluster
            .nodes
            .values()
            .all(|node| node.snapshot() == snapshot)
    );
    println!("node 0 restarts; all three replicas are equal, byte for byte");
    Ok(())
}
