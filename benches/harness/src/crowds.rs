//! The crowds, and the operation that is measured in each.
//!
//! Every member of a crowd has an owner and a transaction of its own. A space is divided into slots
//! of 16 positions: a member locks in the first half of its slot, and the operation in the second
//! half of a random slot.

use std::future::Future;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::task::{Context, Waker};

use tenure::Mode::{Exclusive, IntentionExclusive, IntentionShared};
use tenure::{LockManager, Space, Transaction};

use crate::nodes::TTL;

/// Does one more and undoes it, and says whether that succeeded. Takes a random number below the
/// size of the crowd.
pub type Operation<'m> = Box<dyn FnMut(u64) -> bool + Send + 'm>;

/// Fills a manager with a crowd of that size. The operation owns the crowd.
pub type Case = fn(&LockManager, u64) -> Operation<'_>;

/// The cases, with their names in rows.
pub const CASES: [(&str, Case); 8] = [
    ("a range beside ranges", |locks, size| {
        in_space(locks, size, Lock::Range, Lock::Range)
    }),
    ("a position beside ranges", |locks, size| {
        in_space(locks, size, Lock::Range, Lock::Position)
    }),
    ("a range beside positions", |locks, size| {
        in_space(locks, size, Lock::Position, Lock::Range)
    }),
    ("a range beside unrelated leases", range_beside_leases),
    (
        "a transaction behind the waiters of a key",
        |locks, size| waiters(locks, size, None),
    ),
    (
        "a transaction behind the waiters of a position",
        |locks, size| waiters(locks, size, Some(locks.space(SPACE))),
    ),
    ("IS to IX among sharers, by a new one", upgrade_of_new),
    ("IS to IX among sharers, by a random one", upgrade_of_any),
];

const SPACE: &str = "orders by time";

/// The key or position that all want.
const HOT: u64 = u64::MAX;

/// The owner of the operation, above those of the members.
const NEWCOMER: u64 = 1 << 32;

/// The positions of a slot that its member locks.
pub fn held(slot: u64) -> Range<u64> {
    16 * slot..16 * slot + 8
}

/// The other positions of that slot.
fn free(slot: u64) -> Range<u64> {
    16 * slot + 8..16 * (slot + 1)
}

/// A permutation of the numbers below `size`, so that slots are not filled in ascending order.
#[inline]
pub fn scattered(number: u64, size: u64) -> u64 {
    const PRIME: u64 = 2_654_435_761;
    number * PRIME % size
}

#[derive(Clone, Copy)]
enum Lock {
    Range,
    /// The first one of the range.
    Position,
}

impl Lock {
    /// A new transaction with this lock.
    fn take<'m>(
        self,
        locks: &'m LockManager,
        space: &Space,
        owner: u64,
        range: Range<u64>,
    ) -> Transaction<'m> {
        let mut transaction = locks.transaction(owner, TTL);
        let granted = match self {
            Self::Range => transaction.lock_range(space, range, Exclusive).wait(),
            Self::Position => transaction.lock_at(space, range.start, Exclusive).wait(),
        };
        granted.expect("free positions");
        transaction
    }
}

/// Many transactions or leases.
struct Crowd<T>(Vec<T>);

impl<T> Crowd<T> {
    /// Makes members with the numbers below `size`.
    fn new(size: u64, member: impl Fn(u64) -> T) -> Self {
        Self((0..size).map(member).collect())
    }

    fn member(&mut self, number: u64) -> &mut T {
        &mut self.0[number as usize]
    }
}

/// Ends the newest member first, so that no waiter gets a lock on the way.
impl<T> Drop for Crowd<T> {
    fn drop(&mut self) {
        while self.0.pop().is_some() {}
    }
}

/// Keeps `crowd` for as long as the operation.
fn beside<'m>(
    crowd: impl Send + 'm,
    mut operation: impl FnMut(u64) -> bool + Send + 'm,
) -> Operation<'m> {
    Box::new(move |slot| {
        let _kept = &crowd;
        operation(slot)
    })
}

fn in_space(locks: &LockManager, size: u64, theirs: Lock, new: Lock) -> Operation<'_> {
    let space = locks.space(SPACE);
    let member = |owner| theirs.take(locks, &space, owner, held(scattered(owner, size)));
    beside(Crowd::new(size, member), move |slot| {
        new.take(locks, &space, NEWCOMER, free(slot))
            .commit()
            .is_ok()
    })
}

fn range_beside_leases(locks: &LockManager, size: u64) -> Operation<'_> {
    let space = locks.space(SPACE);
    let member = |owner| locks.try_acquire(owner, owner, TTL).expect("a free key");
    beside(Crowd::new(size, member), move |slot| {
        Lock::Range
            .take(locks, &space, NEWCOMER, free(slot))
            .commit()
            .is_ok()
    })
}

/// Transactions that hold a key of their own and wait for [`HOT`], which is a position if there is
/// a space.
fn waiters(locks: &LockManager, size: u64, space: Option<Space>) -> Operation<'_> {
    let task = move |owner: u64| {
        let space = space.clone();
        async move {
            let mut transaction = locks.transaction(owner, TTL);
            transaction.try_lock(owner, Exclusive).expect("a free key");
            let granted = match &space {
                Some(space) => transaction.lock_at(space, HOT, Exclusive).await,
                None => transaction.lock(HOT, Exclusive).await,
            };
            granted.expect("no deadlock");
            std::future::pending::<()>().await;
        }
    };
    let start = |owner| {
        let mut task = Box::pin(task(owner));
        assert!(is_pending(task.as_mut()));
        task
    };
    // The first member gets the lock.
    let crowd = Crowd::new(size + 1, start);
    beside(crowd, move |_| is_pending(pin!(task(NEWCOMER))))
}

fn is_pending(task: Pin<&mut impl Future>) -> bool {
    task.poll(&mut Context::from_waker(Waker::noop()))
        .is_pending()
}

fn sharer(locks: &LockManager, owner: u64) -> Transaction<'_> {
    let mut transaction = locks.transaction(owner, TTL);
    let granted = transaction.lock(HOT, IntentionShared).wait();
    granted.expect("intentions are compatible");
    transaction
}

/// A transaction takes IS, then IX, and commits.
fn upgrade_of_new(locks: &LockManager, size: u64) -> Operation<'_> {
    let crowd = Crowd::new(size, |owner| sharer(locks, owner));
    beside(crowd, move |_| {
        let mut transaction = sharer(locks, NEWCOMER);
        transaction.lock(HOT, IntentionExclusive).wait().is_ok() && transaction.commit().is_ok()
    })
}

/// A member takes IX, and rolls back to IS. In the large crowd its own memory is not in the cache.
fn upgrade_of_any(locks: &LockManager, size: u64) -> Operation<'_> {
    let mut crowd = Crowd::new(size, |owner| sharer(locks, owner));
    Box::new(move |member| {
        let transaction = crowd.member(member);
        let before = transaction.savepoint();
        let granted = transaction.lock(HOT, IntentionExclusive).wait();
        transaction.rollback_to(before);
        granted.is_ok()
    })
}
