//! A program of 62ec134f is stopped while it holds locks, and this version carries on with its
//! default options. `tests/released/both/run.sh` builds that program, and runs these. Real time.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, fs, thread};

use tenure::node::cluster::{Cluster, ClusterError, File, Store};
use tenure::node::inspect::Query;
use tenure::node::{LogReplica, Node, Routing, Span};
use tenure::{AcquireError, FencingToken, OwnerId};

use crate::cluster_streams::wait_for_all_shards;
use crate::holders::SECOND;
use crate::journals::formats_in;
use crate::{token, unframed};

const ROUTING: Routing = Routing::Hashed { slots: 64 };
const HOUR: Duration = Duration::from_secs(3_600);

/// A holder of the old program.
struct Holder {
    kind: String,
    owner: u64,
    locks: Vec<(String, FencingToken)>,
}

fn holders(directory: &Path) -> Vec<Holder> {
    let holder = |line: &str| {
        let words: Vec<_> = line.split(' ').collect();
        let lock = |pair: &[&str]| (pair[0].to_owned(), token(pair[1].parse().unwrap()));
        Holder {
            kind: words[0].to_owned(),
            owner: words[1].parse().unwrap(),
            locks: words[2..].chunks(2).map(lock).collect(),
        }
    };
    let file = fs::read_to_string(directory.join("holders")).unwrap();
    let holders: Vec<_> = file.lines().map(holder).collect();
    // Four kinds by local guards, the same by a coordinator, and two by id.
    assert_eq!(holders.len(), 10);
    holders
}

#[track_caller]
fn assert_held(node: &Node, name: &str) {
    let refused = node.try_acquire(name, 99, HOUR);
    let is_held = matches!(refused, Err(AcquireError::Held { .. }));
    assert!(is_held, "{name}: I1: {refused:?}");
}

/// Each lock is held under its token. When its holder has ended, the key has higher tokens.
fn assert_carried_on(node: &Node, directory: &Path) {
    let holders = holders(directory);
    let all = holders.iter().flat_map(|holder| &holder.locks);
    assert_eq!(node.len(), all.count());
    for Holder { kind, owner, locks } in &holders {
        for (name, token) in locks {
            let lock = node.validate(name, *token).expect(name);
            assert_eq!(lock.owner, OwnerId(*owner), "{name}");
            assert!(lock.remaining > HOUR / 2, "{name}: I3");
            assert_held(node, name);
        }
        if let "lease" | "reentrant" = &**kind {
            let (name, token) = &locks[0];
            node.renew(name, *token, HOUR).expect(name);
            for _ in 0..if kind == "lease" { 1 } else { 2 } {
                assert_held(node, name);
                node.release(name, *token).expect(name);
            }
        } else {
            let query = Query::new().owner(*owner);
            let listed = node.inspect().locks(query).wait().items;
            assert_eq!(listed.len(), locks.len(), "{listed:#?}");
            for lock in &listed {
                let found = (lock.holder, lock.in_session, lock.is_prepared);
                let expected = (listed[0].holder, kind == "session", kind == "prepared");
                assert_eq!(found, expected, "{lock:#?}");
            }
            let id = listed[0].holder.expect("it has an id");
            let ended = node.inspect().force_end(id).wait();
            assert!(ended.is_complete(), "{ended:?}");
        }
        for (name, old) in locks {
            let next = node.try_acquire(name, 99, HOUR).expect(name);
            assert!(next.token() > *old, "{name}: I2");
        }
    }
}

/// Runs that scene of the old program twice. It is shut down once, and killed once.
fn after_the_old_program(scene: &str, carry_on: fn(&Path)) {
    let program = env::var_os("TENURE_OLD_PROGRAM").expect("tests/released/both/run.sh sets it");
    for is_killed in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let mut command = Command::new(&program);
        command.arg(scene).current_dir(&directory);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut old = command.spawn().unwrap();
        let said = BufReader::new(old.stdout.take().unwrap()).lines().next();
        if is_killed {
            old.kill().unwrap();
        } else {
            writeln!(old.stdin.as_ref().unwrap(), "stop").unwrap();
        }
        let status = old.wait().unwrap();
        assert_eq!(said.unwrap().unwrap(), "holding");
        assert_eq!(status.success(), !is_killed);
        carry_on(directory.path());
    }
}

#[test]
#[ignore = "needs the old program"]
fn a_member_carries_on_with_all_locks_of_a_stopped_cluster() {
    after_the_old_program("cluster", |directory| {
        let store = || File::new(directory.join("store"));
        let stream = |session| {
            let records = store().records(session, 0).unwrap().into_iter();
            formats_in(&records.flat_map(|(_, bytes)| bytes).collect::<Vec<_>>())
        };
        let old = store().streams().unwrap();
        assert!(old.iter().any(|&session| stream(session).contains(&2)));

        let builder = Cluster::builder(Node::builder("bank", ROUTING), store(), "new");
        let builder = builder.own_transport().term(4 * SECOND);
        let member = builder.join().wait().unwrap();
        wait_for_all_shards(&member);
        assert_carried_on(member.node(), directory);

        let mut new = store().streams().unwrap();
        new.retain(|session| !old.contains(session));
        assert!(!new.is_empty());
        assert!(new.into_iter().all(|session| stream(session) == [4]));
    });
}

#[test]
#[ignore = "needs the old program"]
fn members_of_both_releases_refuse_each_other() {
    let program = env::var_os("TENURE_OLD_PROGRAM").expect("tests/released/both/run.sh sets it");
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(&program);
    command.arg("cluster").current_dir(&directory);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let join = || {
        let store = File::new(directory.path().join("store"));
        let builder = Cluster::builder(Node::builder("bank", ROUTING), store, "new");
        builder.own_transport().term(4 * SECOND).join().wait()
    };

    let mut old = command.spawn().unwrap();
    let said = BufReader::new(old.stdout.take().unwrap()).lines().next();
    let refused = join();
    old.kill().unwrap();
    old.wait().unwrap();
    assert_eq!(said.unwrap().unwrap(), "holding");
    assert!(
        matches!(refused, Err(ClusterError::OtherProtocol)),
        "{refused:?}"
    );

    let _member = join().unwrap();
    let old = command.stderr(Stdio::piped()).output().unwrap();
    let said = String::from_utf8_lossy(&old.stderr);
    assert!(said.contains("Format { found: 3 }"), "{said}");
}

/// Gives the replica the stored snapshot of its log, and all stored entries.
fn replay(replica: &LogReplica, directory: &Path, log: u64) {
    let read = |kind| fs::read(directory.join(format!("{log}.{kind}")));
    if let Ok(file) = read("snapshot") {
        let (index, snapshot) = file.split_first_chunk().unwrap();
        let index = u64::from_le_bytes(*index);
        replica.install(index, snapshot).unwrap();
    }
    for (index, entry) in (1..).zip(unframed(&read("entries").unwrap())) {
        replica.apply(index, &entry).unwrap();
    }
}

/// The replicas lead, and a thread commits their entries.
fn assert_logs_carry_on(node: &Node, replicas: &[LogReplica], directory: &Path) {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let log = scope.spawn(|| {
            let mut entries = vec![];
            while !is_over.load(Ordering::SeqCst) {
                for replica in replicas {
                    if let Some(proposal) = replica.next_proposal().now() {
                        let entry = proposal.bytes();
                        replica.apply(replica.applied() + 1, entry).unwrap();
                        entries.extend_from_slice(entry);
                    }
                }
                thread::sleep(SECOND / 1_000);
            }
            entries
        });
        let checks = scope.spawn(|| {
            for replica in replicas {
                replica.elected(2);
                replica.ready().wait().unwrap();
            }
            assert_carried_on(node, directory);
        });
        let checked = checks.join();
        is_over.store(true, Ordering::SeqCst);
        checked.unwrap();
        assert_eq!(formats_in(&log.join().unwrap()), [4]);
    });
}

#[test]
#[ignore = "needs the old program"]
fn replicas_carry_on_with_all_locks_of_stopped_logs() {
    after_the_old_program("logs", |directory| {
        let node = Node::new("bank", ROUTING).unwrap();
        let replicas = [(1, 0..32), (2, 32..64)].map(|(log, slots)| {
            let builder = LogReplica::builder(&node, log).shards([slots]);
            let replica = builder.patience(30 * SECOND).build().unwrap();
            replay(&replica, directory, log);
            replica
        });
        assert_logs_carry_on(&node, &replicas, directory);
    });
}

#[test]
#[ignore = "needs the old program"]
fn a_replica_carries_on_with_all_locks_of_a_stopped_journal() {
    after_the_old_program("journal", |directory| {
        let stored = fs::read_to_string(directory.join("raft")).unwrap();
        let numbers: Vec<u64> = stored.split(' ').map(|it| it.parse().unwrap()).collect();
        let [count, term, uncommitted] = numbers.try_into().unwrap();
        let node = Node::new("bank", ROUTING).unwrap();
        let builder = LogReplica::builder(&node, 1).shards([Span::slots(0..64)]);
        let builder = builder.above_epoch(count + term).patience(30 * SECOND);
        let replicas = [builder.build().unwrap()];
        replay(&replicas[0], directory, 1);
        assert_logs_carry_on(&node, &replicas, directory);
        // The old leader may have granted tokens in that epoch, which no entry names.
        let epochs = node.shards().into_iter().map(|shard| shard.epoch);
        assert!(epochs.min().unwrap() > uncommitted, "I2");
    });
}

#[cfg(feature = "network")]
#[test]
#[ignore = "needs the old program"]
fn clients_and_listeners_of_both_releases_refuse_each_other() {
    use tenure::node::network::{Network, NetworkError, Security};

    let network = Network::new(Security::secret("0123456789abcdef").unwrap());
    let node = Node::new("bank", ROUTING).unwrap();
    let listener = network.listen(&node, "127.0.0.1:0", [""; 0]).unwrap();
    let program = env::var_os("TENURE_OLD_PROGRAM").expect("tests/released/both/run.sh sets it");
    let mut command = Command::new(program);
    command.args(["network", listener.address()]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut old = command.spawn().unwrap();
    let mut lines = BufReader::new(old.stdout.take().unwrap()).lines();
    let [said, address] = [(); 2].map(|()| lines.next().unwrap().unwrap());
    let connected = network.connect(Node::builder("bank", ROUTING), [address]);
    let refused = connected.wait();
    old.kill().unwrap();
    old.wait().unwrap();
    assert!(said.contains("speaks another protocol"), "{said}");
    assert!(
        matches!(refused, Err(NetworkError::Protocol { .. })),
        "{refused:?}"
    );
}
