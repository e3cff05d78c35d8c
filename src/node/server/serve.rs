//! Takes a coordinator's request to the evaluator of each shard, and collects the verdicts.
//!
//! Each verdict waits for the journal of its shard (`draft.rs`), but those about waits, and the
//! grant of a transaction, which `prepare` confirms.

use std::time::Duration;

use smallvec::SmallVec;

use super::NodeServer;
use super::draft::{Reliance, ReplyDraft};
use crate::engine::Engine;
use crate::engine::seam::coordination::TargetPlace;
use crate::error::{AcquireError, TransactionError};
use crate::node::holder_records::{Addressee, RecordShard, RecordShards, ShardPiece};
use crate::node::wire::leases::LeaseOp;
use crate::node::wire::{
    Borders, DoneVerdict, LinkRequest, MOST_BYTES, OpResult, RequestItem, RequestOp, ShardVerdict,
};
use crate::sync::Arc;
use crate::types::{Epoch, FencingToken, HolderId, Nanos, SharedSort, Tick, Timestamp, Token};

/// With more pieces of ranges, the coordinator asks again for the rest.
const MOST_PIECES: usize = 1 << 14;

pub(super) type ShardPieces<'r> = SmallVec<ShardPiece<'r>, 8>;

/// The verdicts on one request.
pub(super) struct ServedRequest<'r> {
    pub(super) server: &'r Arc<NodeServer>,
    pub(super) engine: &'r Engine,
    pub(super) request: &'r LinkRequest<'r>,
    pub(super) arrived: Timestamp,
    pub(super) draft: &'r mut ReplyDraft,
    /// The bytes that the reply has left for borders.
    pub(super) room: usize,
}

pub(super) fn done(result: Result<OpResult, AcquireError>) -> ShardVerdict {
    ShardVerdict::Done(DoneVerdict {
        result: result.map_err(Box::new),
        lasts: Nanos::ZERO,
        is_durable: false,
        is_provisional: false,
        borders: Borders::default(),
    })
}

pub(super) fn lapsed(item: &RequestItem) -> ShardVerdict {
    let token = FencingToken::new(item.token.0).unwrap_or(FencingToken::MIN);
    done(Err(AcquireError::Lapsed { token }))
}

impl<'r> ServedRequest<'r> {
    #[inline]
    pub(super) fn new(
        server: &'r Arc<NodeServer>,
        engine: &'r Engine,
        request: &'r LinkRequest<'r>,
        draft: &'r mut ReplyDraft,
    ) -> Self {
        let count = request.items.len() + request.summaries.len();
        draft.reply.verdicts.reserve_exact(count);
        for _ in 0..count {
            draft.reply.verdicts.push(ShardVerdict::Elsewhere);
        }
        Self {
            server,
            engine,
            request,
            arrived: engine.time.precise_now(),
            draft,
            room: MOST_BYTES,
        }
    }

    /// Carries out the request. False if it has to ask a queue, in which it may wait.
    pub(super) fn carry_out(&mut self) -> bool {
        let request = self.request;
        if self.engine.is_closed() {
            self.draft.reply.verdicts.fill(ShardVerdict::Later);
            self.finish();
            return true;
        }
        if let Some(earlier) = &request.earlier
            && let Some((id, ttl)) = request.holder()
        {
            // Otherwise a request could meet a lock that its own holder has given up ("clean-ups
            // first" in `client.rs`).
            self.address(id, ttl).catch_up(earlier);
            if self.server.placeholders.is_used() {
                self.withdraw_placeholders();
            }
        }
        if request.items.is_empty() {
            self.judge_summaries();
            self.finish();
            return true;
        }
        let mut pieces = ShardPieces::new();
        self.find_pieces(&mut pieces);
        if let RequestOp::Search(search) = request.op {
            self.search(&mut pieces, search);
        }
        for own in pieces.chunk_by(|one, next| one.item.id == next.item.id) {
            match request.op {
                RequestOp::Lock(ask) => {
                    if !self.lock(own, ask) {
                        return false;
                    }
                }
                RequestOp::Lease(op) if op.is_for_group() => self.call_group(own, op),
                RequestOp::Lease(LeaseOp::KeepLease(heartbeat, number)) => {
                    for piece in own {
                        self.keep_lease(piece, *heartbeat, *number);
                    }
                }
                &RequestOp::Lease(LeaseOp::Watch(cause)) => {
                    for piece in own {
                        self.watch_lease(piece, cause);
                    }
                }
                RequestOp::Lease(op) if op.waits() => return false,
                RequestOp::Lease(op) => own.iter().for_each(|piece| self.call_lease(piece, op)),
                RequestOp::Search(_) => break,
                RequestOp::KeepPlace { waits: true, .. } => return false,
                RequestOp::KeepPlace { since, .. } => self.keep_place(own, *since),
                _ if matches!(own, [piece] if self.judge_hold(piece)) => {}
                _ => {
                    self.judge_pieces(own);
                    if self.server.placeholders.is_used() {
                        self.withdraw_placeholders_of(own[0].item.id);
                    }
                }
            }
        }
        if !matches!(request.op, RequestOp::Lock(_)) {
            self.add_borders(&pieces);
        }
        self.finish();
        true
    }

    pub(super) fn finish(&mut self) {
        if !self.draft.reliances.is_empty() {
            self.draft.flush(self.engine);
        }
    }

    /// Lists the pieces of each item, up to the first one that is not on this node. Those of one
    /// holder are together. A request for a lock has only its first piece.
    pub(super) fn find_pieces(&self, pieces: &mut ShardPieces<'r>) {
        let directory = self.server.holders.directory();
        let has_rests = !matches!(self.request.op, RequestOp::Lock(_));
        for (index, item) in self.request.items.iter().enumerate() {
            let mut next = Some(item.target.place.start());
            while let Some((_, shard)) = next.and_then(|position| directory.find(position)) {
                pieces.push(ShardPiece {
                    item,
                    index,
                    shard: Arc::clone(shard),
                });
                next = border_in(item, shard).filter(|_| has_rests && pieces.len() < MOST_PIECES);
            }
        }
        drop(directory);
        // A deposed leader does not know the locks of its successor, and would call them lost.
        // Without this piece and the later ones of its item, the coordinator asks again.
        let mut deposed = None;
        pieces.retain(|piece| {
            if self.is_deposed(piece) {
                deposed = Some(piece.index);
            }
            deposed != Some(piece.index)
        });
        if !pieces.is_sorted_by_key(|piece| piece.item.id) {
            pieces.order_by_key(|piece| piece.item.id);
        }
    }

    /// Whether the item has a token of a later epoch, which another leader has granted.
    fn is_deposed(&self, piece: &ShardPiece<'_>) -> bool {
        let token = piece.item.token;
        token != Token::NONE
            && self
                .logged_epoch(&piece.shard)
                .is_some_and(|epoch| token > self.engine.node().routes.last_token(epoch))
    }

    /// The epoch of a shard that has a journal.
    fn logged_epoch(&self, shard: &RecordShard) -> Option<Epoch> {
        shard.logged()?;
        Some(self.engine.node().routes.map().epoch_of(&shard.span))
    }

    pub(super) fn address(&self, id: HolderId, ttl: Duration) -> Addressee<'r> {
        Addressee {
            engine: self.engine,
            holders: &self.server.holders,
            id,
            ttl,
        }
    }

    /// The time from the arrival of the request to that tick.
    #[inline]
    pub(super) fn time_until(&self, until: Tick) -> Nanos {
        let time = &self.engine.time;
        time.start_of(until.min(time.last_tick()))
            .nanos_since(self.arrived)
    }

    #[inline]
    pub(super) fn safe_until(&self, found: OpResult, until: Tick) -> DoneVerdict {
        DoneVerdict {
            result: Ok(found),
            lasts: self.time_until(until),
            is_durable: false,
            is_provisional: false,
            borders: Borders::default(),
        }
    }

    fn judge_summaries(&mut self) {
        for (index, summary) in self.request.summaries.iter().enumerate() {
            let mut shards = RecordShards::new();
            let address = self.address(summary.id, summary.ttl);
            let Some(until) = address.by_summary(self.request.op, summary, &mut shards) else {
                continue;
            };
            let mut done = self.safe_until(OpResult::Nothing, until);
            done.is_durable = true;

            for shard in shards {
                if shard.logged().is_some() {
                    self.draft.reliances.push(Reliance {
                        shard,
                        index: index as u32,
                        is_further: false,
                    });
                } else {
                    done.is_durable = false;
                }
            }
            self.draft.reply.verdicts[index] = ShardVerdict::Done(done);
        }
    }

    /// Gives verdicts on the pieces of one holder.
    fn judge_pieces(&mut self, pieces: &[ShardPiece<'_>]) {
        let first = pieces[0].item;
        let findings = self
            .address(first.id, first.ttl)
            .by_name(self.request, pieces);
        let mut own_losses = pieces.iter().zip(&findings);
        let has_own_loss = own_losses.any(|(piece, finding)| match finding {
            Err(TransactionError::Lost { key, .. }) => *key == piece.item.target.key,
            _ => false,
        });
        for (piece, finding) in pieces.iter().zip(findings) {
            let verdict = match finding {
                // A `prepare` that has lost a lock promises nothing.
                Ok(_) if has_own_loss && matches!(self.request.op, RequestOp::Prepare) => {
                    done(Err(AcquireError::Unanswered))
                }
                Ok(Some((token, until))) => {
                    ShardVerdict::Done(self.safe_until(OpResult::Lock(None, token), until))
                }
                Ok(None) => done(Ok(OpResult::Nothing)),
                Err(TransactionError::Lost { key, .. }) if key == piece.item.target.key => {
                    lapsed(piece.item)
                }
                // Another lock is lost, which may have the same token.
                Err(TransactionError::Lost { .. }) if has_own_loss => {
                    done(Err(AcquireError::Unanswered))
                }
                Err(over @ (TransactionError::Lost { .. } | TransactionError::Aborted { .. })) => {
                    done(Err(over.into()))
                }
                Err(_) => ShardVerdict::Later,
            };
            self.add(piece, verdict, true);
        }
    }

    /// Adds the verdict on a piece to that of its item. If it `is_final`, it waits for the journal.
    #[inline]
    pub(super) fn add(
        &mut self,
        piece: &ShardPiece<'_>,
        mut verdict: ShardVerdict,
        is_final: bool,
    ) {
        let has_journal = piece.shard.logged().is_some();
        let is_logged = is_final && has_journal && matches!(verdict, ShardVerdict::Done(_));
        let known = &mut self.draft.reply.verdicts[piece.index];
        let is_further = !matches!(known, ShardVerdict::Elsewhere);
        if let ShardVerdict::Done(done) = &mut verdict {
            done.is_durable = is_logged;
            done.is_provisional = has_journal && !is_final;
        }
        if !is_further {
            *known = verdict;
        } else if !extend(known, verdict, piece.shard.span.start()) {
            return;
        }
        if is_logged {
            self.draft.reliances.push(Reliance {
                shard: Arc::clone(&piece.shard),
                index: piece.index as u32,
                is_further,
            });
        }
    }

    /// Says where the ranges go on that reach beyond their last pieces.
    fn add_borders(&mut self, pieces: &[ShardPiece<'_>]) {
        for last in pieces
            .chunk_by(|one, next| one.index == next.index)
            .filter_map(<[_]>::last)
        {
            if let Some(border) = border_in(last.item, &last.shard)
                && let ShardVerdict::Done(done) = &mut self.draft.reply.verdicts[last.index]
                && done.borders.is_empty()
            {
                done.borders =
                    self.server
                        .borders(&last.item.target.place.to_span(), border, &mut self.room);
            }
        }
    }
}

/// The end of the shard, if the item goes on behind it.
#[inline]
pub(super) fn border_in<'s>(item: &RequestItem, shard: &'s RecordShard) -> Option<&'s [u8]> {
    let TargetPlace::Range(range) = &item.target.place else {
        return None;
    };
    Some(shard.span.end()).filter(|end| !end.is_empty() && range.has(end))
}

/// Lets a verdict cover the next piece of its range, which begins at that border. False if the two
/// differ: the coordinator asks again for the rest, so that each error relies on its own shard.
fn extend(known: &mut ShardVerdict, next: ShardVerdict, border: &[u8]) -> bool {
    let ShardVerdict::Done(done) = known else {
        return false;
    };
    match next {
        _ if !done.borders.is_empty() => false,
        ShardVerdict::Done(next) if done.result.is_err() || next.result.is_ok() => {
            done.lasts = done.lasts.min(next.lasts);
            done.is_durable &= next.is_durable;
            done.is_provisional |= next.is_provisional;
            true
        }
        _ => {
            done.borders = [border.into()].into();
            false
        }
    }
}
