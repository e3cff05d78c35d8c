use std::time::Duration;
use tenure::{Fenced, LockManager};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let locks = LockManager::new();
    let balance = Fenced::new(100); // a value that checks tokens
    let (owner, ttl) = (1, Duration::from_secs(30));
    let lease = locks.acquire("alice", owner, ttl).wait()?; // or `.await`
    balance.write(lease.token(), |sum| *sum += 25)?; // an old token is rejected
    Ok(lease.release()?)
}
