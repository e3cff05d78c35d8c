//! The servers, their disk, the network to their clients, and the faults of all three.

use std::collections::{BTreeMap, VecDeque};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use fastrand::Rng;
use tenure::ManualClock;
use tenure::node::{Change, Forwarded, LogReplica, Node, Proposal};

use super::server::{Message, Server};
use super::{Millis, Setting};

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Traffic {
    pub requests: usize,
    /// Of requests and replies.
    pub bytes: usize,
    pub proposals: usize,
    /// The requests and proposals that have met a full queue.
    pub dropped: usize,
    /// Of a server.
    pub longest_queue: usize,
}

enum Packet {
    /// With its server.
    Request(usize, Message),
    Reply(Message),
}

struct Uncommitted {
    due: Millis,
    server: usize,
    proposal: Proposal,
}

pub struct Cluster {
    /// A scenario may change the speeds at any time.
    pub setting: Setting,
    /// So many percent of the messages are lost.
    pub loss: u8,
    /// Each message is late by up to so much, so that others may overtake it.
    pub jitter: Millis,
    pub(super) traffic: Traffic,
    pub(super) now: Millis,
    /// The end of the last fault.
    pub(super) disturbed_until: Option<Millis>,
    clock: ManualClock,
    rng: Rng,
    servers: Vec<Server>,
    /// For each log, the server that was elected last.
    leaders: Vec<usize>,
    calls: Receiver<(usize, Forwarded)>,
    /// For each client, the number of calls that it has sent to the servers in turn.
    turns: Vec<usize>,
    /// For each client, the time until which its messages are lost.
    cut_off_until: Vec<Millis>,
    under_way: BTreeMap<Millis, Vec<Packet>>,
    disk_busy_until: Millis,
    logs_stalled_until: Millis,
    uncommitted: VecDeque<Uncommitted>,
    /// The entries of all logs.
    committed: Vec<Proposal>,
}

impl Cluster {
    pub(super) fn new(setting: Setting, clock: ManualClock, clients: &[Node]) -> Self {
        let (transport, calls) = channel();
        for (client, node) in clients.iter().enumerate() {
            let transport = transport.clone();
            node.forward_with(Duration::from_millis(setting.timeout), move |call| {
                _ = transport.send((client, call));
            });
        }
        let servers: Vec<_> = (0..setting.servers)
            .map(|_| Server::new(&setting, &clock))
            .collect();
        let leaders: Vec<_> = (0..setting.servers).cycle().take(setting.shards).collect();
        for (shard, &leader) in leaders.iter().enumerate() {
            if setting.has_logs {
                servers[leader].replicas[shard].elected(leader as u64);
            } else {
                servers[leader].node.open(setting.span(shard), 1).unwrap();
            }
        }
        Self {
            setting,
            loss: 0,
            jitter: 0,
            traffic: Traffic::default(),
            now: 0,
            disturbed_until: None,
            clock,
            rng: Rng::with_seed(setting.seed),
            servers,
            leaders,
            calls,
            turns: vec![0; clients.len()],
            cut_off_until: vec![0; clients.len()],
            under_way: BTreeMap::new(),
            disk_busy_until: 0,
            logs_stalled_until: 0,
            uncommitted: VecDeque::new(),
            committed: vec![],
        }
    }

    pub fn servers(&self) -> impl Iterator<Item = &Node> {
        self.servers.iter().map(|server| &server.node)
    }

    pub fn leader(&self, log: usize) -> usize {
        self.leaders[log]
    }

    pub(super) fn leading_replica(&self, log: usize) -> &LogReplica {
        &self.servers[self.leaders[log]].replicas[log]
    }

    /// Returns the traffic since the last call.
    pub fn take_traffic(&mut self) -> Traffic {
        std::mem::take(&mut self.traffic)
    }

    /// Lets 1 ms pass.
    pub(super) fn tick(&mut self, clients: &[Node]) {
        self.send();
        self.now += 1;
        self.clock.advance(Duration::from_millis(1));
        if self.loss > 0 || self.jitter > 0 {
            self.disturb(0);
        }
        // Idle clients would take most of the CPU time of a run with slow servers.
        let turn = self.setting.message_time.max(1);
        for client in (clients.iter().skip((self.now % turn) as usize)).step_by(turn as usize) {
            client.advance();
        }
        let now = self.now;
        let is_due = |entry: &&Uncommitted| entry.due.max(self.logs_stalled_until) <= now;
        let due = self.uncommitted.iter().take_while(is_due).count();
        let entries = self.uncommitted.drain(..due);
        self.committed.extend(entries.map(|entry| entry.proposal));
        for packet in self.under_way.remove(&now).unwrap_or_default() {
            match packet {
                Packet::Request(to, message) if now >= self.servers[to].down_until => {
                    self.servers[to].queue.push_back(message);
                }
                Packet::Request(..) => {}
                Packet::Reply(Message { client, bytes }) => {
                    assert_eq!(clients[client].receive(&bytes).unwrap(), None);
                }
            }
        }
        for server in &mut self.servers {
            if server.runs(now) {
                server.node.advance();
                server.apply(&self.committed);
                server.serve(&self.setting, now);
            }
            self.traffic.dropped += server.queue.len().saturating_sub(self.setting.queue);
            server.queue.truncate(self.setting.queue);
            self.traffic.longest_queue = self.traffic.longest_queue.max(server.queue.len());
        }
    }

    /// Puts the new proposals and messages on their way.
    fn send(&mut self) {
        for server in 0..self.servers.len() {
            if !self.servers[server].runs(self.now) {
                continue;
            }
            for proposal in self.servers[server].proposals() {
                self.write(server, proposal);
            }
            while let Ok(reply) = self.servers[server].replies.try_recv() {
                self.post(Packet::Reply(reply));
            }
        }
        while let Ok((client, call)) = self.calls.try_recv() {
            let server = self.route(client, &call);
            let bytes = call.into_bytes();
            self.traffic.requests += 1;
            self.post(Packet::Request(server, Message { client, bytes }));
        }
    }

    fn route(&mut self, client: usize, call: &Forwarded) -> usize {
        if let Some(leader) = call.leader() {
            return leader as usize;
        }
        if self.setting.has_directory {
            let serves = |node: &Node| {
                let shards = node.shards();
                shards.iter().any(|shard| shard.span.contains(call.span()))
            };
            if let Some(server) = self.servers().position(serves) {
                return server;
            }
        }
        self.turns[client] += 1;
        self.turns[client] % self.servers.len()
    }

    fn post(&mut self, packet: Packet) {
        let (Packet::Request(_, message) | Packet::Reply(message)) = &packet;
        self.traffic.bytes += message.bytes.len();
        if self.rng.u8(..100) >= self.loss && self.now >= self.cut_off_until[message.client] {
            let due = self.now + self.setting.latency + self.rng.u64(..=self.jitter);
            self.under_way.entry(due).or_default().push(packet);
        }
    }

    fn write(&mut self, server: usize, proposal: Proposal) {
        self.traffic.proposals += 1;
        let backlog = self.disk_busy_until.saturating_sub(self.now);
        if backlog > self.setting.entry_time * self.setting.queue as u64 {
            self.traffic.dropped += 1;
            return;
        }
        self.disk_busy_until = self.now + backlog + self.setting.entry_time;
        self.uncommitted.push_back(Uncommitted {
            due: self.disk_busy_until + self.setting.commit_time,
            server,
            proposal,
        });
    }
}

/// # Faults
impl Cluster {
    pub(super) fn disturb(&mut self, time: Millis) {
        self.disturbed_until = self.disturbed_until.max(Some(self.now + time));
    }

    /// Stops a server's process for so long. It keeps the lead of its logs.
    pub fn stall(&mut self, server: usize, time: Millis) {
        self.disturb(time);
        self.servers[server].stalled_until = self.now + time;
    }

    /// Loses all messages from and to a client for so long, as if its process had died.
    pub fn cut_off(&mut self, client: usize, time: Millis) {
        self.disturb(time);
        self.cut_off_until[client] = self.now + time;
    }

    /// Commits no entry for so long.
    pub fn stall_logs(&mut self, time: Millis) {
        self.disturb(time);
        self.logs_stalled_until = self.now + time;
    }

    /// Ends a server's process, with its queue and its uncommitted entries. The next server is
    /// elected for its logs. A new process starts after that time, and replays the logs.
    pub fn kill(&mut self, server: usize, downtime: Millis) {
        self.disturb(downtime);
        self.servers[server] = Server::new(&self.setting, &self.clock);
        self.servers[server].down_until = self.now + downtime;
        self.uncommitted.retain(|entry| entry.server != server);
        for log in 0..self.leaders.len() {
            if self.leaders[log] == server {
                self.elect(log, (server + 1) % self.servers.len());
            }
        }
    }

    /// Changes the leader of a log, without a hand-over.
    pub fn elect(&mut self, log: usize, server: usize) {
        self.leading_replica(log).deposed();
        self.claim(log, server);
    }

    pub(super) fn claim(&mut self, log: usize, server: usize) {
        self.disturb(0);
        self.leaders[log] = server;
        self.leading_replica(log).elected(server as u64);
    }

    /// Begins to move a shard to that log. Returns `None` if no leader of another log has it.
    pub fn move_shard(&mut self, shard: usize, to: usize) -> Option<Change> {
        self.disturb(0);
        let span = self.setting.span(shard);
        let from = (0..self.leaders.len())
            .find(|&log| log != to && self.leading_replica(log).shards().contains(&span))?;
        Some(self.leading_replica(from).move_to(span, to as u64))
    }
}
