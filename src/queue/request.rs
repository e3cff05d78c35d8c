//! What an acquisition asks for.

use std::time::Duration;

use crate::queue::{Rank, SessionCore, TransactionCore, Work};
use crate::sync::Arc;
use crate::table::{BY_TOKEN, Handle, Pin, has_room_for};
use crate::types::{Key, Mode};

/// The part of a request that a plain lease needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlainRequest {
    pub(crate) key: Key,
    pub(crate) owner: u64,
    pub(crate) ttl: Duration,
    /// The lowest token that will do; 0 for any.
    pub(crate) at_least: u64,
}

/// A lease that was granted, with everything that its guard needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Acquired {
    pub(crate) handle: Handle,
    pub(crate) token: u64,
    /// In ticks.
    pub(crate) deadline: u64,
}

/// What an acquisition asks of its lease besides key, mode and TTL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Terms {
    /// After an unclean end, no caller is granted the key for this time.
    pub(crate) lock_delay: Duration,
    /// No other owner is granted the key for this time, even if the lease is released before.
    pub(crate) min_hold: Duration,
    /// The manager renews the lease, for this time at most.
    pub(crate) max_hold: Option<Duration>,
}

/// What an acquisition waits for, besides the end of a lease, if it can wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum WaitPolicy {
    /// For a place within the limit on leases. Also for the manager's authority, unless another manager has
    /// that.
    #[default]
    ForAll,
    /// The same, also while another manager has the authority. For an acquisition that is a candidate in an
    /// election.
    Always,
    /// For the authority, as `ForAll`, but not for a place. For a caller that needs several keys together,
    /// and has some already: the leases that have the places may be its own, or wait for one of its keys.
    ForNoPlace,
    /// For nothing else: the acquisition fails at once.
    ForKey,
}

/// Everything that an acquisition asks for.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) plain: PlainRequest,
    pub(crate) mode: Mode,
    pub(crate) reentrant: bool,
    pub(crate) terms: Terms,
    pub(crate) session: Option<Arc<SessionCore>>,
    /// The token of the lease that this request upgrades.
    pub(crate) upgrade: Option<u64>,
    /// The entry of the guard that asks for the upgrade, or `BY_TOKEN`.
    pub(crate) entry: u64,
    /// The lease will have no guard: the caller keeps the token.
    pub(crate) unguarded: bool,
    /// The thread was panicking already when it asked.
    pub(crate) unwinding: bool,
    /// Keeps the key's name, if the manager wants it.
    pub(crate) name: Option<Pin>,
    /// What the acquisition waits for, besides the end of a lease.
    pub(crate) waits: WaitPolicy,
    /// The transaction that asks, if it is one.
    pub(crate) work: Option<Work>,
}

impl Request {
    #[inline]
    pub(crate) fn plain(plain: PlainRequest) -> Self {
        Self {
            plain,
            mode: Mode::Exclusive,
            reentrant: false,
            terms: Terms::default(),
            session: None,
            upgrade: None,
            entry: BY_TOKEN,
            unguarded: false,
            unwinding: std::thread::panicking(),
            name: None,
            waits: WaitPolicy::default(),
            work: None,
        }
    }

    #[inline]
    pub(crate) fn in_mode(plain: PlainRequest, mode: Mode) -> Self {
        Self {
            mode,
            ..Self::plain(plain)
        }
    }

    /// The shared part of the transaction that asks, if it has one.
    pub(crate) fn core(&self) -> Option<&Arc<TransactionCore>> {
        self.work.as_ref()?.core.as_ref()
    }

    pub(crate) fn rank(&self) -> Option<Rank> {
        Some((self.work.as_ref()?.age.given?, self.plain.owner))
    }

    pub(crate) fn is_in_space(&self) -> bool {
        self.work.as_ref().is_some_and(|work| work.is_in_space)
    }

    /// Whether the table can hold such a lease. All others are held by the key's queue.
    #[inline]
    pub(crate) fn fits_table(&self) -> bool {
        has_room_for(self.mode) && self.terms == Terms::default() && self.session.is_none()
    }
}
