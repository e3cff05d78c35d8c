//! Batches: the same operation on many keys, one after the other.
//!
//! The memory of a chunk of keys is fetched first, so that their cache misses overlap.

use super::{CHUNK, LocatedLease};
use crate::engine::Engine;
use crate::engine::observe::FastPath;
use crate::engine::thread_state::{self, ThreadState};
use crate::error::AcquireError;
use crate::queue::{Acquired, PlainRequest};
use crate::table::{ChainGrant, GateChecks, Given, Layout, TableLocal, table_can_hold};
use crate::types::{Key, Mode};
use crate::wheel::Wheel;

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
        mut answer: impl FnMut(Key, Result<LocatedLease<'e>, AcquireError>),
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

    /// Grants plain leases with one deadline, in the given order, and passes each to `take`. This
    /// is how `lock_all` takes free keys.
    ///
    /// It stops at the first key that has any lease, or needs more than a short walk. The key of
    /// `plain` has no meaning. The caller holds the pins of the names, and `take` must not use the
    /// engine.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_while_free(
        &self,
        plain: &PlainRequest,
        wanted: impl Iterator<Item = (Key, Mode)>,
        mut take: impl FnMut(Key, Mode, &Acquired),
    ) {
        let state = self.take_for(plain, self.observers.id_for(FastPath::General));
        let Some(mut state) = state.or_else(|| self.take_first_for(plain)) else {
            return;
        };
        let is_labelled = self.table.labels_all();
        for (key, mode) in wanted {
            let plain = PlainRequest { key, ..*plain };
            // With a constant mode, the grant has no bits to compute.
            if matches!(mode, Mode::Exclusive)
                && !is_labelled
                && let Some(acquired) = self.grant_free_fast(&mut state, plain, Mode::Exclusive)
            {
                take(key, Mode::Exclusive, &acquired);
            } else if !table_can_hold(mode) {
                break;
            } else if !is_labelled
                && let Some(acquired) = self.grant_free_fast(&mut state, plain, mode)
            {
                take(key, mode, &acquired);
            } else if let Some(acquired) = self.grant_free_slow(&mut state, &{ plain }, mode) {
                take(key, mode, &acquired);
            } else {
                break;
            }
        }
        self.finish_stamped(state);
    }

    /// Grants a lease with the thread's stamp, if the word of its bucket rules out the key.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn grant_free_fast(
        &self,
        thread: &mut ThreadState,
        plain: PlainRequest,
        mode: Mode,
    ) -> Option<Acquired> {
        let ask = plain.ask(self.table.hash(plain.key), thread.last.stamp.deadline, mode);
        let stamp = |local: &TableLocal| local.last.stamp.of_mode(mode);
        // The caller has no use for a refusal, so the last closure keeps the table from making one.
        let answer =
            (self.table).grant_fast(thread, &ask, GateChecks::Inlined, stamp, |_, _| false);
        let ChainGrant::Granted(granted, _) = answer else {
            return None;
        };
        let deadline = thread.last.stamp.deadline;
        if !Wheel::is_within(granted.wheel, thread.last.wheel_bound) {
            self.schedule_slow(granted.handle.cell(), granted.wheel, deadline);
        }
        Some(Acquired::new(&granted, deadline))
    }

    /// The same by a short walk. It joins no other lease of the key: that may be the caller's own.
    #[cold]
    #[inline(never)]
    fn grant_free_slow(
        &self,
        thread: &mut ThreadState,
        plain: &PlainRequest,
        mode: Mode,
    ) -> Option<Acquired> {
        let hash = self.table.hash(plain.key);
        self.try_beside(thread, plain, hash, mode, Given::Pinned, || false)
    }

    /// Makes the thread's state and gives it cells, so that its first grant takes the same way as
    /// later ones.
    #[cold]
    fn take_first_for(&self, plain: &PlainRequest) -> Option<Box<ThreadState>> {
        thread_state::put(thread_state::take(self));
        // Returns early if the fast paths are off: the cells would be of no use then.
        thread_state::put_back(self.take_fast()?);
        self.with_cold(self.time.now(), |thread| self.table.restock(thread));
        self.take_for(plain, self.observers.id_for(FastPath::General))
    }
}
