//! One process: a node with a replica of each group, and its listener.

use std::io::Read;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use futures_util::future::try_join_all;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::locks::{self, Group};
use crate::network::{Connection, Network};
use crate::protocol::{Call, Entry};
use crate::raft::Options;
use crate::store::Store;

const GROUPS: u64 = 3;

/// Binds the address so that a second socket can too: the parent process keeps a node's port while
/// the node is down.
pub(crate) fn bind(address: SocketAddr) -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    #[cfg(unix)]
    socket.set_reuseport(true)?;
    socket.bind(address)?;
    Ok(socket)
}

pub(crate) async fn serve(options: Options<'_>) -> Result<()> {
    // The standard input closes when the parent process ends, however it does.
    std::thread::spawn(|| {
        _ = std::io::stdin().read(&mut [0]);
        std::process::exit(0);
    });
    std::fs::create_dir_all(options.directory)?;
    // Only clients take locks, and their leases are durable when they get them. The node does not
    // coordinate, so that the checker's `validate` reads its own table, and never blocks.
    let node = locks::node().grant_before_durable().build()?;
    let mut groups = Vec::new();
    for number in 0..GROUPS {
        groups.push(Group::start(&node, number, options).await?);
    }
    let own = options.id as usize;
    let peers = locks::addresses(options.addresses);
    let address = peers.get(own).context("the node has no address")?;
    let _listener = locks::network().listen(&node, address, &peers)?;
    let store = Arc::new(Store {
        id: options.id,
        node,
        groups,
    });
    let replicas = (0..GROUPS).map(|number| {
        let store = Arc::clone(&store);
        let network = Network::new(options.addresses);
        let task = tokio::spawn(async move {
            let group = store.group(number)?;
            tokio::try_join!(group.follow_elections(store.id), group.propose(&network))
        });
        async { task.await? }
    });
    tokio::try_join!(
        try_join_all(replicas),
        listen(bind(options.addresses[own])?.listen(1024)?, &store)
    )?;
    Ok(())
}

async fn listen(listener: TcpListener, store: &Arc<Store>) -> Result<()> {
    loop {
        tokio::spawn(serve_connection(
            listener.accept().await?.0,
            Arc::clone(store),
        ));
    }
}

async fn serve_connection(stream: TcpStream, store: Arc<Store>) -> Result<()> {
    let mut caller = Connection::new(stream)?;
    loop {
        match caller.receive().await? {
            Call::Raft { group, call } => {
                store.group(group)?.raft.answer(call, &mut caller).await?;
            }
            Call::Proposal { group, bytes } => {
                store.group(group)?.raft.submit(Entry::Locks(bytes)).await;
                caller.send(&()).await?;
            }
            Call::Request(key, action) => caller.send(&store.answer(&key, action).await).await?,
        }
    }
}
