use std::time::Duration;
use tenure::LockManager;
use tenure::reservation::File;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?; // in a program, a directory that stays
    let path = directory.path().join("tokens");
    let ttl = Duration::from_secs(5);

    let locks = LockManager::builder().reservation(File::open(&path)?).build()?;
    let before = locks.try_acquire("orders/42", 1, ttl)?.token();
    drop(locks); // the process ends

    let locks = LockManager::builder().reservation(File::open(&path)?).build()?;
    assert!(locks.try_acquire("orders/42", 1, ttl)?.token() > before);
    Ok(())
}
