//! A server process: one thread serves the messages of one client, from a bounded queue.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tenure::node::{Node, NodeBuilder, Routing};

use super::Result;
use super::link::Link;

/// Three servers get equal shares.
pub(super) const SLOTS: u32 = 768;
/// So many messages can wait to be served. Further ones are lost.
const QUEUE: usize = 1_024;

#[derive(Serialize, Deserialize)]
pub(super) struct Settings {
    pub(super) slots: Range<u32>,
    /// The server sleeps that long before each message.
    pub(super) delay: Duration,
}

/// The options that the servers and their client share.
pub(super) fn node() -> NodeBuilder {
    Node::builder("bench", Routing::Hashed { slots: SLOTS })
}

/// Prints a free port, and serves the first connection to it until that ends.
pub fn serve(settings: &str) -> Result<()> {
    let settings: Settings = serde_json::from_str(settings)?;
    let node = node().build()?;
    node.open(settings.slots, 1)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    println!("{}", listener.local_addr()?.port());
    let (stream, _) = listener.accept()?;
    let (sender, queue) = mpsc::sync_channel(QUEUE);
    let link = Link::new(stream, move |message| _ = sender.try_send(message))?;
    for message in queue {
        if !settings.delay.is_zero() {
            thread::sleep(settings.delay);
        }
        let link = link.clone();
        node.receive_with(&message, move |answer| link.send(answer))?;
    }
    Ok(())
}
