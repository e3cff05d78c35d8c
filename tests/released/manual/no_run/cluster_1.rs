use std::{env, io};
use tenure::node::cluster::{Cluster, Etcd};
use tenure::node::network::{Network, Security};
use tenure::node::{Node, Routing};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address = env::args().nth(1).ok_or("give this member's address")?;
    let network = Network::new(Security::secret(env::var("SECRET")?)?);
    let store = Etcd::new(["http://127.0.0.1:2379"], "jobs")?;
    let node = Node::builder("jobs", Routing::Hashed { slots: 1024 }).coordinating();
    let member = Cluster::builder(node, store, address).with_journal().listen(&network).join().wait()?;

    println!("Joined. Press Enter to leave.");
    io::stdin().read_line(&mut String::new())?;
    Ok(member.leave().wait()?)
}
