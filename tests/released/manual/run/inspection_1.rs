use std::time::Duration;
use tenure::Mode;
use tenure::node::inspect::Query;
use tenure::node::{Node, Routing};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::new("bank", Routing::Hashed { slots: 1024 })?;
    node.open(0..1024, 1)?;
    let mut stuck = node.transaction(7, Duration::from_secs(600));
    println!("the transfer is {}", stuck.id()); // lists show this id
    stuck.lock("accounts/alice", Mode::Exclusive).wait()?;

    let page = node.inspect().locks(Query::new().prefix("accounts/")).wait();
    let holder = page.items[0].holder.ok_or("the lock has no id: revoke its key")?;
    assert!(node.inspect().end(holder).wait().is_complete());
    assert!(stuck.commit().is_err());
    Ok(())
}
