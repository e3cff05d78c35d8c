use super::*;

/// The thread name is invalid, which has the same effect as a process that may start no more
/// threads.
#[test]
fn a_manager_whose_driver_cannot_be_started_hands_expired_leases_on() {
    let locks = Builder::default()
        .thread_name("\0")
        .build_or_without_driver();
    assert!(!locks.engine().timers.has_driver());
    let held = locks.try_acquire("a", 1, Duration::from_millis(20));
    held.expect("it is free").detach();
    let next = locks.acquire("a", 2, Duration::from_secs(10));
    let next = next.wait_timeout(Duration::from_secs(5));
    assert_eq!(next.map(|lease| lease.is_live()), Ok(true), "I8");
}
