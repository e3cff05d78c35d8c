//! Releasing many leases at once.

use std::{iter, mem, ptr};

use super::Lease;
use super::distributed::{Release, unreleased};
use crate::engine::CHUNK;
use crate::error::ReleaseError;
use crate::manager::remote::Wait;
use crate::types::{Tick, Timestamp};

impl<'m> Lease<'m> {
    /// Releases many leases. The answers are those of single calls of [`release`](Self::release),
    /// in the order of the leases.
    ///
    /// Faster than single calls in a large table. Dropping a vector of guards releases them too,
    /// one by one.
    ///
    /// # Cost
    ///
    /// One compare-and-swap for each lease, and lock-free, as with single calls. The clock is read
    /// once for 32 leases. In a small table with the default clock this makes single calls.
    ///
    /// The gain is in memory latency, as with
    /// [`try_acquire_many`](crate::LockManager::try_acquire_many): for leases that have been held
    /// so long that they have left the processor's caches. It needs leases of one manager at a
    /// time; if the leases of several managers are mixed, they are released one by one. The
    /// returned vector costs one allocation, which [`release_many_into`](Self::release_many_into)
    /// avoids.
    ///
    /// # Errors
    ///
    /// For each lease, the errors of [`release`](Self::release).
    ///
    /// # Panics
    ///
    /// Does not panic by itself. If the iterator panics, the leases that it has returned are
    /// released.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{Lease, LockManager};
    ///
    /// let locks = LockManager::new();
    /// let answers = locks.try_acquire_many(1..=100, 1, Duration::from_secs(10));
    /// let leases: Vec<Lease> = answers.into_iter().collect::<Result<_, _>>()?;
    /// assert!(Lease::release_many(leases).iter().all(Result::is_ok));
    /// assert!(locks.is_empty());
    /// # Ok::<(), tenure::AcquireError>(())
    /// ```
    pub fn release_many(
        leases: impl IntoIterator<Item = Lease<'m>>,
    ) -> Vec<Result<(), ReleaseError>> {
        let leases = leases.into_iter();
        let mut answers = Vec::with_capacity(leases.size_hint().0);
        Self::release_many_into(leases, &mut answers);
        answers
    }

    /// Releases many leases like [`release_many`](Self::release_many), and appends the answers to
    /// `answers`.
    ///
    /// Reusing one vector avoids the allocation.
    ///
    /// # Errors
    ///
    /// For each lease, the errors of [`release`](Self::release), in `answers`.
    ///
    /// # Panics
    ///
    /// Does not panic by itself. If the iterator panics, the leases that it has returned are
    /// released.
    ///
    /// # Examples
    ///
    /// See [`try_acquire_many_into`](crate::LockManager::try_acquire_many_into).
    #[inline]
    pub fn release_many_into(
        leases: impl IntoIterator<Item = Lease<'m>>,
        answers: &mut Vec<Result<(), ReleaseError>>,
    ) {
        let mut leases = leases.into_iter();
        let Some(first) = leases.next() else {
            return;
        };
        if first.engine.get().shards().has_exported() || first.engine.get().coordinator().is_some()
        {
            Self::release_on_node(iter::once(first).chain(leases), answers);
        } else if first.engine.is_closed() || !first.engine.get().gains_by_batches() {
            answers.push(first.release());
            for lease in &mut leases {
                answers.push(lease.release());
            }
        } else {
            Self::release_chunks(iter::once(first).chain(leases), answers);
        }
    }

    /// Some of the leases may be coordinated, or have left their node. All calls are sent before
    /// the first wait, so they share a round trip.
    #[cold]
    #[inline(never)]
    fn release_on_node(
        leases: impl Iterator<Item = Lease<'m>>,
        answers: &mut Vec<Result<(), ReleaseError>>,
    ) {
        let mut asked = vec![];
        for mut lease in leases {
            match lease.begin_release() {
                Release::Done(answer) => answers.push(answer),
                release @ Release::Remote(..) => {
                    asked.push((answers.len(), release, lease));
                    answers.push(Ok(()));
                }
            }
        }
        let mut wait = Wait::Block;
        for (index, release, lease) in asked {
            answers[index] = release.result_now(lease.engine.get(), wait);
            // The other calls have had as much time.
            if answers[index] == Err(ReleaseError::Unanswered) {
                wait = Wait::Skip;
            }
        }
    }

    #[inline(never)]
    fn release_chunks(
        mut leases: impl Iterator<Item = Lease<'m>>,
        answers: &mut Vec<Result<(), ReleaseError>>,
    ) {
        // The array holds guards at all times, so a panic releases them.
        let mut chunk = [const { None }; CHUNK];
        loop {
            let mut count = 0;
            for (slot, lease) in chunk.iter_mut().zip(&mut leases) {
                *slot = Some(lease);
                count += 1;
            }
            Self::release_chunk(&mut chunk[..count], answers);
            if count < CHUNK {
                return;
            }
        }
    }

    #[inline(never)]
    fn release_chunk(
        leases: &mut [Option<Lease<'m>>],
        answers: &mut Vec<Result<(), ReleaseError>>,
    ) {
        let Some(first) = leases.iter().flatten().next() else {
            return;
        };
        answers.reserve(leases.len());
        let engine = first.engine.get();
        if !first.engine.is_closed() {
            let of_engine = leases
                .iter()
                .flatten()
                .filter(|lease| ptr::eq(lease.engine.get(), engine));
            engine.fetch_leases(of_engine.map(Lease::handle));
        }
        let mut now = engine.time.now();
        let engine = ptr::from_ref(engine);
        // In place, since moving a guard costs about as much as releasing its lease.
        for slot in leases {
            let Some(lease) = slot else { continue };
            answers.push(if ptr::eq(lease.engine.get(), engine) {
                lease.release_in_chunk(&mut now)
            } else if lease.is_coordinated() {
                lease
                    .begin_release()
                    .result_now(lease.engine.get(), Wait::Block)
            } else {
                lease.release_in_chunk(&mut lease.engine.get().time.now())
            });
            *slot = None;
        }
    }

    /// Releases the lease like [`release`](Self::release), at the clock reading `now`. The guard
    /// that remains holds nothing.
    #[inline]
    fn release_in_chunk(&mut self, now: &mut Timestamp) -> Result<(), ReleaseError> {
        if self.engine.is_closed() {
            return Err(ReleaseError::Closed);
        }
        let handle = self.handle();
        let token = mem::take(&mut self.token);
        let deadline = Tick(*self.deadline.get_mut());
        let engine = self.engine.get();
        let released =
            engine.release_in_chunk(now, handle, self.engine.cell(), deadline, self.key(), token);
        released.map_err(|why| unreleased(engine, (self.key(), token), why))
    }
}
