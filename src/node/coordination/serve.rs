//! Carries out a coordinator's request for the items whose shards are here.
//!
//! 1. It makes the calls by id.
//! 2. In a shard with a journal, it waits for a flush. That makes the result durable, and proves
//!    that this node still led the shard. A deposed leader says `Later` instead.
//!
//! Step 2 is left out for a probe, and for the grant of a transaction, which `prepare` confirms.

use std::time::Duration;

use super::Server;
use super::pieces::Pieces;
use crate::collections::SortedMap;
use crate::engine::Engine;
use crate::engine::seam::coordination::{Conditions, Detail, TokenOp};
use crate::engine::seam::{self, Failure, Member};
use crate::error::{AcquireError, TransactionError};
use crate::manager::Flush;
use crate::node::call::{self, Call};
use crate::node::confirmation::Confirmation;
use crate::node::coordinator::protocol::{
    Ask, Done, Found, Item, MOST_BYTES, MOST_ITEMS, Op, Reply, Request, Verdict, WaitId,
};
use crate::node::holders::{Address, Asked, Named, Outcome, Shard, Target};
use crate::node::lock::PartLock;
use crate::queue::Steps;
use crate::routing::{ShardState, Span};
use crate::sync::Arc;
use crate::table::BY_TOKEN;
use crate::transaction::InSpace;
use crate::types::{Epoch, FencingToken, HolderId, Key, Timestamp, Token};

/// A call for one part also visits the holder's other shards. So more parts get one call.
const FEW_PARTS: usize = 16;

/// The verdicts on one request.
struct Serving<'r> {
    server: &'r Arc<Server>,
    engine: &'r Engine,
    request: &'r Request,
    arrived: Timestamp,
    /// A range has an item in several shards. Each of them has to answer for its own piece.
    has_pieces: bool,
}

/// The items of a request that begin in one shard, by their indexes.
struct Group {
    shard: Arc<Shard>,
    indexes: Vec<usize>,
}

/// The items of one holder in some adjacent shards. One call by id is for all of them.
struct Part {
    span: Span,
    indexes: Vec<usize>,
}

impl Server {
    pub(super) async fn carry_out(self: &Arc<Self>, engine: &Engine, request: &Request) -> Reply {
        let arrived = engine.time.precise_now();
        let pieces = Pieces::of(&self.holders, request);
        let serving = Serving {
            server: self,
            engine,
            request: pieces.as_ref().map_or(request, |pieces| &pieces.request),
            arrived,
            has_pieces: pieces.is_some(),
        };
        let mut verdicts = serving.verdicts().await;
        if let Some(pieces) = pieces {
            verdicts = pieces.join(verdicts, request.items.len());
        }
        let is_misrouted = verdicts
            .iter()
            .any(|verdict| matches!(verdict, Verdict::Elsewhere));
        let first = request
            .items
            .first()
            .filter(|_| request.expected != Some(engine.origin) || is_misrouted);
        let serves = first
            .map(|item| self.spans_from(item.target.span.start()))
            .unwrap_or_default();
        // Also unasked: the sender may count on a leader that is down.
        let leaders = request.items.first().map(|item| {
            let wanted = if first.is_some() {
                &self.routing.whole()
            } else {
                &item.target.span
            };
            fitting(
                self.logs.leaders_in(wanted),
                item.target.span.start(),
                |entry| &entry.0,
            )
        });
        Reply {
            id: request.id,
            leaders: leaders.unwrap_or_default(),
            node: engine.origin,
            serves,
            verdicts,
        }
    }

    /// This node's spans, from that position on.
    fn spans_from(&self, position: &[u8]) -> Vec<Span> {
        let mut spans: Vec<Span> = vec![];
        for shard in self.holders.shards_in(&self.routing.whole()) {
            let joined = spans.last().and_then(|last| last.join(&shard.span));
            spans.truncate(spans.len() - usize::from(joined.is_some()));
            spans.push(joined.unwrap_or_else(|| shard.span.clone()));
        }
        fitting(spans, position, |span| span)
    }
}

/// As many entries as fit into a reply, from that position on and then around.
fn fitting<T>(mut entries: Vec<T>, position: &[u8], span_of: fn(&T) -> &Span) -> Vec<T> {
    let behind = entries.partition_point(|entry| span_of(entry).start() <= position);
    entries.rotate_left(behind.saturating_sub(1));
    let mut bytes = 0;
    let fits = |entry: &T| {
        bytes += span_of(entry).start().len() + span_of(entry).end().len();
        bytes <= MOST_BYTES
    };
    entries
        .into_iter()
        .take(MOST_ITEMS)
        .take_while(fits)
        .collect()
}

fn done(result: Result<Found, AcquireError>) -> Verdict {
    Verdict::Done(Done {
        result,
        lasts: Duration::ZERO,
        is_durable: false,
        next: None,
    })
}

fn lapsed(item: &Item) -> Verdict {
    let token = FencingToken::new(item.token.0).unwrap_or(FencingToken::MIN);
    done(Err(AcquireError::Lapsed { token }))
}

impl Serving<'_> {
    async fn verdicts(&self) -> Vec<Verdict> {
        let items = &self.request.items;
        let groups = self.groups();
        let mut verdicts = vec![Verdict::Elsewhere; items.len()];
        // First, since a commit drops the records.
        let lost = self.lost_steps(&groups);
        let mut calls = vec![];
        let parts = self.parts(&groups);
        if let Some((outcome, whole)) = self.order_at_once(&groups, &parts) {
            calls.push((self.confirmation(Ok(outcome)), whole));
        } else {
            for part in parts {
                calls.push((self.confirmation(self.order(&part, None)), part));
            }
        }
        for group in &groups {
            for &at in &group.indexes {
                verdicts[at] = match &self.request.op {
                    Op::Lock(ask) => self.lock(&items[at], ask, &group.shard).await,
                    Op::Confirm(ttl) => self.confirm(&items[at], *ttl),
                    Op::Probe(waits) => self.probe(&items[at], waits),
                    Op::ByToken(op) => self.by_token(&items[at], *op, &group.shard),
                    Op::Prepare | Op::Commit | Op::Abort | Op::Rollback(_) => Verdict::Later,
                };
            }
        }
        // Before any wait, so that one entry of each journal answers all.
        let flush = |group: &Group| {
            let is_final = group.indexes.iter().any(|&at| self.is_final(&verdicts[at]));
            (is_final && group.shard.logged().is_some())
                .then(|| Flush::new(self.engine, group.shard.span.clone()))
        };
        let waits: Vec<_> = groups.iter().map(flush).collect();
        for (call, part) in calls {
            self.judge(&part, call.await, &mut verdicts);
        }
        for at in lost {
            if let Verdict::Done(Done { result: Ok(_), .. }) = verdicts[at] {
                verdicts[at] = lapsed(&items[at]);
            }
        }
        for (group, flush) in groups.iter().zip(waits) {
            let flushed = match flush {
                // The flush has to be one of the lead that has got the call.
                Some(flush) => Some(flush.await.is_ok() && !group.shard.has_left()),
                None => None,
            };
            self.conclude(group, flushed, &mut verdicts);
        }
        verdicts
    }

    /// In the order of their spans.
    fn groups(&self) -> Vec<Group> {
        let mut groups: Vec<Group> = vec![];
        for (at, item) in self.request.items.iter().enumerate() {
            let position = item.target.span.start();
            let shard = self
                .server
                .holders
                .shard_at(position)
                .filter(|shard| !self.is_deposed(shard, item));
            match (shard, groups.last_mut()) {
                (Some(shard), Some(last)) if Arc::ptr_eq(&last.shard, &shard) => {
                    last.indexes.push(at);
                }
                (Some(shard), _) => groups.push(Group {
                    shard,
                    indexes: vec![at],
                }),
                (None, _) => {}
            }
        }
        groups
    }

    /// The items that count on a step which their shard has lost.
    fn lost_steps(&self, groups: &[Group]) -> Vec<usize> {
        let mut lost = vec![];
        if !matches!(self.request.op, Op::Confirm(_) | Op::Prepare | Op::Commit) {
            return lost;
        }
        for Group { shard, indexes } in groups.iter().filter(|group| group.shard.logged().is_some())
        {
            lost.extend(indexes.iter().filter(|&&at| {
                let item = &self.request.items[at];
                item.needs_step && shard.lacks_step(item.id, item.target.key, item.step)
            }));
        }
        lost
    }

    /// Whether the item has a token of a later epoch, which another leader has granted.
    fn is_deposed(&self, shard: &Shard, item: &Item) -> bool {
        let routes = self.engine.node().routes;
        self.logged_epoch(shard)
            .is_some_and(|epoch| item.token > routes.last_token(epoch))
    }

    /// The epoch of a shard that has a journal.
    fn logged_epoch(&self, shard: &Shard) -> Option<Epoch> {
        shard.logged()?;
        Some(self.engine.node().routes.map().epoch_of(&shard.span))
    }

    /// None unless the operation is for a holder as a whole.
    fn parts(&self, groups: &[Group]) -> Vec<Part> {
        let (mut parts, mut last_of) = (Vec::<Part>::new(), SortedMap::<HolderId, usize>::new());
        if !matches!(
            self.request.op,
            Op::Prepare | Op::Commit | Op::Abort | Op::Rollback(_)
        ) {
            return parts;
        }
        for Group { shard, indexes } in groups.iter().filter(|group| group.shard.is_serving()) {
            for &at in indexes {
                let id = self.request.items[at].id;
                let last = last_of.get(&id).map(|&last| &mut parts[last]);
                let widened = |part: &Part| {
                    part.span
                        .contains(&shard.span)
                        .then(|| part.span.clone())
                        .or_else(|| part.span.join(&shard.span).filter(|_| !self.has_pieces))
                };
                if let Some(part) = last
                    && let Some(span) = widened(part)
                {
                    part.span = span;
                    part.indexes.push(at);
                } else {
                    last_of.insert(id, parts.len());
                    parts.push(Part {
                        span: shard.span.clone(),
                        indexes: vec![at],
                    });
                }
            }
        }
        parts
    }

    /// Whether a verdict needs step 2.
    fn is_final(&self, verdict: &Verdict) -> bool {
        match (&self.request.op, verdict) {
            (Op::Lock(ask), Verdict::Done(done)) => ask.lease.is_some() || done.result.is_err(),
            (Op::Lock(_) | Op::Probe(_), _) => false,
            _ => true,
        }
    }

    /// Completes the verdicts of a shard with the result of its flush.
    fn conclude(&self, group: &Group, flushed: Option<bool>, verdicts: &mut [Verdict]) {
        let end = group.shard.span.end();
        for &at in &group.indexes {
            match &mut verdicts[at] {
                verdict if flushed == Some(false) => *verdict = Verdict::Later,
                Verdict::Done(done) => {
                    done.is_durable = flushed.is_some();
                    let span = &self.request.items[at].target.span;
                    let ends = done.next.as_deref().into_iter().chain([end]);
                    let next = ends.filter(|end| !end.is_empty() && span.has(end)).min();
                    done.next = next
                        .filter(|_| !matches!(self.request.op, Op::Lock(_)))
                        .map(<[u8]>::to_vec);
                }
                Verdict::Elsewhere | Verdict::Later => {}
            }
        }
    }

    fn address<'a>(&'a self, item: &Item, span: Option<&'a Span>) -> Address<'a> {
        Address {
            engine: self.engine,
            holders: &self.server.holders,
            id: item.id,
            ttl: item.ttl,
            span,
        }
    }

    fn safe_until(&self, found: Found, until: Timestamp) -> Verdict {
        let lasts = until.saturating_duration_since(self.arrived);
        Verdict::Done(Done {
            result: Ok(found),
            lasts,
            is_durable: false,
            next: None,
        })
    }

    fn asked(&self, item: &Item, ask: &Ask) -> Asked {
        let mut key = item.target.key;
        let target = match &item.target.detail {
            Detail::Name(name) if self.engine.shards().wants_name_of(key) => {
                Target::Named(name[..].into())
            }
            Detail::Name(_) | Detail::None => Target::Nameless,
            Detail::InSpace(bounds) => {
                let place;
                (key, place) = InSpace::of(self.engine, bounds);
                Target::InSpace(place)
            }
        };

        Asked {
            key,
            target,
            mode: item.mode,
            step: item.step,
            age: ask.age,
            max_hold: None,
            upgrades: FencingToken::new(item.token.0).ok(),
            succeeds: None,
        }
    }

    async fn lock(&self, item: &Item, ask: &Ask, shard: &Shard) -> Verdict {
        let address = self.address(item, None);
        let asked = self.asked(item, ask);
        let conditions = ask
            .lease
            .filter(|own| *own != Conditions::default() && item.token == Token::NONE);
        let key = asked.key;
        let lock = PartLock::new(address, asked);
        if ask.waits {
            address.leave_renewal_to_coordinator();
        }
        let granted = match (conditions, ask.waits) {
            (Some(conditions), may_wait) => lock.ask_with(conditions, may_wait).await,
            (None, true) => lock.await,
            (None, false) => lock.try_now(),
        };
        match granted {
            Ok(token) => self.granted(address.key_of(key, token.to_token()), token),
            Err(AcquireError::AcrossShards) if !shard.span.contains(&item.target.span) => {
                done(Ok(Found::Border(shard.span.end().to_vec())))
            }
            Err(error) => refused(error),
        }
    }

    fn granted(&self, key: Key, token: FencingToken) -> Verdict {
        match self
            .engine
            .transactions()
            .in_part()
            .owned_until(key, token.to_token())
        {
            Ok(tick) => self.safe_until(
                Found::Granted(key, token.to_token()),
                self.engine.time.start_of(tick),
            ),
            // The repeat finds out why.
            Err(_) => Verdict::Later,
        }
    }

    fn confirm(&self, item: &Item, ttl: Option<Duration>) -> Verdict {
        let member = Member::Transaction {
            id: item.id,
            ttl: self.engine.time.nearest_ttl(item.ttl),
            age: None,
        };
        self.call(item, ttl.map_or(seam::Op::Check, seam::Op::Renew), member)
    }

    /// Makes the call that a guard forwards for a lock that has left its node.
    fn call(&self, item: &Item, op: seam::Op, member: Member) -> Verdict {
        let call = Call {
            origin: self.request.id.origin,
            number: item.id.number(),
            lock: (item.target.key, item.token.max(Token(1))),
            position: item.target.span.start().to_vec(),
            op,
            member,
            steps: Steps::new(),
        };
        match self.engine.outbox().receive(&call) {
            call::Verdict::Later => Verdict::Later,
            call::Verdict::Done {
                left: Err(Failure::Aborted(by)),
                ..
            } => done(Err(AcquireError::Aborted { by })),
            call::Verdict::Done { left: Err(_), .. } => lapsed(item),
            call::Verdict::Done {
                left: Ok(left),
                next,
                ..
            } => Verdict::Done(Done {
                result: Ok(Found::Nothing),
                lasts: left.to_duration(),
                is_durable: false,
                next,
            }),
        }
    }

    fn by_token(&self, item: &Item, op: TokenOp, shard: &Shard) -> Verdict {
        let engine = self.engine;
        let present = engine.leases().counted_token(item.target.key, item.token);
        let item = &Item {
            token: present.unwrap_or(item.token),
            ..item.clone()
        };
        let seen = engine
            .leases()
            .find(&engine.name(item.target.key, item.token), engine.time.now());
        let op = match op {
            TokenOp::Validate => seam::Op::Check,
            TokenOp::Renew => seam::Op::Renew(item.ttl),
            TokenOp::Release(named) => match (named, self.logged_epoch(shard)) {
                (None, Some(epoch)) => return done(Ok(Found::Epoch(epoch))),
                // An earlier leader may have carried it out.
                (Some(_), epoch) if named != epoch => return done(Err(AcquireError::Unanswered)),
                _ => seam::Op::Release { unclean: false },
            },
        };
        let mut verdict = self.call(item, op, Member::Guard(BY_TOKEN));
        if let (
            Verdict::Done(Done {
                result: Ok(found), ..
            }),
            Some(seen),
        ) = (&mut verdict, seen)
        {
            *found = Found::Lease(seen.contents.owner, seen.mode);
        }
        verdict
    }

    fn probe(&self, item: &Item, waits: &[WaitId]) -> Verdict {
        let core = self.address(item, None).publish();
        self.server.probes.lock().note(item.id, waits, self.arrived);
        self.server.sweep_later(self.engine);
        let Some(waiter) = core
            .filter(|_| item.token == Token::NONE)
            .and_then(|core| core.waiter())
        else {
            return done(Ok(Found::Nothing));
        };
        let mut blockers = self.engine.waits().transactions_before(waiter);
        blockers.retain(|&id| id != item.id);
        done(Ok(Found::Waits(
            self.server.probes.lock().waits_of(&blockers, waits.first()),
        )))
    }

    fn confirmation(
        &self,
        outcome: Result<Outcome, TransactionError>,
    ) -> impl Future<Output = Result<Option<Timestamp>, TransactionError>> + use<> {
        Confirmation::new(
            self.engine,
            outcome,
            !matches!(self.request.op, Op::Prepare),
        )
        .safe_until()
    }

    /// Makes one call for many parts of one holder. It counts only if it succeeds on this node: an
    /// error may be that of a shard in between, for which no flush vouches.
    fn order_at_once(&self, groups: &[Group], parts: &[Part]) -> Option<(Outcome, Part)> {
        let id = |part: &Part| self.request.items[part.indexes[0]].id;
        let follows =
            |one: &Part, next: &Part| id(one) == id(next) && one.span.start() < next.span.start();
        (parts.len() > FEW_PARTS && !self.has_pieces && parts.is_sorted_by(follows))
            .then_some(())?;
        let first = &parts.first()?.span;
        let last = &parts.last()?.span;
        let whole = Part {
            span: first.like(first.start(), last.end()),
            indexes: parts
                .iter()
                .flat_map(|part| part.indexes.iter().copied())
                .collect(),
        };
        let shards: Vec<_> = groups
            .iter()
            .map(|group| Arc::clone(&group.shard))
            .collect();
        let outcome = self.order(&whole, Some(&shards)).ok()?;
        outcome.answers.is_none().then_some((outcome, whole))
    }

    /// Prepares, ends or rolls back a part. If its `shards` are given, its span may have gaps.
    fn order(
        &self,
        part: &Part,
        shards: Option<&[Arc<Shard>]>,
    ) -> Result<Outcome, TransactionError> {
        let items = &self.request.items;
        let address = self.address(&items[part.indexes[0]], Some(&part.span));
        let held: Vec<_> = part
            .indexes
            .iter()
            .map(|&at| &items[at])
            .filter(|item| item.token != Token::NONE)
            .collect();
        let locks: Vec<_> = held
            .iter()
            .map(|item| (item.target.key, item.token))
            .collect();
        let named = Named {
            locks: &locks,
            locate: &|at| (Some(held[at].target.span.start().to_vec()), true),
        };
        if let Some(shards) = shards {
            return address.order_in(shards, &self.request.op, named);
        }
        let abort = || match address.abort() {
            Err(TransactionError::Ended) => Ok(Outcome::default()),
            aborted => aborted,
        };
        match &self.request.op {
            Op::Prepare => address.prepare(named),
            Op::Commit => match address.commit(named) {
                // Locks may have arrived since the wound.
                wounded @ Err(TransactionError::Aborted { .. }) => abort().and(wounded),
                committed => committed,
            },
            Op::Rollback(steps) => match address.rollback(steps) {
                // The holder's end has overtaken it, and was for other shards.
                Err(TransactionError::Ended) => address.commit(Named {
                    locks: &[],
                    ..named
                }),
                Err(TransactionError::Aborted { by: None }) => abort(),
                undone => undone,
            },
            _ => abort(),
        }
    }

    /// Gives the items of a part their verdicts.
    fn judge(
        &self,
        part: &Part,
        result: Result<Option<Timestamp>, TransactionError>,
        verdicts: &mut [Verdict],
    ) {
        let items = &self.request.items;
        let is_lost = |at: usize| matches!(result, Err(TransactionError::Lost { key, .. }) if key == items[at].target.key);
        // In any part: shards share the end that names it, and other keys may have its token.
        let has_lost_item = result.is_err() && (0..items.len()).any(is_lost);
        for &at in &part.indexes {
            verdicts[at] = match result {
                Ok(until) => self.safe_until(Found::Nothing, until.unwrap_or(self.arrived)),
                Err(TransactionError::Lost { .. }) if is_lost(at) => lapsed(&items[at]),
                Err(TransactionError::Lost { token, .. })
                    if !has_lost_item && matches!(self.request.op, Op::Commit) =>
                {
                    done(Err(AcquireError::Lapsed { token }))
                }
                // The call has stopped at the loss of another lock.
                Err(TransactionError::Lost { .. }) => done(Err(AcquireError::Unanswered)),
                Err(ended @ (TransactionError::Aborted { .. } | TransactionError::Ended)) => {
                    done(Err(ended.into()))
                }
                Err(_) => Verdict::Later,
            };
        }
    }
}

/// The verdict on a request for a lock that has failed.
fn refused(error: AcquireError) -> Verdict {
    match error {
        AcquireError::NotServed { state: ShardState::Unrouted, .. } => done(Err(AcquireError::Unroutable)),
        AcquireError::NotServed { .. }
        | AcquireError::Moved { .. }
        | AcquireError::AuthorityLost
        | AcquireError::TokensNotReserved { .. }
        | AcquireError::Closed
        // The shard has split just now.
        | AcquireError::AcrossShards
        // An earlier request of the holder still waits, and its rollback is on its way.
        | AcquireError::TimedOut => Verdict::Later,
        error => done(Err(error)),
    }
}
