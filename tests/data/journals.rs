//! The deltas and snapshots of a bare `Journal` under each routing: of format 1 by 8bd0bbba, of
//! format 2 by d0c58f8f, and of format 3 by 62ec134f. A `LogReplica` opens them, as the reference
//! of `LogBuilder::above_epoch` says.
//!
//! Each log has a split, a change of the leader to a node with another clock, and a merge at the
//! epoch 4.

use tenure::node::inspect::Query;
use tenure::node::{LogError, LogReplica, Node, ShardError};
use tenure::{Key, ManualClock, Mode};

use crate::holders::{SECOND, Setup, Told, V0_3, V0_4, assert_opened_whole, setups, setups_of};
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

fn replica(setup: &Setup, node: &Node, above_epoch: u64) -> LogReplica {
    let builder = LogReplica::builder(node, 1).shards([&setup.all]);
    builder.above_epoch(above_epoch).build().unwrap()
}

fn append(replica: &LogReplica, entries: &[Vec<u8>]) {
    for entry in entries {
        replica.apply(replica.applied() + 1, entry).unwrap();
    }
}

/// Returns the new entries.
fn commit(replica: &LogReplica) -> Vec<Vec<u8>> {
    let mut entries = vec![];
    while let Some(proposal) = replica.next_proposal().now() {
        entries.push(proposal.into_bytes());
        append(replica, &entries[entries.len() - 1..]);
    }
    entries
}

fn lead(replica: &LogReplica) -> Vec<Vec<u8>> {
    replica.elected(1);
    commit(replica)
}

/// A replica gets the old entries by `fill`, and leads.
fn assert_taken_over(fill: impl Fn(&Setup, &LogReplica)) {
    for setup in setups() {
        assert_opened_whole(&setup, &told(&setup), |node| {
            let replica = replica(&setup, node, 4);
            fill(&setup, &replica);
            lead(&replica);
            assert_eq!(replica.check(), Ok(()));
            replica
        });
    }
}

#[test]
fn a_replica_leads_with_all_holders_of_the_deltas() {
    assert_taken_over(|setup, replica| append(replica, &deltas(setup)));
}

#[test]
fn a_replica_leads_with_all_holders_of_a_snapshot() {
    assert_taken_over(|setup, replica| replica.install(70, &file(setup, "snapshot")).unwrap());
}

#[test]
fn a_replica_leads_with_all_holders_of_a_snapshot_and_the_later_deltas() {
    assert_taken_over(|setup, replica| {
        let compacted = told(setup).numbers["deltas in the early snapshot"];
        let snapshot = file(setup, "early.snapshot");
        replica.install(compacted, &snapshot).unwrap();
        append(replica, &deltas(setup)[compacted as usize..]);
    });
}

#[test]
fn the_snapshots_of_two_spans_bring_all_holders_into_another_log() {
    assert_taken_over(|setup, replica| {
        let entries = ["left.snapshot", "right.snapshot"].map(|kind| file(setup, kind));
        append(replica, &entries);
    });
}

/// The formats of the deltas and snapshots of journals within these bytes.
pub(crate) fn formats_in(bytes: &[u8]) -> Vec<u8> {
    let heads = bytes.windows(9).filter(|it| it.starts_with(b"tenureJD"));
    let mut formats: Vec<_> = heads.map(|head| head[8]).filter(|&it| it < 101).collect();
    formats.dedup();
    formats
}

#[test]
fn a_log_goes_on_with_deltas_and_snapshots_in_the_format_of_this_version() {
    for is_compacted in [false, true] {
        assert_taken_over(|setup, follower| {
            let leader = replica(setup, &setup.node(&ManualClock::new()), 4);
            append(&leader, &deltas(setup));
            let entries = lead(&leader);
            let snapshot = leader.snapshot().unwrap();
            assert_eq!(formats_in(&entries.concat()), [4]);
            assert_eq!(formats_in(&snapshot), [4]);
            if is_compacted {
                follower.install(leader.applied(), &snapshot).unwrap();
            } else {
                append(follower, &[deltas(setup), entries].concat());
            }
        });
    }
}

/// The writer's `RaftEpochs` had the count 2. A leader of the Raft term 7 has granted tokens at the
/// epoch 9, and has committed nothing. (I2)
#[test]
fn shards_begin_above_the_given_epoch_and_above_that_of_the_log() {
    let (count, term) = (2, 7);
    for setup in setups() {
        for (given, highest) in [(0, 4), (count + term, 9)] {
            let node = setup.node(&ManualClock::new());
            let replica = replica(&setup, &node, given);
            replica.install(70, &file(&setup, "snapshot")).unwrap();
            lead(&replica);
            assert!(node.shards()[0].epoch > highest);
        }
    }
}

#[test]
fn a_replica_without_an_epoch_does_not_lead() {
    for setup in setups() {
        let node = setup.node(&ManualClock::new());
        let replica = LogReplica::new(&node, 1, &setup.all).unwrap();
        append(&replica, &deltas(&setup));
        lead(&replica);
        assert_eq!(replica.check(), Err(LogError::UnknownEpoch));
        assert!(node.is_empty());
    }
}

#[test]
fn a_missing_delta_is_noticed() {
    for setup in setups() {
        let deltas = deltas(&setup);
        for missing in 0..deltas.len() - 1 {
            let node = setup.node(&ManualClock::new());
            let replica = replica(&setup, &node, 4);
            append(&replica, &deltas[..missing]);
            let refused = replica.apply(replica.applied() + 1, &deltas[missing + 1]);
            let is_gap = matches!(refused, Err(LogError::Shard(ShardError::Gap { .. })));
            assert!(is_gap, "{missing}: {refused:?}");
            lead(&replica);
            assert!(replica.check().is_err() && node.is_empty(), "I1");
        }
    }
}

/// No later delta would show that it is missing.
#[test]
fn a_replica_leads_only_when_it_has_got_a_damaged_last_delta_again() {
    for setup in setups() {
        let deltas = deltas(&setup);
        let (last, earlier) = deltas.split_last().unwrap();
        let mut damaged = last.clone();
        damaged[last.len() / 2] ^= 1;
        for is_repeated in [false, true] {
            let node = setup.node(&ManualClock::new());
            let replica = replica(&setup, &node, 4);
            append(&replica, earlier);
            let refused = replica.apply(replica.applied() + 1, &damaged);
            assert_eq!(refused, Err(ShardError::Damaged.into()));
            append(&replica, &[if is_repeated { last.clone() } else { vec![] }]);
            lead(&replica);
            assert_eq!(replica.check().is_ok(), is_repeated);
            assert_eq!(node.is_empty(), !is_repeated);
        }
    }
}

#[test]
fn a_span_that_has_left_the_log_stays_away() {
    for setup in setups() {
        let left = &setup.halves[0];
        let opened = |kind| {
            let node = setup.node(&ManualClock::new());
            let replica = replica(&setup, &node, 4);
            replica.install(70, &file(&setup, kind)).unwrap();
            lead(&replica);
            assert_eq!(replica.check(), Ok(()));
            (node, replica)
        };
        let keys = |node: &Node| {
            let locks = node.inspect().within(left).locks(Query::new()).wait();
            let mut keys: Vec<Key> = locks.items.iter().map(|lock| lock.key.key).collect();
            keys.sort_unstable();
            keys
        };
        let (node, replica) = opened("forgotten.snapshot");
        assert_eq!(replica.shards(), std::slice::from_ref(left));

        let (whole, other) = opened("snapshot");
        let _split = other.split(left, &setup.halves[1]);
        commit(&other);
        assert!(!keys(&whole).is_empty());
        assert_eq!(keys(&node), keys(&whole));
    }
}

/// The range "k".."p" was divided at "m", and its transaction has committed on the left side. The
/// other piece lasts until its deadline at most.
#[test]
fn a_commit_that_has_freed_one_piece_of_a_range_leaves_the_other() {
    leaves_the_other_piece(V0_3);
    leaves_the_other_piece(V0_4);
}

fn leaves_the_other_piece(release: &'static str) {
    let [.., setup] = setups_of(release);
    let file = |ending| format!("{release}/half-committed.{ending}");
    let old = token(json(&file("token.json")).as_u64().unwrap());
    for is_compacted in [false, true] {
        let clock = ManualClock::new();
        let node = setup.node(&clock);
        let replica = replica(&setup, &node, 2);
        if is_compacted {
            replica.install(70, &bytes(&file("snapshot"))).unwrap();
        } else {
            append(&replica, &unframed(&bytes(&file("deltas"))));
        }
        lead(&replica);
        let space = node.space("index");
        let rival = |position| {
            let mut rival = node.transaction(2, SECOND);
            rival.try_lock_bytes(&space, position, Mode::Shared)
        };
        assert!(rival("k").unwrap() > old, "I2");
        assert!(rival("o").is_err(), "I1");
        for _ in 0..61 {
            clock.advance(SECOND);
            node.advance();
            commit(&replica);
        }
        assert!(rival("o").unwrap() > old, "I2");
    }
}
