//! Outcomes in memory. One mutex guards them, so each event below is atomic.
//!
//! A key keeps the success with the highest token. It is *provisional* while a run with a higher
//! token is in flight, with or without a lease, and *final* after that. Callers see only a final
//! success.
//!
//! - Without a success, a caller that gets the lease runs. The key is forgotten with its last run.
//! - With a provisional one, such a caller waits, or fails after the timeout. A success with a
//!   higher token replaces it. It becomes final when a run ends in any way, and no higher token
//!   runs.
//! - With a final one, such a caller gets the outcome. No run changes it.
//!
//! A caller waits by keeping the key's lease and queuing for the next one. So a caller checks the
//! timeout each time that lease expires. The run that makes the success final releases the lease,
//! which wakes the queue.
//!
//! Calls are numbered as they arrive. A success is for all that arrived before it became final,
//! however short the time for which it is kept. After that time it is *overdue*: it stays for those
//! calls alone, until the last one ends.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::{Fingerprint, Once, OnceError};
use crate::{FencingToken, Key, Timestamp};

pub(super) struct Outcomes<T> {
    runs: HashMap<Key, Runs>,
    successes: HashMap<Key, Success<T>>,
    /// When final successes are forgotten.
    ends: BTreeSet<(Timestamp, Key)>,
    /// The calls that are in flight, and the number of the next one.
    calls: BTreeSet<(Key, u64)>,
    next_call: u64,
    /// By key and `first_later_call`.
    overdue: BTreeMap<(Key, u64), Success<T>>,
}

/// Exists while a run of the key is in flight.
#[derive(Default)]
struct Runs {
    tokens: BTreeSet<FencingToken>,
    /// The highest token that has begun. Its run may have ended.
    newest: Option<FencingToken>,
    /// That of the first run that had one.
    fingerprint: Option<Fingerprint>,
    /// The lease of the caller that waits for the success to become final.
    waiter: Option<FencingToken>,
}

struct Success<T> {
    outcome: T,
    token: FencingToken,
    fingerprint: Option<Fingerprint>,
    /// `None` while it is provisional.
    until: Option<Timestamp>,
    /// The number of the first call that arrived after it had become final.
    first_later_call: u64,
    /// When callers stop waiting for it to become final.
    timeout: Timestamp,
    /// A run with a higher token has begun.
    is_overtaken: bool,
}

impl<T> Outcomes<T> {
    pub(super) fn new() -> Self {
        Self {
            runs: HashMap::new(),
            successes: HashMap::new(),
            ends: BTreeSet::new(),
            calls: BTreeSet::new(),
            next_call: 0,
            overdue: BTreeMap::new(),
        }
    }

    /// The key's success, unless a run may still replace it.
    fn winner(&mut self, key: Key) -> Option<&mut Success<T>> {
        let highest = self.runs.get(&key).and_then(|runs| runs.tokens.last());
        let success = self.successes.get_mut(&key)?;
        (highest <= Some(&success.token)).then_some(success)
    }

    /// Ends a run. If that makes a success final, it is kept `until` then, and the waiter's lease
    /// is returned.
    fn end(&mut self, key: Key, token: FencingToken, until: Timestamp) -> Option<FencingToken> {
        let runs = self.runs.get_mut(&key)?;
        let waiter = runs.waiter;
        runs.tokens.remove(&token);
        if runs.tokens.is_empty() {
            self.runs.remove(&key);
        }
        let next_call = self.next_call;
        let success = self.winner(key).filter(|success| success.until.is_none())?;
        success.until = Some(until);
        success.first_later_call = next_call;
        self.ends.insert((until, key));
        waiter
    }

    /// Forgets the successes that were kept for long enough.
    fn forget(&mut self, now: Timestamp) {
        while let Some(&(until, key)) = self.ends.first()
            && until <= now
        {
            self.ends.pop_first();
            if let Some(success) = self.successes.remove(&key)
                && self.has_call_before(key, success.first_later_call)
            {
                let overdue_key = (key, success.first_later_call);
                self.overdue.entry(overdue_key).or_insert(success);
            }
        }
    }

    fn has_call_before(&self, key: Key, number: u64) -> bool {
        self.calls.range((key, 0)..(key, number)).next().is_some()
    }

    /// The first success of the key that became final after that call had arrived, if it is
    /// overdue.
    fn overdue_for(&self, key: Key, call: u64) -> Option<(&(Key, u64), &Success<T>)> {
        self.overdue.range((key, call + 1)..=(key, u64::MAX)).next()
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

    /// Whether the key has a provisional success. If so, the lease of `token` is released when that
    /// becomes final.
    pub(super) fn must_wait<E>(&self, key: Key, token: FencingToken) -> Result<bool, OnceError<E>> {
        let now = self.locks.now();
        let outcomes = &mut *self.outcomes.lock();
        let provisional = outcomes
            .successes
            .get(&key)
            .filter(|success| success.until.is_none());
        let Some((success, runs)) = provisional.zip(outcomes.runs.get_mut(&key)) else {
            return Ok(false);
        };
        self.check(runs.fingerprint.as_deref())?;
        if success.timeout <= now {
            return Err(OnceError::StillRunning);
        }
        runs.waiter = runs.waiter.max(Some(token));
        Ok(true)
    }

    fn answer<E>(&self, success: &Success<T>) -> Result<T, OnceError<E>> {
        self.check(success.fingerprint.as_deref())?;
        Ok(success.outcome.clone())
    }
}

/// A call that has found no outcome at its arrival.
pub(super) struct Call<'o, T> {
    once: &'o Once<T>,
    key: Key,
    number: u64,
}

impl<'o, T: Clone> Call<'o, T> {
    pub(super) fn arrive(once: &'o Once<T>, key: Key) -> Self {
        let mut outcomes = once.outcomes.lock();
        let number = outcomes.next_call;
        outcomes.next_call += 1;
        outcomes.calls.insert((key, number));
        Self { once, key, number }
    }

    /// Whether the key has a success, which may be provisional.
    pub(super) fn has_success(&self) -> bool {
        self.once.outcomes.lock().successes.contains_key(&self.key)
    }

    /// The answer, if the key has a final success for this call.
    pub(super) fn answer<E>(&self) -> Option<Result<T, OnceError<E>>> {
        let now = self.once.locks.now();
        let mut outcomes = self.once.outcomes.lock();
        outcomes.forget(now);
        let overdue = outcomes
            .overdue_for(self.key, self.number)
            .map(|(_, success)| success);
        let success = overdue.or(outcomes.successes.get(&self.key))?;
        success.until.map(|_| self.once.answer(success))
    }
}

impl<T> Drop for Call<'_, T> {
    fn drop(&mut self) {
        let mut outcomes = self.once.outcomes.lock();
        outcomes.calls.remove(&(self.key, self.number));
        while let Some((&overdue_key, _)) = outcomes.overdue_for(self.key, self.number)
            && !outcomes.has_call_before(self.key, overdue_key.1)
        {
            outcomes.overdue.remove(&overdue_key);
        }
    }
}

/// An operation that runs. If this is dropped before it has finished, it has failed.
pub(super) struct OnceRun<'o, T> {
    once: &'o Once<T>,
    key: Key,
    token: FencingToken,
    began: Timestamp,
}

impl<'o, T: Clone> OnceRun<'o, T> {
    /// Begins a run; `None` if the key has a success, or if a higher token has come first.
    pub(super) fn begin<E>(
        call: &Call<'o, T>,
        token: FencingToken,
    ) -> Result<Option<Self>, OnceError<E>> {
        let once = call.once;
        let key = call.key;
        let began = once.locks.now();
        let mut outcomes = once.outcomes.lock();
        outcomes.forget(began);
        if outcomes.successes.contains_key(&key) || outcomes.overdue_for(key, call.number).is_some()
        {
            return Ok(None);
        }
        let runs = outcomes.runs.entry(key).or_default();
        if runs.newest > Some(token) {
            return Ok(None);
        }
        once.check(runs.fingerprint.as_deref())?;
        if runs.fingerprint.is_none() {
            runs.fingerprint.clone_from(&once.fingerprint);
        }
        runs.newest = Some(token);
        runs.tokens.insert(token);
        Ok(Some(Self {
            once,
            key,
            token,
            began,
        }))
    }

    /// Notes the success, unless there is one with a higher token.
    pub(super) fn finish(&self, outcome: T) {
        let now = self.once.locks.now();
        // Later runs have begun by now, and are likely to take as long as this one.
        let expected = now.saturating_add(now.saturating_duration_since(self.began));
        let mut outcomes = self.once.outcomes.lock();
        if outcomes
            .successes
            .get(&self.key)
            .map(|success| success.token)
            < Some(self.token)
        {
            let newest = outcomes.runs.get(&self.key).and_then(|runs| runs.newest);
            let success = Success {
                outcome,
                token: self.token,
                fingerprint: self.once.fingerprint.clone(),
                until: None,
                first_later_call: 0,
                timeout: expected.saturating_add(self.once.ttl),
                is_overtaken: newest > Some(self.token),
            };
            outcomes.successes.insert(self.key, success);
        }
    }

    /// The key's success so far, with the token of its run. That may be a later run than this one.
    pub(super) fn success(&self) -> Option<(FencingToken, T)> {
        let outcomes = self.once.outcomes.lock();
        let success = outcomes.successes.get(&self.key)?;
        Some((success.token, success.outcome.clone()))
    }

    /// The answer to the caller of a run that has finished; `None` while a later run may replace
    /// the success.
    pub(super) fn answer<E>(&self) -> Option<Result<T, OnceError<E>>> {
        let mut outcomes = self.once.outcomes.lock();
        let success = outcomes.winner(self.key)?;
        Some(if success.is_overtaken {
            Err(OnceError::Overtaken { token: self.token })
        } else {
            self.once.answer(success)
        })
    }
}

impl<T> Drop for OnceRun<'_, T> {
    fn drop(&mut self) {
        let until = self.once.locks.now().saturating_add(self.once.kept);
        let waiter = self.once.outcomes.lock().end(self.key, self.token, until);
        if let Some(waiter) = waiter {
            // If it has expired, the queue has been woken already.
            self.once.locks.release_in_background(self.key, waiter);
        }
    }
}
