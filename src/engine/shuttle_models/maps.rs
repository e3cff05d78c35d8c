//! The entries of a [`LockMap`] (`locks/map/entry.rs`).

use super::*;
use crate::{HashSeed, LockMap};

/// The last holder of a key without a value goes, while others come. All of them meet at one lock.
///
/// Has found: an entry goes although it has a pin.
#[test]
fn shuttle_an_idle_entry_goes_while_its_key_is_locked_again() {
    check(|| {
        let map = LockMap::<u64, u64>::with_seed(HashSeed::new(3));
        let first = map.read_owned(&KEY).wait();
        let token = first.token();
        let add = |map: LockMap<u64, u64>| {
            thread::spawn(move || {
                let mut count = map.blocking_write(&KEY);
                *count.get_or_insert(0) += 1;
                (count.token(), *count)
            })
        };
        let adders = [add(map.clone()), add(map.clone())];
        drop(first);
        let mut turns = adders.map(join);
        turns.sort_unstable();
        assert!(token < turns[0].0, "I2");
        assert_eq!(turns.map(|turn| turn.1), [Some(1), Some(2)], "I1");
    });
}

/// A waiter is dropped while the key passes to it. The writer behind it finds the value.
///
/// Has found: a waiter that gives up as it is granted the key stays a holder.
#[test]
fn shuttle_a_cancelled_waiter_leaves_the_value_and_no_entry() {
    check(|| {
        let (map, key) = (LockMap::with_seed(HashSeed::new(3)), Arc::new(KEY));
        let mut first = map.write_key(Arc::clone(&key)).wait();
        *first = Some(7);
        let mut leaver = Box::pin(map.write_owned(&key));
        assert!(poll(&mut leaver).is_none());
        let leaver = thread::spawn(|| drop(leaver));
        let last = map.write_owned(&key);
        let last = thread::spawn(|| assert_eq!(last.wait().take(), Some(7)));
        drop(first.downgrade());
        join(leaver);
        join(last);
        assert_eq!(Arc::strong_count(&key), 1, "I9");
    });
}
