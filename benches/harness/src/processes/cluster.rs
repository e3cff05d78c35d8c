//! Starts server processes, and connects a coordinating node to them.

use std::env;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, TcpStream};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use tenure::Node;

use super::Result;
use super::link::Link;
use super::server::{self, SLOTS, Settings};
use crate::plan::fail;

/// As in the manual.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Dropping it kills the servers.
pub(super) struct Cluster {
    pub(super) client: Node,
    servers: Vec<Process>,
}

impl Cluster {
    /// So many servers share the slots. Each takes `delay` longer for a message.
    pub(super) fn start(count: u32, delay: Duration) -> Result<Self> {
        let client = server::node().coordinating().build()?;
        let share = SLOTS / count;
        let mut servers = vec![];
        let mut links = vec![];
        for number in 0..count {
            let slots = number * share..(number + 1) * share;
            let mut server = Process::start(&Settings { slots, delay })?;
            let client = client.clone();
            links.push(Link::new(server.connect()?, move |answer| {
                if let Err(error) = client.receive(&answer) {
                    fail(format!("the client has refused an answer: {error}"));
                }
            })?);
            servers.push(server);
        }
        client.forward_with(TIMEOUT, move |call| {
            let slots = call.span().as_slots().expect("routing by hash");
            links[(slots.start / share) as usize].send(call.into_bytes());
        });
        Ok(Self { client, servers })
    }

    /// Sends the servers a signal, such as `STOP`.
    pub(super) fn signal(&self, name: &str) -> Result<()> {
        for server in &self.servers {
            let id = server.0.id().to_string();
            let status = Command::new("kill").args(["-s", name, &id]).status();
            if !status.as_ref().is_ok_and(ExitStatus::success) {
                return Err(format!("`kill -s {name} {id}` has failed: {status:?}").into());
            }
        }
        Ok(())
    }

    /// Fails if a server has crashed, which would otherwise look like a low rate.
    pub(super) fn finish(mut self) -> Result<()> {
        for server in &mut self.servers {
            if let Some(status) = server.0.try_wait()? {
                return Err(format!("a server has ended by itself: {status}").into());
            }
        }
        Ok(())
    }
}

struct Process(Child);

impl Process {
    fn start(settings: &Settings) -> Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.args(["--serve", &serde_json::to_string(settings)?]);
        Ok(Self(command.stdout(Stdio::piped()).spawn()?))
    }

    fn connect(&mut self) -> Result<TcpStream> {
        let output = BufReader::new(self.0.stdout.as_mut().expect("a pipe"));
        let port = output.lines().next().ok_or("a server has not started")??;
        Ok(TcpStream::connect((Ipv4Addr::LOCALHOST, port.parse()?))?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}
