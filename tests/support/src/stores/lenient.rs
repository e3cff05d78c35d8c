//! A store that keeps each session for longer than any test takes. So a short term may lapse, but
//! is never lost. It keeps no journals.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{RwLock, RwLockWriteGuard};
use tenure::node::cluster::{Changes, SessionId, Store, StoreError};

use super::LONG;

pub struct Lenient<S> {
    store: S,
    keep_alives: Brake,
}

/// Holds back calls of a store.
#[derive(Clone, Default)]
pub struct Brake(Arc<RwLock<()>>);

impl Brake {
    /// The calls block until the result is dropped.
    pub fn apply(&self) -> RwLockWriteGuard<'_, ()> {
        self.0.write()
    }
}

impl<S> Lenient<S> {
    pub fn new(store: S) -> Self {
        Self {
            store,
            keep_alives: Brake::default(),
        }
    }

    pub fn keep_alives(&self) -> Brake {
        self.keep_alives.clone()
    }
}

impl<S: Store> Store for Lenient<S> {
    fn open_session(&self, session: SessionId, _: Duration) -> Result<(), StoreError> {
        self.store.open_session(session, LONG)
    }

    fn keep_alive(&self, session: SessionId, _: Duration) -> Result<(), StoreError> {
        drop(self.keep_alives.0.read());
        self.store.keep_alive(session, LONG)
    }

    fn close_session(&self, session: SessionId) -> Result<(), StoreError> {
        self.store.close_session(session)
    }

    fn read(&self, after: u64) -> Result<Changes, StoreError> {
        self.store.read(after)
    }

    fn append(&self, index: u64, entry: &[u8], keep_from: u64) -> Result<(), StoreError> {
        self.store.append(index, entry, keep_from)
    }

    fn put_blob(&self, session: SessionId, number: u64, blob: &[u8]) -> Result<(), StoreError> {
        self.store.put_blob(session, number, blob)
    }

    fn blob(&self, session: SessionId, number: u64) -> Result<Option<Vec<u8>>, StoreError> {
        self.store.blob(session, number)
    }

    fn remove_blobs(&self, session: SessionId, below: u64) -> Result<(), StoreError> {
        self.store.remove_blobs(session, below)
    }

    fn needs_founding(&self) -> bool {
        self.store.needs_founding()
    }

    fn wait(&self, after: u64, timeout: Duration) -> bool {
        self.store.wait(after, timeout)
    }
}
