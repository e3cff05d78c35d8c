//! One transaction by id under random elections: three nodes, two logs, and deposed leaders that go
//! on working and lead again.
//!
//! A node applies a log only when the script says so. Until then a deposed leader grants, wounds
//! and revokes, and commits none of it. The transaction is *fully prepared* once the true leaders
//! have confirmed a `prepare` of each lock. From then on, each operation checks I1:
//!
//! 1. Its locks are held until the deadline that its heartbeats were promised.
//! 2. No rival has durably had one of its locks since that was granted.
//!
//! `TENURE_TEST_SEEDS=10000` sets the number of seeds. A failure prints its seed and its script.

use std::ops::Range;
use std::sync::mpsc;

use fastrand::Rng;
use tenure::node::Forwarded;
use tenure::{Key, Prevention, TransactionPart};
use tenure_test_support::effort::sample;

use super::*;

const SEEDS: u64 = 300;
/// A position is an index of a key. Each key lies between two bounds, at which shards may split.
const KEYS: [&str; 4] = ["b", "d", "f", "h"];
const BOUNDS: [&str; 5] = ["", "c", "e", "g", ""];
const SPACE: &str = "index";
/// The owner of the transaction. Its rivals have lower numbers and are older, so they wound it.
const OWNER: u64 = 1000;

fn span(positions: &Range<usize>) -> Span {
    Span::keys(BOUNDS[positions.start], BOUNDS[positions.end])
}

/// A lock on one key, or on a range of a space.
#[derive(Clone, Debug)]
struct Request {
    positions: Range<usize>,
    is_range: bool,
    mode: Mode,
}

#[derive(Debug)]
enum Operation {
    Lock(Request),
    /// The coordinator asks any node, and never gets the answer.
    LockUnanswered {
        node: usize,
        request: Request,
    },
    /// A rival asks any node, and aborts before the next cut.
    Wound {
        node: usize,
        request: Request,
    },
    /// A rival asks the leader, and aborts after its lock is durable.
    Steal(Request),
    RevokeIfDeposed {
        node: usize,
        position: usize,
    },
    Prepare(Range<usize>),
    PrepareUnanswered {
        node: usize,
        position: usize,
    },
    Heartbeat,
    Flush {
        log: usize,
    },
    /// The old leader is not told.
    Elect {
        node: usize,
        log: usize,
    },
    HandOver {
        node: usize,
        log: usize,
    },
    /// A follower catches up, and resigns if it was deposed.
    Follow {
        node: usize,
        log: usize,
    },
    SplitBefore(usize),
    MergeBefore(usize),
    MoveToOtherLog(usize),
    Pass(Duration),
    Deliver,
}

/// Each seed leaves out some nodes, positions and kinds of operations, so that the others meet more
/// often.
fn script(rng: &mut Rng) -> Vec<Operation> {
    let (nodes, ranges) = (rng.usize(2..=3), rng.u8(..3));
    let positions = rng.choice([&[0, 1, 2, 3][..], &[0, 1], &[0, 2]]).unwrap();
    let kinds: Vec<_> = (0..34).filter(|_| rng.u8(..4) > 0).collect();
    let operation = |rng: &mut Rng, kind, is_preparing: bool| {
        let (node, log, position) = (
            rng.usize(..nodes),
            rng.usize(..2),
            *rng.choice(positions).unwrap(),
        );
        let is_range = rng.u8(..2) < ranges;
        let (single, pair) = (
            position..position + 1,
            position / 2 * 2..position / 2 * 2 + 2,
        );
        let request = |positions, mode| Request {
            positions,
            is_range,
            mode,
        };
        let rival = request(single.clone(), Mode::Exclusive);
        let own = |mode| request(if is_range { pair } else { single.clone() }, mode);
        match kind {
            0..=3 if is_preparing => Operation::Prepare(single),
            0..=3 => Operation::Lock(own(rng.choice([Mode::Shared, Mode::Exclusive]).unwrap())),
            4 | 5 => Operation::LockUnanswered {
                node,
                request: own(Mode::Exclusive),
            },
            6..=8 => Operation::Wound {
                node,
                request: rival,
            },
            9 | 10 => Operation::Steal(rival),
            11 => Operation::RevokeIfDeposed { node, position },
            12 if is_preparing => Operation::PrepareUnanswered { node, position },
            12 | 13 => Operation::Heartbeat,
            14..=16 => Operation::Flush { log },
            17..=24 => Operation::Elect { node, log },
            25 => Operation::HandOver { node, log },
            26 | 27 => Operation::Follow { node, log },
            28 => Operation::SplitBefore(rng.usize(1..4)),
            29 => Operation::MergeBefore(rng.usize(1..4)),
            30 => Operation::MoveToOtherLog(position),
            31 => Operation::Pass(rng.u32(1..=25) * SECOND),
            _ => Operation::Deliver,
        }
    };
    let mut operations: Vec<_> = (0..rng.u8(1..=3))
        .map(|_| operation(rng, 0, false))
        .collect();
    if rng.u8(..4) > 0 {
        operations.extend([0, 1].map(|log| Operation::Flush { log }));
    }
    if positions == [0, 1] && rng.bool() {
        operations.extend([
            Operation::SplitBefore(1),
            Operation::MoveToOtherLog(rng.usize(..2)),
        ]);
    }
    for is_preparing in [false, true, true] {
        for _ in 0..rng.u8(..=10) {
            let kind = *rng.choice(&kinds).unwrap();
            operations.push(operation(rng, kind, is_preparing));
        }
        operations.extend(is_preparing.then_some(Operation::Prepare(0..4)));
    }
    operations.push(Operation::Deliver);
    operations.extend([0, 1].map(|log| Operation::Elect {
        node: rng.usize(..nodes),
        log,
    }));
    // A lock that the heartbeat skips expires in the last operation.
    operations.extend([
        Operation::Pass(TTL / 2),
        Operation::Heartbeat,
        Operation::Pass(TTL * 2 / 3),
    ]);
    operations
}

enum Entry {
    Delta(Vec<u8>),
    Forget(Span),
}

struct Log {
    entries: Vec<Entry>,
    leader: usize,
    journals: [Journal; 3],
    applied: [usize; 3],
}

impl Log {
    fn leading(&self) -> &Journal {
        &self.journals[self.leader]
    }

    fn catch_up(&mut self, node: usize) {
        for entry in &self.entries[self.applied[node]..] {
            match entry {
                Entry::Delta(delta) => self.journals[node].apply(delta).unwrap(),
                Entry::Forget(span) => self.journals[node].forget(span).unwrap(),
            }
        }
        self.applied[node] = self.entries.len();
    }

    fn append(&mut self, entry: Entry) {
        self.entries.push(entry);
        self.catch_up(self.leader);
    }

    fn flush(&mut self) {
        while let Some(delta) = self.leading().cut() {
            self.append(Entry::Delta(delta));
        }
    }
}

/// The nodes, their consensus, and what the coordinator knows.
struct World {
    clock: ManualClock,
    now: Duration,
    nodes: [Node; 3],
    calls: mpsc::Receiver<(usize, Forwarded)>,
    logs: [Log; 2],
    /// The positions and the log of each shard, in their order.
    shards: Vec<(Range<usize>, usize)>,
    epoch: u64,
    locks: Vec<(Request, FencingToken)>,
    /// The durable locks of rivals, except those that came after both the first `prepare` and the
    /// deadline.
    stolen: Vec<(Request, FencingToken)>,
    deadline: Duration,
    is_preparing: bool,
    prepared: [bool; 4],
}

impl World {
    fn new(forwards: bool) -> Self {
        let (clock, (sender, calls)) = (ManualClock::new(), mpsc::channel());
        let nodes = [0, 1, 2].map(|from| {
            let locks = LockManager::builder().clock(clock.clone()).driver(false);
            let locks = locks.deadlock_prevention(Prevention::WoundWait);
            let builder = Node::builder("test", Routing::Ranges).locks(locks);
            let (node, sender) = (builder.build().unwrap(), sender.clone());
            if forwards {
                node.forward_with(5 * SECOND, move |call| _ = sender.send((from, call)));
            }
            node
        });
        let logs = [(); 2].map(|()| Log {
            entries: vec![],
            leader: 0,
            journals: nodes.each_ref().map(Journal::new),
            applied: [0; 3],
        });
        let mut world = Self {
            clock,
            now: Duration::ZERO,
            nodes,
            calls,
            logs,
            shards: vec![(0..2, 0), (2..4, 1)],
            epoch: 0,
            locks: vec![],
            stolen: vec![],
            deadline: Duration::MAX,
            is_preparing: false,
            prepared: [false; 4],
        };
        for log in 0..2 {
            world.elect(0, log);
            world.logs[log].flush();
        }
        world
    }

    fn shard(&self, position: usize) -> usize {
        self.shards.partition_point(|shard| shard.0.end <= position)
    }

    fn leader(&self, position: usize) -> usize {
        self.logs[self.shards[self.shard(position)].1].leader
    }

    fn lead(&mut self, positions: &Range<usize>, log: usize) {
        let (node, span) = (self.logs[log].leader, span(positions));
        // The node first has to learn that the shard has left the other log.
        let other = &mut self.logs[1 - log];
        let (known, mut served) = (other.journals[node].shards(), self.nodes[node].shards());
        served.retain(|shard| shard.state != ShardState::Closed && shard.span.overlaps(&span));
        if !served.is_empty() || known.iter().any(|shard| shard.span.overlaps(&span)) {
            other.catch_up(node);
        }
        self.epoch += 1;
        self.logs[log].leading().lead(span, self.epoch).unwrap();
    }

    fn elect(&mut self, node: usize, log: usize) {
        self.logs[log].journals[node].resign();
        self.logs[log].catch_up(node);
        self.logs[log].leader = node;
        for (positions, _) in self.shards.clone().iter().filter(|shard| shard.1 == log) {
            self.lead(positions, log);
        }
    }

    /// Splits, merges or moves the shard of that position, if it can.
    fn reshape(&mut self, operation: &Operation, position: usize) {
        let (index, node) = (self.shard(position), &self.nodes[self.leader(position)]);
        let (positions, log) = self.shards[index].clone();
        self.epoch += 1;
        match operation {
            Operation::SplitBefore(_) if positions.start < position => {
                let (left, right) = (positions.start..position, position..positions.end);
                node.split(span(&left), span(&right), self.epoch).unwrap();
                self.shards[index].0 = right;
                self.shards.insert(index, (left, log));
            }
            Operation::MergeBefore(_)
                if positions.start == position && self.shards[index - 1].1 == log =>
            {
                let (left, _) = self.shards.remove(index - 1);
                node.merge(span(&left), span(&positions), self.epoch)
                    .unwrap();
                self.shards[index - 1].0.start = left.start;
            }
            Operation::MoveToOtherLog(_) => {
                self.logs[log].flush();
                let snapshot = self.logs[log].leading().snapshot_of(span(&positions));
                self.logs[log].append(Entry::Forget(span(&positions)));
                self.logs[1 - log].append(Entry::Delta(snapshot.unwrap()));
                self.shards[index].1 = 1 - log;
                self.lead(&positions, 1 - log);
            }
            _ => {}
        }
    }

    /// Takes forwarded calls to the true leaders. Their number is bounded, since each may cause
    /// another.
    fn deliver(&self) {
        for (from, call) in self.calls.try_iter().take(60) {
            let position =
                (0..4).find(|&position| span(&(position..position + 1)).overlaps(call.span()));
            let leader = &self.nodes[self.leader(position.unwrap())];
            if let Some(answer) = leader.receive(call.bytes()).unwrap() {
                self.nodes[from].receive(&answer).unwrap();
            }
        }
    }

    fn part(&self, node: usize, owner: u64) -> TransactionPart<'_> {
        let id = HolderId::new(owner, 1);
        self.nodes[node].transaction_by_id(id, TTL).with_age(owner)
    }

    /// Gives up if the request has to wait for more than a wound.
    fn lock(&mut self, node: usize, owner: u64, request: &Request) -> Option<FencingToken> {
        let token = {
            let (part, space) = (self.part(node, owner), self.nodes[node].space(SPACE));
            let (first, last) = (
                KEYS[request.positions.start],
                KEYS[request.positions.end - 1],
            );
            let call = if request.is_range {
                part.lock_byte_range(&space, first..=last, request.mode)
            } else {
                part.lock(first, request.mode)
            };
            let mut call = Task::new(call);
            call.poll().or_else(|| call.poll())?.ok()?
        };
        if owner == OWNER {
            self.deadline = self.deadline.min(self.now + TTL);
        }
        Some(token)
    }

    /// The transaction's locks at the chosen positions, as a call to that node names them.
    fn named(&self, node: usize, is_chosen: impl Fn(usize) -> bool) -> Vec<(Key, FencingToken)> {
        let node = &self.nodes[node];
        let name = |(lock, token): &(Request, FencingToken)| {
            let (first, last) = (KEYS[lock.positions.start], KEYS[lock.positions.end - 1]);
            let key = if lock.is_range {
                node.space(SPACE).byte_key(first..=last)
            } else {
                node.key(first)
            };
            lock.positions
                .clone()
                .any(&is_chosen)
                .then_some((key, *token))
        };
        self.locks.iter().filter_map(name).collect()
    }

    /// Prepares all locks of the node that leads that position.
    fn prepare(&mut self, position: usize) {
        let node = self.leader(position);
        if self.prepared[position] || self.named(node, |other| other == position).is_empty() {
            return;
        }
        self.is_preparing = true;
        let locks = self.named(node, |position| self.leader(position) == node);
        let answer = self.part(node, OWNER).prepare(locks);
        let own = self.logs.iter_mut().filter(|log| log.leader == node);
        own.for_each(Log::flush);
        for _ in (0..3).take_while(|_| answer.now().is_none()) {
            self.deliver();
            self.logs.iter_mut().for_each(Log::flush);
        }
        for position in 0..4 {
            self.prepared[position] |=
                self.leader(position) == node && answer.now() == Some(Ok(()));
        }
    }

    fn heartbeat(&mut self) {
        let confirmed = self.logs.each_ref().map(|&Log { leader, .. }| {
            let locks = self.named(leader, |position| self.leader(position) == leader);
            self.part(leader, OWNER).keep_alive().now() == Some(Ok(())) || locks.is_empty()
        });
        if confirmed == [true; 2] && self.is_fully_prepared() && self.now < self.deadline {
            self.logs.iter_mut().for_each(Log::flush);
            self.deadline = self.now + TTL;
        }
    }

    /// `rival` is an owner that no other operation has.
    fn take(&mut self, operation: &Operation, rival: u64) {
        match *operation {
            Operation::LockUnanswered { .. } if self.is_preparing => {}
            Operation::LockUnanswered { node, ref request } => _ = self.lock(node, OWNER, request),
            Operation::Lock(ref request) => {
                if let Some(token) = self.lock(self.leader(request.positions.start), OWNER, request)
                {
                    self.locks.push((request.clone(), token));
                }
            }
            Operation::Wound { node, ref request } => {
                self.lock(node, rival, request);
                drop(self.part(node, rival).abort());
            }
            Operation::Steal(ref request) => {
                let log = self.shards[self.shard(request.positions.start)].1;
                let token = self.lock(self.logs[log].leader, rival, request);
                self.logs[log].flush();
                if let Some(token) =
                    token.filter(|_| !self.is_preparing || self.now < self.deadline)
                {
                    self.stolen.push((request.clone(), token));
                }
                drop(self.part(self.logs[log].leader, rival).abort());
                self.logs[log].flush();
            }
            Operation::RevokeIfDeposed { node, position } if node == self.leader(position) => {}
            Operation::RevokeIfDeposed { node, position } => {
                _ = self.nodes[node].revoke(KEYS[position]);
            }
            Operation::Prepare(ref positions) => positions
                .clone()
                .for_each(|position| self.prepare(position)),
            Operation::PrepareUnanswered { node, position } => {
                self.is_preparing = true;
                let locks = self.named(node, |other| other == position);
                drop(self.part(node, OWNER).prepare(locks));
            }
            Operation::Heartbeat => self.heartbeat(),
            Operation::Flush { log } => self.logs[log].flush(),
            Operation::Elect { node, log } => self.elect(node, log),
            Operation::HandOver { node, log } => {
                for (positions, _) in self.shards.iter().filter(|shard| shard.1 == log) {
                    drop(self.logs[log].leading().hand_over(span(positions)).unwrap());
                }
                self.logs[log].flush();
                self.logs[log].leading().resign();
                self.elect(node, log);
            }
            Operation::Follow { node, log } if node == self.logs[log].leader => {}
            Operation::Follow { node, log } => {
                self.logs[log].catch_up(node);
                self.logs[log].journals[node].resign();
            }
            Operation::SplitBefore(position)
            | Operation::MergeBefore(position)
            | Operation::MoveToOtherLog(position) => {
                self.reshape(operation, position);
            }
            Operation::Pass(time) => {
                self.now += time;
                self.clock.advance(time);
                self.nodes.iter().for_each(|node| _ = node.advance());
            }
            Operation::Deliver => self.deliver(),
        }
    }

    fn is_fully_prepared(&self) -> bool {
        let mut positions = self
            .locks
            .iter()
            .flat_map(|(lock, _)| lock.positions.clone());
        !self.locks.is_empty() && positions.all(|position| self.prepared[position])
    }

    fn is_held(&self, lock: &Request, token: FencingToken, position: usize) -> bool {
        let (node, is_shared) = (
            &self.nodes[self.leader(position)],
            lock.mode == Mode::Shared,
        );
        if lock.is_range {
            let mode = if is_shared {
                Mode::Exclusive
            } else {
                Mode::Shared
            };
            let (mut probe, space) = (node.transaction(OWNER + 1, SECOND), node.space(SPACE));
            return probe.try_lock_bytes(&space, KEYS[position], mode).is_err();
        }
        node.holders(KEYS[position]).unwrap().iter().any(|held| {
            held.owner.0 == OWNER && held.token >= token && (is_shared || held.mode == lock.mode)
        })
    }

    fn check(&self) {
        for (lock, token) in &self.locks {
            if self.now < self.deadline {
                let is_held = |position| self.is_held(lock, *token, position);
                assert!(lock.positions.clone().all(is_held), "I1: {lock:?} is free");
            }
            for (rival, _) in self.stolen.iter().filter(|(_, other)| other > token) {
                let conflicts = rival.is_range == lock.is_range
                    && lock.positions.contains(&rival.positions.start);
                assert!(!conflicts, "I1: a rival has had {lock:?}");
            }
        }
    }
}

/// Returns whether the transaction was fully prepared.
fn run(seed: u64) -> bool {
    let mut rng = Rng::with_seed(seed);
    let (forwards, operations) = (rng.bool(), script(&mut rng));
    let mut world = World::new(forwards);
    for (index, operation) in operations.iter().enumerate() {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            world.take(operation, index as u64 + 1);
            if world.is_fully_prepared() {
                world.check();
            }
        }));
        if outcome.is_err() {
            for operation in &operations[..=index] {
                eprintln!("{operation:?}");
            }
            panic!("seed {seed} fails at the last of these steps (forwarding: {forwards})");
        }
    }
    world.is_fully_prepared()
}

#[test]
fn a_fully_prepared_transaction_has_its_locks_through_random_elections() {
    let seeds =
        std::env::var("TENURE_TEST_SEEDS").map_or(sample(SEEDS), |count| count.parse().unwrap());
    let prepared: u64 = (0..seeds).map(run).map(u64::from).sum();
    println!("{prepared} of {seeds} seeds were fully prepared");
    assert!(seeds < 50 || prepared >= seeds / 4, "too few were checked");
}
