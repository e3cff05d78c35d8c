//! A program for the library of 62ec134f, which `run.sh` builds. It takes locks of each kind in a
//! cluster, in two logs or in a bare journal, and stores them in the current directory.
//!
//! Then it prints `holding`. It shuts down at the next line of its input, unless it is killed.
//! `tests/data/both_programs.rs` carries on from there. A further scene meets it on the network.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, mem, thread};

use tenure::node::cluster::{self, Cluster};
use tenure::node::network::{Network, Security};
use tenure::node::{Journal, LogReplica, Node, RaftEpochs, Routing};
use tenure::{FencingToken, HolderId, Mode};

type Done<T = ()> = Result<T, Box<dyn Error>>;

const ROUTING: Routing = Routing::Hashed { slots: 64 };
const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(3_600);
/// The keys of a session or a transaction. So many are in several shards.
const KEYS: usize = 6;

fn main() -> Done {
    match env::args().nth(1).as_deref() {
        Some("cluster") => cluster(),
        Some("logs") => logs(),
        Some("journal") => journal(),
        Some("network") => network(&env::args().nth(2).ok_or("give an address")?),
        _ => Err("name a scene: cluster, logs, journal or network".into()),
    }
}

fn wait_for_stop() -> Done {
    println!("holding");
    io::stdin().read_line(&mut String::new())?;
    Ok(())
}

fn append(file: &str, bytes: &[u8]) {
    let file = File::options().create(true).append(true).open(file);
    file.unwrap().write_all(bytes).unwrap();
}

/// Locks the keys of one holder. Its line has its kind and owner, and each name with its token.
fn hold(
    kind: &str,
    owner: u64,
    keys: usize,
    mut lock: impl FnMut(&str) -> Done<FencingToken>,
) -> Done<Vec<(String, FencingToken)>> {
    let mut line = format!("{kind} {owner}");
    let mut locks = vec![];
    for number in 0..keys {
        let name = format!("{kind}/{owner}/{number}");
        let token = lock(&name)?;
        line += &format!(" {name} {}", token.get());
        locks.push((name, token));
    }
    append("holders", (line + "\n").as_bytes());
    Ok(locks)
}

/// The guards are local or coordinated, as the node makes them. None of them is ever dropped.
fn hold_by_guards(node: &Node, owner: u64) -> Done {
    hold("lease", owner, 1, |name| {
        let lease = node.try_acquire(name, owner, TTL)?;
        let token = lease.token();
        mem::forget(lease);
        Ok(token)
    })?;
    hold("reentrant", owner + 1, 1, |name| {
        let enter = || node.acquire(name, owner + 1, TTL).reentrant().try_now();
        let (outer, inner) = (enter()?, enter()?);
        inner.detach();
        Ok(outer.detach())
    })?;
    let session = node.session(owner + 2, TTL)?;
    let _ = session.id();
    hold("session", owner + 2, KEYS, |name| {
        Ok(session.try_acquire(name)?.detach())
    })?;
    let mut work = node.transaction(owner + 3, TTL);
    hold("prepared", owner + 3, KEYS, |name| {
        Ok(work.try_lock(name, Mode::Exclusive)?)
    })?;
    work.prepare()?;
    mem::forget((session, work));
    Ok(())
}

fn hold_by_id(node: &Node) -> Done {
    let session = node.session_by_id(HolderId::new(30, 1), TTL)?;
    hold("session", 30, KEYS, |name| {
        Ok(session.try_acquire(name)?.detach())
    })?;
    let part = node.transaction_by_id(HolderId::new(31, 1), TTL);
    let locks = hold("prepared", 31, KEYS, |name| {
        Ok(part.try_lock(name, Mode::Exclusive)?)
    })?;
    Ok(part.prepare(locks).wait()?)
}

/// The node serves all keys. `midway` runs when it has some of the locks.
fn hold_all(node: &Node, midway: impl FnOnce() -> Done) -> Done {
    hold_by_guards(node, 10)?;
    node.flush(0..64).wait()?;
    midway()?;
    let client = Node::builder("bank", ROUTING).coordinating().build()?;
    let server = node.clone();
    client.forward_with(60 * SECOND, move |call| {
        let bytes = call.bytes().to_vec();
        let answer = move |answer: Vec<u8>| drop(call.answer(&answer));
        server.receive_with(&bytes, answer).unwrap();
    });
    hold_by_guards(&client, 20)?;
    client.stop_forwarding();
    hold_by_id(node)?;
    Ok(node.flush(0..64).wait()?)
}

/// The first member grants all locks. Then half of its shards move to the second one.
fn cluster() -> Done {
    let join = |address| {
        let store = cluster::File::new("store");
        let builder = Cluster::builder(Node::builder("bank", ROUTING), store, address);
        let builder = builder.with_journal().shards(4);
        builder.term(4 * SECOND).join().wait()
    };
    let a = join("a")?;
    a.served().wait()?;
    hold_all(a.node(), || Ok(()))?;
    let b = join("b")?;
    while b.node().is_empty() || !b.routes().shards().all(|route| route.is_settled) {
        thread::sleep(SECOND / 50);
    }
    wait_for_stop()?;
    a.leave().wait()?;
    Ok(b.leave().wait()?)
}

/// Stores an entry behind its length.
fn store_entry(log: u64, entry: &[u8]) {
    let length = (entry.len() as u32).to_le_bytes();
    append(&format!("{log}.entries"), &[&length, entry].concat());
}

/// Stores a snapshot behind its index.
fn store_snapshot(log: u64, index: u64, snapshot: &[u8]) -> Done {
    let file = [&index.to_le_bytes(), snapshot].concat();
    Ok(fs::write(format!("{log}.snapshot"), file)?)
}

/// Runs `work` while a thread commits.
fn with_log(commit: impl Fn() + Sync, work: impl FnOnce() -> Done) -> Done {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::SeqCst) {
                commit();
                thread::sleep(SECOND / 1_000);
            }
        });
        let done = work();
        is_over.store(true, Ordering::SeqCst);
        done
    })
}

/// Log 1 has a snapshot. Log 2 has stayed in the format of 0.3.0.
fn logs() -> Done {
    let node = Node::new("bank", ROUTING)?;
    let replica = |log, slots| {
        let builder = LogReplica::builder(&node, log).shards([slots]);
        builder.patience(30 * SECOND).build()
    };
    let replicas = [replica(1, 0..32)?, replica(2, 32..64)?];
    replicas[1].set_format(2)?;
    let commit = || {
        for replica in &replicas {
            if let Some(proposal) = replica.next_proposal().now() {
                store_entry(proposal.log(), proposal.bytes());
                let index = replica.applied() + 1;
                replica.apply(index, proposal.bytes()).unwrap();
            }
        }
    };
    with_log(commit, || {
        for replica in &replicas {
            replica.elected(1);
            replica.ready().wait()?;
        }
        hold_all(&node, || {
            store_snapshot(1, replicas[0].applied(), &replicas[0].snapshot()?)
        })?;
        wait_for_stop()
    })
}

/// It writes the format of 0.2.0. At last it leads in a later Raft term, and commits nothing more.
fn journal() -> Done {
    let node = Node::new("bank", ROUTING)?;
    let (journal, index) = (Journal::new(&node), Mutex::new(0));
    let epochs = RaftEpochs::default().above(40);
    journal.set_format(1)?;
    journal.set_timeout(300 * SECOND);
    journal.lead(0..64, epochs.at(3))?;
    let commit = || {
        let mut index = index.lock().unwrap();
        if let Some(delta) = journal.cut() {
            store_entry(1, &delta);
            journal.apply(&delta).unwrap();
            *index += 1;
        }
    };
    with_log(commit, || {
        hold_all(&node, || {
            let index = index.lock().unwrap();
            store_snapshot(1, *index, &journal.snapshot()?)
        })
    })?;
    let term = 9;
    journal.resign();
    journal.lead(0..64, epochs.at(term))?;
    let (count, epoch) = (epochs.count(), epochs.at(term));
    fs::write("raft", format!("{count} {term} {epoch}"))?;
    wait_for_stop()
}

/// Prints why it can't connect to that address, and then the address at which it listens itself.
fn network(address: &str) -> Done {
    let network = Network::new(Security::secret("0123456789abcdef")?);
    let connected = network.connect(Node::builder("bank", ROUTING), [address]);
    println!("{}", connected.wait().err().ok_or("it has connected")?);
    let node = Node::new("bank", ROUTING)?;
    let listener = network.listen(&node, "127.0.0.1:0", [""; 0])?;
    println!("{}", listener.address());
    wait_for_stop()
}
