//! Which transaction gives way in a deadlock, or before there is one.

/// Which acquisition of a deadlock fails; see
/// [`Builder::deadlock_victim`](crate::Builder::deadlock_victim).
///
/// Under each rule, a transaction that was [restarted](crate::Transaction::restart) or given an
/// [age](crate::Transaction::with_age) gives way only if it is the youngest of the cycle. Under the
/// default rule, a manager without a node counts the age of a restarted one from its first restart.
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
///
/// Use `WaitDie` if a transaction must never lose a lock that it has. Use `WoundWait` if conflicts
/// are frequent, and you can prepare before you write.
///
/// If you run a transaction as one part on each manager, give all parts and all retries the same
/// owner and age, and restart all parts together. A wait renews only the part that waits, so keep
/// the others alive by `auto_renew` or by their handles.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use tenure::{AcquireError, LockManager, Mode, Prevention};
///
/// let locks = LockManager::builder().deadlock_prevention(Prevention::WaitDie).build()?;
/// let ttl = Duration::from_secs(10);
/// let mut old = locks.transaction(1, ttl).with_age(1_000);
/// let mut young = locks.transaction(2, ttl).with_age(2_000);
/// old.lock("alice", Mode::Exclusive).wait()?;
/// let refused = young.lock("alice", Mode::Exclusive).wait();
/// assert!(matches!(refused, Err(AcquireError::TooYoung { .. })));
/// young.restart();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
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
