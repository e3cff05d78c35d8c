//! The keys and calls of a row. They are drawn before the timing, and all contenders get the same.

use std::array;
use std::hash::Hash;
use std::slice;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::Zipf;
use tenure::ToKey;

/// The number of keys that a task draws from, unless there is one hot key.
const KEYS: usize = 1024;
/// The number of calls after which a task starts over.
const CALLS: usize = 1024;
const ZIPF_TASKS: usize = 16;
/// As in YCSB.
const ZIPF_EXPONENT: f64 = 0.99;

/// A type of key that all contenders take.
pub(crate) trait Key: Clone + Hash + Ord + ToKey + Send + Sync + 'static {
    fn numbered(number: usize) -> Self;
}

impl Key for u64 {
    fn numbered(number: usize) -> Self {
        number as Self
    }
}

impl Key for String {
    /// Has 40 bytes.
    fn numbered(number: usize) -> Self {
        format!("objects/{number:032}")
    }
}

/// How tasks share keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contention {
    /// Each thread has one task, with keys of its own.
    Free,
    /// All tasks use one key.
    Hot { tasks: usize },
    /// All tasks draw from the same keys, by Zipf's law.
    Zipf,
}

/// The mix of calls.
#[derive(Clone, Copy)]
pub(crate) enum Calls {
    Writes,
    /// Nine of ten calls read.
    MostlyReads,
    /// Each call writes four different keys, in random order. A hot key is too few for that.
    FourWrites,
}

/// A call, with indices into [`Script::keys`].
pub(crate) enum Call {
    Read(usize),
    Write(usize),
    WriteAll([usize; 4]),
}

impl Call {
    pub(crate) fn keys(&self) -> &[usize] {
        match self {
            Self::Read(key) | Self::Write(key) => slice::from_ref(key),
            Self::WriteAll(keys) => keys,
        }
    }
}

pub(crate) struct Script<K> {
    pub(crate) keys: Vec<K>,
    /// The calls of each task.
    pub(crate) tasks: Vec<Vec<Call>>,
    /// Whether a holder yields once. Otherwise, tasks on one thread would never find a key held.
    pub(crate) yields: bool,
}

impl<K: Key> Script<K> {
    pub(crate) fn new(contention: Contention, calls: Calls, threads: usize) -> Self {
        let (tasks, keys) = match contention {
            Contention::Free => (threads, threads * KEYS),
            Contention::Hot { tasks } => (tasks, 1),
            Contention::Zipf => (ZIPF_TASKS, KEYS),
        };
        Self {
            keys: (0..keys).map(K::numbered).collect(),
            tasks: (0..tasks)
                .map(|task| draw_calls(task, contention, calls))
                .collect(),
            yields: contention != Contention::Free,
        }
    }
}

fn draw_calls(task: usize, contention: Contention, calls: Calls) -> Vec<Call> {
    let rng = &mut SmallRng::seed_from_u64(task as u64);
    let zipf = Zipf::new(KEYS as f64, ZIPF_EXPONENT).expect("at least one key");
    let key = |rng: &mut SmallRng| match contention {
        Contention::Free => task * KEYS + rng.random_range(0..KEYS),
        Contention::Hot { .. } => 0,
        Contention::Zipf => rng.sample(zipf) as usize - 1,
    };
    (0..CALLS)
        .map(|_| match calls {
            Calls::MostlyReads if rng.random_ratio(9, 10) => Call::Read(key(rng)),
            Calls::MostlyReads | Calls::Writes => Call::Write(key(rng)),
            Calls::FourWrites => Call::WriteAll(draw_distinct(|| key(rng))),
        })
        .collect()
}

fn draw_distinct(mut draw: impl FnMut() -> usize) -> [usize; 4] {
    loop {
        let keys = array::from_fn(|_| draw());
        if (1..keys.len()).all(|at| !keys[..at].contains(&keys[at])) {
            return keys;
        }
    }
}
