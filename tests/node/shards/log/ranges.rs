//! A range over the shards of two logs, whose grant a failover has undone in one or both.

use tenure::{HolderId, Mode, TransactionError};
use tenure_test_support::task::Task;

use super::*;

/// Has a replica of both logs, each with one half.
struct Both {
    node: Node,
    replicas: [LogReplica; 2],
}

impl Both {
    /// Takes over from the snapshots of another node, if there is one.
    fn lead(former: Option<&Self>, forwards: bool) -> Self {
        let node = node(&ManualClock::new());
        if forwards {
            node.forward_with(SECOND, drop);
        }
        let replicas =
            [(0, left()), (1, right())].map(|(id, half)| LogReplica::new(&node, id, half).unwrap());
        let both = Self { node, replicas };
        for (log, replica) in both.replicas.iter().enumerate() {
            if let Some(former) = former {
                replica
                    .install(0, &former.replicas[log].snapshot().unwrap())
                    .unwrap();
            }
            replica.elected(0);
            both.commit(log);
        }
        both
    }

    fn commit(&self, log: usize) {
        let replica = &self.replicas[log];
        while let Some(proposal) = replica.next_proposal().now() {
            replica
                .apply(replica.applied() + 1, proposal.bytes())
                .unwrap();
        }
    }

    fn lock(&self, step: u64, mode: Mode) -> Result<FencingToken, AcquireError> {
        let part = self
            .node
            .transaction_by_id(HolderId::new(1, 1), HOUR)
            .at_step(step);
        part.try_lock_byte_range(&self.node.space("names"), "c".."t", mode)
    }

    fn prepare(
        &self,
        span: Option<&Span>,
        token: FencingToken,
    ) -> Option<Result<(), TransactionError>> {
        let part = self.node.transaction_by_id(HolderId::new(1, 1), HOUR);
        let part = span.map_or(part, |span| part.within(span));
        let mut prepared =
            Task::new(part.prepare([(self.node.space("names").byte_key("c".."t"), token)]));
        self.commit(0);
        self.commit(1);
        prepared.poll()
    }
}

/// (I1)
#[test]
fn prepare_finds_the_half_that_has_lost_a_grant_or_an_upgrade() {
    let mut missed = vec![];
    for case in 0..8 {
        let [forwards, upgrades, is_retried] = [1, 2, 4].map(|bit| case & bit > 0);
        for (committed, lost) in [(Some(0), right()), (Some(1), left()), (None, right())] {
            for span in [Some(&lost), Some(&all()), None] {
                let former = Both::lead(None, forwards);
                if upgrades {
                    former.lock(1, Mode::Shared).unwrap();
                    former.commit(0);
                    former.commit(1);
                }
                let token = former.lock(2, Mode::Exclusive).unwrap();
                if let Some(log) = committed {
                    former.commit(log);
                }
                let next = Both::lead(Some(&former), forwards);
                if is_retried {
                    // A late copy, whose reply no caller gets.
                    let _ = next.lock(2, Mode::Exclusive);
                }
                let prepared = next.prepare(span, token);
                if !matches!(prepared, Some(Err(TransactionError::Lost { .. }))) {
                    missed.push(format!(
                        "case {case}, {committed:?}, {span:?}: {prepared:?}"
                    ));
                }
            }
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}
