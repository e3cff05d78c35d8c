//! Three members that need no store, and a client. The leader is killed while locks are held.
//!
//! Run it with `cargo run --example group --features group`. Each member is a process of its own,
//! which runs [`member`]. The rest of this file starts and kills them.

use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use tenure::node::group::{Admin, Group};
use tenure::node::network::{Network, Security};
use tenure::node::{Node, NodeBuilder, Routing};
use tenure::{AcquireError, Fenced, Mode, OwnerId};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const TTL: Duration = Duration::from_secs(30);

/// All members and clients need the same name and routing.
fn node() -> NodeBuilder {
    Node::builder("bank", Routing::Hashed { slots: 1024 })
}

/// The whole program of a member. It serves until its input ends.
fn member(directory: &str, address: &str, peers: &[String]) -> Outcome {
    let network = Network::new(Security::secret(env::var("SECRET")?)?);
    let group = Group::builder(node(), directory, address).peers(peers);
    let member = group.join(&network).wait()?;
    io::stdin().read_to_end(&mut vec![])?;
    Ok(member.shutdown().wait()?)
}

fn main() -> Outcome {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let [directory, address, peers @ ..] = &arguments[..] {
        return member(directory, address, peers);
    }

    let random = || RandomState::new().hash_one(0);
    let secret = format!("{:016x}{:016x}", random(), random());
    let directory = tempfile::tempdir()?;
    let peers = free_addresses()?;
    let start = |number: usize| {
        let own = directory.path().join(number.to_string());
        Process::start(&own, &peers[number], &peers, &secret)
    };

    Group::found(directory.path().join("0"))?; // once, for a new group
    let mut members = [start(0)?, start(1)?, start(2)?];
    let network = Network::new(Security::secret(&secret)?);
    let client = network.connect(node(), &peers).wait()?;
    let admin = Admin::new(&network, &peers)?;

    let (alice, bob) = (OwnerId::unique(), OwnerId::unique());
    let report = client.acquire("report", alice, TTL).wait()?;
    let mut transfer = client.transaction(alice, TTL);
    let keys = [("checking", Mode::Exclusive), ("savings", Mode::Exclusive)];
    let tokens = transfer.lock_all(keys).wait()?;
    transfer.prepare()?;
    println!(
        "Alice has a lease with token {}, and two locks in a transaction.",
        report.token()
    );

    let leader = admin.status().wait()?.leader.ok_or("no leader")?;
    let killed = peers
        .iter()
        .position(|peer| *peer == leader)
        .ok_or("no member leads")?;
    members[killed].0.kill()?;
    let since = Instant::now();
    println!("The leader at {leader} is killed.");

    client.try_acquire("invoice", bob, TTL)?.release()?;
    println!("Bob gets another key after {:.2?}.", since.elapsed());
    let refused = client.try_acquire("report", bob, TTL);
    assert!(matches!(refused, Err(AcquireError::Held { token, .. }) if token == report.token()));
    println!("The new leader refuses him Alice's key.");

    let (checking, savings) = (Fenced::new(100), Fenced::new(0));
    checking.write(tokens[0], |amount| *amount -= 25)?;
    savings.write(tokens[1], |amount| *amount += 25)?;
    transfer.commit()?;
    let first = report.token();
    report.release()?;
    let next = client.try_acquire("report", bob, TTL)?;
    assert!(next.token() > first);
    println!(
        "Alice commits and releases. Bob gets the higher token {}.",
        next.token()
    );
    next.release()?;

    members[killed] = start(killed)?;
    let is_back = || -> Outcome<bool> {
        let all = admin.status().wait()?.members;
        Ok(all
            .iter()
            .all(|member| member.is_online() && member.lag == Some(0)))
    };
    while !is_back()? {
        assert!(since.elapsed() < 2 * TTL, "it catches up");
        thread::sleep(Duration::from_millis(20));
    }
    println!("The killed member is back, and has caught up.");
    Ok(client.close().wait()?)
}

/// Three addresses of this machine that nothing listens at.
fn free_addresses() -> io::Result<Vec<String>> {
    let sockets = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0"));
    let sockets = sockets.into_iter().collect::<io::Result<Vec<_>>>()?;
    sockets
        .iter()
        .map(|socket| Ok(socket.local_addr()?.to_string()))
        .collect()
}

/// A member's process. Dropping it kills that.
struct Process(Child);

impl Process {
    fn start(directory: &Path, address: &str, peers: &[String], secret: &str) -> io::Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.arg(directory).arg(address).args(peers);
        command
            .env("SECRET", secret)
            .stdin(Stdio::piped())
            .spawn()
            .map(Self)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}
