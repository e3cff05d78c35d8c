//! Tokens of a program that starts again, with default settings. In real time.

use tenure::recipes::Quorum;
use tenure::reservation::Memory;
use tenure::{
    Fenced, FencingToken, HashSeed, LockManager, LockMap, Locks, ManualClock, ReleaseError,
};
use tenure_test_support::setup::HOUR;

/// The last token of a key that has been busy.
fn busy(locks: &LockManager) -> FencingToken {
    for _ in 0..1_000 {
        drop(locks.try_acquire("a", 1, HOUR).expect("free"));
    }
    locks.try_acquire("a", 1, HOUR).expect("free").detach()
}

/// I2, I6.
#[test]
fn a_holder_from_before_a_restart_can_neither_write_nor_end_the_new_lease() {
    let resource = Fenced::new(0);
    let old = LockManager::new()
        .try_acquire("a", 1, HOUR)
        .expect("free")
        .detach();
    let locks = LockManager::new();
    let new = locks.try_acquire("a", 2, HOUR).expect("free");
    resource
        .write(new.token(), |value| *value = 2)
        .expect("the newest");
    assert!(resource.write(old, |value| *value = 1).is_err());
    assert_eq!(
        locks.release("a", old),
        Err(ReleaseError::Expired { token: old })
    );
    assert!(new.is_live());
}

/// I2.
#[test]
fn tokens_rise_when_a_reservation_is_added_lost_or_removed() {
    let reserving = || LockManager::builder().reservation(Memory::new()).build();
    let mut last = busy(&LockManager::new());
    for _ in 0..2 {
        let locks = reserving().expect("in order");
        let first = locks.try_acquire("b", 1, HOUR).expect("free").token();
        assert!(first > last);
        last = busy(&locks);
    }
    assert!(
        LockManager::new()
            .try_acquire("a", 1, HOUR)
            .expect("free")
            .token()
            > last
    );
}

/// I2.
#[test]
fn a_restored_manager_begins_above_the_tokens_that_its_checkpoint_has_missed() {
    let locks = LockManager::new();
    let checkpoint = locks.checkpoint();
    let last = busy(&locks);
    let restored = LockManager::builder()
        .restore(&checkpoint)
        .expect("its own");
    assert!(restored.try_acquire("a", 2, HOUR).expect("free").token() > last);
}

/// I2.
#[test]
fn the_tokens_of_plain_locks_rise_across_a_restart() {
    let of_locks = || Locks::<str>::new().blocking_write("a").token();
    let of_map = || LockMap::<u64, ()>::new().blocking_write(&7).token();
    assert!(of_locks() < of_locks());
    assert!(of_map() < of_map());
}

#[test]
fn a_simulation_gets_the_same_tokens_in_each_run() {
    let manager = || LockManager::builder().clock(ManualClock::new()).build();
    let of_manager = || busy(&manager().expect("in order"));
    let seed = HashSeed::new(1);
    let of_locks = || Locks::<str>::with_seed(seed).blocking_write("a").token();
    let of_map = || {
        LockMap::<u64, ()>::with_seed(seed)
            .blocking_write(&7)
            .token()
    };
    assert_eq!(of_manager(), of_manager());
    assert_eq!([of_locks(), of_map()], [FencingToken::MIN; 2]);
}

/// I2.
#[test]
fn the_tokens_of_a_quorum_rise_when_all_its_managers_restart() {
    let token = || {
        let quorum = Quorum::new([(); 3].map(|()| LockManager::new()));
        quorum.try_acquire("a", HOUR).wait().expect("free").token()
    };
    assert!(token() < token());
}
