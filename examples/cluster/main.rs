//! Three processes share their locks through a store. A client holds some, and one process is
//! killed.
//!
//! ```console
//! $ cargo run --example cluster --features network
//! $ cargo run --example cluster --features network,etcd -- etcd http://127.0.0.1:2379
//! $ cargo run --example cluster --features network,postgres -- postgres "host=127.0.0.1 user=me"
//! ```
//!
//! The first keeps the store in a temporary directory. The others leave a small cluster with a new
//! name in your server.

use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};
use std::{env, process};

use tenure::node::cluster::{self, Cluster, ClusterBuilder};
use tenure::node::network::{Network, Security};
use tenure::node::{Node, NodeBuilder, Routing};
use tenure::{AcquireError, Mode};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const USAGE: &str = "give no argument, `file DIRECTORY`, `etcd URL` or `postgres SETTINGS`; \
                     the last two need the feature of that name";
/// A member's process gets the name of the cluster and the secret in these.
const NAME: &str = "EXAMPLE_CLUSTER";
const SECRET: &str = "EXAMPLE_SECRET";
const TTL: Duration = Duration::from_secs(60);

/// The options that members and clients have to share.
fn node(name: &str) -> NodeBuilder {
    Node::builder(name, Routing::Hashed { slots: 1024 })
}

/// Once, before the first member starts. An operator would run `tenure cluster found`.
fn found(name: &str, kind: &str, place: &str) -> Result<()> {
    let founding = match kind {
        "file" => Cluster::found(cluster::File::new(place), name),
        #[cfg(feature = "etcd")]
        "etcd" => Cluster::found(cluster::Etcd::new([place], name)?, name),
        #[cfg(feature = "postgres")]
        "postgres" => Cluster::found(cluster::Postgres::new(place.parse()?, name)?, name),
        _ => return Err(USAGE.into()),
    };
    Ok(founding.wait()?)
}

/// Only members need the store. The system chooses their ports.
fn member(name: &str, kind: &str, place: &str) -> Result<ClusterBuilder> {
    let (node, own) = (node(name), "127.0.0.1:0");
    Ok(match kind {
        "file" => Cluster::builder(node, cluster::File::new(place), own),
        #[cfg(feature = "etcd")]
        "etcd" => Cluster::builder(node, cluster::Etcd::new([place], name)?, own),
        #[cfg(feature = "postgres")]
        "postgres" => Cluster::builder(node, cluster::Postgres::new(place.parse()?, name)?, own),
        _ => return Err(USAGE.into()),
    })
}

/// The whole of a member's process.
fn serve(name: &str, kind: &str, place: &str) -> Result<()> {
    let network = Network::new(Security::secret(env::var(SECRET)?)?);
    let builder = member(name, kind, place)?;
    let member = builder.listen(&network).join().wait()?;
    member.served().wait()?;
    println!("{}", member.address());
    // The input ends with the parent. `examples/service` waits for `SIGTERM` here.
    io::stdin().read_line(&mut String::new())?;
    Ok(member.leave().wait()?)
}

/// Founds a cluster with a new name, starts its members, and is their client.
fn run(kind: &str, place: &str) -> Result<()> {
    let random = || RandomState::new().hash_one(process::id());
    let name = format!("example-{:016x}", random());
    let secret = format!("{:016x}{:016x}", random(), random());
    found(&name, kind, place)?;
    let mut members = vec![];
    for _ in 0..3 {
        members.push(Process::start(&name, &secret, [kind, place])?);
    }

    // One address is enough, even that of the member that will die.
    let network = Network::new(Security::secret(&secret)?);
    let client = network.connect(node(&name), [&members[0].address]).wait()?;
    let accounts: Vec<_> = (0..30).map(|number| format!("account/{number}")).collect();
    let mut audit = client.transaction(1, TTL);
    let keys = accounts.iter().map(|account| (account, Mode::Exclusive));
    let tokens = audit.lock_all(keys).wait()?;
    audit.prepare()?;
    println!("The client holds {} locks, on all members.", tokens.len());

    members[0].child.kill()?;
    let killed = Instant::now();
    println!("The member at {} is killed.", members[0].address);
    for (account, &token) in accounts.iter().zip(&tokens) {
        client.validate(account, token)?;
        match client.try_acquire(account, 2, TTL) {
            Err(AcquireError::Held { .. }) => {}
            other => return Err(format!("a rival was told {other:?}").into()),
        }
    }
    let took = killed.elapsed();
    println!("After {took:.1?}, each lock has answered with its token, and has refused a rival.");

    audit.commit()?;
    for (account, &token) in accounts.iter().zip(&tokens) {
        if client.try_acquire(account, 2, TTL)?.token() <= token {
            return Err("a token has not risen".into());
        }
    }
    println!("The client commits. The rival gets each key, with a higher token.");
    Ok(client.close().wait()?)
}

/// A member's process. It leaves the cluster when this is dropped.
struct Process {
    child: Child,
    address: String,
}

impl Process {
    fn start(name: &str, secret: &str, store: [&str; 2]) -> Result<Self> {
        let mut child = Command::new(env::current_exe()?)
            .args(store)
            .envs([(NAME, name), (SECRET, secret)])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = BufReader::new(child.stdout.take().ok_or("the member has no output")?);
        let address = output.lines().next().ok_or("a member could not join")??;
        println!("A member listens at {address}.");
        Ok(Self { child, address })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // This closes its input first.
        _ = self.child.wait();
    }
}

fn dispatch() -> Result<()> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    match (&arguments[..], env::var(NAME)) {
        ([kind, place], Ok(name)) => serve(&name, kind, place),
        ([kind, place], Err(_)) => run(kind, place),
        ([], _) => {
            let directory = tempfile::tempdir()?;
            run("file", &directory.path().to_string_lossy())
        }
        _ => Err(USAGE.into()),
    }
}

fn main() -> ExitCode {
    let result = dispatch().inspect_err(|error| eprintln!("error: {error}"));
    result.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
