//! Three node processes on free ports of the loopback interface, with a temporary directory.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command, Stdio};

use anyhow::{Result, bail};
use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::client::Client;
use crate::locks;
use crate::server::bind;

pub(super) const NODES: usize = 3;
/// The first letters of all keys. Two splits put each into a group of its own.
pub(super) const AREAS: [&str; 3] = ["a", "k", "t"];

pub(crate) struct Cluster {
    commands: Vec<Command>,
    processes: Vec<Process>,
    addresses: Vec<SocketAddr>,
    _ports: Vec<[TcpSocket; 2]>,
    _directory: TempDir,
}

impl Cluster {
    pub(crate) fn start(election_timeout: u64) -> Result<Self> {
        let directory = TempDir::with_prefix("tenure-kv-")?;
        let ports: Vec<_> = (0..NODES).map(|_| reserve_ports()).collect::<Result<_>>()?;
        let addresses: Vec<_> = ports
            .iter()
            .map(|[own, _]| own.local_addr())
            .collect::<Result<_, _>>()?;
        let program = std::env::current_exe()?;
        let command = |node: usize| {
            let mut command = Command::new(&program);
            command
                .args(["node", &node.to_string()])
                .arg(directory.path().join(node.to_string()));
            command.args(addresses.iter().map(ToString::to_string));
            command.args(["--election-timeout", &election_timeout.to_string()]);
            command.stdin(Stdio::piped());
            command
        };
        let mut commands: Vec<_> = (0..NODES).map(command).collect();
        let processes = commands
            .iter_mut()
            .map(|command| command.spawn().map(Process))
            .collect::<Result<_, _>>()?;
        Ok(Self {
            commands,
            processes,
            addresses,
            _ports: ports,
            _directory: directory,
        })
    }

    pub(super) fn client(&self) -> Result<Client> {
        Client::new(&self.addresses)
    }

    /// Sends `SIGKILL`, as `kill -9` does, and returns the id of the process.
    pub(super) fn kill(&mut self, node: usize) -> Result<u32> {
        self.check()?;
        self.processes[node].0.kill()?;
        self.processes[node].0.wait()?;
        Ok(self.processes[node].0.id())
    }

    pub(super) fn restart(&mut self, node: usize) -> Result<()> {
        self.processes[node] = Process(self.commands[node].spawn()?);
        Ok(())
    }

    /// Fails if a node is down.
    pub(super) fn check(&mut self) -> Result<()> {
        for (node, process) in self.processes.iter_mut().enumerate() {
            if let Some(status) = process.0.try_wait()? {
                bail!("node {node} has stopped by itself: {status}");
            }
        }
        Ok(())
    }
}

/// A free port for a node, and the one for its locks.
fn reserve_ports() -> Result<[TcpSocket; 2]> {
    loop {
        let own = bind((Ipv4Addr::LOCALHOST, 0).into())?;
        // Without the options that share a port, it fails if another run has that one.
        let next = TcpSocket::new_v4()?;
        if next.bind(locks::address(own.local_addr()?)).is_ok() {
            next.set_reuseaddr(true)?;
            return Ok([own, next]);
        }
    }
}

/// The node that leads each of the [`AREAS`].
pub(super) async fn leaders(client: &Client) -> Result<Vec<usize>> {
    let mut leaders = Vec::new();
    for area in AREAS {
        leaders.push(client.status(area).await?.node);
    }
    Ok(leaders)
}

/// Dropping it kills the process.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}
