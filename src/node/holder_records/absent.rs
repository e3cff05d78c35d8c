//! Holders without a record on this node, for calls that name no span.
//!
//! A node that serves some keys takes such a holder for a new one. These lists have the exceptions.
//! No lock is taken inside theirs.
//!
//! The end of a session outlives its shard and its lead, and may be the opinion of a replica that
//! lags. So it can only refuse a call, and only one that has found no record.

mod filter;

use std::collections::{HashMap, VecDeque};

use foldhash::fast::RandomState;

use self::filter::Filter;
use super::Holders;
use super::book::State;
use crate::engine::Engine;
use crate::engine::seam::SessionEnd;
use crate::error::SessionError;
use crate::routing::{NotServed, Span};
use crate::sync::shrink::shrink;
use crate::sync::{AtomicBool, Mutex, Ordering};
use crate::types::{HolderId, Timestamp};

/// The node lists so many closed sessions, and as many that have expired.
const SESSIONS: usize = 4_096;
/// The ends after which a holder may still count on leases.
const WITH_LEASES: [SessionEnd; 2] = [SessionEnd::Expired, SessionEnd::Left];

/// See the head of this file.
#[derive(Debug, Default)]
pub(super) struct Absent {
    failures: Mutex<HashMap<HolderId, Vec<Failure>, RandomState>>,
    /// Saves most calls that mutex.
    has_failures: AtomicBool,
    sessions: Mutex<Sessions>,
}

/// A wound or a loss of a transaction in a shard that has left. No address leads there, and a
/// failover may have undone it. So only the shard's next node can answer.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) span: Span,
    /// It is remembered until then, and while the transaction goes on here.
    pub(super) until: Timestamp,
    /// No rollback can mend it.
    pub(super) is_end: bool,
}

/// The sessions that the engine has forgotten.
#[derive(Debug, Default)]
struct Sessions {
    ends: HashMap<HolderId, SessionEnd, RandomState>,
    /// The oldest first. Many closes don't push out an expiry, of which the holder may not know.
    closed: VecDeque<HolderId>,
    expired: VecDeque<HolderId>,
    /// The ids and ends that `expired` has had, if they may have had leases. To call a new session
    /// over is safe. To confirm an expired one is not (I1).
    older: Filter,
}

impl Sessions {
    fn end_of(&self, id: HolderId) -> Option<SessionEnd> {
        self.ends.get(&id).copied().or_else(|| {
            let mut ends = WITH_LEASES.into_iter();
            ends.find(|end| self.older.may_contain((id, end)))
        })
    }
}

impl Absent {
    pub(super) fn add_failure(&self, id: HolderId, failure: Failure) {
        let mut failures = self.failures.lock();
        let own = failures.entry(id).or_default();
        own.retain(|old| old.span != failure.span || old.is_end != failure.is_end);
        own.push(failure);
        self.has_failures.store(true, Ordering::SeqCst);
    }

    #[inline]
    pub(super) fn has_failures(&self) -> bool {
        self.has_failures.load(Ordering::SeqCst)
    }

    pub(super) fn add_session(&self, id: HolderId, end: SessionEnd) {
        let sessions = &mut *self.sessions.lock();
        // Each later call opens an empty session, whose expiry says nothing new.
        if end == SessionEnd::Empty && sessions.end_of(id).is_some() {
            return;
        }
        if let Some(known) = sessions.ends.get_mut(&id) {
            if *known == SessionEnd::Empty {
                *known = end;
            }
            return;
        }
        sessions.ends.insert(id, end);
        let order = match end {
            SessionEnd::Closed => &mut sessions.closed,
            SessionEnd::Empty | SessionEnd::Expired | SessionEnd::Left => &mut sessions.expired,
        };
        if order.len() == SESSIONS
            && let Some(oldest) = order.pop_front()
            && let Some(end) = sessions.ends.remove(&oldest)
            && WITH_LEASES.contains(&end)
        {
            sessions.older.insert((oldest, end));
        }
        order.push_back(id);
    }
}

impl Holders {
    /// Fails if the node answers for no key.
    pub(super) fn check_serves_any(&self, engine: &Engine) -> Result<(), NotServed> {
        let whole = self.routing.whole();
        let serves_any = (self.directory().overlapping(&whole))
            .any(|(_, shard)| matches!(shard.lock().state, State::Serving));
        if serves_any {
            return Ok(());
        }
        self.serving(engine, &whole).map(drop)
    }

    /// Fails if a failure of the transaction that `counts` is in a shard on another node.
    #[cold]
    pub(super) fn check_failures(
        &self,
        engine: &Engine,
        id: HolderId,
        counts: fn(&Failure) -> bool,
    ) -> Result<(), NotServed> {
        let failures = self.absent.failures.lock().get(&id).cloned();
        for failure in failures.into_iter().flatten().filter(counts) {
            self.serving(engine, &failure.span)?;
        }
        Ok(())
    }

    /// Drops the failures whose time is up, and returns when the next one is.
    pub(super) fn sweep_failures(&self, now: Timestamp) -> Option<Timestamp> {
        if !self.absent.has_failures() {
            return None;
        }
        let mut idle: Vec<_> = self.absent.failures.lock().keys().copied().collect();
        idle.retain(|id| !self.stripe(*id).contains_key(id));
        let mut failures = self.absent.failures.lock();
        for id in idle {
            if failures
                .get(&id)
                .is_some_and(|own| own.iter().all(|one| one.until <= now))
            {
                failures.remove(&id);
            }
        }
        shrink(&mut failures);
        (self.absent.has_failures).store(!failures.is_empty(), Ordering::SeqCst);
        let times = failures.values().flatten().map(|failure| failure.until);
        times.filter(|&until| until > now).min()
    }

    /// Fails if an earlier session with that id has ended here, or has left.
    pub(super) fn check_session_is_new(
        &self,
        engine: &Engine,
        id: HolderId,
    ) -> Result<(), SessionError> {
        let Some(end) = self.absent.sessions.lock().end_of(id) else {
            return Ok(());
        };
        if end == SessionEnd::Left {
            self.serving(engine, &self.routing.whole())?;
        }
        Err(SessionError::Over)
    }
}
