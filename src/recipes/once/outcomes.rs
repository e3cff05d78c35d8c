//! Outcomes in memory. One mutex guards them, so each event below is one step.
//!
//! A key has a *newest run* while the operation with the highest token is under way, and a *success* once any operation
//! has succeeded. Callers see only a final success.
//!
//! | newest run | success | a higher token arrives | the newest run succeeds | it fails | an older run succeeds |
//! |---|---|---|---|---|---|
//! | no | no | it runs | | | final |
//! | yes | no | it runs | final | the key is forgotten | provisional |
//! | yes | provisional | final; it does not run | replaced, and final | final | no change |
//! | no | final | it does not run | | | no change |

use std::collections::{BTreeSet, HashMap};

use super::{Fingerprint, Once, OnceError};
use crate::{FencingToken, Key, Timestamp};

pub(super) struct Outcomes<T> {
    /// The token and the fingerprint of each key's newest run.
    newest: HashMap<Key, (FencingToken, Option<Fingerprint>)>,
    successes: HashMap<Key, Success<T>>,
    /// When final successes are forgotten.
    ends: BTreeSet<(Timestamp, Key)>,
}

struct Success<T> {
    outcome: T,
    fingerprint: Option<Fingerprint>,
    /// `None` while it is provisional.
    until: Option<Timestamp>,
    /// A run with a higher token has failed.
    is_overtaken: bool,
}

impl<T> Outcomes<T> {
    pub(super) fn new() -> Self {
        Self {
            newest: HashMap::new(),
            successes: HashMap::new(),
            ends: BTreeSet::new(),
        }
    }

    fn newest(&self, key: Key) -> Option<FencingToken> {
        self.newest.get(&key).map(|(token, _)| *token)
    }

    /// Makes the key's success final, if it has one, and returns it.
    fn settle(&mut self, key: Key, until: Timestamp) -> Option<&mut Success<T>> {
        let success = self.successes.get_mut(&key)?;
        if success.until.is_none() {
            success.until = Some(until);
            self.ends.insert((until, key));
            self.newest.remove(&key);
        }
        Some(success)
    }

    /// Forgets what was kept for long enough.
    fn forget(&mut self, now: Timestamp) {
        while let Some(&(until, key)) = self.ends.first()
            && until <= now
        {
            self.ends.pop_first();
            self.successes.remove(&key);
        }
    }
}

impl<T: Clone> Once<T> {
    /// The answer to a caller, if the key has a final success.
    pub(super) fn known<E>(&self, key: Key) -> Option<Result<T, OnceError<E>>> {
        let now = self.locks.now();
        let outcomes = self.outcomes.lock();
        let success = outcomes.successes.get(&key)?;
        (now < success.until?).then(|| self.answer(success))
    }

    fn answer<E>(&self, success: &Success<T>) -> Result<T, OnceError<E>> {
        self.check(success.fingerprint.as_deref())?;
        Ok(success.outcome.clone())
    }
}

/// An operation that runs. If this is dropped before it has finished, it has failed.
pub(super) struct Run<'o, T> {
    once: &'o Once<T>,
    key: Key,
    token: FencingToken,
}

impl<T> Run<'_, T> {
    /// Until when a success is kept that becomes final now.
    fn until(&self) -> Timestamp {
        self.once.locks.now().saturating_add(self.once.kept)
    }
}

impl<'o, T: Clone> Run<'o, T> {
    /// Begins a run; `None` if the key has a success, or if a higher token has come first.
    pub(super) fn begin<E>(
        once: &'o Once<T>,
        key: Key,
        token: FencingToken,
    ) -> Result<Option<Self>, OnceError<E>> {
        let now = once.locks.now();
        let mut outcomes = once.outcomes.lock();
        outcomes.forget(now);
        if outcomes.newest(key) > Some(token)
            || outcomes
                .settle(key, now.saturating_add(once.kept))
                .is_some()
        {
            return Ok(None);
        }
        if let Some((_, fingerprint)) = outcomes.newest.get(&key) {
            once.check(fingerprint.as_deref())?;
        }
        outcomes
            .newest
            .insert(key, (token, once.fingerprint.clone()));
        Ok(Some(Self { once, key, token }))
    }

    /// Notes the success, and returns the caller's answer; `None` while a later run is under way.
    pub(super) fn finish<E>(&self, outcome: T) -> Option<Result<T, OnceError<E>>> {
        let until = self.until();
        let mut outcomes = self.once.outcomes.lock();
        let newest = outcomes.newest(self.key);
        let is_newest = newest == Some(self.token);
        if is_newest || !outcomes.successes.contains_key(&self.key) {
            let success = Success {
                outcome,
                fingerprint: self.once.fingerprint.clone(),
                until: None,
                is_overtaken: newest.is_none(),
            };
            outcomes.successes.insert(self.key, success);
        }
        (is_newest || newest.is_none()).then(|| self.settle(&mut outcomes, until))
    }

    /// The caller's answer, after it has waited for the lease of the later run.
    pub(super) fn conclude<E>(&self) -> Result<T, OnceError<E>> {
        let until = self.until();
        self.settle(&mut self.once.outcomes.lock(), until)
    }

    fn settle<E>(&self, outcomes: &mut Outcomes<T>, until: Timestamp) -> Result<T, OnceError<E>> {
        match outcomes.settle(self.key, until) {
            Some(success) if !success.is_overtaken => self.once.answer(success),
            _ => Err(OnceError::Overtaken { token: self.token }),
        }
    }
}

impl<T> Drop for Run<'_, T> {
    fn drop(&mut self) {
        let until = self.until();
        let mut outcomes = self.once.outcomes.lock();
        if outcomes.newest(self.key) == Some(self.token) {
            outcomes.newest.remove(&self.key);
            if let Some(success) = outcomes.settle(self.key, until) {
                success.is_overtaken = true;
            }
        }
    }
}
