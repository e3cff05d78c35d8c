//! A client without shards locks the keys of three nodes, with the guards of a single manager.
//!
//! Channels stand for the network. The program only carries bytes; it prints what a transaction
//! costs.

use std::error::Error;
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::{Duration, Instant};

use tenure::Mode;
use tenure::node::{Forwarded, Node, Routing};

const ROUTING: Routing = Routing::Hashed { slots: 3 };
const TTL: Duration = Duration::from_secs(30);

/// Starts the node of a slot, and returns its address.
fn serve(slot: u32) -> Result<Sender<Forwarded>, Box<dyn Error>> {
    let node = Node::new("bank", ROUTING)?;
    node.open(slot, 1)?;
    let (address, calls) = mpsc::channel::<Forwarded>();
    thread::spawn(move || {
        for call in calls {
            let request = call.bytes().to_vec();
            if let Err(error) = node.receive_with(&request, move |answer| _ = call.answer(&answer))
            {
                eprintln!("{error}");
            }
        }
    });
    Ok(address)
}

fn connect() -> Result<Node, Box<dyn Error>> {
    let client = Node::builder("bank", ROUTING).coordinating().build()?;

    let servers = (0..3).map(serve).collect::<Result<Vec<_>, _>>()?;
    client.forward_with(Duration::from_secs(10), move |call| {
        let slot = call.span().as_slots().map_or(0, |slots| slots.start);
        // The client repeats a request that is lost.
        let _ = servers[slot as usize].send(call);
    });
    Ok(client)
}

fn main() -> Result<(), Box<dyn Error>> {
    let client = connect()?;
    let lease = client
        .acquire("report", 1, TTL)
        .auto_renew(10 * TTL)
        .wait()?;
    println!("the report has token {}", lease.token());

    for keys in [1, 10, 1_000, 10_000_u32] {
        let mut times = vec![];
        for owner in 0..(10_000 / keys).clamp(3, 300) {
            let start = Instant::now();
            let mut transaction = client.transaction(u64::from(owner), TTL);
            transaction
                .lock_all((0..keys).map(|row| (row, Mode::Exclusive)))
                .wait()?;
            transaction.prepare()?;
            // Write the rows here, each with its token.
            transaction.commit()?;
            times.push(start.elapsed());
        }
        times.sort();
        println!("{keys} keys: a median of {:.0?}", times[times.len() / 2]);
    }

    lease.release()?;

    Ok(())
}
