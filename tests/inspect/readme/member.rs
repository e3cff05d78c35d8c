use std::{env, time::Duration};
use tenure::node::cluster::{Cluster, Etcd};
use tenure::node::network::{Network, Security};
use tenure::node::{Node, Routing};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::builder("bank", Routing::Hashed { slots: 1024 });
    let etcd = env::var("ETCD").unwrap_or("http://127.0.0.1:2379".into());
    let store = Etcd::new([etcd], "bank")?;
    let secret = Security::secret(env::var("SECRET")?)?; // 16 random bytes or more
    let address = env::var("ADDRESS")?; // at which the other members reach this one
    let cluster = Cluster::builder(node, store, address);
    let member = cluster.listen(&Network::new(secret)).join().wait()?;

    let lease = member.node().acquire("alice", 1, Duration::from_secs(30)).wait()?;
    println!("token {}", lease.token());
    lease.release()?;
    Ok(member.leave().wait()?)
}
