use super::*;
use crate::node::Node;
use crate::node::cluster::Memory;

#[test]
fn a_shard_that_is_low_on_tokens_gets_a_new_epoch_and_keeps_its_leases() {
    let minute = Duration::from_secs(60);
    let node = Node::builder("test", Routing::Ranges);
    let mut builder = Cluster::builder(node, Memory::new(), "a").term(minute);
    builder.token_reserve = Some(u64::MAX);
    let member = builder.join().wait().unwrap();
    member.served().wait_timeout(minute).unwrap();
    let node = member.node();
    let lease = node.try_acquire("key", 1, minute).unwrap();
    let epoch = node.shards()[0].epoch;
    while node.shards()[0].epoch == epoch {
        member
            .changed(member.routes().version())
            .wait_timeout(minute)
            .unwrap();
    }
    let token = lease.token();
    lease.release().unwrap();
    assert!(node.try_acquire("key", 1, minute).unwrap().token() > token);
    assert!(member.routes().shards().all(|route| route.epoch > epoch));
}
