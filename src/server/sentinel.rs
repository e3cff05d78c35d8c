//! A group as the clients of Redis Sentinel see it. One node is the master (`group/master.rs`), the
//! others are its replicas, and each node is a sentinel too.
//!
//! A node reports only its own view, and announces changes to its own subscribers. No lock depends
//! on that: a client that takes another node for the master has its commands forwarded.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::group::ServerGroup;
use super::keyspace::{SharedKeyspaces, Tickets};
use super::table::ChannelMessage;
use super::topology::{host_and_port, node_id};

/// A new master is announced at once. Other changes are polled at this interval.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The members of a group, as one node sees them.
#[derive(Debug, Default)]
pub(super) struct Roles {
    /// The master. `None` while this node is in contact with no leader, or the master can't serve.
    pub(super) named: Option<String>,
    /// `None` if this node is not a member.
    pub(super) myself: Option<String>,
    /// Whether the node at each address is online. A node and its replacement may have one address.
    pub(super) members: BTreeMap<String, bool>,
    /// The number of nodes in a majority.
    pub(super) quorum: usize,
}

impl Roles {
    pub(super) fn of(group: &ServerGroup) -> Self {
        let mut roles = Self {
            quorum: group.voters().len() / 2 + 1,
            ..Self::default()
        };
        for member in group.topology().members {
            if !member.is_replica {
                roles.named = Some(member.address.clone());
            }
            if member.is_myself {
                roles.myself = Some(member.address.clone());
            }
            let is_online = !member.is_offline && (member.is_replica || group.reaches_leader());
            *roles.members.entry(member.address).or_default() |= is_online;
        }
        roles
    }

    pub(super) fn is_master(&self) -> bool {
        self.named.is_some() && self.named == self.myself
    }

    pub(super) fn online(&self) -> usize {
        self.members
            .values()
            .filter(|is_online| **is_online)
            .count()
    }

    /// The master, if a majority is online. A leader that was just cut off sees all others as down.
    /// If it said so, clients would forget those sentinels, and never find the next leader.
    pub(super) fn master(&self) -> Option<&str> {
        let has_majority = self.online() >= self.quorum;
        self.named.as_deref().filter(|_| has_majority)
    }

    /// The address of each node but the master, and whether it is online.
    pub(super) fn replicas(&self) -> impl Iterator<Item = (&str, bool)> {
        self.all_but(self.named.as_ref())
    }

    /// The address of each node but this one, and whether it is online.
    pub(super) fn sentinels(&self) -> impl Iterator<Item = (&str, bool)> {
        self.all_but(self.myself.as_ref())
    }

    fn all_but(&self, excluded: Option<&String>) -> impl Iterator<Item = (&str, bool)> {
        let others = self
            .members
            .iter()
            .filter(move |(address, _)| Some(*address) != excluded);
        others.map(|(address, is_online)| (&**address, *is_online))
    }
}

/// Publishes the events of Sentinel at this node. They are not logged, and so reach no other node.
pub(super) struct SentinelAnnouncer {
    /// A server without a group announces nothing.
    group: Option<Arc<ServerGroup>>,
    shards: Arc<SharedKeyspaces>,
    /// The last roles that had a master.
    known: Roles,
    /// The first node that was named. Clients may be told of it between two polls, unannounced.
    first: Option<String>,
    /// The last master was announced as down.
    is_down: bool,
}

impl SentinelAnnouncer {
    pub(super) fn new(group: Option<&Arc<ServerGroup>>, shards: &Arc<SharedKeyspaces>) -> Self {
        Self {
            group: group.cloned(),
            shards: Arc::clone(shards),
            known: Roles::default(),
            first: None,
            is_down: false,
        }
    }

    pub(super) async fn run(&mut self) -> ! {
        let Some(mut master) = self.group.as_ref().map(|group| group.master.subscribe()) else {
            pending::<!>().await
        };
        loop {
            self.announce();
            let _ = timeout(POLL_INTERVAL, master.changed()).await;
        }
    }

    /// Publishes the changes since the last call.
    pub(super) fn announce(&mut self) {
        let Some(group) = &self.group else { return };
        let name = &group.name;
        let roles = Roles::of(group);
        if self.first.is_none() {
            self.first.clone_from(&roles.named);
        }
        let old = self
            .known
            .named
            .as_deref()
            .or(self.first.as_deref())
            .map(words);
        let Some(new) = roles.master().map(words) else {
            let is_connecting = self.known.named.is_none() && roles.named.is_some();
            if let Some(old) = old.filter(|_| !self.is_down && !is_connecting) {
                self.publish("+sdown", format!("master {name} {old}"));
                self.is_down = true;
            }
            return;
        };
        if self.known.named != roles.named {
            // A node that has just started knows no earlier master, but its subscribers may.
            let old = old.as_ref().unwrap_or(&new);
            self.publish("+switch-master", format!("{name} {old} {new}"));
        } else if self.is_down {
            self.publish("-sdown", format!("master {name} {new}"));
        }
        let master = format!("{name} {new}");
        self.compare("slave", self.known.replicas(), roles.replicas(), &master);
        let before = self.known.sentinels();
        let now = roles.sentinels();
        self.compare("sentinel", before, now, &master);
        self.known = roles;
        self.is_down = false;
    }

    /// Announces the replicas or sentinels that are new, have failed, or are back.
    fn compare<'r>(
        &self,
        kind: &str,
        before: impl Iterator<Item = (&'r str, bool)>,
        now: impl Iterator<Item = (&'r str, bool)>,
        master: &str,
    ) {
        let publish = |channel: &str, address: &str| {
            let name = match kind {
                "slave" => address.to_owned(),
                _ => node_id(address),
            };
            let text = format!("{kind} {name} {} @ {master}", words(address));
            self.publish(channel, text);
        };
        let before: BTreeMap<_, _> = before.collect();
        for (address, is_online) in now {
            let was_online = before.get(address).copied().unwrap_or_else(|| {
                publish(&format!("+{kind}"), address);
                true
            });
            if is_online != was_online {
                publish(if is_online { "-sdown" } else { "+sdown" }, address);
            }
        }
    }

    fn publish(&self, channel: &str, text: String) {
        let message = ChannelMessage {
            channel: channel.into(),
            text: text.into(),
            ..ChannelMessage::default()
        };
        self.shards.channels.deliver(message, &Tickets::new());
    }
}

/// An address in the form that events use: `HOST PORT`.
fn words(address: &str) -> String {
    let (host, port) = host_and_port(address);
    format!("{host} {port}")
}
