//! For how long a key is not served while a second member joins, and while the first one leaves.
//!
//! The cluster has its default settings, and the store `Memory`. A thread asks both members for one
//! key of each shard, once a millisecond. A call lasts from one grant of its key to the next.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use scopeguard::defer;
use tenure::node::Routing;
use tenure::node::cluster::{Cluster, Memory};
use tenure::{AcquireError, DurableError};
use tenure_harness::nodes::{self, Long, Name, OWNER, TTL};

const SLOTS: u32 = 16_384;
const PAUSE: Duration = Duration::from_millis(1);

/// Gives the milliseconds of the move and of the longest call, and their ratio.
pub(super) fn run_once(job: &str, locks: u64) -> [f64; 3] {
    let store = Memory::new();
    let members = [OnceLock::new(), OnceLock::new()];
    let join = |at: usize| {
        let node = nodes::builder(Routing::Hashed { slots: SLOTS }).grant_before_durable();
        let mut builder = Cluster::builder(node, store.connect(), format!("member {at}"));
        if !job.ends_with("journal") {
            builder = builder.lose_locks_on_crash();
        }
        let member = members[at].get_or_init(|| builder.join().wait().expect("the member joins"));
        member.rebalance().wait().expect("the shards are spread");
        member
    };
    let first = join(0);
    for number in 0..locks {
        let lease = first
            .node()
            .try_acquire(Long::of(number).as_slice(), OWNER, TTL);
        lease.expect("free").detach();
    }
    let shard_of = |key| (first.node().route(key).expect("it has all").span, key);
    let keys: BTreeMap<_, _> = (0..u64::from(SLOTS)).map(shard_of).collect();
    let keys: Vec<_> = keys.into_values().collect();

    let (time, longest) = if job.starts_with("a join") {
        time_calls(&members, &keys, || _ = join(1))
    } else {
        join(1);
        time_calls(&members, &keys, || first.leave().wait().expect("it leaves"))
    };
    let millis = |time: Duration| time.as_secs_f64() * 1e3;
    [
        millis(time),
        millis(longest),
        longest.div_duration_f64(time),
    ]
}

/// Waits until the member's journal, if it has one, has stored all locks and any snapshot that is
/// due.
fn flush(member: &Cluster) {
    let node = member.node();
    let leases = (u64::from(SLOTS)..).filter_map(|key| node.try_acquire(key, OWNER, TTL).ok());
    for _lease in leases.take(2) {
        for shard in node.shards() {
            let flushed = node.flush(shard.span).wait();
            assert!(matches!(flushed, Ok(()) | Err(DurableError::NoJournal)));
        }
    }
}

/// The time of the change, and that of the longest call meanwhile.
fn time_calls(
    members: &[OnceLock<Cluster>],
    keys: &[u64],
    change: impl FnOnce(),
) -> (Duration, Duration) {
    members.iter().filter_map(OnceLock::get).for_each(flush);
    let (is_over, start) = (AtomicBool::new(false), Instant::now());
    let is_served = |key: u64| {
        let mut joined = members.iter().filter_map(OnceLock::get);
        // A lease of an earlier call may have moved before its release.
        joined.any(|member| {
            matches!(
                member.node().try_acquire(key, OWNER, TTL),
                Ok(_) | Err(AcquireError::Held { .. })
            )
        })
    };
    let call = || {
        let (mut last_served, mut longest) = (vec![start; keys.len()], Duration::ZERO);
        while !is_over.load(Ordering::Relaxed) {
            thread::sleep(PAUSE);
            for (&key, last) in keys.iter().zip(&mut last_served) {
                let was_served = is_served(key);
                longest = longest.max(last.elapsed());
                if was_served {
                    *last = Instant::now();
                }
            }
        }
        longest
    };
    thread::scope(|scope| {
        let caller = scope.spawn(call);
        let time = {
            defer!(is_over.store(true, Ordering::Relaxed));
            change();
            start.elapsed()
        };
        (time, caller.join().expect("no panic"))
    })
}
