//! The placement of shards on members. Pure functions on a draft of the map.

use std::cmp::Reverse;

use super::SessionId;
use super::map::Map;
use super::record::{Phase, Record};
use super::restarts::Suspects;
use crate::collections::{CompactSort, SortedMap};

/// The number of shards that each active member has once all moves have ended.
fn loads(map: &Map) -> SortedMap<SessionId, usize> {
    let active = map.members.keys().filter(|member| map.is_active(**member));
    let mut loads: SortedMap<_, _> = active.map(|member| (*member, 0)).collect();
    for (owner, count) in map.shards.owners() {
        if let Some(load) = loads.get_mut(&owner) {
            *load = count;
        }
    }
    for record in map.shards.unsettled() {
        if let Phase::Offered(target) | Phase::Departing(target) = record.phase
            && !map.is_orphan(record)
            && let Some(load) = loads.get_mut(&target)
        {
            *load += 1;
            if let Some(load) = loads.get_mut(&record.owner) {
                *load -= 1;
            }
        }
    }
    loads
}

/// Gives away each shard whose owner is gone, unless `must_wait` holds it back. It goes to the
/// member to which it is pinned, or else to the one with the fewest shards. Suspect members come
/// last.
///
/// A member that is listed may be dead. So if a shard's last owner never served it, it goes to
/// `writer`, which is alive.
pub(super) fn take_over(
    map: &mut Map,
    (writer, suspects): (SessionId, &Suspects),
    max_epoch: u64,
    must_wait: impl Fn(&Record) -> bool,
) {
    let mut loads = loads(map);
    let give = |record: &Record| {
        let home = map.home(record);
        let was_unserved = matches!(record.phase, Phase::Opening | Phase::Recovering(_));
        let rank = |member: SessionId, load: usize| {
            let is_unproven = was_unserved && member != writer;
            (
                suspects.get(&member),
                is_unproven,
                Some(member) != home,
                load,
            )
        };
        let (member, load) = loads
            .iter_mut()
            .min_by_key(|(member, load)| rank(**member, **load))?;
        *load += 1;
        let phase = if map.settings.has_journal && record.phase != Phase::Vacant {
            Phase::Recovering(record.stream())
        } else {
            Phase::Opening
        };
        Some(record.advanced(*member, 1, phase))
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

/// Accepts the offers to this member, up to `max_moves` from each owner. If the member dies, no
/// more are handed to it.
pub(super) fn accept_offers(map: &mut Map, session: SessionId) {
    let max_moves = map.max_moves();
    let mut accepted = SortedMap::<_, usize>::new();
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
        (*count <= max_moves).then(|| record.in_phase(Phase::Departing(session)))
    });
}

fn is_movable(map: &Map, record: &Record, max_epoch: u64) -> bool {
    map.is_served(record) && record.can_move(max_epoch)
}

/// Offers each pinned shard to its member, unless that is suspect. Returns how many are pinned to
/// each.
fn offer_pinned(map: &mut Map, suspects: &Suspects, max_epoch: u64) -> SortedMap<SessionId, usize> {
    let mut counts = SortedMap::new();
    let mut offers = Vec::new();
    for record in map.shards.pinned() {
        if let Some(home) = map.home(record).filter(|home| !suspects.contains_key(home)) {
            *counts.entry(home).or_default() += 1;
            if home != record.owner && is_movable(map, record, max_epoch) {
                offers.push(record.in_phase(Phase::Offered(home)));
            }
        }
    }
    map.shards.extend(offers);
    counts
}

/// Asks for the fewest moves after which leaving members have no shard, and the others differ by
/// one at most. A member has more only if they are all pinned to it.
///
/// Suspect members keep their shards, and get no more. Only a served shard can move. So it may take
/// several calls, and the last one clears `is_uneven`.
pub(super) fn rebalance(map: &mut Map, suspects: &Suspects, max_epoch: u64) {
    let pinned = offer_pinned(map, suspects, max_epoch);
    let pins_of = |member: &SessionId| pinned.get(member).copied().unwrap_or(0);
    let (suspect_loads, mut loads): (Vec<_>, Vec<_>) = loads(map)
        .into_iter()
        .partition(|(member, _)| suspects.contains_key(member));
    if loads.is_empty() {
        return;
    }
    let exhausted = map
        .orphans()
        .filter(|record| map.is_exhausted(record, max_epoch));
    let kept: usize = suspect_loads.iter().map(|(_, load)| load).sum();
    let mut total = map.shards.len() - exhausted.count() - kept;
    // A member with more pinned shards than its share gets no quota, and the others divide the
    // rest.
    loads.compact_sort_by_key(|(member, _)| pins_of(member));
    while let [_, .., (last, _)] = &loads[..]
        && pins_of(last) > total / loads.len()
    {
        total = total.saturating_sub(pins_of(last));
        loads.pop();
    }
    // The members with the most shards keep the remainder of the division.
    loads.compact_sort_by_key(|(_, load)| Reverse(*load));
    let share = total / loads.len();
    let remainder = total % loads.len();
    let mut surplus: SortedMap<_, _> = suspects.keys().map(|member| (*member, 0)).collect();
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
        let home = map.home(record).filter(|home| !suspects.contains_key(home));
        let is_free = is_movable(map, record, max_epoch) && home.is_none();
        // A member without a quota gives up all that it can.
        let surplus = surplus.get_mut(&record.owner);
        if !is_free || surplus.as_deref() == Some(&0) {
            continue;
        }
        vacancies.pop();
        offers.push(record.in_phase(Phase::Offered(target)));
        if let Some(surplus) = surplus {
            *surplus -= 1;
        }
    }
    map.shards.extend(offers);
    map.is_uneven = !suspects.is_empty() || !map.is_quiet(max_epoch);
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
