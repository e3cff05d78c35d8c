use std::{env, time::Duration};
use tenure::Mode;
use tenure::node::network::{Network, Security};
use tenure::node::{Node, Routing};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let network = Network::new(Security::secret(env::var("SECRET")?)?);
    let node = Node::builder("jobs", Routing::Hashed { slots: 1024 });
    let client = network.connect(node, ["127.0.0.1:7001"]).wait()?;

    let mut transfer = client.transaction(1, Duration::from_secs(30)); // owner, TTL
    let tokens = transfer.lock_all([("alice", Mode::Exclusive), ("bob", Mode::Exclusive)]).wait()?;
    transfer.prepare()?;
    println!("write both rows with {tokens:?}");
    transfer.commit()?;
    Ok(client.close().wait()?)
}
