//! A cache that loads each missing value once, however many tasks ask for it at the same time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use tenure::LockMap;
use tokio::task::JoinSet;

static QUERIES: AtomicU32 = AtomicU32::new(0);

/// Stands for a slow database.
async fn query(user: u32) -> String {
    QUERIES.fetch_add(1, Relaxed);
    tokio::time::sleep(Duration::from_millis(20)).await;
    format!("the profile of user {user}")
}

#[tokio::main]
async fn main() {
    let cache = Arc::new(LockMap::<u32, String>::new());
    let mut requests = JoinSet::new();
    for request in 0..100 {
        let cache = Arc::clone(&cache);
        requests.spawn(async move {
            let user = request % 3;
            // One task runs the query. The others wait for this key, and for no other.
            let profile = cache.get_or_load(&user, || query(user)).await;
            assert_eq!(*profile, format!("the profile of user {user}"));
        });
    }
    requests.join_all().await;
    assert_eq!(QUERIES.load(Relaxed), 3);

    // The map evicts nothing by itself. This waits for the readers, and for a load in progress.
    cache.write(&1).await.take();
    drop(cache.get_or_load(&1, || query(1)).await);
    assert_eq!(QUERIES.load(Relaxed), 4);
    println!("101 requests took 4 queries: one for each user, and one after a removal");
}
