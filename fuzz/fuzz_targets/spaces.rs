//! Checks of restored positions and ranges, for the targets `checkpoint` and `export`.

use std::ops::Bound;
use std::time::Duration;

use tenure::{
    AcquireError, FencingToken, Key, KeySnapshot, LockManager, Mode, Transaction, TransactionError,
};

fn ttl(locks: &LockManager) -> Duration {
    locks.tick().max(Duration::from_millis(1))
}

fn of_spaces(locks: &LockManager) -> Vec<KeySnapshot> {
    let mut all = locks.snapshot();
    all.retain(|snapshot| snapshot.range.is_some());
    all
}

/// Has a transaction resume each lock. Returns their keys, and the transactions.
pub(crate) fn resume_each(locks: &LockManager) -> (Vec<Key>, Vec<Transaction<'_>>) {
    let (all, mut transactions) = (of_spaces(locks), vec![]);
    for (key, holder) in all
        .iter()
        .flat_map(|snapshot| snapshot.holders.iter().map(|holder| (snapshot.key, holder)))
    {
        let mut transaction = locks.transaction(holder.owner, ttl(locks));
        match transaction.resume([(key, holder.token)]) {
            Ok(()) => assert_eq!(transaction.token(key), Some(holder.token)),
            // It was transferred, or a part of it has ended.
            Err(TransactionError::Lost { .. }) => assert!(transaction.is_empty()),
            Err(error) => panic!("{error:?}"),
        }
        transactions.push(transaction);
    }
    (
        all.iter().map(|snapshot| snapshot.key).collect(),
        transactions,
    )
}

/// Releases all locks of spaces. A new lock on the same bounds then has a token above `highest`
/// (I2).
pub(crate) fn replace_each(locks: &LockManager, highest: Option<FencingToken>) {
    let all = of_spaces(locks);
    for (key, holder) in all
        .iter()
        .flat_map(|snapshot| snapshot.holders.iter().map(|holder| (snapshot.key, holder)))
    {
        assert_eq!(locks.release(key, holder.token), Ok(()));
    }
    for range in all.into_iter().filter_map(|snapshot| snapshot.range) {
        let (space, end) = (
            locks.space(range.space),
            range.end.map_or(Bound::Unbounded, Bound::Excluded),
        );
        let mut transaction = locks.transaction(1, ttl(locks));
        match transaction.try_lock_byte_range(
            &space,
            (Bound::Included(range.start), end),
            Mode::Exclusive,
        ) {
            Ok(token) => assert!(Some(token) > highest, "I2"),
            Err(error) => assert!(!matches!(error, AcquireError::Held { .. }), "{error:?}"),
        }
    }
}
