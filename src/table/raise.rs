//! Rule `raise`: raises the token counter of a live lease's key, for quorums (`recipes/quorum`).
//!
//! One CAS on the bucket raises its version, and leaves the chain as it is. So the lease keeps its
//! token, and every later grant of the key gets a higher one than was asked for. A grant, a release
//! or a mark that has loaded the word before fails its own CAS, and retries.
//!
//! The caller renews the lease *after* this. If that succeeds, no other lease of the key was
//! granted before the raise.

use super::layout::Layout;
use super::local::TableLocal;
use super::{BucketWord, GrantAsk, GrantRefusal, MAX_TOKEN, Table};
use crate::types::Token;

/// The reason why a counter was not raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RaiseRefusal {
    /// That is more than the caller allows.
    TooFar,
    /// The token is not reserved yet, or the table is shut. The next block is asked to reach that
    /// far.
    NotReserved,
}

impl<L: Layout> Table<L> {
    /// Raises the counter of the key's bucket by one, and returns it: for a lock that has no cell.
    pub(crate) fn next_counter(
        &self,
        local: &mut TableLocal,
        ask: &GrantAsk,
    ) -> Result<Token, GrantRefusal> {
        loop {
            let word = local.array.bucket(ask.hash).load::<L>();
            if !word.is_normal() {
                self.help_bucket(local, ask.hash);
                continue;
            }
            // Publishes the counter, and decides against a grant as the CAS in `raise` does.
            if let Some(version) = self.version_with_token(local, word, ask)?
                && local
                    .array
                    .bucket(ask.hash)
                    .change(word, BucketWord::<L>::new(version, word.head()))
            {
                return Ok(local.array.base + version);
            }
        }
    }

    /// Makes `to` the last token of the key's bucket, unless that is higher already. It may be
    /// higher by `most`.
    pub(crate) fn raise(
        &self,
        local: &mut TableLocal,
        hash: u64,
        to: Token,
        most: u64,
    ) -> Result<(), RaiseRefusal> {
        loop {
            let bucket = local.array.bucket(hash);
            let word = bucket.load::<L>();
            if !word.is_normal() {
                self.help_bucket(local, hash);
                continue;
            }
            let last = local.array.base + word.version();
            if to <= last {
                return Ok(());
            }
            if to - last > most || to > MAX_TOKEN {
                return Err(RaiseRefusal::TooFar);
            }
            let version = to - local.array.base;
            if version > local.array.grant_limit() {
                if self.allow(local, to, last + 1) {
                    continue;
                }
                self.token_limit.want(to);
                local.wants_block = true;
                return Err(RaiseRefusal::NotReserved);
            }
            // Publishes the counter. Decides against a grant: if that comes first, this fails, and
            // the next round starts from its token; if this comes first, the grant fails, and gets
            // a token above this one.
            if bucket.change(word, BucketWord::<L>::new(version, word.head())) {
                return Ok(());
            }
        }
    }
}
