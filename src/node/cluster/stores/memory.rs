//! A store in the memory of one process.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::node::cluster::{Changes, SessionId, Store, StoreError};

/// A [`Store`] for members in one process: for tests and examples. Nothing outlives the process,
/// so the first member needs no [founding](crate::node::cluster::Cluster::found). Its members call
/// each other directly, and need no listener.
///
/// A value is one connection to the store, and its clones are the same connection. Give each member
/// its own from [`connect`](Self::connect), and keep a clone to [cut it off](Self::cut_off).
///
/// ```
/// use tenure::node::cluster::{Memory, Store};
///
/// let store = Memory::new();
/// let connection = store.connect();
/// connection.cut_off();
/// assert!(connection.read(0).is_err());
/// assert!(store.read(0).is_ok());
/// ```
#[derive(Clone, Default)]
pub struct Memory {
    server: Arc<MemoryServer>,
    is_cut_off: Arc<AtomicBool>,
}

#[derive(Default)]
struct MemoryServer {
    data: Mutex<MemoryData>,
    appended: Condvar,
    /// The members that call each other within the process. The store does not look into that.
    members: OnceLock<Box<dyn Any + Send + Sync>>,
}

#[derive(Default)]
struct MemoryData {
    log: BTreeMap<u64, Vec<u8>>,
    sessions: BTreeMap<SessionId, MemorySession>,
    streams: BTreeMap<SessionId, BTreeMap<u64, Vec<u8>>>,
}

struct MemorySession {
    renewed: Instant,
    term: Duration,
    blobs: BTreeMap<u64, Vec<u8>>,
}

/// Copies the entries of the log, or the records of a stream, whose numbers are above `after`.
fn copy_after(values: &BTreeMap<u64, Vec<u8>>, after: u64) -> Vec<(u64, Vec<u8>)> {
    let mut copies = Vec::new();
    for (&number, bytes) in values.range((Excluded(after), Unbounded)) {
        copies.push((number, bytes.clone()));
    }
    copies
}

impl MemoryData {
    fn last(&self) -> u64 {
        self.log.last_key_value().map_or(0, |(index, _)| *index)
    }

    fn session(&mut self, session: SessionId) -> Result<&mut MemorySession, StoreError> {
        self.sessions
            .get_mut(&session)
            .ok_or(StoreError::SessionEnded)
    }
}

impl Memory {
    /// An empty store, and the first connection to it.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Another connection to the same store.
    #[must_use]
    pub fn connect(&self) -> Self {
        Self {
            server: Arc::clone(&self.server),
            is_cut_off: Arc::default(),
        }
    }

    /// Makes all calls of this connection fail, like a network partition. So do the calls between
    /// its member and others, unless both listen. For a crash, drop the member too.
    pub fn cut_off(&self) {
        self.is_cut_off.store(true, Ordering::SeqCst);
    }

    /// Ends the partition.
    pub fn reconnect(&self) {
        self.is_cut_off.store(false, Ordering::SeqCst);
    }

    pub(in crate::node::cluster) fn members(&self) -> &OnceLock<Box<dyn Any + Send + Sync>> {
        &self.server.members
    }

    pub(in crate::node::cluster) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::SeqCst)
    }

    /// The data, without the sessions that have expired.
    fn data(&self) -> Result<MutexGuard<'_, MemoryData>, StoreError> {
        if self.is_cut_off() {
            return Err(StoreError::unavailable("the connection is cut off"));
        }
        let mut data = self.server.data.lock();
        data.sessions
            .retain(|_, session| session.renewed.elapsed() <= session.term);
        Ok(data)
    }
}

impl Store for Memory {
    fn open_session(&self, session: SessionId, term: Duration) -> Result<(), StoreError> {
        let renewed = Instant::now();
        let blobs = BTreeMap::new();
        self.data()?.sessions.insert(
            session,
            MemorySession {
                renewed,
                term,
                blobs,
            },
        );
        Ok(())
    }

    fn keep_alive(&self, session: SessionId, _: Duration) -> Result<(), StoreError> {
        let mut data = self.data()?;
        data.session(session)?.renewed = Instant::now();
        Ok(())
    }

    fn close_session(&self, session: SessionId) -> Result<(), StoreError> {
        self.data()?.sessions.remove(&session);
        Ok(())
    }

    fn read(&self, after: u64) -> Result<Changes, StoreError> {
        let data = self.data()?;
        Ok(Changes {
            last: data.last(),
            entries: copy_after(&data.log, after),
            sessions: data.sessions.keys().copied().collect(),
        })
    }

    fn append(&self, index: u64, entry: &[u8], keep_from: u64) -> Result<(), StoreError> {
        let mut data = self.data()?;
        if index.checked_sub(1) != Some(data.last()) {
            return Err(StoreError::Conflict);
        }
        data.log = data.log.split_off(&keep_from);
        data.log.insert(index, entry.to_vec());
        self.server.appended.notify_all();
        Ok(())
    }

    fn put_blob(&self, session: SessionId, number: u64, blob: &[u8]) -> Result<(), StoreError> {
        self.data()?
            .session(session)?
            .blobs
            .insert(number, blob.to_vec());
        Ok(())
    }

    fn blob(&self, session: SessionId, number: u64) -> Result<Option<Vec<u8>>, StoreError> {
        let data = self.data()?;
        Ok(data
            .sessions
            .get(&session)
            .and_then(|stored| stored.blobs.get(&number))
            .cloned())
    }

    fn remove_blobs(&self, session: SessionId, below: u64) -> Result<(), StoreError> {
        if let Ok(session) = self.data()?.session(session) {
            session.blobs = session.blobs.split_off(&below);
        }
        Ok(())
    }

    fn wait(&self, after: u64, timeout: Duration) -> bool {
        let has_no_new_entry = |data: &mut MemoryData| self.is_cut_off() || data.last() <= after;
        let mut data = self.server.data.lock();
        self.server
            .appended
            .wait_while_for(&mut data, has_no_new_entry, timeout);
        !has_no_new_entry(&mut data)
    }

    fn needs_founding(&self) -> bool {
        false
    }

    fn in_process(&self) -> Option<Memory> {
        Some(self.clone())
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
        let mut data = self.data()?;
        data.session(session)?;
        let stream = data.streams.entry(session).or_default();
        let last = stream.last_key_value().map_or(0, |(last, _)| *last);
        if last < number.saturating_sub(1) || stream.get(&number).is_some_and(|old| old != record) {
            return Err(StoreError::RolledBack);
        }
        if last < number {
            *stream = stream.split_off(&keep_from);
            stream.insert(number, record.to_vec());
        }
        Ok(())
    }

    fn records(&self, session: SessionId, after: u64) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        let data = self.data()?;
        match data.streams.get(&session) {
            Some(stream) => Ok(copy_after(stream, after)),
            None => Ok(Vec::new()),
        }
    }

    fn stream_ends(&self, streams: &[(SessionId, u64)]) -> Result<Vec<u64>, StoreError> {
        let data = self.data()?;
        let mut ends = Vec::new();
        for (stream, _) in streams {
            let last = data.streams.get(stream).and_then(BTreeMap::last_key_value);
            ends.push(last.map_or(0, |(number, _)| *number));
        }
        Ok(ends)
    }

    fn streams(&self) -> Result<Vec<SessionId>, StoreError> {
        Ok(self.data()?.streams.keys().copied().collect())
    }

    fn remove_stream(&self, session: SessionId) -> Result<(), StoreError> {
        self.data()?.streams.remove(&session);
        Ok(())
    }
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Memory")
            .field("is_cut_off", &self.is_cut_off())
            .finish_non_exhaustive()
    }
}
