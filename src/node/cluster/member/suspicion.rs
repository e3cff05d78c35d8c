//! Turns what a member's monitor hears into its part of the map. `map/accusations.rs` has the
//! rules, and this file their times.
//!
//! A member that says that its store does not answer is accused only by members whose own store has
//! answered well for a while. So an outage of the whole store evicts no member.
//!
//! A member that has lost a session evicts no other until it is fit again. It may be the one that
//! is cut off, and the others may be too busy with its shards to answer.
//!
//! A member accuses each earlier one that has published its own address. A predecessor does not
//! answer, and is evicted. If an answer comes, two processes have one address, and the later one
//! stops.

use std::mem;
use std::time::{Duration, Instant};

use super::direct::{Direct, PeerContact};
use super::shared::SharedMember;
use crate::node::cluster::map::accusations::{Jury, Opinion};
use crate::node::cluster::map::{Map, MemberFitness};
use crate::node::cluster::{ClusterError, SessionId};
use crate::node::network::Hearing;
use crate::types::SlabMap;

/// The least time for the answer to an accusation.
const ANSWER_TIME: Duration = Duration::from_millis(500);
/// An answer takes a read and an append, and may lose a race.
const APPENDS_PER_ANSWER: u32 = 4;
/// A member that was paused reads old accusations. Their authors withdraw them within this.
const WITHDRAWAL_TIME: Duration = Duration::from_secs(1);

/// When the worker began its last read, and how long its last append took.
#[derive(Clone, Copy)]
pub(super) struct WorkerTimes {
    pub(super) read: Instant,
    pub(super) append: Duration,
}

#[derive(Default)]
pub(super) struct Suspicion {
    /// When each of this member's unanswered accusations was first read in the log.
    accused_since: SlabMap<SessionId, Instant>,
    outvoted_since: Option<Instant>,
    /// An accusation will be overdue soon.
    is_waiting: bool,
    /// This member is unfit, and that is not about to change.
    is_stranded: bool,
}

impl Suspicion {
    pub(super) fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    pub(super) fn is_stranded(&self) -> bool {
        self.is_stranded
    }

    /// Writes this member's accusations, answers and standing into the draft of `base`. Returns
    /// whether it evicts a member.
    pub(super) fn draft(
        &mut self,
        shared: &SharedMember,
        own: SessionId,
        base: &Map,
        draft: &mut Map,
        times: WorkerTimes,
    ) -> bool {
        let Some(direct) = shared.direct.as_ref().filter(|_| !shared.only_routes) else {
            return false;
        };
        let mut contacts = direct.contacts();
        contacts.retain(|contact| draft.members.contains_key(&contact.session));
        let known = mem::take(&mut self.accused_since);
        let is_calm = shared.has_had_a_quick_store();
        let may_evict = base.is_fit(own) || shared.state.lock().first_session == Some(own);
        let mut opinions = Vec::new();
        let mut may_have_twin = false;
        self.is_waiting = false;
        for contact in &contacts {
            let session = contact.session;
            let is_predecessor = has_had_address(draft, contact, own);
            let is_accused = match contact.hearing {
                Hearing::Silent | Hearing::Gone => true,
                Hearing::Troubled => is_calm || is_predecessor,
                Hearing::Unknown | Hearing::Heard => is_predecessor,
            };
            let mut is_overdue = false;
            let is_unanswered = base.accuses(own, session) && !base.has_answered(session, own);
            if is_accused && is_unanswered && may_evict {
                let since = known.get(&session).copied().unwrap_or_else(Instant::now);
                self.accused_since.insert(session, since);
                is_overdue =
                    times.read >= since + ANSWER_TIME.max(APPENDS_PER_ANSWER * times.append);
                self.is_waiting |= !is_overdue;
            }
            may_have_twin |= is_predecessor && !is_overdue;
            opinions.push(Opinion {
                session,
                is_heard: contact.hearing == Hearing::Heard && !is_accused,
                is_accused,
                is_overdue,
                hears_us: contact.hears_us,
            });
        }
        let jury = Jury {
            own,
            opinions: &opinions,
        };
        jury.testify(draft);
        let has_evicted = may_evict && jury.evict(draft);
        self.is_stranded = false;
        if !may_have_twin {
            self.judge_itself(shared, direct, &jury, draft);
        }
        has_evicted
    }

    fn judge_itself(
        &mut self,
        shared: &SharedMember,
        direct: &Direct,
        jury: &Jury<'_>,
        draft: &mut Map,
    ) {
        let is_outvoted = jury.is_outvoted(draft, jury.own);
        self.outvoted_since = is_outvoted.then(|| self.outvoted_since.unwrap_or_else(Instant::now));
        if (self.outvoted_since).is_some_and(|since| since.elapsed() > WITHDRAWAL_TIME) {
            jury.set_standing(draft, MemberFitness::Unfit);
        }
        if draft.is_fit(jury.own) {
            return;
        }
        let is_heard = jury.is_heard_by_enough(draft);
        if is_heard.unwrap_or_else(|| direct.is_called()) && !shared.is_store_overdue() {
            jury.set_standing(draft, MemberFitness::Fit);
        } else if !self.is_waiting {
            self.is_stranded = match is_heard {
                Some(_) => !draft.members[&jury.own].answered.is_empty(),
                None => direct.misses_itself(),
            };
        }
    }
}

/// Whether the contact has published this member's address before this member has.
fn has_had_address(map: &Map, contact: &PeerContact, own: SessionId) -> bool {
    let joined = |session| map.members.get(&session).map(|member| member.joined);
    contact.has_our_address && joined(contact.session) < joined(own)
}

/// Fails if an earlier member with this one's address is alive, and is not leaving.
pub(super) fn check_address(
    direct: &Direct,
    map: &Map,
    own: SessionId,
) -> Result<(), ClusterError> {
    for contact in direct.contacts() {
        if has_had_address(map, &contact, own)
            && map.has_answered(contact.session, own)
            && !map.members[&contact.session].is_leaving
        {
            let address = direct.listener.address().to_owned();
            return Err(ClusterError::AddressTaken { address });
        }
    }
    Ok(())
}
