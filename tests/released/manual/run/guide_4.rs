use std::time::Duration;
use tenure::LockManager;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let locks = LockManager::new();
    let session = locks.session(1, Duration::from_secs(10))?; // owner, TTL
    let first = session.try_acquire("jobs/1")?;
    let second = session.try_acquire("jobs/2")?;
    session.keep_alive()?; // both last for 10 s from now
    session.close()?;
    assert!(!first.is_live() && !second.is_live());
    Ok(())
}
