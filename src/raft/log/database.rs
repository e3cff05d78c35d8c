//! The log's database: reads it with all checks, and writes it in transactions. Every call blocks.

pub(super) mod space;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension, ffi};

use super::directory::{DataDirectory, Format, about, create_file, in_use};
use super::entry::{EntryContent, LogMetadata, LogPosition, RaftEntry, index_after, seal, unseal};
use super::runs::{RunHistory, Synced};
use super::sync_point::{SyncPoint, boot, uptime};

pub(super) const ENTRIES: &str = "entries.db";
pub(super) const WAL: &str = "entries.db-wal";
pub(super) const SYNC_POINT: &str = "synced";

/// An exclusive lock saves the file of shared memory. Automatic checkpoints are off, since they
/// drop their errors.
const SETTINGS: &str = "
    PRAGMA locking_mode = EXCLUSIVE; PRAGMA page_size = 4096; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
    PRAGMA fullfsync = ON; PRAGMA wal_autocheckpoint = 0; PRAGMA journal_size_limit = 8388608;
    PRAGMA secure_delete = OFF; PRAGMA temp_store = MEMORY";
/// Lets `SQLite` move pages, so that the file can shrink. It takes effect in a new file, or with a
/// `VACUUM`.
const SHRINKABLE: &str = "PRAGMA auto_vacuum = INCREMENTAL";
const TABLES: &str = "
    CREATE TABLE entries (position INTEGER PRIMARY KEY, bytes BLOB NOT NULL);
    CREATE TABLE state (bytes BLOB NOT NULL); INSERT INTO state VALUES (x'')";
/// Only a group's node has it, and earlier versions ignore it.
const RUNS_TABLE: &str = "CREATE TABLE IF NOT EXISTS runs (bytes BLOB NOT NULL); DELETE FROM runs";
const PAGE: u64 = 4096;
/// The kind of the error if a write has failed, as opposed to a sync. The transaction has had no
/// effect.
pub(super) const WRITE_FAILED: io::ErrorKind = io::ErrorKind::WriteZero;
/// The sizes of the header of `SQLite`'s log, and of one frame.
const WAL_LAYOUT: (i64, i64) = (32, 24 + 4096);
/// One transaction deletes purged entries of `DELETE_CHUNK` bytes, or twice as many as it appends.
/// On a nearly full disk, it deletes `FULL_DISK_PACE` times as much.
const DELETE_CHUNK: usize = 256 << 10;
const FULL_DISK_PACE: usize = 16;

#[derive(Debug)]
pub(crate) enum LogWrite {
    Append(Vec<RaftEntry>),
    TruncateAfter(Option<LogPosition>),
    State(LogMetadata),
    Runs(RunHistory),
}

impl LogWrite {
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Append(entries) => entries.iter().map(RaftEntry::size).sum(),
            Self::TruncateAfter(_) | Self::State(_) | Self::Runs(_) => 0,
        }
    }
}

#[derive(Debug)]
pub(crate) struct LogDatabase {
    connection: Connection,
    folder: PathBuf,
    pub(super) format: Format,
    pub(crate) state: LogMetadata,
    /// The runs as they were at the start.
    pub(crate) runs: RunHistory,
    /// The position of the last entry, even if that is purged.
    pub(crate) last: Option<LogPosition>,
    /// The entries before this index are deleted.
    deleted: u64,
    /// The disk is nearly full, so the space of purged entries is needed.
    pub(super) is_disk_low: bool,
    sync_point: SyncPoint,
    sync_point_file: File,
    boot: [u8; 20],
}

/// The result of checking a log at a start.
#[derive(Debug, Default)]
pub(crate) struct CheckedLog {
    /// `None` if there is damage.
    pub(crate) database: Option<LogDatabase>,
    pub(crate) state: Option<LogMetadata>,
    pub(crate) sync_point: Option<SyncPoint>,
    pub(crate) damage: Vec<String>,
}

/// `InvalidData` means damage, which needs a repair. Any other failure has its cause outside the
/// files, and ends with it.
fn convert(folder: &Path) -> impl Fn(rusqlite::Error) -> io::Error {
    move |error| {
        let codes = error
            .sqlite_error()
            .map(|error| (error.code, error.extended_code.get()));
        let kind = match codes {
            Some((ErrorCode::DatabaseBusy, _)) => return in_use(folder),
            Some((ErrorCode::DiskFull, _)) => io::ErrorKind::StorageFull,
            Some((_, ffi::SQLITE_IOERR_WRITE)) => WRITE_FAILED,
            // The statements are right, so a missing table, a wrong type or an absurd length comes
            // from the file.
            None
            | Some((
                ErrorCode::DatabaseCorrupt
                | ErrorCode::NotADatabase
                | ErrorCode::Unknown
                | ErrorCode::ConstraintViolation
                | ErrorCode::TypeMismatch
                | ErrorCode::TooBig,
                _,
            )) => io::ErrorKind::InvalidData,
            Some(_) => io::ErrorKind::Other,
        };
        about(&folder.join(ENTRIES))(io::Error::new(kind, error))
    }
}

/// `first` runs before the settings, which give a new file its header.
fn connect(folder: &Path, first: &str) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(folder.join(ENTRIES), flags)?;
    connection.busy_timeout(std::time::Duration::ZERO)?;
    // Until the log has passed its checks, nothing may change: a checkpoint would delete data that
    // a repair needs.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    connection.execute_batch(first)?;
    connection.execute_batch(SETTINGS)?;
    Ok(connection)
}

fn signed(index: u64) -> i64 {
    i64::try_from(index).unwrap_or(i64::MAX)
}

impl LogDatabase {
    /// Replaces the directory's log by one that has these batches.
    pub(crate) fn install(
        directory: &DataDirectory,
        batches: impl Iterator<Item = Vec<u8>>,
    ) -> io::Result<()> {
        directory.replace_log(|folder| {
            create_file(&folder.join(ENTRIES))?;
            create_file(&folder.join(SYNC_POINT))?;
            let connection = connect(folder, SHRINKABLE).map_err(convert(folder))?;
            connection.execute_batch(TABLES).map_err(convert(folder))?;
            let mut database = Self::new(
                connection,
                folder,
                directory.format,
                LogMetadata::default(),
                None,
                SyncPoint::default(),
            )?;
            // The recovery wait begins with the next start.
            database.boot = [0; 20];
            database.write(&[&LogWrite::State(LogMetadata::default())])?;
            for (batch, index) in batches.zip(0..) {
                let position = LogPosition { term: 0, index };
                let content = EntryContent::Batch(batch.into());
                database.write(&[&LogWrite::Append(vec![RaftEntry { position, content }])])?;
                database.checkpoint()?;
            }
            database.close()
        })
    }

    fn new(
        connection: Connection,
        folder: &Path,
        format: Format,
        state: LogMetadata,
        last: Option<LogPosition>,
        sync_point: SyncPoint,
    ) -> io::Result<Self> {
        connection
            .set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false)
            .map_err(convert(folder))?;
        let path = folder.join(SYNC_POINT);
        let sync_point_file = OpenOptions::new()
            .write(true)
            .open(&path)
            .map_err(about(&path))?;
        let boot = boot().unwrap_or_default();
        Ok(Self {
            connection,
            folder: folder.to_owned(),
            format,
            state,
            runs: RunHistory::default(),
            last,
            deleted: 0,
            is_disk_low: false,
            sync_point,
            sync_point_file,
            boot,
        })
    }

    /// Checks the whole log. `apply` gets the entries that recovery needs, in order, as far as they
    /// can be read.
    pub(crate) fn open(
        directory: &DataDirectory,
        mut apply: impl FnMut(&LogMetadata, &RaftEntry) -> io::Result<()>,
    ) -> io::Result<CheckedLog> {
        let folder = &directory.log();
        let mut found = CheckedLog {
            sync_point: SyncPoint::read(&folder.join(SYNC_POINT))
                .map_err(about(&folder.join(SYNC_POINT)))?,
            ..CheckedLog::default()
        };
        if found.sync_point.is_none() {
            found.report(&folder.join(SYNC_POINT), "is damaged");
        }
        if !folder.join(ENTRIES).try_exists()? || fs::metadata(folder.join(ENTRIES))?.len() == 0 {
            // `SQLite` would take it for a new database, and delete its log.
            found.report(&folder.join(ENTRIES), "is damaged at offset 0");
            return Ok(found);
        }
        let had_wal = folder.join(WAL).exists();
        let Some(connection) = found.tolerate(connect(folder, "").map_err(convert(folder)))? else {
            return Ok(found);
        };
        let check =
            connection.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0));
        if let Some(fault) = found
            .tolerate(check.map_err(convert(folder)))?
            .filter(|verdict| verdict != "ok")
        {
            found.report(
                &folder.join(ENTRIES),
                &format!("is damaged: {}", fault.replace('\n', " ")),
            );
        }
        let state = connection.query_row("SELECT bytes FROM state", [], |row| {
            row.get::<_, Vec<u8>>(0)
        });
        if let Some(bytes) = found.tolerate(state.map_err(convert(folder)))? {
            found.state = unseal(0, &bytes);
            if found.state.is_none() {
                found.locate(folder, &bytes);
            }
        }
        let runs = found.read_runs(&connection, folder)?;
        let state = found.state.clone().unwrap_or_default();
        let mut last = state.purged;
        let scanned = found.scan(&connection, folder, &state, &mut last, &mut apply);
        found.tolerate(scanned)?;
        let next = index_after(last);
        if found.damage.is_empty()
            && found.sync_point.is_some_and(|sync_point| {
                (sync_point.version, sync_point.next) > (state.version, next)
            })
        {
            let frames = connection.query_row("PRAGMA wal_checkpoint(NOOP)", [], |row| {
                row.get::<_, i64>(1)
            });
            let offset = frames
                .ok()
                .filter(|frames| *frames > 0)
                .map_or(0, |frames| WAL_LAYOUT.0 + frames * WAL_LAYOUT.1);
            let fault = if had_wal {
                format!("is damaged at offset {offset} or in the next transaction")
            } else {
                "is missing".to_owned()
            };
            let extent = format!(
                "or {ENTRIES} is an old copy: the log ends before entry {next}, and more was acknowledged"
            );
            found
                .damage
                .push(format!("{} {fault}, {extent}", folder.join(WAL).display()));
        }
        if let Some(sync_point) = found.sync_point.filter(|_| found.damage.is_empty()) {
            // After a crash, the last write may be in the page cache only. This syncs it first, and
            // then writes it again.
            match connection
                .execute_batch("PRAGMA wal_checkpoint(RESTART)")
                .map_err(convert(folder))
            {
                // The disk may be full. The log's next checkpoint finds out.
                Err(error)
                    if ![io::ErrorKind::StorageFull, WRITE_FAILED].contains(&error.kind()) =>
                {
                    return Err(error);
                }
                _ => {
                    let database = Self::new(
                        connection,
                        folder,
                        directory.format,
                        state,
                        last,
                        sync_point,
                    )?;
                    found.database = Some(Self { runs, ..database });
                }
            }
        }
        Ok(found)
    }

    fn next(&self) -> u64 {
        index_after(self.last)
    }

    pub(super) fn synced(&self) -> Synced {
        (self.state.version, self.next())
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// A time that the table has surely reached by now, if this machine has not rebooted since the
    /// last write.
    pub(crate) fn time_now(&self) -> Option<u64> {
        self.sync_point
            .time_now()
            .filter(|_| self.sync_point.next == self.next())
    }

    /// Whether purged entries have yet to be deleted.
    pub(super) fn has_garbage(&self) -> bool {
        self.deleted < self.state.first()
    }

    /// Makes all these writes durable, or none. It also deletes some purged entries.
    pub(super) fn write(&mut self, writes: &[&LogWrite]) -> io::Result<()> {
        let mut state = self.state.clone();
        let mut last = self.last;
        let mut sync_point = self.sync_point;
        let transaction = self.connection.unchecked_transaction();
        let deleted = transaction.and_then(|transaction| {
            let mut size = 0;
            for write in writes {
                match write {
                    LogWrite::Append(entries) => {
                        let mut insert =
                            transaction.prepare_cached("INSERT INTO entries VALUES (?1, ?2)")?;
                        for entry in entries {
                            insert.execute((signed(entry.position.index), entry.to_bytes()))?;
                            last = Some(entry.position);
                            size += entry.size();
                            if let Some(stamp) = entry.batch().and_then(self.format.stamp) {
                                sync_point.time = stamp.time;
                                sync_point.last_token = stamp.last_token;
                                // Rounded up, so that the time since then is not overestimated.
                                sync_point.boot = self.boot;
                                sync_point.uptime =
                                    uptime().map_or(0, |uptime| uptime.as_millis() as u64 + 1);
                            }
                        }
                    }
                    LogWrite::TruncateAfter(position) => {
                        let from = index_after(*position);
                        transaction
                            .execute("DELETE FROM entries WHERE position >= ?1", [signed(from)])?;
                        last = *position;
                        state.version += 1;
                    }
                    LogWrite::Runs(runs) => {
                        transaction.execute_batch(RUNS_TABLE)?;
                        transaction.execute("INSERT INTO runs VALUES (?1)", [seal(0, runs)])?;
                    }
                    LogWrite::State(new) => {
                        state = LogMetadata {
                            version: state.version + 1,
                            ..new.clone()
                        }
                    }
                }
                if state.first() > index_after(last) {
                    last = state.purged;
                }
            }
            if state != self.state {
                transaction.execute("UPDATE state SET bytes = ?1", [seal(0, &state)])?;
            }
            let pace = if self.is_disk_low { FULL_DISK_PACE } else { 1 };
            let deleted = self.delete_some(pace * DELETE_CHUNK.max(2 * size))?;
            transaction.commit().map(|()| deleted)
        });
        self.deleted = deleted.map_err(convert(&self.folder))?;
        self.state = state;
        self.last = last;
        self.sync_point = SyncPoint {
            version: self.state.version,
            next: self.next(),
            ..sync_point
        };
        // Not `StorageFull`: the transaction must not be retried.
        self.sync_point
            .write(&self.sync_point_file)
            .map_err(|error| about(&self.folder.join(SYNC_POINT))(io::Error::other(error)))
    }

    /// Returns the index before which all entries are deleted.
    fn delete_some(&self, size: usize) -> rusqlite::Result<u64> {
        if !self.has_garbage() {
            return Ok(self.deleted);
        }
        let mut sizes = self
            .connection
            .prepare_cached("SELECT position, length(bytes) FROM entries WHERE position < ?1")?;
        let mut rows = sizes.query([signed(self.state.first())])?;
        let mut sum = 0;
        let mut end = self.state.first();
        while let Some(row) = rows.next()? {
            sum += row.get::<_, u32>(1)? as usize + 64;
            if sum >= size {
                end = row.get::<_, i64>(0)?.cast_unsigned() + 1;
                break;
            }
        }
        drop(rows);
        self.connection
            .prepare_cached("DELETE FROM entries WHERE position < ?1")?
            .execute([signed(end)])?;
        Ok(end)
    }

    /// The entries of the range that are not purged. It stops after the entry that reaches `size`
    /// bytes.
    pub(super) fn read(&self, range: Range<u64>, mut size: usize) -> io::Result<Vec<RaftEntry>> {
        let mut entries = vec![];
        let range = range.start.max(self.state.first())..range.end;
        select(&self.connection, &self.folder, range, |index, bytes| {
            let damaged = || {
                about(&self.folder.join(ENTRIES))(io::Error::other(format!(
                    "entry {index} is damaged"
                )))
            };
            let entry = RaftEntry::from_bytes(index, bytes).ok_or_else(damaged)?;
            size = size.saturating_sub(entry.size());
            entries.push(entry);
            Ok(size > 0)
        })?;
        Ok(entries)
    }

    pub(super) fn close(self) -> io::Result<()> {
        self.sync_point_file
            .sync_all()
            .map_err(about(&self.folder.join(SYNC_POINT)))?;
        self.connection
            .close()
            .map_err(|(_, error)| convert(&self.folder)(error))
    }
}

/// Passes the rows of the range to `visit`, until that returns false.
fn select(
    connection: &Connection,
    folder: &Path,
    range: Range<u64>,
    mut visit: impl FnMut(u64, &[u8]) -> io::Result<bool>,
) -> io::Result<()> {
    let convert = convert(folder);
    let statement = connection.prepare_cached(
        "SELECT position, bytes FROM entries WHERE position >= ?1 AND position < ?2",
    );
    let mut statement = statement.map_err(&convert)?;
    let mut rows = statement
        .query([signed(range.start), signed(range.end)])
        .map_err(&convert)?;
    while let Some(row) = rows.next().map_err(&convert)? {
        let index = row.get::<_, i64>(0).map_err(&convert)?.cast_unsigned();
        if !visit(
            index,
            row.get_ref(1)
                .map_err(&convert)?
                .as_blob()
                .unwrap_or_default(),
        )? {
            break;
        }
    }
    Ok(())
}

impl CheckedLog {
    fn report(&mut self, file: &Path, fault: &str) {
        let fault = if file.exists() { fault } else { "is missing" };
        if self.damage.len() < 10 {
            self.damage.push(format!("{} {fault}", file.display()));
        }
    }

    /// Reports damage, and passes any other error on.
    fn tolerate<T>(&mut self, result: io::Result<T>) -> io::Result<Option<T>> {
        match result {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                self.damage.push(error.to_string());
                self.damage.dedup();
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Reports a value whose checksum is wrong. `SQLite` does not report where a row is, so its
    /// bytes are searched.
    fn locate(&mut self, folder: &Path, value: &[u8]) {
        let file = folder.join(ENTRIES);
        let start = &value[..value.len().min(256)];
        let search = |bytes: Vec<u8>| {
            bytes
                .windows(start.len().max(1))
                .position(|window| window == start)
        };
        match fs::read(&file)
            .ok()
            .filter(|_| self.damage.len() < 10)
            .and_then(search)
        {
            Some(offset) => self.report(
                &file,
                &format!("is damaged in the record at offset {offset}"),
            ),
            None => self.report(&file, "has a damaged record"),
        }
    }

    fn read_runs(&mut self, connection: &Connection, folder: &Path) -> io::Result<RunHistory> {
        let read = || {
            if !connection.table_exists(None, "runs")? {
                return Ok(None);
            }
            let row =
                connection.query_row("SELECT bytes FROM runs", [], |row| row.get::<_, Vec<u8>>(0));
            row.optional()
        };
        let Some(bytes) = self.tolerate(read().map_err(convert(folder)))?.flatten() else {
            return Ok(RunHistory::default());
        };
        Ok(unseal(0, &bytes).unwrap_or_else(|| {
            self.locate(folder, &bytes);
            RunHistory::default()
        }))
    }

    fn scan(
        &mut self,
        connection: &Connection,
        folder: &Path,
        state: &LogMetadata,
        last: &mut Option<LogPosition>,
        apply: &mut impl FnMut(&LogMetadata, &RaftEntry) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut next = state.first();
        select(connection, folder, next..u64::MAX, |index, bytes| {
            if index != next && self.state.is_some() {
                self.report(&folder.join(ENTRIES), &format!("lacks entry {next}"));
            }
            next = index.wrapping_add(1);
            match RaftEntry::from_bytes(index, bytes) {
                Some(entry) => {
                    *last = Some(entry.position);
                    if index >= state.start() {
                        apply(state, &entry)?;
                    }
                }
                None => self.locate(folder, bytes),
            }
            Ok(true)
        })
    }
}
