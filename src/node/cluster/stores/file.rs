//! A store in a directory.

mod log;
mod sessions;
mod streams;

use std::fs;
use std::io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use self::sessions::SessionFiles;
use self::streams::Streams;
use crate::node::cluster::store::read_stream_ends;
use crate::node::cluster::{Changes, SessionId, Store, StoreError};
use crate::reservation::file::disk::{FileSteps, System, about, beside};

/// How often a waiting member reads the head of the log.
const WAIT_POLL: Duration = Duration::from_millis(25);

/// A [`Store`] in a directory, for members in several processes of one machine.
///
/// They call each other like members on several machines. So let each
/// [listen](crate::manual::network), as at `127.0.0.1:0`.
///
/// The founding creates the directory. It has to be on a local file system, and holds:
///
/// - `log`: the entries. Each change replaces the file atomically and durably, under the lock of
///   `log.lock`. This is format 1, which all later versions open. Without `log`, no member joins.
/// - `sessions`: a directory for each member, with one empty file that each keep-alive renames.
/// - `blobs`: the exports of shards that are moving, and the addresses of listeners.
/// - `streams`: a directory for the journal of each member that has one. A record is appended to a
///   file, and synced.
///
/// A process that is paused in the middle of a change holds the lock. The others continue serving
/// their shards, but no shard changes its owner until that process continues or ends.
///
/// To back it up, copy the directory. To restore it, stop all members, and put the copy in place of
/// the directory, not into it. Then call
/// [`recover`](crate::node::cluster::ClusterBuilder::recover).
///
/// ```
/// use tenure::node::cluster::{Cluster, File};
/// use tenure::node::{Node, Routing};
///
/// # let directory = tempfile::tempdir()?;
/// Cluster::found(File::new(directory.path()), "jobs").wait()?; // once, not at each start
///
/// let node = Node::builder("jobs", Routing::Hashed { slots: 256 });
/// let builder = Cluster::builder(node, File::new(directory.path()), "worker-1");
/// let member = builder.own_transport().join().wait()?; // or `listen`
/// member.served().wait()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct File {
    log: PathBuf,
    blobs: PathBuf,
    sessions: SessionFiles,
    streams: Streams,
}

impl File {
    /// The store in that directory. It does not touch the disk yet.
    pub fn new(directory: impl AsRef<Path>) -> Self {
        let directory = directory.as_ref();
        // A later change of the working directory must not lead to another store.
        let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
        Self {
            log: directory.join("log"),
            blobs: directory.join("blobs"),
            sessions: SessionFiles::new(directory.join("sessions")),
            streams: Streams::new(directory.join("streams")),
        }
    }

    fn blob_path(&self, session: SessionId, number: u64) -> PathBuf {
        self.blobs.join(format!("{session}.{number}"))
    }

    /// The files of all blobs, also of half-written ones.
    fn blob_files(&self) -> Result<Vec<BlobFile>, StoreError> {
        let mut files = Vec::new();
        for name in &names(&self.blobs)? {
            let mut parts = name.split('.');
            if let Some(session) = parts.next().and_then(parse_session)
                && let Some(Ok(number)) = parts.next().map(str::parse)
            {
                files.push(BlobFile {
                    session,
                    number,
                    path: self.blobs.join(name),
                });
            }
        }
        Ok(files)
    }
}

struct BlobFile {
    session: SessionId,
    number: u64,
    path: PathBuf,
}

impl Store for File {
    fn open_session(&self, session: SessionId, term: Duration) -> Result<(), StoreError> {
        self.sessions.open(session, term)
    }

    fn keep_alive(&self, session: SessionId, _: Duration) -> Result<(), StoreError> {
        self.sessions.keep_alive(session)
    }

    fn close_session(&self, session: SessionId) -> Result<(), StoreError> {
        self.sessions.close(session)?;
        self.remove_blobs(session, u64::MAX)
    }

    fn read(&self, after: u64) -> Result<Changes, StoreError> {
        let mut changes = log::read(&self.log, after)?;
        // Listed before the sessions, so that the blobs of a new session are not taken for those of
        // an ended one.
        let blobs = self.blob_files()?;
        changes.sessions = self.sessions.list()?;
        for BlobFile { session, path, .. } in blobs {
            if !changes.sessions.contains(&session) {
                if_found("remove", &path, fs::remove_file(&path))?;
            }
        }
        Ok(changes)
    }

    fn append(&self, index: u64, entry: &[u8], keep_from: u64) -> Result<(), StoreError> {
        log::append(&self.log, index, entry, keep_from)
    }

    fn put_blob(&self, session: SessionId, number: u64, blob: &[u8]) -> Result<(), StoreError> {
        self.sessions.check(session)?;
        let path = self.blob_path(session, number);
        let new = beside(&path, ".tmp");
        fs::create_dir_all(&self.blobs)
            .and_then(|()| fs::write(&new, blob))
            .and_then(|()| fs::rename(&new, &path))
            .map_err(|error| failed("write", &path, &error))
    }

    fn blob(&self, session: SessionId, number: u64) -> Result<Option<Vec<u8>>, StoreError> {
        let path = self.blob_path(session, number);
        if_found("read", &path, fs::read(&path))
    }

    fn remove_blobs(&self, session: SessionId, below: u64) -> Result<(), StoreError> {
        for blob in self.blob_files()? {
            if blob.session == session && blob.number < below {
                if_found("remove", &blob.path, fs::remove_file(&blob.path))?;
            }
        }
        Ok(())
    }

    fn wait(&self, after: u64, timeout: Duration) -> bool {
        let started = Instant::now();
        loop {
            if log::read(&self.log, u64::MAX).is_ok_and(|changes| changes.last > after) {
                return true;
            }
            match timeout.checked_sub(started.elapsed()) {
                Some(left) => thread::sleep(left.min(WAIT_POLL)),
                None => return false,
            }
        }
    }

    fn keeps_journals(&self) -> bool {
        true
    }

    fn checks_records(&self) -> bool {
        true
    }

    fn append_record(
        &self,
        session: SessionId,
        number: u64,
        record: &[u8],
        keep_from: u64,
    ) -> Result<(), StoreError> {
        self.streams
            .append(&self.sessions, session, number, record, keep_from)
    }

    fn records(&self, session: SessionId, after: u64) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        self.streams.records(&self.sessions, session, after)
    }

    fn stream_ends(&self, streams: &[(SessionId, u64)]) -> Result<Vec<u64>, StoreError> {
        for (session, _) in streams {
            self.streams.check_own(&self.sessions, *session)?;
        }
        read_stream_ends(self, streams)
    }

    fn streams(&self) -> Result<Vec<SessionId>, StoreError> {
        self.streams.list()
    }

    fn remove_stream(&self, session: SessionId) -> Result<(), StoreError> {
        self.streams.remove(session)
    }
}

fn parse_session(name: &str) -> Option<SessionId> {
    SessionId::new(u64::from_str_radix(name, 16).ok()?)
        .filter(|session| session.to_string() == name)
}

/// The names in a directory. There are none if it is missing.
fn names(directory: &Path) -> Result<Vec<String>, StoreError> {
    Ok(if_found("list", directory, read_names(directory))?.unwrap_or_default())
}

fn read_names(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    Ok(names)
}

/// The result of a step, or `None` if its file is missing.
fn if_found<T>(what: &str, path: &Path, result: io::Result<T>) -> Result<Option<T>, StoreError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(what, path, &error)),
    }
}

fn sync_directory(directory: &Path) -> Result<(), StoreError> {
    let synced = System.sync_directory(directory);
    synced.map_err(|error| failed("sync", directory, &error))
}

/// Makes the path to a directory durable. Any member may have created a part of it.
fn sync_ancestors(directory: &Path) -> Result<(), StoreError> {
    for (level, ancestor) in directory.ancestors().skip(1).enumerate() {
        let Err(error) = System.sync_directory(ancestor) else {
            continue;
        };
        match error.kind() {
            // Far up there may be a directory of another user, or a file system that can't be
            // written to.
            PermissionDenied | InvalidInput | ReadOnlyFilesystem if level > 0 => {}
            _ => return Err(failed("sync", ancestor, &error)),
        }
    }
    Ok(())
}

fn failed(what: &str, path: &Path, error: &io::Error) -> StoreError {
    let cause = about(what, path, error);
    match error.kind() {
        ErrorKind::PermissionDenied
        | ErrorKind::NotADirectory
        | ErrorKind::IsADirectory
        | ErrorKind::ReadOnlyFilesystem => StoreError::refused(cause),
        _ => StoreError::unavailable(cause),
    }
}
