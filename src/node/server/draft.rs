//! A reply whose verdicts wait for their journals.
//!
//! One flush of each journal makes the results durable, and proves that this node still led their
//! shards. A verdict whose flush fails becomes `Later`.

use std::ops::Range;

use smallvec::SmallVec;

use crate::engine::Engine;
use crate::engine::seam::Commit;
use crate::node::holder_records::RecordShard;
use crate::node::wire::{LinkReply, LinkRequest, ShardVerdict};
use crate::sync::Arc;
use crate::types::SharedSort;

/// A shard with a journal on which a verdict relies.
pub(super) struct Reliance {
    pub(super) shard: Arc<RecordShard>,
    /// The index of the verdict.
    pub(super) index: u32,
    /// The shard has a further piece of a range. Without it, the verdict holds up to its start.
    pub(super) is_further: bool,
}

/// See the head of this file.
pub(super) struct ReplyDraft {
    pub(super) reply: LinkReply,
    /// Those of one journal are together.
    pub(super) reliances: SmallVec<Reliance, 6>,
    /// Each with the indexes of its reliances.
    flushes: SmallVec<(Arc<Commit>, Range<usize>), 1>,
    is_awaited: bool,
}

impl ReplyDraft {
    #[inline]
    pub(super) fn new(request: &LinkRequest<'_>) -> Self {
        Self {
            reply: LinkReply::pending(request.id.name),
            reliances: SmallVec::new(),
            flushes: SmallVec::new(),
            is_awaited: request.op.is_awaited(),
        }
    }

    /// Begins the flushes.
    pub(super) fn flush(&mut self, engine: &Engine) {
        let Self {
            reliances, flushes, ..
        } = self;
        let serial = |reliance: &Reliance| reliance.shard.logged().map(|(log, _)| log.serial);
        if !reliances.is_sorted_by_key(serial) {
            reliances.order_by_key(serial);
        }
        let mut first = 0;
        for of_log in reliances.chunk_by(|one, next| serial(one) == serial(next)) {
            if let (Some(journals), Some((log, _))) = (engine.journals(), of_log[0].shard.logged())
            {
                let spans = of_log.iter().map(|own| &own.shard.span);
                let flush = journals.flush_shards(log, spans, self.is_awaited);
                flushes.push((flush, first..first + of_log.len()));
            }
            first += of_log.len();
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.flushes.is_empty()
    }

    /// Takes the results of the flushes that have ended. Returns one that has not, unless the reply
    /// is final.
    pub(super) fn next_flush(&mut self) -> Option<&Arc<Commit>> {
        while let Some((flush, own)) = self.flushes.last() {
            let own = &self.reliances[own.clone()];
            let flushed = flush.now();
            // The flush has to be one of the lead that has got the call. A shard that closes later
            // fails it.
            if flushed.is_some_and(|flushed| flushed.is_err())
                || own.iter().any(|own| own.shard.has_left())
            {
                for reliance in own {
                    withdraw(&mut self.reply.verdicts[reliance.index as usize], reliance);
                }
            } else if flushed.is_none() {
                break;
            }
            self.flushes.pop();
        }
        self.flushes.last().map(|(flush, _)| flush)
    }
}

/// Takes back what a verdict says about a shard.
fn withdraw(verdict: &mut ShardVerdict, reliance: &Reliance) {
    match verdict {
        ShardVerdict::Done(done) if reliance.is_further => {
            let start = reliance.shard.span.start();
            if done.borders.first().is_none_or(|first| start < &**first) {
                done.borders = [start.into()].into();
            }
        }
        _ => *verdict = ShardVerdict::Later,
    }
}
