//! The results of an inspection.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::engine::seam::LONGEST_TOLD;
use crate::node::Node;
use crate::routing::Span;
use crate::snapshot::SpaceRange;
use crate::types::{FencingToken, HolderId, Key, Mode, OwnerId, Value, write_as_text};

/// A longer name is cut off.
pub(super) const LONGEST_NAME: usize = 1024;

/// A key or a range, with its name if a node knows that.
///
/// Prints the name, or else the [`Key`]. Control characters and bytes that are not UTF-8 are
/// escaped, so that no name can pass for a further line. A name that is cut off is followed by
/// `...` and the key in hexadecimal, so that two keys never look the same.
///
/// # Which names are known
///
/// - Numbers, and names of up to 15 bytes.
/// - Under [`Routing::Ranges`](crate::node::Routing::Ranges), the first 1,024 bytes of any name.
/// - The first 160 bytes of a name that a coordinator has locked on a node that [keeps
///   names](crate::node::NodeBuilder::key_names).
/// - Those of all keys that are locked on a node with
///   [`introspection`](crate::Builder::introspection).
///
/// A lock keeps its name through moves and failovers.
///
/// For deadlocks, a node remembers the names of the last 1,024 keys or more for which holders of
/// other locks have waited. For [blocked keys](BlockedKey), it remembers the last 16,384 or more
/// that were asked for with a minimum hold or a lock-delay.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyName {
    /// The key, as a node stores it.
    pub key: Key,
    /// The bytes of its name, which may be cut off: see [above](Self#which-names-are-known).
    /// `None` for a number, a range, and a key of which only the hash is known.
    pub name: Option<Vec<u8>>,
    /// Whether the name, or a bound of the range, is only the start of the real one.
    ///
    /// It may also be set for a name of exactly 160 or 1,024 bytes.
    pub is_cut: bool,
    /// The bounds, if it is a position or a range of a [`Space`](crate::Space).
    pub range: Option<SpaceRange>,
}

impl KeyName {
    /// Gives it a name that a node knows, which may be the start of a longer one.
    pub(super) fn set_name(&mut self, node: &Node, mut name: Vec<u8>) {
        self.is_cut = matches!(name.len(), LONGEST_TOLD | LONGEST_NAME)
            && node.key(name.as_slice()) != self.key;
        if self.is_cut
            && let Err(error) = str::from_utf8(&name)
            && error.error_len().is_none()
        {
            // The cut is inside a character.
            name.truncate(error.valid_up_to());
        }
        self.name = Some(name);
    }

    /// Whether the name starts with these bytes, as far as it is known. A number or a range counts
    /// as it prints.
    pub(super) fn starts_with(&self, prefix: &[u8]) -> bool {
        match &self.name {
            Some(name) => name.starts_with(prefix) || self.is_cut && prefix.starts_with(name),
            None => prefix.is_empty() || self.to_string().as_bytes().starts_with(prefix),
        }
    }

    fn write_known(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.range, &self.name) {
            (Some(range), _) => write!(f, "{range}"),
            (None, None) => write!(f, "{}", self.key),
            (None, Some(name)) => write_as_text(f, name),
        }
    }
}

impl fmt::Display for KeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_known(f)?;
        if self.is_cut {
            write!(f, "...{:#034x}", self.key.as_raw())?;
        }
        Ok(())
    }
}

/// A lock that is held or waited for, like a row of PostgreSQL's `pg_locks`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lock {
    /// Its key or range.
    pub key: KeyName,
    /// The mode in which it is held or wanted.
    pub mode: Mode,
    /// The number of [permits](crate::Acquire::permits) that it holds or wants; 0 in any other
    /// mode.
    pub permits: u32,
    /// The limit that a call has [set](crate::LockManager::set_limit) for the key of a permit that
    /// is held. It counts in place of the one in the mode.
    pub limit: Option<u32>,
    /// The [value](crate::Acquire::value) that it has, or will have.
    pub value: Option<Value>,
    /// Its owner.
    pub owner: OwnerId,
    /// The fencing token of the grant. `None` for a waiter.
    pub token: Option<FencingToken>,
    /// How long it lasts if it is not renewed. `None` for a waiter.
    pub remaining: Option<Duration>,
    /// For how long it has been held or waited for, if that is known.
    ///
    /// It is known for waiters and for a coordinator's locks. Other leases need
    /// [`introspection`](crate::Builder::introspection). After a move or a failover, a waiter's age
    /// begins again. That of a coordinator's lock goes on, as far as the system clocks agree.
    pub age: Option<Duration>,
    /// The id of its transaction or session, or of a coordinator's lease: pass it to
    /// [`end`](super::Inspector::end). A lock without one can be
    /// [revoked](crate::LockManager::revoke).
    ///
    /// A lease that was transferred has none. On a node that does not coordinate, sessions have
    /// one. So do transactions that wait, renew automatically, or were asked for their `id`.
    pub holder: Option<HolderId>,
    /// Whether that id is of a session.
    pub in_session: bool,
    /// Whether its transaction is prepared on this node, and so may be writing.
    pub is_prepared: bool,
    /// The [label](crate::node::NodeBuilder::label) of the node that has asked for it, if known.
    /// A coordinator's lock keeps it through moves and failovers.
    pub client: Option<String>,
    /// The label of the node that serves it.
    pub node: String,
    /// As in its [`RowId`].
    pub(super) number: u64,
}

impl Lock {
    /// Returns `true` if it is held, and `false` if it is waited for.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.token.is_some()
    }

    pub(super) fn row(&self) -> RowId {
        RowId {
            key: self.key.key,
            waits: self.remaining.is_none(),
            number: self.number,
        }
    }

    /// A blocked key has a row like a lock, so that it shares their pages.
    pub(super) fn as_blocked(&self) -> Option<BlockedKey> {
        let remaining = self.remaining.filter(|_| !self.is_held())?;
        Some(BlockedKey {
            key: self.key.clone(),
            remaining,
            node: self.node.clone(),
        })
    }
}

/// A key that is not granted for a while, although its lease is over: that lease had a
/// [minimum hold](crate::Acquire::min_hold) or a [lock-delay](crate::Acquire::lock_delay).
///
/// [`lift_delay`](crate::LockManager::lift_delay) frees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BlockedKey {
    /// The key.
    pub key: KeyName,
    /// For how long it stays blocked.
    pub remaining: Duration,
    /// The label of the node that serves it.
    pub node: String,
}

/// A waiter with those that are in its way, like PostgreSQL's `pg_blocking_pids`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Wait {
    /// The request that waits.
    pub waiter: Lock,
    /// The locks that exclude it, and the waiters right before it: up to 16. They are read a moment
    /// later, and those that have ended by then are left out.
    pub blockers: Vec<Lock>,
    /// Whether it has more blockers than are listed.
    pub has_more_blockers: bool,
    /// For how long its key stays [blocked](BlockedKey), if it is.
    pub blocked_for: Option<Duration>,
}

/// A key that has waiters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HotKey {
    /// The key or range.
    pub key: KeyName,
    /// The number of its waiters.
    pub waiters: u64,
    /// The longest time for which one of them has waited.
    pub longest_wait: Duration,
    /// The sum of these times.
    pub total_wait: Duration,
    /// The label of the node that serves it.
    pub node: String,
}

/// A deadlock that was ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deadlock {
    /// How long ago that was.
    pub age: Duration,
    /// Its first 64 owners, each with the key that it waited for. The first one was the victim.
    pub waits: Vec<(OwnerId, KeyName)>,
    /// The number of all its waits.
    pub length: u64,
    /// The label of the node on which the victim has waited.
    pub node: String,
    /// The origin of that node, and the number of deadlocks that it has had before.
    pub(super) identity: (u64, u64),
}

/// A list, with the shards that it leaves out.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<T> {
    /// The items. A page may be short, or even empty, and still have a next one.
    pub items: Vec<T>,
    /// The blocked keys of a page of [`locks`](super::Inspector::locks). They count towards its
    /// limit. They have no owner, so a query by owner or holder finds none.
    pub blocked: Vec<BlockedKey>,
    /// The start of the [next page](super::Query::after), or `None` if this is the last one.
    pub next: Option<Cursor>,
    /// The spans for which no node has answered in time, in their order. Any item there may be
    /// missing. Adjacent shards come as one span.
    pub unanswered: Vec<Span>,
    /// The members of a cluster that have those spans.
    pub silent_members: Vec<SilentMember>,
    /// The number of locks that could not be compared with the [prefix](super::Query::prefix),
    /// since their [names](KeyName#which-names-are-known) are unknown. Any of them may be
    /// missing.
    ///
    /// The first page has the number for the whole list, and later ones have 0. For a query by
    /// holder, it counts all locks of that owner. It is an estimate while locks come, go or move.
    pub unnamed: u64,
}

impl<T> Page<T> {
    /// Returns `true` if no item may be missing: all shards have answered, and no lock is
    /// [unnamed](Self::unnamed).
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.unanswered.is_empty() && self.unnamed == 0
    }
}

/// A member of a [`Cluster`](crate::node::cluster::Cluster) whose shards have not answered. It may
/// be dead. It is known only if another member has answered.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SilentMember {
    /// The address that it has announced.
    pub address: String,
    /// Its spans that have not answered, in their order.
    pub spans: Vec<Span>,
}

/// The state of a [`Member`](super::Member).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum MemberState {
    /// It has shards, and answers.
    Serving,
    /// It takes shards, and has none. It was not asked.
    Idle,
    /// It [takes no shard](crate::node::cluster::ClusterBuilder::routes_only). It was not asked.
    RoutesOnly,
    /// It is handing over its shards.
    Leaving,
    /// It is a member still, but its shards have not answered.
    Silent,
    /// Its session has ended: it has died, was cut off, or has left.
    Gone,
    /// The other members don't reach it at its address, or have yet to. So it takes no shard.
    Unreachable,
}

/// The state of a [`Shard`](super::Shard).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShardStatus {
    /// Its owner serves it.
    Served,
    /// It is on its way to another node, or is being split or merged.
    Moving,
    /// Its owner has yet to open it.
    Opening,
    /// Its owner is reading its locks from the journal of a member that has gone.
    Recovering,
    /// Its owner should serve it, but has not answered.
    Silent,
    /// Its owner has gone, and no member has taken it over yet.
    Orphaned,
    /// No member has had it yet.
    Vacant,
}

/// The result of [`end`](super::Inspector::end). It counts only what this call has found, so a
/// retry counts nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ended {
    /// The number of locks that it has freed. A range counts once for each of its shards.
    pub locks: u64,
    /// The number of waits that it has ended.
    pub waits: u64,
    /// Whether the transaction was prepared on one of the nodes that have answered.
    pub was_prepared: bool,
    /// Whether locks were left to it for that reason. [`force_end`](super::Inspector::force_end)
    /// leaves none.
    pub is_spared: bool,
    /// The spans that have not confirmed the end in time, in their order. Locks there may still be
    /// held: retry the call.
    pub unconfirmed: Vec<Span>,
    /// The members of a cluster that have those spans.
    pub silent_members: Vec<SilentMember>,
}

impl Ended {
    /// Returns `true` if all shards have confirmed the end, and none has spared the holder.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.unconfirmed.is_empty() && !self.is_spared
    }
}

/// Names a lock in a list, and gives lists their order. A lock that is held keeps it through moves
/// and failovers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct RowId {
    pub(super) key: Key,
    pub(super) waits: bool,
    /// The value of its token, the number of a waiter, or 0 for a blocked key.
    pub(super) number: u64,
}

/// The place in a list at which a page has ended.
///
/// It prints as 49 letters and digits, and parses from those. No node keeps anything for it, so it
/// never expires, and any node of the cluster can go on from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Cursor(pub(super) RowId);

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RowId { key, waits, number } = self.0;
        let kind = if waits { 'w' } else { 'h' };
        write!(f, "{:032x}{kind}{number:016x}", key.as_raw())
    }
}

impl FromStr for Cursor {
    type Err = ParseCursorError;

    fn from_str(text: &str) -> Result<Self, ParseCursorError> {
        let is_number = |digits: &str, length| {
            digits.len() == length && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
        };
        let (key, number) = text
            .split_once(['h', 'w'])
            .filter(|(key, number)| is_number(key, 32) && is_number(number, 16))
            .ok_or(ParseCursorError)?;
        Ok(Self(RowId {
            key: Key::from_raw(u128::from_str_radix(key, 16).map_err(|_| ParseCursorError)?),
            waits: text.contains('w'),
            number: u64::from_str_radix(number, 16).map_err(|_| ParseCursorError)?,
        }))
    }
}

/// The text is not that of a [`Cursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ParseCursorError;

impl fmt::Display for ParseCursorError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("this is no cursor: pass the text that an earlier page has given")
    }
}

impl std::error::Error for ParseCursorError {}
