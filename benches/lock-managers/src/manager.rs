//! The calls that all lock managers are measured with, and those of `tenure`.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use tenure::{LockManager, Mode};

/// Longer than any wait.
const TTL: Duration = Duration::from_secs(60);

pub(crate) trait Manager: Sync {
    const NAME: &'static str;

    /// The state of the thread with that number. Making it is not measured.
    fn caller(&self, thread: u64) -> impl Caller;
}

/// All locks are exclusive. A call blocks its thread while a key is held, and panics if it fails.
pub(crate) trait Caller {
    /// Locks the key, runs `work`, and releases the key.
    fn with_key(&mut self, key: &[u8], work: impl FnOnce());

    /// Locks the keys one by one, runs `work`, and releases them together.
    fn with_keys(&mut self, keys: impl Iterator<Item: AsRef<[u8]>>, work: impl FnOnce());
}

/// Whether both calls exclude each other: two threads lose no update of a counter.
pub(crate) fn excludes(manager: &impl Manager) -> bool {
    const ROUNDS: u64 = 200;
    let counter = AtomicU64::new(0);
    let count = || {
        let seen = counter.load(Relaxed);
        thread::sleep(Duration::from_micros(10));
        counter.store(seen + 1, Relaxed);
    };
    thread::scope(|scope| {
        for thread in 0..2 {
            scope.spawn(move || {
                let mut caller = manager.caller(thread);
                for _ in 0..ROUNDS {
                    caller.with_key(b"counter", count);
                    caller.with_keys([&thread.to_be_bytes()[..], b"counter"].iter(), count);
                }
            });
        }
    });
    counter.into_inner() == 4 * ROUNDS
}

impl Manager for LockManager {
    const NAME: &'static str = "tenure";

    fn caller(&self, thread: u64) -> impl Caller {
        Owner {
            locks: self,
            id: thread,
        }
    }
}

struct Owner<'m> {
    locks: &'m LockManager,
    id: u64,
}

impl Caller for Owner<'_> {
    #[inline]
    fn with_key(&mut self, key: &[u8], work: impl FnOnce()) {
        let lease = self.locks.acquire(key, self.id, TTL).wait();
        let lease = lease.expect("a lease");
        work();
        lease.release().expect("a live lease");
    }

    #[inline]
    fn with_keys(&mut self, keys: impl Iterator<Item: AsRef<[u8]>>, work: impl FnOnce()) {
        let mut transaction = self.locks.transaction(self.id, TTL);
        for key in keys {
            let request = transaction.lock(key.as_ref(), Mode::Exclusive);
            request.wait().expect("a lock");
        }
        work();
        transaction.commit().expect("no lock was lost");
    }
}
