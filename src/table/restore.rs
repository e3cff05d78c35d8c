//! A table that continues where another one stopped: leases keep their tokens, and new tokens start
//! above all of them.
//!
//! A restored lease has a token that is no version of its bucket: it is at most the base of the
//! first array. So a release by the word of the grant (`release.rs`) finds no version for that
//! token, and the lease is released by key.
//!
//! In an *exact* table, as replicas have it, each grant gets exactly the token that it asks for.
//! Versions rise at each grant all the same, and are raised to the token. So the last version of a
//! bucket is never below a token that was granted in it. It may be above, since rebuilds, marks and
//! resizes raise versions too.

use super::array::{Allowed, Array};
use super::bucket::{ChainHead, DONE, FROZEN};
use super::cell::{Cell, CellContents};
use super::grant::{GrantRefusal, TableGrant};
use super::layout::Layout;
use super::local::TableLocal;
use super::{BucketWord, Handle, MAX_TOKEN, Table, UNKNOWN_TIME};
use crate::Key;
use crate::sync::{Arc, SharedArc};
use crate::types::Token;

/// Where the tokens of a table start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TokenOrigin {
    /// All tokens that the table counts are above this one.
    pub(crate) floor: Token,
    /// Each grant gets exactly the token that it asks for. The caller makes sure that they rise.
    pub(crate) exact: bool,
}

impl<L: Layout> Table<L> {
    /// Sets the origin of a table that has no leases yet; `None` if the allocation fails.
    pub(crate) fn with_origin(mut self, origin: TokenOrigin) -> Option<Self> {
        self.exact = origin.exact;
        if origin.floor > Token::NONE {
            let first =
                Array::first::<L>(self.min_buckets, origin.floor, Allowed::UpTo(MAX_TOKEN))?;
            self.current = SharedArc::new(Some(Arc::new(first)));
        }
        Some(self)
    }

    /// Puts a lease with its token into the table. The caller knows that the key has no lease and
    /// no queue, and that later tokens are higher: by the floor, by the epoch, or because the table
    /// is exact.
    ///
    /// One CAS on the bucket, like a grant.
    pub(crate) fn put(
        &self,
        local: &mut TableLocal,
        contents: &CellContents,
        hash: u64,
    ) -> Result<TableGrant, GrantRefusal> {
        debug_assert!(super::table_can_hold(contents.mode.get()));
        let (new, (state, next)) = self.link_new(local, contents.key, hash, |cell, _, next| {
            (cell.prepare::<L>(contents, next), next)
        })?;
        local.counters.add_grant();
        let handle = Handle::new(hash, ChainHead::over(next, new, hash), state);
        Ok(TableGrant::new(self.cell(new), handle, contents.token))
    }

    /// Puts the mark of a queue into the table. The caller knows that the key has no lease here,
    /// and that no other thread can be granted one. So no token has to come with the mark, as it
    /// does from [`issue`](Self::issue).
    pub(crate) fn put_first_mark(
        &self,
        local: &mut TableLocal,
        key: Key,
        hash: u64,
    ) -> Result<(), GrantRefusal> {
        self.link_new(local, key, hash, |cell, version, next| {
            cell.prepare_mark::<L>(key, version, next);
        })?;
        Ok(())
    }

    /// Takes a cell, fills it in by `prepare` (from the bucket's next version and its chain), and
    /// publishes it as the new first cell.
    fn link_new<R>(
        &self,
        local: &mut TableLocal,
        key: Key,
        hash: u64,
        prepare: impl Fn(Cell<'_>, u64, ChainHead) -> R,
    ) -> Result<(u32, R), GrantRefusal> {
        let new = self.take_cell(local).ok_or(GrantRefusal::NoCell)?;
        if !self.label_slow(local, new, key, UNKNOWN_TIME) {
            self.return_unused(local, new);
            return Err(self.unlabelled(key));
        }
        loop {
            let word = local.array.bucket(hash).load::<L>();
            if !word.is_normal() {
                self.help_bucket(local, hash);
                continue;
            }
            // As at a grant: no word of a bucket repeats.
            let version = match self.version_without_token(local, word) {
                Ok(Some(version)) => version,
                Ok(None) => continue,
                Err(refused) => {
                    self.return_unused(local, new);
                    return Err(refused);
                }
            };
            self.note_key(local, key, local.array.base + version);
            let prepared = prepare(self.cell(new), version, word.head());
            // The chain has not been searched for a mark.
            let head = ChainHead::over(word.head(), new, hash).without_clear();
            let bucket = local.array.bucket(hash);
            // Publishes the cell. The caller rules out a rival for this key, so the race is with
            // other keys of the bucket, and with a freeze. The loser fills the cell in again, for
            // the new chain.
            if bucket.change(word, BucketWord::<L>::new(version, head)) {
                return Ok((new, prepared));
            }
        }
    }

    /// The last token of the buckets with hashes that end in the `bits` low bits of `class`: all
    /// tokens that were granted there before the call are at most this one. 0 if there can be none.
    ///
    /// Like [`collect`](Self::collect), it allows for a resize meanwhile.
    pub(crate) fn newest_token(&self, local: &mut TableLocal, class: usize, bits: u32) -> Token {
        'again: loop {
            let mut newest = Token::NONE;
            let buckets = local.array.len();
            let mut index = class & (buckets - 1);
            while index < buckets {
                let word = local.array.at(index).load::<L>();
                if !word.is_normal() {
                    // A child's counter starts above those of the buckets that moved into it.
                    self.help_bucket(local, index as u64);
                    if matches!(word.flag(), FROZEN | DONE) {
                        continue 'again;
                    }
                    continue;
                }
                newest = newest.max(local.array.base + word.version());
                index += 1 << bits;
            }
            return newest;
        }
    }
}
