//! A member's authority lease, its *term*, and the thread that keeps it alive.
//!
//! - *Running*: the node grants. The term lapses a margin before the store may end the session.
//! - *Lapsed*: the node grants and confirms nothing, and keeps its shards, locks and waiters. The
//!   term runs again if the store confirms a keep-alive.
//! - *Lost*: the session is over. If the term had lapsed, the node keeps its shards; otherwise it
//!   closes them. A new session makes the term withheld.
//! - *Withheld*: the node still has no term, although the session is kept alive. The term runs once
//!   the map has each of the node's shards under the new session.
//!
//! A term is lost when the store says that the session has ended, or when keep-alives have failed
//! for three terms.
//!
//! - **Clock first.** The clock is read *before* each call that opens the session or keeps it
//!   alive. The store keeps the session for a term from that call, and the node's term ends a
//!   margin earlier. A lock may have a longer TTL, but no holder is given a deadline beyond the
//!   term. So the node has stopped granting, and no holder relies on its locks, before another
//!   member can miss the session. A pause at any point only shortens the node's term.
//! - **Harmless lapse.** A keep-alive succeeds only if no read has missed the session. So no shard
//!   was taken over during a lapse that ends this way, and the locks are still the only ones on
//!   their keys.
//! - **Lost for good.** A lost term never runs again. The next term would make its locks live, so
//!   it is withheld until each shard is closed or reclaimed (`local_shards.rs`). A late answer for
//!   the old session is right, by "harmless lapse". It can't extend the node's term beyond the new
//!   one, since its clock reading is older.
//! - **Free thread.** The thread does no work on shards, so a long export can't starve the
//!   keep-alive.
//!
//! A keep-alive whose answer is lost still prolongs the session, and so delays the takeover. So
//! after a timeout, the next one is sent only when the store has answered a read in time.
//!
//! A member whose journal is *stalled* sends no keep-alives, so that its shards go to a member that
//! can make locks durable. That is a crash to the others, and a lapse to the node. A journal counts
//! as stalled by the keep-alives that have overtaken its append, so an outage of the whole store
//! does not make it so. The next session enters the map only once its stream has a record.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use super::shared::{MemberTerm, SharedMember, SharedMemberState};
use crate::Timestamp;
use crate::node::cluster::{ClusterError, SessionId, Store, StoreError};

/// The thread notices within this time that the member has stopped.
const LONGEST_WAIT: Duration = Duration::from_secs(1);

/// A store that restarts may keep a session for longer than its term. But a member that is cut off
/// must send its waiters elsewhere in the end. So it gives up so many terms after its last renewal.
pub(super) const TERMS_TO_TRY: u32 = 3;

const RENEWALS_PER_TERM: u32 = 4;
/// The keep-alives of a fenced member also tell its peers that it has the store (`trouble.rs`).
const FENCED_PACE: Duration = Duration::from_millis(500);

pub(crate) fn draw_session() -> SessionId {
    let random = RandomState::new().hash_one(0_u8) >> 1;
    SessionId::new(random.max(1)).expect("it is in range")
}

impl SharedMember {
    /// The time from one keep-alive to the next.
    pub(super) fn pace(&self) -> Duration {
        let usual = self.term / RENEWALS_PER_TERM;
        if self.is_fenced() {
            usual.min(FENCED_PACE)
        } else {
            usual
        }
    }

    /// Whether the journal's append has outlasted the keep-alives of a term.
    pub(super) fn is_stalled(&self, state: &SharedMemberState) -> bool {
        let per_term = self.term.as_nanos() / self.pace().as_nanos();
        (state.record).is_some_and(|record| u128::from(record.renewals) >= per_term)
    }

    /// Fails unless the store answers a read within the time that a keep-alive has.
    fn check_answers(&self, store: &dyn Store) -> Result<(), StoreError> {
        let began = Instant::now();
        store.read(u64::MAX >> 1)?;
        if began.elapsed() > self.term / RENEWALS_PER_TERM {
            return Err(StoreError::unavailable(
                "its answers take over a quarter of the term",
            ));
        }
        Ok(())
    }

    fn end_of_term(&self, renewed: Timestamp) -> Timestamp {
        renewed.saturating_add(self.term.saturating_sub(self.margin))
    }

    pub(super) fn current_term(&self) -> Option<MemberTerm> {
        self.state.lock().term
    }

    /// Whether the node's term is running, and lasts for at least that long.
    pub(crate) fn has_term_for(&self, time: Duration) -> bool {
        self.running_session(time).is_some()
    }

    /// The member's session, if the node's term is running and lasts for at least that long.
    pub(super) fn running_session(&self, time: Duration) -> Option<SessionId> {
        let then = self.node.precise_now().saturating_add(time);
        let term = self
            .current_term()
            .filter(|term| !term.is_lost && !term.is_withheld)?;
        (then < self.end_of_term(term.renewed)).then_some(term.session)
    }

    /// Opens a session. Its term is withheld.
    pub(super) fn begin_term(&self, store: &dyn Store) -> Result<SessionId, StoreError> {
        let session = draw_session();
        let renewed = self.node.precise_now();
        store.open_session(session, self.term)?;
        let term = MemberTerm {
            session,
            renewed,
            is_lost: false,
            is_withheld: true,
            has_timed_out: false,
        };
        self.update(|state| {
            state.term = Some(term);
            state.first_session.get_or_insert(session);
        });
        Ok(session)
    }

    /// Gives the node the term that was withheld.
    pub(super) fn run_term(&self) {
        // The node's term comes first: a thread that finds the term running relies on it.
        self.extend_node_term(self.current_term());
        let running = self.update(|state| {
            if let Some(term) = &mut state.term {
                term.is_withheld = false;
            }
            state.term
        });
        // A keep-alive may have come meanwhile.
        self.extend_node_term(running);
    }

    /// Lets the node grant until the end of that term, unless the term is lost.
    fn extend_node_term(&self, term: Option<MemberTerm>) {
        if let Some(term) = term
            && !term.is_lost
        {
            self.extend_term_from(term.renewed);
        }
    }

    fn extend_term_from(&self, renewed: Timestamp) {
        // Before too: a short lapse may lie between two samples.
        self.observe_status();
        self.node.extend_term(self.end_of_term(renewed));
        self.observe_status();
    }

    /// Records that the store has ended the session.
    pub(super) fn lose_term(&self, session: SessionId) {
        self.update(|state| {
            if let Some(term) = state.term.as_mut().filter(|term| term.session == session) {
                term.is_lost = true;
            }
        });
    }

    /// Keeps the session alive, and extends the node's term. Returns whether that has worked.
    pub(super) fn renew(&self, store: &dyn Store, session: SessionId) -> bool {
        let checked = if self.current_term().is_some_and(|term| term.has_timed_out) {
            self.check_answers(store)
        } else {
            Ok(())
        };
        let started = self.node.precise_now();
        let answer = checked.and_then(|()| store.keep_alive(session, self.term));
        let took = (self.node.precise_now()).saturating_duration_since(started);
        let mut state = self.state.lock();
        let Some(term) = state.term.as_mut().filter(|term| term.session == session) else {
            return false;
        };
        term.is_lost |= match answer {
            Ok(()) => false,
            Err(StoreError::SessionEnded) => true,
            Err(_) => started >= term.renewed.saturating_add(TERMS_TO_TRY * self.term),
        };
        // A call that fails at once has not reached the store.
        term.has_timed_out = answer.is_err() && (term.has_timed_out || took >= self.pace() / 2);
        let is_renewed = answer.is_ok() && !term.is_lost;
        let is_withheld = term.is_withheld;
        if is_renewed {
            let before = term.renewed;
            let now = self.node.precise_now();
            term.renewed = before.max(started);
            if now >= before.saturating_add(self.term / 4 * 3) {
                state.outage_ended = Some(now);
            }
            if let Some(record) = &mut state.record {
                record.renewals = record.renewals.saturating_add(1);
            }
        } else if term.is_lost {
            state.is_woken = true;
            self.changed.notify_all();
        }
        drop(state);
        if is_renewed && !is_withheld {
            self.extend_term_from(started);
        }
        if let Err(error) = answer {
            self.report(error);
        }
        is_renewed
    }
}

/// The body of the thread. Between keep-alives it waits for new entries in the store, and wakes the
/// worker.
pub(crate) fn keep(shared: &SharedMember, store: &dyn Store) {
    // If the store panics, the worker has to stop too.
    scopeguard::defer! { shared.stop(ClusterError::Stopped); }
    let mut next_try = Timestamp::ZERO;
    // The worker was woken for the entries after this one. The store would report the same entries
    // until the worker has read them.
    let mut announced = None;
    let mut was_giving_up = false;
    loop {
        let mut state = shared.state.lock();
        if state.is_ended {
            return;
        }
        let Some(term) = state.term.filter(|term| !term.is_lost) else {
            shared.changed.wait(&mut state);
            continue;
        };
        let due = (term.renewed.saturating_add(shared.pace())).max(next_try);
        let idle = due
            .saturating_duration_since(shared.node.precise_now())
            .min(LONGEST_WAIT);
        let last_read = state.last_read;
        if !idle.is_zero() && announced == Some(last_read) {
            shared.changed.wait_until(&mut state, Instant::now() + idle);
            continue;
        }
        // A withheld term has no shards to give up.
        let gives_up = shared.is_stalled(&state)
            && !term.is_withheld
            && shared.routes.load().has_successor_of(term.session);
        drop(state);
        if gives_up && !was_giving_up {
            shared.report(StoreError::unavailable(
                "it has taken no record of the journal for a term, so this member gives up its shards",
            ));
        }
        was_giving_up = gives_up;
        if idle.is_zero() {
            if !gives_up {
                shared.renew(store, term.session);
            }
            next_try = shared.node.precise_now().saturating_add(shared.pace() / 8);
            announced = None;
        } else if store.wait(last_read, idle) {
            announced = Some(last_read);
            shared.wake_worker();
        }
    }
}
