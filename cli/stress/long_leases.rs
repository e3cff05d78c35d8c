//! Leases that stay held: under the workers' own with a large `--keys`, and in a spike.
//!
//! There may be a hundred million, so a key has one word here instead of the checker's log. No
//! lease may end by itself, and that word is enough for the checker's arguments then.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use rand::RngExt;
use tenure::{AcquireError, FencingToken, LockManager};

use super::checker::{check_grant, check_holder};
use super::tally::{Count, Tally, Violation};
use super::worker::Worker;

/// Long enough that no lease expires, however slow the machine is.
const TTL: Duration = Duration::from_hours(7 * 24);
/// One acquisition in so many is timed while the table fills. Two clock readings for each would
/// slow it down.
const TIMED_EVERY: usize = 16;

/// Every key with its latest token.
///
/// Each key has one *custodian* among the workers, the only one that holds it for long. The others
/// only try it. They must be refused while it is held, and release it at once if it was free.
#[derive(Debug)]
pub(super) struct LongLeases {
    manager: LockManager,
    /// `token << 1 | held by its custodian`. Tokens only rise, and so do these words, but for the
    /// last bit.
    words: Vec<AtomicU64>,
    workers: u32,
}

impl LongLeases {
    pub(super) fn new(manager: &LockManager, keys: u32, workers: u32) -> Self {
        let words: Vec<_> = (0..keys).map(|_| AtomicU64::new(0)).collect();
        // Zeroed memory is not resident until it is written, and would later count as the
        // manager's. A write of the value that it has may be optimized away.
        for word in &words {
            word.store(1, SeqCst);
            word.store(0, SeqCst);
        }
        Self {
            manager: manager.clone(),
            words,
            workers,
        }
    }

    /// Acquires every key of one custodian that is not held.
    pub(super) fn fill(&self, custodian: u32, mut tally: Tally) -> Tally {
        for (number, key) in self.keys_of(custodian).enumerate() {
            let word = self.words[key as usize].load(SeqCst);
            if is_held(word) {
                continue;
            }
            let answer = if number.is_multiple_of(TIMED_EVERY) {
                tally.timed(|| self.acquire(key, custodian))
            } else {
                self.acquire(key, custodian)
            };
            match answer {
                Ok(token) => self.granted(key, token, true, word, &mut tally),
                Err(error) => tally.unexpected(format!("filling key {key}"), error),
            }
        }
        tally
    }

    /// Releases the keys of one custodian from `first` on.
    pub(super) fn drain(&self, custodian: u32, first: u32, mut tally: Tally) -> Tally {
        for key in self.keys_of(custodian).filter(|&key| key >= first) {
            self.release(key, &mut tally);
        }
        tally
    }

    /// Makes a random call for a random key from `first` on.
    pub(super) fn visit(&self, first: u32, worker: &mut Worker) {
        let index = worker.index;
        let rng = &mut worker.rng;
        let tally = &mut worker.tally;
        let key = rng.random_range(first..self.words.len() as u32);
        let word = self.words[key as usize].load(SeqCst);
        let is_custodian = key % self.workers == index;
        if is_custodian && is_held(word) && rng.random() {
            return self.renew(key, word, tally);
        }
        if is_custodian {
            self.release(key, tally);
        }
        match tally.timed(|| self.acquire(key, index)) {
            Ok(token) if is_custodian => self.granted(key, token, true, word, tally),
            Ok(token) => {
                // The custodian clears the bit before it releases, and tokens never return: the
                // same word before and after means that the key was held in between.
                if is_held(word) && self.words[key as usize].load(SeqCst) == word {
                    let detail = format!("key {key}: granted {token} while {} was held", word >> 1);
                    tally.violate(Violation::Exclusion, detail);
                }
                self.granted(key, token, false, word, tally);
                self.end(key, token, tally);
            }
            Err(AcquireError::Held { token, .. }) => {
                tally[Count::Refusals] += 1;
                check_holder(format_args!("key {key}"), token, word >> 1, tally);
            }
            Err(error) => tally.unexpected(format!("key {key}"), error),
        }
    }

    /// Releases a key if its custodian holds it. Returns its latest token.
    pub(super) fn release(&self, key: u32, tally: &mut Tally) -> u64 {
        let word = self.words[key as usize].fetch_and(!1, SeqCst);
        if let (true, Ok(token)) = (is_held(word), FencingToken::new(word >> 1)) {
            self.end(key, token, tally);
        }
        word >> 1
    }

    fn renew(&self, key: u32, word: u64, tally: &mut Tally) {
        let token = FencingToken::new(word >> 1).expect("the word of a held key has a token");
        match self.manager.renew(key, token, TTL) {
            Ok(_) => tally[Count::Renewals] += 1,
            Err(error) => tally.violate(Violation::EarlyExpiry, format!("key {key}: {error}")),
        }
    }

    fn end(&self, key: u32, token: FencingToken, tally: &mut Tally) {
        match self.manager.release(key, token) {
            Ok(()) => tally[Count::Releases] += 1,
            Err(error) => tally.violate(Violation::EarlyExpiry, format!("key {key}: {error}")),
        }
    }

    fn acquire(&self, key: u32, worker: u32) -> Result<FencingToken, AcquireError> {
        let lease = self.manager.try_acquire(key, u64::from(worker), TTL)?;
        Ok(lease.detach())
    }

    /// Checks and records a grant. `before` is the key's word from before the call.
    fn granted(&self, key: u32, token: FencingToken, held: bool, before: u64, tally: &mut Tally) {
        tally[Count::Grants] += 1;
        check_grant(format_args!("key {key}"), token, before >> 1, tally);
        self.words[key as usize].fetch_max(token.get() << 1 | u64::from(held), SeqCst);
    }

    fn keys_of(&self, custodian: u32) -> impl Iterator<Item = u32> {
        (custodian..self.words.len() as u32).step_by(self.workers as usize)
    }
}

fn is_held(word: u64) -> bool {
    word & 1 == 1
}
