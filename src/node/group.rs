//! A cluster that needs no store: its members replicate their locks by Raft. Needs the feature
//! `group`.
//!
//! Each [`Group`] is one member: a [`Node`], a directory, and a port for clients and the other
//! members. The *leader* grants all locks. It returns a lease once a majority has synced it, so
//! three members serve while one is down, and five while two are. A member alone keeps its locks
//! and tokens through its own crash.
//!
//! The manual [sets up a group](crate::manual::group), and says
//! [how to operate it](crate::manual::group_operations).
//!
//! ```
//! use std::time::Duration;
//! use tenure::node::group::Group;
//! use tenure::node::network::{Network, Security};
//! use tenure::node::{Node, Routing};
//!
//! # let directory = tempfile::tempdir()?;
//! # let directory = directory.path();
//! Group::found(directory)?; // once, as you would create a database
//!
//! let network = Network::new(Security::secret("16 random bytes, or more")?);
//! let node = Node::builder("bank", Routing::Hashed { slots: 1024 });
//! let group = Group::builder(node, directory, "127.0.0.1:0"); // add `.peers(…)` for more members
//! let member = group.join(&network).wait()?; // or `.await`
//!
//! let lease = member.node().acquire("alice", 1, Duration::from_secs(30)).wait()?;
//! lease.release()?;
//! member.shutdown().wait()?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Costs
//!
//! Each member has all locks in memory. It has the threads of its listener, one for Raft, and one
//! for its files. All changes that come during one commit share the next one.
//!
//! The log is in SQLite, so a program that also links that needs the same version of
//! `libsqlite3-sys`. When the log has grown by 4 MiB and by twice the size of the locks, the leader
//! appends a snapshot, and all members delete the entries before it. Commits wait while it is made,
//! and go on while it is sent.

// The locks are those of a `LogReplica`, whose proposals are batches of `crate::raft`. So the heads
// of `log.rs` and `raft.rs` together say why a lease that was returned has no second holder.
//
// builder    the options of a member
// start      its start and its end
// recovery   a new log after a majority was lost
// admin      the operator's calls, and their client
// requests   their protocol, and the member's side of it
// service    the state that a member's tasks share, and its lead
// machine    applies the log to the replica
// entry      the batches of the log
// directory  opens the files, and has the marks of the founding
// reporter   logs and counts failures
// error      why a call has failed

mod admin;
mod builder;
mod directory;
mod entry;
mod error;
mod machine;
mod recovery;
mod reporter;
mod requests;
mod service;
mod start;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use self::admin::Admin;
pub use self::builder::GroupBuilder;
pub use self::error::GroupError;
use self::service::GroupService;
use super::network::{Listener, Pending};
use super::{Node, NodeBuilder};
pub use crate::raft::{MemberStatus, Role, Status};

/// One member of a group. Clones are handles to the same member.
///
/// Dropping the last handle is like a crash: the port closes at once, and the files a moment later.
/// No lock is lost by that. For a shorter pause, call [`shutdown`](Self::shutdown).
#[derive(Clone)]
pub struct Group(Arc<GroupHandle>);

/// Stops the member when it is dropped.
struct GroupHandle {
    shared: Arc<GroupService>,
    /// The member's node, as its user gets it.
    node: Node,
}

impl Drop for GroupHandle {
    fn drop(&mut self) {
        self.shared.listener.stop();
        self.shared.crash.cancel();
    }
}

/// # Joining, locking and stopping
impl Group {
    /// Lets the members of a new group begin. Call it once, on the directory of one member, as you
    /// would create a database. That member may be running already.
    ///
    /// It creates the directory, and an empty file `found` in it. You can do the same with `touch`.
    /// The members found their group once all of them run, and then delete that file.
    ///
    /// Members that have lost their disks look like new ones. If they founded a group by
    /// themselves, that would grant the locks and tokens of the old one again. So don't call this
    /// at each start, and after such a loss call [`recover`](GroupBuilder::recover).
    ///
    /// # Errors
    ///
    /// [`GroupError::AlreadyFounded`] if the directory is that of a member, and
    /// [`GroupError::Storage`].
    pub fn found(directory: impl AsRef<Path>) -> Result<(), GroupError> {
        directory::allow_founding(directory.as_ref())
    }

    /// Begins to configure a member. The node is built when the member joins, and
    /// [coordinates](NodeBuilder::coordinating).
    ///
    /// The directory is the member's own, on a local disk. It listens at the address, such as
    /// `10.0.0.7:7000` or `db-1:7000`, which the other members and the clients have to reach. That
    /// is also the default [label](NodeBuilder::label) of its node.
    pub fn builder(
        node: NodeBuilder,
        directory: impl Into<PathBuf>,
        address: impl Into<String>,
    ) -> GroupBuilder {
        GroupBuilder::new(node, directory.into(), address.into())
    }

    fn shared(&self) -> &Arc<GroupService> {
        &self.0.shared
    }

    /// The node, for all calls about locks. It takes any lock, whichever member leads.
    ///
    /// The group alone changes its shards: such calls of the node fail with
    /// [`Managed`](crate::node::ShardError::Managed).
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.0.node
    }

    /// Waits until the member has stopped. It stops by itself only if its disk fails. Then let the
    /// process exit, so that its supervisor starts it again.
    ///
    /// # Errors
    ///
    /// [`GroupError::Failed`] or [`GroupError::Storage`], unless it was shut down or dropped.
    pub fn stopped(&self) -> Pending<(), GroupError> {
        let shared = Arc::clone(self.shared());
        let threads = self.listener().threads();
        threads.run(async move { shared.end().await })
    }

    /// Stops the member, and frees its port and its directory. It stays a member of the group, and
    /// its locks stay held.
    ///
    /// First it withdraws the waits of its node, and delivers the releases of dropped guards, for
    /// two seconds at most. A leader then hands over, so that callers wait for no election.
    ///
    /// # Errors
    ///
    /// Those of [`stopped`](Self::stopped).
    pub fn shutdown(&self) -> Pending<(), GroupError> {
        self.shared().leave.cancel();
        let (member, stopped) = (self.clone(), self.stopped());
        // The handle keeps a drop from cutting the hand-over short.
        self.listener().threads().run(async move {
            let stopped = stopped.await;
            drop(member);
            stopped
        })
    }
}

/// # Health and members
impl Group {
    /// Says why the member is not ready: call it from a readiness check. Before you restart the
    /// next member, wait until it passes.
    ///
    /// It asks no other member. It waits while this one makes a snapshot, or takes the locks over.
    ///
    /// # Errors
    ///
    /// - [`GroupError::NoLeader`], [`GroupError::CatchingUp`] or [`GroupError::Waiting`].
    /// - [`GroupError::DiskFull`]. Its locks can still be renewed and released.
    /// - [`GroupError::Log`] with the errors of [`LogReplica::check`](super::LogReplica::check).
    /// - The reason for which it has [stopped](Self::stopped).
    pub fn check(&self) -> Result<(), GroupError> {
        self.shared().check()
    }

    /// The leader and the members, as this member sees them. It asks no other one.
    #[must_use]
    pub fn status(&self) -> Status {
        self.shared().status()
    }

    /// The calls that change the members of this group.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin::of(self.shared())
    }

    /// The address that it was given, with the chosen port in place of 0.
    #[must_use]
    pub fn address(&self) -> &str {
        self.listener().address()
    }

    /// The member's listener, for its addresses and its peers. Leave the choice of those to the
    /// group.
    #[must_use]
    pub fn listener(&self) -> &Listener {
        &self.shared().listener
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group")
            .field("name", &self.node().name())
            .field("address", &self.address())
            .finish_non_exhaustive()
    }
}
