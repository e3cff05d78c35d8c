//! A transaction of the store: locks from `tenure`, and a two-phase commit of the rows.
//!
//! A transaction locks and reads its rows. To commit, it prepares its locks, stages its values as
//! intents, and stores its outcome in one record. That step decides for all groups. Then it
//! resolves the intents, and releases the locks. If the client stops halfway, the next holder of a
//! row finds the intent, and completes or aborts the transaction.

use std::time::Duration;

use tenure::{FencingToken, Mode};

use crate::client::Client;
use crate::protocol::{Action, Refusal, TTL};
use crate::rows::{Change, Intent};

/// The locks of a transaction that hangs are renewed for so long.
const MAX_HOLD: Duration = Duration::from_secs(300);

/// Dropping it releases its locks.
pub(crate) struct Transaction<'c> {
    client: &'c Client,
    pub(crate) locks: tenure::Transaction<'c>,
}

impl<'c> Transaction<'c> {
    pub(crate) fn new(client: &'c Client) -> Self {
        let owner = tenure::OwnerId::unique();
        let locks = client.locks.transaction(owner, TTL).auto_renew(MAX_HOLD);
        Self { client, locks }
    }

    pub(crate) fn token(&self, key: &str) -> Result<u64, Refusal> {
        let token = self.locks.token(key).map(FencingToken::get);
        token.ok_or_else(|| Refusal::Failed(format!("{key} is not locked")))
    }

    /// Locks a row and returns its value. It does not wait until the lock is durable: if a crash
    /// loses the lock, the commit fails.
    pub(crate) async fn read(&mut self, key: &str) -> Result<Option<i64>, Refusal> {
        let token = self.locks.lock(key, Mode::Exclusive).await?.get();
        let row = self.client.change(key, Change::Read { token }).await?;
        let Some(Intent { record, .. }) = row.intent else {
            return Ok(row.value);
        };
        let commit = decide(self.client, &record, false).await?;
        let resolve = Change::Resolve { record, commit };
        Ok(self.client.change(key, resolve).await?.value)
    }

    /// Writes all of these rows, which it has read, or none. After [`Refusal::Failed`] it is
    /// unknown which.
    pub(crate) async fn commit(mut self, writes: &[(&str, i64)]) -> Result<(), Refusal> {
        self.locks.prepare_async().await?;
        self.write(writes).await?;
        // The record has decided. A lock that has ended since undoes no write.
        _ = self.locks.commit_async().await;
        Ok(())
    }

    async fn write(&self, writes: &[(&str, i64)]) -> Result<(), Refusal> {
        let client = self.client;
        let Some((first, _)) = writes.first() else {
            return Ok(());
        };
        // No other holder of that key has this token.
        let record = format!("{first}\0{:x}", self.token(first)?);
        for &(key, value) in writes {
            let token = self.token(key)?;
            let record = record.clone();
            let intent = Intent { value, record };
            client.change(key, Change::Stage { token, intent }).await?;
        }
        let commit = decide(client, &record, true).await?;
        for (key, _) in writes {
            let record = record.clone();
            client
                .change(key, Change::Resolve { record, commit })
                .await?;
        }
        client.call(&record, Action::Change(Change::Remove)).await?;
        if !commit {
            return Err(Refusal::Over("a later holder has aborted it".into()));
        }
        Ok(())
    }
}

/// Returns whether the transaction of that record has committed. The first proposal wins.
async fn decide(client: &Client, record: &str, commit: bool) -> Result<bool, Refusal> {
    let record = client.change(record, Change::Decide { commit }).await?;
    Ok(record.value == Some(1))
}
