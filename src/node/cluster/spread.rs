//! Which member gets which shard. Pure functions on a draft of the map.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::SessionId;
use super::map::{Map, Phase, Record};

/// The number of shards that each active member has once all moves have ended.
fn loads(map: &Map) -> BTreeMap<SessionId, usize> {
    let active = map.members.keys().filter(|it| map.is_active(**it));
    let mut loads: BTreeMap<_, _> = active.map(|it| (*it, 0)).collect();
    for record in &map.shards {
        let destination = match record.phase {
            _ if map.is_orphan(record) => continue,
            Phase::Offered(target) | Phase::Departing(target) if loads.contains_key(&target) => {
                target
            }
            _ => record.owner,
        };
        loads.entry(destination).and_modify(|load| *load += 1);
    }
    loads
}

/// Gives each shard whose owner is gone to the member with the fewest shards, unless `must_wait` holds it back.
pub(super) fn take_over(map: &mut Map, max_epoch: u64, must_wait: impl Fn(&Record) -> bool) {
    let mut loads = loads(map);
    for record in &mut map.shards {
        if map.members.contains_key(&record.owner) || record.epoch >= max_epoch || must_wait(record)
        {
            continue;
        }
        let Some((member, load)) = loads.iter_mut().min_by_key(|(_, load)| **load) else {
            return;
        };
        *load += 1;
        record.owner = *member;
        record.epoch += 1;
        record.phase = Phase::Opening;
    }
}

/// Takes back the offers to members that have gone, or are leaving.
pub(super) fn withdraw_offers(map: &mut Map) {
    for position in 0..map.shards.len() {
        if matches!(map.shards[position].phase, Phase::Offered(target) if !map.is_active(target)) {
            map.shards[position].phase = Phase::Served;
        }
    }
}

/// Accepts the offers to this member, up to a batch from each owner. If the member dies, no more are handed to it.
pub(super) fn accept_offers(map: &mut Map, session: SessionId) {
    let batch = map.batch();
    let mut accepted = BTreeMap::<_, usize>::new();
    for record in &map.shards {
        if record.phase == Phase::Departing(session) {
            *accepted.entry(record.owner).or_default() += 1;
        }
    }
    for record in &mut map.shards {
        if record.phase == Phase::Offered(session) {
            let count = accepted.entry(record.owner).or_default();
            if *count < batch {
                *count += 1;
                record.phase = Phase::Departing(session);
            }
        }
    }
}

/// Asks for the fewest moves after which leaving members have no shard, and the others differ by one at most.
///
/// Only a served shard can move, so it may take several calls. The last one clears `is_uneven`.
pub(super) fn rebalance(map: &mut Map, max_epoch: u64) {
    let mut loads: Vec<_> = loads(map).into_iter().collect();
    if loads.is_empty() {
        return;
    }
    // The members with the most shards keep the remainder of the division.
    loads.sort_by_key(|(_, load)| Reverse(*load));
    let total = map
        .shards
        .iter()
        .filter(|it| !map.is_spent(it, max_epoch))
        .count();
    let (share, remainder) = (total / loads.len(), total % loads.len());
    let mut surplus = BTreeMap::new();
    let mut vacancies = Vec::new();
    for (rank, (member, load)) in loads.into_iter().enumerate() {
        let quota = share + usize::from(rank < remainder);
        surplus.insert(member, load.saturating_sub(quota));
        vacancies.extend((load..quota).map(|_| member));
    }
    for record in map.shards.iter_mut().rev() {
        let is_movable = record.phase == Phase::Served
            && record.can_move(max_epoch)
            && map.members.contains_key(&record.owner);
        // A leaving member has no quota, and gives up all.
        let surplus = surplus.get_mut(&record.owner);
        if !is_movable || surplus.as_deref() == Some(&0) {
            continue;
        }
        let Some(target) = vacancies.pop() else { break };
        record.phase = Phase::Offered(target);
        if let Some(surplus) = surplus {
            *surplus -= 1;
        }
    }
    map.is_uneven = !map.is_quiet(max_epoch);
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
