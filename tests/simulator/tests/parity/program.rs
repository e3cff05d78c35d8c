//! The operations of a program, and how a seed chooses them.
//!
//! Time passes in ticks of 100 ms, and each duration ends in the second half of one. So an answer
//! does not depend on the few milliseconds that a move may add to a lease.

use std::time::Duration;

use fastrand::Rng;
use tenure::Mode;

use crate::cluster::NAMES;

pub(crate) const TICK: u64 = 100;

/// A number of ticks, and a part of one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Time(pub(crate) u64);

pub(crate) const SHORTEST: Time = Time(3);

impl Time {
    pub(crate) fn ttl(self) -> Duration {
        Duration::from_millis(self.0 * TICK + 70)
    }

    /// It may follow a TTL.
    pub(crate) fn delay(self) -> Duration {
        Duration::from_millis(self.0 * TICK + 90)
    }
}

/// Chooses among the values of a kind that exist, from the newest.
pub(crate) type Pick = usize;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller {
    pub(crate) node: usize,
    /// It takes the form for tasks.
    pub(crate) awaits: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) key: usize,
    pub(crate) owner: u64,
    pub(crate) ttl: Time,
    pub(crate) mode: Mode,
    pub(crate) waits: bool,
    pub(crate) is_reentrant: bool,
    pub(crate) session: Option<Pick>,
    pub(crate) lock_delay: Option<Time>,
    pub(crate) min_hold: Option<Time>,
    pub(crate) max_hold: Option<Time>,
    pub(crate) has_floor: bool,
    /// It counts only in the mode of a permit.
    pub(crate) permits: Option<u32>,
    pub(crate) value: Option<&'static str>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Reshape {
    /// Split, merge, move or hand-over.
    pub(crate) kind: u8,
    pub(crate) from: usize,
    pub(crate) to: usize,
    pub(crate) at: usize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum GuardCall {
    Inspect,
    Renew(Time),
    Release,
    Drop,
    Panic,
    Detach,
    Downgrade,
    TryUpgrade(Mode, Time),
    Upgrade(Time),
    SetValue(&'static str),
    KeepPermits(u32),
    Watch,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum TokenCall {
    Validate,
    Renew(Time),
    RenewAtLeast(Time),
    Release,
    SetTtl(Time),
    Transfer(u64),
    SetValue(&'static str),
    KeepPermits(u32),
    Watch,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyCall {
    Holder,
    Holders,
    Revoke,
    LiftDelay,
    SetLimit(u32),
    ClearLimit,
    Replace(u64, Time),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum SessionCall {
    KeepAlive,
    AutoRenew(Time),
    Inspect,
    Watch,
    Close,
    Drop,
    Panic,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum SetCall {
    Inspect,
    Renew(Time),
    Watch,
    Release,
    Detach,
    Drop,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum TransactionCall {
    Lock(usize, Mode),
    LockAll([usize; 2], Mode),
    LockRange([usize; 2], Mode),
    Unlock(usize),
    Savepoint,
    Rollback,
    KeepAlive,
    Prepare,
    Commit,
    Restart,
    Drop,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum RecipeCall {
    Campaign { owner: u64, ttl: Time, waits: bool },
    Leader,
    Depose,
    Observe,
    KeepLeading(Pick),
    Proclaim(Pick, u8),
    Resign(Pick),
    RunOnce { key: usize, fails: bool },
    RunJob { fails: bool },
    Join(u64, Time),
    Rebalance(Pick),
    KeepMember(Pick),
    Leave(Pick),
    Members,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    Acquire(Caller, Request),
    /// Drops an acquisition or an upgrade that waits.
    Cancel(Pick),
    Guard(bool, Pick, GuardCall),
    Token(Caller, Pick, TokenCall),
    Key(Caller, usize, KeyCall),
    Open(usize, u64, Time, Option<Time>),
    Session(bool, Pick, SessionCall),
    /// With the owner, the TTL and the `max_hold`.
    AcquireAll(Caller, [usize; 2], u64, Time, Option<Time>),
    Set(Pick, SetCall),
    Begin(usize, u64, Time),
    Transaction(Pick, TransactionCall),
    Recipe(Caller, RecipeCall),
    Pass(u64),
    Reshape(Reshape),
}

/// The choices that hold for a whole program, so that its calls meet often.
struct Chooser<'r> {
    rng: &'r mut Rng,
    keys: Vec<usize>,
    owners: u64,
    /// One in so many requests has each option.
    rarity: u8,
    /// The weights of sessions, calls by token or key, sets, transactions, recipes and reshapes.
    weights: [u32; 6],
}

impl Chooser<'_> {
    fn key(&mut self) -> usize {
        *self.rng.choice(&self.keys).unwrap()
    }

    fn owner(&mut self) -> u64 {
        self.rng.u64(1..=self.owners)
    }

    fn time(&mut self) -> Time {
        Time(self.rng.choice([SHORTEST.0, 5, 9, 20, 20]).unwrap())
    }

    fn pick(&mut self) -> Pick {
        self.rng.choice([0, 0, 0, 1, 1, 2, 3]).unwrap()
    }

    fn option(&mut self) -> Option<Time> {
        (self.rng.u8(..self.rarity) == 0).then(|| self.time())
    }

    fn caller(&mut self) -> Caller {
        Caller {
            node: self.rng.usize(..2),
            awaits: self.rng.bool(),
        }
    }

    fn mode(&mut self) -> Mode {
        match self.rng.u8(..12) {
            0..5 => Mode::Exclusive,
            5..9 => Mode::Shared,
            9 => Mode::Permit { of: 2 },
            10 => Mode::IntentionShared,
            _ => Mode::IntentionExclusive,
        }
    }

    fn request(&mut self) -> Request {
        Request {
            key: self.key(),
            owner: self.owner(),
            ttl: self.time(),
            mode: self.mode(),
            waits: self.rng.u8(..3) == 0,
            is_reentrant: self.rng.u8(..self.rarity) < 2,
            session: (self.weights[0] > 0 && self.rng.bool()).then(|| self.pick()),
            lock_delay: self.option(),
            min_hold: self.option(),
            max_hold: self.option(),
            has_floor: self.option().is_some(),
            permits: None,
            value: None,
        }
    }

    fn value(&mut self) -> &'static str {
        self.rng.choice(["", "a", "b", "c"]).unwrap()
    }

    /// A request with a value and mostly with permits, or a change of those or of their limit.
    fn operation_with_attributes(&mut self) -> Operation {
        let count = self.rng.choice([1, 1, 2, 2, 3, 5]).unwrap();
        let (caller, pick) = (self.caller(), self.pick());
        match self.rng.u8(..12) {
            0 => Operation::Guard(caller.awaits, pick, GuardCall::SetValue(self.value())),
            1 => Operation::Guard(caller.awaits, pick, GuardCall::KeepPermits(count)),
            2 => Operation::Token(caller, pick, TokenCall::SetValue(self.value())),
            3 => Operation::Token(caller, pick, TokenCall::KeepPermits(count)),
            4 => Operation::Key(caller, self.key(), KeyCall::SetLimit(self.rng.u32(1..8))),
            5 => Operation::Key(caller, self.key(), KeyCall::ClearLimit),
            _ => {
                let mut request = self.request();
                if self.rng.u8(..4) > 0 {
                    request.mode = Mode::Permit { of: 4 };
                }
                // A coordinator renews at other moments, so `Held` might name another sharer.
                request
                    .max_hold
                    .take_if(|_| request.mode != Mode::Exclusive);
                request.permits = Some(count);
                request.value = self.rng.bool().then(|| self.value());
                Operation::Acquire(caller, request)
            }
        }
    }

    fn guard_call(&mut self) -> GuardCall {
        match self.rng.u8(..16) {
            0..3 => GuardCall::Inspect,
            3..5 => GuardCall::Renew(self.time()),
            5..7 => GuardCall::Release,
            7 => GuardCall::Drop,
            8 => GuardCall::Panic,
            9..11 => GuardCall::Detach,
            11 => GuardCall::Downgrade,
            12 => GuardCall::TryUpgrade(self.mode(), self.time()),
            13 => GuardCall::Upgrade(self.time()),
            _ => GuardCall::Watch,
        }
    }

    fn call_by_token_or_key(&mut self) -> Operation {
        let call = match self.rng.u8(..16) {
            0..2 => Ok(TokenCall::Validate),
            2..4 => Ok(TokenCall::Renew(self.time())),
            4 => Ok(TokenCall::RenewAtLeast(self.time())),
            5..8 => Ok(TokenCall::Release),
            8 => Ok(TokenCall::SetTtl(self.time())),
            9 => Ok(TokenCall::Transfer(self.owner())),
            10 => Ok(TokenCall::Watch),
            11 => Err(KeyCall::Holder),
            12 => Err(KeyCall::Holders),
            13 => Err(KeyCall::Revoke),
            14 => Err(KeyCall::LiftDelay),
            _ => Err(KeyCall::Replace(self.owner(), self.time())),
        };
        match call {
            Ok(call) => Operation::Token(self.caller(), self.pick(), call),
            Err(call) => Operation::Key(self.caller(), self.key(), call),
        }
    }

    fn session_operation(&mut self) -> Operation {
        let call = match self.rng.u8(..16) {
            0..4 => {
                return Operation::Open(
                    self.rng.usize(..2),
                    self.owner(),
                    self.time(),
                    self.option(),
                );
            }
            4..8 => SessionCall::KeepAlive,
            8..10 => SessionCall::Inspect,
            10 => SessionCall::Watch,
            11 => SessionCall::Close,
            12 => SessionCall::Drop,
            13..15 => SessionCall::AutoRenew(self.time()),
            _ => SessionCall::Panic,
        };
        Operation::Session(self.rng.bool(), self.pick(), call)
    }

    fn set_operation(&mut self) -> Operation {
        let keys = [self.key(), self.key()];
        let call = match self.rng.u8(..9) {
            0..3 => {
                let max_hold = self.rng.bool().then(|| self.time());
                return Operation::AcquireAll(
                    self.caller(),
                    keys,
                    self.owner(),
                    self.time(),
                    max_hold,
                );
            }
            3 => SetCall::Inspect,
            4 => SetCall::Renew(self.time()),
            5 => SetCall::Watch,
            6 => SetCall::Release,
            7 => SetCall::Detach,
            _ => SetCall::Drop,
        };
        Operation::Set(self.pick(), call)
    }

    fn transaction_operation(&mut self) -> Operation {
        let keys = [self.key(), self.key()];
        let mode = self.rng.choice([Mode::Shared, Mode::Exclusive]).unwrap();
        let call = match self.rng.u8(..20) {
            // Each transaction is an owner of its own.
            0..4 => {
                return Operation::Begin(
                    self.rng.usize(..2),
                    self.rng.u64(10..1 << 32),
                    self.time(),
                );
            }
            4..9 => TransactionCall::Lock(keys[0], mode),
            9 => TransactionCall::LockAll(keys, mode),
            10..12 => TransactionCall::LockRange(keys, mode),
            12 => TransactionCall::Unlock(keys[0]),
            13 => TransactionCall::Savepoint,
            14 => TransactionCall::Rollback,
            15 => TransactionCall::KeepAlive,
            16 => TransactionCall::Prepare,
            17 => TransactionCall::Commit,
            18 => TransactionCall::Restart,
            _ => TransactionCall::Drop,
        };
        Operation::Transaction(self.pick(), call)
    }

    fn recipe_operation(&mut self) -> Operation {
        let call = match self.rng.u8(..21) {
            0..3 => RecipeCall::Campaign {
                owner: self.owner(),
                ttl: self.time(),
                waits: self.rng.bool(),
            },
            3 => RecipeCall::Leader,
            4 => RecipeCall::Depose,
            5 => RecipeCall::Observe,
            6 => RecipeCall::KeepLeading(self.pick()),
            7 => RecipeCall::Resign(self.pick()),
            8 => RecipeCall::RunOnce {
                key: self.key(),
                fails: self.rng.bool(),
            },
            9..11 => RecipeCall::Join(self.rng.u64(1..4), self.time()),
            11..15 => RecipeCall::Rebalance(self.pick()),
            15 => RecipeCall::KeepMember(self.pick()),
            16 => RecipeCall::Leave(self.pick()),
            17 => RecipeCall::Proclaim(self.pick(), self.rng.u8(..3)),
            18..20 => RecipeCall::RunJob {
                fails: self.rng.bool(),
            },
            _ => RecipeCall::Members,
        };
        Operation::Recipe(self.caller(), call)
    }

    fn operation(&mut self) -> Operation {
        let weights = [[10, 10, 1, 4].as_slice(), &self.weights].concat();
        let mut left = self.rng.u32(..weights.iter().sum::<u32>());
        let is_chosen = |weight: &u32| left.checked_sub(*weight).map(|rest| left = rest).is_none();
        match weights.iter().position(is_chosen).unwrap() {
            0 => Operation::Acquire(self.caller(), self.request()),
            1 => Operation::Guard(self.rng.bool(), self.pick(), self.guard_call()),
            2 => Operation::Cancel(self.pick()),
            3 => Operation::Pass(self.rng.choice([1, 1, 2, 4, 8]).unwrap()),
            4 => self.session_operation(),
            5 => self.call_by_token_or_key(),
            6 => self.set_operation(),
            7 => self.transaction_operation(),
            8 => self.recipe_operation(),
            _ => Operation::Reshape(Reshape {
                kind: self.rng.u8(..5),
                from: self.rng.usize(..3),
                to: self.rng.usize(..3),
                at: self.rng.usize(..60),
            }),
        }
    }
}

/// Some 40 operations. It ends with the holders of each key, now and after most leases have
/// expired.
pub(crate) fn random(rng: &mut Rng, has_attributes: bool) -> Vec<Operation> {
    let mut keys: Vec<_> = (0..NAMES.len()).collect();
    rng.shuffle(&mut keys);
    keys.truncate(rng.choice([1, 2, 2, 5]).unwrap());
    let mut chooser = Chooser {
        keys,
        owners: rng.u64(1..=3),
        rarity: rng.choice([3, 8, 30]).unwrap(),
        weights: [8, 12, 4, 14, 14, 5].map(|weight| weight * u32::from(rng.bool())),
        rng,
    };
    let mut operations = vec![];
    for _ in 0..40 {
        operations.push(if has_attributes && chooser.rng.u8(..5) < 2 {
            chooser.operation_with_attributes()
        } else {
            chooser.operation()
        });
    }
    for ticks in [0, 10, 15] {
        operations.push(Operation::Pass(ticks));
        for key in chooser.keys.clone() {
            operations.push(Operation::Key(chooser.caller(), key, KeyCall::Holders));
        }
    }
    operations
}
