//! Deltas and snapshots under each routing: of format 1 by 8bd0bbba, of format 2 by d0c58f8f, and
//! of format 3 by 62ec134f.
//!
//! Each log has a split, a change of the leader to a node with another clock, and a merge at the
//! epoch 4.

use tenure::node::{Journal, LogReplica, Node, ShardError};
use tenure::{Key, ManualClock, Mode};

use crate::holders::{SECOND, Setup, Told, V0_3, V0_4, assert_opened_whole, id, setups, setups_of};
use crate::{bytes, json, token, unframed};

fn file(setup: &Setup, kind: &str) -> Vec<u8> {
    bytes(&setup.file(&format!(".{kind}")))
}

fn told(setup: &Setup) -> Told {
    Told::read(&setup.file("-journal"))
}

fn deltas(setup: &Setup) -> Vec<Vec<u8>> {
    unframed(&file(setup, "deltas"))
}

fn apply_all(journal: &Journal, entries: &[Vec<u8>]) {
    for entry in entries {
        journal.apply(entry).unwrap();
    }
}

fn commit_deltas(leader: &Journal, followers: &[&Journal]) {
    while let Some(delta) = leader.cut() {
        for journal in followers.iter().chain([&leader]) {
            journal.apply(&delta).unwrap();
        }
    }
}

/// A replica gets the old entries by `fill`, and leads.
fn assert_taken_over(fill: impl Fn(&Setup, &Journal)) {
    for setup in setups() {
        assert_opened_whole(&setup, &told(&setup), |node| {
            let journal = Journal::new(node);
            fill(&setup, &journal);
            journal.lead(&setup.all, 9).unwrap();
            move || commit_deltas(&journal, &[])
        });
    }
}

#[test]
fn a_replica_leads_with_all_holders_of_the_deltas() {
    assert_taken_over(|setup, journal| apply_all(journal, &deltas(setup)));
}

#[test]
fn a_replica_leads_with_all_holders_of_a_snapshot() {
    assert_taken_over(|setup, journal| journal.install(&file(setup, "snapshot")).unwrap());
}

#[test]
fn a_replica_leads_with_all_holders_of_a_snapshot_and_the_later_deltas() {
    assert_taken_over(|setup, journal| {
        journal.install(&file(setup, "early.snapshot")).unwrap();
        let compacted = told(setup).numbers["deltas in the early snapshot"];
        apply_all(journal, &deltas(setup)[compacted as usize..]);
    });
}

#[test]
fn the_snapshots_of_two_spans_bring_all_holders_into_another_log() {
    assert_taken_over(|setup, journal| {
        let entries = ["left.snapshot", "right.snapshot"].map(|kind| file(setup, kind));
        apply_all(journal, &entries);
    });
}

#[test]
fn a_log_goes_on_with_the_deltas_and_snapshots_of_this_version() {
    let continued = |setup: &Setup, follower: &Journal| {
        let leader = Journal::new(&setup.node(&ManualClock::new()));
        for journal in [&leader, follower] {
            apply_all(journal, &deltas(setup));
        }
        leader.lead(&setup.all, 5).unwrap();
        commit_deltas(&leader, &[follower]);
    };
    assert_taken_over(continued);
    assert_taken_over(|setup, journal| {
        let follower = Journal::new(&setup.node(&ManualClock::new()));
        continued(setup, &follower);
        journal.install(&follower.snapshot().unwrap()).unwrap();
    });
}

/// Otherwise tokens would fall. (I2)
#[test]
fn a_leader_needs_a_higher_epoch_than_the_log_has() {
    for setup in setups() {
        let journal = Journal::new(&setup.node(&ManualClock::new()));
        journal.install(&file(&setup, "snapshot")).unwrap();
        let stale = journal.lead(&setup.all, 4);
        assert!(matches!(stale, Err(ShardError::StaleEpoch { .. })));
    }
}

#[test]
fn a_span_that_has_left_the_log_stays_away() {
    let keys = |node: &Node| {
        let mut keys: Vec<Key> = node.iter().map(|lock| lock.key).collect();
        keys.sort_unstable();
        keys
    };
    for setup in setups() {
        let [left, right] = &setup.halves;
        let [node, whole] = [(); 2].map(|()| setup.node(&ManualClock::new()));
        let journal = Journal::new(&node);
        journal
            .install(&file(&setup, "forgotten.snapshot"))
            .unwrap();
        let spans: Vec<_> = journal.shards().into_iter().map(|it| it.span).collect();
        assert_eq!(spans, std::slice::from_ref(left));
        assert!(journal.lead(right, 4).is_err(), "I2");
        journal.lead(left, 5).unwrap();

        let other = Journal::new(&whole);
        other.install(&file(&setup, "snapshot")).unwrap();
        other.lead(left, 5).unwrap();
        assert!(!whole.is_empty());
        assert_eq!(keys(&node), keys(&whole));
    }
}

/// The range "k".."p" was divided at "m", and its transaction has committed on the left side.
#[test]
fn a_commit_that_has_freed_one_piece_of_a_range_goes_on_with_the_other() {
    finishes_the_commit(V0_3);
    finishes_the_commit(V0_4);
}

fn finishes_the_commit(release: &'static str) {
    let [.., setup] = setups_of(release);
    let file = |ending| format!("{release}/half-committed.{ending}");
    let old = token(json(&file("token.json")).as_u64().unwrap());
    for is_compacted in [false, true] {
        for (half, position, is_held) in [(0, "k", false), (1, "o", true)] {
            let (node, half) = (setup.node(&ManualClock::new()), &setup.halves[half]);
            let journal = Journal::new(&node);
            if is_compacted {
                journal.install(&bytes(&file("snapshot"))).unwrap();
            } else {
                apply_all(&journal, &unframed(&bytes(&file("deltas"))));
            }
            journal.lead(half, 3).unwrap();
            let space = node.space("index");
            let rival = || {
                node.transaction(2, SECOND)
                    .try_lock_bytes(&space, position, Mode::Shared)
            };
            assert_eq!(rival().is_err(), is_held, "{position}: I1");
            let part = node.transaction_by_id(id(1), 60 * SECOND).within(half);
            assert_eq!(
                part.commit([(space.byte_key("k".."p"), old)]).wait(),
                Ok(())
            );
            assert!(rival().unwrap() > old, "I2");
        }
    }
}

fn commit_proposals(replica: &LogReplica) {
    while let Some(proposal) = replica.next_proposal().now() {
        replica
            .apply(replica.applied() + 1, proposal.bytes())
            .unwrap();
    }
}

/// A `LogReplica` that has got the snapshot of that name at that index, and these entries.
fn claimed(
    setup: &Setup,
    node: &Node,
    snapshot: Option<(&str, u64)>,
    entries: &[Vec<u8>],
) -> LogReplica {
    let replica = LogReplica::builder(node, 1)
        .shards([&setup.all])
        .above_epoch(4)
        .build()
        .unwrap();
    if let Some((kind, index)) = snapshot {
        replica.install(index, &file(setup, kind)).unwrap();
    }
    for (index, entry) in (1..).zip(entries) {
        replica.apply(index, entry).unwrap();
    }
    replica.elected(1);
    commit_proposals(&replica);
    replica
}

#[test]
fn a_log_replica_carries_on_with_all_holders_of_deltas_and_snapshots() {
    for setup in setups() {
        let deltas = deltas(&setup);
        let early = told(&setup).numbers["deltas in the early snapshot"];
        for snapshot in [
            None,
            Some(("early.snapshot", early)),
            Some(("snapshot", deltas.len() as u64)),
        ] {
            assert_opened_whole(&setup, &told(&setup), |node| {
                let replica = claimed(&setup, node, snapshot, &deltas);
                move || commit_proposals(&replica)
            });
        }
    }
}

#[test]
fn a_log_replica_does_not_claim_a_span_that_the_journal_has_forgotten() {
    for setup in setups() {
        let node = setup.node(&ManualClock::new());
        let replica = claimed(&setup, &node, Some(("forgotten.snapshot", 70)), &[]);
        assert_eq!(replica.shards(), setup.halves[..1]);
        assert_eq!(replica.check(), Ok(()));
    }
}
