use std::time::Duration;
use tenure::{Fenced, LockManager};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let locks = LockManager::new();
    let balance = Fenced::new(100); // a resource in memory
    let paused = locks.acquire("alice", 1, Duration::from_millis(10)).wait()?;
    let next = locks.acquire("alice", 2, Duration::from_secs(10)).wait()?; // granted after 10 ms
    balance.write(next.token(), |amount| *amount += 25)?;
    assert!(balance.write(paused.token(), |amount| *amount = 0).is_err());
    Ok(())
}
