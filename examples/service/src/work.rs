//! The work that only one replica may do at a time. Put your own in `follow_feed` and `report`.
//!
//! A replica that was paused may write after its lock has ended. So each holder first reads its row
//! with its token. From then on, the database refuses the writes of all earlier holders.

use std::num::NonZeroU64;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, bail};
use tenure::recipes::Election;
use tenure::resources::postgres;
use tenure::{FencingToken, LockManager, Lost, OwnerId};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::database::Database;

/// The locks of a replica that has crashed end after this time. It outlasts a failover.
pub(crate) const TTL: Duration = Duration::from_secs(5);
/// Locks are renewed even while their holder hangs, so each step of the work needs a timeout.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Campaigns, leads, and campaigns again after each failure. Never returns.
pub(crate) async fn lead(locks: &LockManager, database: &Database) {
    let election = Election::new(locks, "leader");
    retry("the leader's work", async || {
        let campaign = election.campaign(OwnerId::unique(), TTL);
        let leadership = campaign.auto_renew(Duration::MAX).await?;
        info!(token = %leadership.token(), "leading");
        until_lost(leadership.lost(), follow_feed(database, leadership.token())).await
    })
    .await;
}

/// Stands for the only consumer of a feed. It goes on at the position of the last leader.
async fn follow_feed(database: &Database, token: FencingToken) -> Result<()> {
    let client = timeout(STEP_TIMEOUT, database.connect()).await??;
    let stored = timeout(STEP_TIMEOUT, postgres::read(&client, "position", token));
    let stored: Option<String> = stored.await??;
    let mut position: u64 = stored.as_deref().unwrap_or("0").parse()?;
    loop {
        sleep(Duration::from_millis(100)).await;
        position += 1;
        let value = position.to_string();
        let write = postgres::write(&client, "position", token, &value);
        timeout(STEP_TIMEOUT, write).await??;
    }
}

/// Runs the job once in each period, on one of the replicas. Never returns.
///
/// Each run has a key of its own, and all replicas wait for it. The first one does the run, and the
/// others find its row. If the first one crashes, the next one does the run. A run is left out
/// only if no replica lives to do it.
pub(crate) async fn run_job(locks: &LockManager, database: &Database, seconds: NonZeroU64) {
    let now = || UNIX_EPOCH.elapsed().unwrap_or_default();
    let mut due = Duration::from_secs(now().as_secs() / seconds * seconds.get());
    loop {
        sleep(due.saturating_sub(now())).await;
        let key = format!("report/{}", due.as_secs());
        retry(&key, async || {
            let request = locks.acquire(&key, OwnerId::unique(), TTL);
            let lease = request.auto_renew(STEP_TIMEOUT).await?;
            until_lost(lease.lost(), report(database, &key, lease.token())).await
        })
        .await;
        due += Duration::from_secs(seconds.get());
    }
}

/// Stands for a report. Only the tokens of one key are ordered, so the run has its own row too.
async fn report(database: &Database, key: &str, token: FencingToken) -> Result<()> {
    let client = database.connect().await?;
    let done: Option<String> = postgres::read(&client, key, token).await?;
    if done.is_none() {
        let query = "SELECT pg_size_pretty(pg_database_size(current_database()))";
        let size: String = client.query_one(query, &[]).await?.try_get(0)?;
        postgres::write(&client, key, token, &size).await?;
        info!(key, size, "reported");
    }
    Ok(())
}

/// Stops the work as soon as its lock is lost.
async fn until_lost(lost: Lost, work: impl Future<Output = Result<()>>) -> Result<()> {
    tokio::select! {
        biased;
        cause = lost => bail!("the lock is lost: {cause:?}"),
        result = work => result,
    }
}

/// Repeats an attempt until it succeeds.
async fn retry(what: &str, attempt: impl AsyncFn() -> Result<()>) {
    while let Err(error) = attempt().await {
        warn!("{what} has failed, and begins again: {error:#}");
        sleep(RETRY_PAUSE).await;
    }
}
