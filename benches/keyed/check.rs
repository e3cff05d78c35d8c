//! Checks that a contender excludes and cleans up, before its speed means anything.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tenure_harness::check::{Checked, in_time};
use tokio::runtime::Runtime;

use crate::contenders::KeyedLock;
use crate::script::{Call, Key, Script};
use crate::turn::{self, Observer};

/// Runs a turn on a new table, and counts the holders of each key.
pub(crate) fn run<K: Key, L: KeyedLock<K>>(
    runtime: Arc<Runtime>,
    script: Arc<Script<K>>,
    length: Duration,
) -> Checked {
    in_time("a waiter never gets its key", move || {
        let locks = Arc::new(L::default());
        let holders = Arc::new(Holders {
            weights: script.keys.iter().map(|_| AtomicU64::new(0)).collect(),
            has_conflict: AtomicBool::new(false),
        });
        turn::run(&runtime, &locks, &script, Arc::clone(&holders), length);
        if holders.has_conflict.load(Ordering::Relaxed) {
            return Err("a writer shares its key with another holder");
        }
        if !locks.is_tidy() {
            return Err("it keeps an entry for a free key");
        }
        Ok(())
    })
}

/// Relaxed accesses suffice: a correct lock orders its holders.
struct Holders {
    /// For each key, the sum of the weights of its holders.
    weights: Vec<AtomicU64>,
    has_conflict: AtomicBool,
}

/// The weight of a writer, which is more than that of all readers together.
const WRITER: u64 = 1 << 32;

fn weight(call: &Call) -> u64 {
    match call {
        Call::Read(_) => 1,
        Call::Write(_) | Call::WriteAll(_) => WRITER,
    }
}

impl Observer for Arc<Holders> {
    fn enter(&self, call: &Call) {
        for &key in call.keys() {
            let others = self.weights[key].fetch_add(weight(call), Ordering::Relaxed);
            if others + weight(call) > WRITER {
                self.has_conflict.store(true, Ordering::Relaxed);
            }
        }
    }

    fn leave(&self, call: &Call) {
        for &key in call.keys() {
            self.weights[key].fetch_sub(weight(call), Ordering::Relaxed);
        }
    }
}
