//! Chooses the *master*: the node to which the clients of Sentinel and Redis Cluster are sent.
//!
//! When such a client hears of another master, it closes its connections, and loses the replies
//! that are on their way. So the master does not follow the leader while it has clients: it
//! forwards their commands. All nodes have to name the same one, since clients ask them in turn.
//!
//! Only a leader makes a [`MasterNaming`], and each node keeps the latest that it hears of. The
//! leader names itself if the master:
//!
//! - has no client that has used locks;
//! - has ended, or is no member any more;
//! - has been unable to serve for so long that it disconnects its clients;
//! - was asked to yield, and its clients have paused.
//!
//! No lock depends on any of this: every node takes every command.

use std::collections::HashMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Clients have paused if they have sent no command for this time.
const PAUSE: Duration = Duration::from_secs(1);
/// Of the time between two pings, only so much counts. If this node has hung or was cut off, its
/// clients have not paused: they wait for replies.
const MAX_STEP: Duration = Duration::from_millis(250);

/// Later namings are greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct MasterNaming {
    /// The Raft term of the leader that has made it.
    term: u64,
    serial: u64,
    pub(super) node: u64,
    /// An operator has asked for another master.
    pub(super) must_yield: bool,
}

/// What the clients of a node do with locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LockLoad {
    Nothing,
    Paused,
    Busy,
}

/// A part of a node's answer to a ping.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct MasterStanding {
    pub(super) naming: Option<MasterNaming>,
    pub(super) can_serve: bool,
    pub(super) load: LockLoad,
}

/// The last report of another node. It stays while that node is offline.
#[derive(Debug)]
struct ReportedStanding {
    standing: MasterStanding,
    /// When it has last been able to serve.
    served: Instant,
}

/// The commands with locks of this node's own clients, at the last ping.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Instant,
    commands: u64,
    /// For how long the node was able to serve, and has had none.
    idle: Duration,
}

/// What one node knows about the master.
#[derive(Debug, Default)]
pub(super) struct Masters {
    pub(super) naming: Option<MasterNaming>,
    reports: HashMap<u64, ReportedStanding>,
    sample: Option<Sample>,
}

impl Masters {
    pub(super) fn merge(&mut self, naming: Option<MasterNaming>) {
        self.naming = self.naming.max(naming);
    }

    pub(super) fn note(&mut self, node: u64, standing: MasterStanding) {
        self.merge(standing.naming);
        let served = match self.reports.get(&node) {
            Some(before) if !standing.can_serve => before.served,
            _ => Instant::now(),
        };
        self.reports
            .insert(node, ReportedStanding { standing, served });
    }

    /// The node's process has ended, and its clients' connections with it.
    pub(super) fn forget(&mut self, node: u64) {
        self.reports.remove(&node);
    }

    pub(super) fn can_serve(&self, node: u64) -> bool {
        let report = self.reports.get(&node);
        report.is_some_and(|report| report.standing.can_serve)
    }

    /// The load of this node, which has so many users of locks, and has had so many commands.
    pub(super) fn own_load(&mut self, users: u64, commands: u64, can_serve: bool) -> LockLoad {
        let at = Instant::now();
        let idle = match self.sample {
            Some(last) if can_serve && last.commands == commands => {
                last.idle + (at - last.at).min(MAX_STEP)
            }
            _ => Duration::ZERO,
        };
        self.sample = Some(Sample { at, commands, idle });
        if users == 0 {
            LockLoad::Nothing
        } else if idle > PAUSE {
            LockLoad::Paused
        } else {
            LockLoad::Busy
        }
    }

    /// Whether the node of that naming stays the master, although another one leads.
    pub(super) fn stays(&self, naming: MasterNaming, timeout: Duration) -> bool {
        let Some(report) = self.reports.get(&naming.node) else {
            return false;
        };
        let is_needed = match report.standing.load {
            LockLoad::Nothing => false,
            LockLoad::Paused => !naming.must_yield,
            LockLoad::Busy => true,
        };
        is_needed && report.served.elapsed() < timeout
    }

    /// Makes a naming as the leader of that Raft term. `None` if a later leader has made one.
    pub(super) fn name(&mut self, term: u64, node: u64, must_yield: bool) -> Option<MasterNaming> {
        let naming = MasterNaming {
            term,
            serial: self.naming.map_or(0, |last| last.serial + 1),
            node,
            must_yield,
        };
        self.merge(Some(naming));
        self.naming.filter(|latest| *latest == naming)
    }
}
