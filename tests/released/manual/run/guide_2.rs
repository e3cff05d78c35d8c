use std::time::Duration;
use tenure::LockManager;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let locks = LockManager::new();
    let ttl = Duration::from_secs(10);
    let lease = locks.acquire("orders/42", 1, ttl).await?; // key, owner, TTL
    assert!(locks.try_acquire("orders/42", 2, ttl).is_err());
    lease.renew(ttl)?; // it now lasts for 10 s from this call
    lease.release()?;
    Ok(())
}
