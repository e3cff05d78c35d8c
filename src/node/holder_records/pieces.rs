//! Tells a piece of a range that was released on another node from one that was lost.
//!
//! To the engine both look alike: the piece's shard is served, and the piece is not there. The
//! difference is in the notes of `node/released_locks.rs`, which records and ends have.

use super::book::RecordShard;
use super::call::{HolderCall, is_divided};
use super::ended::EndIndex;
use super::record::{HolderRecord, RecordLock};
use crate::checkpoint::Bounds;
use crate::engine::Engine;
use crate::node::ended_transactions::fingerprint;
use crate::node::released_locks::{Released, Rest, in_both};
use crate::queue::LockName;
use crate::routing::Span;
use crate::types::HolderId;

impl HolderCall<'_> {
    /// The pieces that a release of the lock on this node would not cover. Read it before the lock
    /// is checked: one that is over by now has no rest.
    #[inline(never)]
    pub(super) fn rest_of(&self, shard: &RecordShard, lock: &RecordLock) -> Rest {
        if lock.extent().is_some()
            && let Some(rest) = self.remainders.rest_of(fingerprint(lock.id()))
        {
            return rest.to_vec();
        }
        let may_have_rest = lock
            .extent()
            .is_some_and(|extent| is_divided(shard, extent));
        // After a rollback, no piece can be a loss.
        if !may_have_rest || lock.is_rolled_back(&self.holder.core.state.lock().undone) {
            return vec![];
        }
        let missing = self.engine.spaces().missing_pieces(lock.id());
        missing.unwrap_or_default()
    }

    /// Whether a piece of that rest is lost in the span, or else in any shard that is served.
    #[inline(never)]
    pub(super) fn has_lost_piece(
        &self,
        lock: LockName,
        rest: &[Bounds],
        span: Option<&Span>,
    ) -> bool {
        if rest.is_empty() {
            return false;
        }
        self.absent(lock, rest)
            .iter()
            .map(span_of)
            .any(|piece| match span {
                Some(span) => span.overlaps(&piece),
                None => self.engine.spaces().answers_for(&[piece.positions()]),
            })
    }

    /// The part of that rest that is not held on this node.
    fn absent(&self, lock: LockName, rest: &[Bounds]) -> Rest {
        match self.engine.spaces().missing_pieces(lock) {
            Some(missing) => in_both(rest, &missing),
            None => rest.to_vec(),
        }
    }

    /// Finds the *remainders*: ranges that the engine takes for lost, although each
    /// piece that is absent here was released in force.
    #[inline(never)]
    pub(super) fn find_remainders(&mut self) {
        self.use_ranges();
        // A piece that was released elsewhere has come by an import.
        if !self.engine.shards().has_exported() {
            return;
        }
        let spaces = self.engine.spaces();
        let mut ranges = vec![];
        self.each_record(|call, _, book| {
            for lock in book.records[&call.id].locks() {
                if lock.extent().is_some() && spaces.is_lost_in_part(lock.id(), call.id.owner()) {
                    ranges.push(lock.id());
                }
            }
        });
        if ranges.is_empty() {
            return;
        }
        let notes = self.notes_of_node();
        for lock in ranges {
            if let Some(rest) = notes.rest_of(fingerprint(lock))
                && !self.has_lost_piece(lock, rest, None)
            {
                let rest = self.absent(lock, rest);
                self.remainders.add(fingerprint(lock), &rest);
            }
        }
    }

    /// The notes in its ends and records that can vouch for an absent piece.
    fn notes_of_node(&mut self) -> Released {
        let mut notes = Released::default();
        for end in self.ends.iter().filter(|end| !end.is_shardless) {
            end.add_to(&mut notes);
        }
        self.each_record(|call, _, book| {
            for (lock, rest) in book.records[&call.id].released() {
                // A note without a rest may be that of a rollback, which checks nothing.
                if !rest.is_empty() {
                    notes.add(lock, rest);
                }
            }
        });
        notes
    }

    /// Whether [`find_remainders`](Self::find_remainders) has found the lock, and it is still held.
    #[cold]
    pub(super) fn is_remainder(&self, lock: LockName) -> bool {
        self.remainders.rest_of(fingerprint(lock)).is_some()
            && self.engine.spaces().has_piece_of(lock)
    }
}

impl HolderRecord {
    /// For the record of a new shard: drops each range whose piece in that span was released before
    /// a merge. It would count as lost once its other pieces have left.
    pub(super) fn drop_released_pieces(
        &mut self,
        engine: &Engine,
        ended: &EndIndex,
        id: HolderId,
        span: &Span,
    ) {
        let mut keys = vec![];
        for lock in self.locks() {
            let Some(piece) = lock.extent().and_then(|extent| extent.within(span)) else {
                continue;
            };
            let name = lock.id();
            let missing = engine.spaces().missing_pieces(name).unwrap_or_default();
            if !missing.iter().any(|gap| span_of(gap).contains(&piece)) {
                continue;
            }
            let ends = ended.of(id);
            let rests = ends.iter().map(|end| end.rest_of(fingerprint(name)));
            let mut uncovered = vec![Bounds::of(&piece.positions())];
            for rest in rests.chain(self.rest_of(name)) {
                // Other pieces are still held, so each release in force has left a rest.
                if !rest.is_empty() {
                    uncovered = in_both(&uncovered, rest);
                }
            }
            if uncovered.is_empty() {
                keys.push(lock.key);
            }
        }
        for key in keys {
            self.remove(key);
        }
    }
}

fn span_of(piece: &Bounds) -> Span {
    Span::keys(
        piece.start.as_slice(),
        piece.end.as_deref().unwrap_or_default(),
    )
}
