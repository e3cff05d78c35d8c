use std::time::Duration;
use tenure::{AcquireError, LockManager};

/// Returns whether this caller has run the job.
fn back_up(locks: &LockManager, machine: u64) -> Result<bool, Box<dyn std::error::Error>> {
    let request = locks.acquire("hourly backup", machine, Duration::from_secs(30));
    let request = request.min_hold(Duration::from_secs(300)).auto_renew(Duration::from_secs(3000));
    match request.try_now() {
        Ok(lease) => {
            println!("backing up, with token {}", lease.token());
            lease.release()?;
            Ok(true)
        }
        Err(AcquireError::Held { .. } | AcquireError::Delayed { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let locks = LockManager::new();
    assert!(back_up(&locks, 1)?);
    assert!(!back_up(&locks, 2)?);
    Ok(())
}
