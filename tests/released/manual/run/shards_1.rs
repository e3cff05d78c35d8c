use std::time::Duration;
use tenure::node::cluster::{Cluster, Memory};
use tenure::node::{Node, Routing};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let store = Memory::new();
    let join = |address: &str| {
        let node = Node::builder("bank", Routing::Hashed { slots: 1024 }).coordinating();
        Cluster::builder(node, store.connect(), address).shards(1).with_journal().join()
    };
    let (a, b) = (join("a").wait()?, join("b").wait()?);
    let lease = a.node().try_acquire("alice", 1, Duration::from_secs(30))?;

    a.split(0..512, 512..1024).wait()?;
    let shard = a.serving("alice").wait()?.span;
    a.move_shard(shard, b.address()).wait()?;

    assert_eq!(b.node().holder("alice")?.map(|holder| holder.token), Some(lease.token()));
    Ok(lease.release()?)
}
