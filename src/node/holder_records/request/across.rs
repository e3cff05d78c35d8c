//! A request for a range that lies in several shards.
//!
//! The range is one lock, and the record in each of its shards lists it, as after a split. The
//! request holds all those books, in the order of their spans. So the export of any of the shards
//! finds the grant together with its record.

use super::{LockArguments, LockAttempt, LockExtent, LockProgress};
use crate::error::AcquireError;
use crate::node::holder_records::book::{BookState, RecordShard, ShardBook};
use crate::node::holder_records::call::{HolderCall, is_divided};
use crate::queue::{AcquireRequest, LockName};
use crate::routing::{ShardState, Span};
use crate::sync::{Arc, MutexGuard};
use crate::types::{FencingToken, HolderId, Token};

/// The books of a request after the first.
#[derive(Default)]
pub(super) struct FurtherBooks<'s> {
    pub(super) books: Vec<(&'s Arc<RecordShard>, MutexGuard<'s, ShardBook>)>,
    /// Set if a part of the range has no book that serves. Only a retry can be answered then.
    refusal: Option<AcquireError>,
}

impl FurtherBooks<'_> {
    /// The token of an upgrade of that range which has reached the log of one of these books, but
    /// not that of the first. What is lost is that upgrade, whichever of its shards has kept it.
    #[cold]
    pub(super) fn kept_upgrade(&self, id: HolderId, lock: LockName) -> Option<Token> {
        let pieces = (self.books.iter()).filter_map(|(_, book)| book.record(id)?.find(lock));
        pieces.map(|piece| piece.token).max()
    }
}

impl HolderCall<'_> {
    /// The span of the request, if it is a range that goes on beyond that shard.
    #[inline]
    pub(super) fn extent_beyond(&self, shard: &RecordShard, asked: &LockArguments) -> Option<Span> {
        if !matches!(asked.target, LockExtent::InSpace(_)) {
            return None;
        }
        self.span_of(asked)
            .filter(|extent| is_divided(shard, extent))
    }

    /// Returns `None` if the shards have changed meanwhile.
    #[cold]
    pub(super) fn ask_across(
        &mut self,
        extent: &Span,
        asked: &LockArguments,
        may_wait: bool,
    ) -> Option<LockAttempt> {
        self.publish();
        let shards = self.holders.shards_in(extent);
        debug_assert!(
            shards.is_sorted_by(|one, next| one.span.start() < next.span.start()),
            "books are locked in the order of their spans"
        );
        let (first, rest) = shards.split_first()?;
        let mut book = first.lock();
        if !first.span.has(extent.start()) || !book.is_serving() {
            return None;
        }
        let spans = shards.iter().map(|shard| &shard.span);
        let mut is_served = extent.without_all(spans).is_empty();
        let mut further = FurtherBooks::default();
        for shard in rest {
            let book = shard.lock();
            if matches!(book.state, BookState::Replaced(_)) {
                return None;
            }
            is_served &= book.is_serving();
            further.books.push((shard, book));
        }
        further.refusal = (!is_served).then(|| self.refusal_across(extent, asked));
        self.record_in(first, &mut book);
        let attempt = self.ask_queue(first, &mut book, &mut further, asked, may_wait);
        drop((book, further));
        Some(match attempt {
            Ok(LockProgress::Granted(token)) => {
                self.answer(asked.key, token.to_token(), asked.step)
            }
            other => other.map_err(|error| self.explain_refusal(error, asked.step)),
        })
    }

    fn refusal_across(&self, extent: &Span, asked: &LockArguments) -> AcquireError {
        if let LockExtent::InSpace(place) = &asked.target
            && let Err(refusal) = (self.engine.spaces()).check_gates(&place.space, &place.interval)
        {
            return refusal;
        }
        // The gate of a shard opens just before its book.
        AcquireError::NotServed {
            state: ShardState::Frozen,
            epoch: self.engine.shards().refusal_at(extent.start()).epoch,
        }
    }

    /// Fails unless the further books can take a grant of the request.
    #[inline]
    pub(super) fn check_further(
        &self,
        further: &FurtherBooks<'_>,
        request: &AcquireRequest,
    ) -> Result<(), AcquireError> {
        if let Some(refusal) = &further.refusal {
            return Err(refusal.clone());
        }
        for (_, book) in &further.books {
            debug_assert!(book.is_serving(), "only a serving book grants");
            let record = book.record(self.id);
            let piece = record.and_then(|record| record.get(request.plain.key));
            // The first shard has lost that lock. A grant would pass for its upgrade here.
            if let Some(lost) = piece.filter(|piece| Some(piece.token) != request.upgrade) {
                let token = FencingToken::granted(lost.token);
                return Err(AcquireError::Lapsed { token });
            }
        }
        Ok(())
    }
}
