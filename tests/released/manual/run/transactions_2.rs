use std::time::Duration;
use tenure::{AcquireError, LockManager, Mode, Transaction};

fn lock_accounts(transfer: &mut Transaction) -> Result<(), AcquireError> {
    transfer.lock("alice", Mode::Exclusive).wait()?;
    transfer.lock("bob", Mode::Exclusive).wait()?;
    Ok(())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let locks = LockManager::new();
    let mut transfer = locks.transaction(1, Duration::from_secs(10));
    while let Err(error) = lock_accounts(&mut transfer) {
        if !error.needs_restart() {
            return Err(error.into());
        }
        transfer.restart();
    }
    transfer.commit()?;
    Ok(())
}
