//! A manager with a manual clock and no driver, so that time passes only when the test says so.

use std::time::Duration;

use tenure::{Builder, FencingToken, Key, Lease, LockManager, ManualClock, ToKey};

tenure::__with_node! {
    mod nodes;
    pub use self::nodes::{move_shard, promised};
}

pub const SECOND: Duration = Duration::from_secs(1);
pub const HOUR: Duration = Duration::from_secs(3600);

/// With this variable, [`manual`] gives the manager of a coordinating node, and prints the name.
pub const COORDINATED: &str = "TENURE_TEST_COORDINATED";

/// Whether this run has a coordinating node in place of each manual manager.
pub fn coordinates() -> bool {
    std::env::var_os(COORDINATED).is_some()
}

pub fn on(clock: &ManualClock) -> Builder {
    LockManager::builder().clock(clock.clone()).driver(false)
}

/// With the default options otherwise, and so with a tick of 1 ms.
pub fn manual() -> (LockManager, ManualClock) {
    manual_with(LockManager::builder())
}

pub fn manual_with(builder: Builder) -> (LockManager, ManualClock) {
    let clock = ManualClock::new();
    let builder = builder.clock(clock.clone()).driver(false);
    tenure::__with_node! {
        if coordinates() {
            return (nodes::coordinating(builder), clock);
        }
    }
    (builder.build().expect("these options are in order"), clock)
}

/// With a capacity of so many leases.
pub fn limited(max_keys: usize) -> (LockManager, ManualClock) {
    manual_with(LockManager::builder().max_keys(max_keys))
}

/// Acquires a free key exclusively, without keeping a guard.
#[track_caller]
pub fn hold(manager: &LockManager, key: impl ToKey, owner: u64, ttl: Duration) -> FencingToken {
    let lease = manager.try_acquire(key, owner, ttl);
    lease.expect("the key is free").detach()
}

/// Acquires a shared lease that need not wait.
#[track_caller]
pub fn share(manager: &LockManager, key: impl ToKey, owner: u64, ttl: Duration) -> Lease<'_> {
    let lease = manager.acquire(key, owner, ttl).shared().try_now();
    lease.expect("the key can be shared")
}

/// The keys "a" and "b", in the order in which `acquire_all` takes them.
pub fn two_keys(manager: &LockManager) -> [Key; 2] {
    let mut keys = [manager.key("a"), manager.key("b")];
    keys.sort_unstable();
    keys
}

/// The part of a time on another node's clock that a node promises by default.
pub fn less_drift(time: Duration) -> Duration {
    time / 100 * 99
}

/// So many milliseconds, which are so many ticks.
pub fn ms(ticks: u64) -> Duration {
    Duration::from_millis(ticks)
}

/// One nanosecond less.
pub fn just_under(duration: Duration) -> Duration {
    duration.saturating_sub(Duration::from_nanos(1))
}

/// Moves the clock on, a tick at a time, with the wheel.
pub fn pass(manager: &LockManager, clock: &ManualClock, ticks: u64) {
    for _ in 0..ticks {
        clock.advance(ms(1));
        manager.advance();
    }
}

/// Nothing is left of anything that a test did.
#[track_caller]
pub fn assert_idle(manager: &LockManager) {
    assert_eq!(manager.len(), 0, "leases are left");
    assert_eq!(manager.iter().count(), 0, "leases are seen");
    assert_eq!(manager.waiting(), 0, "acquisitions wait");
}
