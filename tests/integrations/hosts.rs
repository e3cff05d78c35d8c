//! Managers on the hosts of `turmoil`, each of which has a runtime and a clock of its own.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::sync::Arc;

use tenure::LockManager;
use tenure::node::Node;
use tenure_test_support::setup::ms;
use tokio::time::sleep;
use turmoil::net::UdpSocket;

use crate::replay::{assert_replays, node};
use crate::workload::spawn_caller;

const PORT: u16 = 7000;

/// Carries the node's calls and answers over the simulated network.
async fn serve(node: Node) -> turmoil::Result {
    let socket = Arc::new(UdpSocket::bind(("0.0.0.0", PORT)).await?);
    let (network, mut outgoing) = tokio::sync::mpsc::unbounded_channel();
    let sender = Arc::clone(&socket);
    tokio::spawn(async move {
        while let Some((bytes, to)) = outgoing.recv().await {
            let bytes: Vec<u8> = bytes;
            let _ = sender.send_to(&bytes, (to, PORT)).await;
        }
    });
    let calls = network.clone();
    let server = turmoil::lookup("server");
    node.forward_with(ms(200), move |call| {
        _ = calls.send((call.into_bytes(), server));
    });
    let mut buffer = vec![0; 1 << 16];
    loop {
        let (length, from) = socket.recv_from(&mut buffer).await?;
        let answers = network.clone();
        node.receive_with(&buffer[..length], move |answer| {
            _ = answers.send((answer, from.ip()));
        })?;
    }
}

#[test]
fn a_cluster_replays_through_a_partition_and_a_restart() {
    assert_replays(&["Ok(Ok(()))", "Elapsed"], |seed, trace| {
        let epoch = Cell::new(0);
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .max_message_latency(ms(5))
            .build();
        sim.host("server", || {
            let epoch = epoch.replace(epoch.get() + 1) + 1;
            async move {
                let server = node().build()?;
                server.open(0..4, epoch)?;
                serve(server).await
            }
        });
        for (stream, name) in [(10, "a"), (20, "b")] {
            sim.host(name, move || {
                let trace = trace.clone();
                async move {
                    let client = node().coordinating().build()?;
                    // Both have the same owners, so only the ids of the nodes break ties.
                    (0..8).for_each(|owner| spawn_caller(&client, owner, seed + stream, &trace));
                    serve(client).await
                }
            });
        }
        for step in 0..1500 {
            match step {
                300 => sim.partition("a", "server"),
                600 => sim.repair("a", "server"),
                900 => sim.bounce("server"),
                _ => {}
            }
            sim.step().expect("no host fails");
        }
    });
}

#[test]
fn a_guard_on_another_host_lasts_for_its_ttl() -> turmoil::Result {
    let shared = Rc::new(OnceCell::new());
    let mut sim = turmoil::Builder::new().build();
    let found = Rc::clone(&shared);
    sim.client("ahead", async move {
        sleep(ms(2000)).await;
        let locks: &LockManager = found.get().ok_or("not built")?;
        let first = locks.try_acquire("k", 1, ms(500))?;
        let second = locks.acquire("k", 2, ms(500)).await?;
        assert!((ms(2499)..ms(2503)).contains(&turmoil::elapsed()));
        assert!(second.is_live() && !first.is_live());
        Ok(())
    });
    for _ in 0..1000 {
        sim.step()?;
    }
    sim.host("home", move || {
        let shared = Rc::clone(&shared);
        async move {
            let _ = shared.set(LockManager::builder().tokio_time().build()?);
            std::future::pending().await
        }
    });
    sim.run()
}
