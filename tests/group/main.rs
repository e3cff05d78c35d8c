//! Groups that need no store, on real sockets and files. In real time.

#![cfg(unix)]

mod changes;
#[cfg(target_os = "linux")]
mod chaos;
mod compaction;
mod directories;
mod founding;
#[cfg(target_os = "linux")]
mod full_disks;
mod guards;
mod jobs;
mod members;
mod options;
mod recipes;
mod recovery;
mod tenants;

use std::thread;
use std::time::{Duration, Instant};

use tenure::node::group::{Admin, Role};
use tenure::node::network::{Network, Security};
use tenure::node::{Node, NodeBuilder, Routing};
use tenure::{Holder, LockManager};
use tenure_test_support::servers::free_port;
use tenure_test_support::timeout::TIMEOUT;

const SECRET: &str = "0123456789abcdef";
/// No test waits for so long.
const LONG: Duration = Duration::from_secs(600);
/// How long a test waits for what must not happen: a founding or an election takes less.
const SHORT: Duration = Duration::from_secs(3);

/// With this routing, the log has the whole keys.
fn node() -> NodeBuilder {
    Node::builder("bank", Routing::Ranges)
}

fn network() -> Network {
    Network::new(Security::secret(SECRET).unwrap())
}

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// A few hundred of these fill a small disk.
fn long_key(number: usize) -> String {
    number.to_string() + &"-".repeat(32 << 10)
}

/// Asks the leader, which `Node::holder` does not.
#[track_caller]
fn holder(client: &LockManager, key: &str) -> Option<Holder> {
    client.holder(key).unwrap()
}

/// Makes the log longer by so many bytes at least, and leaves no lock.
fn write_garbage(client: &Node, bytes: usize) -> Result<(), Box<dyn std::error::Error>> {
    let key = fastrand::u64(..).to_string() + &"-".repeat(bytes);
    Ok(client.try_acquire(key, 9, TIMEOUT)?.release()?)
}

/// Waits until a leader has exactly these members, and all are online and vote.
#[track_caller]
fn await_voters(admin: &Admin, addresses: &[String]) {
    let start = Instant::now();
    loop {
        let status = admin.status().wait();
        if let Ok(status) = &status
            && status.role == Role::Leader
            && status.members.len() == addresses.len()
            && (status.members.iter())
                .all(|one| one.is_voter && one.is_online() && addresses.contains(&one.address))
        {
            return;
        }
        assert!(start.elapsed() < TIMEOUT, "{addresses:?}: {status:#?}");
        thread::sleep(Duration::from_millis(50));
    }
}
