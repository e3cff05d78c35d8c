//! A keyspace as the commands use it: behind the gate that isolates transactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{RwLock, RwLockWriteGuard};

use super::keyspace::Keyspace;

/// Held shared while a command runs, and exclusively to run a transaction or to close a shard.
///
/// All shards of a server have the same gate, since a transaction may watch keys of several.
pub(super) type Gate = Arc<RwLock<()>>;

/// All locks of a standalone server, or one shard of a cluster.
#[derive(Debug)]
pub(super) struct Shard {
    pub(super) keyspace: Keyspace,
    gate: Gate,
    /// False once these locks are no longer served here. The gate orders its accesses.
    is_open: AtomicBool,
}

/// Exclusive access to all shards of a server.
pub(super) struct Exclusive<'s> {
    shard: &'s Shard,
    _gate: RwLockWriteGuard<'s, ()>,
}

impl Shard {
    pub(super) fn new(keyspace: Keyspace, gate: Gate) -> Self {
        Self {
            keyspace,
            gate,
            is_open: AtomicBool::new(true),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// Runs `work` between transactions, unless the shard is closed. Calls must not be nested.
    pub(super) fn while_open<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        let _shared = self.gate.read();
        self.is_open().then(work)
    }

    /// Waits for the running commands, and keeps others from starting. `None` if the shard is closed.
    pub(super) fn exclusive(&self) -> Option<Exclusive<'_>> {
        let gate = self.gate.write();
        self.is_open().then_some(Exclusive {
            shard: self,
            _gate: gate,
        })
    }

    /// Waits for the running commands, and refuses all later ones.
    pub(super) fn close(&self) {
        if let Some(exclusive) = self.exclusive() {
            exclusive.close();
        }
    }
}

impl Exclusive<'_> {
    /// Closes the shard before any other command can run.
    pub(super) fn close(&self) {
        self.shard.is_open.store(false, Ordering::Relaxed);
    }
}
