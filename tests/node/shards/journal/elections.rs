//! One transaction of a coordinator under random elections: three nodes, two logs, and deposed
//! leaders that go on working and lead again.
//!
//! A deposed leader applies its log only when the script says so. Until then it grants, wounds and
//! revokes, and commits none of it. Once `prepare` has succeeded, each operation checks I1:
//!
//! 1. Its locks are held until the deadline that its heartbeats were promised.
//! 2. No rival has durably had one of its locks since that was granted.
//!
//! `TENURE_TEST_SEEDS=10000` sets the number of seeds. A failure prints its seed and its script.

use std::ops::Range;

use fastrand::Rng;
use tenure::Timestamp;
use tenure_test_support::effort::sample;

use super::group::Log;
use super::*;

const SEEDS: u64 = 300;
/// A position is an index of a key. Each key lies between two bounds, at which shards may split.
const KEYS: [&str; 4] = ["b", "d", "p", "x"];
const BOUNDS: [&str; 5] = ["", "c", "m", "t", ""];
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
    Prepare,
    PrepareUnanswered {
        node: usize,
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
    /// A follower catches up.
    Follow {
        node: usize,
        log: usize,
    },
    SplitBefore(usize),
    MergeBefore(usize),
    MoveToOtherLog(usize),
    Pass(Duration),
    /// Late copies of the requests so far reach their leaders.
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
            0..=3 if is_preparing => Operation::PrepareUnanswered { node },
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
            12 if is_preparing => Operation::Prepare,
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
        operations.extend(is_preparing.then_some(Operation::Prepare));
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

/// The nodes, and what the coordinator knows.
struct World<'g> {
    group: &'g Group,
    transaction: Transaction<'g>,
    /// The positions and the log of each shard, in their order.
    shards: Vec<(Range<usize>, usize)>,
    /// Each has one position.
    locks: Vec<(Request, FencingToken)>,
    /// The durable locks of rivals, except those that came after the deadline.
    stolen: Vec<(Request, FencingToken)>,
    /// Set once it is prepared.
    deadline: Option<Timestamp>,
}

async fn lock(
    node: &Node,
    transaction: &mut Transaction<'_>,
    request: &Request,
) -> Result<FencingToken, AcquireError> {
    let (first, last) = (
        KEYS[request.positions.start],
        KEYS[request.positions.end - 1],
    );
    if request.is_range {
        let space = node.space(SPACE);
        transaction
            .lock_byte_range(&space, first..=last, request.mode)
            .await
    } else {
        transaction.lock(first, request.mode).await
    }
}

/// A rival with its token, unless the request has to wait for more than a wound.
fn attack<'n>(
    node: &'n Node,
    owner: u64,
    request: &Request,
) -> (Transaction<'n>, Option<FencingToken>) {
    let mut rival = node.transaction(owner, TTL).with_age(owner);
    let mut call = Task::new(lock(node, &mut rival, request));
    let token = call.poll().or_else(|| call.poll()).and_then(Result::ok);
    drop(call);
    (rival, token)
}

impl World<'_> {
    fn shard(&self, position: usize) -> usize {
        self.shards.partition_point(|shard| shard.0.end <= position)
    }

    fn log(&self, position: usize) -> usize {
        self.shards[self.shard(position)].1
    }

    fn leader(&self, position: usize) -> usize {
        self.group.logs[self.log(position)].leader.get()
    }

    fn is_before_deadline(&self) -> bool {
        (self.deadline).is_none_or(|deadline| self.group.client.now() < deadline)
    }

    fn flush(&self, log: usize) {
        let log = &self.group.logs[log];
        log.commit(log.leader.get());
    }

    /// Splits, merges or moves the shard of that position, if it can.
    fn reshape(&mut self, operation: &Operation, position: usize) {
        let (group, index) = (self.group, self.shard(position));
        let (positions, log) = self.shards[index].clone();
        let leader = group.logs[log].leading();
        let change = match operation {
            Operation::SplitBefore(_) if positions.start < position => {
                let (left, right) = (positions.start..position, position..positions.end);
                let change = leader.split(span(&left), span(&right));
                self.shards[index].0 = right;
                self.shards.insert(index, (left, log));
                change
            }
            Operation::MergeBefore(_)
                if positions.start == position && self.shards[index - 1].1 == log =>
            {
                let (left, _) = self.shards.remove(index - 1);
                self.shards[index - 1].0.start = left.start;
                leader.merge(span(&left), span(&positions))
            }
            Operation::MoveToOtherLog(_) => {
                // A node opens the shard only when it knows that it has left the other log.
                (0..3).for_each(|node| group.logs[log].catch_up(node));
                self.shards[index].1 = 1 - log;
                return group.move_to(&span(&positions), log, 1 - log as u64);
            }
            _ => return,
        };
        self.flush(log);
        assert_eq!(change.now(), Some(Ok(())));
    }

    fn lock(&mut self, request: &Request) {
        let client = &self.group.client;
        let Ok(token) = self.group.run(lock(client, &mut self.transaction, request)) else {
            return;
        };
        for position in request.positions.clone() {
            let of_range = self
                .transaction
                .token_at(&client.space(SPACE), KEYS[position]);
            let piece = Request {
                positions: position..position + 1,
                ..*request
            };
            self.locks.push((
                piece,
                of_range.filter(|_| request.is_range).unwrap_or(token),
            ));
        }
    }

    /// Takes the answer to a `prepare` or a heartbeat.
    fn confirm(&mut self, answer: Result<(), TransactionError>, prepares: bool) {
        let is_prepared = self.deadline.is_some();
        if is_prepared && self.is_before_deadline() {
            // A deposed leader keeps a request until its wait for a commit fails.
            let has_two_leaders =
                |log: &Log| log.replicas.iter().filter(|own| own.is_leader()).count() > 1;
            let may_be_silent = self.group.logs.iter().any(has_two_leaders);
            let is_silent = may_be_silent && answer == Err(TransactionError::Unanswered);
            assert!(answer.is_ok() || is_silent, "I3: {answer:?}");
        }
        if answer.is_ok() && (prepares || is_prepared) {
            self.deadline = self.transaction.deadline();
        }
    }

    /// `rival` is an owner that no other operation has.
    fn take(&mut self, operation: &Operation, rival: u64) {
        let group = self.group;
        match *operation {
            Operation::Lock(ref request) => self.lock(request),
            Operation::LockUnanswered { node, ref request } => {
                let call = lock(&group.client, &mut self.transaction, request);
                group.give_up(Route::OneWayTo(node), call);
            }
            Operation::Wound { node, ref request } => drop(attack(&group[node], rival, request)),
            Operation::Steal(ref request) => {
                let position = request.positions.start;
                let (thief, token) = attack(&group[self.leader(position)], rival, request);
                self.flush(self.log(position));
                if let Some(token) = token.filter(|_| self.is_before_deadline()) {
                    self.stolen.push((request.clone(), token));
                }
                drop(thief);
                self.flush(self.log(position));
            }
            Operation::RevokeIfDeposed { node, position } if node == self.leader(position) => {}
            Operation::RevokeIfDeposed { node, position } => _ = group[node].revoke(KEYS[position]),
            Operation::Prepare => {
                let answer = group.run(self.transaction.prepare_async());
                self.confirm(answer, true);
            }
            Operation::PrepareUnanswered { node } => {
                group.give_up(Route::OneWayTo(node), self.transaction.prepare_async());
            }
            Operation::Heartbeat => {
                let answer = group.run(self.transaction.keep_alive_async());
                self.confirm(answer.map(drop), false);
            }
            Operation::Flush { log } => self.flush(log),
            Operation::Elect { node, log } => group.logs[log].usurp(node),
            Operation::HandOver { node, log } => {
                let hand_over = || {
                    let change = group.logs[log].leading().hand_over();
                    self.flush(log);
                    change.now().unwrap()
                };
                // The first attempt fails if the log has stalled.
                hand_over().or_else(|_| hand_over()).unwrap();
                group.logs[log].usurp(node);
            }
            Operation::Follow { node, log } => group.logs[log].catch_up(node),
            Operation::SplitBefore(position)
            | Operation::MergeBefore(position)
            | Operation::MoveToOtherLog(position) => {
                self.reshape(operation, position);
            }
            Operation::Pass(time) => group.advance(time),
            Operation::Deliver => group.replay(Route::OneWay),
        }
    }

    fn is_held(&self, lock: &Request, token: FencingToken) -> bool {
        let position = lock.positions.start;
        let (node, is_shared) = (
            &self.group[self.leader(position)],
            lock.mode == Mode::Shared,
        );
        if lock.is_range {
            let mode = if is_shared {
                Mode::Exclusive
            } else {
                Mode::Shared
            };
            let (mut probe, space) = (node.transaction(OWNER + 1, SECOND), node.space(SPACE));
            let answer = probe.try_lock_bytes(&space, KEYS[position], mode);
            return matches!(answer, Err(AcquireError::Held { .. }));
        }
        node.local_holders(KEYS[position])
            .unwrap()
            .iter()
            .any(|held| {
                held.owner.0 == OWNER
                    && held.token >= token
                    && (is_shared || held.mode == lock.mode)
            })
    }

    fn check(&self) {
        for (lock, token) in &self.locks {
            if self.is_before_deadline() {
                assert!(self.is_held(lock, *token), "I1: {lock:?} is free");
            }
            for (rival, _) in self.stolen.iter().filter(|(_, other)| other > token) {
                let conflicts =
                    rival.is_range == lock.is_range && rival.positions == lock.positions;
                assert!(!conflicts, "I1: a rival has had {lock:?}");
            }
        }
    }
}

/// Returns whether the transaction was prepared.
fn run(seed: u64) -> bool {
    let (operations, group) = (script(&mut Rng::with_seed(seed)), with_two_logs());
    let mut world = World {
        group: &group,
        transaction: group.begin(OWNER),
        shards: vec![(0..2, 0), (2..4, 1)],
        locks: vec![],
        stolen: vec![],
        deadline: None,
    };
    for (index, operation) in operations.iter().enumerate() {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            world.take(operation, index as u64 + 1);
            if world.deadline.is_some() {
                world.check();
            }
        }));
        if outcome.is_err() {
            for operation in &operations[..=index] {
                eprintln!("{operation:?}");
            }
            panic!("seed {seed} fails at the last of these steps");
        }
    }
    world.deadline.is_some()
}

#[test]
fn a_fully_prepared_transaction_has_its_locks_through_random_elections() {
    let seeds =
        std::env::var("TENURE_TEST_SEEDS").map_or(sample(SEEDS), |count| count.parse().unwrap());
    let prepared: u64 = (0..seeds).map(run).map(u64::from).sum();
    println!("{prepared} of {seeds} seeds were fully prepared");
    assert!(seeds < 50 || prepared >= seeds / 4, "too few were checked");
}
