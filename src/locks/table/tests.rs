use std::pin::pin;
use std::task::Waker;

use super::*;
use crate::Locks;
use crate::types::{Timestamp, Token};

/// I9: a queue or a lane that stayed would keep the cell of its mark.
#[test]
fn a_key_that_was_busy_leaves_no_entry() {
    let locks = Locks::<u64>::new();
    let mut context = Context::from_waker(Waker::noop());
    for key in 0..2_000 {
        let first = locks.blocking_write(&key).downgrade();
        let readers: Vec<_> = (0..key % 40).map(|_| locks.blocking_read(&key)).collect();
        let writer = pin!(locks.write(&key));
        assert!(key % 3 == 0 || writer.poll(&mut context).is_pending());
        drop((first, readers));
    }
    let cells = locks.shared.table.engine.cells();
    assert!(locks.is_empty() && cells < 100, "{cells} cells");
}

/// Rule H: no state of a cell may come back after a round of lives.
#[test]
fn the_last_lives_of_a_cell_change_the_deadline_of_later_locks() {
    let table = &Shared::new(HashSeed::new(1), Token::NONE).table;
    let key = table.key::<u64>(&1_u64);
    let deadline = || {
        let held = table.try_lock(key, Access::Write).expect("it is free");
        let seen = table
            .engine
            .leases()
            .live(key, Timestamp::ZERO)
            .expect("it is held");
        table.unlock(key, held);
        seen.contents.deadline
    };
    let first = deadline();
    assert_eq!(deadline(), first);
    let in_last_life = Handle {
        location: 1,
        state: u64::MAX,
    };
    table.held_in_table(in_last_life, Token(1));
    assert!(deadline() > first);
}

#[test]
fn a_thread_that_finds_the_table_full_still_times_out() {
    assert!(block(Duration::from_millis(1), retry_when_full).is_none());
}

#[test]
fn a_thread_keeps_nothing_of_a_table_that_it_drops() {
    let locks = Locks::<u64>::new();
    let engine = Arc::clone(&locks.shared.table.engine);
    let before = Arc::weak_count(&engine);
    drop(locks.blocking_write(&1));
    drop(locks);
    assert_eq!(Arc::weak_count(&engine), before);
}
