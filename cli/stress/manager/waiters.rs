//! The list of waiters. Workers register their waits here, for the watchdog.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tenure::OwnerId;

use super::wait::{WakeCounter, Wakes};
use crate::stress::checker::CheckedKey;

/// A wait, as far as the watchdog needs to know it.
#[derive(Debug)]
pub(super) struct Waiter {
    /// The key that it waits for, if it is a single one.
    pub(super) key: Option<&'static CheckedKey>,
    /// The owner, if only this wait has it.
    pub(super) owner: Option<OwnerId>,
    pub(super) cancel_at: Option<Instant>,
    /// Whether storms may cancel it.
    pub(super) cancellable: bool,
    pub(super) counter: Arc<WakeCounter>,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) waiter: Waiter,
    pub(super) since: Instant,
    /// The time since which its key has been free, with the greatest token that was granted by
    /// then.
    pub(super) idle: Option<(Instant, u64)>,
    /// The time at which its owner was first seen to hold a lease.
    pub(super) granted: Option<Instant>,
    /// The number of its wakes, and the time at which that number was first seen.
    pub(super) woken: (u32, Instant),
    pub(super) reported: bool,
}

/// All waiters.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    pub(super) entries: Mutex<Entries>,
    /// Owners that hold no lease, and never will again.
    pub(super) gone: Mutex<Vec<OwnerId>>,
    pub(super) wakes: Arc<Wakes>,
}

#[derive(Debug, Default)]
pub(super) struct Entries {
    next: u64,
    pub(super) by_number: HashMap<u64, Entry>,
}

/// An entry in the list of waiters, which the drop removes.
#[derive(Debug)]
pub(super) struct Registration<'d> {
    waiters: &'d Waiters,
    number: u64,
}

impl Waiters {
    pub(super) fn register(&self, waiter: Waiter) -> Registration<'_> {
        let entry = Entry {
            waiter,
            since: Instant::now(),
            idle: None,
            granted: None,
            woken: (0, Instant::now()),
            reported: false,
        };
        let mut entries = self.entries.lock();
        let number = entries.next;
        entries.next += 1;
        entries.by_number.insert(number, entry);
        Registration {
            waiters: self,
            number,
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.waiters.entries.lock().by_number.remove(&self.number);
    }
}
