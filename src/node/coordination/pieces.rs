//! A range that is held in several shards of this node is served as one item for each of them, in
//! one request and one flush.

use crate::error::AcquireError;
use crate::node::coordinator::protocol::{Done, Item, Op, Request, Verdict};
use crate::node::holders::Holders;
use crate::routing::Span;

/// With more, the coordinator asks again for the rest.
const MOST_PIECES: usize = 1 << 14;

/// A request whose items each lie in one shard, or begin in none of this node.
pub(super) struct Pieces {
    pub(super) request: Request,
    /// For each piece, the index of its item.
    items: Vec<usize>,
}

/// The span of a range within its first shard, and the rest, if that begins on this node too.
fn divide(holders: &Holders, item: &Item) -> Option<(Span, Span)> {
    let span = &item.target.span;
    item.target.key.space_of_lock()?;
    let (first, rest) = span.split_at_key(holders.shard_at(span.start())?.span.end())?;
    holders.shard_at(rest.start())?;
    Some((first, rest))
}

impl Pieces {
    /// `None` if no item has a second piece here.
    pub(super) fn of(holders: &Holders, request: &Request) -> Option<Self> {
        if matches!(request.op, Op::Lock(_))
            || request
                .items
                .iter()
                .all(|item| divide(holders, item).is_none())
        {
            return None;
        }
        let mut pieces = vec![];
        for (at, mut item) in request.items.iter().cloned().enumerate() {
            while let Some(spans) = divide(holders, &item)
                && pieces.len() < MOST_PIECES
            {
                let mut first = item.clone();
                (first.target.span, item.target.span) = spans;
                pieces.push((at, first));
            }
            pieces.push((at, item));
        }
        pieces.sort_by(|one, other| one.1.target.span.start().cmp(other.1.target.span.start()));
        let (items, pieces) = pieces.into_iter().unzip();
        Some(Self {
            request: Request {
                op: request.op.clone(),
                items: pieces,
                ..*request
            },
            items,
        })
    }

    /// The verdicts on so many items. Each reaches up to its first piece that is not done.
    pub(super) fn join(&self, of_pieces: Vec<Verdict>, items: usize) -> Vec<Verdict> {
        debug_assert_eq!(
            of_pieces.len(),
            self.items.len(),
            "each piece has a verdict"
        );
        let mut verdicts = vec![None; items];
        for ((&at, piece), verdict) in self.items.iter().zip(&self.request.items).zip(of_pieces) {
            match (&mut verdicts[at], verdict) {
                (first @ None, verdict) => *first = Some(verdict),
                (Some(Verdict::Done(done @ Done { next: None, .. })), Verdict::Done(further)) => {
                    done.lasts = done.lasts.min(further.lasts);
                    done.is_durable &= further.is_durable;
                    done.next = further.next;
                    if further.result.is_err()
                        && matches!(done.result, Ok(_) | Err(AcquireError::Unanswered))
                    {
                        done.result = further.result;
                    }
                }
                (
                    Some(Verdict::Done(Done {
                        next: next @ None, ..
                    })),
                    _,
                ) => *next = Some(piece.target.span.start().to_vec()),
                (Some(_), _) => {}
            }
        }
        verdicts.into_iter().flatten().collect()
    }
}
