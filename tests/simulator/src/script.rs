//! A script: the options of a run and its operations, decoded from bytes. All lengths are in ticks
//! of 1 ms.
//!
//! An operation names slots, not earlier operations, and is skipped where it does not apply. So any
//! part of a script is a script.

use std::ops::Range;

use tenure::node::Routing;
use tenure::{Mode, Prevention, Victim};

use super::layout::{KEYS, LOGS, NODES, POSITIONS, Target, UNITS};

/// The slots of leases.
pub const LEASES: usize = 6;
/// The slots of groups: transactions, sessions, and one result of `acquire_all`.
pub const TRANSACTIONS: Range<usize> = 0..4;
pub const SESSIONS: Range<usize> = 4..6;
pub const SET: usize = 6;
/// A TTL that outlasts the run.
pub const LONG: u64 = 60_000;

#[derive(Clone, Debug)]
pub struct Script {
    pub setting: Setting,
    pub operations: Vec<Operation>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Terms {
    None,
    OfNodes,
    OfShards,
}

#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
pub struct Setting {
    pub routing: Routing,
    pub terms: Terms,
    /// The subject decides this.
    pub has_journals: bool,
    pub prevention: Option<Prevention>,
    pub victim: Victim,
    pub has_ages: bool,
    /// Of a shard, a plain manager or a replica.
    pub max_leases: Option<usize>,
    pub max_waiters_per_key: Option<usize>,
    /// A subscriber keeps all calls off the fast path.
    pub has_subscriber: bool,
    pub wakers_panic: bool,
    pub hash_seed: u8,
}

/// The options of an acquisition. Zero turns one off.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Options {
    pub lock_delay: u64,
    pub min_hold: u64,
    pub max_hold: u64,
    pub is_reentrant: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Style {
    Try,

    Wait,
    /// Waits, but is never polled after its grant. It can only be cancelled.
    Abandon,
    Replace,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Acquisition {
    pub key: usize,
    pub owner: u64,
    pub ttl: u64,
    pub mode: Mode,
    pub style: Style,
    pub options: Options,
    pub session: Option<usize>,
}

/// How a transaction or a session begins, if its slot is empty.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Begin {
    pub ttl: u64,
    pub age: u64,
    pub max_hold: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum GuardCall {
    Release,
    Drop,
    Renew(u64),
    Upgrade(Mode, u64),
    Downgrade,
    Watch,
    /// The lease goes on by token.
    Detach,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum TokenCall {
    Release,
    Renew(u64),
    SetTtl(u64),
    Transfer(u64),
    Validate,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum GroupCall {
    KeepAlive,
    /// Commits, closes or releases.
    Finish,
    /// Drops or aborts.
    Abort,
    Prepare,
    Restart,
    Save,
    RollBack(usize),
    Unlock(usize),
    /// Gives the guard up. The locks stay until their deadlines.
    Detach,
    Resume,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Change {
    /// So many of the four stages of a move: freeze, export, import, close. The hand-over of a log
    /// has two.
    Move {
        to: usize,
        stages: usize,
    },
    CallOff {
        exports: bool,
    },
    Split,
    Merge,
    RaiseEpoch,
    /// Stops the renewals of the term, or starts them again.
    ToggleTerm,
    TakeOver {
        to: usize,
    },
    Crash,
}

/// How the leader of a log gives way.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Handing {
    Close,
    /// After a flush, it learns of its successor from the log. Without one, its last delta commits
    /// just before the successor's claim.
    Late,
    /// The shard goes into the other log.
    OtherLog,
    Crash,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Failover {
    pub to: usize,
    pub flushes: bool,
    pub handing: Handing,
}

/// An operation of the logs. A unit stands for its shard, and a log with a node for a replica.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LogOperation {
    /// The leader of that unit cuts a delta, or proposes a lost one again.
    Cut(usize),
    Commit(usize),
    Lose(usize),
    /// That log commits an earlier delta again.
    Duplicate(usize, usize),
    Apply(usize, usize),
    /// All that was proposed is committed, and applied everywhere.
    Drain,
    /// The leader of that unit comes to rest.
    Rest(usize),
    Damage(usize, usize, usize),
    Skip(usize, usize),
    /// A follower starts from a snapshot, and has so many entries to replay.
    Restart(usize, usize, usize),
    /// A holder waits until its locks are durable.
    Await(Caller),
    Flush(usize),
    /// A trial takeover of that unit, from the replica of that node.
    Trial(usize, usize),
}

/// A slot whose call may wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Caller {
    Lease(usize),
    Group(usize),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operation {
    Acquire(usize, Acquisition),
    Guard(usize, GuardCall),
    Token(usize, TokenCall),
    Revoke(usize),
    LiftDelay(usize),
    Cancel(Caller),
    OpenSession(usize, usize, Begin),
    AcquireAll([usize; 3], u64),
    /// The last field says whether the call may wait.
    Lock(usize, Begin, Target, Mode, bool),
    Group(usize, GroupCall),
    /// Asks all guards whether they are live.
    Probe,
    Pass(u64),
    /// Moves the clocks to the deadline of that slot's lease, without a call of `advance`.
    Leap(usize),
    Shard(usize, Change),
    /// Only shards with a journal have these two.
    Log(LogOperation),
    FailOver(usize, Failover),
    BadTtl(usize),
    /// Makes the table grow and shrink.
    Crowd,
    /// Compares all that the nodes list, and restores a checkpoint.
    Snapshot,
}

/// Reads choices from bytes, and zeros after their end.
struct Decoder<'b> {
    bytes: &'b [u8],
    /// Few keys make for many conflicts.
    keys: Vec<usize>,
    /// Transactions mostly ask for permits of the first key.
    has_semaphore: bool,
}

impl Script {
    pub fn from_bytes(bytes: &[u8]) -> Self {
        let mut decoder = Decoder {
            bytes,
            keys: vec![],
            has_semaphore: false,
        };
        let setting = decoder.setting();
        decoder.has_semaphore = decoder.one_in(3);
        decoder.keys = (0..2 + decoder.below(5))
            .map(|_| decoder.below(KEYS))
            .collect();
        // Each script has a mix of its own: of leases, transactions, shards and time.
        let weights = [0; 4].map(|_| decoder.pick(&[1, 2, 4]));
        let kinds: Vec<_> = (0..4)
            .flat_map(|kind| vec![kind; weights[kind] * [3, 3, 1, 1][kind]])
            .collect();
        // The operations of the logs are read from the other end, so that all subjects get the same
        // other operations.
        let reversed: Vec<_> = bytes.iter().rev().copied().collect();
        let mut of_logs = Decoder {
            bytes: &reversed,
            keys: decoder.keys.clone(),
            has_semaphore: false,
        };
        let (mut operations, pause) = (vec![], of_logs.pick(&[1, 2, 2, 4]));
        while !decoder.bytes.is_empty() {
            let operation = match decoder.pick(&kinds) {
                0 => decoder.lease_operation(),
                1 => decoder.transaction_operation(),
                2 => decoder.shard_operation(),
                _ => decoder.time_operation(),
            };
            operations.extend(decoder.with_company(operation));
            if !of_logs.bytes.is_empty() && of_logs.one_in(pause) {
                operations.extend(of_logs.log_operations());
            }
        }
        Self {
            setting,
            operations,
        }
    }
}

impl Decoder<'_> {
    fn below(&mut self, end: usize) -> usize {
        self.bytes
            .split_off_first()
            .map_or(0, |&byte| usize::from(byte) % end)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == count - 1
    }

    fn key(&mut self) -> usize {
        let at = self.below(self.keys.len());
        self.keys[at]
    }

    fn ttl(&mut self) -> u64 {
        self.pick(&[LONG, LONG, 30, 30, 20, 12, 7, 4])
    }

    fn option(&mut self) -> u64 {
        self.pick(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 5, 14, 40])
    }

    fn mode(&mut self) -> Mode {
        use Mode::{
            Exclusive, IntentionExclusive, IntentionShared, Shared, SharedIntentionExclusive,
        };
        let rare = self.pick(&[
            IntentionShared,
            IntentionExclusive,
            SharedIntentionExclusive,
        ]);
        self.pick(&[Exclusive, Exclusive, Shared, Shared, rare])
    }

    fn whole_move(&mut self, unit: usize) -> Operation {
        let to = self.below(NODES);
        Operation::Shard(unit, Change::Move { to, stages: 4 })
    }

    /// Adds the operations without which this one would seldom matter.
    fn with_company(&mut self, operation: Operation) -> Vec<Operation> {
        match operation {
            Operation::Acquire(slot, acquisition) => self.around_acquisition(slot, acquisition),
            Operation::AcquireAll(..) => vec![Operation::Group(SET, GroupCall::Finish), operation],
            Operation::Lock(slot, begin, semaphore, permit @ Mode::Permit { .. }, _)
                if self.one_in(4) =>
            {
                self.cycle_through(slot, begin, (semaphore, permit))
            }
            // A range lies in two shards, one of which may then leave.
            Operation::Lock(slot, _, Target::Range(first, last), ..)
                if first / 2 < last / 2 && self.one_in(3) =>
            {
                let (moved, probe) = (self.whole_move(last / 2), Operation::Probe);
                vec![
                    Operation::Group(slot, GroupCall::Finish),
                    Operation::Shard(last / 2, Change::Split),
                    operation,
                    self.pick(&[moved, probe]),
                ]
            }
            Operation::Leap(slot) => {
                let calls = [
                    Operation::Guard(slot, GuardCall::Renew(7)),
                    Operation::Token(slot, TokenCall::Renew(7)),
                    self.lease_operation(),
                ];
                vec![operation, self.pick(&calls)]
            }
            Operation::Shard(unit, Change::TakeOver { .. } | Change::RaiseEpoch)
                if self.one_in(2) =>
            {
                let toggle = Operation::Shard(unit, Change::ToggleTerm);
                vec![toggle, Operation::Pass(16), operation, toggle]
            }
            Operation::Group(slot, GroupCall::Resume | GroupCall::RollBack(_))
                if self.one_in(2) =>
            {
                let key = self.key();
                let lock =
                    Operation::Lock(slot, self.begin(), Target::Key(key), self.mode(), false);
                let save = Operation::Group(slot, GroupCall::Save);
                vec![save, lock, self.whole_move(key / 2), operation]
            }
            _ => vec![operation],
        }
    }

    fn around_acquisition(&mut self, slot: usize, acquisition: Acquisition) -> Vec<Operation> {
        let (key, operation) = (acquisition.key, Operation::Acquire(slot, acquisition));
        if let Some(session) = acquisition.session {
            let heartbeat = Operation::Group(session, GroupCall::KeepAlive);
            let mut all = vec![
                Operation::OpenSession(session, key, self.begin()),
                operation,
            ];
            // The old session may be over, or on another node.
            if self.one_in(3) {
                all.insert(0, Operation::Group(session, GroupCall::Finish));
            }
            match self.below(6) {
                0 => all.extend([self.whole_move(key / 2), Operation::Probe, heartbeat]),
                1 | 2 => all.extend([Operation::Pass(2), heartbeat]),
                _ => {}
            }
            all
        } else if acquisition.style == Style::Abandon && self.one_in(2) {
            let cancel = Operation::Cancel(Caller::Lease(slot));
            vec![
                operation,
                Operation::Revoke(key),
                self.whole_move(key / 2),
                cancel,
            ]
        } else {
            vec![operation]
        }
    }

    /// Two new transactions take a permit and another key in opposite orders.
    fn cycle_through(
        &mut self,
        slot: usize,
        begin: Begin,
        (semaphore, permit): (Target, Mode),
    ) -> Vec<Operation> {
        let (other, key) = ((slot + 1) % TRANSACTIONS.len(), self.below(KEYS));
        let lock = |slot| Operation::Lock(slot, begin, Target::Key(key), Mode::Exclusive, true);
        let take_permit = |slot| Operation::Lock(slot, begin, semaphore, permit, true);
        vec![
            Operation::Group(slot, GroupCall::Abort),
            Operation::Group(other, GroupCall::Abort),
            take_permit(slot),
            lock(other),
            lock(slot),
            take_permit(other),
            Operation::Pass(12),
        ]
    }

    fn setting(&mut self) -> Setting {
        let slots = UNITS as u32;
        let prevention = self.pick(&[None, Some(Prevention::WaitDie), Some(Prevention::WoundWait)]);
        Setting {
            routing: self.pick(&[
                Routing::Hashed { slots },
                Routing::Caller { slots },
                Routing::Ranges,
            ]),
            terms: self.pick(&[Terms::None, Terms::OfNodes, Terms::OfShards]),
            has_journals: false,
            prevention,
            victim: self.pick(&[Victim::Requester, Victim::Youngest, Victim::FewestLocks]),
            has_ages: !self.one_in(3) || prevention.is_some(),
            max_leases: self.one_in(5).then_some(4),
            max_waiters_per_key: self.one_in(6).then_some(2),
            has_subscriber: self.one_in(4),
            wakers_panic: self.one_in(4),
            hash_seed: self.below(256) as u8,
        }
    }

    fn begin(&mut self) -> Begin {
        Begin {
            ttl: self.ttl(),
            age: self.below(8) as u64,
            max_hold: self.option(),
        }
    }

    fn acquisition(&mut self) -> Acquisition {
        use Style::{Abandon, Replace, Try, Wait};
        let (mode, permit) = (
            self.mode(),
            Mode::Permit {
                of: self.pick(&[2, 2, 3]),
            },
        );
        let rare = self.pick(&[Abandon, Abandon, Replace]);
        let plain = Acquisition {
            key: self.key(),
            owner: self.pick(&[1, 2]),
            ttl: self.ttl(),
            mode: Mode::Exclusive,
            style: Try,
            options: Options::default(),
            session: None,
        };
        // These take the fast path.
        if self.one_in(4) {
            return plain;
        }
        Acquisition {
            mode: if self.one_in(8) { permit } else { mode },
            style: self.pick(&[Try, Try, Wait, Wait, Wait, Wait, Try, rare]),
            options: Options {
                lock_delay: self.option(),
                min_hold: self.option(),
                max_hold: self.option(),
                is_reentrant: self.one_in(3),
            },
            session: self
                .one_in(4)
                .then(|| SESSIONS.start + self.below(SESSIONS.len())),
            ..plain
        }
    }

    fn lease_operation(&mut self) -> Operation {
        let slot = self.below(LEASES);
        let group = SESSIONS.start + slot % 3;
        match self.below(40) {
            0..11 => Operation::Acquire(slot, self.acquisition()),
            11..15 => Operation::Guard(slot, GuardCall::Release),
            15..18 => Operation::Guard(slot, GuardCall::Drop),
            18..20 => Operation::Guard(slot, GuardCall::Renew(self.ttl())),
            20..22 => Operation::Guard(slot, GuardCall::Upgrade(self.mode(), self.ttl())),
            22 => Operation::Guard(slot, GuardCall::Downgrade),
            23 => Operation::Guard(slot, GuardCall::Watch),
            24..28 => {
                use TokenCall::{Release, Renew, SetTtl, Transfer, Validate};
                let ttl = self.ttl();
                Operation::Token(
                    slot,
                    self.pick(&[
                        Release,
                        Release,
                        Renew(ttl),
                        Renew(ttl),
                        SetTtl(ttl),
                        Transfer(3),
                        Validate,
                    ]),
                )
            }
            28 => Operation::Revoke(self.key()),
            29 => Operation::LiftDelay(self.key()),
            30..32 => Operation::Cancel(Caller::Lease(slot)),
            32 | 38 => Operation::AcquireAll([self.key(), self.key(), self.key()], self.ttl()),
            33..37 => Operation::Group(group, GroupCall::KeepAlive),
            37 => Operation::Group(group, self.pick(&[GroupCall::Finish, GroupCall::Abort])),
            _ => Operation::Probe,
        }
    }

    fn transaction_operation(&mut self) -> Operation {
        use GroupCall::{
            Abort, Detach, Finish, KeepAlive, Prepare, Restart, Resume, RollBack, Save, Unlock,
        };
        let slot = self.below(TRANSACTIONS.len());
        let target = match self.below(20) {
            0..7 => Target::Key(self.key()),
            7..11 => {
                let first = self.below(POSITIONS);
                Target::Range(
                    first,
                    (first + self.pick(&[0, 0, 1, 1, 2, 4])).min(POSITIONS - 1),
                )
            }
            11 => return Operation::Cancel(Caller::Group(slot)),
            12..17 => {
                let at = self.below(3);
                return Operation::Group(
                    slot,
                    self.pick(&[KeepAlive, Finish, Finish, Save, RollBack(at)]),
                );
            }
            _ => {
                let at = self.below(3);
                return Operation::Group(
                    slot,
                    self.pick(&[Save, Abort, Prepare, Restart, Unlock(at), Detach, Resume]),
                );
            }
        };
        let mode = match target {
            Target::Key(key) if self.has_semaphore && key == self.keys[0] && !self.one_in(6) => {
                Mode::Permit {
                    of: self.pick(&[1, 1, 2, 2, 3]),
                }
            }
            _ => self.mode(),
        };
        Operation::Lock(slot, self.begin(), target, mode, !self.one_in(4))
    }

    fn shard_operation(&mut self) -> Operation {
        let (unit, to) = (self.below(UNITS), self.below(NODES));
        let change = match self.below(26) {
            0..12 => Change::Move {
                to,
                stages: self.pick(&[4, 4, 4, 1, 2, 3]),
            },
            12..15 => Change::CallOff {
                exports: self.one_in(2),
            },
            15..18 => Change::Split,
            18..21 => Change::Merge,
            21 => Change::RaiseEpoch,
            22..24 => Change::ToggleTerm,
            24 => Change::TakeOver { to },
            _ => self.pick(&[Change::TakeOver { to }, Change::Crash]),
        };
        Operation::Shard(unit, change)
    }

    fn log_operations(&mut self) -> Vec<Operation> {
        use LogOperation::{
            Apply, Await, Commit, Cut, Damage, Drain, Duplicate, Flush, Lose, Rest, Restart, Skip,
            Trial,
        };
        let (unit, number) = (self.key() / 2, self.below(256));
        let (log, node) = (usize::from(number % 5 == 0) % LOGS, number % NODES);
        let operations = match self.below(40) {
            0..6 => vec![Cut(unit)],
            6..9 => vec![Commit(number)],
            9..12 => vec![Cut(unit), Commit(number), Apply(log, node)],
            12..15 => vec![Cut(unit), Drain],
            15..17 => vec![Apply(log, node)],
            17..20 => vec![Rest(unit), Trial(unit, node)],
            20 => vec![Cut(unit), Lose(number)],
            21 => vec![Duplicate(log, number)],
            22 => vec![Damage(log, node, number)],
            23..25 => vec![Skip(log, node)],
            25 => vec![Restart(log, node, number % 7)],
            26..29 => vec![Await(Caller::Lease(number % LEASES))],
            29..31 => vec![Await(Caller::Group(SESSIONS.start + number % 3))],
            31..33 => vec![Flush(unit)],
            33..35 => vec![Trial(unit, number % (NODES + 1))],
            _ => {
                use Handing::{Close, Crash, Late, OtherLog};
                let failover = Failover {
                    to: node,
                    flushes: number % 4 > 0,
                    handing: self.pick(&[Close, Close, Late, Late, OtherLog, Crash]),
                };
                return vec![Operation::FailOver(unit, failover)];
            }
        };
        operations.into_iter().map(Operation::Log).collect()
    }

    fn time_operation(&mut self) -> Operation {
        match self.below(64) {
            0..44 => Operation::Pass(self.pick(&[1, 1, 2, 3, 5, 11])),
            44..57 => Operation::Leap(self.below(LEASES)),
            57..61 => Operation::Snapshot,
            61..63 => Operation::BadTtl(self.key()),
            _ => self.pick(&[Operation::Crowd, Operation::Probe]),
        }
    }
}
