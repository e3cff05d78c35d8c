//! The content of a checkpoint, and its validation.
//!
//! Times are in nanoseconds from the checkpoint's `now`. Everything is sorted, so equal states give
//! equal bytes.

use super::ranges::check_length;
use super::{RestoreError, SavedRange};
use crate::clock::limits::{MAX_TICK, MIN_TICK};
use crate::table::{MOST_SHARERS, table_can_hold};
use crate::types::{
    Attributes, FencingToken, HashSeed, KINDS, Key, KeyHash, MAX_PERMITS, Mode, Nanos, OwnerId,
    Timestamp, Token, are_compatible,
};

/// The highest floor that can be restored. It leaves 2^55 tokens above it.
pub(crate) const MAX_FLOOR: Token = Token(FencingToken::MAX.get() - (1 << 55));

/// The highest value to which a floor can be raised. It leaves 2^55 tokens up to [`MAX_FLOOR`],
/// which the restored manager can grant before its own checkpoints can't be restored.
pub(crate) const MAX_RAISED: Token = Token(MAX_FLOOR.0 - (1 << 55));

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    /// Only its secret: see `hash`.
    pub(crate) seed: HashSeed,
    pub(crate) tick: Nanos,
    /// The reading of the manager's clock.
    pub(crate) now: Timestamp,
    pub(crate) floor: Token,
    /// Only for replicas.
    pub(crate) log: Option<Log>,
    /// Sorted by key and token. The holds of a lease are in the order of their arrival.
    pub(crate) leases: Vec<Saved>,
    /// Keys in a lock-delay or minimum hold; sorted.
    pub(crate) kept: Vec<SavedDelay>,
    /// The limits that calls have set; sorted by key.
    pub(crate) limits: Vec<(Key, u32)>,
    /// Sorted by key and token.
    pub(crate) ranges: Vec<SavedRange>,
    pub(crate) hash: KeyHash,
}

/// The part that only replicas have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Log {
    pub(crate) last_applied: u64,
    /// The limit on which the replicas have agreed.
    pub(crate) max_leases: u32,
}

/// A hold of a lease. Most leases have one.
///
/// Its times count from the moment of its checkpoint or export. In a journal they count from the
/// origin of a clock: see [`Nanos::after_origin`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Saved {
    pub(crate) key: Key,
    pub(crate) owner: OwnerId,
    pub(crate) token: Token,
    pub(crate) mode: Mode,
    /// The number of identical holds. Only format 1 has stored more than one. The name is stored.
    pub(crate) entries: u32,
    pub(crate) remaining: Nanos,
    #[cfg_attr(feature = "serde", serde(rename = "terms"))]
    pub(crate) options: Option<SavedOptions>,
    /// Only the first hold of a lease has them, unless they are the default. A checkpoint lists
    /// them apart (`bytes.rs`).
    #[cfg_attr(feature = "serde", serde(skip))]
    pub(crate) attributes: Option<Box<Attributes>>,
}

/// The options of a hold; not all zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct SavedOptions {
    /// After an unclean end, the key is blocked for so long.
    pub(crate) lock_delay: Nanos,
    /// The key is granted to no other acquisition for so long from `now`.
    pub(crate) min_hold: Nanos,
    /// The lease ends after this time at the latest.
    pub(crate) max_hold: Option<Nanos>,
    /// The automatic renewal of the lease. Exports have it. In a checkpoint of an earlier version
    /// it is ignored, since the lease's guard is gone.
    pub(crate) renewal: Option<Renewal>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct Renewal {
    pub(crate) ttl: Nanos,
    /// The time of the next renewal.
    pub(crate) due: Nanos,
}

impl Renewal {
    /// As `due`: no caller has taken the hold yet. The renewal begins when its guard has renewed
    /// it.
    pub(crate) const UNTAKEN: Nanos = Nanos::MAX;
}

/// A key in a lock-delay or minimum hold after its last lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub(crate) struct SavedDelay {
    pub(crate) key: Key,
    pub(crate) remaining: Nanos,
}

impl Saved {
    /// Returns `true` if the table can hold all of these, the leases of one key, without a queue.
    pub(crate) fn fit_table(leases: &[Self]) -> bool {
        let single = leases.is_sorted_by(|one, next| one.token < next.token);
        leases.len() <= MOST_SHARERS && single && leases.iter().all(Self::is_plain)
    }

    /// Returns `true` if nothing about this hold itself needs a queue.
    fn is_plain(&self) -> bool {
        table_can_hold(self.mode) && self.is_bare()
    }

    /// Returns `true` if it has nothing but its owner, its mode and its deadline.
    pub(crate) fn is_bare(&self) -> bool {
        self.entries == 1 && self.options.is_none() && self.attributes.is_none()
    }

    /// Returns the attributes of its lease, if it is the first hold.
    pub(crate) fn attributes(&self) -> Attributes {
        self.attributes.as_deref().cloned().unwrap_or_default()
    }

    fn has_max_hold(&self) -> bool {
        self.options
            .is_some_and(|options| options.max_hold.is_some())
    }

    /// Returns `true` if both are holds of the same lease.
    pub(crate) fn is_of(&self, other: &Self) -> bool {
        self.name() == other.name()
    }

    /// Returns the key and the token, by which leases are sorted.
    pub(crate) fn name(&self) -> (Key, Token) {
        (self.key, self.token)
    }
}

impl Content {
    /// Sorted leases, delayed keys, limits and ranges alone, as the export of a shard has them.
    pub(crate) fn of_leases(
        leases: Vec<Saved>,
        kept: Vec<SavedDelay>,
        limits: Vec<(Key, u32)>,
        ranges: Vec<SavedRange>,
    ) -> Self {
        Self {
            seed: HashSeed::new(0),
            tick: Nanos(MIN_TICK.as_nanos() as u64),
            now: Timestamp::ZERO,
            floor: MAX_FLOOR,
            log: None,
            leases,
            kept,
            limits,
            ranges,
            hash: KeyHash::SipHash,
        }
    }

    /// This content, with the seed that has made its keys.
    pub(crate) fn with_seed(self, seed: HashSeed) -> Self {
        Self {
            seed: HashSeed::new(seed.get()),
            hash: seed.key_hash(),
            ..self
        }
    }

    /// The seed with its hash.
    pub(crate) fn key_seed(&self) -> HashSeed {
        self.seed.with_key_hash(self.hash)
    }

    /// Returns the leases, each with all its holds.
    pub(crate) fn by_lease(&self) -> impl Iterator<Item = &[Saved]> {
        self.leases.chunk_by(Saved::is_of)
    }

    /// Returns the number of leases.
    pub(crate) fn len(&self) -> usize {
        self.by_lease().count() + self.ranges.len()
    }

    /// Returns the leases, grouped by key.
    pub(crate) fn by_key(&self) -> impl Iterator<Item = &[Saved]> {
        self.leases.chunk_by(|one, other| one.key == other.key)
    }

    /// Returns the time for which the key stays in a lock-delay or minimum hold.
    pub(crate) fn delay_of(&self, key: Key) -> Option<Nanos> {
        let at = self.kept.binary_search_by_key(&key, |kept| kept.key).ok()?;
        Some(self.kept[at].remaining)
    }

    /// Returns the limit that a call has set for the key.
    pub(crate) fn limit_of(&self, key: Key) -> Option<u32> {
        let at = self.limits.binary_search_by_key(&key, |own| own.0).ok()?;
        Some(self.limits[at].1)
    }

    /// Returns the keys that have a delay or a limit, each once.
    pub(crate) fn marked_keys(&self) -> impl Iterator<Item = Key> {
        let limited = self.limits.iter().map(|own| own.0);
        let delayed = self.kept.iter().map(|kept| kept.key);
        delayed.chain(limited.filter(|&key| self.delay_of(key).is_none()))
    }

    /// Checks that a manager can be in this state. All other code relies on it.
    pub(crate) fn check(&self) -> Result<(), RestoreError> {
        let tick = self.tick.to_duration();
        if !(MIN_TICK..=MAX_TICK).contains(&tick) {
            return Err(RestoreError::Tick { tick });
        }
        if self.floor > MAX_FLOOR {
            return Err(RestoreError::Floor {
                floor: self.floor.0,
            });
        }
        for pair in self.leases.windows(2) {
            let lease = &pair[0];
            let next = &pair[1];
            if lease.name() > next.name() {
                return Err(RestoreError::Order { key: next.key });
            }
            let is_first = next.entries != 1 || next.attributes.is_some();
            if lease.is_of(next) && (lease.owner != next.owner || is_first) {
                let key = next.key;
                let reason = "has holds that are not of one lease";
                return Err(RestoreError::Lease { key, reason });
            }
        }
        for pair in self.kept.windows(2) {
            if pair[0].key >= pair[1].key {
                return Err(RestoreError::Order { key: pair[1].key });
            }
        }
        if let Some(pair) = self.limits.windows(2).find(|pair| pair[0].0 >= pair[1].0) {
            return Err(RestoreError::Order { key: pair[1].0 });
        }
        for &(key, of) in &self.limits {
            if !(Mode::Permit { of }).is_valid() {
                return Err(RestoreError::Modes { key });
            }
        }
        for lease in &self.leases {
            self.check_lease(lease)?;
        }
        for &SavedDelay { key, remaining } in &self.kept {
            check_length(key, remaining)?;
        }
        for range in &self.ranges {
            range.check(self.floor)?;
        }
        if let Some(pair) = self
            .ranges
            .windows(2)
            .find(|pair| pair[0].name() >= pair[1].name())
        {
            return Err(RestoreError::Order { key: pair[1].key });
        }
        for leases in self.by_key() {
            check_modes(leases, self.limit_of(leases[0].key).is_some())?;
        }
        self.log.map_or(Ok(()), |log| self.check_log(log))
    }

    fn check_lease(&self, lease: &Saved) -> Result<(), RestoreError> {
        let key = lease.key;
        if !(Token(1)..=self.floor).contains(&lease.token) {
            return Err(RestoreError::Token {
                key,
                token: lease.token.0,
                floor: self.floor.0,
            });
        }
        check_length(key, lease.remaining)?;
        if lease.entries == 0 {
            let reason = "was entered by nobody";
            return Err(RestoreError::Lease { key, reason });
        }
        if (lease.attributes.as_ref()).is_some_and(|own| !own.is_valid() || own.is_default()) {
            let reason = "has a value or permits that no lease can have";
            return Err(RestoreError::Lease { key, reason });
        }
        let Some(options) = &lease.options else {
            return Ok(());
        };
        if *options == SavedOptions::default() {
            let reason = "has options that say nothing";
            return Err(RestoreError::Lease { key, reason });
        }
        if options.max_hold.is_some_and(|most| most < lease.remaining) {
            let reason = "lasts longer than it may";
            return Err(RestoreError::Lease { key, reason });
        }
        if let Some(renewal) = &options.renewal {
            check_length(key, renewal.ttl)?;
            if options.max_hold.is_none() {
                let reason = "is renewed without end";
                return Err(RestoreError::Lease { key, reason });
            }
        }
        Ok(())
    }

    /// Checks the rules that apply only to replicas.
    fn check_log(&self, log: Log) -> Result<(), RestoreError> {
        let reason = if Token(log.last_applied) != self.floor {
            "its floor is not its log index"
        } else if self.len() + self.kept.len() > log.max_leases as usize {
            "it has more leases than it may"
        } else if !self.ranges.is_empty() {
            "it has locks in spaces"
        } else if self.leases.iter().any(Saved::has_max_hold) {
            "it renews leases by itself"
        } else if self.leases.iter().any(|own| own.attributes.is_some()) {
            "it has leases with a value or with several permits"
        } else if !self.limits.is_empty() {
            "it has limits that were set"
        } else {
            return Ok(());
        };
        Err(RestoreError::Replica { reason })
    }
}

/// Returns the mode of a lease with these holds: the strongest.
pub(crate) fn mode_of(holds: &[Saved]) -> Mode {
    let modes = holds.iter().map(|hold| hold.mode);
    let strongest = modes.reduce(|one, other| match (one, other) {
        // They may differ in the number of permits.
        (Mode::Permit { .. }, Mode::Permit { .. }) => one,
        _ => one.join(other),
    });
    strongest.unwrap_or_default()
}

/// Checks that these leases can be on one key at the same time.
fn check_modes(leases: &[Saved], has_set_limit: bool) -> Result<(), RestoreError> {
    if let [
        Saved {
            mode: Mode::Exclusive,
            ..
        },
    ] = leases
    {
        return Ok(());
    }
    let mut kinds = [0_usize; KINDS];
    // The limit that counts is that of the last request. It is not known, so the highest one is
    // used.
    let mut out = 0;
    let mut permits = 0;
    for holds in leases.chunk_by(Saved::is_of) {
        let mode = mode_of(holds);
        kinds[mode.kind() as usize] += 1;
        if let Mode::Permit { of } = mode {
            out += 1;
            permits = permits.max(of);
        }
    }
    // That limit may have been any.
    if has_set_limit {
        permits = MAX_PERMITS;
    }
    // Also of a hold that a stronger one hides.
    let in_range = leases.iter().all(|hold| match hold.mode {
        Mode::Permit { of } => (1..=MAX_PERMITS).contains(&of),
        _ => true,
    });
    match leases.first() {
        Some(first) if !in_range || out > permits || has_conflict(&kinds) => {
            Err(RestoreError::Modes { key: first.key })
        }
        _ => Ok(()),
    }
}

/// Returns `true` if two leases of a key exclude each other, given how many it has of each kind.
fn has_conflict(counts: &[usize; KINDS]) -> bool {
    for (kind, &count) in (0..).zip(counts) {
        for (other, &other_count) in (0..).zip(counts) {
            let has_both = count > 0 && other_count > usize::from(kind == other);
            if has_both && !are_compatible(kind, other) {
                return true;
            }
        }
    }
    false
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
