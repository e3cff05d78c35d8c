//! Three node processes on free ports of the loopback interface, with a temporary directory.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command, Stdio};

use anyhow::{Result, bail};
use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::client::Client;
use crate::raft::Timing;
use crate::server::bind;

pub(super) const NODES: usize = 3;

pub(crate) struct Cluster {
    commands: Vec<Command>,
    processes: Vec<Child>,
    pub(super) addresses: Vec<SocketAddr>,
    _ports: Vec<TcpSocket>,
    _directory: TempDir,
}

impl Cluster {
    pub(crate) fn start(timing: Timing, snapshot_interval: u64, is_broken: bool) -> Result<Self> {
        let directory = TempDir::with_prefix("tenure-kv-")?;
        let ports: Vec<_> = (0..NODES)
            .map(|_| bind((Ipv4Addr::LOCALHOST, 0).into()))
            .collect::<Result<_, _>>()?;
        let addresses: Vec<_> = ports
            .iter()
            .map(TcpSocket::local_addr)
            .collect::<Result<_, _>>()?;
        let program = std::env::current_exe()?;
        let command = |node: usize| {
            let mut command = Command::new(&program);
            command
                .args(["node", &node.to_string()])
                .arg(directory.path().join(node.to_string()));
            command
                .arg(snapshot_interval.to_string())
                .args(addresses.iter().map(ToString::to_string));
            command.args(["--election-timeout", &timing.election_timeout.to_string()]);
            command.args(["--sync-delay", &timing.sync_delay.to_string()]);
            command
                .args(is_broken.then_some("--broken"))
                .stdin(Stdio::piped());
            command
        };
        let mut commands: Vec<_> = (0..NODES).map(command).collect();
        let processes = commands
            .iter_mut()
            .map(Command::spawn)
            .collect::<Result<_, _>>()?;
        Ok(Self {
            commands,
            processes,
            addresses,
            _ports: ports,
            _directory: directory,
        })
    }

    pub(super) fn client(&self) -> Client {
        Client::new(&self.addresses)
    }

    /// Sends `SIGKILL`, as `kill -9` does, and returns the id of the process.
    pub(super) fn kill(&mut self, node: usize) -> Result<u32> {
        self.check()?;
        self.processes[node].kill()?;
        self.processes[node].wait()?;
        Ok(self.processes[node].id())
    }

    pub(super) fn restart(&mut self, node: usize) -> Result<()> {
        self.processes[node] = self.commands[node].spawn()?;
        Ok(())
    }

    /// Fails if a node is down.
    pub(super) fn check(&mut self) -> Result<()> {
        for (node, process) in self.processes.iter_mut().enumerate() {
            if let Some(status) = process.try_wait()? {
                bail!("node {node} has stopped by itself: {status}");
            }
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in &mut self.processes {
            _ = process.kill();
            _ = process.wait();
        }
    }
}
