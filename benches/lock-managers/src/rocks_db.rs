//! The lock manager of RocksDB's pessimistic transactions. It has its default stripes.
//!
//! In its favour: no deadlocks are detected, and a thread uses one transaction for all its
//! operations. Against it: only a read or a write takes a lock. The cheaper one is a put of an
//! empty value, which the roll-back discards. So nothing is ever written.

use std::iter;

use rocksdb::{Options, Transaction, TransactionDB, TransactionDBOptions};
use tempfile::TempDir;

use crate::manager::{Caller, Manager};

/// A database without entries.
pub(crate) struct RocksDb {
    // Closed before its directory goes.
    database: TransactionDB,
    _directory: TempDir,
}

impl RocksDb {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut options = Options::default();
        options.create_if_missing(true);
        let mut locks = TransactionDBOptions::default();
        // As with the others, a wait has no timeout.
        locks.set_txn_lock_timeout(-1);
        Self {
            database: TransactionDB::open(&options, &locks, &directory).expect("a new database"),
            _directory: directory,
        }
    }
}

impl Manager for RocksDb {
    const NAME: &'static str = "RocksDB";

    fn caller(&self, _: u64) -> impl Caller {
        self.database.transaction()
    }
}

impl Caller for Transaction<'_, TransactionDB> {
    fn with_key(&mut self, key: &[u8], work: impl FnOnce()) {
        self.with_keys(iter::once(key), work);
    }

    fn with_keys(&mut self, keys: impl Iterator<Item: AsRef<[u8]>>, work: impl FnOnce()) {
        for key in keys {
            self.put(key, []).expect("a lock");
        }
        work();
        self.rollback().expect("an open transaction");
    }
}
