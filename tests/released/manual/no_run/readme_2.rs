use std::{env, time::Duration};
use tenure::node::cluster::{Cluster, Etcd};
use tenure::node::network::{Network, Security};
use tenure::node::{Node, Routing};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::builder("bank", Routing::Hashed { slots: 1024 }).coordinating();
    let store = Etcd::new(["http://10.0.0.9:2379"], "bank")?;
    let secret = Security::secret(env::var("SECRET")?)?; // 16 random bytes or more
    let address = env::var("ADDRESS")?; // of this machine, such as 10.0.0.1:7000
    let cluster = Cluster::builder(node, store, address).with_journal();
    let member = cluster.listen(&Network::new(secret)).join().wait()?;

    let lease = member.node().acquire("alice", 1, Duration::from_secs(30)).wait()?;
    println!("token {}", lease.token());
    lease.release()?;
    Ok(member.leave().wait()?)
}
