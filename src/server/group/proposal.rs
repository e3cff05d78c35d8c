//! How a former leader learns the fate of its last batch, so that its own clients get replies.
//!
//! One batch is in flight at a time, and the next is proposed only after it has been applied. So
//! the first of these events decides:
//!
//! | this node applies | the batch |
//! |---|---|
//! | a batch of the same writer | has committed |
//! | an entry of a later Raft term, since the terms of a log only rise | is lost |
//! | an empty entry that it has proposed afterwards | is lost |
//! | a snapshot, or none of these for too long | stays unknown |
//!
//! The event may come before or after the keyspace ends and hands in its [`FateReporter`]. One
//! mutex orders the two, and the second reports the fate. A connection then sends the replies that
//! it has held back, or forwards their commands (`net/output.rs`).
//!
//! `tests/spin/clusters/proposal.pml` fails if a rule is left out.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::server::keyspace::{Fate, FateReporter};
use crate::server::table::BatchHeader;

#[derive(Debug, Default)]
pub(super) struct LastProposal {
    state: Mutex<ProposalState>,
    /// The Raft term of the last entry that was applied. It is used under the mutex.
    applied_term: AtomicU64,
}

#[derive(Debug, Default)]
enum ProposalState {
    /// No effects are in flight.
    #[default]
    Idle,
    Open {
        term: u64,
        writer: u64,
        /// With the time at which it was handed in.
        verdict: Option<(FateReporter, Instant)>,
    },
    Decided(Fate),
}

fn writer_of(batch: &[u8]) -> Option<u64> {
    let (header, _) = BatchHeader::read(batch).ok()?;
    Some(header.writer)
}

impl ProposalState {
    fn decide(&mut self, fate: Fate) {
        let Self::Open { verdict, .. } = self else {
            return;
        };
        *self = match verdict.take() {
            Some((verdict, _)) => {
                verdict.report(fate);
                Self::Idle
            }
            None => Self::Decided(fate),
        };
    }
}

impl LastProposal {
    /// Call it before a batch is proposed. An empty one has no fate that matters.
    pub(super) fn begin(&self, term: u64, batch: &[u8]) {
        if let Some(writer) = writer_of(batch) {
            let mut state = self.state.lock();
            debug_assert!(matches!(*state, ProposalState::Idle), "one batch at a time");
            *state = ProposalState::Open {
                term,
                writer,
                verdict: None,
            };
            // The committer may have been held up until after the next election.
            if self.applied_term.load(Ordering::Relaxed) > term {
                state.decide(Fate::Lost);
            }
        }
    }

    /// Call it when a batch that this node has proposed was applied, an empty one too.
    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        state.decide(Fate::Lost);
        *state = ProposalState::Idle;
    }

    /// Records a committed entry.
    pub(super) fn apply(&self, entry_term: u64, batch: &[u8]) {
        let mut state = self.state.lock();
        self.applied_term.store(entry_term, Ordering::Relaxed);
        let ProposalState::Open { term, writer, .. } = *state else {
            return;
        };
        if writer_of(batch) == Some(writer) {
            state.decide(Fate::Committed);
        } else if entry_term > term {
            state.decide(Fate::Lost);
        }
    }

    /// Records that a snapshot has skipped entries.
    pub(super) fn skip(&self) {
        self.state.lock().decide(Fate::Unknown);
    }

    /// Takes the verdict of a keyspace that ends.
    pub(super) fn hand_in(&self, due: FateReporter) {
        let mut state = self.state.lock();
        match &mut *state {
            // Only reads can be waiting, for a confirmation.
            ProposalState::Idle => due.report(Fate::Lost),
            ProposalState::Open { verdict, .. } => *verdict = Some((due, Instant::now())),
            ProposalState::Decided(fate) => {
                due.report(*fate);
                *state = ProposalState::Idle;
            }
        }
    }

    /// Gives up a verdict that has waited for longer than `limit`. True if there was one.
    pub(super) fn expire(&self, limit: Duration) -> bool {
        let mut state = self.state.lock();
        let is_late = matches!(&*state, ProposalState::Open { verdict: Some((_, since)), .. } if since.elapsed() > limit);
        if is_late {
            state.decide(Fate::Unknown);
        }
        is_late
    }
}
