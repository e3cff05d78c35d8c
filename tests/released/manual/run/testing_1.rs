use std::time::Duration;
use tenure::{LockManager, ManualClock};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let clock = ManualClock::new();
    let locks = LockManager::builder().clock(clock.clone()).build()?;
    let lease = locks.try_acquire("report", 1, Duration::from_secs(3600))?;
    clock.advance(Duration::from_secs(3601));
    locks.advance(); // reclaims the lease, and wakes its waiters
    assert!(!lease.is_live());
    Ok(())
}
