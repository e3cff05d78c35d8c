//! The contender of `failovers.rs`: locks in three etcd nodes with their default options, whose
//! leader fails.
//!
//! The client is connected to a follower, and tries again after 250 ms without an answer. So the
//! time is that of etcd's election, and not that of a client's timeout.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use etcd_client::{Client, Compare, CompareOp, Txn, TxnOp};
use rustix::process::{Pid, Signal, kill_process};
use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::etcd_nodes::EtcdNodes;
use crate::failovers::{COLUMNS, Gaps, figures};

const KEYS: u64 = 16;
const RETRY: Duration = Duration::from_millis(250);

pub(crate) fn run(plan: &Plan, runtime: &Runtime) {
    let mut table = Table::new(plan, "three etcd nodes: failovers", &COLUMNS[1..]);
    for (row, signal) in [("killed", Signal::KILL), ("stopped", Signal::STOP)] {
        if table.wants(row) {
            let rounds = (0..plan.rounds(9)).map(|_| (measure(runtime, signal), 0));
            table.print(row, &figures(rounds)[1..], Target::None);
        }
    }
}

pub(crate) fn measure(runtime: &Runtime, signal: Signal) -> Duration {
    let nodes = EtcdNodes::start();
    let leader = nodes.leader(runtime);
    let follower = Client::connect([&nodes.endpoints[(leader + 1) % 3]], None);
    let follower = runtime.block_on(follower).expect("a follower");
    let gaps = Gaps::new(KEYS);
    for key in 0..KEYS {
        runtime.spawn(lock_in_turns(follower.clone(), key, Arc::clone(&gaps)));
    }
    gaps.longest_after(Duration::from_secs(1));
    gaps.reset();
    kill_process(Pid::from_child(&nodes.processes[leader]), signal).expect("the leader runs");
    let longest = gaps.longest_after(Duration::from_secs(1));
    gaps.is_over.store(true, Relaxed);
    longest
}

/// Each try has a new name, so that a lock whose answer was lost blocks no later one.
async fn lock_in_turns(mut client: Client, key: u64, gaps: Arc<Gaps>) {
    for turn in (0..u64::MAX).take_while(|_| !gaps.is_over.load(Relaxed)) {
        let name = format!("locks/{key}/{turn}");
        let is_free = Compare::create_revision(name.as_str(), CompareOp::Equal, 0);
        let lock = Txn::new().when([is_free]);
        let lock = lock.and_then([TxnOp::put(name.as_str(), "", None)]);
        if let Ok(Ok(_)) = timeout(RETRY, client.txn(lock)).await {
            let release = timeout(RETRY, client.delete(name, None));
            _ = tokio::join!(release, gaps.note_grant(key));
        }
    }
}
