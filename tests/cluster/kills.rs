//! Members with a journal in processes of their own, which get `SIGKILL` under load. In real time.
//!
//! Set `TENURE_KILLS` for more kills.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::process::{self, Child, Command, Stdio};
use std::sync::mpsc::{self, Sender};
use std::time::Duration;
use std::{env, thread};

use tenure::AcquireError;
use tenure::node::cluster::{Cluster, File};
use tenure_test_support::stores::journals::journaled;
use tenure_test_support::stores::{TIMEOUT, done, eventually, found};

const MEMBER: &str = "TENURE_TEST_MEMBER";
const TEST: &str =
    "kills::no_durable_lock_is_lost_revived_or_granted_twice_when_processes_are_killed";
const TTL: Duration = Duration::from_secs(7_200);
/// All members ask for these keys, and free none.
const CONTENDED: u64 = 256;

fn join(directory: &Path, address: &str) -> Cluster {
    let builder = journaled(File::new(directory), address);
    done(builder.term(Duration::from_secs(1)).join())
}

/// Takes keys of its own, and frees most of them. It prints each durable grant and release.
fn run_member(directory: &Path, number: u64) -> ! {
    thread::spawn(|| {
        let _ = io::stdin().read(&mut [0]);
        process::exit(0)
    });
    let member = join(directory, &number.to_string());
    let (node, mut random) = (member.node(), fastrand::Rng::with_seed(number));
    let mut own = number << 32;
    loop {
        own += 1;
        let key = if own.is_multiple_of(8) {
            random.u64(..CONTENDED)
        } else {
            own
        };
        let Ok(token) = node
            .try_acquire(key, number, TTL)
            .map(tenure::Lease::detach)
        else {
            thread::sleep(Duration::from_millis(1));
            continue;
        };
        if node.durable(key, token).wait().is_err() {
            continue;
        }
        if key != own || random.u8(..4) == 0 {
            println!("\nheld {key} {}", token.get());
        } else if node.release(key, token).is_ok()
            && node.flush(node.span_of(key).unwrap()).wait().is_ok()
        {
            println!("\nfree {key} {}", token.get());
        }
    }
}

/// It is killed when it is dropped.
struct Process(Child);

/// The member, whether the key is held, the key, and its token.
type Promise = (u64, bool, u64, u64);

impl Process {
    fn start(directory: &Path, number: u64, promises: Sender<Promise>) -> Self {
        let mut child = Command::new(env::current_exe().unwrap())
            .args([TEST, "--exact", "--nocapture"])
            .env(MEMBER, format!("{number} {}", directory.display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                if let [word @ ("held" | "free"), key, token] =
                    line.split(' ').collect::<Vec<_>>()[..]
                {
                    let _ = promises.send((
                        number,
                        word == "held",
                        key.parse().unwrap(),
                        token.parse().unwrap(),
                    ));
                }
            }
        });
        Self(child)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn no_durable_lock_is_lost_revived_or_granted_twice_when_processes_are_killed() {
    if let Ok(member) = env::var(MEMBER) {
        let (number, directory) = member.split_once(' ').unwrap();
        run_member(directory.as_ref(), number.parse().unwrap());
    }
    let kills = env::var("TENURE_KILLS").map_or(4, |kills| kills.parse().unwrap());
    let (directory, (sender, promises)) = (tempfile::tempdir().unwrap(), mpsc::channel());
    found(File::new(directory.path()));
    let mut keys = BTreeMap::new();
    let mut note = |(member, is_held, key, token): Promise| {
        assert_eq!(
            keys.insert(key, is_held.then_some(token)),
            None,
            "I1: key {key} was granted twice"
        );
        member
    };
    let (mut processes, mut random) = (VecDeque::new(), fastrand::Rng::with_seed(0));
    for number in 1..=kills {
        processes.push_back(Process::start(directory.path(), number, sender.clone()));
        // The first promise of a member comes while shards are still moving to it.
        for _ in 0..random.u32(1..40) {
            while note(promises.recv_timeout(TIMEOUT).unwrap()) != number {}
        }
        if processes.len() > 1 {
            processes.remove(random.usize(..2));
        }
    }
    drop((processes, sender));
    promises.into_iter().map(note).for_each(drop);

    let successor = join(directory.path(), "heir");
    for (&key, &token) in &keys {
        let found = eventually(|| match successor.node().try_acquire(key, 0, TTL) {
            Ok(_) => Some(None),
            Err(AcquireError::Held { .. }) => {
                Some(Some(successor.node().local_holder(key).ok()??.token.get()))
            }
            Err(_) => None,
        });
        assert_eq!(found, token, "key {key} was lost or revived");
    }
    println!("{kills} kills, {} promises kept", keys.len());
}
