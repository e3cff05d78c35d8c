use std::time::Duration;
use tenure::Locks;
use tokio::time::timeout;

#[tokio::main]
async fn main() {
    let locks = Locks::<u64>::new();
    let guard = locks.write_owned(&7).await; // an owned guard can move into another task
    assert!(timeout(Duration::from_millis(10), locks.read(&7)).await.is_err());
    tokio::spawn(async move { drop(guard) });
    let _reader = locks.read(&7).await;
}
