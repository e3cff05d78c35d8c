//! The handler of a remote caller's request on a node: the calls by id and by token.
//!
//! A grant, a `prepare`, a time until which a lock is durable, and a durable end in a span are
//! replied as they are. All other answers may be those of a deposed leader. So the handler
//! *confirms* them as a database confirms a read: it flushes the node's shards.

use std::cell::Cell;
use std::ops::{Bound, Range};

use tenure::node::{Routing, Span};
use tenure::{
    AcquireError, Confirmation, FencingToken, HolderId, Key, Node, PartLock, Remedy, SessionError,
    ShardState, Space, Timestamp, TransactionError, TransactionPart,
};

use super::client::join_all;
use super::plan::{Setting, TICK, duration};
use super::wire::{Answer, Call, Error, Holder, Kind, Listed, Lock, POSITIONS, Target, Tick};

/// A transaction that renews itself does so for so many TTLs.
pub(super) const MAX_HOLD: Tick = 3;

/// The part of a node that its handlers share.
pub(super) struct Server {
    setting: Setting,
    pub(super) node: Node,
    /// The names of the rows, of 40 bytes each.
    rows: [String; POSITIONS],
    index: Space,
    pub(super) now: Cell<Tick>,
    /// Changes when the node begins or ends the lead of a log.
    pub(super) generation: Cell<u64>,
}

/// What a node serves at one moment.
#[derive(Clone, Copy, PartialEq)]
struct Standing {
    generation: u64,
    /// Of the shards that a request is for. `None` unless all are open.
    epochs: Option<[u64; POSITIONS]>,
}

/// Calls without a span also report locks that have left the node. The coordinator asks their next
/// nodes itself.
fn unless_left(result: Result<(), TransactionError>) -> Result<(), TransactionError> {
    match result {
        Err(TransactionError::Moved { .. } | TransactionError::Moving { .. }) => Ok(()),
        other => other,
    }
}

async fn ask(mut request: PartLock<'_>, lock: Lock) -> Result<FencingToken, AcquireError> {
    if let Some(token) = lock.upgrades {
        request = request.upgrading(token);
    }
    if lock.waits {
        request.await
    } else {
        request.try_now()
    }
}

pub(super) fn bounds(first: usize, end: usize) -> (Bound<&'static str>, Bound<&'static str>) {
    let start = Bound::Included(Setting::bound(first));
    match end {
        // As in a span, where an empty end stands for no end.
        _ if end == first => (start, Bound::Excluded("")),
        POSITIONS => (start, Bound::Unbounded),
        _ => (start, Bound::Excluded(Setting::bound(end))),
    }
}

/// A name of 40 bytes at each position, with that character in it.
pub(super) fn names(setting: Setting, node: &Node, separator: char) -> [String; POSITIONS] {
    std::array::from_fn(|position| {
        let prefix = ["b", "d", "f", "h"][position];
        let mut names = (0..).map(|number| format!("{prefix}{separator}{number:038}"));
        let is_there = |name: &String| node.slot_of(name) == Some(position as u32);
        let name = names.find(|name| setting.routing == Routing::Ranges || is_there(name));
        name.expect("each slot has a name")
    })
}

impl Server {
    pub(super) fn new(setting: Setting, node: Node) -> Self {
        let rows = names(setting, &node, '/');
        Self {
            setting,
            index: node.space(&rows[0]),
            rows,
            node,
            now: Cell::new(0),
            generation: Cell::new(0),
        }
    }

    pub(super) async fn answer(&self, holder: Holder, call: &Call) -> Answer {
        let positions = call.positions(self.setting);
        let before = self.standing(&positions);
        let reach = call.reach(self.setting);
        let reach_before = self.standing(&reach);
        let is_final = self.setting.names_spans && !matches!(call, Call::Release(..));
        let answer = match self.carry_out(holder, call).await {
            Ok(answer @ Answer::Granted(..)) => return answer,
            // Without a transport, it says nothing about the pieces of a range on other nodes.
            Ok(answer)
                if matches!(call, Call::Prepare(..))
                    && (self.setting.forwards || before.epochs.is_some()) =>
            {
                return answer;
            }
            Ok(answer @ Answer::Ended(None)) if is_final => return answer,
            Ok(answer) => answer,
            // A heartbeat, `prepare` or commit covers the transaction's other locks here too.
            Err(Error::Transaction(TransactionError::Moved { key, .. }))
                if !self.names(call, key) =>
            {
                return Answer::Unconfirmed;
            }
            // Without a span, it stands for any shard that the node lacks.
            Err(
                Error::Transaction(TransactionError::NotServed { .. })
                | Error::Session(SessionError::NotServed { .. }),
            ) if !self.setting.names_spans => return Answer::Unconfirmed,
            Err(error) => Answer::Refused(error),
        };
        let confirmation = match answer {
            // That holds if any part of a range has left.
            Answer::Refused(Error::Transaction(TransactionError::Moved { .. })) => {
                self.confirm(&reach, reach_before)
            }
            _ => self.confirm(&positions, before),
        };
        if confirmation.await {
            answer
        } else {
            Answer::Unconfirmed
        }
    }

    /// The lock that an answer calls lost, if it has its key.
    pub(super) fn named_in(&self, answer: &Answer) -> Option<Target> {
        let (Answer::Refused(error) | Answer::Ended(Some(error))) = answer else {
            return None;
        };
        let Error::Transaction(TransactionError::Lost { key, .. }) = error else {
            return None;
        };
        let ranges_from = |first| (first + 1..=POSITIONS).map(move |end| Target::Range(first, end));
        let rows = (0..POSITIONS).map(Target::Row);
        let mut targets = rows.chain((0..POSITIONS).flat_map(ranges_from));
        targets.find(|&target| self.key(target) == *key)
    }

    /// Whether the call is for the lock with that key.
    fn names(&self, call: &Call, key: Key) -> bool {
        match call {
            Call::Heartbeat(target, _) | Call::Prepare(target, _) => self.key(*target) == key,
            Call::Commit(_, locks) => locks.iter().any(|(target, _)| self.key(*target) == key),
            _ => true,
        }
    }

    /// Whether the position's shard is open or frozen here.
    pub(super) fn has(&self, position: usize) -> bool {
        let shard = self.node.route(&self.rows[position]);
        shard.is_some_and(|shard| shard.state != ShardState::Closed)
    }

    fn standing(&self, positions: &Range<usize>) -> Standing {
        let mut epochs = [0; POSITIONS];
        let are_open = positions.clone().all(|position| {
            let shard = self.node.route(&self.rows[position]);
            let open = shard.filter(|shard| shard.state == ShardState::Open);
            epochs[position] = open.map_or(0, |shard| shard.epoch);
            epochs[position] > 0
        });
        Standing {
            generation: self.generation.get(),
            epochs: are_open.then_some(epochs),
        }
    }

    /// Whether the node has led these positions since `before`, and all its changes there are
    /// durable.
    async fn confirm(&self, positions: &Range<usize>, before: Standing) -> bool {
        if before.epochs.is_none() {
            return false;
        }
        // An answer may also tell of a wound or a loss in another shard.
        let shards = self.node.shards().into_iter();
        let flushes = join_all(shards.map(|shard| self.node.flush(shard.span)));
        flushes.await.iter().all(Result::is_ok) && self.standing(positions) == before
    }

    async fn carry_out(&self, holder: Holder, call: &Call) -> Result<Answer, Error> {
        let span = self.setting.span(&call.positions(self.setting));
        let span = Some(&span).filter(|_| self.setting.names_spans);
        let part = span.map_or(self.part(holder), |span| self.part(holder).within(span));
        let end = async |confirmation: Confirmation| match span {
            Some(_) => confirmation.durable().await,
            None => unless_left(confirmation.await),
        };
        let error = match *call {
            Call::Lock(lock) => return self.lock(holder, lock).await,
            Call::Heartbeat(target, token) => {
                self.heartbeat(holder, target, token, span).await?;
                return Ok(Answer::InForce(match token {
                    Some(token) => Some(self.durable(target, token).await?),
                    None => None,
                }));
            }
            Call::Prepare(target, ref tokens) => {
                let named = tokens.iter().map(|&token| (self.key(target), token));
                let until = part.prepare(named).safe_until().await?;
                return Ok(Answer::InForce(until.map(|until| self.tick_of(until))));
            }
            Call::Holders(target) => return Ok(Answer::Holders(self.holders(target)?)),
            Call::Rollback(Lock { step, .. }, _) => {
                end(part.rollback(step..step + 1)).await?;
                None
            }
            Call::Release(Target::Row(row), token) => self
                .node
                .release(&self.rows[row], token)
                .err()
                .map(Error::from),
            Call::Release(Target::Range(..), _) => unreachable!("only a transaction has ranges"),
            Call::Commit(_, ref locks) => {
                let named = locks
                    .iter()
                    .map(|&(target, token)| (self.key(target), token));
                let committed = match part.commit(named) {
                    commit if span.is_none() && !locks.is_empty() => commit.await,
                    commit => end(commit).await,
                };
                committed.err().map(Error::from)
            }
            Call::Abort(_) if holder.kind == Kind::Transaction => {
                end(part.abort()).await.err().map(Error::from)
            }
            Call::Abort(_) => {
                let session = self.session(holder)?;
                let closed = match span {
                    Some(span) => session.close_durably(span).await,
                    None => session.close_async().await,
                };
                closed.err().map(Error::from)
            }
        };
        match error {
            Some(error) if error.remedy() != Remedy::Over => Err(error),
            error => Ok(Answer::Ended(error)),
        }
    }

    fn key(&self, target: Target) -> Key {
        match target {
            Target::Row(row) => self.node.key(&self.rows[row]),
            Target::Range(first, end) => self.index.byte_key(bounds(first, end)),
        }
    }

    fn part(&self, holder: Holder) -> TransactionPart<'_> {
        let ttl = self.setting.ttl;
        let part = self
            .node
            .transaction_by_id(HolderId::new(holder.owner, 1), duration(ttl));
        let part = part.with_age(holder.age);
        if holder.renews_itself {
            part.auto_renew(duration(MAX_HOLD * ttl))
        } else {
            part
        }
    }

    fn session(&self, holder: Holder) -> Result<tenure::Session<'_>, Error> {
        let id = HolderId::new(holder.owner, 1);
        Ok(self.node.session_by_id(id, duration(self.setting.ttl))?)
    }

    async fn lock(&self, holder: Holder, lock: Lock) -> Result<Answer, Error> {
        let Lock {
            target,
            mode,
            waits,
            ..
        } = lock;
        let part = self.part(holder).at_step(lock.step);
        let token = match (holder.kind, target) {
            (Kind::Transaction, Target::Row(row)) => {
                ask(part.lock(&self.rows[row], mode), lock).await?
            }
            (_, Target::Range(first, end)) => {
                ask(
                    part.lock_byte_range(&self.index, bounds(first, end), mode),
                    lock,
                )
                .await?
            }
            (kind, Target::Row(row)) => {
                let name = &self.rows[row];
                let acquire = match kind {
                    Kind::Session => self.session(holder)?.acquire(name),
                    _ => self
                        .node
                        .acquire(name, holder.owner, duration(self.setting.ttl)),
                };
                let acquire = acquire.mode(mode);
                let lease = if waits {
                    acquire.await
                } else {
                    acquire.try_now()
                };
                lease?.detach()
            }
        };
        let until = if lock.is_durable {
            Some(self.durable(target, token).await?)
        } else {
            None
        };
        Ok(Answer::Granted(token, until))
    }

    async fn heartbeat(
        &self,
        holder: Holder,
        target: Target,
        token: Option<FencingToken>,
        span: Option<&Span>,
    ) -> Result<(), Error> {
        match (holder.kind, target, token, span) {
            (Kind::Lease, Target::Row(row), Some(token), _) => {
                self.node
                    .renew(&self.rows[row], token, duration(self.setting.ttl))?;
            }
            (Kind::Session, .., Some(span)) => {
                self.session(holder)?
                    .within(span)
                    .keep_alive_async()
                    .await?;
            }
            (Kind::Session, ..) => _ = self.session(holder)?.keep_alive_async().await?,
            (.., Some(span)) => self.part(holder).within(span).keep_alive().await?,
            _ => unless_left(self.part(holder).keep_alive().await)?,
        }
        Ok(())
    }

    fn holders(&self, target: Target) -> Result<Vec<Listed>, Error> {
        let holders = match target {
            Target::Row(row) => self.node.holders(&self.rows[row])?,
            Target::Range(..) => match self.node.holders(self.key(target)) {
                // The key of a free range has no shard. The handler confirms that of its bounds.
                Err(refusal) if refusal.state == ShardState::Unrouted => vec![],
                holders => holders?,
            },
        };
        let listed = |holder: &tenure::Holder| Listed {
            owner: holder.owner.0,
            token: holder.token,
            mode: holder.mode,
        };
        Ok(holders.iter().map(listed).collect())
    }

    async fn durable(&self, target: Target, token: FencingToken) -> Result<Tick, Error> {
        let durable = match target {
            Target::Row(row) => self.node.durable(&self.rows[row], token),
            Target::Range(..) => self.node.durable(self.key(target), token),
        };
        Ok(self.tick_of(durable.await?))
    }

    /// The tick of a time on this node's clock. One that has passed counts as the start of the run.
    pub(super) fn tick_of(&self, time: Timestamp) -> Tick {
        let left = time.checked_duration_since(self.node.now());
        left.map_or(0, |left| {
            self.now.get() + (left.as_nanos() / TICK.as_nanos()) as Tick
        })
    }
}

impl Call {
    /// The positions whose node has to answer.
    pub(super) fn positions(&self, setting: Setting) -> Range<usize> {
        match *self {
            Self::Lock(Lock { target, .. })
            | Self::Heartbeat(target, _)
            | Self::Prepare(target, _)
            | Self::Release(target, _)
            | Self::Holders(target) => setting.positions_of(target),
            Self::Rollback(_, position) | Self::Commit(position, _) | Self::Abort(position) => {
                position..position + 1
            }
        }
    }

    /// The same, and all other positions of the locks that it names.
    fn reach(&self, setting: Setting) -> Range<usize> {
        let mut reach = self.positions(setting);
        if let Self::Commit(_, locks) = self {
            for &(target, _) in locks {
                let own = setting.positions_of(target);
                reach = reach.start.min(own.start)..reach.end.max(own.end);
            }
        }
        reach
    }
}
