//! How leases end.

/// How a lease ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Loss {
    /// Its deadline passed.
    Expired,
    /// It was revoked.
    Revoked,
    /// It was released: by its guard, or by its token.
    Released,
    /// Its session was closed, or its session's deadline passed.
    SessionOver,
    /// The manager had renewed it for its `max_hold`, and then its deadline passed.
    MaxHold,
    /// Every handle of the manager was dropped.
    Closed,
    /// It may not be lost at all. The table is so full that it has no capacity to watch it, or a
    /// watch by token gets no answer from its node. Ask the lease itself.
    Unwatched,
    /// Its shard has left this [`Node`](crate::Node). If the shard was exported, the lease goes on
    /// where it was imported, by its token.
    Moved,
    /// It was over before a [watch by token](crate::LockManager::lost) began. No record says how a
    /// lease has ended, since a free key takes no memory.
    Over,
}
