//! The records of transactions and sessions in a cut.
//!
//! A holder is read after its locks, and only for the keys that the cut has read. So its cost does
//! not grow with its other locks. It may be ahead of those readings. Then its key is noted again,
//! and the next cut has the rest.
//!
//! It is never behind them: a delta with a lock of a transaction by id also has that transaction.
//! Otherwise the next leader would have a lock that no abort finds. A waiter's transaction is noted
//! with its grant, and counts as the holder before its task is polled. Any other grant is noted
//! before its call returns, and the cut waits for that (`cut.rs`).
//!
//! | a lock | the holder has it | has given it up |
//! |---|---|---|
//! | is in the image after this cut | listed | stays as it is, until its end is read |
//! | is not | stays as it is: if it is listed, it is lost | taken off the list |
//!
//! A lock that another transaction has resumed is taken off the list too. Otherwise the next leader
//! would release it at a wound or an abort of the former one (I1).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::JournalHandler;
use super::cut::{Reading, Touched};
use super::delta::{Header, Holder, HolderChange, Listing, SessionState};
use super::image::{Image, Record, of_key};
use super::notes::Core;
use crate::checkpoint::Bounds;
use crate::engine::ticks::nanos;
use crate::queue::{LockName, Part, Phase, SessionCore, TransactionCore, fingerprint};
use crate::routing::Span;
use crate::table::Layout;
use crate::types::HolderId;

/// A holder as it is now, as far as the cut has read its keys.
struct Present {
    /// Nothing is listed or unlisted yet.
    change: HolderChange,
    locks: BTreeMap<LockName, Listing>,
    /// Those of its listed locks that it has released, with their pieces that may still be held.
    released: BTreeMap<LockName, Vec<Bounds>>,
}

impl Present {
    fn new(holder: Holder, ttl: std::time::Duration, kept_until: u64, header: Header) -> Self {
        Self {
            change: HolderChange {
                holder,
                ttl,
                kept_until,
                header,
                unlisted: vec![],
                listed: vec![],
                released: vec![],
                prolonged: None,
            },
            locks: BTreeMap::new(),
            released: BTreeMap::new(),
        }
    }
}

impl<L: Layout> JournalHandler<'_, L> {
    /// The name of a holder in images. A session without an id has the one that it would get.
    pub(super) fn identify(self, core: Core) -> (Holder, Core) {
        let (id, is_session) = match &core {
            Core::Transaction(core) => (HolderId::new(core.owner, core.state.lock().number), false),
            Core::Session(core) => (self.engine.sessions().future_id(core), true),
        };
        (Holder { id, is_session }, core)
    }

    fn find(self, Holder { id, is_session }: Holder) -> Option<Core> {
        if is_session {
            self.engine.sessions().find(id).map(Core::Session)
        } else {
            self.engine
                .transactions()
                .find_by_id(id)
                .map(Core::Transaction)
        }
    }

    /// The change that makes the image's record agree with the holder, and the listed locks that
    /// the cut has read.
    pub(super) fn compare_holder(
        self,
        span: &Span,
        (holder, mut touched): (Holder, Touched),
        image: &Image,
        reading: &Reading,
    ) -> Option<(HolderChange, Vec<LockName>)> {
        touched.keys.sort_unstable();
        touched.keys.dedup();
        let old = image.records.get(&holder);
        // A note may be from an earlier lead. A takeover has replaced an expired holder since.
        let present = match self.find(holder).or_else(|| touched.core.clone()) {
            Some(Core::Transaction(core)) => self.read_transaction(holder, &core, &touched, old),
            Some(Core::Session(core)) => {
                Some(self.read_session_state(holder, &core, &touched, span))
            }
            None => None,
        };
        let is_known = present.is_some();
        let mut present = present
            .or_else(|| old.map(|old| Present::new(holder, old.ttl, 0, old.header.clone())))?;
        let (change, no_locks) = (&mut present.change, BTreeMap::new());
        let listed = old.map_or(&no_locks, |old| &old.locks);
        let (mut read, mut has_lost) = (vec![], false);
        for &key in &touched.keys {
            let own =
                || of_key(&present.locks, key).filter(|(lock, _)| reading.is_live(**lock, image));
            for (&lock, listing) in of_key(listed, key) {
                let (is_live, is_own) = (
                    reading.is_live(lock, image),
                    present.locks.contains_key(&lock),
                );
                let stays = if holder.is_session {
                    is_live && (is_own || !is_known)
                } else if is_live {
                    is_own || own().next().is_none() && !self.has_passed_on(holder, lock)
                } else {
                    is_own && !present.released.contains_key(&lock)
                };
                if !stays {
                    change.unlisted.push(lock);
                    if let Some(rest) = present.released.remove(&lock) {
                        change.released.push((fingerprint(lock), rest));
                        let released = |&token| (fingerprint((key, token)), vec![]);
                        change.released.extend(listing.earlier.iter().map(released));
                    }
                }
                has_lost |= stays && !is_live && image.deadline(lock).is_some();
            }
            for (&lock, listing) in own() {
                if listed.get(&lock) != Some(listing) {
                    change.listed.push((lock, listing.clone()));
                }
                read.push(lock);
            }
        }
        let added = change
            .listed
            .iter()
            .filter(|(lock, _)| !listed.contains_key(lock));
        let count = listed.len() + added.count() - change.unlisted.len();
        let is_leaving = touched.released.is_some();
        change
            .released
            .extend(touched.released.into_iter().flatten());
        if count == 0 && old.is_none() && !is_leaving {
            return None;
        }
        if count > 0 {
            let soon = self.engine.time.now().saturating_add(nanos(change.ttl));
            change.kept_until = change.kept_until.max(soon);
        }
        change.prolonged = match change.header {
            Header::Session { state, .. } => heartbeat_of_session(state, old),
            Header::Transaction { .. } if count == read.len() => {
                heartbeat_of(&read, image, reading)
            }
            Header::Transaction { .. } => None,
        };
        let is_same = old.is_some_and(|old| old.header == change.header)
            && change.listed.is_empty()
            && change.unlisted.is_empty()
            && change.prolonged.is_none();
        (has_lost || is_leaving || !is_same).then_some((present.change, read))
    }

    /// Whether another transaction of the same owner lists the lock.
    fn has_passed_on(self, Holder { id, .. }: Holder, lock: LockName) -> bool {
        let other = self.engine.transactions().publisher(id.owner().0, lock);
        other.is_some_and(|other| {
            let state = other.state.lock();
            state.number != id.number() && state.lists(lock)
        })
    }

    /// `None` if it has another id by now, after a restart.
    fn read_transaction(
        self,
        holder: Holder,
        core: &TransactionCore,
        touched: &Touched,
        old: Option<&Record>,
    ) -> Option<Present> {
        let _call = core.calls.lock();
        core.list_upgrade();
        let unseen = core.unseen_grant();
        let (time, state) = (&self.engine.time, core.state.lock());
        (state.number == holder.id.number()).then_some(())?;
        let part = state.part.as_deref();
        let header = Header::Transaction {
            age: state.age,
            phase: part
                .and_then(|part| part.aborted)
                .map_or(state.phase, Phase::Aborted),
            renewed_until: time.nanos_until(state.renew_until, 0),
            undone: part.map(Part::undone).unwrap_or_default(),
        };
        let kept_until = part.map_or(0, |part| time.nanos_until(part.kept_until, 0));
        let mut present = Present::new(holder, core.ttl, kept_until, header);
        // The guard of an ended transaction releases its locks without updating this state.
        let has_locks = part.is_some() || state.phase != Phase::Ended;
        for &key in &touched.keys {
            if let Some(&token) = state.locks.get(&key).filter(|_| has_locks) {
                let listing = part.map(|part| Listing {
                    steps: part.steps.get(&key).cloned().unwrap_or_default(),
                    earlier: part.earlier_tokens((key, token)).to_vec(),
                });
                present
                    .locks
                    .insert((key, token), listing.unwrap_or_default());
            }
            for (&lock, _) in old.iter().flat_map(|old| of_key(&old.locks, key)) {
                if let Some(part) = part.filter(|part| part.has_released(lock)) {
                    let rest = part.rest_of(lock).iter().map(Bounds::of);
                    present.released.insert(lock, rest.collect());
                }
            }
        }
        if let Some((lock, asking)) = unseen.zip(part.and_then(|part| part.asking)) {
            let listing = Listing {
                steps: vec![(asking.step, asking.mode)],
                earlier: vec![],
            };
            present.locks.insert(lock, listing);
        }
        Some(present)
    }

    fn read_session_state(
        self,
        holder: Holder,
        core: &Arc<SessionCore>,
        touched: &Touched,
        span: &Span,
    ) -> Present {
        let mut book = core.book.lock();
        // Before the deadline is read: see `notes.rs`.
        if !touched.leases.is_empty() || touched.released.is_some() {
            book.journaled.insert(span.clone());
        }
        let imported = touched
            .keys
            .iter()
            .flat_map(|&key| book.moved.range((key, 0)..=(key, u64::MAX)));
        let locks = imported
            .chain(&touched.leases)
            .map(|&lock| (lock, Listing::default()))
            .collect();
        let has_id = book.number.is_some();
        drop(book);
        let time = &self.engine.time;
        let state = match core.until() {
            0 if core.was_closed() => SessionState::Closed,
            0 => SessionState::Expired,
            until => SessionState::Live(time.nanos_until(until, 0)),
        };
        let last = time
            .nanos_until(core.deadline(), 0)
            .saturating_add(nanos(core.ttl));
        let kept_until = if has_id { last } else { 0 };
        Present {
            locks,
            ..Present::new(
                holder,
                core.ttl,
                kept_until,
                Header::Session { has_id, state },
            )
        }
    }
}

/// The deadline of a session, if the image has an earlier one.
fn heartbeat_of_session(state: SessionState, old: Option<&Record>) -> Option<u64> {
    let is_known =
        |old: &Record| matches!(old.header, Header::Session { state: known, .. } if known >= state);
    match state {
        SessionState::Live(deadline) if !old.is_some_and(is_known) => Some(deadline),
        _ => None,
    }
}

/// The first deadline of all locks of a transaction, if the cut has read each, and several were
/// renewed to that one or beyond.
fn heartbeat_of(locks: &[LockName], image: &Image, reading: &Reading) -> Option<u64> {
    let deadlines: Option<Vec<u64>> = locks.iter().map(|&lock| reading.deadline(lock)?).collect();
    let first = deadlines?.into_iter().min()?;
    let was_renewed = |lock: &&LockName| image.deadline(**lock).is_some_and(|old| old < first);
    (locks.iter().filter(was_renewed).count() > 1).then_some(first)
}
