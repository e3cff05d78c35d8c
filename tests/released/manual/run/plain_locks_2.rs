use tenure::LockMap;

async fn fetch(user: &str) -> std::io::Result<String> {
    Ok(format!("profile of {user}")) // a slow query
}

#[tokio::main]
async fn main() -> std::io::Result<()> {
    let cache = LockMap::<String, String>::new();
    let profile = cache.get_or_try_load("alice", || fetch("alice")).await?; // other callers wait for this load
    assert_eq!(*profile, "profile of alice");
    drop(profile); // it is a read lock

    *cache.write("bob").await = Some("new".into()); // inserts or replaces
    cache.write("alice").await.take(); // removes: the next caller loads again
    assert_eq!(cache.keys(), ["bob"]);
    Ok(())
}
