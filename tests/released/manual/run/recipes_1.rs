use std::time::Duration;
use tenure::LockManager;
use tenure::recipes::Election;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let locks = LockManager::new();
    let election = Election::new(&locks, "indexer");
    let ttl = Duration::from_secs(10);
    let leader = election.campaign(1, ttl).wait()?; // or `.await`
    leader.keep_alive()?; // about three times in a TTL
    let token = leader.token();
    leader.resign()?;
    assert!(election.campaign(2, ttl).wait()?.token() > token);
    Ok(())
}
