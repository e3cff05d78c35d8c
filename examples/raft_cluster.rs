//! Three servers keep their locks in a replicated log. The transaction of a client commits although
//! their leader crashes.
//!
//! ```console
//! $ cargo run --example raft_cluster --features network
//! ```
//!
//! [`Server`] is the code that you write around a Raft library. [`Log`] stands in for that library:
//! it is a list in memory, and `main` names the leader. `examples/kv` does the same on `openraft`,
//! with processes and disks.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use tenure::node::network::{Listener, Network, Security};
use tenure::node::{LogReplica, Node, NodeBuilder, Routing};
use tenure::{AcquireError, Fenced, Mode};
use tokio::sync::watch;
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const SLOTS: u32 = 1024;
const LOG_ID: u64 = 1;
const TTL: Duration = Duration::from_secs(30);

/// The options that servers and clients have to share.
fn node() -> NodeBuilder {
    Node::builder("bank", Routing::Hashed { slots: SLOTS })
}

/// Commits entries in one order, and hands them to every server.
#[derive(Clone, Default)]
struct Log(watch::Sender<Vec<Arc<[u8]>>>);

impl Log {
    fn propose(&self, bytes: &[u8]) {
        self.0.send_modify(|entries| entries.push(bytes.into()));
    }

    /// Waits until that index has committed. The first index is 1.
    async fn committed(&self, index: u64) -> Result<Arc<[u8]>> {
        let position = usize::try_from(index - 1)?;
        let mut log = self.0.subscribe();
        let entries = log.wait_for(|entries| entries.len() > position).await?;
        Ok(Arc::clone(&entries[position]))
    }
}

/// One process of your database. Dropping it is a crash.
struct Server {
    number: u64,
    replica: LogReplica,
    listener: Listener,
    _tasks: JoinSet<()>,
}

impl Server {
    fn start(number: u64, log: &Log, network: &Network) -> Result<Self> {
        let node = node().build()?;
        let replica = LogReplica::new(&node, LOG_ID, 0..SLOTS)?;
        // The system chooses the port, so `main` names the peers afterwards.
        let listener = network.listen(&node, "127.0.0.1:0", [""; 0])?;
        let mut tasks = JoinSet::new();
        tasks.spawn(propose(replica.clone(), log.clone()));
        tasks.spawn(apply(replica.clone(), log.clone()));
        Ok(Self {
            number,
            replica,
            listener,
            _tasks: tasks,
        })
    }

    /// Call this when Raft has elected this server.
    async fn lead(&self) -> Result<()> {
        self.replica.elected(self.number);
        self.replica.ready().await?;
        println!("Server {} leads.", self.number);
        Ok(())
    }
}

/// Takes each proposal to the log. If one is lost, the replica proposes it again.
async fn propose(replica: LogReplica, log: Log) {
    loop {
        log.propose(replica.next_proposal().await.bytes());
    }
}

/// Your state machine. For an entry with your own data, give the replica its index and no bytes.
async fn apply(replica: LogReplica, log: Log) {
    for index in 1..=u64::MAX {
        let entry = log.committed(index).await.expect("the log stays open");
        let applied = replica.apply(index, &entry);
        applied.expect("the log keeps its order");
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let log = Log::default();
    // On several machines, take `Security::secret`.
    let network = Network::new(Security::none());
    let servers = (0..3).map(|number| Server::start(number, &log, &network));
    let mut servers = servers.collect::<Result<Vec<_>>>()?;
    let addresses = servers.iter().map(|server| server.listener.address());
    let addresses: Vec<_> = addresses.map(str::to_owned).collect();
    for server in &servers {
        server.listener.set_peers(&addresses)?;
    }
    servers[0].lead().await?;

    let client = network.connect(node(), &addresses).await?;
    let mut transfer = client.transaction(1, TTL);
    let accounts = [("alice", Mode::Exclusive), ("bob", Mode::Exclusive)];
    let tokens = transfer.lock_all(accounts).await?;
    transfer.prepare_async().await?;
    println!("The client has two durable locks.");

    drop(servers.remove(0));
    println!("Server 0 crashes.");
    servers[0].lead().await?;
    match client.acquire("alice", 2, TTL).try_async().await {
        Err(AcquireError::Held { .. }) => println!("It refuses a rival."),
        other => return Err(format!("a rival was told {other:?}").into()),
    }

    // Your rows check the tokens.
    let (alice, bob) = (Fenced::new(100), Fenced::new(0));
    alice.write(tokens[0], |amount| *amount -= 25)?;
    bob.write(tokens[1], |amount| *amount += 25)?;
    transfer.commit_async().await?;
    let rival = client.acquire("alice", 2, TTL).await?;
    assert!(rival.token() > tokens[0]);
    println!("The client commits. The rival gets the key, with a higher token.");
    rival.release_async().await?;
    Ok(client.close().await?)
}
