//! The everyday calls of `tenure`, each uncontended and with its release.
//!
//! The benchmark `node` times them, and `benches/instructions` counts their instructions.

use std::array;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tenure::node::Routing;
use tenure::{
    Acquire, AcquireAll, AcquireError, Builder, Lease, LockManager, Mode, Node, Session, ToKey,
    Transaction,
};

use crate::measure::Meter;
use crate::nodes::{self, OWNER, SHARDS, TTL, released, shard_of};

/// The limit of [`Call::Limited`] on a manager. No run comes near it.
pub const MAX_KEYS: usize = 100_000;
/// The same on a node.
pub const MAX_LEASES_PER_SHARD: usize = 1_000;

/// The table of [`Call::Intention`]. Its number also chooses the shard, where its rows are too.
pub const TABLE: u64 = 1;

/// The modes of the leases of [`Call::Session`].
pub const SESSION_MODES: [Mode; 10] = {
    use Mode::{Exclusive as X, Shared as S};
    [S, S, X, S, S, X, S, S, S, X]
};

/// A call with its release. Keys are random integers, unless stated otherwise.
#[derive(Clone, Copy, Debug)]
pub enum Call {
    /// `try_acquire`.
    TryAcquire,
    /// `try_acquire` of one of 1,024 strings of that length.
    Text(usize),
    /// `acquire().wait()`.
    Wait,
    /// `acquire().wait_timeout()`.
    WaitTimeout,
    /// `acquire`, polled once as `.await` does it.
    Await,
    /// A transaction of so many exclusive locks, by `lock().wait()`.
    Lock(usize),
    /// The same by `try_lock`.
    TryLock(usize),
    /// Of four keys.
    AcquireAll,
    /// A transaction of IX on [`TABLE`] and three rows, while 64 other transactions hold IX on it.
    Intention,
    /// `try_acquire` of a `(u32, u64)`.
    Tuple,
    /// `try_acquire` of the same numbers as a `RowKey`.
    Row,
    /// `try_acquire` of a slice of 16 bytes.
    Bytes,
    /// `try_acquire` of the same bytes as a `u128`, which is a raw identity.
    Array,
    /// `try_acquire`, and the release of the oldest of so many leases.
    Outstanding(usize),
    /// `try_acquire` under `max_keys`, or under `max_leases_per_shard` on a node.
    Limited,
    /// The first entry into a reentrant lease.
    Reentrant,
    /// A lease that the manager renews.
    AutoRenew,
    /// `try_acquire` with `introspection`.
    Introspection,
    /// A session is opened, takes leases in [`SESSION_MODES`], and is closed.
    Session,
}

/// A manager or a node. On a node, the random number `at` chooses the shard.
pub trait Locks: Sync + Sized {
    /// With the limit that the call needs.
    fn build(builder: Builder, is_limited: bool) -> Self;
    /// Of a node too.
    fn manager(&self) -> &LockManager;
    /// Calls `try_acquire`.
    fn try_acquire_at(&self, at: u64, key: impl ToKey) -> Result<Lease<'_>, AcquireError>;
    /// Calls `acquire`.
    fn acquire_at(&self, at: u64, key: u64) -> Acquire<'_>;
    /// Calls `acquire_all`.
    fn acquire_all_at(&self, at: u64, keys: [u64; 4]) -> AcquireAll<'_>;
    /// Begins a transaction.
    fn transaction_at(&self, at: u64, owner: u64) -> Transaction<'_>;
    /// Opens a session.
    fn session_at(&self, at: u64, owner: u64) -> Result<Session<'_>, AcquireError>;
}

/// The calls of [`Locks`], on the manager or shard that the closure returns.
macro_rules! calls_on {
    (|$this:ident, $at:pat_param| $target:expr) => {
        #[inline(always)]
        fn try_acquire_at(&$this, $at: u64, key: impl ToKey) -> Result<Lease<'_>, AcquireError> {
            $target.try_acquire(key, OWNER, TTL)
        }

        #[inline(always)]
        fn acquire_at(&$this, $at: u64, key: u64) -> Acquire<'_> {
            $target.acquire(key, OWNER, TTL)
        }

        #[inline(always)]
        fn acquire_all_at(&$this, $at: u64, keys: [u64; 4]) -> AcquireAll<'_> {
            $target.acquire_all(keys, OWNER, TTL)
        }

        #[inline(always)]
        fn transaction_at(&$this, $at: u64, owner: u64) -> Transaction<'_> {
            $target.transaction(owner, TTL)
        }

        #[inline(always)]
        fn session_at(&$this, $at: u64, owner: u64) -> Result<Session<'_>, AcquireError> {
            $target.session(owner, TTL)
        }

        fn manager(&self) -> &LockManager {
            self
        }
    };
}

impl Locks for LockManager {
    fn build(mut builder: Builder, is_limited: bool) -> Self {
        if is_limited {
            builder = builder.max_keys(MAX_KEYS);
        }
        builder.build().expect("valid settings")
    }

    calls_on!(|self, _| self);
}

impl Locks for Node {
    fn build(builder: Builder, is_limited: bool) -> Self {
        let mut builder = nodes::builder(Routing::Caller { slots: SHARDS }).locks(builder);
        if is_limited {
            builder = builder.max_leases_per_shard(MAX_LEASES_PER_SHARD);
        }
        nodes::of_slots(builder, SHARDS)
    }

    calls_on!(|self, at| self.shard(shard_of(at, SHARDS)));
}

impl Call {
    /// A manager or node with the options of this call.
    pub fn build<L: Locks>(self, builder: Builder) -> L {
        let builder = builder.introspection(matches!(self, Self::Introspection));
        L::build(builder, matches!(self, Self::Limited))
    }

    /// Repeats the call, on a manager or node from [`build`](Self::build).
    pub fn repeat<M: Meter>(self, locks: &impl Locks, meter: M) -> M::Reading {
        match self {
            Self::TryAcquire | Self::Limited | Self::Introspection => {
                each_number(meter, move |at| released(locks.try_acquire_at(at, at)))
            }
            Self::Text(length) => {
                let texts = &Texts::new(length);
                each_number(meter, move |at| {
                    released(locks.try_acquire_at(at, texts.of(at)))
                })
            }
            Self::Tuple => each_number(meter, move |at| {
                released(locks.try_acquire_at(at, tuple_of(at)))
            }),
            Self::Row => rows(locks, meter),
            Self::Bytes => each_number(meter, move |at| {
                released(locks.try_acquire_at(at, bytes_of(at).as_slice()))
            }),
            Self::Array => each_number(meter, move |at| {
                released(locks.try_acquire_at(at, u128::from_be_bytes(bytes_of(at))))
            }),
            Self::Wait => each_number(meter, move |at| released(locks.acquire_at(at, at).wait())),
            Self::WaitTimeout => each_number(meter, move |at| {
                released(locks.acquire_at(at, at).wait_timeout(TTL))
            }),
            Self::Await => each_number(meter, move |at| {
                let mut context = Context::from_waker(Waker::noop());
                match pin!(locks.acquire_at(at, at)).poll(&mut context) {
                    Poll::Ready(granted) => released(granted),
                    Poll::Pending => false,
                }
            }),
            Self::Reentrant => each_number(meter, move |at| {
                released(locks.acquire_at(at, at).reentrant().wait())
            }),
            Self::AutoRenew => each_number(meter, move |at| {
                const LIMIT: Duration = TTL.saturating_mul(24);
                released(locks.acquire_at(at, at).auto_renew(LIMIT).wait())
            }),
            Self::Lock(count) => transactions(locks, meter, count, |transaction, key| {
                transaction.lock(key, Mode::Exclusive).wait().is_ok()
            }),
            Self::TryLock(count) => transactions(locks, meter, count, |transaction, key| {
                transaction.try_lock(key, Mode::Exclusive).is_ok()
            }),
            Self::AcquireAll => acquire_all(locks, meter),
            Self::Intention => intention(locks, meter),
            Self::Outstanding(count) => outstanding(locks, meter, count),
            Self::Session => sessions(locks, meter),
        }
    }
}

/// Repeats an operation on one random number after the other.
#[inline(always)]
pub fn each_number<M: Meter>(meter: M, operation: impl Fn(u64) -> bool) -> M::Reading {
    let mut numbers = meter.numbers();
    meter.repeat(move || operation(numbers.draw()))
}

fn rows<M: Meter>(locks: &impl Locks, meter: M) -> M::Reading {
    each_number(meter, move |at| {
        let (table, row) = tuple_of(at);
        released(locks.try_acquire_at(at, tenure::RowKey::new(table, row)))
    })
}

fn transactions<M: Meter>(
    locks: &impl Locks,
    meter: M,
    count: usize,
    lock: impl Fn(&mut Transaction<'_>, u64) -> bool,
) -> M::Reading {
    let mut numbers = meter.numbers();
    meter.repeat(move || {
        let at = numbers.draw();
        let mut transaction = locks.transaction_at(at, at);
        (0..count).all(|_| lock(&mut transaction, numbers.draw())) && transaction.commit().is_ok()
    })
}

fn acquire_all<M: Meter>(locks: &impl Locks, meter: M) -> M::Reading {
    let mut numbers = meter.numbers();
    meter.repeat(move || {
        let keys = array::from_fn(|_| numbers.draw());
        let granted = locks.acquire_all_at(keys[0], keys).wait();
        granted.is_ok_and(|leases| leases.release().is_ok())
    })
}

fn intention<M: Meter>(locks: &impl Locks, meter: M) -> M::Reading {
    let begin = move |owner| {
        let mut transaction = locks.transaction_at(TABLE, owner);
        let granted = transaction.lock(TABLE, Mode::IntentionExclusive).wait();
        granted.expect("intentions are compatible");
        transaction
    };
    let _others: Vec<_> = (0..64).map(begin).collect();
    let mut numbers = meter.numbers();
    meter.repeat(move || {
        let mut transaction = begin(numbers.draw());
        let mut lock = |key| transaction.lock(key, Mode::Exclusive).wait().is_ok();
        (0..3).all(|_| lock(numbers.draw())) && transaction.commit().is_ok()
    })
}

fn outstanding<M: Meter>(locks: &impl Locks, meter: M, count: usize) -> M::Reading {
    let acquire = move |at| locks.try_acquire_at(at, at).expect("a free key");
    oldest_first(meter, count, acquire, |lease| lease.release().is_ok())
}

/// Keeps so many leases held: releases the oldest, and acquires a new one.
#[inline(always)]
pub fn oldest_first<M: Meter, G>(
    meter: M,
    count: usize,
    acquire: impl Fn(u64) -> G,
    release: impl Fn(G) -> bool,
) -> M::Reading {
    let mut numbers = meter.numbers();
    let mut guards: VecDeque<G> = (0..count).map(|_| acquire(numbers.draw())).collect();
    let (queue, acquire, release) = (&mut guards, &acquire, &release);
    let mut replace = move || {
        let was_held = queue.pop_front().is_some_and(release);
        queue.push_back(acquire(numbers.draw()));
        was_held
    };
    // A table that has just been filled is still growing.
    assert!((0..4 * count).all(|_| replace()), "a lease was lost");
    let reading = meter.repeat(replace);
    assert!(guards.into_iter().all(release), "a lease was lost");
    reading
}

fn sessions<M: Meter>(locks: &impl Locks, meter: M) -> M::Reading {
    let mut numbers = meter.numbers();
    let reading = meter.repeat(move || {
        let at = numbers.draw();
        let Ok(session) = locks.session_at(at, at) else {
            return false;
        };
        let acquire = |&mode| {
            let granted = session.acquire(numbers.draw()).mode(mode).try_now();
            granted.map(Lease::detach).is_ok()
        };
        SESSION_MODES.iter().all(acquire) && session.close().is_ok()
    });
    assert!(locks.manager().is_empty(), "a session has left a lease");
    reading
}

/// Strings of one length, made before the measurement.
pub struct Texts(Box<[String; 1_024]>);

impl Texts {
    /// Of at least 11 bytes.
    pub fn new(length: usize) -> Self {
        let width = length - "orders/".len();
        Self(Box::new(array::from_fn(|row| {
            format!("orders/{row:0width$}")
        })))
    }

    /// By other bits than those that choose the shard.
    #[inline(always)]
    pub fn of(&self, number: u64) -> &str {
        &self.0[(number >> 32) as usize % self.0.len()]
    }
}

/// One of 16 tables, and a row.
#[inline(always)]
pub fn tuple_of(number: u64) -> (u32, u64) {
    ((number >> 32) as u32 % 16, number)
}

/// A key of 16 bytes.
#[inline(always)]
pub fn bytes_of(number: u64) -> [u8; 16] {
    (u128::from(number) << 64 | u128::from(!number)).to_le_bytes()
}
