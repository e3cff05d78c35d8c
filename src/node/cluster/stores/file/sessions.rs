//! Sessions in a directory, without a lock and without a shared clock.
//!
//! A session is a directory with one empty file, its heartbeat, named
//! `<term in nanoseconds>.<count>`.
//!
//! - A keep-alive renames the file to the next count.
//! - A reader that has seen one name for a whole term, by its own clock, removes the file of that
//!   name. The file system decides the race with a keep-alive: one of the two finds no such file.
//! - The session has ended when its directory is gone. A reader that finds no file tries to remove
//!   the directory. That fails if the listing has only missed the file in a rename.
//!
//! So a process that is paused at any point blocks no other one.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{failed, if_found, names, parse_session};
use crate::node::cluster::{SessionId, StoreError};
use crate::types::SlabMap;

/// A reader may remove a new directory before it has its file.
const OPEN_TRIES: u32 = 8;

#[derive(Debug)]
pub(super) struct SessionFiles {
    directory: PathBuf,
    /// Each session's heartbeat, and when this reader first saw that name.
    seen: Mutex<SlabMap<SessionId, (String, Instant)>>,
    /// Keeps the two threads of a member from renaming at once.
    renaming: Mutex<()>,
}

/// The file that shows that a session lives. Each keep-alive renames it.
struct HeartbeatFile {
    /// `{term_nanos}.{count}`.
    name: String,
    term_nanos: u64,
    count: u64,
}

impl HeartbeatFile {
    fn parse(name: String) -> Option<Self> {
        let (term, count) = name.split_once('.')?;
        Some(Self {
            term_nanos: term.parse().ok()?,
            count: count.parse().ok()?,
            name,
        })
    }
}

impl SessionFiles {
    pub(super) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            seen: Mutex::default(),
            renaming: Mutex::default(),
        }
    }

    fn path(&self, session: SessionId) -> PathBuf {
        self.directory.join(session.to_string())
    }

    fn heartbeat(&self, session: SessionId) -> Result<Option<HeartbeatFile>, StoreError> {
        let names = names(&self.path(session))?;
        Ok(names.into_iter().find_map(HeartbeatFile::parse))
    }

    pub(super) fn open(&self, session: SessionId, term: Duration) -> Result<(), StoreError> {
        let directory = self.path(session);
        let term = u64::try_from(term.as_nanos()).unwrap_or(u64::MAX);
        let path = directory.join(format!("{term}.0"));
        for _ in 0..OPEN_TRIES {
            let created = fs::create_dir_all(&directory).and_then(|()| fs::write(&path, []));
            if if_found("create", &path, created)?.is_some() {
                return Ok(());
            }
        }
        Err(failed("create", &path, &ErrorKind::NotFound.into()))
    }

    pub(super) fn keep_alive(&self, session: SessionId) -> Result<(), StoreError> {
        let _renaming = self.renaming.lock();
        let heartbeat = self.heartbeat(session)?.ok_or(StoreError::SessionEnded)?;
        let old = self.path(session).join(heartbeat.name);
        let count = heartbeat.count.wrapping_add(1);
        let new = old.with_file_name(format!("{}.{count}", heartbeat.term_nanos));
        if_found("rename", &old, fs::rename(&old, new))?.ok_or(StoreError::SessionEnded)
    }

    pub(super) fn exists(&self, session: SessionId) -> Result<bool, StoreError> {
        let path = self.path(session);
        Ok(if_found("look at", &path, fs::metadata(&path))?.is_some())
    }

    pub(super) fn check(&self, session: SessionId) -> Result<(), StoreError> {
        if self.exists(session)? {
            Ok(())
        } else {
            Err(StoreError::SessionEnded)
        }
    }

    pub(super) fn close(&self, session: SessionId) -> Result<(), StoreError> {
        let _renaming = self.renaming.lock();
        let path = self.path(session);
        if_found("remove", &path, fs::remove_dir_all(&path)).map(drop)
    }

    /// Ends the sessions whose term has passed, and lists the others.
    pub(super) fn list(&self) -> Result<Vec<SessionId>, StoreError> {
        let mut seen = self.seen.lock();
        let mut sessions = Vec::new();
        for session in names(&self.directory)?
            .iter()
            .filter_map(|name| parse_session(name))
        {
            let directory = self.path(session);
            if let Some(heartbeat) = self.heartbeat(session)? {
                let name = heartbeat.name;
                let term = Duration::from_nanos(heartbeat.term_nanos);
                let since = match seen.get(&session) {
                    Some((known, since)) if *known == name => Some(*since),
                    _ => None,
                };
                if since.is_none_or(|since| since.elapsed() <= term) {
                    seen.insert(session, (name, since.unwrap_or_else(Instant::now)));
                    sessions.push(session);
                    continue;
                }
                let path = directory.join(name);
                if if_found("remove", &path, fs::remove_file(&path))?.is_some() {
                    // A file of another program would keep the session listed forever.
                    if_found("remove", &directory, fs::remove_dir_all(&directory))?;
                    continue;
                }
            }
            match fs::remove_dir(&directory) {
                Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {
                    sessions.push(session);
                }
                removed => drop(if_found("remove", &directory, removed)?),
            }
        }
        seen.retain(|session, _| sessions.contains(session));
        Ok(sessions)
    }
}
