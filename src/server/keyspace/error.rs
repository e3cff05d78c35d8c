//! Why the keyspace refuses an operation.

use crate::server::refusals::{Refusals, RefusingLimit};

/// The name's value is of another type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrongType;

impl WrongType {
    pub(crate) const REPLY: &str =
        "WRONGTYPE Operation against a key holding the wrong kind of value";
}

/// Why a lock was not granted. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockError {
    /// Another client has it, or waits for it.
    Held,
    /// A client may hold it by a grant that the log lacks.
    Recovering,
    /// The destination of an item is not a list.
    WrongType,
    Memory,
    TooManyHolders,
    /// One command would write more than a batch may have.
    TooLarge,
    Disk,
    Waiters,
    Tokens,
    /// A client has asked for tokens far above the present ones.
    RaiseTooFar,
}

impl LockError {
    /// The errors that say nothing about the lock's holder.
    pub(crate) const REFUSALS: [Self; 6] = [
        Self::Recovering,
        Self::Memory,
        Self::TooManyHolders,
        Self::TooLarge,
        Self::Disk,
        Self::Tokens,
    ];

    /// Counts and logs the error, if it comes from a limit.
    pub(crate) fn report(self, refusals: &Refusals) -> Self {
        let limit = match self {
            Self::Memory => RefusingLimit::Memory,
            Self::TooManyHolders => RefusingLimit::Collection,
            Self::TooLarge => RefusingLimit::Request,
            Self::Disk => RefusingLimit::Disk,
            Self::Waiters => RefusingLimit::Waiting,
            _ => return self,
        };
        refusals.add(limit, self.reply());
        self
    }

    /// The error reply. Its first word shows whether a retry can help.
    pub(crate) fn reply(self) -> &'static str {
        match self {
            Self::Held => "TRYAGAIN the lock is held",
            Self::Recovering => {
                "LOADING recovering from a crash: a client may still hold this lock"
            }
            Self::WrongType => WrongType::REPLY,
            Self::Memory => {
                "OOM the locks have reached the memory limit: release some, or raise max-memory"
            }
            Self::Disk => "MISCONF the disk is nearly full, so no new lock is granted: make room",
            Self::TooManyHolders => {
                "OOM the holders or elements of this name take too much memory: use several names"
            }
            Self::TooLarge => "OOM the command changes too much: split it",
            Self::Waiters => "OOM too many waiting clients: raise max-waiting",
            Self::Tokens => "ERR the fencing tokens are used up",
            Self::RaiseTooFar => {
                "ERR the token is more than 2^48 above those of this server: check where it comes from"
            }
        }
    }
}
