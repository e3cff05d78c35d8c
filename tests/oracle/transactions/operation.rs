//! The operations on transactions, made of bytes. Each byte is a choice, taken modulo what there is to choose from, so
//! any bytes make a meaningful sequence.

use std::ops::{Bound, RangeBounds};
use std::sync::LazyLock;

use tenure::{Mode, Prevention, Victim};

/// So many transactions run at once.
pub(crate) const TRANSACTIONS: usize = 5;

const NUMBERS: [u64; 6] = [0, 1, 2, 3, u64::MAX - 1, u64::MAX];
/// Among them numbers, a string between two numbers, and strings around the length that needs memory of its own.
const STRINGS: [&[u8]; 8] = [
    b"",
    &[0, 0, 0, 0, 0, 0, 0, 1],
    &[0, 0, 0, 0, 0, 0, 0, 1, 0],
    &[0, 0, 0, 0, 0, 0, 0, 2],
    b"fifteen letters",
    b"fifteen letters\0",
    b"fifteen letters and more",
    &[255; 16],
];

/// The strings at which a range can begin. If two ranges overlap, they share one of these.
static PROBES: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let numbers = NUMBERS
        .iter()
        .chain(&[4])
        .map(|it| it.to_be_bytes().to_vec());
    let strings = STRINGS
        .iter()
        .flat_map(|&it| [it.to_vec(), [it, &[0]].concat()]);
    numbers.chain(strings).collect()
});

/// The choices that are left.
pub(crate) struct Choices<'b>(pub(crate) &'b [u8]);

impl Choices<'_> {
    fn below(&mut self, end: usize) -> usize {
        usize::from(self.0.split_off_first().copied().unwrap_or(0)) % end
    }

    fn of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    fn bounds<T: Copy>(&mut self, all: &[T]) -> (Bound<T>, Bound<T>) {
        let mut ends = [self.below(all.len()), self.below(all.len())];
        // Most ranges are not empty.
        if self.below(8) > 0 {
            ends.sort_unstable();
        }
        let bounds = ends.map(|at| match self.below(6) {
            0..3 => Bound::Included(all[at]),
            3 | 4 => Bound::Excluded(all[at]),
            _ => Bound::Unbounded,
        });
        bounds.into()
    }
}

/// The options of the manager, and what is locked most.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setting {
    pub(crate) victim: Victim,
    pub(crate) prevention: Option<Prevention>,
    /// Whether `deadlock_detection` is on. Transactions don't depend on it.
    pub(crate) detects_all: bool,
    /// Whether a subscriber follows events, which takes each lease through its key's queue.
    pub(crate) is_followed: bool,
    /// The number of owner ids that the transactions share.
    pub(crate) owners: u64,
    /// Of 8 locks, so many are on keys.
    keys: usize,
}

impl Setting {
    pub(crate) fn new(choices: &mut Choices<'_>) -> Self {
        // With `deadlock_detection`, an owner counts as one thread of control.
        let (detects_all, owners) = choices.of(&[(false, 8), (false, 8), (true, 8), (false, 2)]);
        Self {
            victim: choices.of(&[Victim::Requester, Victim::Youngest, Victim::FewestLocks]),
            prevention: choices.of(&[
                None,
                None,
                Some(Prevention::WaitDie),
                Some(Prevention::WoundWait),
            ]),
            detects_all,
            is_followed: choices.below(4) == 1,
            owners,
            keys: choices.of(&[0, 3, 8]),
        }
    }
}

/// What a lock is on.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    Key(u64),
    Number(u64),
    Numbers((Bound<u64>, Bound<u64>)),
    String(&'static [u8]),
    Strings((Bound<&'static [u8]>, Bound<&'static [u8]>)),
}

/// The bits of a cover that stand for keys. The others stand for [`PROBES`].
pub(crate) const KEYS: u64 = 0b111;

impl Target {
    fn new(choices: &mut Choices<'_>, setting: Setting) -> Self {
        if choices.below(8) < setting.keys {
            return Self::Key(choices.of(&[0, 1, 2]));
        }
        match choices.below(8) {
            0..3 => Self::Number(choices.of(&[1, 1, 2, 2, 3, u64::MAX])),
            3..6 => Self::Numbers(choices.bounds(&NUMBERS)),
            6 => Self::String(choices.of(&STRINGS)),
            _ => Self::Strings(choices.bounds(&STRINGS)),
        }
    }

    pub(crate) fn is_range(self) -> bool {
        matches!(self, Self::Numbers(_) | Self::Strings(_))
    }

    /// One bit for each key and string that it covers.
    pub(crate) fn cover(self) -> u64 {
        let has = |probe: &[u8]| match self {
            Self::Key(_) => false,
            Self::Number(number) => probe == number.to_be_bytes(),
            // From its first number to its last one, with the strings in between.
            Self::Numbers(range) => {
                let numbers = NUMBERS.iter().chain(&[4, u64::MAX - 2]);
                let mut inside = numbers
                    .filter(|it| range.contains(it))
                    .map(|it| it.to_be_bytes());
                inside.clone().any(|it| &it[..] <= probe) && inside.any(|it| &it[..] >= probe)
            }
            Self::String(string) => probe == string,
            Self::Strings(range) => RangeBounds::<[u8]>::contains(&range, probe),
        };
        match self {
            Self::Key(key) => 1 << key,
            _ => (KEYS.count_ones()..)
                .zip(&*PROBES)
                .map(|(bit, it)| u64::from(has(it)) << bit)
                .sum(),
        }
    }
}

/// The options of a transaction. Times are in ticks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) ttl: u64,
    pub(crate) age: Option<u64>,
    pub(crate) max_hold: Option<u64>,
    pub(crate) has_handle: bool,
}

impl Options {
    pub(crate) fn new(choices: &mut Choices<'_>, setting: Setting) -> Self {
        let ages = if setting.prevention.is_some() { 7 } else { 2 };
        Self {
            ttl: choices.of(&[6, 15, 300]),
            age: (choices.below(8) < ages).then(|| choices.of(&[0, 1, 2, 3])),
            max_hold: choices.of(&[None, None, None, None, Some(4), Some(11), Some(60)]),
            has_handle: choices.below(3) == 1,
        }
    }
}

/// An operation on one transaction, or on the manager. A number chooses one of the locks, savepoints or waits.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    Lock(Target, Mode),
    TryLock(Target, Mode),
    /// Gives up the wait.
    Cancel,
    /// Asks for the same as last time, as a wait in slices does.
    Again,
    Unlock(usize),
    Save,
    RollBack(usize),
    KeepAlive,
    Abort,
    Prepare,
    Restart,
    /// Ends the transaction, and begins one with these options.
    Commit(Options),
    Revoke(usize),
    FailWaiter(usize),
    Pass(u64),
    /// Goes on with a manager that is restored from a checkpoint. All other transactions are resumed, and this one if
    /// the flag is set.
    Restore(bool),
}

impl Operation {
    pub(crate) fn new(choices: &mut Choices<'_>, setting: Setting) -> (usize, Self) {
        use Mode::{Exclusive, IntentionExclusive, IntentionShared, Shared};
        let modes = [
            Exclusive,
            Exclusive,
            Shared,
            Shared,
            Shared,
            IntentionShared,
            IntentionExclusive,
            Mode::SharedIntentionExclusive,
        ];
        let operation = match choices.below(64) {
            0..28 => Self::Lock(Target::new(choices, setting), choices.of(&modes)),
            28..33 => Self::TryLock(Target::new(choices, setting), choices.of(&modes)),
            33..35 => Self::Cancel,
            35..39 => Self::Again,
            39..42 => Self::Unlock(choices.below(256)),
            42..45 => Self::Save,
            45..48 => Self::RollBack(choices.below(256)),
            48 => Self::KeepAlive,
            49 => Self::Abort,
            50 => Self::Prepare,
            51..54 => Self::Restart,
            54..58 => Self::Commit(Options::new(choices, setting)),
            58 if choices.below(2) == 0 => Self::Revoke(choices.below(256)),
            58 => Self::FailWaiter(choices.below(256)),
            59 if choices.below(4) == 0 => Self::Restore(choices.below(4) > 0),
            _ => Self::Pass(choices.of(&[1, 1, 2, 3, 5, 17])),
        };
        (choices.below(TRANSACTIONS), operation)
    }
}
