//! The lock manager of RocksDB's pessimistic transactions, with its deadlock detection. Its calls block their thread.
//!
//! Transactions are rolled back, so nothing is ever written. It has no tokens, and its locks don't expire here. It has
//! no intention modes either, so a table is locked in shared mode. Against it: an exclusive lock is a put into the
//! transaction's batch, and a shared lock reads its row from the empty database.

use std::thread;

use rocksdb::{
    ErrorKind, Options, TransactionDB, TransactionDBOptions, TransactionOptions, WriteOptions,
};
use tempfile::TempDir;
use tenure::Mode;

use super::rows::Attempt;
use super::terminals::Contender;

/// A database without entries.
pub(super) struct RocksDb {
    writes: WriteOptions,
    transactions: TransactionOptions,
    // Closed before its directory goes.
    database: TransactionDB,
    _directory: TempDir,
}

impl RocksDb {
    pub(super) fn new() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut options = Options::default();
        options.create_if_missing(true);
        let mut transactions = TransactionOptions::default();
        transactions.set_deadlock_detect(true);
        // It takes a search that goes deeper than this for a deadlock.
        transactions.set_deadlock_detect_depth(1_000);
        let database = TransactionDB::open(&options, &TransactionDBOptions::default(), &directory);
        Self {
            writes: WriteOptions::default(),
            transactions,
            database: database.expect("a new database"),
            _directory: directory,
        }
    }
}

impl Contender for RocksDb {
    async fn attempt(&self, _: u64, attempt: &mut Attempt<'_>) -> bool {
        let transaction = self
            .database
            .transaction_opt(&self.writes, &self.transactions);
        let has_all = attempt.steps().iter().all(|step| {
            let granted = match step.mode {
                Mode::Exclusive => transaction.put(step.key(), []),
                _ => transaction
                    .get_pinned_for_update(step.key(), false)
                    .map(drop),
            };
            if let Err(error) = granted {
                assert!(
                    matches!(error.kind(), ErrorKind::Busy | ErrorKind::TimedOut),
                    "{error}"
                );
                return false;
            }
            attempt.read(step);
            if step.yields {
                thread::yield_now();
            }
            true
        });
        if has_all {
            attempt.write();
        }
        transaction.rollback().expect("an open transaction");
        has_all
    }

    async fn pause() {
        thread::yield_now();
    }
}
