//! The heap of a `Locks` and of a `LockMap`.

use tenure::{LockMap, Locks};
use tenure_test_support::process::in_own_process;
use tenure_test_support::task::Task;

use crate::memory::HEAP;

const EMPTY: usize = 8_000;
/// After a few locks on one thread.
const IN_USE: usize = 14_000;

#[track_caller]
fn assert_within(before: usize, most: usize) {
    let bytes = HEAP.allocated().saturating_sub(before);
    assert!(bytes <= most, "{bytes} bytes");
}

#[test]
fn a_table_of_few_locks_is_small() {
    in_own_process("small_tables::a_table_of_few_locks_is_small", || {
        let before = HEAP.allocated();
        let locks = Locks::<u64>::with_seed(tenure::HashSeed::new(1));
        assert_within(before, EMPTY);
        for key in 0..1_000 {
            drop(locks.write_owned(&key).wait());
        }
        drop(locks.read_all(&[1, 2, 3]).wait());
        assert_eq!(locks.usage(&1).holders, 0);
        assert_within(before, IN_USE);
    });
}

/// I9. Each stripe keeps the room for a few keys.
#[test]
fn a_table_gives_back_the_memory_of_its_locks() {
    let name = "small_tables::a_table_gives_back_the_memory_of_its_locks";
    in_own_process(name, || {
        let before = HEAP.allocated();
        let locks = Locks::<u64>::new();
        let in_use = |key| (locks.blocking_write(&key), Task::pending(locks.read(&key)));
        drop((0..20_000).map(in_use).collect::<Vec<_>>());
        assert_within(before, 64_000);
    });
}

#[test]
fn a_map_of_few_values_is_small() {
    in_own_process("small_tables::a_map_of_few_values_is_small", || {
        let before = HEAP.allocated();
        let map = LockMap::<u64, u64>::new();
        assert_within(before, EMPTY);
        for key in 0..5 {
            *map.blocking_write(&key) = Some(key);
        }
        assert_within(before, IN_USE);
    });
}

/// I9. Each stripe keeps the room for a few keys.
#[test]
fn a_map_gives_back_the_memory_of_its_values() {
    let name = "small_tables::a_map_gives_back_the_memory_of_its_values";
    in_own_process(name, || {
        let before = HEAP.allocated();
        let map: LockMap<u64, u64> = (0..20_000).map(|key| (key, key)).collect();
        for key in 0..20_000 {
            assert_eq!(map.blocking_write(&key).take(), Some(key));
        }
        assert_within(before, 64_000);
        for key in 0..10_000 {
            let _held = map.blocking_write(&key);
            drop(Task::pending(map.read(&key)));
        }
        assert_within(before, 64_000);
    });
}
