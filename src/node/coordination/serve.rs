//! Carries out a coordinator's request for the items whose shards are here.
//!
//! 1. It makes the calls by id.
//! 2. In a shard with a journal, it waits for a flush. That makes the result durable, and proves
//!    that this node still led the shard. A deposed leader says `Later` instead.
//!
//! Step 2 is left out for a probe, and for the grant of a transaction, which `prepare` confirms.

use std::collections::BTreeMap;
use std::time::Duration;

use smallvec::SmallVec;

use super::Server;
use super::pieces::Pieces;
use crate::engine::Engine;
use crate::engine::seam::coordination::{Conditions, Detail, TokenOp};
use crate::engine::seam::{self, Failure, Member};
use crate::error::{AcquireError, TransactionError};
use crate::manager::Flush;
use crate::node::call::{self, Call};
use crate::node::confirmation::Confirmation;
use crate::node::coordinator::protocol::{
    Ask, Done, Found, Indexes, Item, MOST_BYTES, MOST_ITEMS, Op, Reply, Request, Verdict, WaitId,
};
use crate::node::holders::{Address, Asked, Location, Named, Outcome, Shard, Target};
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
    indexes: Indexes,
    /// Set if its verdicts have to wait for the journal.
    flush: Option<Flush>,
}

/// The items of one holder in some adjacent shards. One call by id is for all of them.
struct Part {
    holder: HolderId,
    span: Span,
    indexes: Indexes,
}

impl Part {
    /// Whether the other part is a later one of the same holder.
    fn precedes(&self, next: &Self) -> bool {
        self.holder == next.holder && self.span.start() < next.span.start()
    }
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
        debug_assert_eq!(
            verdicts.len(),
            request.items.len(),
            "each item has a verdict"
        );
        let is_misrouted = verdicts
            .iter()
            .any(|verdict| matches!(verdict, Verdict::Elsewhere));
        let mut serves = vec![];
        let mut leaders = vec![];
        if let Some(first) = request.items.first() {
            let span = &first.target.span;
            if request.expected != Some(engine.origin) || is_misrouted {
                serves = self.spans_from(span.start());
                leaders = self.logs.leaders_in(&self.routing.whole());
            } else {
                // Also unasked: the sender may count on a leader that is down.
                leaders = self.logs.leaders_in(span);
            }
            leaders = fitting(leaders, span.start(), |entry| &entry.0);
        }
        Reply {
            id: request.id,
            leaders,
            node: engine.origin,
            serves,
            verdicts,
        }
    }

    /// This node's spans, from that position on.
    fn spans_from(&self, position: &[u8]) -> Vec<Span> {
        let mut spans: Vec<Span> = vec![];
        for shard in self.holders.shards_in(&self.routing.whole()) {
            if let Some(last) = spans.last_mut()
                && let Some(joined) = last.join(&shard.span)
            {
                *last = joined;
            } else {
                spans.push(shard.span.clone());
            }
        }
        fitting(spans, position, |span| span)
    }
}

/// As many entries as fit into a reply, from that position on and then around.
fn fitting<T>(mut entries: Vec<T>, position: &[u8], span_of: fn(&T) -> &Span) -> Vec<T> {
    let behind = entries.partition_point(|entry| span_of(entry).start() <= position);
    entries.rotate_left(behind.saturating_sub(1));
    let mut bytes = 0;
    let mut count = 0;
    for entry in entries.iter().take(MOST_ITEMS) {
        let span = span_of(entry);
        bytes += span.start().len() + span.end().len();
        if bytes > MOST_BYTES {
            break;
        }
        count += 1;
    }
    entries.truncate(count);
    entries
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
        let mut groups = self.groups();
        let mut verdicts = vec![Verdict::Elsewhere; items.len()];
        // First, since a commit drops the records.
        let lost = self.lost_steps(&groups);
        let parts = self.parts(&groups);
        let mut calls = Vec::with_capacity(parts.len());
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
        for group in &mut groups {
            if group.shard.logged().is_some()
                && group.indexes.iter().any(|&at| self.is_final(&verdicts[at]))
            {
                group.flush = Some(Flush::new(self.engine, group.shard.span.clone()));
            }
        }
        for (call, part) in calls {
            self.judge(&part, call.await, &mut verdicts);
        }
        for at in lost {
            if let Verdict::Done(Done { result: Ok(_), .. }) = verdicts[at] {
                verdicts[at] = lapsed(&items[at]);
            }
        }
        for group in &mut groups {
            let flushed = match group.flush.take() {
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
        let mut groups: Vec<Group> = Vec::with_capacity(self.request.items.len().min(FEW_PARTS));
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
                    indexes: Indexes::from_slice(&[at]),
                    flush: None,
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
        for Group { shard, indexes, .. } in
            groups.iter().filter(|group| group.shard.logged().is_some())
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
        if !self.request.op.is_for_holder() {
            return vec![];
        }
        let mut parts: Vec<Part> = Vec::with_capacity(groups.len());
        // The last part of each holder but that of the newest part. Most requests have one holder.
        let mut last_of = BTreeMap::<HolderId, usize>::new();
        for Group { shard, indexes, .. } in groups.iter().filter(|group| group.shard.is_serving()) {
            for &at in indexes {
                let id = self.request.items[at].id;
                let newest = parts.last().map(|part| part.holder);
                let last = if newest == Some(id) {
                    parts.last_mut()
                } else {
                    last_of.get(&id).map(|&last| &mut parts[last])
                };
                if let Some(part) = last
                    && self.widen(part, &shard.span)
                {
                    debug_assert_eq!(part.holder, id, "a part has one holder");
                    part.indexes.push(at);
                } else {
                    if let Some(newest) = newest
                        && newest != id
                    {
                        last_of.insert(newest, parts.len() - 1);
                    }
                    parts.push(Part {
                        holder: id,
                        span: shard.span.clone(),
                        indexes: Indexes::from_slice(&[at]),
                    });
                }
            }
        }
        parts
    }

    /// Lets a part cover the span of a shard too, if one call can be for both.
    fn widen(&self, part: &mut Part, span: &Span) -> bool {
        if part.span.contains(span) {
            return true;
        }
        if !self.has_pieces
            && let Some(joined) = part.span.join(span)
        {
            part.span = joined;
            return true;
        }
        false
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
        debug_assert!(
            flushed.is_none() || group.shard.logged().is_some(),
            "only a journal makes a verdict durable"
        );
        let end = group.shard.span.end();
        for &at in &group.indexes {
            match &mut verdicts[at] {
                verdict if flushed == Some(false) => *verdict = Verdict::Later,
                Verdict::Done(done) => {
                    done.is_durable = flushed.is_some();
                    if matches!(self.request.op, Op::Lock(_)) {
                        debug_assert!(done.next.is_none(), "a grant is for the whole item");
                        continue;
                    }
                    let span = &self.request.items[at].target.span;
                    let ends = done.next.as_deref().into_iter().chain([end]);
                    let next = ends.filter(|end| !end.is_empty() && span.has(end)).min();
                    done.next = next.map(<[u8]>::to_vec);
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
        if let Verdict::Done(done) = &mut verdict
            && let Ok(found) = &mut done.result
            && let Some(seen) = seen
        {
            *found = Found::Lease(seen.contents.owner, seen.mode);
        }
        verdict
    }

    fn probe(&self, item: &Item, waits: &[WaitId]) -> Verdict {
        let core = self.address(item, None).publish();
        self.server.probes.lock().note(item.id, waits, self.arrived);
        self.server.sweep_later(self.engine);
        if item.token != Token::NONE {
            return done(Ok(Found::Nothing));
        }
        let Some(waiter) = core.and_then(|core| core.waiter()) else {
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
        if parts.len() <= FEW_PARTS || self.has_pieces || !parts.is_sorted_by(Part::precedes) {
            return None;
        }
        let first = &parts.first()?.span;
        let last = &parts.last()?.span;
        let mut whole = Part {
            holder: parts[0].holder,
            span: first.like(first.start(), last.end()),
            indexes: Indexes::new(),
        };
        for part in parts {
            whole.indexes.extend_from_slice(&part.indexes);
        }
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
        debug_assert!(
            self.request.op.is_for_holder(),
            "no other request may abort"
        );
        let items = &self.request.items;
        let address = self.address(&items[part.indexes[0]], Some(&part.span));
        let mut held = Indexes::new();
        let mut locks = SmallVec::<[_; 16]>::new();
        for &at in &part.indexes {
            let item = &items[at];
            debug_assert_eq!(item.id, part.holder, "a part has one holder");
            if item.token != Token::NONE {
                held.push(at);
                locks.push((item.target.key, item.token));
            }
        }
        let named = Named {
            locks: &locks,
            is_by_id: false,
            locate: &|at| Location {
                position: Some(items[held[at]].target.span.start().to_vec()),
                is_here: true,
            },
        };
        if let Some(shards) = shards {
            return address.order_in(shards, &self.request.op, named);
        }
        match &self.request.op {
            Op::Prepare => address.prepare(named),
            Op::Commit => match address.commit(named) {
                // Locks may have arrived since the wound.
                wounded @ Err(TransactionError::Aborted { .. }) => abort(address).and(wounded),
                committed => committed,
            },
            Op::Rollback(steps) => match address.rollback(steps) {
                // The holder's end has overtaken it, and was for other shards.
                Err(TransactionError::Ended) => address.commit(Named {
                    locks: &[],
                    ..named
                }),
                Err(TransactionError::Aborted { by: None }) => abort(address),
                undone => undone,
            },
            _ => abort(address),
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
        let lost_key = match result {
            Err(TransactionError::Lost { key, .. }) => Some(key),
            _ => None,
        };
        // In any part: shards share the end that names it, and other keys may have its token.
        let has_lost_item =
            lost_key.is_some_and(|key| items.iter().any(|item| item.target.key == key));
        for &at in &part.indexes {
            verdicts[at] = match result {
                Ok(until) => self.safe_until(Found::Nothing, until.unwrap_or(self.arrived)),
                Err(TransactionError::Lost { key, .. }) if key == items[at].target.key => {
                    lapsed(&items[at])
                }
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

/// Aborts a part. It is no error if a commit has come first.
fn abort(address: Address<'_>) -> Result<Outcome, TransactionError> {
    match address.abort() {
        Err(TransactionError::Ended) => Ok(Outcome::default()),
        aborted => aborted,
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
