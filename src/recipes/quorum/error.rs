//! The errors of a quorum.

use std::fmt;

use super::NodeError;
use super::round::Answers;

/// Why a majority has not granted or renewed a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum QuorumError {
    /// Another client has the lock, concurrent clients have split the vote, or some nodes need a
    /// moment.
    Held {
        /// How many nodes had to grant it.
        majority: usize,
    },
    /// Too few nodes are available.
    Unavailable {
        /// How many have to.
        majority: usize,
        /// The answer of one of them.
        reason: String,
    },
    /// The nodes took so long that the lock had already expired.
    TooSlow,
    /// The lock is over: another client may have had it since.
    Lost,
    /// The lock was not granted within the caller's timeout.
    TimedOut,
}

impl QuorumError {
    /// Why an acquisition with these answers has failed.
    pub(super) fn of<T>(answers: &Answers<T>, majority: usize) -> Self {
        if answers.len() - failures(answers).count() >= majority {
            Self::Held { majority }
        } else {
            Self::unavailable(answers, majority)
        }
    }

    pub(super) fn unavailable<T>(answers: &Answers<T>, majority: usize) -> Self {
        let otherwise = if answers.is_empty() {
            "the quorum has no nodes"
        } else {
            "a node can't do it yet"
        };
        let reason = failures(answers).next().unwrap_or(otherwise).to_owned();
        Self::Unavailable { majority, reason }
    }
}

/// The reasons of the nodes that have failed.
pub(super) fn failures<T>(answers: &Answers<T>) -> impl Iterator<Item = &str> {
    answers.iter().filter_map(|answer| match answer {
        Some(Err(NodeError::Failed(reason))) => Some(reason.as_str()),
        _ => None,
    })
}

impl fmt::Display for QuorumError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Held { majority } => write!(
                f,
                "another client has the lock on some of the {majority} nodes that have to grant it: try again after a \
                 random pause"
            ),
            Self::Unavailable { majority, reason } => write!(
                f,
                "fewer than the {majority} nodes that the lock needs are available: {reason}"
            ),
            Self::Lost => f.write_str(
                "the lock is over: stop writing under its token, and acquire it again",
            ),
            Self::TimedOut => f.write_str(
                "the lock was not granted in time: ask again, or wait for longer",
            ),
            Self::TooSlow => f.write_str(
                "the nodes answered after the lock had expired: ask for a longer TTL, or shorten the clients' timeouts",
            ),
        }
    }
}

impl std::error::Error for QuorumError {}
