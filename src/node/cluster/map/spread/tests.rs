use super::*;
use crate::node::cluster::map::Membership;
use crate::node::cluster::map::restarts::SuspicionCause;
use crate::types::Epoch;

/// The owners after member 1 has written a takeover of three shards in that phase. The members 2
/// and 3 may be dead.
fn successors(phase: ShardPhase, suspects: &[(u64, SuspicionCause)]) -> Vec<u64> {
    let session = |number| SessionId::new(number).unwrap();
    let member = |number: u64| Membership {
        address: number.to_string(),
        joined: number,
        ..Membership::default()
    };
    let orphan = |slot: u32| MapRecord {
        span: slot.into(),
        owner: session(9),
        epoch: Epoch(1),
        phase,
        pin: None,
    };
    let mut map = Map {
        members: (1..=3).map(|at| (session(at), member(at))).collect(),
        shards: (0..3).map(orphan).collect(),
        ..Map::default()
    };
    let suspects = suspects
        .iter()
        .map(|&(at, suspicion)| (session(at), suspicion));
    take_over(
        &mut map,
        session(1),
        &suspects.collect(),
        Epoch(100),
        &|_| false,
    );
    map.shards.iter().map(|record| record.owner.get()).collect()
}

#[test]
fn orphans_go_to_the_members_that_are_most_likely_alive() {
    let (restarted, replaced) = (SuspicionCause::Restarted, SuspicionCause::Replaced);
    assert_eq!(successors(ShardPhase::Served, &[]), [1, 2, 3]);
    assert_eq!(successors(ShardPhase::Opening, &[]), [1; 3]);
    assert_eq!(
        successors(ShardPhase::Served, &[(2, replaced), (3, restarted)]),
        [1; 3]
    );
    let all = [(1, replaced), (2, replaced), (3, restarted)];
    assert_eq!(successors(ShardPhase::Served, &all), [3; 3]);
}

#[test]
fn any_number_of_offers_is_accepted_in_16_groups() {
    let [owner, target] = [1, 2].map(|number| SessionId::new(number).unwrap());
    let offer = |slot: u32| MapRecord {
        span: slot.into(),
        owner,
        epoch: Epoch(1),
        phase: ShardPhase::Offered(target),
        pin: None,
    };
    let mut map = Map {
        shards: (0..32_000).map(offer).collect(),
        ..Map::default()
    };
    // The second call finds the limit reached.
    for _ in 0..2 {
        accept_offers(&mut map, target);
        let is_accepted = |record: &&MapRecord| record.phase == ShardPhase::Departing(target);
        assert_eq!(map.shards.iter().filter(is_accepted).count(), 2_000);
    }
}
