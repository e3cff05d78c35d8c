use std::{env, time::Duration};
use tenure::node::network::{Network, Security};
use tenure::node::{Node, Routing, group::Group};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let network = Network::new(Security::secret(env::var("SECRET")?)?);
    let node = Node::builder("bank", Routing::Hashed { slots: 1024 });
    let group = Group::builder(node, env::var("DATA")?, env::var("ADDRESS")?);
    let member = group.peers(env::var("PEERS")?.split(',')).join(&network).wait()?;
    let lease = member.node().acquire("alice", 1, Duration::from_secs(30)).wait()?;
    println!("token {}", lease.token());
    lease.release()?;
    Ok(member.stopped().wait()?) // it serves the others until you end the process
}
