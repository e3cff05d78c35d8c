//! The clients that are connected to this node, for `CLIENT LIST` and `CLIENT KILL`.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::credentials::DEFAULT_USER;
use super::keyspace::{ClientInbox, Receipts};
use super::stats::ServerStats;

#[derive(Debug, Default)]
pub(super) struct ConnectedClients(Mutex<BTreeMap<u64, Arc<Profile>>>);

impl ConnectedClients {
    pub(super) fn add(&self, profile: &Arc<Profile>) {
        self.0.lock().insert(profile.id, Arc::clone(profile));
    }

    pub(super) fn remove(&self, id: u64) {
        self.0.lock().remove(&id);
    }

    /// In the order of their IDs, without those that have been killed.
    pub(super) fn all(&self) -> Vec<Arc<Profile>> {
        self.0
            .lock()
            .values()
            .filter(|profile| !profile.inbox.is_closed())
            .cloned()
            .collect()
    }
}

/// Where a connection comes from.
#[derive(Debug)]
pub(super) enum ClientOrigin {
    /// Another node of the group, which forwards one client's commands.
    Peer {
        /// The client's address.
        remote: Box<str>,
        /// Their initial state.
        receipts: Box<Receipts>,
    },
    Client {
        remote: Box<str>,
        local: Box<str>,
    },
}

/// What a connection is used for. It counts the node's own users of locks, for the choice of a
/// group's master.
#[derive(Debug)]
pub(super) struct ClientUsage {
    /// `None` for the client of another node.
    stats: Option<Arc<ServerStats>>,
    has_used_locks: bool,
    has_subscribed: bool,
    has_inspected: bool,
}

impl ClientUsage {
    pub(super) fn new(stats: &Arc<ServerStats>, origin: &ClientOrigin) -> Self {
        Self {
            stats: matches!(origin, ClientOrigin::Client { .. }).then(|| Arc::clone(stats)),
            has_used_locks: false,
            has_subscribed: false,
            has_inspected: false,
        }
    }

    pub(super) fn note_locks(&mut self) {
        let Some(stats) = &self.stats else { return };
        stats.lock_commands.add(1);
        if !std::mem::replace(&mut self.has_used_locks, true) {
            stats.lock_users.add(1);
        }
    }

    pub(super) fn note_subscription(&mut self) {
        self.has_subscribed = true;
    }

    pub(super) fn note_inspection(&mut self) {
        self.has_inspected = true;
    }

    pub(super) fn has_used_locks(&self) -> bool {
        self.has_used_locks
    }

    /// Whether the client has subscribed or asked about the nodes, and has used no locks.
    pub(super) fn is_observer(&self) -> bool {
        (self.has_inspected || self.has_subscribed) && !self.has_used_locks
    }

    /// Whether the client has asked about the nodes, and for nothing that needs a leader.
    pub(super) fn is_monitor(&self) -> bool {
        self.has_inspected && !self.has_used_locks && !self.has_subscribed
    }
}

impl Drop for ClientUsage {
    fn drop(&mut self) {
        if let Some(stats) = self.stats.as_ref().filter(|_| self.has_used_locks) {
            stats.lock_users.subtract(1);
        }
    }
}

/// The state of a connection that other connections can read.
#[derive(Debug)]
pub(super) struct Profile {
    pub(super) id: u64,
    pub(super) origin: ClientOrigin,
    pub(super) inbox: Arc<ClientInbox>,
    since: Instant,
    pub(super) labels: Mutex<ClientLabels>,
    pub(super) activity: Mutex<Activity>,
}

/// The labels that the client has set. Each is printable, and has no space.
#[derive(Debug, Default)]
pub(super) struct ClientLabels {
    pub(super) name: String,
    pub(super) user: Option<String>,
    pub(super) library: String,
    pub(super) version: String,
}

impl ClientLabels {
    pub(super) fn memory(&self) -> usize {
        self.name.capacity() + self.library.capacity() + self.version.capacity()
    }
}

/// The state of the connection after its last commands.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    pub(super) at: Option<Instant>,
    pub(super) command: Option<&'static str>,
    pub(super) db: u32,
    pub(super) is_resp3: bool,
    pub(super) is_waiting: bool,
    /// The numbers of subscribed channels, patterns and shard channels.
    pub(super) subscriptions: [usize; 3],
    /// The number of queued commands, if a transaction is open.
    pub(super) queued: Option<usize>,
}

impl Profile {
    pub(super) fn new(id: u64, origin: ClientOrigin, inbox: ClientInbox) -> Self {
        Self {
            id,
            origin,
            inbox: Arc::new(inbox),
            since: Instant::now(),
            labels: Mutex::default(),
            activity: Mutex::default(),
        }
    }

    /// Whether the client has named this library in `CLIENT SETINFO`. The name is in lower case.
    pub(super) fn has_library(&self, name: &str) -> bool {
        let library = self.labels.lock().library.to_ascii_lowercase();
        library.starts_with(name)
    }

    /// Up to 4.8, Redisson does not name itself.
    pub(super) fn may_be_redisson(&self) -> bool {
        self.has_library("redisson") || self.labels.lock().library.is_empty()
    }

    /// The client's address, and the one at which it has connected.
    pub(super) fn addresses(&self) -> [&str; 2] {
        match &self.origin {
            ClientOrigin::Peer { remote, .. } => [remote, "?:0"],
            ClientOrigin::Client { remote, local } => [remote, local],
        }
    }

    pub(super) fn user(&self) -> String {
        self.labels
            .lock()
            .user
            .clone()
            .unwrap_or_else(|| DEFAULT_USER.to_owned())
    }

    pub(super) fn is_subscriber(&self) -> bool {
        self.activity.lock().subscriptions != [0; 3]
    }
}

/// A line of `CLIENT LIST`. Clients parse the fields of Redis by their names, so those without a
/// meaning here are 0.
impl Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (activity, user, [remote, local]) =
            (*self.activity.lock(), self.user(), self.addresses());
        let ClientLabels {
            name,
            library,
            version,
            ..
        } = &*self.labels.lock();
        let [channels, patterns, shard_channels] = activity.subscriptions;
        let flags = [
            (activity.subscriptions != [0; 3], 'P'),
            (activity.queued.is_some(), 'x'),
            (activity.is_waiting, 'b'),
        ];
        let flags: String = flags
            .iter()
            .filter(|(is_set, _)| *is_set)
            .map(|(_, letter)| *letter)
            .collect();
        writeln!(
            f,
            "id={} addr={remote} laddr={local} fd=0 name={name} age={} idle={} flags={} db={} sub={channels} psub={patterns} \
             ssub={shard_channels} multi={} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 \
             events=r cmd={} user={user} redir=-1 resp={} lib-name={library} lib-ver={version}",
            self.id,
            self.since.elapsed().as_secs(),
            activity.at.unwrap_or(self.since).elapsed().as_secs(),
            if flags.is_empty() { "N" } else { &flags },
            activity.db,
            activity.queued.map_or(-1, usize::cast_signed),
            activity
                .command
                .map_or("NULL".to_owned(), str::to_lowercase),
            2 + u8::from(activity.is_resp3),
        )
    }
}
