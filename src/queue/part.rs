//! A node's *part* of a transaction: its state on a node where it has no guard.
//!
//! The calls of a coordinator may be repeated, late, or sent to two nodes. So a part remembers
//! which locks it has given up, and which steps were rolled back.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Range;
use std::task::Waker;

use foldhash::fast::RandomState;

use super::{ByPosition, LockName};
use crate::types::{Interval, Key, Mode, OwnerId};

/// The steps at which a lock was asked for, each with its mode.
pub(crate) type Steps = Vec<(u64, Mode)>;

/// A request that has no answer yet, or whose task has not seen it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asking {
    pub(crate) key: Key,
    pub(crate) step: u64,
    pub(crate) mode: Mode,
}

/// See the head of this file. It is under the mutex of its transaction.
#[derive(Debug, Default)]
pub(crate) struct Part {
    /// A lock without an entry was taken by a guard, and no rollback by step releases it.
    pub(crate) steps: HashMap<Key, Steps, RandomState>,
    /// The same keys by step. Some may have been given up.
    pub(crate) by_step: BTreeSet<(u64, Key)>,
    /// The keys of its locks by position, so that an export finds those that are lost. Some may
    /// have been given up.
    pub(crate) keys_by_position: ByPosition<Key>,
    /// The steps that were rolled back: ends by starts. No two ranges meet.
    undone: BTreeMap<u64, u64>,
    /// The [`fingerprint`]s of the locks that the transaction has given up while they were in
    /// force.
    pub(crate) released: HashSet<u64, RandomState>,
    /// The same by position, so that an export has only its own.
    pub(crate) released_by_position: ByPosition<u64>,
    /// For those that are ranges in several shards: the pieces that are not known to be released.
    pub(crate) unreleased: HashMap<u64, Vec<Interval>, RandomState>,
    /// The earlier tokens of its upgraded locks. They count only while that lock is listed, since a
    /// takeover may undo an upgrade.
    pub(crate) earlier: BTreeMap<LockName, Vec<u64>>,
    /// The first lock that a commit has found lost.
    pub(crate) lost: Option<LockName>,
    /// Set if it has ended by an abort: with the transaction that has wounded it, if any.
    #[expect(
        clippy::option_option,
        reason = "the inner one is that of `Phase::Aborted`"
    )]
    pub(crate) aborted: Option<Option<OwnerId>>,
    /// The locks that it had when it was wounded.
    pub(crate) wounded: Vec<LockName>,
    /// It is forgotten after this tick, unless it has a live lock.
    pub(crate) kept_until: u64,
    /// The request that is running. One request at a time asks for a lock. Its step enters `steps`
    /// only with its grant, so that no export or delta has it before.
    pub(crate) asking: Option<Asking>,
    /// The requests that wait for that one to end.
    pub(crate) next: Vec<Waker>,
}

/// Identifies a lock within its transaction. Exports store it, so it is the same in every version.
pub(crate) fn fingerprint((key, token): LockName) -> u64 {
    let mix = |word: u64| (word ^ word >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let raw = key.as_raw();
    mix(mix(mix(raw as u64) ^ (raw >> 64) as u64) ^ token)
}

impl Part {
    /// A part with the locks of a guard.
    pub(crate) fn of_guard(steps: &HashMap<Key, Steps, RandomState>) -> Self {
        let mut part = Self::default();
        for (key, steps) in steps {
            part.add_steps(*key, steps);
        }
        part
    }

    /// Notes that a lock was asked for at these steps.
    pub(crate) fn add_steps(&mut self, key: Key, steps: &[(u64, Mode)]) {
        for &step in steps {
            if !self.has_step(key, step) {
                self.by_step.insert((step.0, key));
                self.steps.entry(key).or_default().push(step);
            }
        }
    }

    /// Takes little time for a new step, and for a recent one.
    pub(crate) fn has_step(&self, key: Key, step: (u64, Mode)) -> bool {
        let own = self.steps.get(&key).into_iter().flatten();
        self.by_step.contains(&(step.0, key)) && own.rev().any(|known| *known == step)
    }

    /// Takes out a step that has got no lock.
    pub(crate) fn remove_step(&mut self, key: Key, step: (u64, Mode)) {
        if let Entry::Occupied(mut own) = self.steps.entry(key) {
            if let Some(at) = own.get().iter().rposition(|known| *known == step) {
                own.get_mut().remove(at);
            }
            if own.get().is_empty() {
                own.remove();
            }
        }
    }

    /// Takes out the steps of a lock that were rolled back, once the lock has the mode of its
    /// others.
    pub(crate) fn remove_undone_steps(&mut self, key: Key) {
        if let Some(mut steps) = self.steps.remove(&key) {
            steps.retain(|(step, _)| !self.is_undone(*step));
            self.steps.insert(key, steps);
        }
    }

    pub(crate) fn is_undone(&self, step: u64) -> bool {
        let before = self.undone.range(..=step).next_back();
        before.is_some_and(|(_, &end)| step < end)
    }

    pub(crate) fn undone(&self) -> Vec<Range<u64>> {
        self.undone
            .iter()
            .map(|(&start, &end)| start..end)
            .collect()
    }

    /// Notes that these steps are rolled back. False if that was known.
    pub(crate) fn undo(&mut self, mut steps: Range<u64>) -> bool {
        let before = self.undone.range(..=steps.start).next_back();
        if steps.is_empty() || before.is_some_and(|(_, &end)| steps.end <= end) {
            return false;
        }
        while let Some((&start, &end)) = self.undone.range(..=steps.end).next_back()
            && end >= steps.start
        {
            self.undone.remove(&start);
            steps = start.min(steps.start)..end.max(steps.end);
        }
        self.undone.insert(steps.start, steps.end);
        true
    }

    /// The keys that were asked for at these steps.
    pub(crate) fn keys_at(&self, steps: &Range<u64>) -> impl Iterator<Item = Key> {
        let (later, end) = (
            self.by_step.range((steps.start, Key::from_raw(0))..),
            steps.end,
        );
        later
            .take_while(move |asked| asked.0 < end)
            .map(|asked| asked.1)
    }

    /// The mode that the remaining steps need, if any step of the lock was rolled back. The inner
    /// `None` says that no step remains.
    #[expect(clippy::option_option, reason = "three outcomes")]
    pub(crate) fn mode_after_rollback(&self, key: Key) -> Option<Option<Mode>> {
        let mut steps = self.steps.get(&key)?.iter();
        steps
            .any(|(step, _)| self.is_undone(*step))
            .then(|| self.standing_mode(key))
    }

    /// The mode that a lock needs for its steps that were not rolled back.
    pub(crate) fn standing_mode(&self, key: Key) -> Option<Mode> {
        let standing = self
            .steps
            .get(&key)?
            .iter()
            .filter(|(step, _)| !self.is_undone(*step));
        standing.map(|(_, mode)| *mode).reduce(Mode::join)
    }

    /// Whether all steps of a lock were rolled back.
    pub(crate) fn is_rolled_back(&self, key: Key) -> bool {
        let steps = self.steps.get(&key);
        steps.is_some_and(|all| all.iter().all(|(step, _)| self.is_undone(*step)))
    }

    /// Whether the lock was released, or a piece of it.
    pub(crate) fn has_released(&self, lock: LockName) -> bool {
        self.released.contains(&fingerprint(lock))
    }

    /// The pieces of such a lock that may still be held.
    pub(crate) fn rest_of(&self, lock: LockName) -> &[Interval] {
        self.unreleased
            .get(&fingerprint(lock))
            .map_or(&[], Vec::as_slice)
    }

    /// The tokens that a lock had before its upgrades, in their order.
    pub(crate) fn earlier_tokens(&self, lock: LockName) -> &[u64] {
        self.earlier.get(&lock).map_or(&[], Vec::as_slice)
    }

    /// Notes that the lock with that fingerprint was released at these positions, except for these
    /// pieces.
    pub(crate) fn add_released(
        &mut self,
        lock: u64,
        positions: Option<&Interval>,
        mut rest: Vec<Interval>,
    ) {
        let is_new = self.released.insert(lock);
        if is_new || positions.is_some() {
            self.released_by_position.insert(positions, lock);
        }
        if !is_new {
            let before = self.unreleased.remove(&lock).unwrap_or_default();
            let common = |piece| before.iter().filter_map(move |left| left.within(piece));
            rest = rest.iter().flat_map(common).collect();
        }
        if !rest.is_empty() {
            self.unreleased.insert(lock, rest);
        }
    }
}
