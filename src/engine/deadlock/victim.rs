//! The choice of a victim, for cycles on one manager and across nodes alike.

use std::cmp::Reverse;

use crate::queue::{VictimStanding, Waiter};
use crate::types::{OwnerId, Victim};

/// A member of a cycle.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VictimCandidate {
    /// Set if its caller has given it an age.
    pub(crate) age: Option<u64>,
    pub(crate) owner: OwnerId,
    pub(crate) standing: VictimStanding,
}

impl VictimCandidate {
    /// Unless a coordinator runs it, its beginning is a number of this manager's waiters.
    pub(crate) fn of(waiter: &Waiter) -> Self {
        let work = waiter.request.work.as_ref();
        let age = work.map_or_default(|work| work.age);
        Self {
            age: age.given,
            owner: waiter.request.plain.owner,
            standing: reported(waiter).unwrap_or(VictimStanding {
                begun: age.number.unwrap_or_else(|| waiter.number()),
                locks: work.map_or(0, |work| work.locks),
                was_restarted: age.was_restarted,
                is_spared: false,
                rule: Victim::default(),
            }),
        }
    }

    /// A sort key that is greater for a younger one. Those that were given no age are the youngest.
    fn youth(&self) -> impl Ord + use<> {
        let rank = self.age.map(|age| (age, self.owner));
        // Two coordinators may have begun at one time. Then each must not be the other's victim.
        (rank.is_none(), rank, self.standing.begun, self.owner)
    }
}

/// What the coordinator of a waiter has said about its transaction.
pub(super) fn reported(waiter: &Waiter) -> Option<VictimStanding> {
    waiter
        .request
        .core()?
        .state
        .lock()
        .remote
        .as_ref()?
        .standing
}

/// The index of the member that fails. The first one has closed the cycle. One that is `None` does
/// not expect to fail.
#[inline(never)]
pub(crate) fn choose(rule: Victim, cycle: &[Option<VictimCandidate>]) -> usize {
    let all = cycle.iter().enumerate();
    let all = all.filter_map(|(index, member)| Some((index, member.as_ref()?)));
    // A transaction that has an age of its own fails only in favour of older ones. So the oldest
    // gets through, unless it is the only transaction of the cycle.
    let mut new = all
        .clone()
        .filter(|(_, own)| own.age.is_none() && !own.standing.was_restarted);
    let preferred = match rule {
        Victim::Youngest => None,
        Victim::Requester => new.next(),
        Victim::FewestLocks => {
            new.min_by_key(|(_, own)| (own.standing.locks, Reverse(own.youth())))
        }
    };
    preferred
        .or_else(|| all.max_by_key(|(_, own)| own.youth()))
        .map_or(0, |(index, _)| index)
}

/// The index of the member that passes the earlier waiters of its space, so that none has to fail.
/// `is_behind` says of each member whether it waits for the next only because it came later.
pub(crate) fn choose_to_pass(is_behind: &[bool]) -> Option<usize> {
    let count = is_behind.len();
    // Of several such waiters in a row, this picks the one whose lock is awaited.
    let awaited = (0..count).find(|&at| is_behind[at] && !is_behind[(at + count - 1) % count]);
    // Ranges may have reached their nodes in different orders. The last one to wait stays behind.
    awaited.or_else(|| is_behind.iter().rposition(|&is_behind| is_behind))
}
