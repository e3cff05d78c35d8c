//! Makes the program of a seed. No operation depends on an answer, so each release runs the same
//! operations.

use tenure::Mode;
use tenure::node::Routing;

pub(super) const NODES: usize = 3;
/// Each has one key, and can be a shard by itself.
pub(super) const POSITIONS: usize = 4;

/// The programs of the earlier seeds use only the API of 0.2.0.
pub(super) const FIRST_WITH_SPANS: u64 = 1_200;
pub(super) const SEEDS: u64 = 1_600;

/// The one holder whose calls a program makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    TransactionById,
    SessionById,
    Transaction,
    Session,
    Leases,
}

/// The fate of a request for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    Once,
    Twice,
    /// It arrives only as a [`Operation::LateRequest`].
    Lost,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) position: usize,
    pub(super) is_range: bool,
    pub(super) mode: Mode,
}

/// A call for the holder as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Heartbeat,
    /// Of the last request.
    Rollback,
    Prepare,
    Commit,
    Abort,
}

/// A change of the shard or the key at a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Move,
    /// The next node has only what a journal has committed.
    Failover,
    Split,
    Merge,
    Revocation,
    /// An older transaction asks for the key.
    Wound,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Ask(Request, Delivery),
    /// A copy of the last request.
    LateRequest,
    Order(Order),
    Event(Event, usize),
    Seconds(u64),
    /// The journals commit.
    Replicate,
    /// The network loses the calls that the next operation forwards.
    LoseCalls,
    /// All forwarded calls arrive again.
    RetryCalls,
    /// Reads the holders of the keys.
    Look,
}

/// The nodes to which a caller by id sends its orders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Addressing {
    /// Those to which it has sent its requests. They forward.
    FirstNodes,
    /// Those that serve its keys now.
    PresentNodes,
    /// The same, by `within`.
    Spans,
    /// The same, and it waits for `durable`.
    DurableSpans,
}

#[derive(Debug)]
pub(super) struct Script {
    pub(super) kind: Kind,
    pub(super) routing: Routing,
    pub(super) has_journals: bool,
    /// The first node of each half of the positions.
    pub(super) homes: [usize; 2],
    pub(super) addressing: Addressing,
    /// The node of this position gets the orders even without a request.
    pub(super) participant: Option<usize>,
    pub(super) commit_names_locks: bool,
    pub(super) operations: Vec<Operation>,
}

const fn ask(position: usize, mode: Mode) -> Operation {
    Operation::Ask(
        Request {
            position,
            is_range: false,
            mode,
        },
        Delivery::Once,
    )
}

/// The operations of the first seeds. Chance rarely finds them.
const RARE: [&[Operation]; 2] = [
    &[
        ask(0, Mode::Shared),
        ask(0, Mode::Exclusive),
        Operation::Replicate,
        Operation::Event(Event::Failover, 0),
        Operation::Order(Order::Rollback),
        ask(0, Mode::Shared),
        Operation::Order(Order::Prepare),
    ],
    &[
        ask(0, Mode::Exclusive),
        Operation::Replicate,
        Operation::Event(Event::Wound, 0),
        Operation::Event(Event::Move, 0),
        ask(2, Mode::Exclusive),
        Operation::Order(Order::Heartbeat),
    ],
];

/// A linear congruential generator. That of a dependency might change with its version.
struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(0xd134_2543_de82_ef95).wrapping_add(1);
        (self.0 >> 40) as usize % limit
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn position(&mut self) -> usize {
        self.pick(&[0, 0, 0, 1, 2, 2, 3])
    }

    fn work(&mut self) -> Operation {
        let request = Request {
            position: self.position(),
            is_range: self.below(5) == 0,
            mode: self.pick(&[Mode::Shared, Mode::Exclusive]),
        };
        match self.below(12) {
            0..5 => Operation::Ask(request, Delivery::Once),
            5 => Operation::Ask(request, Delivery::Twice),
            6 => Operation::Ask(request, Delivery::Lost),
            7 => Operation::LateRequest,
            8 => Operation::Order(Order::Rollback),
            _ => Operation::Order(Order::Heartbeat),
        }
    }

    fn disturbance(&mut self, fault: Option<Event>) -> Operation {
        let position = self.position();
        match self.below(14) {
            0..3 => Operation::Event(Event::Move, position),
            3..6 => Operation::Event(fault.unwrap_or(Event::Move), position),
            6 => Operation::Event(Event::Split, position),
            7 => Operation::Event(Event::Merge, position),
            8 => Operation::Seconds(self.pick(&[7, 7, 21, 42])),
            9 | 10 => Operation::Replicate,
            11 => Operation::LoseCalls,
            12 => Operation::RetryCalls,
            _ => Operation::Look,
        }
    }

    /// The life of a holder, with one kind of fault besides moves, time and the network.
    fn operations(&mut self) -> Vec<Operation> {
        let mut calls: Vec<_> = (0..3 + self.below(6)).map(|_| self.work()).collect();
        let ending = self.pick::<&[Order]>(&[
            &[Order::Prepare, Order::Commit, Order::Commit],
            &[
                Order::Prepare,
                Order::Heartbeat,
                Order::Prepare,
                Order::Commit,
            ],
            &[Order::Prepare, Order::Rollback, Order::Commit],
            &[Order::Prepare, Order::Abort],
            &[Order::Commit, Order::Abort],
            &[Order::Abort, Order::Abort],
        ]);
        for &order in ending {
            calls.extend([Operation::Order(order), Operation::Look]);
        }
        calls.extend([Operation::Order(Order::Heartbeat), Operation::LateRequest]);
        let faults = [
            Event::Failover,
            Event::Failover,
            Event::Revocation,
            Event::Wound,
        ];
        let fault = faults.get(self.below(5)).copied();
        let mut operations = vec![];
        for call in calls {
            while !matches!(call, Operation::Look) && self.below(5) < 2 {
                operations.push(self.disturbance(fault));
            }
            operations.push(call);
        }
        operations
    }
}

impl Script {
    pub(super) fn of(seed: u64) -> Self {
        let mut dice = Dice(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29));
        let slots = POSITIONS as u32;
        let mut kinds = vec![Kind::TransactionById; 4];
        kinds.extend([Kind::SessionById; 2]);
        let mut addressings = [Addressing::Spans, Addressing::DurableSpans];
        if seed < FIRST_WITH_SPANS {
            kinds.extend([
                Kind::Transaction,
                Kind::Transaction,
                Kind::Session,
                Kind::Leases,
            ]);
            addressings = [Addressing::FirstNodes, Addressing::PresentNodes];
        }
        let script = Self {
            kind: dice.pick(&kinds),
            routing: dice.pick(&[
                Routing::Hashed { slots },
                Routing::Caller { slots },
                Routing::Ranges,
            ]),
            has_journals: dice.pick(&[false, true]),
            homes: [0, dice.below(2)],
            addressing: dice.pick(&addressings),
            participant: dice.pick(&[None, Some(0), Some(3)]),
            commit_names_locks: dice.below(3) > 0,
            operations: dice.operations(),
        };
        let Some(operations) = RARE.get(seed as usize) else {
            return script;
        };
        Self {
            kind: Kind::TransactionById,
            has_journals: true,
            homes: [0, 0],
            addressing: Addressing::PresentNodes,
            participant: None,
            operations: operations.to_vec(),
            ..script
        }
    }
}
