//! The addresses at which a member has just restarted.
//!
//! The store lists a dead session for up to a term. So a member that crashes again and again has
//! several, and most of the time all are dead. A shard that is given to one of them is not served
//! for a term. So the members of an address are *suspect* while an earlier session of it may be
//! dead. After a term that session has ended, or else it belongs to a second living member.
//!
//! Each member counts that term on its own clock. Only the placement depends on it, and safety does
//! not.

use std::time::Duration;

use super::SessionId;
use super::map::Map;
use crate::Timestamp;
use crate::collections::{SortedMap, SortedSet};

/// The active members that have a successor at their address, each with the time from which it
/// counts as alive.
#[derive(Default)]
pub(super) struct Restarts(SortedMap<SessionId, Timestamp>);

/// Why a member is suspect. The one that is more likely to be alive comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suspicion {
    Restarted,
    Replaced,
}

pub(super) type Suspects = SortedMap<SessionId, Suspicion>;

impl Restarts {
    pub(super) fn suspects(&mut self, map: &Map, now: Timestamp, term: Duration) -> Suspects {
        let mut latest = SortedMap::new();
        for member in map.members.values() {
            let joined = latest.entry(&member.address).or_insert(0);
            *joined = member.joined.max(*joined);
        }
        let replaced = map.members.iter().filter(|&(&session, member)| {
            map.is_active(session) && member.joined < latest[&&member.address]
        });
        let end = |session| *self.0.get(session).unwrap_or(&now.saturating_add(term));
        self.0 = replaced
            .map(|(session, _)| (*session, end(session)))
            .collect();
        let is_replaced = |session: &SessionId| self.0.get(session).is_some_and(|end| now < *end);
        let addresses: SortedSet<_> = (self.0.keys().filter(|session| is_replaced(session)))
            .filter_map(|&session| map.address_of(session))
            .collect();
        let suspicion = |session: &SessionId| {
            if is_replaced(session) {
                Suspicion::Replaced
            } else {
                Suspicion::Restarted
            }
        };
        map.members
            .iter()
            .filter(|&(&session, member)| {
                map.is_active(session) && addresses.contains(&*member.address)
            })
            .map(|(session, _)| (*session, suspicion(session)))
            .collect()
    }
}
