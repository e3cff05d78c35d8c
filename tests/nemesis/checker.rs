//! Checks that no key has two holders at once, and that tokens rise.

use std::sync::Mutex;

use tenure::{Lease, LockManager, Timestamp};

#[derive(Debug, Default)]
struct Seen {
    /// The greatest token that was granted.
    token: u64,
    /// The lease of that token lasts at least until then. `None` once it is released.
    until: Option<Timestamp>,
}

/// The last grant of each key.
#[derive(Debug)]
pub(crate) struct Checker(Vec<Mutex<Seen>>);

impl Checker {
    pub(crate) fn new(keys: usize) -> Self {
        Self((0..keys).map(|_| Mutex::default()).collect())
    }

    /// The highest token so far. Call it before an acquisition begins.
    pub(crate) fn before(&self, key: usize) -> u64 {
        self.0[key].lock().unwrap().token
    }

    /// Checks a grant: its token is above all that were seen before it began, and the previous
    /// lease has ended. A holder records its release before it releases.
    pub(crate) fn granted(&self, locks: &LockManager, key: usize, before: u64, lease: &Lease<'_>) {
        let mut seen = self.0[key].lock().unwrap();
        let (token, now) = (lease.token().get(), locks.now());
        assert!(token > before, "key {key}: token {token} after {before}");
        if token > seen.token {
            let live = seen.until.filter(|until| *until > now);
            assert_eq!(live, None, "key {key}: granted to two, at {now:?}");
            seen.token = token;
            seen.until = Some(lease.deadline());
        }
    }

    pub(crate) fn renewed(&self, key: usize, lease: &Lease<'_>, until: Timestamp) {
        let mut seen = self.0[key].lock().unwrap();
        if seen.token == lease.token().get() {
            assert!(seen.until.is_some(), "it was given back");
            seen.until = seen.until.max(Some(until));
        }
    }

    pub(crate) fn release(&self, key: usize, lease: Lease<'_>) {
        let mut seen = self.0[key].lock().unwrap();
        if seen.token == lease.token().get() {
            seen.until = None;
        }
        drop(seen);
        drop(lease);
    }
}
