//! The placement of shards on members. Pure functions on a draft of the map.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::Map;
use super::record::{MapRecord, ShardPhase};
use super::restarts::{Suspects, SuspicionCause};
use crate::node::cluster::SessionId;
use crate::types::{Epoch, SharedSort};

/// The number of shards that each active member has once all moves have ended.
fn loads(map: &Map) -> BTreeMap<SessionId, usize> {
    let mut loads = BTreeMap::new();
    for &member in map.members.keys() {
        if map.is_active(member) {
            loads.insert(member, map.shards.count_of(member));
        }
    }
    for record in map.shards.unsettled() {
        if let ShardPhase::Offered(target) | ShardPhase::Departing(target) = record.phase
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

/// How well a member suits a shard whose owner is gone. The lowest rank gets the shard, and the
/// fields count in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct SuccessorRank {
    suspicion: Option<SuspicionCause>,
    /// The shard's last owner never served it, and this member may be dead too.
    is_unproven: bool,
    /// The shard is not pinned to this member.
    lacks_pin: bool,
    load: usize,
    member: SessionId,
}

/// Gives away each shard whose owner is gone, unless `must_wait` holds it back. It goes to the
/// member to which it is pinned, or else to the one with the fewest shards. Suspect members come
/// last.
///
/// A member that is listed may be dead. So if a shard's last owner never served it, it goes to
/// the `author` of the draft, which is alive.
pub(crate) fn take_over(
    map: &mut Map,
    author: SessionId,
    suspects: &Suspects,
    max_epoch: Epoch,
    must_wait: &dyn Fn(&MapRecord) -> bool,
) {
    let mut loads = loads(map);
    let mut taken = Vec::new();
    for record in map.orphans() {
        if record.epoch >= max_epoch || must_wait(record) {
            continue;
        }
        let home = map.home(record);
        let was_unserved = matches!(
            record.phase,
            ShardPhase::Opening | ShardPhase::Recovering(_)
        );
        let ranks = loads.iter().map(|(&member, &load)| SuccessorRank {
            suspicion: suspects.get(&member).copied(),
            is_unproven: was_unserved && member != author,
            lacks_pin: Some(member) != home,
            load,
            member,
        });
        let Some(best) = ranks.min() else {
            break;
        };
        debug_assert!(map.is_active(best.member), "the new owner takes no shards");
        loads.insert(best.member, best.load + 1);
        let phase = if map.settings.has_journal && record.phase != ShardPhase::Vacant {
            ShardPhase::Recovering(record.stream())
        } else {
            ShardPhase::Opening
        };
        taken.push(record.advanced(best.member, 1, phase));
    }
    map.shards.extend(taken);
}

/// Takes back the offers to members that have gone, or are leaving.
pub(crate) fn withdraw_offers(map: &mut Map) {
    let mut withdrawn = Vec::new();
    for record in map.shards.unsettled() {
        if let ShardPhase::Offered(target) = record.phase
            && !map.is_active(target)
        {
            withdrawn.push(record.in_phase(ShardPhase::Served));
        }
    }
    map.shards.extend(withdrawn);
}

/// Accepts the offers to this member, up to `max_moves` from each owner. If the member dies, no
/// more are handed to it.
pub(crate) fn accept_offers(map: &mut Map, session: SessionId) {
    let max_moves = map.max_moves();
    let mut accepted = BTreeMap::<_, usize>::new();
    for record in map.shards.unsettled() {
        if record.phase == ShardPhase::Departing(session) {
            *accepted.entry(record.owner).or_default() += 1;
        }
    }
    let mut departing = Vec::new();
    for record in map.shards.unsettled() {
        if record.phase == ShardPhase::Offered(session) {
            let count = accepted.entry(record.owner).or_default();
            *count += 1;
            if *count <= max_moves {
                departing.push(record.in_phase(ShardPhase::Departing(session)));
            }
        }
    }
    map.shards.extend(departing);
}

fn is_movable(map: &Map, record: &MapRecord, max_epoch: Epoch) -> bool {
    map.is_served(record) && record.can_move(max_epoch)
}

/// Offers each pinned shard to its member, unless that is suspect. Returns how many are pinned to
/// each.
fn offer_pinned(
    map: &mut Map,
    suspects: &Suspects,
    max_epoch: Epoch,
) -> BTreeMap<SessionId, usize> {
    let mut counts = BTreeMap::new();
    let mut offers = Vec::new();
    for record in map.shards.pinned() {
        if let Some(home) = map.home(record).filter(|home| !suspects.contains_key(home)) {
            *counts.entry(home).or_default() += 1;
            if home != record.owner && is_movable(map, record, max_epoch) {
                offers.push(record.in_phase(ShardPhase::Offered(home)));
            }
        }
    }
    map.shards.extend(offers);
    counts
}

/// A member among which a rebalancing divides the shards.
struct SpreadCandidate {
    member: SessionId,
    /// The number of its shards once all moves have ended.
    load: usize,
    /// The number of shards that are pinned to it.
    pins: usize,
}

/// Asks for the fewest moves after which leaving members have no shard, and the others differ by
/// one at most. A member has more only if they are all pinned to it.
///
/// Suspect members keep their shards, and get no more. Only a served shard can move. So it may take
/// several calls, and the last one clears `is_uneven`.
pub(crate) fn rebalance(map: &mut Map, suspects: &Suspects, max_epoch: Epoch) {
    let pinned = offer_pinned(map, suspects, max_epoch);
    let mut candidates = Vec::new();
    let mut kept_by_suspects = 0;
    for (&member, &load) in &loads(map) {
        if suspects.contains_key(&member) {
            kept_by_suspects += load;
        } else {
            let pins = pinned.get(&member).copied().unwrap_or(0);
            candidates.push(SpreadCandidate { member, load, pins });
        }
    }
    if candidates.is_empty() {
        return;
    }
    let exhausted = map
        .orphans()
        .filter(|record| map.is_exhausted(record, max_epoch));
    let mut total = map.shards.len() - exhausted.count() - kept_by_suspects;
    // A member with more pinned shards than its share gets no quota, and the others divide the
    // rest.
    candidates.order_by_key(|candidate| candidate.pins);
    while let [_, .., last] = &candidates[..]
        && last.pins > total / candidates.len()
    {
        total = total.saturating_sub(last.pins);
        candidates.pop();
    }
    // The members with the most shards keep the remainder of the division.
    candidates.order_by_key(|candidate| Reverse(candidate.load));
    let share = total / candidates.len();
    let remainder = total % candidates.len();
    let mut surplus = BTreeMap::new();
    for &member in suspects.keys() {
        surplus.insert(member, 0);
    }
    // Each member stands here once for each shard that it lacks.
    let mut vacancies = Vec::new();
    for (rank, candidate) in candidates.iter().enumerate() {
        let quota = share + usize::from(rank < remainder);
        surplus.insert(candidate.member, candidate.load.saturating_sub(quota));
        for _ in candidate.load..quota {
            vacancies.push(candidate.member);
        }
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
        debug_assert_ne!(target, record.owner, "a shard is offered to its owner");
        offers.push(record.in_phase(ShardPhase::Offered(target)));
        if let Some(surplus) = surplus {
            *surplus -= 1;
        }
    }
    map.shards.extend(offers);
    map.is_uneven = !suspects.is_empty() || !map.is_quiet(max_epoch);
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
