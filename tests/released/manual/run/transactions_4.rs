use std::time::Duration;
use tenure::{LockManager, Mode};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let locks = LockManager::new();
    let orders = locks.space("orders by time");
    let mut report = locks.transaction(1, Duration::from_secs(10));
    report.lock_range(&orders, 1_000..2_000, Mode::Shared).wait()?;

    let mut writer = locks.transaction(2, Duration::from_secs(10));
    assert!(writer.try_lock_at(&orders, 1_500, Mode::Exclusive).is_err());
    Ok(())
}
