//! Each option of a lease, a transaction and a manager, by each thing that happens to a lock.
//!
//! A cell is the operation `PLACE_OPTION_EVENT`. The place is `manager`, or `node` for one with
//! hashed slots. The clock is a `ManualClock`, and there is no driver.
//!
//! | event | one operation |
//! |---|---|
//! | `free` | the lock of a new key, and its release |
//! | `hand_over` | a wait, a release and a grant of one key, while two more callers wait |
//! | `renewal` | a step of the clock, and a renewal |
//! | `expiry` | the end of one of a thousand locks that are due together |
//!
//! The *plain neighbour* of a cell has the option `plain`, or `tx` for a transaction.

use std::collections::VecDeque;
use std::hint::black_box;
use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tenure::node::Routing;
use tenure::{
    Acquire, AcquireError, Builder, Events, FencingToken, LockManager, ManualClock, Mode,
    Prevention, Session, Transaction, Value, Victim,
};
use tenure_harness::nodes;

use super::{Done, Entry, LATER, MANY, SEED, TTL, measured};

/// The callers that take turns. No two that hold or wait together are the same owner.
const OWNERS: u64 = 128;
/// The callers that wait throughout a hand-over.
const WAITING: usize = 2;
const HOT_KEY: u64 = 0;

static ADDRESS: LazyLock<Value> = LazyLock::new(|| "worker-17.example.net:7000".into());

/// The one thing in which a row differs from the plain one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Choice {
    Plain,
    /// In a hand-over, every other caller is exclusive.
    Shared,
    /// In a hand-over, all permits are held.
    Permit(u32),
    /// Five of 100 permits, and as `Permit`.
    Weighted,
    Value,
    Reentrant,
    AtLeast,
    LockDelay,
    /// In a hand-over, the minimum hold is over by the release.
    MinHold,
    AutoRenew,
    Session,
    Detection,
    MaxKeys,
    Introspection,
    Subscriber,
    KeepExpired,
    LockAll,
    Prevention(Prevention),
    Victim(Victim),
}

const OF_LEASES: [(&str, Choice); 15] = [
    ("plain", Choice::Plain),
    ("shared", Choice::Shared),
    ("permit_4", Choice::Permit(4)),
    ("permit_100", Choice::Permit(100)),
    ("reentrant", Choice::Reentrant),
    ("at_least", Choice::AtLeast),
    ("lock_delay", Choice::LockDelay),
    ("min_hold", Choice::MinHold),
    ("auto_renew", Choice::AutoRenew),
    ("session", Choice::Session),
    ("detection", Choice::Detection),
    ("max_keys", Choice::MaxKeys),
    ("introspection", Choice::Introspection),
    ("subscriber", Choice::Subscriber),
    ("keep_expired", Choice::KeepExpired),
];

const OF_ATTRIBUTES: [(&str, Choice); 2] =
    [("weighted", Choice::Weighted), ("value", Choice::Value)];

const OF_TRANSACTIONS: [(&str, Choice); 8] = [
    ("tx", Choice::Plain),
    ("tx_shared", Choice::Shared),
    ("tx_auto_renew", Choice::AutoRenew),
    ("tx_lock_all", Choice::LockAll),
    ("tx_detection", Choice::Detection),
    ("tx_wait_die", Choice::Prevention(Prevention::WaitDie)),
    ("tx_wound_wait", Choice::Prevention(Prevention::WoundWait)),
    ("tx_youngest", Choice::Victim(Victim::Youngest)),
];

type Event = fn(&mut Cell<'_>, u64) -> Done;

pub(super) fn entries() -> impl Iterator<Item = Entry> {
    let of_leases = OF_LEASES.map(|row| (row, events::<Leases<false>>()));
    let of_attributes = OF_ATTRIBUTES.map(|row| (row, events::<Leases<true>>()));
    let of_transactions = OF_TRANSACTIONS.map(|row| (row, events::<Transactions>()));
    let rows = [&of_leases[..], &of_attributes, &of_transactions].concat();
    let mut entries = vec![];
    for (place, is_node) in [("manager", false), ("node", true)] {
        for &((option, choice), events) in &rows {
            entries.extend(events.map(|(event, run)| Entry {
                name: format!("{place}_{option}_{event}"),
                repetitions: 2 * MANY,
                // Each event warms up by itself.
                baseline: 0,
                run: Box::new(move |times| in_cell(is_node, choice, run, times)),
            }));
        }
    }
    entries.into_iter()
}

fn events<K: Kind>() -> [(&'static str, Event); 4] {
    [
        ("free", free::<K>),
        ("hand_over", hand_over::<K>),
        ("renewal", renewal::<K>),
        ("expiry", expiry::<K>),
    ]
}

/// The set-up of one cell.
struct Cell<'m> {
    caller: Caller<'m>,
    clock: &'m ManualClock,
    events: Option<Events>,
}

#[derive(Clone, Copy)]
struct Caller<'m> {
    locks: &'m LockManager,
    choice: Choice,
    session: Option<&'m Session<'m>>,
}

fn builder(choice: Choice, clock: &ManualClock) -> Builder {
    let builder = LockManager::builder().hash_seed(SEED).clock(clock.clone());
    // The table does not grow on the way.
    let builder = builder.driver(false).initial_capacity(4 * MANY as usize);
    match choice {
        Choice::Detection => builder.deadlock_detection(16),
        Choice::MaxKeys => builder.max_keys(1_000_000),
        Choice::Introspection => builder.introspection(true),
        Choice::KeepExpired => builder.keep_expired(true),
        Choice::Prevention(rule) => builder.deadlock_prevention(rule),
        Choice::Victim(rule) => builder.deadlock_victim(rule),
        _ => builder,
    }
}

fn in_cell(is_node: bool, choice: Choice, run: Event, times: u64) -> Done {
    let clock = &ManualClock::new();
    let builder = builder(choice, clock);
    let (node, manager);
    let locks: &LockManager = if is_node {
        let slots = nodes::SHARDS;
        let routed = nodes::builder(Routing::Hashed { slots });
        node = nodes::of_slots(routed.locks(builder), slots);
        &node
    } else {
        manager = builder.build()?;
        &manager
    };
    let session = (choice == Choice::Session).then(|| locks.session(1, TTL));
    let session = session.transpose()?;
    let caller = Caller {
        locks,
        choice,
        session: session.as_ref(),
    };
    let events = (choice == Choice::Subscriber).then(|| locks.events(4 * MANY as usize));
    let mut cell = Cell {
        caller,
        clock,
        events,
    };
    run(&mut cell, times)
}

impl Cell<'_> {
    /// Runs the steps with the numbers up to `times`, after a fifth as many that are not counted.
    fn repeat(&mut self, times: u64, mut step: impl FnMut(u64) -> Done) -> Done {
        let mut run = |turns: std::ops::Range<u64>| {
            for turn in turns {
                step(turn)?;
                self.read_events()?;
            }
            Ok(())
        };
        let first = times / 5;
        run(0..first)?;
        measured(move || run(first..first + times))
    }

    #[inline(always)]
    fn read_events(&mut self) -> Done {
        while let Some(event) = self.events.as_mut().and_then(Events::try_next) {
            black_box(event?);
        }
        Ok(())
    }
}

impl Caller<'_> {
    #[inline(always)]
    fn mode(self, turn: u64, is_hot: bool) -> Mode {
        match self.choice {
            Choice::Shared if !is_hot || turn.is_multiple_of(2) => Mode::Shared,
            Choice::Permit(of) => Mode::Permit { of },
            _ => Mode::Exclusive,
        }
    }
}

/// The calls of a lease or of a transaction. Dropping a guard releases its lock.
trait Kind {
    type Guard<'m>;
    type Waiter<'m>: Future<Output = Result<Self::Guard<'m>, AcquireError>> + Unpin;

    fn lock(caller: Caller<'_>, key: u64) -> Result<Self::Guard<'_>, AcquireError>;
    fn wait(caller: Caller<'_>, turn: u64) -> Self::Waiter<'_>;
    fn renew(caller: Caller<'_>, guard: &Self::Guard<'_>) -> Done;
    fn abandon(guard: Self::Guard<'_>);
}

/// The caller chooses its option at run time, and each further choice costs all of its rows. So
/// the rows with permits and values have a caller of their own.
struct Leases<const HAS_ATTRIBUTES: bool>;

impl<const HAS_ATTRIBUTES: bool> Leases<HAS_ATTRIBUTES> {
    #[inline(always)]
    fn ask(caller: Caller<'_>, key: u64, turn: u64) -> Acquire<'_> {
        if let Some(session) = caller.session {
            return session.acquire(key);
        }
        let request = caller.locks.acquire(key, turn % OWNERS, black_box(TTL));
        match caller.choice {
            Choice::Weighted if HAS_ATTRIBUTES => request.permits(5, 100),
            Choice::Value if HAS_ATTRIBUTES => request.value(ADDRESS.clone()),
            Choice::Reentrant => request.reentrant(),
            Choice::AtLeast => request.at_least(FencingToken::MIN),
            Choice::LockDelay => request.lock_delay(Duration::from_secs(1)),
            Choice::MinHold => request.min_hold(LATER / 2),
            Choice::AutoRenew => request.auto_renew(100 * TTL),
            _ => request.mode(caller.mode(turn, key == HOT_KEY)),
        }
    }
}

impl<const HAS_ATTRIBUTES: bool> Kind for Leases<HAS_ATTRIBUTES> {
    type Guard<'m> = tenure::Lease<'m>;
    type Waiter<'m> = Acquire<'m>;

    #[inline(always)]
    fn lock(caller: Caller<'_>, key: u64) -> Result<Self::Guard<'_>, AcquireError> {
        Self::ask(caller, key, key).wait()
    }

    #[inline(always)]
    fn wait(caller: Caller<'_>, turn: u64) -> Acquire<'_> {
        Self::ask(caller, HOT_KEY, turn)
    }

    #[inline(always)]
    fn renew(caller: Caller<'_>, guard: &Self::Guard<'_>) -> Done {
        black_box(match caller.session {
            Some(session) => session.keep_alive()?,
            None => guard.renew(black_box(TTL))?,
        });
        Ok(())
    }

    fn abandon(guard: Self::Guard<'_>) {
        guard.detach();
    }
}

struct Transactions;

impl Transactions {
    #[inline(always)]
    fn begin(caller: Caller<'_>, turn: u64) -> Transaction<'_> {
        let transaction = caller.locks.transaction(turn % OWNERS, black_box(TTL));
        match caller.choice {
            Choice::AutoRenew => transaction.auto_renew(100 * TTL),
            // The rule lets each of them wait for those before it.
            Choice::Prevention(Prevention::WaitDie) => transaction.with_age(u64::MAX / 2 - turn),
            Choice::Prevention(_) => transaction.with_age(turn),
            _ => transaction,
        }
    }
}

impl Kind for Transactions {
    type Guard<'m> = Transaction<'m>;
    type Waiter<'m> = Pin<Box<dyn Future<Output = Result<Transaction<'m>, AcquireError>> + 'm>>;

    #[inline(always)]
    fn lock(caller: Caller<'_>, key: u64) -> Result<Transaction<'_>, AcquireError> {
        let mut transaction = Self::begin(caller, key);
        let mode = caller.mode(key, false);
        if caller.choice == Choice::LockAll {
            black_box(transaction.lock_all([(key, mode)]).wait()?);
        } else {
            black_box(transaction.lock(key, mode).wait()?);
        }
        Ok(transaction)
    }

    fn wait(caller: Caller<'_>, turn: u64) -> Self::Waiter<'_> {
        Box::pin(async move {
            let mut transaction = Self::begin(caller, turn);
            let mode = caller.mode(turn, true);
            if caller.choice == Choice::LockAll {
                transaction.lock_all([(HOT_KEY, mode)]).await?;
            } else {
                transaction.lock(HOT_KEY, mode).await?;
            }
            Ok(transaction)
        })
    }

    #[inline(always)]
    fn renew(_: Caller<'_>, guard: &Transaction<'_>) -> Done {
        black_box(guard.keep_alive()?);
        Ok(())
    }

    fn abandon(guard: Transaction<'_>) {
        std::mem::forget(guard);
    }
}

fn free<K: Kind>(cell: &mut Cell<'_>, times: u64) -> Done {
    let caller = cell.caller;
    cell.repeat(times, move |turn| {
        black_box(&K::lock(caller, turn + 1)?);
        Ok(())
    })
}

#[inline(always)]
fn poll<F: Future + Unpin>(future: &mut F) -> Poll<F::Output> {
    Pin::new(future).poll(&mut Context::from_waker(Waker::noop()))
}

fn hand_over<K: Kind>(cell: &mut Cell<'_>, times: u64) -> Done {
    let Cell { caller, clock, .. } = *cell;
    let mut held = VecDeque::new();
    let mut waiting = VecDeque::new();
    let mut callers = 0..;
    for turn in callers.by_ref() {
        let mut waiter = K::wait(caller, turn);
        match poll(&mut waiter) {
            Poll::Ready(guard) => held.push_back(guard?),
            Poll::Pending => waiting.push_back(waiter),
        }
        if waiting.len() == WAITING {
            break;
        }
    }
    cell.repeat(times, move |turn| {
        waiting.push_back(K::wait(caller, callers.start + turn));
        if waiting.back_mut().is_none_or(|last| poll(last).is_ready()) {
            return Err("it did not wait".into());
        }
        if caller.choice == Choice::MinHold {
            clock.advance(LATER);
        }
        drop(held.pop_front());
        let Some(Poll::Ready(guard)) = waiting.front_mut().map(poll) else {
            return Err("it was not granted".into());
        };
        held.push_back(guard?);
        waiting.pop_front();
        Ok(())
    })
}

fn renewal<K: Kind>(cell: &mut Cell<'_>, times: u64) -> Done {
    let Cell { caller, clock, .. } = *cell;
    let guard = K::lock(caller, 1)?;
    cell.repeat(times, move |_| {
        clock.advance(LATER);
        K::renew(caller, &guard)
    })
}

fn expiry<K: Kind>(cell: &mut Cell<'_>, times: u64) -> Done {
    let Cell { caller, clock, .. } = *cell;
    let locks = caller.locks;
    for lot in 0..=times / MANY {
        let session = caller.session.map(|_| locks.session(1, TTL)).transpose()?;
        let caller = Caller {
            session: session.as_ref(),
            ..caller
        };
        for key in 1..=MANY {
            K::abandon(K::lock(caller, key)?);
        }
        cell.read_events()?;
        clock.advance(1000 * TTL);
        let mut end_all = || {
            locks.advance();
            black_box(locks.take_expired());
            cell.read_events()
        };
        match lot {
            0 => end_all()?,
            _ => measured(end_all)?,
        }
        if !locks.is_empty() {
            return Err("a lock is left".into());
        }
    }
    Ok(())
}
