//! Rule N: gates, and the sweep that stops the grants of a shard.
//!
//! On a node, a grant reads the gate of its key (`routing/gate.rs`) *after* it has loaded the bucket, and *before* its
//! CAS. The gate gives it its token, or refuses. A closed gate alone is not enough to stop a shard: a thread may have
//! read it long ago. So the thread that closes it then *sweeps* the table. It raises the version of each bucket by one
//! CAS, which also proves that it has seen the whole chain.
//!
//! | the grant | the sweep's CAS on its bucket | outcome |
//! |---|---|---|
//! | makes its CAS first | fails, and walks the chain again | the sweep finds the lease |
//! | has loaded the bucket, and made no CAS yet | comes first | the grant fails, and reads the gate again |
//! | loads the bucket later | has published the closed gate | the grant is refused |
//!
//! The third row pairs the sweep's CAS with the acquire in the grant's load. Each later word of that bucket, or of its
//! copies, is published by a thread that has read one of them.
//!
//! An open gate may be replaced by one of a higher epoch without a sweep. A grant that has read the old one succeeds only
//! if no other grant has come to its bucket since. So the tokens of a key still rise.

use super::array::Array;
use super::bucket::{DONE, FROZEN};
use super::fetch::CHUNK;
use super::grant::Refused;
use super::layout::Layout;
use super::local::Local;
use super::{BucketWord, Table, WALK_CHECK};
use crate::routing::Routes;
use crate::types::Key;

impl<L: Layout> Table<L> {
    /// Makes this the table of a node. No thread has seen it yet.
    pub(crate) fn with_routes(mut self, routes: Option<Routes>) -> Self {
        self.counts_leases = routes.as_ref().is_some_and(|it| it.limit.is_some());
        self.routes = routes;
        self
    }

    /// The token of a grant of `key` with that counter, unless its gate refuses.
    #[inline(always)]
    pub(super) fn gated(&self, key: Key, counter: u64) -> Option<u64> {
        match &self.routes {
            None => Some(counter),
            Some(routes) => routes.gate(key).token(counter, routes.counter_bits),
        }
    }

    /// The same without a call or a lock. `None` for a key that has no slot.
    #[inline(always)]
    pub(super) fn gated_by_slot(&self, key: Key, counter: u64) -> Option<u64> {
        let routes = self.routes.as_ref()?;
        routes.slot_gate(key)?.token(counter, routes.counter_bits)
    }

    /// Notes the end of a lease of that key, if the shards' leases are counted.
    #[inline(always)]
    pub(crate) fn uncount(&self, key: impl FnOnce() -> Key) {
        if self.counts_leases
            && let Some(routes) = &self.routes
        {
            routes.uncount(key());
        }
    }

    /// No later grant has a lower counter than this.
    pub(crate) fn lowest_counter(&self) -> u64 {
        let newest = self.newest();
        newest.parent.load().map_or(newest.base, |it| it.base)
    }

    /// No grant so far has had a higher counter than this.
    pub(crate) fn highest_counter(&self) -> u64 {
        self.newest().base + (1 << L::VERSION_BITS)
    }

    /// Sweeps the buckets with hashes that end in the `bits` low bits of `class`. Adds the keys that `is_meant` picks
    /// to `keys`, if they have a lease or a mark. A key may be added more than once. Like
    /// [`collect`](Self::collect), it allows for a resize meanwhile. Unless it `stops` grants, it only reads.
    #[inline]
    pub(crate) fn sweep(
        &self,
        local: &mut Local,
        (class, bits): (usize, u32),
        stops: bool,
        is_meant: &impl Fn(Key) -> bool,
        keys: &mut Vec<Key>,
    ) -> Result<(), Refused> {
        if class.is_multiple_of(CHUNK) {
            self.fetch_for_sweep(&local.array, class);
        }
        let mut index = class & (local.array.len() - 1);
        while index < local.array.len() {
            let word = local.array.at(index).load::<L>();
            if word.is_normal() && (!stops || word.version() < local.array.version_limit) {
                if self.sweep_bucket(&local.array, (index, word), stops, is_meant, keys) {
                    index += 1 << bits;
                }
                continue;
            }
            if word.is_normal() {
                self.version_without_token(local, word)?;
            } else {
                self.help_bucket(local, index as u64);
            }
            if word.is_normal() || matches!(word.flag(), FROZEN | DONE) {
                // The thread has another array now.
                index = class & (local.array.len() - 1);
            }
        }
        Ok(())
    }

    /// False if the bucket has changed, and has to be swept again.
    #[inline(always)]
    fn sweep_bucket(
        &self,
        array: &Array,
        (index, word): (usize, BucketWord<L>),
        stops: bool,
        is_meant: &impl Fn(Key) -> bool,
        keys: &mut Vec<Key>,
    ) -> bool {
        let (bucket, before) = (array.at(index), keys.len());
        let (mut at, mut steps) = (word.cell(), 0);
        while at != 0 {
            let cell = self.cell(at);
            if cell.state::<L>().is_kept() && is_meant(cell.key()) {
                keys.push(cell.key());
            }
            at = cell.next();
            steps += 1;
            if steps % WALK_CHECK == 0 && bucket.load::<L>() != word {
                break;
            }
        }
        let swept = if stops {
            // Publishes the closed gate to every later grant in this bucket, and makes those under way fail. If any
            // change of the bucket comes first, this fails, and what was read counts for nothing.
            bucket.change(word, BucketWord::<L>::new(word.version() + 1, word.head()))
        } else {
            bucket.load::<L>() == word
        };
        if !swept {
            keys.truncate(before);
        }
        swept
    }
}
