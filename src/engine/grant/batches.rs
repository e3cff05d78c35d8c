//! Batches: the same operation on many keys, one after the other.
//!
//! The memory of all of them is fetched first, so that their cache misses overlap.

use super::{CHUNK, Located};
use crate::engine::{Engine, thread_state};
use crate::error::AcquireError;
use crate::queue::PlainRequest;
use crate::table::{Given, Layout};
use crate::types::{Key, Mode};

impl<L: Layout> Engine<L> {
    /// Whether a batch is faster than single calls: the table is large, or a reading of the clock
    /// is more than a load.
    #[inline]
    pub(crate) fn gains_by_batches(&self) -> bool {
        !self.time.is_coarse()
            || self
                .with_fast(|thread| Some(thread.is_large()))
                .unwrap_or(true)
    }

    /// Grants each of the keys in order, and passes the answers to `answer`. Takes at most
    /// [`CHUNK`] keys. One reading of the clock serves all grants that are simple.
    #[inline]
    pub(crate) fn grant_chunk<'e>(
        &'e self,
        keys: &[Key],
        plain: impl Fn(Key) -> PlainRequest,
        mut answer: impl FnMut(Key, Result<Located<'e>, AcquireError>),
    ) {
        let mut hashes = [0; CHUNK];
        for (hash, key) in hashes.iter_mut().zip(keys) {
            *hash = self.table.hash(*key);
        }
        let state = thread_state::take(self);
        let hashes = &hashes[..keys.len().min(CHUNK)];
        self.table.fetch_buckets(&state.local, hashes);
        thread_state::put(state);
        let mut now = self.time.now();
        for (key, hash) in keys.iter().zip(hashes) {
            let plain = plain(*key);
            let simple = match self
                .take_fast()
                .and_then(|state| self.stamped(state, now, plain.ttl))
            {
                Some(mut state) => {
                    let answer = self.ask_chain(&mut state, *hash, &plain, Given::Pinned);
                    self.conclude(state, answer, false)
                }
                None => Err(thread_state::take(self)),
            };
            let granted = simple.unwrap_or_else(|state| {
                let granted =
                    self.grants()
                        .grant_slow(state, now, *hash, &{ plain }, Mode::Exclusive);
                // The slow path may have taken a while, or have run user code.
                now = self.time.now();
                Ok(self.locate(granted?))
            });
            answer(*key, granted);
        }
    }
}
