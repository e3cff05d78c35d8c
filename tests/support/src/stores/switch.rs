//! A store of any kind that a test can cut off.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use tenure::node::cluster::{Changes, Memory, SessionId, Store, StoreError};

/// Its clones are the same switch.
#[derive(Clone, Default)]
pub struct Switch(Arc<AtomicBool>);

struct Switched<S>(S, Switch, Option<Memory>);

impl Switch {
    pub fn wire<S: Store>(&self, store: S) -> impl Store + use<S> {
        let calls = store.in_process();
        Switched(store, self.clone(), calls)
    }

    /// The members with the same `calls` reach each other, whatever their store is. The switch does
    /// not stop these calls.
    pub fn wire_with<S: Store>(&self, store: S, calls: &Memory) -> impl Store + use<S> {
        Switched(store, self.clone(), Some(calls.connect()))
    }

    pub fn cut_off(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    pub fn reconnect(&self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

impl<S> Switched<S> {
    fn store(&self) -> Result<&S, StoreError> {
        if self.1.0.load(Ordering::SeqCst) {
            return Err(StoreError::unavailable("the test has cut it off"));
        }
        Ok(&self.0)
    }
}

impl<S: Store> Store for Switched<S> {
    fn open_session(&self, session: SessionId, term: Duration) -> Result<(), StoreError> {
        self.store()?.open_session(session, term)
    }

    fn keep_alive(&self, session: SessionId, term: Duration) -> Result<(), StoreError> {
        self.store()?.keep_alive(session, term)
    }

    fn close_session(&self, session: SessionId) -> Result<(), StoreError> {
        self.store()?.close_session(session)
    }

    fn read(&self, after: u64) -> Result<Changes, StoreError> {
        self.store()?.read(after)
    }

    fn append(&self, index: u64, entry: &[u8], keep_from: u64) -> Result<(), StoreError> {
        self.store()?.append(index, entry, keep_from)
    }

    fn put_blob(&self, session: SessionId, number: u64, blob: &[u8]) -> Result<(), StoreError> {
        self.store()?.put_blob(session, number, blob)
    }

    fn blob(&self, session: SessionId, number: u64) -> Result<Option<Vec<u8>>, StoreError> {
        self.store()?.blob(session, number)
    }

    fn remove_blobs(&self, session: SessionId, below: u64) -> Result<(), StoreError> {
        self.store()?.remove_blobs(session, below)
    }

    fn wait(&self, after: u64, timeout: Duration) -> bool {
        let Ok(store) = self.store() else {
            thread::sleep(timeout);
            return false;
        };
        store.wait(after, timeout)
    }

    fn needs_founding(&self) -> bool {
        self.0.needs_founding()
    }

    fn in_process(&self) -> Option<Memory> {
        self.2.clone()
    }

    fn keeps_journals(&self) -> bool {
        self.0.keeps_journals()
    }

    fn checks_records(&self) -> bool {
        self.0.checks_records()
    }

    fn append_record(
        &self,
        session: SessionId,
        number: u64,
        record: &[u8],
        keep_from: u64,
    ) -> Result<(), StoreError> {
        self.store()?
            .append_record(session, number, record, keep_from)
    }

    fn records(&self, session: SessionId, after: u64) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        self.store()?.records(session, after)
    }

    fn stream_ends(&self, streams: &[(SessionId, u64)]) -> Result<Vec<u64>, StoreError> {
        self.store()?.stream_ends(streams)
    }

    fn streams(&self) -> Result<Vec<SessionId>, StoreError> {
        self.store()?.streams()
    }

    fn remove_stream(&self, session: SessionId) -> Result<(), StoreError> {
        self.store()?.remove_stream(session)
    }
}
