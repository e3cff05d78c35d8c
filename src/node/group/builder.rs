//! The options of a member.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::error::GroupError;
use super::start::{self, CheckedOptions};
use super::{Group, GroupHandle, recovery};
use crate::node::network::{Network, Pending, check_addresses};
use crate::node::{HandleOrigin, Node, NodeBuilder};
use crate::raft::Timeouts;

/// Each member has connections to each other one, and the leader sends each entry to all.
const MOST_PEERS: usize = 32;

/// The options of a member. See [`Group::builder`].
#[must_use = "a builder does nothing until `join` is called"]
#[derive(Debug)]
pub struct GroupBuilder {
    node: NodeBuilder,
    directory: PathBuf,
    address: String,
    peers: Vec<String>,
    timeouts: Timeouts,
    join_timeout: Duration,
    tokens_above: Option<u64>,
}

impl GroupBuilder {
    pub(super) fn new(node: NodeBuilder, directory: PathBuf, address: String) -> Self {
        Self {
            node,
            directory,
            address,
            peers: vec![],
            timeouts: Timeouts {
                elects_early: true,
                // No caller waits for a follower to apply an entry.
                notice: Duration::from_millis(20),
                ..Timeouts::default()
            },
            join_timeout: Duration::from_secs(60),
            tokens_above: None,
        }
    }
}

/// # Joining
impl GroupBuilder {
    /// Sets the addresses of the members, each as that member gives its own. The list may include
    /// this member. Default: none, for a member alone.
    ///
    /// A new group has exactly these members, so give all of them the same list. Later the group
    /// keeps its members in its log, and [`Admin`](super::Admin) changes them. The list then serves
    /// a member with an empty directory to find its group, and all to find members that have moved.
    pub fn peers(mut self, addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let addresses = addresses.into_iter().take(MOST_PEERS + 1);
        self.peers = addresses.map(|one| one.as_ref().to_owned()).collect();
        self
    }

    /// Starts the member, which listens with the security and the options of that network. The
    /// answer comes when the group has a leader, and this member has caught up.
    ///
    /// A member with an empty directory waits until it is [founded](Group::found) or
    /// [added](super::Admin::add). If its address is that of a member which has lost its disk, it
    /// replaces that one by itself.
    ///
    /// # Errors
    ///
    /// - [`GroupError::NotFounded`], [`GroupError::NoLeader`] or [`GroupError::Waiting`] after the
    ///   [timeout](Self::join_timeout), or at once if no other member can help.
    /// - [`GroupError::OtherGroup`], [`GroupError::Damaged`], [`GroupError::Storage`] or
    ///   [`GroupError::Failed`] for its directory.
    /// - [`GroupError::Network`] with the errors of [`Network::listen`], and
    ///   [`GroupError::BadOption`].
    ///
    /// The member has stopped then. It also stops if you drop the answer before it has come.
    pub fn join(self, network: &Network) -> Pending<Group, GroupError> {
        let begin = || {
            let bound = network.bind_socket(&self.address)?;
            bound.check_published()?;
            let (node, settings) = self.check(network, bound.address.clone())?;
            let listener = network.serve(&node, bound, settings.call_timeout())?;
            let threads = Arc::clone(listener.threads());
            Ok(
                threads.run_while_awaited(settings.crash.clone(), async move {
                    let shared = start::join(node.clone(), listener, settings).await?;
                    let mut node = node;
                    node.origin = HandleOrigin::Member;
                    Ok(Group(Arc::new(GroupHandle { shared, node })))
                }),
            )
        };
        begin().unwrap_or_else(Pending::failed)
    }
}

/// # Times
impl GroupBuilder {
    /// Sets how long [`join`](Self::join) waits for the other members. Default: a minute.
    /// `Duration::MAX` sets no limit. A member that is catching up waits on.
    pub fn join_timeout(mut self, timeout: Duration) -> Self {
        self.join_timeout = timeout;
        self
    }

    /// Sets the time without a heartbeat after which the others replace a leader, from 100 ms to 10
    /// minutes. Default: 900 ms. If its connections have ended too, they wait about half as long.
    ///
    /// A ninth of it is the interval of heartbeats. It grows by itself on slow links. Give all
    /// members the same. No value is unsafe.
    pub fn election_timeout(mut self, timeout: Duration) -> Self {
        self.timeouts.election = timeout;
        self
    }
}

/// # After the loss of a majority
impl GroupBuilder {
    /// Makes a new group of this member's directory, after a majority has lost its disks or was
    /// restored from backups. Call it in place of [`join`](Self::join), once, on one member.
    ///
    /// 1. Stop all members. Choose the one with the latest directory, and empty the others.
    /// 2. Recover that member, with its usual options. This ends all locks, and waits until no
    ///    holder can rely on one. So `longest_ttl` has to be the longest TTL that your programs
    ///    use, plus its lock-delay.
    /// 3. Start all members, and connect the clients anew.
    ///
    /// The tokens jump ahead by a hundredth of their range, which covers 10,000 lost changes of the
    /// leader. The former log is kept in the folder `log.old`.
    ///
    /// # Errors
    ///
    /// - [`GroupError::StillRunning`] if one of the peers is in a group.
    /// - [`GroupError::UnknownTokens`] if it needs [`tokens_above`](Self::tokens_above).
    /// - [`GroupError::OtherGroup`], [`GroupError::Storage`], [`GroupError::Network`] or
    ///   [`GroupError::BadOption`].
    ///
    /// The directory has its former log then.
    pub fn recover(self, network: &Network, longest_ttl: Duration) -> Pending<(), GroupError> {
        let begin = || {
            let (address, tokens_above) = (self.address.trim().to_owned(), self.tokens_above);
            let (node, settings) = self.check(network, address)?;
            let recovery = recovery::run(node, settings, longest_ttl, tokens_above);
            Ok(network.start_thread()?.run(recovery))
        };
        begin().unwrap_or_else(Pending::failed)
    }

    fn check(
        self,
        network: &Network,
        address: String,
    ) -> Result<(Node, CheckedOptions), GroupError> {
        let bad = |reason| Err(GroupError::BadOption { reason });
        if !Timeouts::RANGE.contains(&self.timeouts.election) {
            return bad("choose an `election_timeout` from 100 ms to 10 minutes");
        } else if self.peers.len() > MOST_PEERS {
            return bad("give 32 `peers` at most; three or five members are usual");
        } else if self.directory.as_os_str().is_empty() {
            return bad("the path of the directory is empty: name the member's own directory");
        }
        let peers = check_addresses(self.peers.iter().chain([&address]))?;
        let mut peers: Vec<_> = peers.iter().map(ToString::to_string).collect();
        peers.sort_unstable();
        peers.dedup();
        let node = self.node.label_or(&address).coordinating_by_default();
        let settings = CheckedOptions {
            network: network.clone(),
            directory: std::path::absolute(self.directory)?,
            address,
            peers,
            timeouts: self.timeouts,
            join_timeout: self.join_timeout,
            crash: CancellationToken::new(),
        };
        Ok((node.build()?, settings))
    }

    /// Makes [`recover`](Self::recover) continue above that token. Pass the highest one that any of
    /// your resources has seen.
    ///
    /// A directory that is empty or damaged needs this. So does a backup that is older than the
    /// last recovery, or than 10,000 changes of the leader.
    pub fn tokens_above(mut self, token: u64) -> Self {
        self.tokens_above = Some(token);
        self
    }
}
