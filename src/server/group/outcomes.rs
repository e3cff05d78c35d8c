//! How a node learns the outcomes of forwarded commands when their replies are lost: from its own
//! log.
//!
//! 1. A *tunnel* is one client's pipe to the leader of one Raft term. Its commands run in one
//!    keyspace of that term, or not at all.
//! 2. A command that changes anything commits in one batch with a receipt, which has its reply
//!    (`keyspace/receipts.rs`).
//! 3. A tunnel is *settled* once no further receipt of it can commit, and this node has applied
//!    all that have:
//!    - It has applied an entry of a later Raft term, since the terms of a log only rise.
//!    - Or it has applied the tunnel's [last receipt](ReplyReceipt::last). The leader of the same
//!      Raft term logs that on request, after the tunnel's pipe has closed. A new connection of a
//!      node closes the pipes of its old one.
//! 4. Then a command with a receipt has run, and gets that reply. One without has had no effect,
//!    and is sent again.
//!
//! A snapshot skips receipts, so the outcomes that were open then stay unknown.
//! `tests/spin/clusters/forwarding.pml` fails if a rule is left out.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::server::keyspace::random;
use crate::server::table::ReplyReceipt;

#[derive(Debug)]
pub(super) struct LoggedOutcomes {
    tunnels: Mutex<HashMap<u64, Arc<Mutex<Logged>>>>,
    /// It begins at a random value, so no other node or run has the same numbers.
    next_tunnel: AtomicU64,
    /// The Raft term of the last entry that was applied. Its receivers are also notified of each
    /// last receipt.
    pub(super) term: watch::Sender<u64>,
}

/// The state of a tunnel in the log.
#[derive(Debug, Default)]
struct Logged {
    /// The number of frames that have come through the pipe. Their receipts are not kept.
    received: u64,
    receipts: Vec<(Range<u64>, BytesMut)>,
    has_last: bool,
    has_gap: bool,
}

impl LoggedOutcomes {
    pub(super) fn new() -> Self {
        Self {
            tunnels: Mutex::default(),
            next_tunnel: random().into(),
            term: watch::Sender::default(),
        }
    }

    /// Begins a tunnel with the leader of that Raft term.
    pub(super) fn begin_tunnel(self: &Arc<Self>, term: u64) -> Tunnel {
        let number = self.next_tunnel.fetch_add(1, Ordering::Relaxed);
        let logged = Arc::default();
        self.tunnels.lock().insert(number, Arc::clone(&logged));
        Tunnel {
            outcomes: Arc::clone(self),
            number,
            term,
            logged,
        }
    }

    /// A number for a pipe without a tunnel.
    pub(super) fn next_number(&self) -> u64 {
        self.next_tunnel.fetch_add(1, Ordering::Relaxed)
    }

    /// Records the receipts of a committed entry.
    pub(super) fn apply(&self, term: u64, batch: &[u8]) {
        let tunnels = self.tunnels.lock();
        let mut has_last = false;
        let batch = if tunnels.is_empty() { &[] } else { batch };
        for receipt in ReplyReceipt::all_of(batch) {
            let Some(mut logged) = tunnels.get(&receipt.tunnel).map(|logged| logged.lock()) else {
                continue;
            };
            if receipt.is_last() {
                logged.has_last = true;
                has_last = true;
            } else if receipt.numbers.end > logged.received {
                logged
                    .receipts
                    .push((receipt.numbers, receipt.frames.into()));
            }
        }
        drop(tunnels);
        self.term
            .send_if_modified(|applied| std::mem::replace(applied, term) != term || has_last);
    }

    /// Records that a snapshot has skipped entries, up to one of that Raft term.
    pub(super) fn skip_to(&self, term: u64) {
        for logged in self.tunnels.lock().values() {
            logged.lock().has_gap = true;
        }
        self.term.send_replace(term);
    }
}

#[derive(Debug)]
pub(super) struct Tunnel {
    outcomes: Arc<LoggedOutcomes>,
    pub(super) number: u64,
    pub(super) term: u64,
    logged: Arc<Mutex<Logged>>,
}

impl Tunnel {
    /// Records that `received` frames have come through the pipe.
    pub(super) fn note_received(&self, received: u64) {
        let mut logged = self.logged.lock();
        logged.received = received;
        logged
            .receipts
            .retain(|(numbers, _)| numbers.end > received);
    }

    /// Call it before a request, if all earlier ones are answered. No earlier snapshot can have
    /// skipped its receipt.
    pub(super) fn begin_anew(&self) {
        self.logged.lock().has_gap = false;
    }

    pub(super) async fn settled(&self) {
        let mut term = self.outcomes.term.subscribe();
        let is_settled = |term: &u64| *term > self.term || self.logged.lock().has_last;
        let _ = term.wait_for(is_settled).await;
    }

    /// The receipts of the missing frames of a settled tunnel, in order. `None` if some may be
    /// lost.
    pub(super) fn receipts(&self) -> Option<Vec<(Range<u64>, BytesMut)>> {
        let mut logged = self.logged.lock();
        (!logged.has_gap).then(|| std::mem::take(&mut logged.receipts))
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.outcomes.tunnels.lock().remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_snapshot_leaves_unknown_only_the_outcomes_that_were_open() {
        let outcomes = Arc::new(LoggedOutcomes::new());
        let open = outcomes.begin_tunnel(1);
        let idle = outcomes.begin_tunnel(1);
        outcomes.skip_to(1);
        assert!(open.settled().now_or_never().is_none());
        idle.begin_anew();
        outcomes.apply(2, &[]);
        assert!(open.settled().now_or_never().is_some());
        assert_eq!((open.receipts(), idle.receipts()), (None, Some(vec![])));
    }
}
