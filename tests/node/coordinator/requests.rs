//! Each kind of request has the same calls to wait, to try and to time out: on a manager, and on a
//! coordinating node.

use std::fmt::Debug;
use std::thread;
use std::time::{Duration, Instant};

use tenure::Mode::{Exclusive, Shared};
use tenure::{
    Acquire, AcquireAll, AcquireError, LockAll, LockManager, SpaceLock, Transaction,
    TransactionLock, Upgrade,
};
use tenure_test_support::setup::{HOUR, manual};
use tenure_test_support::task::Task;
use tenure_test_support::timeout::{TIMEOUT, eventually};

use crate::coordinator::world::{TTL, World, span};

/// Each request needs this key, or this position of the space. The sets have keys in all shards.
const KEY: &str = "k";
const KEYS: [&str; 3] = ["a", KEY, "x"];
const SPACE: &str = "names";
const SHORT: Duration = Duration::from_millis(2);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Lease,
    Set,
    RenewedSet,
    Upgrade,
    Key,
    Keys,
    Position,
    Range,
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Await,
    Wait,
    WaitTimeout(Duration),
    WaitUntil(Duration),
    WaitFor(Duration),
    TryNow,
    TryAsync,
    /// The request is polled, and then tried.
    TryNowLate,
    TryAsyncLate,
}

type Answer<R> = Result<<R as Request>::Granted, AcquireError>;

/// The calls, which each type has as its own methods.
trait Request: Future<Output = Answer<Self>> + Unpin + Sized {
    type Granted: Debug;

    fn by_wait(self) -> Answer<Self>;
    fn by_wait_timeout(self, timeout: Duration) -> Answer<Self>;
    fn by_wait_until(self, deadline: Instant) -> Answer<Self>;
    fn by_wait_for(&mut self, timeout: Duration) -> Answer<Self>;
    fn by_try_now(self) -> Answer<Self>;
    fn by_try_async(self) -> Answer<Self>;
}

macro_rules! requests {
    ($($request:ty => $granted:ty),*) => { $(
        impl<'m> Request for $request {
            type Granted = $granted;

            fn by_wait(self) -> Answer<Self> {
                self.wait()
            }

            fn by_wait_timeout(self, timeout: Duration) -> Answer<Self> {
                self.wait_timeout(timeout)
            }

            fn by_wait_until(self, deadline: Instant) -> Answer<Self> {
                self.wait_until(deadline)
            }

            fn by_wait_for(&mut self, timeout: Duration) -> Answer<Self> {
                self.wait_for(timeout)
            }

            fn by_try_now(self) -> Answer<Self> {
                self.try_now()
            }

            fn by_try_async(self) -> Answer<Self> {
                Task::new(self.try_async()).poll().expect("a try never waits")
            }
        }
    )* };
}
requests!(
    Acquire<'m> => tenure::Lease<'m>,
    AcquireAll<'m> => tenure::MultiLease<'m>,
    Upgrade<'_, 'm> => (),
    TransactionLock<'_, 'm> => tenure::FencingToken,
    LockAll<'_, 'm> => Vec<tenure::FencingToken>,
    SpaceLock<'m> => tenure::FencingToken
);

struct Case<'m> {
    locks: &'m LockManager,
    /// The number of waiters on all nodes.
    waiting: &'m (dyn Fn() -> usize + Sync),
    kind: Kind,
    call: Call,
}

impl<'m> Case<'m> {
    /// A transaction of that owner that shares the key and the position.
    fn reader(&self, owner: u64) -> Result<Transaction<'m>, AcquireError> {
        let mut reader = self.locks.transaction(owner, HOUR);
        reader.try_lock(KEY, Shared)?;
        reader.try_lock_bytes(&self.locks.space(SPACE), KEY, Shared)?;
        Ok(reader)
    }

    /// Makes the request and the call. A `rival` is in the way at first.
    fn run(&self, rival: Option<Transaction<'m>>) {
        let locks = self.locks;
        let space = locks.space(SPACE);
        let mut work = locks.transaction(1, TTL);
        match self.kind {
            Kind::Lease => self.check(locks.acquire(KEY, 1, TTL), rival),
            Kind::Set => self.check(locks.acquire_all(KEYS, 1, TTL), rival),
            Kind::RenewedSet => self.check(locks.acquire_all(KEYS, 1, TTL).auto_renew(HOUR), rival),
            Kind::Upgrade => {
                let mut lease = locks.acquire(KEY, 1, TTL).shared().try_now().unwrap();
                self.check(lease.upgrade(TTL), rival);
            }
            Kind::Key => self.check(work.lock(KEY, Exclusive), rival),
            Kind::Keys => self.check(work.lock_all(KEYS.map(|key| (key, Exclusive))), rival),
            Kind::Position => self.check(work.lock_bytes(&space, KEY, Exclusive), rival),
            Kind::Range => self.check(work.lock_byte_range(&space, "a".."z", Exclusive), rival),
        }
    }

    fn check<R: Request>(&self, request: R, rival: Option<Transaction<'m>>) {
        let answer = match rival {
            None => self.call(request),
            Some(rival) if self.call.gives_up() => return self.check_refusal(request, &rival),
            Some(rival) => self.call_behind(request, rival),
        };
        let _granted = answer.expect("the key is free");
        let late = self.reader(3).map(drop);
        assert!(matches!(late, Err(AcquireError::Held { owner, .. }) if owner.0 == 1));
    }

    fn call<R: Request>(&self, mut request: R) -> Answer<R> {
        match self.call {
            Call::Await => Task::new(request).poll().expect("the key is free"),
            Call::Wait => request.by_wait(),
            Call::WaitTimeout(timeout) => request.by_wait_timeout(timeout),
            Call::WaitUntil(timeout) => request.by_wait_until(Instant::now() + timeout),
            Call::WaitFor(timeout) => {
                let answer = request.by_wait_for(timeout);
                let again = request.by_wait_for(HOUR).map(drop);
                assert_eq!(again, Err(AcquireError::TimedOut), "it has ended");
                answer
            }
            Call::TryNow | Call::TryNowLate => request.by_try_now(),
            Call::TryAsync | Call::TryAsyncLate => request.by_try_async(),
        }
    }

    /// The rival leaves once the request waits.
    fn call_behind<R: Request>(&self, mut request: R, rival: Transaction<'m>) -> Answer<R> {
        match self.call {
            Call::Await => {
                let mut task = Task::pending(request);
                drop(rival);
                task.poll().expect("its turn has come")
            }
            Call::WaitFor(timeout) if timeout < TIMEOUT => {
                for _ in 0..2 {
                    let answer = request.by_wait_for(timeout).map(drop);
                    assert_eq!(answer, Err(AcquireError::TimedOut));
                }
                let mut later = self.locks.transaction(4, TTL);
                let space = self.locks.space(SPACE);
                let passes = later.try_lock(KEY, Shared).is_ok()
                    && later.try_lock_bytes(&space, KEY, Shared).is_ok();
                assert!(!passes, "it stays in the queue");
                drop((later, rival));
                self.call(request)
            }
            _ => thread::scope(|scope| {
                scope.spawn(|| {
                    eventually("the request waits", || (self.waiting)() > 0);
                    drop(rival);
                });
                self.call(request)
            }),
        }
    }

    fn check_refusal<R: Request>(&self, mut request: R, rival: &Transaction<'m>) {
        if let Call::TryNowLate | Call::TryAsyncLate = self.call {
            drop(Task::pending(&mut request));
        }
        let refusal = self.call(request).expect_err("the key is held");
        if let Call::TryNow | Call::TryAsync = self.call {
            let is_named =
                matches!(refusal, AcquireError::Held { owner, .. } if owner == rival.owner());
            assert!(is_named, "{refusal:?}");
        } else {
            assert_eq!(refusal, AcquireError::TimedOut);
        }
        assert_eq!((self.waiting)(), 0);
        assert!(self.reader(3).is_ok(), "it has left nothing behind");
        for key in ["a", "x"] {
            assert_eq!(self.locks.holder(key), Ok(None), "all keys, or none");
        }
    }
}

impl Call {
    fn gives_up(self) -> bool {
        match self {
            Self::Await | Self::Wait | Self::WaitFor(_) => false,
            Self::WaitTimeout(timeout) | Self::WaitUntil(timeout) => timeout < TIMEOUT,
            Self::TryNow | Self::TryAsync | Self::TryNowLate | Self::TryAsyncLate => true,
        }
    }
}

#[test]
fn each_kind_of_request_has_each_call() {
    use Kind::{Key, Keys, Lease, Position, Range, RenewedSet, Set, Upgrade};
    let mut calls = vec![Call::Await, Call::Wait, Call::TryNow, Call::TryAsync];
    calls.extend([Call::TryNowLate, Call::TryAsyncLate]);
    for timed in [Call::WaitTimeout, Call::WaitUntil, Call::WaitFor] {
        calls.extend([Duration::ZERO, SHORT, TIMEOUT].map(timed));
    }
    for kind in [Lease, Set, RenewedSet, Upgrade, Key, Keys, Position, Range] {
        for &call in &calls {
            let (manager, _clock) = manual();
            let world = World::instant();
            let on_manager = || manager.waiting();
            let on_nodes = || world.nodes.iter().map(|node| node.waiting()).sum();
            let sites: [(_, &LockManager, &(dyn Fn() -> usize + Sync)); 2] = [
                ("a manager", &manager, &on_manager),
                ("a coordinator", world.client(), &on_nodes),
            ];
            for (site, locks, waiting) in sites {
                println!("{kind:?} by {call:?} on {site}");
                let case = Case {
                    locks,
                    waiting,
                    kind,
                    call,
                };
                case.run(None);
                case.run(Some(case.reader(2).unwrap()));
            }
        }
    }
}

#[test]
fn a_try_in_a_task_does_not_block_for_the_answer() {
    let world = World::new(false);
    let locks = world.client();
    let set = world.run(locks.acquire_all(KEYS, 1, TTL).try_async());
    assert_eq!(world.run(set.unwrap().release_async()), Ok(()));
    let mut lease = world.run(locks.acquire(KEY, 1, TTL).shared()).unwrap();
    assert_eq!(world.run(lease.upgrade(TTL).try_async()), Ok(()));
    assert_eq!(lease.mode(), Exclusive);
    #[cfg(feature = "retry")]
    {
        let retrying = tenure::Retry::new().acquire_async(locks, "a", 1, TTL, |_| async {});
        assert!(world.run(retrying).is_ok());
    }
}

#[test]
fn a_wait_for_a_loss_or_a_commit_takes_a_deadline() {
    let world = World::new(true);
    let lease = world.nodes[1].try_acquire(KEY, 1, TTL).unwrap();
    let durable = lease.durable();
    let flush = world.nodes[1].flush(span(1));
    let mut lost = lease.lost();
    let soon = Instant::now() + SHORT;
    assert_eq!(lost.wait_until(soon), None);
    assert!(Instant::now() >= soon);
    assert_eq!(
        (durable.wait_until(soon), flush.wait_until(soon)),
        (None, None)
    );
    world.commit();
    assert!(matches!(durable.wait_until(soon), Some(Ok(_))));
    assert_eq!(flush.wait_until(soon), Some(Ok(())));
    drop(lease);
    assert_eq!(lost.wait_until(soon), Some(tenure::Loss::Released));
}

#[test]
fn a_try_to_upgrade_behind_another_upgrade_is_a_deadlock() {
    let (manager, _clock) = manual();
    let world = World::instant();
    for locks in [&manager, &**world.client()] {
        let share = |owner: u64| locks.acquire(KEY, owner, TTL).shared().try_now().unwrap();
        let mut first = share(1);
        let mut second = share(2);
        let _waiting = Task::pending(first.upgrade(TTL));
        let refusal = second.upgrade(TTL).try_now();
        assert!(matches!(refusal, Err(AcquireError::Deadlock { .. })));
        let refusal = second.upgrade(Duration::ZERO).try_now();
        assert!(matches!(refusal, Err(AcquireError::TtlTooShort { .. })));
    }
}
