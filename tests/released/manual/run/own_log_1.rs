use std::sync::{Arc, Mutex};
use std::{thread, time::Duration};
use tenure::node::network::{Network, Security};
use tenure::node::{LogReplica, Node, Routing};
use tenure::{Fenced, Mode};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = || Node::builder("bank", Routing::Hashed { slots: 1024 });
    let network = Network::new(Security::secret("16 random bytes, or more")?);

    // Each server has a replica of log 1, which begins with all slots.
    let (mut replicas, mut listeners) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let server = node().build()?;
        replicas.push(LogReplica::new(&server, 1, 0..1024)?);
        listeners.push(network.listen(&server, "127.0.0.1:0", [""; 0])?);
    }

    // Your log: it orders the proposals, and applies each on every replica.
    let last_index = Arc::new(Mutex::new(0));
    for own in replicas.clone() {
        let (replicas, last_index) = (replicas.clone(), Arc::clone(&last_index));
        thread::spawn(move || loop {
            let proposal = own.next_proposal().wait(); // or `.await`
            let mut index = last_index.lock().unwrap();
            *index += 1;
            for replica in &replicas {
                replica.apply(*index, proposal.bytes()).expect("the log keeps its order");
            }
        });
    }
    replicas[0].elected(0);

    let client = network.connect(node(), listeners.iter().map(|listener| listener.address())).wait()?;
    let mut transfer = client.transaction(1, Duration::from_secs(30)); // owner, TTL
    let tokens = transfer.lock_all([("alice", Mode::Exclusive), ("bob", Mode::Exclusive)]).wait()?;
    transfer.prepare()?; // now the locks are durable

    replicas[1].elected(1); // a failover
    replicas[1].ready().wait()?;

    let (alice, bob) = (Fenced::new(100), Fenced::new(0)); // your data, which checks tokens
    alice.write(tokens[0], |amount| *amount -= 25)?;
    bob.write(tokens[1], |amount| *amount += 25)?;
    transfer.commit()?; // the new leader has both locks
    Ok(client.close().wait()?)
}
