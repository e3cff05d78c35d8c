//! Shards on their way between two logs: the replicated state of both sides.
//!
//! | step | in the log of | a crash afterwards |
//! |---|---|---|
//! | `Offer` | the target | changes nothing: the shard is still open |
//! | `Accept`, with the target's identity | the source | the same |
//! | the last deltas of the frozen shard | the source | the next leader opens the shard |
//! | `Leave`: the locks become a [`Departure`] | the source | the next leader sends them |
//! | each `Piece` | the target | the same, from the first piece on |
//! | the last `Piece`: the shard is the target's | the target | its next leader opens the shard |
//! | the last `Receipt`: the departure is dropped | the source | |
//!
//! A source has one departure for each target at most, and their numbers rise. The target remembers
//! the last one of each source, so a late piece brings no shard back.
//!
//! Each replica has made the bytes of a departure by itself, at its own time. So the pieces of two
//! leads are never joined.

use super::entry::{PeerLog, Piece, ShipmentAttempt};
use crate::routing::{ShardError, Span};
use crate::types::Epoch;

/// The most bytes of locks in one piece.
const PIECE: usize = 500 << 10;

/// A shard that has left, and that the target has not confirmed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Departure {
    pub(super) number: u64,
    pub(super) span: Span,
    pub(super) epoch: Epoch,
    /// The journal's snapshot of the span.
    pub(super) locks: Vec<u8>,
}

/// The last shard that one source has sent, or is sending.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct IncomingShard {
    pub(super) attempt: ShipmentAttempt,
    /// The pieces so far. `None` once the shard has arrived.
    pub(super) pieces: Option<Vec<u8>>,
}

impl Departure {
    pub(super) fn piece(&self, to: PeerLog, lead: u64, offset: u64) -> Piece<'_> {
        let rest = self.locks.get(offset as usize..).unwrap_or_default();
        Piece {
            recipient: to.identity,
            attempt: ShipmentAttempt {
                departure: self.number,
                lead,
            },
            offset,
            bytes: &rest[..rest.len().min(PIECE)],
            shard: (rest.len() <= PIECE).then(|| (self.span.clone(), self.epoch)),
        }
    }
}

impl IncomingShard {
    /// Adds the piece, if it is the next one. With the last one, it passes all bytes to `apply`,
    /// and returns `true`. After an error, that piece can be added again.
    pub(super) fn add(
        &mut self,
        piece: &Piece<'_>,
        apply: impl FnOnce(&[u8]) -> Result<(), ShardError>,
    ) -> Result<bool, ShardError> {
        let has_arrived =
            self.pieces.is_none() && piece.attempt.departure == self.attempt.departure;
        if piece.attempt > self.attempt && !has_arrived {
            self.attempt = piece.attempt;
            self.pieces = Some(vec![]);
        }
        let Some(pieces) = &mut self.pieces else {
            return Ok(false);
        };
        let before = pieces.len();
        if piece.attempt != self.attempt || piece.offset != before as u64 {
            return Ok(false);
        }
        pieces.extend_from_slice(piece.bytes);
        if piece.shard.is_none() {
            return Ok(false);
        }
        apply(pieces).inspect_err(|_| pieces.truncate(before))?;
        self.pieces = None;
        Ok(true)
    }
}
