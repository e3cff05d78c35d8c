//! Why a call of a group has failed.

use std::error::Error;
use std::sync::Arc;
use std::{fmt, io};

use crate::BuildError;
use crate::node::LogError;
use crate::node::network::NetworkError;

pub(super) const NOT_FOUNDED: &str = "the directory is empty, and no peer is in a group. If the group is new, found it \
    once: put an empty file `found` into one member's directory, as `tenure group found` and `Group::found` do. \
    Otherwise check the path. If all disks are lost, recover the group";

/// Why a member could not start, is not ready, or has stopped, or why a change was not made. Its
/// text says what to do.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum GroupError {
    /// An option is invalid.
    BadOption {
        /// Which one, and what it has to be.
        reason: &'static str,
    },
    /// The member could not listen, or no member could be reached.
    Network(NetworkError),
    /// The directory can't be read or written, or another program uses it.
    Storage(Arc<io::Error>),
    /// A file in the directory is damaged or missing.
    #[non_exhaustive]
    Damaged {
        /// Which files, and where.
        faults: String,
    },
    /// The directory is that of a group with another name.
    #[non_exhaustive]
    OtherGroup {
        /// That name.
        name: String,
    },
    /// No member has a log, and [`Group::found`](super::Group::found) was not called.
    NotFounded,
    /// The directory is that of a member, so no group is founded there.
    AlreadyFounded,
    /// The member takes no part in its group. It has yet to be added, was removed, or has a copy of
    /// its directory. Or it is new, and not all of its peers run.
    #[non_exhaustive]
    Waiting {
        /// Which of these, and what to do.
        reason: String,
    },
    /// No leader serves, as far as this member can tell.
    #[non_exhaustive]
    NoLeader {
        /// The last failure of a call to another member.
        cause: Option<String>,
    },
    /// The member lacks entries, or has no vote yet.
    CatchingUp,
    /// The disk of this member is nearly full, or those of a majority are.
    DiskFull,
    /// The member's replica of the locks can't do its work.
    Log(LogError),
    /// The leader has not made a change of the members, or not all of it.
    #[non_exhaustive]
    NotChanged {
        /// Why, and what to do.
        reason: String,
    },
    /// A recovery has found a peer that is in a group.
    #[non_exhaustive]
    StillRunning {
        /// Its address.
        address: String,
    },
    /// The directory does not show the last tokens, so a recovery needs
    /// [`tokens_above`](super::GroupBuilder::tokens_above).
    UnknownTokens,
    /// The member has stopped, since it can't write or apply its log.
    #[non_exhaustive]
    Failed {
        /// The error of that.
        reason: String,
    },
    /// The member was shut down or dropped.
    Stopped,
}

impl From<NetworkError> for GroupError {
    fn from(error: NetworkError) -> Self {
        match error {
            NetworkError::Stopped => Self::Stopped,
            error => Self::Network(error),
        }
    }
}

impl From<BuildError> for GroupError {
    fn from(error: BuildError) -> Self {
        NetworkError::Build(Arc::new(error)).into()
    }
}

impl From<io::Error> for GroupError {
    fn from(error: io::Error) -> Self {
        Self::Storage(Arc::new(error))
    }
}

impl fmt::Display for GroupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BadOption { reason } => f.write_str(reason),
            Self::Network(error) => error.fmt(f),
            Self::Storage(error) => write!(f, "the member's directory can't be used: {error}"),
            Self::Damaged { faults } => write!(
                f,
                "the member's directory is damaged ({faults}): start it with an empty one, and the \
                 others refill it. Without a majority of others, recover the group"
            ),
            Self::OtherGroup { name } => write!(
                f,
                "the directory is of the group {name:?}: give that name, or an empty directory"
            ),
            Self::NotFounded => f.write_str(NOT_FOUNDED),
            Self::AlreadyFounded => f.write_str(
                "the directory is that of a member, so its group is founded: just start the member",
            ),
            Self::Waiting { reason } | Self::NotChanged { reason } => f.write_str(reason),
            Self::NoLeader { cause } => {
                f.write_str(
                    "no leader serves: a majority of the members has to run, be connected and have \
                     room on its disks",
                )?;
                cause.iter().try_for_each(|cause| write!(f, " ({cause})"))
            }
            Self::CatchingUp => f.write_str("the member is catching up: wait for it"),
            Self::DiskFull => f.write_str(
                "the disk of this member or of a majority is nearly full: make room, or replace \
                 that member",
            ),
            Self::Log(error) => error.fmt(f),
            Self::StillRunning { address } => write!(
                f,
                "{address} is in a group: stop all members before a recovery, and empty the \
                 directories of the others"
            ),
            Self::UnknownTokens => f.write_str(
                "the directory does not show the last tokens: recover another member, or pass the \
                 highest token that any resource has seen to `tokens_above`",
            ),
            Self::Failed { reason } => write!(
                f,
                "the member has stopped: check its disk and its options, and start it again: \
                 {reason}"
            ),
            Self::Stopped => f.write_str("the member has stopped: start it again"),
        }
    }
}

impl Error for GroupError {}
