//! A single server: its keyspace commits to its own log.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::error::{ErrorKind, ServerError};
use super::keyspace::{Clock, Policy, Room, Shards, Sink, serve};
use super::log::{Base, Content, Entry, Log, Position, Write};
use super::recovery;
use super::table::{Header, STRIPES, Table};

/// A log is not compacted for less garbage than this.
pub(super) const SLACK: usize = 8 << 20;

/// Serves a keyspace without a log, until `stop` closes.
pub(super) fn in_memory(
    shards: Arc<Shards>,
    stop: oneshot::Receiver<()>,
) -> impl Future<Output = Result<(), ServerError>> {
    shards.open(
        0,
        shards.keyspace(Table::new(STRIPES), None, Clock::system()),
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
    shards: Arc<Shards>,
    stop: oneshot::Receiver<()>,
) -> Result<impl Future<Output = Result<(), ServerError>>, ServerError> {
    let stats = Arc::clone(&shards.stats);
    let (table, log, next) = spawn_blocking(move || {
        let mut table = Table::new(STRIPES);
        let (directory, database) = recovery::open(&path, |_, entry| {
            Ok(entry.batch().map_or(Ok(()), |it| table.apply(it))?)
        })?;
        if let Some(group) = &database.state.group {
            let cause = format!(
                "{} is of a node of the group {:?}: start it with that group",
                path.display(),
                group.name
            );
            return Err(ServerError::invalid("data", cause));
        }
        table.header.time = table.header.time.max(database.time_now().unwrap_or(0));
        let next = database.last.map_or(0, |it| it.index + 1);
        Ok((
            table,
            Arc::new(Log::start(directory, database, stats)?),
            next,
        ))
    })
    .await
    .map_err(ServerError::task)??;
    let policy = Policy {
        confirms_reads: false,
        slack: SLACK,
    };
    shards.open(0, shards.keyspace(table, Some(policy), Clock::system()));
    shards.set_room(0, *log.room.borrow());

    Ok(async move {
        let mut appender = Appender {
            log: &log,
            next,
            rewrite: None,
        };
        let close = async {
            let _ = stop.await;
            shards.with(0, super::keyspace::Keyspace::close);
            // A full disk must not keep the server from ending.
            while !matches!(*log.room.borrow(), Room::None(_)) {
                sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            _ = serve(&shards, 0, &mut appender) => {}
            () = follow_room(&log, &shards) => {}
            () = close => {}
        }
        let keyspace = shards.take(0).map(super::keyspace::Keyspace::end);
        close_log(log, keyspace).await
    })
}

/// Tells the keyspace how much room the disk has, until the log ends.
async fn follow_room(log: &Log, shards: &Shards) {
    let mut room = log.room.clone();
    loop {
        shards.set_room(0, *room.borrow_and_update());
        if room.changed().await.is_err() {
            return;
        }
    }
}

/// Frees the directory, and `rest` with it, on a thread that may block. Reports the failure that has ended the log.
pub(super) async fn close_log(log: Arc<Log>, rest: impl Send + 'static) -> Result<(), ServerError> {
    let closed = spawn_blocking(move || (log.close(), drop(rest)).0);
    closed.await.map_err(ServerError::task)?.map_err(|error| {
        let cause =
            format!("the log can't be written, so the server has stopped: check the disk: {error}");
        tracing::error!("{cause}");
        ServerError::new(ErrorKind::Storage, cause)
    })
}

struct Appender<'l> {
    log: &'l Log,
    next: u64,
    /// The entry before the present rewrite.
    rewrite: Option<Position>,
}

impl Sink for Appender<'_> {
    async fn commit(&mut self, batch: Vec<u8>) -> io::Result<()> {
        let (header, _) = Header::read(&batch)?;
        let at = |index| Position { term: 0, index };
        if header.begins_rewrite {
            self.rewrite = self.next.checked_sub(1).map(at);
        }
        let entry = Entry {
            position: at(self.next),
            content: Content::Batch(batch.into()),
        };
        self.next += 1;
        let appended = self.log.write(Write::Append(vec![entry]));
        if let Some(position) = self.rewrite.take_if(|_| header.ends_rewrite) {
            // No reply waits for it. If it fails, so does the next write.
            drop(self.log.update(|state| {
                state.base = Some(Base {
                    position,
                    members: Default::default(),
                });
                state.purged = Some(position);
            }));
        }
        appended.await
    }
}
