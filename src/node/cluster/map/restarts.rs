//! The addresses at which a member has just restarted.
//!
//! The store lists a dead session for up to a term. So a member that crashes again and again has
//! several, and most of the time all are dead. A shard that is given to one of them is not served
//! for a term. So the members of an address are *suspect* while an earlier session of it may be
//! dead. After a term that session has ended, or else it belongs to a second living member.
//!
//! Each member counts that term on its own clock. Only the placement depends on it, and safety does
//! not.

use std::mem;
use std::time::Duration;

use super::Map;
use crate::Timestamp;
use crate::node::cluster::SessionId;
use crate::types::SlabMap;

/// The active members that have a successor at their address, each with the time from which it
/// counts as alive.
#[derive(Default)]
pub(crate) struct Restarts(SlabMap<SessionId, Timestamp>);

/// Why a member is suspect. The one that is more likely to be alive comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SuspicionCause {
    Restarted,
    Replaced,
    /// It has yet to answer an accusation (`accusations.rs`). Only a takeover heeds this.
    Accused,
}

pub(crate) type Suspects = SlabMap<SessionId, SuspicionCause>;

impl Restarts {
    /// Notes the restarts that the map shows, and returns the members that are suspect now.
    pub(crate) fn suspects(&mut self, map: &Map, now: Timestamp, term: Duration) -> Suspects {
        let mut last_joined = SlabMap::new();
        for member in map.members.values() {
            let joined = last_joined.entry(&member.address).or_insert(0);
            *joined = member.joined.max(*joined);
        }
        let known = mem::take(&mut self.0);
        let mut suspects = Suspects::new();
        let mut restarted_addresses = Vec::new();
        for (&session, member) in &map.members {
            if map.is_active(session) && member.joined < last_joined[&&member.address] {
                let alive_from = match known.get(&session) {
                    Some(&time) => time,
                    None => now.saturating_add(term),
                };
                self.0.insert(session, alive_from);
                if now < alive_from {
                    suspects.insert(session, SuspicionCause::Replaced);
                    restarted_addresses.push(&member.address);
                }
            }
        }
        for (&session, member) in &map.members {
            if map.is_active(session) && restarted_addresses.contains(&&member.address) {
                suspects.entry(session).or_insert(SuspicionCause::Restarted);
            }
        }
        suspects
    }
}
