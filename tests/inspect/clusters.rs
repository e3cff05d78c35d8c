//! Members of a cluster; in real time.

use std::time::Duration;

use tenure::node::cluster::{Cluster, Memory};
use tenure::node::inspect::Query;
use tenure::node::{Node, Routing};
use tenure::{Mode, TransactionError};

use crate::world::{account, names};

#[test]
fn a_member_without_shards_finds_and_ends_a_transaction() {
    let ttl = Duration::from_secs(600);
    let store = Memory::new();
    let member = |label: &str| {
        let node = Node::builder("bank", Routing::Hashed { slots: 16 });
        let builder = Cluster::builder(node.label(label), store.connect(), label);
        builder.term(Duration::from_secs(60)).shards(2)
    };
    let a = member("a").join().wait().unwrap();
    a.served().wait().unwrap();
    let b = member("b").join().wait().unwrap();
    a.move_shard(0..8, "a").wait().unwrap();
    a.move_shard(8..16, "b").wait().unwrap();
    let operator = member("operator").routes_only().join().wait().unwrap();

    let keys: Vec<_> = (0..8).map(account).collect();
    let mut stuck = a.node().transaction(1, ttl);
    let wanted = keys.iter().map(|key| (key, Mode::Exclusive));
    stuck.lock_all(wanted).wait().unwrap();
    let inspector = operator.node().inspect();
    let page = inspector.locks(Query::new()).wait();
    assert_eq!((names(&page.items), page.is_complete()), (keys, true));
    assert!(
        page.items
            .iter()
            .all(|lock| lock.client.as_deref() == Some("a"))
    );
    assert!(page.items.iter().any(|lock| lock.node == "b"));

    let ended = inspector.end(page.items[0].holder.unwrap()).wait();
    assert_eq!((ended.locks, ended.is_complete()), (8, true));
    assert!(a.node().is_empty() && b.node().is_empty());
    assert_eq!(stuck.commit(), Err(TransactionError::Aborted { by: None }));
}
