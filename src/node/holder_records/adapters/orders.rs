//! The calls of a coordinator for its whole transaction, or for its part in a span.
//!
//! | the transaction | a lock | heartbeat, prepare, rollback | commit | abort |
//! |---|---|---|---|---|
//! | has records | as its phase allows | done | ends those in the span | ends all |
//! | is wounded | `Aborted` | `Aborted` | `Aborted` | done |
//! | was committed | `Aborted` | `Ended` | the same answer | `Ended` |
//! | was aborted | `Aborted` | `Aborted` | `Aborted` | done |
//! | is unknown | begins it | `Unknown` for a heartbeat | checks the named locks | done |
//!
//! Without a span, the last row says nothing about other nodes. A node that serves no key says
//! `NotServed` instead. So does one that a wound or a loss has left with its shard (`absent.rs`).
//!
//! A lock that a crash has lost is in no record. Only a call that names it is sure to find that.
//! A grant that is not named may be one whose reply never arrived. So the shard remembers such a
//! loss only if the coordinator has named the lock (`missed.rs`).

use std::ops::Range;

use crate::engine::seam::{Answers, Commit, Op};
use crate::error::TransactionError;
use crate::node::ended_transactions::{End, Ending, Fingerprints, fingerprint};
use crate::node::holder_records::Holders;
use crate::node::holder_records::book::Shard;
use crate::node::holder_records::call::{Call, MovedLock, Scope};
use crate::node::holder_records::commit::{Drafts, Names, Validation};
use crate::node::released_locks::Released;
use crate::queue::LockName;
use crate::routing::{NotServed, Routing, ShardState, Span};
use crate::sync::Arc;
use crate::transaction::handler::{lost, moved};
use crate::types::{Epoch, FencingToken, Tick};

/// The error for a shard that has left, whatever its epoch was.
pub(in crate::node) const CLOSED: TransactionError = TransactionError::NotServed {
    state: ShardState::Closed,
    epoch: 0,
};

/// The locks on which a coordinator counts.
#[derive(Clone, Copy)]
pub(in crate::node) struct Named<'n> {
    pub(in crate::node) locks: &'n [LockName],
    /// The caller is a program: no coordinating node, and no node that forwards.
    pub(in crate::node) is_by_id: bool,
    /// Finds the lock with that index.
    pub(in crate::node) locate: &'n dyn Fn(usize) -> Location,
}

/// The place of a lock that a coordinator has named.
pub(in crate::node) struct Location {
    /// `None` if it is not known.
    pub(in crate::node) position: Option<Vec<u8>>,
    /// This node would have the lock.
    pub(in crate::node) is_here: bool,
}

/// The result of a call, as far as this node knows it.
#[derive(Debug, Default)]
pub(in crate::node) struct Outcome {
    /// The first tick at which one of the locks here may end, if the call says that.
    pub(in crate::node) until: Option<Tick>,
    /// For the locks that have left.
    pub(in crate::node) answers: Option<Arc<Answers>>,
    /// Set if some of these are not in the `shards`.
    pub(in crate::node) why_not_durable: Option<Box<TransactionError>>,
    /// The shards with a journal whose changes the call relies on.
    pub(in crate::node) shards: Vec<Arc<Shard>>,
    /// The wait for these.
    pub(in crate::node) commit: Option<Arc<Commit>>,
}

type Answer = Result<Outcome, TransactionError>;

impl Validation {
    fn of(named: Named<'_>) -> Self {
        Self {
            has_names: named.is_by_id && !named.locks.is_empty(),
            ..Self::default()
        }
    }
}

impl Call<'_> {
    /// For a call that has found no record: the shards that remember it, one for each journal.
    /// Fails if another node may have a record.
    fn shards_for_unknown(&self, scope: Scope<'_>) -> Result<Vec<Arc<Shard>>, NotServed> {
        if scope.span.is_some() {
            return Ok(scope.shards.to_vec());
        }
        let whole = self.holders.routing.whole();
        let mut shards = self.holders.serving(self.engine, &whole)?;
        let mut seen = foldhash::HashSet::default();
        shards.retain(|shard| seen.insert(shard.journal_id()));
        Ok(shards)
    }

    /// Forwards the call. The caller of one for a span sends another for each of the other spans.
    /// Within its span, it has to ask only for a shard that is exported meanwhile, and for the
    /// pieces of a range, which may be lost.
    fn forward_in(&mut self, scope: Scope<'_>, op: Op) -> Option<Arc<Answers>> {
        debug_assert!(
            scope.span.is_some() || scope.shards.is_empty(),
            "only a span names shards"
        );
        if let Some(span) = scope.span {
            let finds_losses = !matches!(op, Op::Abort(_) | Op::Rollback(..));
            (self.moved)
                .retain(|moved| span.has(&moved.route.0) && (moved.is_leaving || finds_losses));
        }
        let beyond = self
            .moved
            .iter()
            .find(|moved| moved.is_leaving || scope.span.is_none());
        if let Some(moved) = beyond {
            let (key, token) = moved.lock;
            self.why_not_durable = Some(match scope.span {
                // The span is served. The range has a further piece, which is on its way.
                Some(_) => TransactionError::Moving {
                    key,
                    token: FencingToken::granted(token),
                },
                None => CLOSED,
            });
        }
        self.forward(op)
    }

    /// Fails if the coordinator names a lock that is not among those `found`, and that no other
    /// node is asked for.
    #[inline(never)]
    fn check_named(
        &mut self,
        scope: Scope<'_>,
        named: Named<'_>,
        found: &mut Names,
        op: Op,
    ) -> Result<(), TransactionError> {
        debug_assert!(
            matches!(op, Op::Prepare | Op::Commit),
            "no other call names locks"
        );
        if self.moved.is_empty() && named.locks == &found[..] {
            return Ok(());
        }
        found.sort_unstable();
        self.check_named_slow(scope, named, found, op)
    }

    fn check_named_slow(
        &mut self,
        scope: Scope<'_>,
        named: Named<'_>,
        found: &[LockName],
        op: Op,
    ) -> Result<(), TransactionError> {
        debug_assert!(found.is_sorted(), "the search needs them in order");
        let forwards = !self.moved.is_empty() && self.engine.forwarding().is_on();
        if !self.moved.is_empty() && !named.locks.is_empty() && !forwards {
            // Without a transport, the coordinator asks the next nodes for the others.
            let keys: foldhash::HashSet<_> = named.locks.iter().map(|lock| lock.0).collect();
            self.moved.retain(|moved| {
                keys.contains(&moved.lock.0) || self.holders.shard_at(&moved.route.0).is_some()
            });
        }
        self.moved.sort_by_key(|moved| moved.lock);
        let has_had_locks = !self.holder.shards.is_empty() || !self.ends.is_empty();
        let mut released_keys = None;
        let mut released_ranges = None;
        let departed = self.released_in_departed_shards(scope);
        let mut elsewhere = None;
        let known = self.moved.len();
        for (at, &lock @ (key, token)) in named.locks.iter().enumerate() {
            if found.binary_search(&lock).is_ok() {
                continue;
            }
            let listed = &self.moved[..known];
            let first = listed.partition_point(|own| own.lock.0 < key);
            let routes = listed[first..].iter().take_while(|own| own.lock.0 == key);
            let routes: Vec<_> = routes
                .map(|own| MovedLock::exactly(lock, own.route.clone()))
                .collect();
            let later = found.partition_point(|own| *own < lock);
            let is_upgraded = found.get(later).is_some_and(|own| own.0 == key);
            let is_range = self.holders.routing == Routing::Ranges && key.space_of_lock().is_some();
            let released = if is_range {
                &mut released_ranges
            } else {
                &mut released_keys
            };
            let released = released.get_or_insert_with(|| self.released(scope, op, is_range));
            let rest = released.rest_of(fingerprint(lock));
            if rest.is_some_and(|rest| self.has_lost_piece(lock, rest, scope.span))
                && self.still_serves(scope, None)
            {
                return Err(self.missing(lock));
            }
            if op == Op::Commit && scope.span.is_none() {
                self.note_rest_moved(lock, rest.unwrap_or_default());
            }
            let is_released = rest.is_some();
            let is_lost = self
                .ends
                .iter()
                .any(|end| end.lost().is_some_and(|own| own.0 == key));
            // The piece here has another token. No other piece can answer for it (I1).
            let has_earlier = found[..later].last().is_some_and(|own| own.0 == key);
            let is_replaced = is_range && !is_released && (is_upgraded || has_earlier);
            if !routes.is_empty() && !is_replaced {
                self.moved.extend(routes);
            } else if is_lost || !is_released || op != Op::Commit && !is_upgraded {
                let Location { position, is_here } = (named.locate)(at);
                let is_outside = match (scope.span, &position) {
                    (Some(span), Some(position)) => !span.has(position),
                    // Its shard may have come back without that commit.
                    (None, None) => !is_lost && departed.contains(&fingerprint(lock)),
                    _ => false,
                };
                let has_piece = key.space_of_lock().is_some()
                    && scope.span.is_some_and(|span| self.may_overlap(lock, span));
                let is_missed = has_piece || is_here && !is_outside;
                match position {
                    _ if is_missed && self.still_serves(scope, position.as_deref()) => {
                        return Err(self.missing(lock));
                    }
                    Some(position)
                        if scope.span.is_none()
                            && has_had_locks
                            && self.has_exported(&position) =>
                    {
                        self.moved.push(MovedLock::exactly(lock, (position, None)));
                    }
                    _ => _ = elsewhere.get_or_insert(moved(key, token)),
                }
            }
        }
        elsewhere.map_or(Ok(()), Err)
    }

    /// The fingerprints of the locks whose commit has left this node with its shard. A range has no
    /// position after its release, so only these tell it from one that a crash has lost here.
    fn released_in_departed_shards(&self, scope: Scope<'_>) -> foldhash::HashSet<u64> {
        let mut released = foldhash::HashSet::<u64>::default();
        for end in self.ends.iter().filter(|end| end.is_shardless) {
            released.extend(&end.released);
        }
        // No other node can answer for the keys of this call.
        if !released.is_empty() && self.shards_for_unknown(scope).is_ok() {
            released.clear();
        }
        released
    }

    /// False if a shard of the scope, or the one at that position, is exported. That may have
    /// happened during this call, which has then read only a part of its record.
    fn still_serves(&self, scope: Scope<'_>, position: Option<&[u8]>) -> bool {
        let own = position.filter(|_| scope.span.is_none());
        let own = own.and_then(|position| self.holders.shard_at(position));
        Holders::check_stayed(self.engine, scope.shards).is_ok()
            && Holders::check_stayed(self.engine, own.as_slice()).is_ok()
    }

    /// Whether a range that the coordinator names may have a piece in the span.
    fn may_overlap(&self, range: LockName, span: &Span) -> bool {
        let extent = self.engine.forwarding().span_of(range);
        extent.is_none_or(|extent| extent.overlaps(span) || span.has(extent.start()))
    }

    /// Whether the node forwards, and the shard at that position has left it.
    fn has_exported(&self, position: &[u8]) -> bool {
        if !self.engine.forwarding().is_on() {
            return false;
        }
        let map = self.engine.node().routes.map();
        map.find(position)
            .is_some_and(|shard| shard.exported_for > Epoch::NONE)
    }

    /// Those of its ends that are `wanted`, and that a shard in the scope lists. If there are any
    /// that are wanted, this takes time in the number of the span's ends.
    #[inline(never)]
    fn ends_in(&self, scope: Scope<'_>, is_wanted: &dyn Fn(&End) -> bool) -> Vec<Arc<End>> {
        let mut ends: Vec<_> = self
            .ends
            .iter()
            .filter(|end| is_wanted(end))
            .cloned()
            .collect();
        if scope.span.is_none() || ends.is_empty() {
            return ends;
        }
        ends.clear();
        for shard in scope.shards {
            shard.visit(|_, book| {
                let listed = book.ends.iter().map(|(_, end)| end);
                ends.extend(
                    listed
                        .filter(|end| end.id == self.id && is_wanted(end))
                        .cloned(),
                );
            });
        }
        ends
    }

    /// The locks that were given up in force. Of a range, a commit in one shard says nothing about
    /// the pieces in another.
    fn released(&mut self, scope: Scope<'_>, op: Op, has_ranges: bool) -> Released {
        let of_ends = if has_ranges { scope } else { Scope::default() };
        let ends = self.ends_in(of_ends, &|end| op == Op::Commit && !end.is_shardless);
        let mut released = Released::default();
        for end in &ends {
            end.add_to(&mut released);
        }
        self.each_record(scope.span, |call, _, book| {
            if book.is_serving() {
                for (lock, rest) in book.records[&call.id].released() {
                    released.add(lock, rest);
                }
            }
        });
        released
    }

    /// Whether a shard in the scope has a commit that found no loss in its record.
    fn has_committed_in(&self, scope: Scope<'_>) -> bool {
        let commits = self.ends_in(scope, &|end| {
            matches!(end.ending, Ending::Committed | Ending::CommittedInPart(_))
                && !end.is_shardless
        });
        !commits.is_empty()
    }

    pub(in crate::node::holder_records) fn commit(
        &mut self,
        scope: Scope<'_>,
        named: Named<'_>,
    ) -> Answer {
        // The abort of other shards does not change the answer to a retry.
        if let Err(aborted) = self.check_not_aborted()
            && (scope.span.is_none() || !self.has_committed_in(scope))
        {
            return Err(aborted);
        }
        let kept = self.set_prepared();
        if let Err(aborted @ TransactionError::Aborted { .. }) = kept {
            return Err(aborted);
        }
        self.adopt_named(named);
        let has_rests =
            (self.ends.iter()).any(|end| matches!(end.ending, Ending::CommittedInPart(_)));
        if has_rests || self.holder.has_ranges {
            self.find_remainders(scope);
        }
        let mut validation = Validation::of(named);
        let mut drafts = Drafts::new();
        self.each_record(scope.span, |call, shard, book| {
            call.refuse_waiting(book, &|_| true);
            if book.is_serving() {
                call.note_all_other_pieces(shard, book);
                call.validate_for_commit(
                    shard,
                    &book.records[&call.id],
                    &mut validation,
                    &mut drafts,
                );
            } else {
                call.note_all_moved(shard, &book.records[&call.id], Op::Commit);
            }
        });
        let checked = self.check_named(scope, named, &mut validation.locks, Op::Commit);
        // These two errors change nothing, so that the call can be retried.
        if let Err(elsewhere @ TransactionError::Moved { .. }) = checked {
            return Err(elsewhere);
        }
        match validation.error {
            None => {}
            Some(error @ TransactionError::AuthorityLost) => return Err(error),
            Some(error) => validation.error = Some(self.blame_upgrades(error, &mut drafts)),
        }
        let losses = self.ends_in(scope, &|end| end.lost().is_some());
        let earlier = losses.iter().filter_map(|end| end.lost()).min();
        let is_new = !self.ends.iter().any(|end| !end.is_shardless);
        let is_whole = scope.span.is_none() && self.moved.is_empty();
        self.end_committed(&mut drafts, &validation.locks, is_whole);
        let mut shards = vec![];
        for draft in &mut drafts {
            if draft.shards[0].journal.is_some() {
                shards.extend(draft.shards.drain(..));
            }
        }
        if let (Err(error), None) = (checked, earlier)
            && let Some((lock, shards)) = self.missed(scope, named, error)
        {
            self.end_missed(lock, &shards);
        }
        if !is_new && !validation.has_record && checked.is_ok() && scope.span.is_some() {
            self.prolong_ends(scope, named.locks);
        }
        self.ends = self.holders.ended.of(self.id);
        let answers = self.forward_in(scope, Op::Commit);
        if !validation.has_record || scope.span.is_some() || !is_new {
            self.commit_unknown(scope, &mut shards);
        }
        if let Some(error) = validation.error {
            return Err(error);
        }
        if let Some((key, token)) = earlier {
            return Err(lost(key, token));
        }
        kept.and(checked)?;
        Ok(Outcome {
            answers,
            shards,
            ..Outcome::default()
        })
    }

    /// Lets the shards of a commit remember it, where it has found no record. `shards` has those
    /// with a journal where it has.
    fn commit_unknown(&mut self, scope: Scope<'_>, shards: &mut Vec<Arc<Shard>>) {
        let until = self.generation_of_end();
        let found = self.shards_for_unknown(scope);
        // A retry adds nothing, unless it names a span.
        let is_new = scope.span.is_some() || !self.ends.iter().any(|end| !end.is_shardless);
        if is_new && let Ok(found) = &found {
            for listed in found {
                listed.visit(|_, book| {
                    let has_end = book.ends.last(until).is_some_and(|end| end.id == self.id);
                    if book.is_serving() && !has_end {
                        book.list_end(&self.holders.ended, until, self.id, Ending::Committed);
                    }
                });
            }
        }
        if found.is_err() && self.ends.is_empty() {
            let end = End::new(self.id, Ending::Committed, Fingerprints::new());
            self.holders.ended.add_shardless(&end, until);
        }
        self.ends = self.holders.ended.of(self.id);
        *shards = self.logged_shards(scope);
    }

    /// All shards with a journal in which an earlier call may have left an end.
    fn logged_shards(&self, scope: Scope<'_>) -> Vec<Arc<Shard>> {
        let mut shards = match scope.span {
            _ if self.engine.journals().is_none() => vec![],
            Some(_) => scope.shards.to_vec(),
            None => self.holders.shards_in(&self.holders.routing.whole()),
        };
        shards.retain(|shard| shard.journal.is_some());
        shards
    }

    /// Rolls these steps back, and returns the served shards with a record. Each of them has to
    /// refuse the late requests, since the call does not say where those were sent.
    pub(in crate::node::holder_records) fn undo(&mut self, steps: &Range<u64>) -> Vec<Arc<Shard>> {
        let mut shards = vec![];
        self.roll_back_records(steps, &mut |call, shard, book| {
            book.note_changed(call.id);
            shards.push(Arc::clone(shard));
        });
        shards
    }
}
