//! The callers that wait for one key's load: its [`Round`]. The stripe's mutex orders all steps.
//!
//! A lookup that finds no value at once is a *member* of the round until it ends. One member at a
//! time has the *turn*, and only that one asks for the write lock. If all did, the later ones would
//! wait for the guard of the first.
//!
//! | a member | is in | waits for | and then |
//! |---|---|---|---|
//! | reads | `waiters` | the read lock | has the value, or misses it |
//! | has missed | `waiters` | an answer, or the turn | ends; with the turn, reads again |
//! | has the turn | `turn` | the read lock, then the write lock | has the value, or loads it |
//! | loads | `turn` | its loader | publishes a value or a failure, or passes the turn on |
//! | has an answer | `answers` | its next poll, or its read lock | ends |
//!
//! 1. A member misses while it holds the read lock. It takes the turn if that is free. So the turn
//!    is taken whenever a member has missed, and each such member is older than the running load.
//! 2. A member with the turn and a value makes readers of all that have missed. They pass the key's
//!    queue, since they have been through it.
//! 3. If the oldest member leaves with the turn, the newest gets it. That one has the most time
//!    left if all have one timeout. After any other member the oldest gets it, so that short
//!    timeouts can't starve a caller with a long one.
//! 4. The map does not keep the value of an *evicted* load. Only its loader and the members of
//!    rule 2 get it. Those that came during the load miss it, and are served by the next one.
//!
//! - *An eviction* against *the end of a load*. One step stores the value and ends the turn. If the
//!   eviction comes first, it finds the load. If that step does, the eviction finds the value.
//! - *A member leaves* against *the turn or a value for it*. If the member leaves first, it gets
//!   neither. If not, it passes the turn on, or unlocks the key.
//!
//! The only user code that runs here is the `clone` of a waker, before anything has changed.

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::task::{Poll, Waker};

use hashbrown::HashTable;

use super::entry::{Id, StoredValue};
use crate::locks::state::{Wakes, renew_waker};
use crate::locks::stripes::shrink;
use crate::sync::Arc;

/// The number of a member in its round. A newer member has a higher one.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LoadTurn(u64);

/// The error of a load, for the members that expect its type.
pub(super) type Failure = Arc<dyn Any + Send + Sync>;

/// Ends the wait of a member.
pub(super) enum LoadAnswer<V> {
    Turn,
    /// The member is a reader of the key.
    Value(StoredValue<V>),
    Failure(Failure),
}

struct LoadWaiter {
    /// The type of the failures that it accepts.
    errors: TypeId,
    has_missed: bool,
    /// `None` while it reads: then the key's queue wakes it.
    waker: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Locking,
    Loading,
    Evicted,
}

struct Turn {
    member: LoadTurn,
    phase: Phase,
}

pub(super) struct Round<V> {
    id: Id,
    members: usize,
    last: LoadTurn,
    turn: Option<Turn>,
    waiters: BTreeMap<LoadTurn, LoadWaiter>,
    answers: BTreeMap<LoadTurn, LoadAnswer<V>>,
}

impl<V> Round<V> {
    fn new(id: Id) -> Self {
        Self {
            id,
            members: 0,
            last: LoadTurn::default(),
            turn: None,
            waiters: BTreeMap::new(),
            answers: BTreeMap::new(),
        }
    }

    fn has_turn(&self, member: LoadTurn) -> bool {
        self.turn.as_ref().is_some_and(|turn| turn.member == member)
    }

    fn phase(&self) -> Option<Phase> {
        self.turn.as_ref().map(|turn| turn.phase)
    }

    pub(super) fn is_loading(&self) -> bool {
        matches!(self.phase(), Some(Phase::Loading | Phase::Evicted))
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.phase() == Some(Phase::Evicted)
    }

    /// The number of members that wait outside the key's queue.
    pub(super) fn missed(&self) -> usize {
        let waiters = self.waiters.values();
        waiters.filter(|waiter| waiter.has_missed).count()
    }

    /// Answers a member that misses the value, now or since an earlier poll. Without an answer, it
    /// will be woken by `waker`, and `replaced` gets its earlier one.
    pub(super) fn poll(
        &mut self,
        member: LoadTurn,
        waker: Option<&Waker>,
        replaced: &mut Option<Waker>,
    ) -> Poll<LoadAnswer<V>> {
        if let Some(answer) = self.answers.remove(&member) {
            return Poll::Ready(answer);
        }
        if self.turn.is_none() {
            *replaced = self.give_turn(member);
        }
        let Some(waiter) = self.waiters.get_mut(&member) else {
            debug_assert!(self.has_turn(member));
            return Poll::Ready(LoadAnswer::Turn);
        };
        renew_waker(&mut waiter.waker, waker, replaced);
        waiter.has_missed = true;
        Poll::Pending
    }

    /// Returns the waker of that waiter.
    fn give_turn(&mut self, member: LoadTurn) -> Option<Waker> {
        let phase = Phase::Locking;
        self.turn = Some(Turn { member, phase });
        self.waiters.remove(&member)?.waker
    }

    /// The member has the turn and the write lock.
    pub(super) fn begin_load(&mut self, member: LoadTurn) {
        debug_assert!(self.has_turn(member));
        let phase = Phase::Loading;
        self.turn = Some(Turn { member, phase });
    }

    /// Rule 2, for a member that reads a value. `admit` adds a reader to the key.
    pub(super) fn publish(
        &mut self,
        member: LoadTurn,
        wakes: &mut Wakes,
        mut admit: impl FnMut() -> StoredValue<V>,
    ) {
        if self.has_turn(member) {
            self.turn = None;
            self.answer(
                |waiter| waiter.has_missed,
                || LoadAnswer::Value(admit()),
                wakes,
            );
        }
    }

    /// Gives the failure of the running load to the members that accept it.
    pub(super) fn fail(&mut self, failure: &Failure, wakes: &mut Wakes) {
        let errors = (**failure).type_id();
        let answer = || LoadAnswer::Failure(Arc::clone(failure));
        self.answer(|waiter| waiter.errors == errors, answer, wakes);
    }

    fn answer(
        &mut self,
        is_selected: impl Fn(&LoadWaiter) -> bool,
        mut answer: impl FnMut() -> LoadAnswer<V>,
        wakes: &mut Wakes,
    ) {
        for (member, waiter) in self.waiters.extract_if(.., |_, waiter| is_selected(waiter)) {
            self.answers.insert(member, answer());
            wakes.extend(waiter.waker);
        }
    }

    /// Rule 3.
    fn pass_turn(&mut self, leaver: LoadTurn, wakes: &mut Wakes) {
        self.turn = None;
        let mut waiters = self.waiters.keys().copied();
        let next = match waiters.next() {
            None => return,
            Some(oldest) if oldest < leaver => oldest,
            Some(oldest) => waiters.next_back().unwrap_or(oldest),
        };
        wakes.extend(self.give_turn(next));
    }
}

/// The remains of a member, which the caller drops without the mutex.
pub(super) struct LoaderRemains<V> {
    pub(super) answer: Option<LoadAnswer<V>>,
    _waiter: Option<LoadWaiter>,
}

/// The rounds of one stripe. Few entries have one, so an entry has no field for it. `None` until
/// the first round.
pub(super) struct Loads<V>(Option<Box<HashTable<Round<V>>>>);

impl<V> Loads<V> {
    pub(super) fn new() -> Self {
        Self(None)
    }

    fn rounds(&mut self) -> &mut HashTable<Round<V>> {
        self.0.get_or_insert_default()
    }

    pub(super) fn find(&self, id: Id) -> Option<&Round<V>> {
        self.0.as_ref()?.find(id.hash, |round| round.id == id)
    }

    /// The round of a member.
    pub(super) fn get(&mut self, id: Id) -> &mut Round<V> {
        let round = self.rounds().find_mut(id.hash, |round| round.id == id);
        round.expect("a round stays while it has a member")
    }

    pub(super) fn join(&mut self, id: Id, errors: TypeId) -> LoadTurn {
        let slot = (self.rounds()).entry(id.hash, |round| round.id == id, |round| round.id.hash);
        let round = slot.or_insert_with(|| Round::new(id)).into_mut();
        round.members += 1;
        round.last.0 += 1;
        let waiter = LoadWaiter {
            errors,
            has_missed: false,
            waker: None,
        };
        round.waiters.insert(round.last, waiter);
        round.last
    }

    pub(super) fn leave(
        &mut self,
        id: Id,
        member: LoadTurn,
        wakes: &mut Wakes,
    ) -> LoaderRemains<V> {
        let Ok(mut found) = self.rounds().find_entry(id.hash, |round| round.id == id) else {
            unreachable!("a round stays while it has a member");
        };
        let round = found.get_mut();
        if round.has_turn(member) {
            round.pass_turn(member, wakes);
        }
        let left = LoaderRemains {
            answer: round.answers.remove(&member),
            _waiter: round.waiters.remove(&member),
        };
        round.members -= 1;
        if round.members == 0 {
            found.remove();
            shrink(self.rounds(), |round| round.id.hash);
        }
        left
    }

    /// Evicts each running load (rule 4).
    pub(super) fn evict(&mut self) {
        let rounds = self.0.iter_mut().flat_map(|rounds| rounds.iter_mut());
        for turn in rounds.filter_map(|round| round.turn.as_mut()) {
            if turn.phase == Phase::Loading {
                turn.phase = Phase::Evicted;
            }
        }
    }
}
