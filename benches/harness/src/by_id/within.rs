//! The calls of a coordinator that sends one `prepare` and one commit to each shard.

use std::ops::Range;

use tenure::node::Span;
use tenure::{Confirmation, FencingToken, HolderId};

use super::{Leader, ROWS, Rows, Table, named, spans};
use crate::nodes::TTL;

/// A leader whose calls name their shard. Each `prepare` asks until when its locks are safe.
pub struct Within<'l> {
    leader: &'l Leader,
    spans: Vec<Span>,
}

impl<'l> Within<'l> {
    /// With spans of its own, as a coordinator has them.
    pub fn new(leader: &'l Leader) -> Self {
        let spans = spans(leader.node.routing());
        Self { leader, spans }
    }

    /// Each shard, with the indices of its rows.
    fn by_shard(&self, rows: &Rows) -> impl Iterator<Item = (&Span, Range<usize>)> {
        let mut end = 0;
        rows.shards.chunk_by(u32::eq).map(move |same| {
            end += same.len();
            (&self.spans[same[0] as usize], end - same.len()..end)
        })
    }
}

impl Table for Within<'_> {
    type Prepared = Vec<Confirmation>;

    #[inline]
    fn lock(&self, id: HolderId, step: u64, row: &[u8], home: Option<u32>) -> Option<FencingToken> {
        self.leader.lock(id, step, row, home)
    }

    fn prepare(&self, id: HolderId, rows: &Rows, tokens: &[FencingToken]) -> Self::Prepared {
        let mut answers = Vec::with_capacity(ROWS);
        for (span, own) in self.by_shard(rows) {
            let part = self.leader.node.transaction_by_id(id, TTL).within(span);
            answers.push(part.prepare(named(&rows.names[own.clone()], &tokens[own])));
        }
        answers
    }

    fn is_prepared(prepared: Self::Prepared) -> bool {
        (prepared.into_iter()).all(|answer| matches!(answer.wait_safe_until(), Ok(Some(_))))
    }

    fn commit(&self, id: HolderId, rows: &Rows, tokens: &[FencingToken]) -> bool {
        self.by_shard(rows).all(|(span, own)| {
            let part = self.leader.node.transaction_by_id(id, TTL).within(span);
            let commit = part.commit(named(&rows.names[own.clone()], &tokens[own]));
            commit.wait().is_ok()
        })
    }

    fn replicate(&self) {
        self.leader.replicate();
    }
}
