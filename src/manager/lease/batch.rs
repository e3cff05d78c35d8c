//! Releasing many leases at once.

use std::{mem, ptr};

use super::Lease;
use super::distributed::{Release, unreleased};
use crate::engine::CHUNK;
use crate::error::ReleaseError;
use crate::manager::remote::WaitForAnswer;
use crate::types::{Tick, Timestamp};

impl<'m> Lease<'m> {
    /// Some of the leases may be coordinated, or have left their node. All calls are sent before
    /// the first wait, so they share a round trip.
    #[cold]
    #[inline(never)]
    pub(super) fn release_on_node(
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
        let mut wait = WaitForAnswer::Block;
        for (index, release, lease) in asked {
            answers[index] = release.result_now(lease.engine.get(), wait);
            // The other calls have had as much time.
            if answers[index] == Err(ReleaseError::Unanswered) {
                wait = WaitForAnswer::Skip;
            }
        }
    }

    #[inline(never)]
    pub(super) fn release_chunks(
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
                    .result_now(lease.engine.get(), WaitForAnswer::Block)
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
