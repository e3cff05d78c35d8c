//! Which member gets which shard. Pure functions on a draft of the map.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::SessionId;
use super::map::Map;
use super::record::{Phase, Record};

/// The number of shards that each active member has once all moves have ended.
fn loads(map: &Map) -> BTreeMap<SessionId, usize> {
    let active = map.members.keys().filter(|member| map.is_active(**member));
    let mut loads: BTreeMap<_, _> = active.map(|member| (*member, 0)).collect();
    for (owner, count) in map.shards.owners() {
        loads.entry(owner).and_modify(|load| *load = count);
    }
    for record in map.shards.unsettled() {
        if let Phase::Offered(target) | Phase::Departing(target) = record.phase
            && !map.is_orphan(record)
            && let Some(load) = loads.get_mut(&target)
        {
            *load += 1;
            loads.entry(record.owner).and_modify(|load| *load -= 1);
        }
    }
    loads
}

/// Gives each shard whose owner is gone to the member with the fewest shards, unless `must_wait` holds it back.
pub(super) fn take_over(map: &mut Map, max_epoch: u64, must_wait: impl Fn(&Record) -> bool) {
    let mut loads = loads(map);
    let give = |record: &Record| {
        let (member, load) = loads.iter_mut().min_by_key(|(_, load)| **load)?;
        *load += 1;
        Some(record.advanced(*member, 1, Phase::Opening))
    };
    let ready = map
        .orphans()
        .filter(|record| record.epoch < max_epoch && !must_wait(record));
    let taken: Vec<_> = ready.map_while(give).collect();
    map.shards.extend(taken);
}

/// Takes back the offers to members that have gone, or are leaving.
pub(super) fn withdraw_offers(map: &mut Map) {
    let is_void =
        |record: &&Record| matches!(record.phase, Phase::Offered(target) if !map.is_active(target));
    let void = map.shards.unsettled().filter(is_void);
    let withdrawn: Vec<_> = void.map(|record| record.in_phase(Phase::Served)).collect();
    map.shards.extend(withdrawn);
}

/// Accepts the offers to this member, up to a batch from each owner. If the member dies, no more are handed to it.
pub(super) fn accept_offers(map: &mut Map, session: SessionId) {
    let batch = map.batch();
    let mut accepted = BTreeMap::<_, usize>::new();
    for record in map.shards.unsettled() {
        if record.phase == Phase::Departing(session) {
            *accepted.entry(record.owner).or_default() += 1;
        }
    }
    map.shards.change_unsettled(|record| {
        if record.phase != Phase::Offered(session) {
            return None;
        }
        let count = accepted.entry(record.owner).or_default();
        *count += 1;
        (*count <= batch).then(|| record.in_phase(Phase::Departing(session)))
    });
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
    let spent = map
        .orphans()
        .filter(|record| map.is_spent(record, max_epoch));
    let total = map.shards.len() - spent.count();
    let (share, remainder) = (total / loads.len(), total % loads.len());
    let mut surplus = BTreeMap::new();
    let mut vacancies = Vec::new();
    for (rank, (member, load)) in loads.into_iter().enumerate() {
        let quota = share + usize::from(rank < remainder);
        surplus.insert(member, load.saturating_sub(quota));
        vacancies.extend((load..quota).map(|_| member));
    }
    let mut offers = Vec::new();
    for record in map.shards.iter().rev() {
        let Some(&target) = vacancies.last() else {
            break;
        };
        let is_movable = record.phase == Phase::Served
            && record.can_move(max_epoch)
            && map.members.contains_key(&record.owner);
        // A leaving member has no quota, and gives up all.
        let surplus = surplus.get_mut(&record.owner);
        if !is_movable || surplus.as_deref() == Some(&0) {
            continue;
        }
        vacancies.pop();
        offers.push(record.in_phase(Phase::Offered(target)));
        if let Some(surplus) = surplus {
            *surplus -= 1;
        }
    }
    map.shards.extend(offers);
    map.is_uneven = !map.is_quiet(max_epoch);
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
