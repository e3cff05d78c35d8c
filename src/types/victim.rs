//! Which transaction gives way in a deadlock, or before there is one.

/// Which acquisition of a deadlock fails; see
/// [`Builder::deadlock_victim`](crate::Builder::deadlock_victim).
///
/// Under each rule, a transaction that was [restarted](crate::Transaction::restart) or given an
/// [age](crate::Transaction::with_age) gives way only if it is the youngest of the cycle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Victim {
    /// The one that has closed the cycle.
    #[default]
    Requester,
    /// That of the [transaction](crate::Transaction) that has begun last. An acquisition outside of
    /// a transaction has begun when it joined the queue.
    Youngest,
    /// That of the transaction with the fewest locks; of several, the youngest. An acquisition
    /// outside of a transaction has none.
    FewestLocks,
}

/// A rule that keeps transactions with an [age](crate::Transaction::with_age) from ever waiting in
/// a cycle, across any number of managers; see
/// [`Builder::deadlock_prevention`](crate::Builder::deadlock_prevention).
///
/// Both are from Rosenkrantz, Stearns and Lewis, "System Level Concurrency Control for Distributed
/// Database Systems", 1978. Under both the oldest transaction never gives way, so each one gets
/// through in the end.
///
/// That holds among transactions. In a cycle with an `acquire_all`, the oldest may fail too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Prevention {
    /// A transaction waits only for younger ones. Otherwise its lock fails at once with
    /// [`TooYoung`](crate::AcquireError::TooYoung). No transaction loses a lock that it has.
    WaitDie,
    /// A transaction waits only for older ones, and for [prepared](crate::Transaction::prepare)
    /// ones. Otherwise it *wounds* the younger one, which loses all its locks at once, and fails
    /// with [`Aborted`](crate::AcquireError::Aborted). So prepare a transaction before it writes.
    WoundWait,
}
