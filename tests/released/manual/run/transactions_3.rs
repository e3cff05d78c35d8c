use std::time::Duration;
use tenure::{LockManager, Mode};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let locks = LockManager::new();
    let mut writer = locks.transaction(1, Duration::from_secs(10));
    writer.try_lock("stock", Mode::IntentionExclusive)?;
    writer.try_lock("stock/42", Mode::Exclusive)?;

    let mut report = locks.transaction(2, Duration::from_secs(10));
    assert!(report.try_lock("stock", Mode::Shared).is_err()); // a row is being written
    Ok(())
}
