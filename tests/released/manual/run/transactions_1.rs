use std::time::Duration;
use tenure::{Fenced, LockManager, Mode};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let locks = LockManager::new();
    let (alice, bob) = (Fenced::new(100), Fenced::new(0));

    let mut transfer = locks.transaction(1, Duration::from_secs(10)); // owner, TTL of each lock
    let from = transfer.lock("alice", Mode::Exclusive).wait()?; // or `.await`
    let to = transfer.lock("bob", Mode::Exclusive).wait()?;
    transfer.prepare()?; // fails if a lock was lost
    alice.write(from, |amount| *amount -= 25)?;
    bob.write(to, |amount| *amount += 25)?;
    transfer.commit()?; // releases both locks
    Ok(())
}
