use tenure::node::cluster::{Cluster, Etcd};
use tenure::node::{Node, Routing};
use tenure::reservation::Tls;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let tls = Tls::new(std::fs::read("ca.pem")?)?;
    let servers = ["https://etcd-1:2379", "https://etcd-2:2379", "https://etcd-3:2379"];
    let store = Etcd::new(servers, "bank")?.tls(&tls).user("app", "secret");

    let node = Node::builder("bank", Routing::Hashed { slots: 1024 });
    let member = Cluster::builder(node, store, "10.0.0.1:7000").with_journal().join().wait()?;
    member.served().wait()?;
    Ok(())
}
