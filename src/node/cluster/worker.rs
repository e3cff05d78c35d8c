//! The thread that reads the log, makes the node follow it, and proposes changes.
//!
//! There is no leader. In each round a member reads the log and the sessions, changes a draft of the map, and appends
//! the difference at the next index. Of members that try at once, one wins, and the others begin a new round. A member
//! treats an unknown outcome like a lost race: it acts only on what it reads, which is durable (rule 5 of [`Store`]).
//!
//! # Why a key never has two servers
//!
//! 1. A node serves a shard only while the log names its session as the owner, and only within its term (`term.rs`).
//! 2. A living owner changes only by its own entry, and has frozen the shard before it (`holdings.rs`).
//! 3. Any other change of the owner needs a read that misses the owner's session. Its term is over for good by then, and
//!    no holder was told a deadline beyond that term.
//! 4. The holders of the leases in a parcel know deadlines within the term that the sender had at the export. That term
//!    may outlast the target's. So the target renews its session before it imports, and rule 3 then covers these deadlines.
//!    A shard that is `Arriving` opens without its leases only a whole term after this member first saw the parcel.
//! 5. A member closes its session early only if it has handed over all shards, or after its term.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::holdings::{self, Holdings};
use super::log::Log;
use super::lookup::Lookup;
use super::map::{Map, Membership, Settings};
use super::pending::Reply;
use super::record::{Parcel, Phase, Record};
use super::request::{self, Request};
use super::shared::Shared;
use super::term::Term;
use super::tokens::TokenWatch;
use super::{Cluster, ClusterError, Routes, SessionId, Store, StoreError, spread, tokens};
use crate::Timestamp;
use crate::node::Span;

/// The pause between rounds while shards are changing.
const BUSY_POLL: Duration = Duration::from_millis(20);

/// How long a member holds back its change for the next piece of another member's long change.
const PIECE_TIMEOUT: Duration = Duration::from_secs(1);

/// The call of `join`, until it is answered.
pub(super) struct Joining {
    pub(super) cluster: Cluster,
    pub(super) reply: Reply<Cluster>,
    pub(super) deadline: Option<Instant>,
    /// For a cluster that does not exist yet.
    pub(super) spans: Vec<Span>,
    pub(super) first_epoch: u64,
}

pub(super) struct Worker {
    shared: Arc<Shared>,
    store: Arc<dyn Store>,
    log: Log,
    joining: Option<Joining>,
    holdings: Option<Holdings>,
    /// A lost term whose session the store may still have.
    former: Option<Term>,
    requests: Vec<Request>,
    lookups: Vec<Lookup>,
    leavers: Vec<Reply<()>>,
    /// When this member first saw each parcel that is in the map.
    parcels: BTreeMap<Parcel, Timestamp>,
    /// The count of failures at the last read.
    failures: u64,
    last_news: Instant,
    tokens: TokenWatch,
}

/// When the next round begins, unless the thread is woken.
enum Next {
    Now,
    Soon,
    Later,
    /// The member has left.
    Never,
}

impl Worker {
    pub(super) fn new(shared: Arc<Shared>, store: Arc<dyn Store>, joining: Joining) -> Self {
        Self {
            shared,
            store,
            log: Log::default(),
            joining: Some(joining),
            holdings: None,
            former: None,
            requests: Vec::new(),
            lookups: Vec::new(),
            leavers: Vec::new(),
            parcels: BTreeMap::new(),
            failures: 0,
            last_news: Instant::now(),
            tokens: TokenWatch::default(),
        }
    }

    pub(super) fn run(mut self) {
        let idle = self.shared.idle_poll();
        let mut backoff = Duration::ZERO;
        loop {
            let next = self.round();
            let has_failed = self.shared.state.lock().failures != self.failures;
            backoff = if has_failed {
                (backoff * 2).max(BUSY_POLL / 4)
            } else {
                Duration::ZERO
            }
            .min(idle);
            let pause = match next {
                Ok(Next::Now) => backoff,
                Ok(Next::Soon) => backoff.max(BUSY_POLL).min(idle),
                Ok(Next::Later) => idle,
                Ok(Next::Never) => {
                    self.shared.stop(ClusterError::Stopped);
                    self.holdings = None;
                    self.leavers.iter().for_each(|it| it.send(Ok(())));
                    return;
                }
                Err(error) => {
                    self.shared.stop(error);
                    return;
                }
            };
            let mut state = self.shared.state.lock();
            self.shared
                .changed
                .wait_while_for(&mut state, |it| !it.is_woken, pause);
        }
    }

    fn round(&mut self) -> Result<Next, ClusterError> {
        let is_suspect = self.take_calls()?;
        self.check_term()?;
        // A store that has failed may come back with another log, so the last entry is read again and compared.
        let after = self.log.last.saturating_sub(is_suspect.into());
        let changes = match self.store.read(after) {
            Ok(changes) => changes,
            Err(error) => return self.failed(error),
        };
        let before = self.log.last;
        self.log.follow(&changes)?;
        if self.log.last != before {
            self.take_news()?;
        }
        self.close_former_session();
        let Some(session) = self.holdings.as_ref().map(|it| it.session) else {
            holdings::close_all(&self.shared.node)?;
            if let Err(error) = self.shared.begin_term(&*self.store) {
                return self.failed(error);
            }
            let term = self.shared.current_term();
            self.holdings = term.map(|it| Holdings::new(Arc::clone(&self.shared), it.session));
            return Ok(Next::Now);
        };
        if !changes.sessions.contains(&session) {
            self.give_up_term()?;
            return self.failed(StoreError::SessionEnded);
        }
        self.work(session, &changes.sessions)
    }

    /// Takes the new calls. Returns whether a call of the store has failed since the last round began.
    fn take_calls(&mut self) -> Result<bool, ClusterError> {
        let mut state = self.shared.state.lock();
        state.is_woken = false;
        if let Some(reason) = &state.stopped {
            return Err(reason.clone());
        }
        self.requests.append(&mut state.requests);
        self.lookups.append(&mut state.lookups);
        self.leavers.append(&mut state.leavers);
        self.lookups.retain(|lookup| !lookup.reply.is_abandoned());
        self.requests
            .retain(|it| it.is_change() || !it.reply.is_abandoned());
        if let Some(joining) = &self.joining
            && (joining.reply.is_abandoned()
                || joining.deadline.is_some_and(|it| Instant::now() >= it))
        {
            return Err(state
                .last_error
                .clone()
                .map_or(ClusterError::TimedOut, ClusterError::Store));
        }
        Ok(mem::replace(&mut self.failures, state.failures) != state.failures)
    }

    fn failed(&self, error: StoreError) -> Result<Next, ClusterError> {
        if self.joining.is_some() && matches!(error, StoreError::Refused(_)) {
            return Err(error.into());
        }
        self.shared.report(error);
        Ok(Next::Now)
    }

    fn check_term(&mut self) -> Result<(), ClusterError> {
        match self.shared.current_term() {
            Some(term) if !term.is_lost => Ok(()),
            _ => self.give_up_term(),
        }
    }

    /// Closes all shards, if there is a term. A member that was leaving stops.
    fn give_up_term(&mut self) -> Result<(), ClusterError> {
        self.holdings = None;
        let term = self.shared.state.lock().term.take();
        self.former = term.or(self.former);
        if self.leavers.is_empty() {
            Ok(())
        } else {
            Err(ClusterError::TermLost)
        }
    }

    /// A store that was down may keep a session for another term. Its shards are served sooner if it is closed.
    fn close_former_session(&mut self) {
        let now = self.shared.node.precise_now();
        let term = self.shared.term;
        if let Some(former) = self
            .former
            .take_if(|it| now >= it.renewed.saturating_add(term))
            && let Err(error) = self.store.close_session(former.session)
        {
            self.shared.report(error);
        }
    }

    fn take_news(&mut self) -> Result<(), ClusterError> {
        let (map, shared) = (&self.log.map, &self.shared);
        if self.log.is_created() {
            if map.settings.fingerprint != shared.node.fingerprint() {
                return Err(ClusterError::OtherFingerprint);
            }
            if map.settings.term != shared.term {
                return Err(ClusterError::OtherTerm {
                    term: map.settings.term,
                });
            }
        }
        let now = shared.node.precise_now();
        let parcels = map.shards.unsettled().filter_map(Record::parcel);
        self.parcels = parcels
            .map(|it| (it, *self.parcels.get(&it).unwrap_or(&now)))
            .collect();
        self.last_news = Instant::now();
        shared
            .routes
            .store(Arc::new(Routes::new(Arc::clone(map), self.log.last)));
        // Under the lock, so that the other thread is not between its look at the version and its wait.
        let mut state = shared.state.lock();
        shared.changed.notify_all();
        let watchers = state
            .watchers
            .extract_if(.., |(version, _)| *version < self.log.last);
        let watchers: Vec<_> = watchers.collect();
        drop(state);
        for (_, reply) in watchers {
            reply.send(Ok(()));
        }
        Ok(())
    }

    /// The part of a round that needs a living session.
    fn work(&mut self, session: SessionId, sessions: &[SessionId]) -> Result<Next, ClusterError> {
        let map = Arc::clone(&self.log.map);
        let max_epoch = self.shared.node.max_epoch();
        let is_complete = map.members.keys().all(|it| sessions.contains(it));
        let low = self.tokens.low_shards(&self.shared);
        let now = self.shared.node.precise_now();
        let (parcels, longest) = (&self.parcels, self.shared.term + self.shared.margin);
        let is_over = |parcel| {
            parcels
                .get(&parcel)
                .is_some_and(|it| now >= it.saturating_add(longest))
        };
        let Some(holdings) = &mut self.holdings else {
            return Ok(Next::Now);
        };
        holdings.follow(&*self.store, &map, is_over)?;
        if map.members.contains_key(&session) && is_complete {
            if let Some(Joining { cluster, reply, .. }) = self.joining.take() {
                reply.send(Ok(cluster));
            }
            self.requests.retain_mut(|it| it.goes_on(&map, max_epoch));
        }
        let (routes, has_term) = (
            self.shared.routes.load_full(),
            self.shared.has_term_for(Duration::ZERO),
        );
        let can_serve = |owner| sessions.contains(&owner) && (owner != session || has_term);
        self.lookups
            .retain(|lookup| lookup.goes_on(&routes, max_epoch, can_serve));

        let mut draft = Map::clone(&map);
        if let Some(joining) = self.joining.as_ref().filter(|_| !self.log.is_created()) {
            draft = joining.first_map(&self.shared, session);
        }
        draft.members.retain(|it, _| sessions.contains(it));
        let member = draft.members.entry(session).or_insert_with(|| Membership {
            address: self.shared.address.clone(),
            joined: self.log.last,
            is_leaving: false,
        });
        member.is_leaving = !self.leavers.is_empty();
        draft.is_uneven |= draft.members != map.members;
        holdings.draft(&mut draft);
        spread::withdraw_offers(&mut draft);
        tokens::raise_epochs(&mut draft, &low);
        spread::take_over(&mut draft, max_epoch, |it| {
            it.parcel().is_some_and(|it| !is_over(it))
        });
        if draft.is_uneven {
            spread::rebalance(&mut draft, max_epoch);
        }
        request::draft(&mut self.requests, &mut draft, max_epoch);
        // Without a term the session may be about to end, and the leases would end with it.
        if has_term {
            spread::accept_offers(&mut draft, session);
        }
        if draft != *map {
            return self.propose(&draft);
        }
        // A step that changes nothing is in the log already.
        self.requests.iter_mut().for_each(|it| it.conclude(true));

        let has_no_blobs = holdings.remove_blobs(&*self.store, &map);
        if !self.leavers.is_empty() {
            return Ok(self.leave(session));
        }
        if has_no_blobs && !map.is_uneven && map.is_quiet(max_epoch) {
            return Ok(Next::Later);
        }
        Ok(Next::Soon)
    }

    fn propose(&mut self, draft: &Map) -> Result<Next, ClusterError> {
        let yields = self.log.is_unfinished() && self.last_news.elapsed() < PIECE_TIMEOUT;
        let outcome = (!yields).then(|| self.log.propose(&*self.store, draft));
        let is_appended = matches!(outcome, Some(Ok(())));
        self.requests
            .iter_mut()
            .for_each(|it| it.conclude(is_appended));
        match outcome {
            None => Ok(Next::Soon),
            Some(Ok(()) | Err(StoreError::Conflict)) => Ok(Next::Now),
            Some(Err(error)) => self.failed(error),
        }
    }

    /// The log shows that this member is leaving. Ends its work once no shard can be handed over any more.
    fn leave(&mut self, session: SessionId) -> Next {
        let map = &self.log.map;
        let max_epoch = self.shared.node.max_epoch();
        let has_heirs = map.members.keys().any(|it| map.is_active(*it));
        let is_under_way = |it: &Record| {
            let can_go = it.phase != Phase::Served || it.can_move(max_epoch);
            (it.owner == session && can_go) || it.parcel().is_some_and(|it| it.sender == session)
        };
        if has_heirs
            && map
                .shards
                .unsettled()
                .chain(map.shards.iter())
                .any(is_under_way)
        {
            return Next::Soon;
        }
        // With a shard left, the session has to run out: holders count on their leases until the term ends.
        if map.shards.owners().all(|(owner, _)| owner != session)
            && let Err(error) = self.store.close_session(session)
        {
            self.shared.report(error);
        }
        Next::Never
    }
}

impl Joining {
    fn first_map(&self, shared: &Shared, session: SessionId) -> Map {
        let record = |span: &Span| Record {
            span: span.clone(),
            owner: session,
            epoch: self.first_epoch,
            phase: Phase::Opening,
        };
        Map {
            settings: Settings {
                founder: session.get(),
                fingerprint: shared.node.fingerprint(),
                term: shared.term,
            },
            shards: self.spans.iter().map(record).collect(),
            ..Map::default()
        }
    }
}

/// Also runs if the store panics. The session is left to run out.
impl Drop for Worker {
    fn drop(&mut self) {
        let reason = self.shared.stop(ClusterError::Stopped);
        self.holdings = None;
        self.shared.update(|state| {
            state.term = None;
            self.requests.append(&mut state.requests);
            self.lookups.append(&mut state.lookups);
            self.leavers.append(&mut state.leavers);
            self.leavers
                .extend(state.watchers.drain(..).map(|(_, reply)| reply));
        });
        for reply in self
            .requests
            .iter()
            .map(|it| &it.reply)
            .chain(&self.leavers)
        {
            reply.send(Err(reason.clone()));
        }
        for lookup in &self.lookups {
            lookup.reply.send(Err(reason.clone()));
        }
        if let Some(joining) = &self.joining {
            joining.reply.send(Err(reason));
        }
    }
}
