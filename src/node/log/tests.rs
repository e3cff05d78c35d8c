use std::time::Duration;

use super::LogReplica;
use crate::node::{Node, Routing};
use crate::{LockManager, ManualClock};

#[test]
fn a_shard_that_is_low_on_tokens_gets_a_new_epoch_and_keeps_its_leases() {
    let clock = ManualClock::new();
    let node = Node::builder("test", Routing::Hashed { slots: 1 });
    let node = node
        .locks(LockManager::builder().clock(clock.clone()))
        .grant_before_durable()
        .build()
        .unwrap();
    let mut builder = LogReplica::builder(&node, 1).shards([0]);
    builder.token_reserve = u64::MAX;
    let replica = builder.build().unwrap();
    let commit = || {
        while let Some(proposal) = replica.next_proposal().now() {
            replica
                .apply(replica.applied() + 1, proposal.bytes())
                .unwrap();
        }
        node.shards()[0].epoch
    };
    replica.elected(1);
    let epoch = commit();
    let lease = node.try_acquire("key", 1, Duration::from_secs(60)).unwrap();
    clock.advance(Duration::from_secs(11));
    assert!(commit() > epoch);
    assert!(lease.is_live());
}
