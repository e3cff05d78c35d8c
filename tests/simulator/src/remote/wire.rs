//! The requests of remote callers, and the replies of nodes. The checker sees nothing else.

use std::ops::Range;

use tenure::{
    AcquireError, DurableError, FencingToken, Mode, ReleaseError, Remedy, RenewError, SessionError,
    TransactionError, node::NotServed,
};

/// A moment of the run. All clocks go at the same rate, and show different times.
pub(super) type Tick = u64;

/// The least parts of the key space. A shard is a range of them.
pub(super) const POSITIONS: usize = 4;

/// The subject of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    /// The key at that position.
    Row(usize),
    /// The range of an index from one position up to another. If these are equal, the caller has
    /// written the range backwards.
    Range(usize, usize),
}

impl Target {
    /// Its accounts in the bank. Each position has one for its row, and one in the index.
    pub(super) fn accounts(self) -> Range<usize> {
        match self {
            Self::Row(position) => position..position + 1,
            Self::Range(first, end) => POSITIONS + first..POSITIONS + end,
        }
    }

    pub(super) fn of_account(account: usize) -> Self {
        match account.checked_sub(POSITIONS) {
            Some(position) => Self::Range(position, position + 1),
            None => Self::Row(account),
        }
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self.accounts().any(|own| other.accounts().contains(&own))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Transaction,
    Session,
    /// One lease by its token.
    Lease,
}

/// One attempt of a caller. No two have the same owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) kind: Kind,
    pub(super) owner: u64,
    pub(super) age: u64,
    pub(super) renews_itself: bool,
}

/// A request for a lock.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Lock {
    pub(super) target: Target,
    pub(super) mode: Mode,
    pub(super) step: u64,
    pub(super) waits: bool,
    /// The token under which the transaction holds the target already.
    pub(super) upgrades: Option<FencingToken>,
    /// The node replies only when the lock is durable.
    pub(super) is_durable: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Call {
    Lock(Lock),
    /// Keeps the holder alive. The reply is for that lock, if it names a token.
    Heartbeat(Target, Option<FencingToken>),
    Prepare(Target, Vec<FencingToken>),
    /// Takes a request back, at one of its positions.
    Rollback(Lock, usize),
    Release(Target, FencingToken),
    /// Commits at a position, with the locks there.
    Commit(usize, Vec<(Target, FencingToken)>),
    /// Aborts a transaction at a position, or closes a session.
    Abort(usize),
    Holders(Target),
}

/// One copy of a request. Its retries have the same number.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) number: u64,
    pub(super) holder: Holder,
    pub(super) call: Call,
    /// The network or the node drops it then, and so cancels its wait.
    pub(super) expires: Tick,
}

#[derive(Clone, Debug)]
pub(super) struct Reply {
    pub(super) number: u64,
    pub(super) node: usize,
    /// When the node began the call.
    pub(super) began: Tick,
    /// When it sent this reply.
    pub(super) sent: Tick,
    pub(super) answer: Answer,
    /// The lock that the answer calls lost, if its error has a key.
    pub(super) named: Option<Target>,
}

#[derive(Clone, Debug)]
pub(super) enum Answer {
    /// With the time until which the lock is durable, if the caller has asked for that.
    Granted(FencingToken, Option<Tick>),
    /// A heartbeat or `prepare` has succeeded. The time is as for a grant.
    InForce(Option<Tick>),
    /// A rollback, release or end is durable. A commit may report an error all the same.
    Ended(Option<Error>),
    Holders(Vec<Listed>),
    /// The error of a node that has served the locks throughout, and has confirmed its lead since.
    Refused(Error),

    /// The node does not serve the locks, or could not confirm that.
    Unconfirmed,
}

/// A lock in the answer to a query.
#[derive(Clone, Copy, Debug)]
pub(super) struct Listed {
    pub(super) owner: u64,
    pub(super) token: FencingToken,
    pub(super) mode: Mode,
}

macro_rules! errors {
    ($($variant:ident($error:ty)),*) => {
        /// An error of the library, as it is.
        #[derive(Clone, Debug)]
        pub(super) enum Error {
            $($variant($error)),*
        }

        impl Error {
            pub(super) fn remedy(&self) -> Remedy {
                match self {
                    $(Self::$variant(error) => error.remedy()),*
                }
            }
        }

        $(impl From<$error> for Error {
            fn from(error: $error) -> Self {
                Self::$variant(error)
            }
        })*
    };
}

errors!(
    Acquire(AcquireError),
    Durable(DurableError),
    Query(NotServed),
    Release(ReleaseError),
    Renew(RenewError),
    Session(SessionError),
    Transaction(TransactionError)
);
