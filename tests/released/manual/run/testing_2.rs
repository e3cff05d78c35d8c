use std::time::Duration;
use tenure::LockManager;

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let locks = LockManager::builder().tokio_time().build()?;
    let ttl = Duration::from_secs(3600);
    let first = locks.acquire("report", 1, ttl).await?;
    let second = locks.acquire("report", 2, ttl).await?; // an hour passes
    assert!(!first.is_live() && second.is_live());
    Ok(())
}
