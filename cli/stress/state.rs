//! The state that waiting workers share with each other and with the watchdog.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use tenure::{Key, OwnerId};

use super::args::Args;
use super::holding::Setup;
use super::latencies::Latencies;
use super::occupancy::Occupancy;
use super::progress::Progress;
use super::queue::Queue;
use super::waiters::Waiters;

/// Time for a busy machine, beside the TTLs.
const STUCK: Duration = Duration::from_secs(10);
/// The most TTLs for which one worker can keep another waiting: four keys, each renewed three times.
const LONGEST: u32 = 16;

/// Everything that the workers share.
#[derive(Debug)]
pub(super) struct SharedState {
    pub(super) setup: Setup,
    pub(super) histories: Vec<KeyHistory>,
    pub(super) by_key: HashMap<Key, u32>,
    pub(super) waiters: Waiters,
    pub(super) progress: Progress,
    owners: AtomicU64,
    lull: AtomicBool,
    stopping: AtomicBool,
    pub(super) pause: Duration,
    /// The latencies of a soak.
    pub(super) latencies: Option<Arc<Latencies>>,
}

/// The leases and the waiters that one key has had. Its [`KeyCheck`](super::key::KeyCheck) has the rest.
#[derive(Debug)]
pub(super) struct KeyHistory {
    pub(super) key: Key,
    pub(super) occupancy: Occupancy,
    pub(super) queue: Queue,
}

impl SharedState {
    pub(super) fn new(setup: Setup, args: &Args, latencies: Option<Arc<Latencies>>) -> Self {
        let histories: Vec<KeyHistory> = (0..args.keys())
            .map(|key| KeyHistory {
                key: setup.manager.key(key),
                occupancy: Occupancy::default(),
                queue: Queue::default(),
            })
            .collect();
        Self {
            by_key: (0..)
                .zip(&histories)
                .map(|(at, history)| (history.key, at))
                .collect(),
            histories,
            setup,
            waiters: Waiters::default(),
            progress: Progress::new(args.waiting_workers()),
            owners: AtomicU64::new(0),
            lull: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            pause: args.pause(),
            latencies,
        }
    }

    /// The greatest token of a key, of the grants that have returned.
    pub(super) fn highest(&self, key: Key) -> u64 {
        let at = self.by_key.get(&key);
        at.map_or(0, |&at| self.setup.checked[at as usize].before().highest)
    }

    /// Ends the run.
    pub(super) fn stop(&self) {
        self.stopping.store(true, SeqCst);
    }

    /// Whether the run is over.
    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(SeqCst)
    }

    /// Begins a lull, or ends it.
    pub(super) fn set_lull(&self, lull: bool) {
        self.lull.store(lull, SeqCst);
    }

    /// Whether no worker may give up or ask anew until all waiters have been served.
    ///
    /// A new acquisition of a key makes the manager look after that key, which would help a forgotten waiter.
    pub(super) fn is_quiet(&self) -> bool {
        self.lull.load(SeqCst) || self.is_stopping()
    }

    /// A time that no wait reaches, even if all other workers come first on each of several keys, and renew
    /// their leases as often as a worker ever does.
    pub(super) fn stuck(&self) -> Duration {
        STUCK + self.setup.ttl * self.progress.workers() * LONGEST
    }

    /// An owner that no other acquisition has.
    pub(super) fn owner(&self) -> OwnerId {
        OwnerId(self.owners.fetch_add(1, SeqCst))
    }

    pub(super) fn history(&self, key: u32) -> &KeyHistory {
        &self.histories[key as usize]
    }
}
