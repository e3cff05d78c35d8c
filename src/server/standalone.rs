//! A single server: its keyspace commits to its own log.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::error::{ErrorKind, ServerError};
use super::keyspace::{KeyspaceClock, LogCapacity, LogPolicy, SharedKeyspaces, Sink, serve};
use super::recovery;
use super::table::{BatchHeader, STRIPES, ServerTable};
use crate::raft::log::{
    EntryContent, LogBase, LogPosition, LogWrite, RaftEntry, RaftLog, index_after,
};

/// A log is not compacted for less garbage than this.
pub(super) const SLACK: usize = 8 << 20;

/// Serves a keyspace without a log, until `stop` closes.
pub(super) fn in_memory(
    shards: Arc<SharedKeyspaces>,
    stop: oneshot::Receiver<()>,
) -> impl Future<Output = Result<(), ServerError>> {
    shards.open(
        0,
        shards.keyspace(ServerTable::new(STRIPES), None, KeyspaceClock::system()),
    );
    async move {
        let mut no_log = ();
        tokio::select! {
            _ = serve(&shards, 0, &mut no_log) => {}
            _ = stop => {}
        }
        Ok(())
    }
}

/// Recovers the locks of a directory. The future serves them until `stop` closes, or the log fails.
pub(super) async fn open(
    path: PathBuf,
    shards: Arc<SharedKeyspaces>,
    stop: oneshot::Receiver<()>,
) -> Result<impl Future<Output = Result<(), ServerError>>, ServerError> {
    let stats = Arc::clone(&shards.stats);
    let (table, mut appender) = spawn_blocking(move || {
        let mut table = ServerTable::new(STRIPES);
        let mut rewrite = None;
        let (directory, database) = recovery::open(&path, |_, entry| {
            let Some(batch) = entry.batch() else {
                return Ok(());
            };
            table.apply(batch)?;
            if table.header.begins_rewrite {
                rewrite = before(entry.position.index);
            }
            Ok(())
        })?;
        if let Some(group) = &database.state.group {
            let cause = format!(
                "{} is of a node of the group {:?}: start it with that group",
                path.display(),
                group.name
            );
            return Err(ServerError::invalid("data", cause));
        }
        recovery::refuse_copy(&directory, &database)?;
        table.header.time = table.header.time.max(database.time_now().unwrap_or(0));
        let next = index_after(database.last);
        let log = RaftLog::start(directory, database, Some(table.rewrite_space()), stats)?;
        let must_skip_tokens = log.origin.must_skip_tokens();
        let appender = LocalAppender {
            log: Arc::new(log),
            next,
            rewrite,
            must_skip_tokens,
        };
        Ok((table, appender))
    })
    .await
    .map_err(ServerError::task)??;
    let policy = LogPolicy {
        confirms_reads: false,
        slack: SLACK,
        resumes_rewrites: true,
    };
    let log = Arc::clone(&appender.log);
    let mut keyspace = shards.keyspace(table, Some(policy), KeyspaceClock::system());
    if appender.must_skip_tokens {
        tracing::warn!("{}", recovery::SKIPS_TOKENS);
        keyspace.skip_lost_tokens();
    }
    shards.open(0, keyspace);
    shards.set_capacity(0, *log.capacity.borrow());

    Ok(async move {
        let close = async {
            let _ = stop.await;
            shards.with(0, super::keyspace::Keyspace::close);
            // A full disk must not keep the server from ending.
            while !matches!(*log.capacity.borrow(), LogCapacity::None(_)) {
                sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            _ = serve(&shards, 0, &mut appender) => {}
            () = follow_capacity(&log, &shards) => {}
            () = close => {}
        }
        let keyspace = shards.take(0).map(super::keyspace::Keyspace::end);
        close_log(log, keyspace).await
    })
}

/// Passes the log's capacity on to the keyspace, until the log ends.
async fn follow_capacity(log: &RaftLog, shards: &SharedKeyspaces) {
    let mut capacity = log.capacity.clone();
    loop {
        shards.set_capacity(0, *capacity.borrow_and_update());
        if capacity.changed().await.is_err() {
            return;
        }
    }
}

/// Frees the directory, and `rest` with it, on a thread that may block. Reports the failure that
/// has ended the log.
pub(super) async fn close_log(
    log: Arc<RaftLog>,
    rest: impl Send + 'static,
) -> Result<(), ServerError> {
    let closed = spawn_blocking(move || (log.close(), drop(rest)).0);
    closed.await.map_err(ServerError::task)?.map_err(|error| {
        let cause =
            format!("the log can't be written, so the server has stopped: check the disk: {error}");
        tracing::error!("{cause}");
        ServerError::new(ErrorKind::Storage, cause)
    })
}

fn at(index: u64) -> LogPosition {
    LogPosition { term: 0, index }
}

fn before(index: u64) -> Option<LogPosition> {
    index.checked_sub(1).map(at)
}

struct LocalAppender {
    log: Arc<RaftLog>,
    next: u64,
    /// The entry before the present rewrite.
    rewrite: Option<LogPosition>,
    /// It lasts until the first batch has committed, which skips them.
    must_skip_tokens: bool,
}

impl Sink for LocalAppender {
    fn reserve_space(&mut self, needed: usize) {
        self.log.reserve_space(needed);
    }

    async fn commit(&mut self, batch: Vec<u8>) -> io::Result<()> {
        let (header, _) = BatchHeader::read(&batch)?;
        if header.begins_rewrite {
            self.rewrite = before(self.next);
        }
        let entry = RaftEntry {
            position: at(self.next),
            content: EntryContent::Batch(batch.into()),
        };
        self.next += 1;
        let appended = self.log.write(LogWrite::Append(vec![entry]));
        if let Some(position) = self.rewrite.take_if(|_| header.ends_rewrite) {
            // No reply waits for it. If it fails, so does the next write.
            drop(self.log.update(|state| {
                state.base = Some(LogBase {
                    position,
                    members: Default::default(),
                });
                state.purged = Some(position);
            }));
        }
        appended.await?;
        if std::mem::take(&mut self.must_skip_tokens) {
            let origin = self.log.origin.clone();
            // After a failure, the next start skips tokens once more.
            let _ = spawn_blocking(move || origin.set_must_skip_tokens(false)).await?;
        }
        Ok(())
    }
}
