//! The background work of a keyspace: group commit, expiry and compaction.
//!
//! One batch at a time is in flight. The commands that run meanwhile make the next one.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::yield_now;
use tokio::time::timeout;

use super::journal::PendingEffects;
use super::shards::SharedKeyspaces;
use super::state::Keyspace;

/// The longest that a batch waits for more commands.
const MAX_GATHERING: Duration = Duration::from_millis(1);

/// Where the batches of a keyspace commit.
pub(crate) trait Sink {
    /// Returns when every later keyspace of this table will have the batch. After an error, the
    /// outcome is unknown.
    fn commit(&mut self, batch: Vec<u8>) -> impl Future<Output = io::Result<()>> + Send;

    /// Called before a commit, with the bytes by which the log grows until it has been rewritten.
    fn reserve_space(&mut self, _needed: usize) {}

    /// Succeeds only if no later keyspace of this table had been opened when it was called.
    fn confirm(&mut self) -> impl Future<Output = io::Result<()>> + Send {
        async { Ok(()) }
    }
}

/// For a keyspace without a log, which has no batches.
impl Sink for () {
    async fn commit(&mut self, _: Vec<u8>) -> io::Result<()> {
        Ok(())
    }
}

/// Runs until the keyspace is closed and its last batch has committed. The caller then takes it out
/// of the shards, also after an error or a cancellation.
pub(crate) async fn serve(
    shards: &SharedKeyspaces,
    number: usize,
    sink: &mut impl Sink,
) -> io::Result<()> {
    let signals = shards.with(number, |keyspace| {
        (
            keyspace
                .journal
                .as_ref()
                .map(|journal| Arc::clone(&journal.work)),
            Arc::clone(&keyspace.timer),
        )
    });
    let Some((work, timer)) = signals else {
        return Ok(());
    };
    let is_open = || shards.with(number, |keyspace| !keyspace.is_closed) == Some(true);
    let maintain = async {
        while is_open() {
            match shards.with(number, Keyspace::maintain) {
                Some(pause) if !pause.is_zero() => _ = timeout(pause, timer.notified()).await,
                _ => yield_now().await,
            }
        }
        Ok(())
    };
    let commit = async {
        let Some(work) = work else {
            return Ok(());
        };
        let mut commit_time = Duration::ZERO;
        loop {
            gather(shards, number, commit_time.min(MAX_GATHERING)).await;
            // It is read before the batch is taken. In the other order, a change and the close
            // could both come in between, and that change would never commit.
            let was_open = is_open();
            let Some((batch, last_token)) = shards.with(number, Keyspace::next_batch).flatten()
            else {
                if !was_open {
                    return Ok::<_, io::Error>(());
                }
                work.notified().await;
                continue;
            };
            let start = Instant::now();
            sink.reserve_space(batch.rewrite_space);
            match batch.bytes {
                Some(bytes) => sink.commit(bytes).await?,
                None => sink.confirm().await?,
            }
            shards.with(number, |keyspace| {
                keyspace.committed(batch.number, last_token);
            });
            commit_time = start.elapsed();
            shards.stats.commit_time.record(commit_time, 1);
            shards.stats.compactions.add(batch.ends_rewrite.into());
        }
    };
    tokio::try_join!(maintain, commit).map(drop)
}

/// Lets the clients that are ready get into the open batch, for as long as it grows. A sync takes
/// as much CPU time as ten commands, so fewer batches are faster. It never waits for a client.
async fn gather(shards: &SharedKeyspaces, number: usize, limit: Duration) {
    let size = || {
        shards.with(number, |keyspace| {
            keyspace.journal.as_ref().map(PendingEffects::size)
        })
    };
    let start = Instant::now();
    // The first round may only send the replies of the last batch.
    yield_now().await;
    while start.elapsed() < limit {
        let before = size();
        yield_now().await;
        if size() == before {
            return;
        }
    }
}
