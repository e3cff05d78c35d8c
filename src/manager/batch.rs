//! Acquiring leases on many independent keys.

use std::time::Duration;

use super::{Lease, LockManager};
use crate::engine::CHUNK;
use crate::error::AcquireError;
use crate::queue::PlainRequest;
use crate::types::{Key, OwnerId, ToKey, Token};

/// # Many independent keys
impl LockManager {
    /// Tries to acquire a lease on each of many independent keys. The answers are those of single
    /// calls of [`try_acquire`](Self::try_acquire), in the order of the keys.
    ///
    /// Faster than single calls in a large table. A key that occurs twice is granted once; the
    /// second answer is [`Held`](AcquireError::Held) by `owner`.
    ///
    /// This is not a transaction. Each key is granted or refused by itself, other threads may act
    /// in between, and a granted lease stays if another key was refused. For all or nothing, use
    /// [`acquire_all`](Self::acquire_all).
    ///
    /// To release many leases at once, use [`Lease::release_many`].
    ///
    /// # Cost
    ///
    /// One compare-and-swap for each grant, and lock-free, as with single calls. The clock is read
    /// and the TTL converted once for 32 keys. In a small table with the default clock there is
    /// nothing to gain, and this makes single calls.
    ///
    /// The gain is in memory latency: the loads of 32 keys are under way together, where single
    /// calls wait for each in turn. So it pays in a table that does not fit the processor's caches.
    ///
    /// The returned vector costs one allocation, which
    /// [`try_acquire_many_into`](Self::try_acquire_many_into) avoids.
    ///
    /// # Errors
    ///
    /// For each key, the errors of [`try_acquire`](Self::try_acquire).
    ///
    /// # Panics
    ///
    /// Does not panic by itself. If the iterator panics, the leases granted so far are released.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{AcquireError, Lease, LockManager};
    ///
    /// let locks = LockManager::new();
    /// let taken = locks.try_acquire("b", 1, Duration::from_secs(10))?;
    /// let answers = locks.try_acquire_many(["a", "b", "c"], 2, Duration::from_secs(10));
    /// assert!(answers[0].is_ok() && answers[2].is_ok());
    /// let Err(AcquireError::Held { owner, .. }) = answers[1] else { panic!("it is held") };
    /// assert_eq!(owner, taken.owner());
    ///
    /// let ended = Lease::release_many(answers.into_iter().flatten());
    /// assert_eq!(ended, [Ok(()), Ok(())]);
    /// # Ok::<(), AcquireError>(())
    /// ```
    #[must_use = "dropping the leases releases them"]
    pub fn try_acquire_many<K: ToKey>(
        &self,
        keys: impl IntoIterator<Item = K>,
        owner: impl Into<OwnerId>,
        ttl: Duration,
    ) -> Vec<Result<Lease<'_>, AcquireError>> {
        let keys = keys.into_iter();
        let mut answers = Vec::with_capacity(keys.size_hint().0);
        self.try_acquire_many_into(keys, owner, ttl, &mut answers);
        answers
    }

    /// Tries to acquire many leases like [`try_acquire_many`](Self::try_acquire_many), and appends
    /// the answers to `answers`.
    ///
    /// Reusing one vector avoids the allocation.
    ///
    /// # Errors
    ///
    /// For each key, the errors of [`try_acquire`](Self::try_acquire), in `answers`.
    ///
    /// # Panics
    ///
    /// Does not panic by itself. If the iterator panics, the answers so far are in `answers`.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{Lease, LockManager};
    ///
    /// let locks = LockManager::new();
    /// let (mut answers, mut ended) = (vec![], vec![]);
    /// for batch in [[1, 2, 3], [4, 5, 6]] {
    ///     locks.try_acquire_many_into(batch, 1, Duration::from_secs(10), &mut answers);
    ///     assert!(answers.iter().all(Result::is_ok));
    ///     Lease::release_many_into(answers.drain(..).flatten(), &mut ended);
    /// }
    /// assert_eq!(ended, [Ok(()); 6]);
    /// ```
    #[inline]
    pub fn try_acquire_many_into<'m, K: ToKey>(
        &'m self,
        keys: impl IntoIterator<Item = K>,
        owner: impl Into<OwnerId>,
        ttl: Duration,
        answers: &mut Vec<Result<Lease<'m>, AcquireError>>,
    ) {
        let owner = owner.into();
        let mut keys = keys.into_iter();
        if self.engine.shards().wants_names()
            || !self.engine.gains_by_batches()
            || self.engine.coordinator().is_some()
        {
            for key in keys {
                answers.push(self.try_acquire(key, owner, ttl));
            }
            return;
        }
        let mut chunk = [Key::from_raw(0); CHUNK];
        loop {
            // Convert all keys first: `to_key` is the user's code, and may use the manager.
            let mut count = 0;
            for (slot, key) in chunk.iter_mut().zip(&mut keys) {
                *slot = key.to_key(&self.engine.seed);
                count += 1;
            }
            self.acquire_chunk(&chunk[..count], owner, ttl, answers);
            if count < CHUNK {
                return;
            }
        }
    }

    #[inline(never)]
    fn acquire_chunk<'m>(
        &'m self,
        keys: &[Key],
        owner: OwnerId,
        ttl: Duration,
        answers: &mut Vec<Result<Lease<'m>, AcquireError>>,
    ) {
        debug_assert!(keys.len() <= CHUNK, "one chunk at a time");
        if keys.is_empty() {
            return;
        }
        answers.reserve(keys.len());
        let plain = |key| PlainRequest {
            key,
            owner,
            ttl,
            at_least: Token::NONE,
        };
        self.engine.grant_chunk(keys, plain, |key, granted| {
            answers.push(granted.map(|located| Lease::new(&self.engine, key, owner, &located)));
        });
    }
}
