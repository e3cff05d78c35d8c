//! The lock manager of RocksDB's pessimistic transactions, and nothing else of it. An exclusive
//! lock is a put of an empty value. Transactions are rolled back, so nothing is ever written.
//!
//! In its favour: it has no tokens, and a refusal only says that the key is locked. So is the put:
//! `get_for_update`, the usual way to lock a key, reads it as well, and takes almost a quarter
//! longer.
//!
//! A lease is a transaction that expires and does not wait. Against it: the binding allocates one
//! for each lease, where C++ could use one again. It can't be renewed, and a million of them take
//! gigabytes.
//!
//! For TPC-C it detects deadlocks, and its locks don't expire. It has no intention modes, so a
//! table is locked in shared mode. Against it: a shared lock reads its row from the empty database.

use std::time::Duration;

use rocksdb::{
    Error, ErrorKind, Options, Transaction, TransactionDB, TransactionDBOptions,
    TransactionOptions, WriteOptions,
};
use tempfile::TempDir;
use tenure::Mode;

use crate::attempt::Attempt;
use crate::contender::Contender;
use crate::nodes::BRIEF_TTL;

/// A database without entries.
pub struct RocksDb {
    writes: WriteOptions,
    /// For the TTL that is measured. Options are allocated, and can be used again.
    usual: TransactionOptions,
    waiting: TransactionOptions,
    // Closed before its directory goes.
    database: TransactionDB,
    _directory: TempDir,
}

impl RocksDb {
    /// A new database in a temporary directory.
    #[expect(clippy::new_without_default, reason = "it makes files")]
    pub fn new() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut options = Options::default();
        options.create_if_missing(true);
        let mut waiting = TransactionOptions::default();
        waiting.set_deadlock_detect(true);
        // It takes a search that goes deeper than this for a deadlock.
        waiting.set_deadlock_detect_depth(1_000);
        let database = TransactionDB::open(&options, &TransactionDBOptions::default(), &directory);
        Self {
            writes: WriteOptions::default(),
            usual: expiring(BRIEF_TTL),
            waiting,
            database: database.expect("a new database"),
            _directory: directory,
        }
    }
}

/// Transactions that don't wait, and whose locks others may take after `ttl`.
fn expiring(ttl: Duration) -> TransactionOptions {
    let mut options = TransactionOptions::default();
    options.set_lock_timeout(0);
    options.set_expiration(ttl.as_millis() as i64);
    options
}

impl Contender<u64> for RocksDb {
    type Lease<'table> = Transaction<'table, TransactionDB>;
    type Refusal = Error;

    const BLOCKS: bool = true;

    fn acquire(&self, _: u32, key: &u64, _: u64, ttl: Duration) -> Result<Self::Lease<'_>, Error> {
        let begin = |options| self.database.transaction_opt(&self.writes, options);
        let transaction = if ttl == BRIEF_TTL {
            begin(&self.usual)
        } else {
            begin(&expiring(ttl))
        };
        transaction.put(key.to_be_bytes(), [])?;
        Ok(transaction)
    }

    /// The roll-back fails if the lock was taken over.
    fn release(&self, lease: Self::Lease<'_>) -> bool {
        lease.rollback().is_ok()
    }

    async fn attempt(&self, _: u64, attempt: &mut Attempt<'_>) -> Option<bool> {
        let transaction = self.database.transaction_opt(&self.writes, &self.waiting);
        for step in attempt.steps() {
            let granted = match step.mode() {
                Mode::Exclusive => transaction.put(step.key(), []),
                _ => transaction
                    .get_pinned_for_update(step.key(), false)
                    .map(drop),
            };
            if let Err(error) = granted {
                let is_abort = matches!(error.kind(), ErrorKind::Busy | ErrorKind::TimedOut);
                assert!(is_abort, "{error}");
                transaction.rollback().expect("an open transaction");
                return Some(false);
            }
            attempt.work(step).await;
        }
        attempt.commit();
        transaction.rollback().expect("an open transaction");
        Some(true)
    }
}
