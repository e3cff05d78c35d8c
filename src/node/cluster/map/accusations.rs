//! Decides from the map which members take shards, and which are evicted before their term ends.
//!
//! A member that does not hear another one *accuses* it, in its own entry of the map. A member that
//! reads an accusation of itself *answers* it there, and so shows that it lives and has the store.
//! The *voters* on a member are the other listeners that are fit.
//!
//! | standing | event | next standing |
//! |---|---|---|
//! | unfit | half of its voters hear it; without voters, any caller reaches it | fit |
//! | fit | it is *outvoted*: two voters or more, and over half of them, accuse it | evicted (1) |
//! | any | an accusation stays unanswered, and each living voter joins in it | evicted (2) |
//!
//! 1. A member that is not [fenced](Membership::is_fenced) is never evicted. If it is outvoted, it
//!    calls itself unfit, and hands its shards over through the store.
//! 2. This is for the member that has one voter, or whose other voters are dead too.
//!
//! Each member closes the session of an evicted one. The rest is a usual failover, and the evicted
//! member joins again, unfit.
//!
//! - *A member that hears no other one evicts none of them*: it is one accuser, and they answer.
//! - *One that only its peers can't call stays without shards*, since they have to hear it first.
//! - *Of the halves of a partition, one stays.* The log orders evictions, and an evicted member has
//!   no vote.
//!
//! A wrong eviction costs a move, and no lock (`member/journaled.rs`).
//! `tests/spin/clusters/eviction.pml` checks both that and these rules.

use super::{Map, MemberFitness, Membership};
use crate::node::cluster::SessionId;

/// What one member knows of another listener.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Opinion {
    pub(crate) session: SessionId,
    pub(crate) is_heard: bool,
    pub(crate) is_accused: bool,
    /// It has had the time to answer this member's accusation, and has not.
    pub(crate) is_overdue: bool,
    pub(crate) hears_us: bool,
}

/// One member's step on a draft that lists it.
pub(crate) struct Jury<'j> {
    pub(crate) own: SessionId,
    /// Of the other listeners in the draft, in the order of their sessions.
    pub(crate) opinions: &'j [Opinion],
}

impl Map {
    pub(crate) fn accuses(&self, accuser: SessionId, suspect: SessionId) -> bool {
        let member = self.members.get(&accuser);
        member.is_some_and(|member| member.accused.contains(&suspect))
    }

    pub(crate) fn has_answered(&self, suspect: SessionId, accuser: SessionId) -> bool {
        let member = self.members.get(&suspect);
        member.is_some_and(|member| member.answered.contains(&accuser))
    }
}

impl Jury<'_> {
    fn own_entry<'m>(&self, map: &'m mut Map) -> &'m mut Membership {
        (map.members.get_mut(&self.own)).expect("the draft lists its author")
    }

    /// Writes this member's accusations and answers.
    pub(crate) fn testify(&self, map: &mut Map) {
        let mut accused = Vec::new();
        for opinion in self.opinions.iter().filter(|opinion| opinion.is_accused) {
            accused.push(opinion.session);
        }
        let mut answered = Vec::new();
        for (&session, member) in &map.members {
            if member.accused.contains(&self.own) {
                answered.push(session);
            }
        }
        let entry = self.own_entry(map);
        entry.accused = accused;
        entry.answered = answered;
    }

    pub(crate) fn is_outvoted(&self, map: &Map, member: SessionId) -> bool {
        let others = self.opinions.iter().map(|opinion| opinion.session);
        let (mut voters, mut accusers) = (0, 0);
        for voter in others.chain([self.own]) {
            if voter != member && map.is_fit(voter) {
                voters += 1;
                accusers += usize::from(map.accuses(voter, member));
            }
        }
        accusers >= 2 && 2 * accusers > voters
    }

    /// Whether another voter lives, and has no complaint about that member.
    fn has_defender(&self, map: &Map, member: SessionId) -> bool {
        self.opinions.iter().any(|voter| {
            let lives = voter.is_heard || map.has_answered(voter.session, self.own);
            voter.session != member
                && lives
                && map.is_fit(voter.session)
                && !map.accuses(voter.session, member)
        })
    }

    /// Evicts the accused members that the rules allow. Returns whether there are any.
    pub(crate) fn evict(&self, map: &mut Map) -> bool {
        let mut has_evicted = false;
        for opinion in self.opinions.iter().filter(|opinion| opinion.is_accused) {
            let session = opinion.session;
            let is_guilty = (map.is_fit(session) && self.is_outvoted(map, session))
                || (opinion.is_overdue && !self.has_defender(map, session));
            if let Some(member) = map.members.get_mut(&session)
                && member.is_fenced
                && is_guilty
            {
                member.standing = MemberFitness::Evicted;
                has_evicted = true;
            }
        }
        has_evicted
    }

    /// Whether enough voters hear this member. `None` if it has no voter that may be alive.
    pub(crate) fn is_heard_by_enough(&self, map: &Map) -> Option<bool> {
        let (mut voters, mut hearers) = (0, 0);
        for voter in self.opinions {
            if map.is_fit(voter.session) && !voter.is_overdue {
                voters += 1;
                hearers += usize::from(voter.hears_us && !map.accuses(voter.session, self.own));
            }
        }
        (voters > 0).then_some(2 * hearers >= voters)
    }

    pub(crate) fn set_standing(&self, map: &mut Map, standing: MemberFitness) {
        let entry = self.own_entry(map);
        debug_assert_ne!(
            entry.standing,
            MemberFitness::Evicted,
            "an eviction is final"
        );
        entry.standing = standing;
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
