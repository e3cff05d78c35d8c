//! The worker's *draft*: the map as it wants it to be after this round. That includes the takeover
//! of the shards whose owners have gone, and the grace periods that delay it.

use std::mem;
use std::time::Duration;

use super::{PendingJoin, Worker};
use crate::Timestamp;
use crate::node::cluster::SessionId;
use crate::node::cluster::map::record::{MapRecord, NO_OWNER, ShardPhase};
use crate::node::cluster::map::restarts::{self, Suspects};
use crate::node::cluster::map::{Map, MemberFitness, Membership, spread};
use crate::node::cluster::member::registration::Registration;
use crate::node::cluster::member::shared::SharedMember;
use crate::node::cluster::member::{request, tokens};

impl Worker {
    /// The map with the next transitions of this member, and of its callers.
    pub(super) fn draft(&mut self, registration: &Registration, sessions: &[SessionId]) -> Map {
        let max_epoch = self.shared.node.last_epoch();
        let mut draft = match &self.joining {
            Some(joining) if !self.log.is_created() => {
                joining.first_map(&self.shared, registration.id)
            }
            _ => Map::clone(&self.log.map),
        };
        draft
            .members
            .retain(|member, _| sessions.binary_search(member).is_ok());
        let member = draft
            .members
            .entry(registration.id)
            .or_insert_with(|| self.new_membership(registration));
        member.is_leaving = !self.leave_replies.is_empty();
        let now = self.shared.node.precise_now();
        self.term_change.draft(&mut draft, now, self.shared.margin);
        #[cfg(feature = "network")]
        self.waive_grace_periods(&draft);
        #[cfg(feature = "network")]
        let has_evicted = (self.suspicion).draft(
            &self.shared,
            registration.id,
            &self.log.map,
            &mut draft,
            self.times,
        );
        #[cfg(not(feature = "network"))]
        let has_evicted = false;
        registration.local_shards.draft(&mut draft, &self.log.map);
        draft.is_uneven |= !draft.has_servers_of(&self.log.map);
        spread::withdraw_offers(&mut draft);
        tokens::raise_epochs(&mut draft, &self.tokens.low_shards(&self.shared));
        // The shards that this member is about to reclaim look like orphans, and its load is not
        // known yet. Those of an evicted member are about to become orphans.
        if registration.local_shards.is_reclaiming() || has_evicted {
            return draft;
        }
        let suspects = self.restarts.suspects(&draft, now, self.shared.term);
        self.take_over(&mut draft, registration.id, &suspects);
        if draft.is_uneven {
            spread::rebalance(&mut draft, &suspects, max_epoch);
        }
        request::draft(&mut self.requests, &mut draft, max_epoch);
        // Without a term the session may be about to end, and the leases would end with it.
        if self.shared.has_term_for(Duration::ZERO) {
            spread::accept_offers(&mut draft, registration.id);
        }
        draft
    }

    fn new_membership(&self, registration: &Registration) -> Membership {
        let shared = &self.shared;
        // One that is about to reclaim shards has lost its session in an outage of the store.
        let needs_proof =
            shared.listens() && !shared.only_routes && registration.local_shards.is_empty();
        Membership {
            address: shared.address.to_string(),
            joined: self.log.last,
            only_routes: shared.only_routes,
            term: shared.term,
            is_fenced: shared.is_fenced(),
            standing: if needs_proof {
                MemberFitness::Unfit
            } else {
                MemberFitness::Fit
            },
            ..Membership::default()
        }
    }

    /// Gives the shards of the members that have gone to others: the first step of a failover.
    fn take_over(&mut self, draft: &mut Map, session: SessionId, suspects: &Suspects) {
        debug_assert!(
            draft.members.contains_key(&session),
            "the draft lacks its author"
        );
        let now = self.shared.node.precise_now();
        self.update_grace_periods(draft);
        let max_epoch = self.shared.node.last_epoch();
        let mut suspects = suspects.clone();
        for (accuser, member) in &draft.members {
            for accused in &member.accused {
                if (draft.members.get(accused)).is_some_and(|own| !own.answered.contains(accuser)) {
                    suspects.insert(*accused, restarts::SuspicionCause::Accused);
                }
            }
        }
        spread::take_over(draft, session, &suspects, max_epoch, &|orphan| {
            self.delays_takeover(orphan, session, now)
        });
    }

    /// Gives each owner that has gone a grace period, which ends a term after the last outage.
    /// Mixed terms prolong it (`term_change.rs`).
    fn update_grace_periods(&mut self, draft: &Map) {
        let outage_ended = self.shared.state.lock().outage_ended;
        let mut new_end = match outage_ended {
            Some(ended) => ended.saturating_add(self.shared.term),
            None => Timestamp::ZERO,
        };
        if draft.has_mixed_terms && !draft.settings.has_journal {
            let longest = draft.settings.term + self.shared.margin;
            new_end = new_end.max(self.shared.node.precise_now().saturating_add(longest));
        }
        let earlier = mem::take(&mut self.grace_periods);
        for (owner, _) in draft.shards.owners() {
            if !draft.members.contains_key(&owner) {
                // The first grace period applies, so that one outage after another can't delay a
                // takeover forever.
                let end = earlier.get(&owner).copied().unwrap_or(new_end);
                self.grace_periods.insert(owner, end);
            }
        }
    }

    /// A member whose session has ended, and that is not heard either, reclaims no shard.
    #[cfg(feature = "network")]
    fn waive_grace_periods(&mut self, draft: &Map) {
        let Some(direct) = &self.shared.direct else {
            return;
        };
        for contact in direct.contacts() {
            if contact.hearing.is_lost()
                && !draft.members.contains_key(&contact.session)
                && (draft.settings.has_journal || !draft.has_mixed_terms)
            {
                self.grace_periods.insert(contact.session, Timestamp::ZERO);
            }
        }
    }

    /// Whether this member must not yet give away a shard whose owner has gone.
    fn delays_takeover(&self, orphan: &MapRecord, session: SessionId, now: Timestamp) -> bool {
        if let Some(&end) = self.grace_periods.get(&orphan.owner)
            && now < end
            && orphan.phase != ShardPhase::Vacant
        {
            return true;
        }
        match orphan.phase {
            // A vacant shard names its owner's stream at once. The sweeper relies on a member being
            // listed before that.
            ShardPhase::Vacant => !self.log.map.members.contains_key(&session),
            // With a journal, the leases in a blob range are also in a stream.
            ShardPhase::Arriving(range) => {
                !self.shared.has_journal() && !self.have_leases_ended(range)
            }
            _ => false,
        }
    }
}

impl PendingJoin {
    fn first_map(&self, shared: &SharedMember, session: SessionId) -> Map {
        // A listener takes shards only when it is known to be reached.
        let (owner, phase) = if shared.only_routes || shared.listens() {
            (NO_OWNER, ShardPhase::Vacant)
        } else {
            (session, ShardPhase::Opening)
        };
        let mut map = Map {
            settings: shared.settings(session.get()),
            ..Map::default()
        };
        for span in &self.spans {
            map.shards.put(MapRecord {
                span: span.clone(),
                owner,
                epoch: self.first_epoch,
                phase,
                pin: None,
            });
        }
        map
    }
}
