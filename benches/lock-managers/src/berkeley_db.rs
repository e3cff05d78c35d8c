//! The lock subsystem of Berkeley DB, and nothing else of it. It has its default partitions.
//!
//! In its favour: its environment is private to the process, and no deadlocks are detected. A
//! thread uses one locker for all its operations.
//!
//! This is the only file with `unsafe`. The crate `libdb` has no locks, and compiles a Berkeley DB
//! of its own.

#![expect(unsafe_code, reason = "it calls a C library")]

use std::ffi::{c_int, c_void};
use std::ptr;

use crate::manager::{Caller, Manager};

/// Room for a `DB_LOCK`. `calls.c` checks the size.
#[derive(Default)]
#[repr(C)]
struct Lock([u64; 3]);

// SAFETY: these are the signatures in `berkeley_db/calls.c`.
unsafe extern "C" {
    fn bdb_open(env: *mut *mut c_void) -> c_int;
    fn bdb_close(env: *mut c_void) -> c_int;
    fn bdb_new_locker(env: *mut c_void, locker: *mut u32) -> c_int;
    fn bdb_free_locker(env: *mut c_void, locker: u32) -> c_int;
    fn bdb_lock(
        env: *mut c_void,
        locker: u32,
        key: *const u8,
        length: u32,
        lock: *mut Lock,
    ) -> c_int;
    fn bdb_unlock(env: *mut c_void, lock: *mut Lock) -> c_int;
    fn bdb_unlock_all(env: *mut c_void, locker: u32) -> c_int;
}

#[track_caller]
fn check(error: c_int) {
    assert_eq!(error, 0, "a call of Berkeley DB has failed");
}

/// An environment, which is open until it is dropped.
pub(crate) struct BerkeleyDb(*mut c_void);

// SAFETY: it is opened with `DB_THREAD`, so threads may share the handle.
unsafe impl Sync for BerkeleyDb {}

impl BerkeleyDb {
    pub(crate) fn new() -> Self {
        let mut env = ptr::null_mut();
        // SAFETY: it writes one pointer.
        check(unsafe { bdb_open(&raw mut env) });
        Self(env)
    }
}

impl Drop for BerkeleyDb {
    fn drop(&mut self) {
        // SAFETY: it is open, and no locker borrows it any more.
        check(unsafe { bdb_close(self.0) });
    }
}

impl Manager for BerkeleyDb {
    const NAME: &'static str = "Berkeley DB";

    fn caller(&self, _: u64) -> impl Caller {
        let mut id = 0;
        // SAFETY: the environment is open, and the call writes one number.
        check(unsafe { bdb_new_locker(self.0, &raw mut id) });
        Locker { env: self, id }
    }
}

/// An owner of locks. It keeps the environment open, and holds no lock between its operations.
struct Locker<'e> {
    env: &'e BerkeleyDb,
    id: u32,
}

impl Locker<'_> {
    fn lock(&self, key: &[u8]) -> Lock {
        let length = u32::try_from(key.len()).expect("a short key");
        let mut lock = Lock::default();
        // SAFETY: the environment is open. The call copies `length` bytes, and writes one lock.
        check(unsafe { bdb_lock(self.env.0, self.id, key.as_ptr(), length, &raw mut lock) });
        lock
    }
}

impl Caller for Locker<'_> {
    fn with_key(&mut self, key: &[u8], work: impl FnOnce()) {
        let mut lock = self.lock(key);
        work();
        // SAFETY: this environment has granted the lock, and it is released once.
        check(unsafe { bdb_unlock(self.env.0, &raw mut lock) });
    }

    fn with_keys(&mut self, keys: impl Iterator<Item: AsRef<[u8]>>, work: impl FnOnce()) {
        for key in keys {
            self.lock(key.as_ref());
        }
        work();
        // SAFETY: the environment is open, and no handle of these locks was kept.
        check(unsafe { bdb_unlock_all(self.env.0, self.id) });
    }
}

impl Drop for Locker<'_> {
    fn drop(&mut self) {
        // SAFETY: the environment is open, and the id is not used again.
        check(unsafe { bdb_free_locker(self.env.0, self.id) });
    }
}
