//! The thread that reads the log, makes the node follow it, and proposes changes.
//!
//! There is no leader. In each round a member reads the log and the sessions, changes a draft of
//! the map, and appends the difference at the next index. Of members that try at once, one wins,
//! and the others begin a new round. A member treats an unknown outcome like a lost race: it acts
//! only on what it reads, and a [`Store`] returns only entries that are durable.
//!
//! A member goes through three stages:
//!
//! 1. `Member`: it serves shards. After a call of `leave` it hands them over, until it has none. If
//!    no member can take them, it is `Sealing` instead: it stores their last changes, and stops.
//! 2. `Flushing`: it waits until the drops, rollbacks and releases that its node has begun so far
//!    are answered, for a term at most. A delivery is not enough: the shard may have moved.
//! 3. `Left`: it has no session, and asks the store nothing. Its node's calls are still carried.
//!    It stops when it is dropped.
//!
//! # Why a key never has two servers
//!
//! - **Named owner.** A node serves a shard only while the log names its session as the owner, and
//!   only within its term (`term.rs`).
//! - **Own hand-over.** A living owner changes only by its own entry, and has frozen the shard
//!   before it (`local_shards.rs`).
//! - **Ended term.** Any other change of the owner needs a read that misses the owner's session.
//!   Its term has ended by then, never to run again, and no holder was given a deadline beyond that
//!   term. Or it was evicted, and nothing that it does from then on reaches a caller
//!   (`journaled.rs`).
//! - **Imported deadlines.** The holders of the leases in an export know deadlines within the term
//!   that the sender had at the export. That term may outlast the target's. So the target renews
//!   its session before it imports, and "ended term" then covers these deadlines. A shard that is
//!   `Arriving` opens without its leases only a whole term after this member first saw its blob
//!   range.
//! - **Early close.** A member closes its session early only after its term, or if no lock relies
//!   on the term. It has then handed its shards over. Or it has frozen them *before* it found them
//!   empty, or stored all their locks in its journal.
//! - **Reclaiming.** A member that reclaims a shard for its next session is that shard's owner
//!   still, so "own hand-over" covers it.
//!
//! # After an outage of the store
//!
//! The sessions of all members may have ended, although no member has failed. The first one that is
//! back must not take the shards that the others are about to reclaim. So a member whose own term
//! was lost or nearly over takes nothing over for a term, but from a member that it does not
//! hear. That only delays a takeover, so safety does not depend on it.
//!
//! # A store that has lost data
//!
//! A store may come back from a backup without a failed call, and its log may have grown again. So
//! a member reads its last entry again and compares it: four times a term, after a failure, and
//! after its own append. Four times a term it also checks the streams (`journal/stream_ends.rs`).
//!
//! A loss in one stream means that the others may have lost records too, and their members may be
//! dead. So a member does not just store its own locks again. It closes its shards, appends a
//! barrier to the log (`map/log.rs`), and stops. It keeps its session and tries again until the
//! barrier is stored.

mod draft;
mod leave;

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::local_shards::{self, LocalShards};
use super::lookup::RouteLookup;
use super::registration::Registration;
use super::request::ShardRequest;
use super::shared::{MemberTerm, SharedMember};
#[cfg(feature = "network")]
use super::suspicion::{self, Suspicion, WorkerTimes};
use super::term_change::TermChange;
use super::tokens::TokenWatch;
use crate::Timestamp;
use crate::node::Span;
use crate::node::cluster::journal::stream_ends::EmptiedStreams;
use crate::node::cluster::journal::sweeper::Sweeper;
use crate::node::cluster::map::log::MapLog;
use crate::node::cluster::map::record::{BlobRange, MapRecord};
use crate::node::cluster::map::restarts::Restarts;
use crate::node::cluster::map::{Map, MemberFitness};
use crate::node::cluster::pending::PendingReply;
use crate::node::cluster::{Cluster, ClusterError, SessionId, Store, StoreError};
use crate::node::pacing::backoff;
use crate::types::{Epoch, SharedSort, SlabMap};

/// The pause between rounds while shards are changing.
const BUSY_POLL: Duration = Duration::from_millis(20);

/// How long a member holds back its change for the next piece of another member's long change.
const PIECE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often in a term a member looks for lost data.
const CHECKS_PER_TERM: u32 = 4;

/// The call of `join`, until it is answered.
pub(crate) struct PendingJoin {
    pub(crate) cluster: Cluster,
    pub(crate) reply: PendingReply<Cluster>,
    pub(crate) begun: Instant,
    pub(crate) deadline: Option<Instant>,
    /// `None` if the user has not chosen.
    pub(crate) has_journal: Option<bool>,
    /// For a cluster that has had no member yet.
    pub(crate) spans: Vec<Span>,
    pub(crate) first_epoch: Epoch,
}

pub(crate) struct Worker {
    shared: Arc<SharedMember>,
    store: Arc<dyn Store>,
    log: MapLog,
    joining: Option<PendingJoin>,
    stage: WorkerStage,
    registration: Option<Registration>,
    /// The shards of a lost term, until the next session reclaims them.
    retained: Option<LocalShards>,
    /// The last session has ended while its term was running. So the store has had no outage.
    has_ended_early: bool,
    /// The lost terms whose sessions the store may still have.
    former: Vec<MemberTerm>,
    /// When each owner that has gone may be taken over.
    grace_periods: SlabMap<SessionId, Timestamp>,
    restarts: Restarts,
    #[cfg(feature = "network")]
    suspicion: Suspicion,
    #[cfg(feature = "network")]
    times: WorkerTimes,
    term_change: TermChange,
    requests: Vec<ShardRequest>,
    lookups: Vec<RouteLookup>,
    leave_replies: Vec<PendingReply<()>>,
    /// When this member first saw each blob range that is in the map.
    blob_ranges: SlabMap<BlobRange, Timestamp>,
    /// The count of failures at the last read.
    failures: u64,
    last_entry_seen: Instant,
    /// When to look for lost data next.
    next_check: Instant,
    /// Whether the last read has failed.
    is_cut_off: bool,
    /// Whether an append was tried since the last read.
    has_proposed: bool,
    tokens: TokenWatch,
    sweeper: Sweeper,
}

#[derive(Clone, Copy)]
enum WorkerStage {
    Member,
    Sealing,
    /// Waits for the clean-ups that the node has begun by that time on its clock.
    Flushing {
        begun_by: Timestamp,
        since: Instant,
    },
    Left,
}

/// When the next round begins, unless the thread is woken.
enum NextRound {
    Now,
    Soon,
    Later,
    /// Only when the thread is woken.
    Never,
}

impl Worker {
    pub(crate) fn new(
        shared: Arc<SharedMember>,
        store: Arc<dyn Store>,
        joining: PendingJoin,
    ) -> Self {
        Self {
            shared,
            store,
            log: MapLog::default(),
            joining: Some(joining),
            stage: WorkerStage::Member,
            registration: None,
            retained: None,
            has_ended_early: false,
            former: Vec::new(),
            grace_periods: SlabMap::new(),
            restarts: Restarts::default(),
            #[cfg(feature = "network")]
            suspicion: Suspicion::default(),
            #[cfg(feature = "network")]
            times: WorkerTimes {
                read: Instant::now(),
                append: Duration::ZERO,
            },
            term_change: TermChange::default(),
            requests: Vec::new(),
            lookups: Vec::new(),
            leave_replies: Vec::new(),
            blob_ranges: SlabMap::new(),
            failures: 0,
            last_entry_seen: Instant::now(),
            next_check: Instant::now(),
            is_cut_off: false,
            has_proposed: false,
            tokens: TokenWatch::default(),
            sweeper: Sweeper::default(),
        }
    }

    pub(crate) fn run(mut self) {
        let idle = self.shared.idle_poll();
        let mut failed_rounds = 0_u32;
        loop {
            let next = self.round();
            let has_failed = self.shared.state.lock().failures != self.failures;
            failed_rounds = if has_failed {
                failed_rounds.saturating_add(1)
            } else {
                0
            };
            let least = match failed_rounds.checked_sub(1) {
                Some(doublings) => backoff(BUSY_POLL / 4, doublings, idle),
                None => Duration::ZERO,
            };
            let pause = match next {
                Ok(NextRound::Now) => least,
                Ok(NextRound::Soon) => least.max(BUSY_POLL).min(idle),
                Ok(NextRound::Later) => idle,
                Ok(NextRound::Never) => Duration::MAX,
                Err(error) => {
                    if matches!(error, ClusterError::RolledBack { .. }) && self.log.is_created() {
                        self.append_barrier(&error);
                    }
                    self.shared.stop(error);
                    return;
                }
            };
            let mut state = self.shared.state.lock();
            (self.shared.changed).wait_while_for(&mut state, |state| !state.is_woken, pause);
        }
    }

    /// Closes the shards, and tells all other members of the loss. Returns when that is done, or
    /// the member is dropped.
    fn append_barrier(&mut self, reason: &ClusterError) {
        self.registration = None;
        self.retained = None;
        loop {
            match self.log.append_barrier(&*self.store) {
                Ok(()) => return,
                Err(StoreError::Conflict) if !self.shared.state.lock().is_ended => continue,
                Err(error) => self.shared.report(error),
            }
            // The first try comes before this, since the user may end the process on seeing it.
            self.shared.update(|state| {
                state.stopped.get_or_insert_with(|| reason.clone());
            });
            self.shared.end_hooks(reason);
            self.refuse_calls(reason);
            // The call of `join` holds a handle.
            if let Some(joining) = self.joining.take() {
                joining.reply.send(Err(reason.clone()));
            }
            let mut state = self.shared.state.lock();
            let pause = self.shared.idle_poll();
            (self.shared.changed).wait_while_for(&mut state, |state| !state.is_ended, pause);
            if state.is_ended {
                return;
            }
        }
    }

    /// Reads the store once, acts on the map, and appends at most one change. An error stops the
    /// member.
    fn round(&mut self) -> Result<NextRound, ClusterError> {
        let store_has_failed = self.take_calls()?;
        self.check_term()?;
        match self.stage {
            WorkerStage::Left => return Ok(NextRound::Never),
            WorkerStage::Sealing => return self.advance_stage().map(|()| NextRound::Soon),
            WorkerStage::Member | WorkerStage::Flushing { .. } => {}
        }
        let is_check_due =
            !self.is_cut_off && self.log.is_created() && Instant::now() >= self.next_check;
        // The streams are checked *before* the read. A stream that is gone shows a loss only if a
        // later map still needs it: an earlier map may be from before its sweep.
        let gone = if is_check_due {
            self.check_streams()?
        } else {
            None
        };
        let has_proposed = mem::take(&mut self.has_proposed);
        let after = if has_proposed || store_has_failed || is_check_due {
            // The last entry comes again, and `MapLog::follow` compares it.
            self.log.last.saturating_sub(1)
        } else {
            self.log.last
        };
        #[cfg(feature = "network")]
        {
            self.times.read = Instant::now();
        }
        let read = self.store.read(after);
        self.is_cut_off = read.is_err();
        let mut changes = match read {
            Ok(changes) => changes,
            Err(error) => {
                self.next_check = Instant::now();
                return self.failed(error);
            }
        };
        changes.sessions.order();
        let before = self.log.last;
        self.log.follow(&changes)?;
        if let Some(joining) = &self.joining {
            // Before the session is opened, so that a refused member writes nothing.
            if self.store.needs_founding() {
                self.log.check_founded(self.shared.node.name())?;
            }
            self.log.check_first_epoch(joining.first_epoch)?;
            if self.log.has_earlier_members(&changes.sessions) {
                return joining.await_earlier_members(self.log.map.settings.term);
            }
            if self.shared.journaling.get().is_none() {
                self.start_journal(joining.has_journal)?;
            }
        }
        if let Some(gone) = gone {
            let ends = &self.shared.stream_ends;
            let concluded = ends.conclude(gone, &self.log.map, &changes.sessions);
            concluded.map_err(|_| self.log.rolled_back())?;
        }
        if self.log.last != before {
            self.publish_routes()?;
        }
        let Some(session) = self
            .registration
            .as_ref()
            .map(|registration| registration.id)
        else {
            return self.begin_session();
        };
        if !changes.sessions.contains(&session) {
            self.give_up_term()?;
            return self.failed(StoreError::SessionEnded);
        }
        if let Some(next) = self.close_evicted(&changes.sessions) {
            return next;
        }
        self.shared.observe_readiness(&self.log.map, session);
        self.close_former_sessions();
        let is_new = self.joining.is_some() && !self.log.map.members.contains_key(&session);
        match (self.shared).follow_addresses(&*self.store, session, &self.log.map) {
            Ok(()) if is_new => self.shared.check_security()?,
            Ok(()) => {}
            // It would get shards that no client can reach.
            Err(error) if is_new => return self.failed(error),
            Err(error) => self.shared.report(error),
        }
        #[cfg(feature = "network")]
        if let Some(direct) = &self.shared.direct
            && let Err(error) = suspicion::check_address(direct, &self.log.map, session)
        {
            self.end_session();
            return Err(error);
        }
        self.work(&changes.sessions)
    }

    /// Closes the sessions of the evicted members, also this member's own. `None` if there are
    /// none.
    fn close_evicted(&mut self, sessions: &[SessionId]) -> Option<Result<NextRound, ClusterError>> {
        let mut next = None;
        for (&session, member) in &Arc::clone(&self.log.map).members {
            if member.standing != MemberFitness::Evicted {
                continue;
            }
            // It has shown that it won't reclaim its shards.
            self.grace_periods.insert(session, Timestamp::ZERO);
            if sessions.contains(&session) {
                if let Err(error) = self.store.close_session(session) {
                    return Some(self.failed(error));
                }
                next = Some(Ok(NextRound::Now));
            }
        }
        next
    }

    /// Follows the user's choice, or else the cluster's. A choice that does not fit is refused with
    /// the other settings.
    fn start_journal(&self, choice: Option<bool>) -> Result<(), ClusterError> {
        let has_journal = self.log.has_journal(choice);
        // A member that only routes must not create a cluster that others can't join.
        let needs_streams = !self.shared.only_routes || !self.log.is_created();
        if has_journal && needs_streams && !self.store.keeps_journals() {
            return Err(ClusterError::NoJournals);
        }
        self.shared.start_journal(&self.store, has_journal)
    }

    /// Begins the check for lost data. `None` without a journal, and if the store has failed.
    fn check_streams(&mut self) -> Result<Option<EmptiedStreams>, ClusterError> {
        let shared = &self.shared;
        self.next_check = Instant::now() + shared.term / CHECKS_PER_TERM;
        if shared.writer().is_none() {
            return Ok(None);
        }
        match shared.stream_ends.check(&*self.store, &self.log.map) {
            Ok(gone) => Ok(Some(gone)),
            Err(StoreError::RolledBack) => Err(self.log.rolled_back()),
            Err(error) => {
                self.next_check = Instant::now() + shared.idle_poll();
                shared.report(error);
                Ok(None)
            }
        }
    }

    fn begin_session(&mut self) -> Result<NextRound, ClusterError> {
        debug_assert!(
            self.shared.current_term().is_none(),
            "a term outlives its session"
        );
        if self.retained.is_none() {
            local_shards::close_all(&self.shared.node)?;
        }
        let id = match self.shared.begin_term(&*self.store) {
            Ok(id) => id,
            Err(error) => return self.failed(error),
        };
        let local_shards = if let Some(mut local_shards) = self.retained.take() {
            // After a longer outage the other members have closed their shards too.
            let now = self.shared.node.precise_now();
            let may_reclaim = !self.has_ended_early && !local_shards.is_overdue();
            self.shared.state.lock().outage_ended = may_reclaim.then_some(now);
            self.grace_periods.clear();
            local_shards.switch_session(id);
            local_shards
        } else {
            let writer = self.shared.writer().cloned();
            LocalShards::new(Arc::clone(&self.shared), id, writer)
        };
        self.registration = Some(Registration::new(&self.shared, id, local_shards));
        Ok(NextRound::Now)
    }

    /// Takes the new calls. Returns whether a call of the store has failed since the last round
    /// began.
    fn take_calls(&mut self) -> Result<bool, ClusterError> {
        let mut state = self.shared.state.lock();
        state.is_woken = false;
        if state.is_rolled_back {
            return Err(self.log.rolled_back());
        }
        if state.is_ended
            && let Some(reason) = &state.stopped
        {
            return Err(reason.clone());
        }
        self.requests.append(&mut state.requests);
        self.lookups.append(&mut state.lookups);
        self.leave_replies.append(&mut state.leave_replies);
        self.lookups.retain(|lookup| !lookup.reply.is_abandoned());
        self.requests
            .retain(|request| request.is_change() || !request.reply.is_abandoned());
        if let Some(joining) = &self.joining
            && (joining.reply.is_abandoned()
                || joining.deadline.is_some_and(|deadline| Instant::now() >= deadline)
                // The writer's errors come this way.
                || matches!(state.last_error.as_deref(), Some(StoreError::Refused(_))))
        {
            return Err(state
                .last_error
                .clone()
                .map_or(ClusterError::TimedOut, ClusterError::Store));
        }
        Ok(mem::replace(&mut self.failures, state.failures) != state.failures)
    }

    fn failed(&mut self, error: StoreError) -> Result<NextRound, ClusterError> {
        if self.joining.is_some() && matches!(error, StoreError::Refused(_)) {
            return Err(error.into());
        }
        self.shared.report(error);
        if let Some(local_shards) = &mut self.retained
            && local_shards.is_overdue()
        {
            local_shards.release()?;
        }
        Ok(NextRound::Now)
    }

    fn check_term(&mut self) -> Result<(), ClusterError> {
        match self.shared.current_term() {
            Some(term) if !term.is_lost => Ok(()),
            _ => self.give_up_term(),
        }
    }

    /// Ends the session, if there is one, and keeps its shards for the next. A member that was
    /// leaving stops.
    fn give_up_term(&mut self) -> Result<(), ClusterError> {
        let term = self.shared.state.lock().term.take();
        if let Some(term) = term {
            self.former.push(term);
        }
        if let Some(Registration {
            mut local_shards, ..
        }) = self.registration.take()
        {
            // The store has ended the session early. Only closing the shards stops the node now.
            self.has_ended_early = self.shared.node.term_left() != Some(Duration::ZERO);
            if self.has_ended_early {
                local_shards.release()?;
            }
            // The store may have lost the session with other data. Its stream shows that only until
            // the shards are reclaimed.
            self.next_check = Instant::now();
            local_shards.record_loss(term);
            debug_assert!(
                self.retained.is_none(),
                "the session has not taken the retained shards"
            );
            self.retained = Some(local_shards);
        }
        if self.leave_replies.is_empty() {
            Ok(())
        } else {
            Err(ClusterError::TermLost)
        }
    }

    /// A store that was down may keep a session for another term. Its shards are served sooner if
    /// it is closed. That waits until this member has reclaimed those that it still has.
    fn close_former_sessions(&mut self) {
        if self.former.is_empty() || !self.shared.has_term_for(Duration::ZERO) {
            return;
        }
        let now = self.shared.node.precise_now();
        self.former.retain(|former| {
            let is_over = now >= former.renewed.saturating_add(self.shared.term);
            if is_over && let Err(error) = self.store.close_session(former.session) {
                self.shared.report(error);
            }
            !is_over
        });
    }

    fn publish_routes(&mut self) -> Result<(), ClusterError> {
        let map = &self.log.map;
        let shared = &self.shared;
        if self.log.is_created() {
            map.settings.admits(&shared.settings(0))?;
        }
        let now = shared.node.precise_now();
        let known_ranges = mem::take(&mut self.blob_ranges);
        for range in map.shards.unsettled().filter_map(MapRecord::blob_range) {
            let first_seen = known_ranges.get(&range).copied().unwrap_or(now);
            self.blob_ranges.insert(range, first_seen);
        }
        self.last_entry_seen = Instant::now();
        shared.observe_map(
            map,
            self.registration
                .as_ref()
                .map(|registration| registration.id),
        );
        let routes = (shared.routes.load()).followed_by(Arc::clone(map), self.log.version);
        shared.routes.store(Arc::new(routes));
        let mut state = shared.state.lock();
        state.last_read = self.log.last;
        shared.changed.notify_all();
        let version = self.log.version;
        let mut replies = Vec::new();
        for watcher in state
            .watchers
            .extract_if(.., |watcher| watcher.version < version)
        {
            replies.push(watcher.reply);
        }
        drop(state);
        for reply in replies {
            reply.send(Ok(()));
        }
        Ok(())
    }

    /// The part of a round that needs a living session. The `sessions` are in rising order.
    fn work(&mut self, sessions: &[SessionId]) -> Result<NextRound, ClusterError> {
        let Some(mut registration) = self.registration.take() else {
            return Ok(NextRound::Now);
        };
        debug_assert_eq!(
            self.shared.current_term().map(|term| term.session),
            Some(registration.id),
            "the term is of another session"
        );
        let map = Arc::clone(&self.log.map);
        let store = Arc::clone(&self.store);
        let has_stream = registration.local_shards.has_stream();
        let draft = if has_stream {
            registration
                .local_shards
                .follow(&*store, &mut registration.blobs, &map, &|range| {
                    self.have_leases_ended(range)
                })?;
            self.answer_calls(registration.id, sessions);
            self.draft(&registration, sessions)
        } else {
            if !self.leave_replies.is_empty() && self.shared.is_stalled(&self.shared.state.lock()) {
                return Err(ClusterError::TermLost);
            }
            // This may last. Meanwhile waiters and guards have to find the next owners.
            registration.local_shards.close_departed(&map)?;
            self.answer_calls(registration.id, sessions);
            Map::clone(&map)
        };
        let is_settled = draft == *map;
        if is_settled {
            // A transition that changes nothing is in the log already.
            self.conclude_requests(true);
        }
        let next = if !is_settled {
            self.propose(&draft)?
        } else if (has_stream && self.are_shards_changing()) || self.is_waiting() {
            NextRound::Soon
        } else {
            NextRound::Later
        };
        registration.remove_blobs(&*store, &map, !is_settled);
        self.registration = Some(registration);
        if self.shared.writer().is_some()
            && self.log.is_created()
            && let Err(error) = self.sweeper.sweep(&*store, &map, sessions)
        {
            self.shared.report(error);
        }
        if is_settled && has_stream {
            self.advance_stage()?;
        }
        Ok(next)
    }

    /// Whether this member is leaving, or waits for the answer to an accusation.
    fn is_waiting(&self) -> bool {
        #[cfg(feature = "network")]
        if self.suspicion.is_waiting() {
            return true;
        }
        !self.leave_replies.is_empty()
    }

    /// Whether it is known if this member takes shards.
    fn knows_standing(&self, session: SessionId) -> bool {
        #[cfg(feature = "network")]
        if self.suspicion.is_stranded() {
            return true;
        }
        self.log.map.is_fit(session)
    }

    /// Whether a shard waits for a transition, and there is a member that can make it.
    fn are_shards_changing(&self) -> bool {
        let map = &self.log.map;
        map.has_active_member() && (map.is_uneven || !map.is_quiet(self.shared.node.last_epoch()))
    }

    /// Tells the requests whether the draft with their transitions is known to be in the log.
    fn conclude_requests(&mut self, is_appended: bool) {
        for request in &mut self.requests {
            request.conclude(is_appended);
        }
    }

    /// Whether no holder relies on the leases in a blob range any more ("imported deadlines").
    fn have_leases_ended(&self, blob_range: BlobRange) -> bool {
        let longest = self.log.map.settings.term + self.shared.margin;
        let seen = self.blob_ranges.get(&blob_range);
        seen.is_some_and(|seen| self.shared.node.precise_now() >= seen.saturating_add(longest))
    }

    fn answer_calls(&mut self, session: SessionId, sessions: &[SessionId]) {
        let map = &self.log.map;
        let max_epoch = self.shared.node.last_epoch();
        // While the map lists a member whose session has ended, a failover is still to come. An
        // answer from that map could name a dead owner.
        let is_complete = map
            .members
            .keys()
            .all(|member| sessions.binary_search(member).is_ok());
        if map.members.contains_key(&session) && is_complete {
            if self.knows_standing(session)
                && let Some(PendingJoin { cluster, reply, .. }) = self.joining.take()
            {
                reply.send(Ok(cluster));
            }
            self.requests
                .retain_mut(|request| request.keeps_waiting(map, max_epoch));
        }
        let routes = self.shared.own_routes();
        self.lookups
            .retain_mut(|lookup| lookup.keeps_waiting(&routes, &self.shared.node, sessions));
    }

    /// Tries to append the draft, unless another member is in the middle of a long change.
    fn propose(&mut self, draft: &Map) -> Result<NextRound, ClusterError> {
        debug_assert!(!self.has_proposed, "two proposals follow one read");
        if self.log.is_unfinished() && self.last_entry_seen.elapsed() < PIECE_TIMEOUT {
            self.conclude_requests(false);
            return Ok(NextRound::Soon);
        }
        #[cfg(feature = "network")]
        let began = Instant::now();
        let outcome = self.log.propose(&*self.store, draft);
        #[cfg(feature = "network")]
        {
            self.times.append = began.elapsed();
            self.shared.note_store_delay(self.times.append);
        }
        self.has_proposed = true;
        self.conclude_requests(outcome.is_ok());
        match outcome {
            Ok(()) | Err(StoreError::Conflict) => Ok(NextRound::Now),
            Err(error) => self.failed(error),
        }
    }

    /// Answers all calls that are waiting. The member has stopped, so no more come.
    fn refuse_calls(&mut self, reason: &ClusterError) {
        let mut state = self.shared.state.lock();
        debug_assert!(state.stopped.is_some(), "the member still takes calls");
        self.requests.append(&mut state.requests);
        self.lookups.append(&mut state.lookups);
        self.leave_replies.append(&mut state.leave_replies);
        for watcher in state.watchers.drain(..) {
            self.leave_replies.push(watcher.reply);
        }
        drop(state);
        for request in self.requests.drain(..) {
            request.reply.send(Err(reason.clone()));
        }
        for reply in self.leave_replies.drain(..) {
            reply.send(Err(reason.clone()));
        }
        for lookup in self.lookups.drain(..) {
            lookup.reply.send(Err(reason.clone()));
        }
    }
}

impl PendingJoin {
    /// Their sessions end within a term if they have crashed.
    fn await_earlier_members(&self, term: Duration) -> Result<NextRound, ClusterError> {
        if self.begun.elapsed() < term.saturating_mul(2) {
            Ok(NextRound::Later)
        } else {
            Err(ClusterError::OtherProtocol)
        }
    }
}

/// Also runs if the store panics. The session is left to run out.
impl Drop for Worker {
    fn drop(&mut self) {
        let reason = self.shared.stop(ClusterError::Stopped);
        self.registration = None;
        self.retained = None;
        self.shared.update(|state| state.term = None);
        self.refuse_calls(&reason);
        if let Some(joining) = &self.joining {
            joining.reply.send(Err(reason));
        }
    }
}
