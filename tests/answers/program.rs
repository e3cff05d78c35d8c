//! Runs a script with the API of 0.2.0, and notes each answer as a word.

use std::collections::BTreeMap;
use std::fmt::Debug;

use tenure::node::{Routing, Span};
use tenure::{
    AcquireError, Confirmation, FencingToken, HolderId, Key, Lease, Mode, Savepoint, Session,
    SessionError, Transaction, TransactionPart,
};

use super::script::{
    Addressing, Delivery, Event, Kind, NODES, Operation, Order, POSITIONS, Request, Script,
};
use super::world::{TTL, World};

/// The calls that 0.3.0 has added.
pub(super) trait Spans {
    fn part<'n>(&self, part: TransactionPart<'n>, span: &'n Span) -> TransactionPart<'n>;
    fn session<'n>(&self, session: Session<'n>, span: &Span) -> Session<'n>;
    fn durable(&self, call: Confirmation) -> Confirmation;
    fn close_durably(
        &self,
        world: &World,
        session: Session<'_>,
        span: &Span,
    ) -> Option<Result<(), SessionError>>;
}

/// A circumstance of a call. It does not depend on today's answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fact {
    Is(Kind),
    HasJournals,
    NamesNoSpan,
    ServesNoKey,
    ServesSomeKeys,
    ServesAllKeys,
    /// No shard of the node has had a request, or none that has surely survived.
    HasNoRecord,
    /// A shard that was sent a request has left the node.
    ShardHasLeft,
    /// That has happened to a shard that was sent a request.
    After(Event),
    Follows(Order),
    AfterLostCalls,
    /// The holder is older than its TTL.
    AfterTtl,
    /// The holder has asked for a key in both modes, and has rolled back the exclusive request.
    AfterUndoneUpgrade,
    /// The release has given this answer to an earlier call. The comparison checks that.
    ReleaseSaid(&'static str),
}

#[derive(Debug)]
pub(super) struct Answer {
    /// The index of its operation.
    pub(super) operation: usize,
    pub(super) node: usize,
    pub(super) call: &'static str,
    pub(super) facts: Vec<Fact>,
    pub(super) word: String,
}

/// A request that the holder has sent. Its index is its step by id.
struct Sent<'w> {
    request: Request,
    node: usize,
    grant: Option<(Key, FencingToken)>,
    is_rolled_back: bool,
    savepoint: Option<Savepoint>,
    lease: Option<Lease<'w>>,
}

struct Program<'w> {
    script: &'w Script,
    world: &'w World,
    spans: Option<&'w dyn Spans>,
    transaction: Option<Transaction<'w>>,
    session: Option<Session<'w>>,
    sent: Vec<Sent<'w>>,
    operation: usize,
    seconds: u64,
    history: Vec<Fact>,
    has_record: [bool; POSITIONS],
    has_lost_shard: [bool; NODES],
    answers: Vec<Answer>,
}

/// The name of an error without its fields: keys and tokens differ between releases.
fn word<T, E: Debug>(answer: Option<Result<T, E>>) -> String {
    match answer {
        None => "Pending".into(),
        Some(Ok(_)) => "Ok".into(),
        Some(Err(error)) => {
            let text = format!("{error:?}");
            text.chars().take_while(char::is_ascii_alphabetic).collect()
        }
    }
}

fn id() -> HolderId {
    HolderId::new(1, 1)
}

pub(super) fn run(script: &Script, spans: Option<&dyn Spans>) -> Vec<Answer> {
    let world = &World::new(script);
    let first = &world.nodes[0];
    let has_spans = matches!(
        script.addressing,
        Addressing::Spans | Addressing::DurableSpans
    );
    let mut program = Program {
        script,
        world,
        spans: spans.filter(|_| has_spans),
        transaction: (script.kind == Kind::Transaction)
            .then(|| first.transaction(1, TTL).with_age(9)),
        session: (script.kind == Kind::Session).then(|| first.session(1, TTL).unwrap()),
        sent: vec![],
        operation: 0,
        seconds: 0,
        history: vec![Fact::Is(script.kind)],
        has_record: [false; POSITIONS],
        has_lost_shard: [false; NODES],
        answers: vec![],
    };
    for &operation in &script.operations {
        program.take(operation);
        world.deliver();
        world
            .loses_calls
            .set(matches!(operation, Operation::LoseCalls));
        program.operation += 1;
    }
    program.answers
}

impl Program<'_> {
    fn is_by_id(&self) -> bool {
        matches!(self.script.kind, Kind::TransactionById | Kind::SessionById)
    }

    fn remember(&mut self, fact: Fact) {
        if !self.history.contains(&fact) {
            self.history.push(fact);
        }
    }

    fn note(&mut self, node: usize, call: &'static str, word: String) {
        let served: Vec<_> = (0..POSITIONS)
            .filter(|&at| self.world.home(at) == node)
            .collect();
        let mut facts = self.history.clone();
        facts.push(match served.len() {
            0 => Fact::ServesNoKey,
            POSITIONS => Fact::ServesAllKeys,
            _ => Fact::ServesSomeKeys,
        });
        for (holds, fact) in [
            (self.script.has_journals, Fact::HasJournals),
            (self.spans.is_none(), Fact::NamesNoSpan),
            (
                !served.iter().any(|&at| self.has_record[at]),
                Fact::HasNoRecord,
            ),
            (self.has_lost_shard[node], Fact::ShardHasLeft),
            (self.seconds > TTL.as_secs(), Fact::AfterTtl),
        ] {
            facts.extend(holds.then_some(fact));
        }
        self.answers.push(Answer {
            operation: self.operation,
            node,
            call,
            facts,
            word,
        });
    }

    fn take(&mut self, operation: Operation) {
        let world = self.world;
        match operation {
            Operation::Ask(request, delivery) => self.send(request, delivery),
            Operation::LateRequest if self.is_by_id() && !self.sent.is_empty() => self.ask(),
            Operation::LateRequest => {}
            Operation::Order(order) => self.order(order),
            Operation::Event(event, position) => {
                let (positions, home) = world.shard_at(position);
                let asked = self.sent.iter().map(|sent| sent.request.position);
                if asked
                    .chain(self.script.participant)
                    .any(|at| positions.contains(&at))
                {
                    self.remember(Fact::After(event));
                    self.has_lost_shard[home] |= matches!(event, Event::Move | Event::Failover);
                }
                if event == Event::Failover {
                    self.has_record[positions].fill(false);
                }
                world.change(event, position);
            }
            // The manual lets no call be delayed for a TTL after the end.
            Operation::Seconds(_) if self.has_ended() => {}
            Operation::Seconds(seconds) => {
                self.seconds += seconds;
                world.pass(seconds);
            }
            Operation::Replicate => world.replicate(),
            Operation::LoseCalls => self.remember(Fact::AfterLostCalls),
            Operation::RetryCalls => world.retry_calls_from(0),
            Operation::Look => self.look(),
        }
    }

    fn has_ended(&self) -> bool {
        let ends = [Order::Commit, Order::Abort].map(Fact::Follows);
        ends.iter().any(|end| self.history.contains(end))
    }

    fn look(&mut self) {
        for position in 0..POSITIONS {
            let home = self.world.home(position);
            let view = self.world.view(home, position);
            let name = &self.world.names[position];
            for is_range in [false, true] {
                let mut asked = self.sent.iter().map(|sent| sent.request);
                if !asked.any(|own| own.position == position && own.is_range == is_range) {
                    continue;
                }
                let holder = if is_range {
                    let key = view.space(name).byte_key(&name[..1]..&name[..]);
                    self.world.nodes[home]
                        .iter()
                        .find(|holder| holder.key == key)
                } else {
                    view.holder(name).unwrap()
                };
                let word = holder.map_or("Free".into(), |holder| format!("{:?}", holder.mode));
                self.note(home, "holder", word);
            }
        }
    }

    fn send(&mut self, mut request: Request, delivery: Delivery) {
        request.is_range &= matches!(self.script.kind, Kind::TransactionById | Kind::Transaction);
        self.sent.push(Sent {
            request,
            node: self.world.home(request.position),
            grant: None,
            is_rolled_back: false,
            savepoint: self.transaction.as_mut().map(Transaction::savepoint),
            lease: None,
        });
        let copies = match delivery {
            Delivery::Lost if self.is_by_id() => 0,
            Delivery::Twice if self.is_by_id() => 2,
            _ => 1,
        };
        (0..copies).for_each(|_| self.ask());
    }

    /// Lets the last request arrive.
    fn ask(&mut self) {
        let step = self.sent.len() - 1;
        let Request {
            position, is_range, ..
        } = self.sent[step].request;
        let node = match self.script.kind {
            Kind::Transaction | Kind::Session => 0,
            _ if self.script.addressing == Addressing::FirstNodes => self.sent[step].node,
            _ => self.world.home(position),
        };
        let view = self.world.view(node, position);
        let name = &self.world.names[position];
        let key = if is_range {
            view.space(name).byte_key(&name[..1]..&name[..])
        } else {
            view.key(name)
        };
        let answer = match self.lock(node, step) {
            Some(Ok(token)) => {
                let grants = self.sent.iter().filter_map(|sent| sent.grant);
                let last = grants.filter(|own| own.0 == key).map(|own| own.1).max();
                self.sent[step].grant = Some((key, token));
                format!("{:?}Token", Some(token).cmp(&last))
            }
            other => word(other),
        };
        self.note(node, "lock", answer);
        self.has_record[position] |=
            node == self.world.home(position) && !self.sent[step].is_rolled_back;
    }

    fn lock(&mut self, node: usize, step: usize) -> Option<Result<FencingToken, AcquireError>> {
        let world = self.world;
        let Request {
            position,
            is_range,
            mode,
        } = self.sent[step].request;
        let view = world.view(node, position);
        let name = &world.names[position];
        let space = &view.space(name);
        let range = &name[..1]..&name[..];
        // A guard serves all slots, so it can't route a name by its own.
        let needs_key = matches!(self.script.routing, Routing::Caller { .. });
        let part = view
            .transaction_by_id(id(), TTL)
            .with_age(9)
            .at_step(step as u64);
        let acquire = match self.script.kind {
            Kind::TransactionById if is_range => {
                return Some(part.try_lock_byte_range(space, range, mode));
            }
            Kind::TransactionById => return Some(part.try_lock(name, mode)),
            Kind::Transaction => {
                let guard = self.transaction.as_mut()?;
                return if is_range {
                    world.drive(guard.lock_byte_range(space, range, mode).try_async(), false)
                } else if needs_key {
                    world.drive(guard.lock(view.key(name), mode).try_async(), false)
                } else {
                    world.drive(guard.lock(name, mode).try_async(), false)
                };
            }
            Kind::SessionById => {
                let session = view.session_by_id(id(), TTL).unwrap();
                return Some(session.try_acquire(name).map(Lease::detach));
            }
            Kind::Session if needs_key => self.session.as_ref()?.acquire(view.key(name)),
            Kind::Session => self.session.as_ref()?.acquire(name),
            Kind::Leases => view.acquire(name, 1, TTL),
        };
        let lease = acquire.mode(mode).try_now();
        Some(lease.map(|lease| self.sent[step].lease.insert(lease).token()))
    }

    fn order(&mut self, order: Order) {
        if order == Order::Rollback {
            let Some(last) = self.sent.last_mut() else {
                return;
            };
            last.is_rolled_back = self.script.kind == Kind::TransactionById;
            let undone = last.request;
            let mut asked = self.sent.iter().map(|sent| sent.request);
            if undone.mode == Mode::Exclusive
                && asked.any(|own| own.position == undone.position && own.mode == Mode::Shared)
            {
                self.remember(Fact::AfterUndoneUpgrade);
            }
        }
        match self.script.kind {
            Kind::TransactionById | Kind::SessionById => self.order_by_id(order),
            Kind::Transaction => self.order_transaction(order),
            Kind::Session if order != Order::Rollback => self.order_session(order),
            Kind::Session | Kind::Leases => self.order_leases(order),
        }
        self.remember(Fact::Follows(order));
    }

    /// The node for the orders of a request, and the first position of the span if they name one.
    fn address(&self, position: usize, first_node: usize) -> (usize, usize) {
        let (positions, home) = self.world.shard_at(position);
        match self.script.addressing {
            Addressing::FirstNodes => (first_node, 0),
            Addressing::PresentNodes => (home, 0),
            Addressing::Spans | Addressing::DurableSpans => (home, positions.start),
        }
    }

    fn order_by_id(&mut self, order: Order) {
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        let mut first = 0;
        if order == Order::Rollback {
            first = self.sent.len() - 1;
        } else if let Some(position) = self.script.participant {
            parts.insert(
                self.address(position, self.script.homes[position / 2]),
                vec![],
            );
        }
        for sent in &self.sent[first..] {
            let locks = parts
                .entry(self.address(sent.request.position, sent.node))
                .or_default();
            locks.extend(
                sent.grant
                    .filter(|_| !sent.is_rolled_back)
                    .map(|lock| (lock, sent.request)),
            );
        }
        for ((node, position), locks) in parts {
            let span = self.world.span(self.world.shard_at(position).0);
            if self.script.kind == Kind::SessionById {
                self.order_session_by_id(order, node, &span);
            } else {
                self.order_part(order, node, &span, &locks);
            }
        }
    }

    fn order_part(
        &mut self,
        order: Order,
        node: usize,
        span: &Span,
        locks: &[((Key, FencingToken), Request)],
    ) {
        let world = self.world;
        let part = world.nodes[node].transaction_by_id(id(), TTL);
        let part = self.spans.map_or(part, |spans| spans.part(part, span));
        let locks = if order == Order::Commit && !self.script.commit_names_locks {
            &[]
        } else {
            locks
        };
        // Only its name routes a long key. One call can't mix names with the keys of ranges.
        let by_name =
            self.script.routing == Routing::Ranges && !locks.iter().any(|own| own.1.is_range);
        let names = locks
            .iter()
            .map(|((_, token), request)| (&world.names[request.position], *token));
        let keys = locks.iter().map(|own| own.0);
        let steps = self.sent.len() as u64;
        let (name, mut call) = match order {
            Order::Heartbeat => ("keep_alive", part.keep_alive()),
            Order::Rollback => ("rollback", part.rollback(steps - 1..steps)),
            Order::Prepare if by_name => ("prepare", part.prepare(names)),
            Order::Prepare => ("prepare", part.prepare(keys)),
            Order::Commit if by_name => ("commit", part.commit(names)),
            Order::Commit => ("commit", part.commit(keys)),
            Order::Abort => ("abort", part.abort()),
        };
        let is_durable = self.script.addressing == Addressing::DurableSpans;
        if let Some(spans) = self.spans.filter(|_| is_durable) {
            call = spans.durable(call);
        }
        let answer = world.drive(call, is_durable || order == Order::Prepare);
        self.note(node, name, word(answer));
    }

    fn order_session_by_id(&mut self, order: Order, node: usize, span: &Span) {
        let world = self.world;
        let mut session = world.nodes[node].session_by_id(id(), TTL).unwrap();
        if let Some(spans) = self.spans {
            session = spans.session(session, span);
        }
        let durably = self
            .spans
            .filter(|_| self.script.addressing == Addressing::DurableSpans);
        let (name, answer) = match (order, durably) {
            (Order::Heartbeat, _) => (
                "keep_alive",
                word(world.drive(session.keep_alive_async(), false)),
            ),
            (Order::Prepare, _) if self.script.has_journals => {
                ("durable", word(world.drive(session.durable(), true)))
            }
            (Order::Prepare | Order::Rollback, _) => ("is_live", session.is_live().to_string()),
            (_, Some(spans)) => ("close", word(spans.close_durably(world, session, span))),
            (_, None) => ("close", word(world.drive(session.close_async(), false))),
        };
        self.note(node, name, answer);
    }

    fn order_transaction(&mut self, order: Order) {
        let world = self.world;
        let Some(mut guard) = self.transaction.take() else {
            return;
        };
        match order {
            Order::Heartbeat => self.note(
                0,
                "keep_alive",
                word(world.drive(guard.keep_alive_async(), false)),
            ),
            Order::Rollback => guard.rollback_to(self.sent.last().unwrap().savepoint.unwrap()),
            Order::Prepare => {
                self.note(0, "prepare", word(world.drive(guard.prepare_async(), true)));
            }
            Order::Commit => {
                return self.note(0, "commit", word(world.drive(guard.commit_async(), false)));
            }
            Order::Abort => return,
        }
        self.transaction = Some(guard);
    }

    fn order_session(&mut self, order: Order) {
        let world = self.world;
        let Some(guard) = self.session.take() else {
            return;
        };
        match order {
            Order::Heartbeat => self.note(
                0,
                "keep_alive",
                word(world.drive(guard.keep_alive_async(), false)),
            ),
            Order::Prepare => self.note(0, "durable", word(world.drive(guard.durable(), true))),
            Order::Commit => {
                return self.note(0, "close", word(world.drive(guard.close_async(), false)));
            }
            Order::Rollback | Order::Abort => return,
        }
        self.session = Some(guard);
    }

    fn order_leases(&mut self, order: Order) {
        let world = self.world;
        let first = if order == Order::Rollback {
            self.sent.len() - 1
        } else {
            0
        };
        for step in first..self.sent.len() {
            let lease = &mut self.sent[step].lease;
            let (name, answer) = match order {
                Order::Heartbeat => (
                    "renew",
                    lease
                        .as_ref()
                        .map(|own| word(world.drive(own.renew_async(TTL), false))),
                ),
                Order::Prepare => (
                    "durable",
                    lease
                        .as_ref()
                        .map(|own| word(world.drive(own.durable(), true))),
                ),
                _ => (
                    "release",
                    lease
                        .take()
                        .map(|own| word(world.drive(own.release_async(), false))),
                ),
            };
            self.note(
                self.sent[step].node,
                name,
                answer.unwrap_or("NoGuard".into()),
            );
        }
    }
}
