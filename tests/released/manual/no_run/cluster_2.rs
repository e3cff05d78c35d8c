use std::{env, io, process, time::Duration};
use tenure::node::network::{Network, Security};
use tenure::node::{Node, Routing};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let network = Network::new(Security::secret(env::var("SECRET")?)?);
    let node = Node::builder("jobs", Routing::Hashed { slots: 1024 });
    let client = network.connect(node, ["127.0.0.1:7001", "127.0.0.1:7002"]).wait()?; // or `.await`

    let owner = u64::from(process::id());
    let (ttl, max_hold) = (Duration::from_secs(30), Duration::from_secs(3600));
    let lease = client.acquire("report", owner, ttl).auto_renew(max_hold).wait()?;

    println!("Locked with token {}. Press Enter to release.", lease.token());
    io::stdin().read_line(&mut String::new())?;
    lease.release()?;
    Ok(client.close().wait()?)
}
