//! A node's replica of one group: all the code that an embedder writes between its log and its
//! locks, by `docs/users/own-log.md`.

use tenure::node::{Change, LogReplica};

use super::log::{Committed, Log};

pub(super) struct Member {
    at: usize,
    pub(super) replica: LogReplica,
    /// With the node that gets the lead afterwards.
    hand_over: Option<(Change, usize)>,
}

impl Member {
    pub(super) fn new(at: usize, replica: LogReplica) -> Self {
        Self {
            at,
            replica,
            hand_over: None,
        }
    }

    /// Applies all that has committed.
    pub(super) fn follow(&self, log: &mut impl Log) {
        if log.is_leader(self.at) {
            self.replica.elected(self.at as u64);
        } else {
            self.replica.deposed();
        }
        while let Some((index, committed)) = log.next(self.at) {
            match committed {
                Committed::Entry(bytes) => self.replica.apply(index, &bytes).unwrap(),
                Committed::Snapshot(bytes) => self.replica.install(index, &bytes).unwrap(),
            }
        }
    }

    pub(super) fn propose(&self, logs: &mut [impl Log]) {
        while let Some(proposal) = self.replica.next_proposal().now() {
            logs[proposal.log() as usize].propose(self.at, proposal.into_bytes());
        }
    }

    pub(super) fn compact(&self, log: &mut impl Log) {
        log.compact(self.at, self.replica.snapshot().unwrap());
    }

    pub(super) fn hand_over(&mut self, to: usize) {
        self.hand_over = Some((self.replica.hand_over(), to));
    }

    pub(super) fn transfer_if_ready(&mut self, log: &mut impl Log) {
        if let Some((_, to)) = self.hand_over.take_if(|own| own.0.now() == Some(Ok(()))) {
            log.transfer(self.at, to);
        }
    }
}
