//! Serves one shard, from its opening to its hand-over.
//!
//! The node that serves a shard holds one lease in it, of the library's `Node`. That lease ends
//! with the node's authority lease, moves with the shard, and can't be renewed once a move has
//! begun. Its deadline is the keyspace's *horizon*: the keyspace answers until then, and a lock
//! that ends by then is not written to the store.
//!
//! To open a shard, a node
//!
//! 1. reads the head of its log, and after that the lease. Reading the lease fails unless the shard
//!    is open on this node.
//! 2. waits while the lease is that of the head's writer, and the head is not sealed. That writer
//!    may still answer, and may have locks that the log lacks. If its node has died, the lease
//!    ended before the shard was taken over.
//! 3. swaps that head for one with its own writer ID, and reads the log.
//! 4. replaces the lease that it has seen by its own, and only then serves. Its replies wait for
//!    its first batch, which fails if another node has swapped the head meanwhile.
//!
//! When it can't renew the lease, it stops serving, writes the locks that the log lacks, and seals
//! the head. `tests/spin/clusters/hand_over.pml` fails if one of these steps is left out.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::journal::{JournalError, ShardLog};
use super::member::ServerMember;
use super::upgrade;
use crate::FencingToken;
use crate::server::keyspace::{
    Keyspace, KeyspaceClock, LogCapacity, LogPolicy, Sink, random, serve,
};
use crate::server::stats::BackgroundTask;
use crate::server::table::{BatchHeader, STRIPES, ServerTable};

/// The key of the lease, in the shard's slot.
const LEASE: u64 = 0;
const POLICY: LogPolicy = LogPolicy {
    confirms_reads: false,
    slack: 256 << 10,
    resumes_rewrites: false,
};
/// The first and the longest pause between two reads of an unsealed head. The pause doubles.
const POLL_INTERVALS: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(100));
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const NO_STORE: LogCapacity =
    LogCapacity::None("CLUSTERDOWN the cluster's store does not take writes");

/// Serves the shard while it is this node's. An error means that it was not sealed.
pub(super) async fn run(
    member: &Arc<ServerMember>,
    number: usize,
    journal: &mut ShardLog,
) -> Result<(), JournalError> {
    let Some((table, writer, former)) = load(member, number, journal).await? else {
        return Ok(());
    };
    let node = member.cluster.node();
    let shards = &*member.shards;
    let shard = node.shard(number as u32);
    // Release only the lease that was seen: while this node was reading, the shard may have moved
    // away, and come back with a later lease.
    if let Some(former) = former {
        let _ = shard.release(LEASE, former);
    }
    let Ok((end, token)) = shard
        .try_acquire(LEASE, writer, member.config.term)
        .map(|lease| (lease.deadline(), lease.detach()))
    else {
        return Ok(());
    };
    let clock = node.clone();
    let mut keyspace = shards.keyspace(
        table,
        Some(POLICY),
        KeyspaceClock(Box::new(move || {
            Duration::from_nanos(clock.precise_now().as_nanos())
        })),
    );
    keyspace.set_horizon(Duration::from_nanos(end.as_nanos()));
    tracing::info!(
        shard = number,
        locks = keyspace.table().held_and_blocked().0,
        "shard opened"
    );
    shards.open(number, keyspace);
    member.serving[number].store(true, Ordering::Relaxed);

    let mut appender = StoreAppender {
        member,
        number,
        journal,
        failure: None,
    };
    tokio::select! {
        _ = serve(shards, number, &mut appender) => {}
        () = async { keep_lease(member, number, token).await; std::future::pending().await } => {}
    }
    member.serving[number].store(false, Ordering::Relaxed);
    let keyspace = shards.take(number);
    tokio::task::spawn_blocking(move || drop(keyspace));
    if let Some(failure) = appender.failure.take() {
        return Err(failure);
    }
    appender.retry(None).await?;
    tracing::info!(shard = number, "shard closed");
    Ok(())
}

/// Steps 1 to 3. Returns the table, the new writer ID and the token of the lease that was seen.
/// `None` if the shard has moved away.
async fn load(
    member: &ServerMember,
    number: usize,
    journal: &mut ShardLog,
) -> Result<Option<(ServerTable, u64, Option<FencingToken>)>, JournalError> {
    let node = member.cluster.node();
    let writer = random();
    let mut pause = POLL_INTERVALS.0;
    let former = loop {
        let head = journal.read_head().await?;
        let holder = node.local_holder(node.shard(number as u32).key(LEASE)).ok();
        let Some(holder) = holder.filter(|_| node.term_left().is_some_and(|left| !left.is_zero()))
        else {
            return Ok(None);
        };
        if head.is_sealed
            || holder
                .as_ref()
                .is_none_or(|holder| holder.owner.0 != head.writer)
        {
            match journal.fence(writer).await {
                Err(JournalError::Replaced) => {}
                fenced => break fenced.map(|()| holder.map(|holder| holder.token))?,
            }
        }
        sleep(pause).await;
        pause = POLL_INTERVALS.1.min(2 * pause);
    };
    let mut table = ServerTable::new((STRIPES / member.serving.len()).max(16));
    if journal.head.is_some_and(|head| head.base.is_some()) {
        journal.load(&mut table).await?;
    } else {
        upgrade::load(member, number, &mut table).await?;
        for batch in table.to_batches().collect::<Vec<_>>() {
            journal.append(&batch).await?;
        }
    }
    table.header.last_token = table.header.last_token.max(member.config.tokens_above);
    Ok(Some((table, writer, former)))
}

/// Renews the lease and advances the horizon until a renewal fails. Then closes the keyspace.
async fn keep_lease(member: &ServerMember, number: usize, token: FencingToken) {
    let shard = member.cluster.node().shard(number as u32);
    let term = member.config.term;
    let mut changes = member.changes.subscribe();
    while let Some(end) = shard
        .renew(LEASE, token, term)
        .ok()
        .filter(|_| !member.has_stopped())
    {
        member.shards.with(number, |keyspace| {
            keyspace.set_horizon(Duration::from_nanos(end.as_nanos()));
        });
        let _ = timeout(term / 8, changes.changed()).await;
    }
    member.serving[number].store(false, Ordering::Relaxed);
    member.shards.with(number, Keyspace::close);
}

struct StoreAppender<'a> {
    member: &'a Arc<ServerMember>,
    number: usize,
    journal: &'a mut ShardLog,
    failure: Option<JournalError>,
}

impl StoreAppender<'_> {
    /// Appends a batch, or seals the head. It retries for the length of an authority lease, and new
    /// commands get an error meanwhile.
    async fn retry(&mut self, batch: Option<&[u8]>) -> Result<(), JournalError> {
        let shards = &self.member.shards;
        let deadline = Instant::now() + self.member.config.term;
        let mut has_failed = false;
        loop {
            let written = match batch {
                Some(batch) => self.journal.append(batch).await,
                None => self.journal.seal().await,
            };
            match written {
                Err(JournalError::Store(error)) if Instant::now() < deadline => {
                    // The first try may only have found an old connection closed.
                    if std::mem::replace(&mut has_failed, true) {
                        shards.set_capacity(self.number, NO_STORE);
                        shards.stats.failures(BackgroundTask::Commit).add(1);
                        sleep(RETRY_INTERVAL).await;
                    } else {
                        shards.stats.fail(
                            BackgroundTask::Commit,
                            format_args!("shard {} can't be written: {error}", self.number),
                        );
                    }
                }
                Ok(()) if has_failed => {
                    shards.set_capacity(self.number, LogCapacity::Plenty);
                    return Ok(());
                }
                written => return written,
            }
        }
    }
}

impl Sink for StoreAppender<'_> {
    async fn commit(&mut self, batch: Vec<u8>) -> io::Result<()> {
        self.failure = self.retry(Some(&batch)).await.err();
        if self.failure.is_some() {
            return Err(io::ErrorKind::Other.into());
        }
        if BatchHeader::read(&batch)?.0.ends_rewrite {
            let removal = self.journal.remove_garbage();
            let stats = Arc::clone(&self.member.shards.stats);
            // After a failure, the next rewrite removes these parts too.
            tokio::spawn(async move {
                removal.await.map_err(|error| {
                    stats.fail(
                        BackgroundTask::Store,
                        format_args!("old records stay in the store: {error}"),
                    );
                })
            });
        }
        Ok(())
    }
}
