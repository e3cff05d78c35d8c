use std::time::Duration;
use tenure::node::cluster::{Cluster, Memory};
use tenure::node::network::{Network, Security};
use tenure::node::{Node, Routing};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let network = Network::new(Security::secret("16 random bytes, or more")?);
    let node = || Node::builder("bank", Routing::Hashed { slots: 1024 });
    let builder = Cluster::builder(node(), Memory::new(), "127.0.0.1:0"); // any free port
    let member = builder.with_journal().listen(&network).join().wait()?;

    let client = network.connect(node().label("billing"), [member.address()]).wait()?;
    client.try_acquire("alice", 1, Duration::from_secs(30))?.release()?;
    client.close().wait()?;
    Ok(member.leave().wait()?)
}
