//! Sessions and the transactions of guards in a cut. Records write their own changes
//! (`records.rs`).
//!
//! A holder is read after its locks, and only for the keys that the cut has read. So its cost does
//! not grow with its other locks. It may be ahead of those readings. Then its key is noted again,
//! and the next cut has the rest.
//!
//! | a lock | the holder has it | has given it up |
//! |---|---|---|
//! | is in the image after this cut | listed | stays as it is, until its end is read |
//! | is not | stays as it is: if it is listed, it is lost | taken off the list |
//!
//! A lock that another transaction has resumed is taken off the list too. Otherwise the next leader
//! would release it at a wound or an abort of the former one (I1).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::JournalHandler;
use super::delta::{HolderChange, HolderHeader, LockSteps, RecordName, SessionState};
use super::image::{Image, ImageRecord};
use super::listed::Listings;
use super::reading::{Reading, Touched};
use crate::engine::seam::NotedHolder;
use crate::engine::ticks::nanos;
use crate::node::stored_record::RecordRole;
use crate::queue::{LockName, SessionCore, TransactionCore, TransactionPhase};
use crate::routing::Span;
use crate::types::{HolderId, Tick, Timestamp, Token};

/// A holder as it is now, as far as the cut has read its keys.
struct CurrentHolder {
    /// Nothing is listed or unlisted yet.
    change: HolderChange,
    locks: BTreeSet<LockName>,
}

impl CurrentHolder {
    /// A holder that the node does not know: it keeps the header of its record.
    fn unknown(holder: RecordName, old: &ImageRecord) -> Self {
        Self {
            change: HolderChange::new(holder, old.ttl, old.kept_until, old.header.clone()),
            locks: BTreeSet::new(),
        }
    }
}

impl JournalHandler<'_> {
    /// The name of a holder in images. A session without an id has the one that it would get.
    pub(super) fn identify(self, core: NotedHolder) -> (RecordName, NotedHolder) {
        let (id, is_session) = match &core {
            NotedHolder::Transaction(core) => {
                (HolderId::new(core.owner, core.state.lock().number), false)
            }
            NotedHolder::Session(core) => (self.engine.sessions().future_id(core), true),
        };
        (RecordName { id, is_session }, core)
    }

    #[inline(never)]
    pub(super) fn identify_all(self, cores: &[NotedHolder]) -> Vec<(RecordName, NotedHolder)> {
        cores
            .iter()
            .map(|core| self.identify(core.clone()))
            .collect()
    }

    fn find(self, RecordName { id, is_session }: RecordName) -> Option<NotedHolder> {
        if is_session {
            self.engine.sessions().find(id).map(NotedHolder::Session)
        } else {
            self.engine
                .transactions()
                .with_guard(id)
                .map(NotedHolder::Transaction)
        }
    }

    /// The change that makes the image's record agree with the holder, and the listed locks that
    /// the cut has read.
    pub(super) fn compare_holder(
        self,
        span: &Span,
        holder: RecordName,
        mut touched: Touched,
        image: &Image,
        reading: &Reading,
    ) -> Option<(HolderChange, Vec<LockName>)> {
        debug_assert_eq!(
            reading.sorted,
            reading.rows.len(),
            "a search finds each row"
        );
        touched.keys.sort_unstable();
        touched.keys.dedup();
        let old = image.record(holder);
        // A note may be from an earlier lead. A takeover has replaced an expired holder since.
        let present = match self.find(holder).or_else(|| touched.core.clone()) {
            Some(NotedHolder::Transaction(core)) => self.read_transaction(holder, &core, &touched),
            Some(NotedHolder::Session(core)) => {
                Some(self.read_session_state(holder, &core, &touched, span))
            }
            None => None,
        };
        let is_known = present.is_some();
        let mut present = match present {
            Some(present) => present,
            None => CurrentHolder::unknown(holder, old?),
        };
        let change = &mut present.change;
        let has_id = matches!(change.header, HolderHeader::Session { has_id: true, .. });
        let no_locks = Listings::default();
        let listed = old.map_or(&no_locks, |old| &old.locks);
        let mut read = vec![];
        let mut has_lost = false;
        for &key in &touched.keys {
            let mut own = vec![];
            for &lock in present
                .locks
                .range((key, Token::NONE)..=(key, Token::ABOVE_ALL))
            {
                if reading.is_live(lock, image) {
                    own.push(lock);
                }
            }
            for (&lock, _) in listed.of_key(key) {
                let is_live = reading.is_live(lock, image);
                let is_own = present.locks.contains(&lock);
                let stays = if holder.is_session {
                    // No takeover restores a session without an id.
                    is_live && (is_own || !is_known && has_id)
                } else if is_live {
                    is_own || own.is_empty() && !self.has_passed_on(holder, lock)
                } else {
                    is_own
                };
                if !stays {
                    change.unlisted.push(lock);
                }
                has_lost |= stays && !is_live && image.deadline(lock).is_some();
            }
            for lock in own {
                if !listed.contains(lock) {
                    change.listed.push((lock, LockSteps::default()));
                }
                read.push(lock);
            }
        }
        debug_assert!(
            change.unlisted.len() <= listed.len(),
            "no lock is unlisted twice"
        );
        let count = listed.len() + change.listed.len() - change.unlisted.len();
        debug_assert!(read.len() <= count, "the holder's live locks stay listed");
        // The next leader has to know a session with a record, so that a late call revives nothing.
        if count == 0 && old.is_none() && !touched.is_recorded {
            return None;
        }
        if count > 0 {
            let soon = self.engine.time.now().saturating_plus(nanos(change.ttl));
            change.kept_until = change.kept_until.max(soon);
        }
        change.prolonged = match change.header {
            HolderHeader::Session { state, .. } => heartbeat_of_session(state, old),
            HolderHeader::Caller { .. } if count == read.len() => {
                heartbeat_of(&read, image, reading)
            }
            HolderHeader::Caller { .. } => None,
        };
        let is_same = old.is_some_and(|old| old.header == change.header)
            && change.listed.is_empty()
            && change.unlisted.is_empty()
            && change.prolonged.is_none();
        (has_lost || !is_same).then_some((present.change, read))
    }

    /// Whether another transaction of the same owner lists the lock.
    fn has_passed_on(self, RecordName { id, .. }: RecordName, lock: LockName) -> bool {
        let other = self.engine.transactions().publisher(id.owner(), lock);
        other.is_some_and(|other| {
            let state = other.state.lock();
            state.number != id.number() && state.lists(lock)
        })
    }

    /// `None` if it has another id by now, after a restart.
    fn read_transaction(
        self,
        holder: RecordName,
        core: &TransactionCore,
        touched: &Touched,
    ) -> Option<CurrentHolder> {
        let time = &self.engine.time;
        let state = core.state.lock();
        if state.number != holder.id.number() {
            return None;
        }
        let header = HolderHeader::Caller {
            role: RecordRole::Transaction,
            age: state.age,
            phase: state.phase,
            renewed_until: time.start_of(state.renew_until),
            undone: vec![],
        };
        // The guard of an ended transaction releases its locks without updating this state.
        let mut locks = BTreeSet::new();
        if state.phase != TransactionPhase::Ended {
            for key in &touched.keys {
                if let Some(&token) = state.locks.get(key) {
                    locks.insert((*key, token));
                }
            }
        }
        Some(CurrentHolder {
            change: HolderChange::new(holder, core.ttl, Timestamp::ZERO, header),
            locks,
        })
    }

    fn read_session_state(
        self,
        holder: RecordName,
        core: &Arc<SessionCore>,
        touched: &Touched,
        span: &Span,
    ) -> CurrentHolder {
        let mut book = core.book.lock();
        // Before the deadline is read: see `notes.rs`.
        if !touched.leases.is_empty() {
            book.spans.insert(span.clone());
        }
        let mut locks = BTreeSet::new();
        for &key in &touched.keys {
            for &lock in book
                .moved
                .range((key, Token::NONE)..=(key, Token::ABOVE_ALL))
            {
                locks.insert(lock);
            }
        }
        for &lock in &touched.leases {
            locks.insert(lock);
        }
        let has_id = book.number.is_some();
        let is_closed = book.closed_late.is_some();
        drop(book);
        let time = &self.engine.time;
        let state = match core.until() {
            Tick::ZERO if is_closed || core.was_closed() => SessionState::Closed,
            Tick::ZERO => SessionState::Expired,
            until => SessionState::Live(time.start_of(until)),
        };
        let last = self.engine.sessions().remembered_until(core);
        let kept_until = if has_id {
            time.start_of(last)
        } else {
            Timestamp::ZERO
        };
        let header = HolderHeader::Session { has_id, state };
        CurrentHolder {
            change: HolderChange::new(holder, core.ttl, kept_until, header),
            locks,
        }
    }
}

/// The deadline of a session, if the image has an earlier one.
fn heartbeat_of_session(state: SessionState, old: Option<&ImageRecord>) -> Option<Timestamp> {
    let SessionState::Live(deadline) = state else {
        return None;
    };
    match old.map(|old| &old.header) {
        Some(&HolderHeader::Session { state: known, .. }) if known >= state => None,
        _ => Some(deadline),
    }
}

/// The first deadline of all locks of a transaction, if the cut has read each, and several were
/// renewed to that one or beyond.
fn heartbeat_of(locks: &[LockName], image: &Image, reading: &Reading) -> Option<Timestamp> {
    let mut first = Timestamp::MAX;
    for &lock in locks {
        first = first.min(reading.deadline(lock)??);
    }
    let renewed = locks
        .iter()
        .filter(|&&lock| image.deadline(lock).is_some_and(|old| old < first));
    (renewed.count() > 1).then_some(first)
}
