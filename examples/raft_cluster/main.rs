//! The lock manager on three nodes, replicated by Raft (`openraft`), under faults.
//!
//! A single manager is lost with its process. Here each of three nodes applies the same log of
//! commands to a [`tenure::replica::Replica`], so any two of them can continue without the third.
//! The fencing token of a grant is the index of its entry in the log. So it rises over all leaders,
//! whichever node is killed.
//!
//! The nodes run in one process and communicate over real TCP sockets, with a runtime each. Clients
//! acquire leases, read and write a resource that checks tokens, renew, and sometimes sleep past
//! their lease. Meanwhile the leader is killed twice and cut off once.
//!
//! Checkers that share no code with the lock manager verify mutual exclusion and rising tokens, in
//! the log and from the clients' side. They also verify that all nodes have equal outcomes, and
//! that no update is lost. Any violation makes the exit code 1.
//!
//! | to learn | read |
//! |---|---|
//! | what is in the log, and why the time is in it | `types.rs` |
//! | what a node must not forget when it dies | `disk.rs` |
//! | how a replica becomes Raft's state machine, with a checkpoint as its snapshot | `state_machine.rs` |
//! | which commands a client may repeat, and how long it may trust its lease | `client.rs` |
//! | why even a read presents its token | `worker.rs` |
//! | what is checked | `checkers.rs` |
//! | which faults happen when | `story.rs` |
//!
//! # Which `openraft`
//!
//! This example uses 0.9, the newest release. 0.10 is an alpha. Its traits for storage and network
//! differ from those of 0.9 and may still change, so a program would have to pin one exact alpha.
//!
//! # What is simplified
//!
//! The disk is an object that survives the node (`disk.rs`). The clocks differ by a known constant
//! and run at the same speed. Real clocks drift, and the margin that a client subtracts has to
//! cover that too.
//!
//! ```console
//! $ cargo run --release --example raft_cluster
//! $ cargo run --release --example raft_cluster -- 42     # the workers choose as in the last run with 42
//! ```

mod checkers;
mod client;
mod cluster;
mod disk;
mod journal;
mod log_store;
mod network;
mod node;
mod state_machine;
mod story;
#[cfg(test)]
mod tests;
mod types;
mod wire;
mod worker;

use std::env;
use std::process::ExitCode;
use std::time::Duration;

use story::Plan;

fn main() -> ExitCode {
    let seed = match env::args().nth(1).map(|argument| argument.parse()) {
        None => fastrand::u64(..),
        Some(Ok(seed)) => seed,
        Some(Err(error)) => {
            eprintln!("the seed: {error}; give a number, or nothing for a random one");
            return ExitCode::FAILURE;
        }
    };
    println!("seed {seed}");
    let plan = Plan {
        seed,
        calm: Duration::from_secs(3),
        cut: Duration::from_secs(2),
    };
    match story::run(&plan) {
        Ok(report) => {
            println!("\n{report}");
            if report.violations.is_empty() {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            }
        }
        Err(error) => {
            eprintln!("the run broke off: {error}");
            ExitCode::FAILURE
        }
    }
}
