//! A manager with its transactions, beside the specification. After each operation and each tick, both have the same
//! locks and waiters. A waiter is polled only when it is woken.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use tenure::{
    AcquireError, Builder, Events, FencingToken, Key, LockManager, ManualClock, Mode, Savepoint,
    Space, Timestamp, Transaction, TransactionError, TransactionHandle,
};

use super::lock_modes::{both, covers};
use super::operation::{Choices, KEYS, Operation, Options, Setting, TRANSACTIONS, Target};
use super::spec::{self, Event, Lock, Request, Spec, Waits};
use super::task::Task;

/// Runs the operations that these bytes stand for. Panics, and prints them, if the manager breaks the specification.
pub(crate) fn run(bytes: &[u8]) {
    let choices = &mut Choices(bytes);
    let setting = Setting::new(choices);
    let mut world = World::new(setting);
    for at in 0..TRANSACTIONS {
        world.begin(at, Options::new(choices, setting));
    }
    while !choices.0.is_empty() {
        let (at, operation) = Operation::new(choices, setting);
        world.apply(at, operation);
    }
    world.finish();
}

fn ticks(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn tick_of(time: Timestamp) -> u64 {
    time.saturating_duration_since(Timestamp::ZERO).as_millis() as u64
}

/// `None` if the wait was given up.
type Answer = Option<Result<FencingToken, AcquireError>>;
/// A request, which has the transaction until it is answered.
type Asking = Pin<Box<dyn Future<Output = (Transaction<'static>, Answer)>>>;

#[derive(Default)]
struct Slot {
    transaction: Option<Transaction<'static>>,
    /// With the number of wakes before its last poll.
    task: Option<(Task<Asking>, usize)>,
    is_cancelled: Rc<Cell<bool>>,
    handle: Option<TransactionHandle>,
    /// Each with the serial number and the mode of each lock.
    savepoints: Vec<(Savepoint, Vec<(u64, Mode)>)>,
    last: Option<(Target, Mode)>,
    /// The key and the place of the wait that it has given up, if it has not waited since.
    given_up: Option<(Key, u64)>,
}

struct World {
    slots: Vec<Slot>,
    owners: [u64; TRANSACTIONS],
    space: Space,
    events: Option<Events>,
    manager: LockManager,
    clock: ManualClock,
    spec: Spec,
    log: Vec<String>,
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{:?}\n{}", self.spec.setting, self.log.join("\n"));
        }
    }
}

fn builder(setting: Setting, clock: &ManualClock) -> Builder {
    let builder = LockManager::builder().clock(clock.clone()).driver(false);
    let mut builder = builder.deadlock_victim(setting.victim);
    if setting.detects_all {
        builder = builder.deadlock_detection(2);
    }
    setting
        .prevention
        .into_iter()
        .fold(builder, Builder::deadlock_prevention)
}

async fn ask(
    transaction: &mut Transaction<'_>,
    space: &Space,
    target: Target,
    mode: Mode,
    is_cancelled: Option<&Cell<bool>>,
) -> Answer {
    let Some(is_cancelled) = is_cancelled else {
        return Some(match target {
            Target::Key(key) => transaction.try_lock(key, mode),
            Target::Number(number) => transaction.try_lock_at(space, number, mode),
            Target::Numbers(range) => transaction.try_lock_range(space, range, mode),
            Target::String(string) => transaction.try_lock_bytes(space, string, mode),
            Target::Strings(range) => transaction.try_lock_byte_range(space, range, mode),
        });
    };
    let mut lock: Pin<Box<dyn Future<Output = _>>> = match target {
        Target::Key(key) => Box::pin(transaction.lock(key, mode)),
        Target::Number(number) => Box::pin(transaction.lock_at(space, number, mode)),
        Target::Numbers(range) => Box::pin(transaction.lock_range(space, range, mode)),
        Target::String(string) => Box::pin(transaction.lock_bytes(space, string, mode)),
        Target::Strings(range) => Box::pin(transaction.lock_byte_range(space, range, mode)),
    };
    poll_fn(|context| {
        if is_cancelled.take() {
            return Poll::Ready(None);
        }
        lock.as_mut().poll(context).map(Some)
    })
    .await
}

impl World {
    fn new(setting: Setting) -> Self {
        let clock = ManualClock::new();
        let manager = builder(setting, &clock).build().expect("in order");
        Self {
            slots: (0..TRANSACTIONS).map(|_| Slot::default()).collect(),
            owners: std::array::from_fn(|at| at as u64 % setting.owners),
            space: manager.space("rows"),
            events: setting.is_followed.then(|| manager.events(16)),
            manager,
            clock,
            spec: Spec {
                setting,
                now: 0,
                serial: 0,
                transactions: vec![],
                locks: vec![],
                highest: [0; 32],
            },
            log: vec![],
        }
    }

    fn begin(&mut self, at: usize, options: Options) {
        self.log.push(format!("{at} begins with {options:?}"));
        let owner = self.owners[at];
        let mut transaction = self
            .manager
            .transaction(owner, ticks(options.ttl))
            .into_owned();
        if let Some(age) = options.age {
            transaction = transaction.with_age(age);
        }
        if let Some(max_hold) = options.max_hold {
            transaction = transaction.auto_renew(ticks(max_hold));
        }
        self.slots[at] = Slot {
            handle: options.has_handle.then(|| transaction.handle()),
            transaction: Some(transaction),
            ..Slot::default()
        };
        let new = spec::Transaction {
            owner,
            options,
            born: self.spec.next_serial(),
            was_restarted: false,
            is_prepared: false,
            is_aborted: false,
            renewed_until: options.max_hold.map_or(0, |it| self.spec.now + it),
            request: None,
        };
        match self.spec.transactions.get_mut(at) {
            Some(old) => *old = new,
            None => self.spec.transactions.push(new),
        }
    }

    fn apply(&mut self, at: usize, operation: Operation) {
        let is_waiting = self.slots[at].task.is_some();
        let is_doomed = self.spec.has_lost(at) || self.spec.transactions[at].is_aborted;
        let logged = self.log.len();
        self.log.push(format!("{at}: {operation:?}"));
        match operation {
            Operation::Pass(count) => (0..count).for_each(|_| self.tick()),
            Operation::Restore(resumes) => self.restore(at, resumes),
            Operation::Revoke(choice) => self.revoke(choice),
            Operation::FailWaiter(choice) => self.fail_waiter(choice),
            Operation::KeepAlive => self.keep_alive(at),
            Operation::Abort => self.abort(at),
            Operation::Cancel => self.cancel(at),
            Operation::Again => {
                self.cancel(at);
                if let Some((target, mode)) = self.slots[at].last {
                    self.lock(at, target, mode, true);
                }
            }
            _ if is_waiting => return self.log.truncate(logged),
            // Or most requests would be those of transactions that can't go on.
            Operation::Lock(_, Mode::Shared | Mode::Exclusive) if is_doomed => self.restart(at),
            Operation::Lock(target, mode) => self.lock(at, target, mode, true),
            Operation::TryLock(target, mode) => self.lock(at, target, mode, false),
            Operation::Unlock(choice) => self.unlock(at, choice),
            Operation::Save => {
                let locks = self
                    .spec
                    .locks_of(at)
                    .map(|it| (it.serial, it.mode))
                    .collect();
                let savepoint = self.transaction(at).savepoint();
                self.slots[at].savepoints.push((savepoint, locks));
            }
            Operation::RollBack(choice) => self.roll_back(at, choice),
            Operation::Prepare => {
                let prepared = self.transaction(at).prepare();
                self.spec.transactions[at].is_prepared |= self.expect_state(at, prepared);
            }
            Operation::Restart => self.restart(at),
            Operation::Commit(options) => {
                self.commit(at);
                self.begin(at, options);
            }
        }
        self.settle(vec![], None);
    }

    fn transaction(&mut self, at: usize) -> &mut Transaction<'static> {
        self.slots[at]
            .transaction
            .as_mut()
            .expect("it does not wait")
    }

    /// Checks that a call fails just if the transaction was aborted or has lost a lock. Returns whether it has worked.
    fn expect_state<T>(&self, at: usize, result: Result<T, TransactionError>) -> bool {
        let (is_aborted, error) = (self.spec.transactions[at].is_aborted, result.err());
        match error {
            None => assert!(
                !is_aborted && !self.spec.has_lost(at),
                "the call has to fail"
            ),
            // A wound shows only in the locks that it ends.
            Some(TransactionError::Aborted { .. }) => assert!(is_aborted, "{error:?}"),
            Some(TransactionError::Lost { key, token }) => {
                let is_named = |it: &Lock| it.is_lost && (it.key, it.token) == (key, token.get());
                assert!(
                    !is_aborted && self.spec.locks_of(at).any(is_named),
                    "{error:?}"
                );
            }
            Some(error) => panic!("{error:?}"),
        }
        error.is_none()
    }

    fn key_of(&self, target: Target) -> Key {
        match target {
            Target::Key(key) => self.manager.key(key),
            Target::Number(number) => self.space.key(number..=number),
            Target::Numbers(range) => self.space.key(range),
            Target::String(string) => self.space.byte_key(string..=string),
            Target::Strings(range) => self.space.byte_key(range),
        }
    }

    fn lock(&mut self, at: usize, target: Target, mode: Mode, may_wait: bool) {
        let (key, cover, slot) = (self.key_of(target), target.cover(), &mut self.slots[at]);
        slot.last = Some((target, mode));
        let (space, is_cancelled) = (self.space.clone(), Rc::clone(&slot.is_cancelled));
        let mut transaction = slot.transaction.take().expect("it does not wait");
        let asking: Asking = Box::pin(async move {
            let answer = ask(
                &mut transaction,
                &space,
                target,
                mode,
                may_wait.then_some(&is_cancelled),
            )
            .await;
            (transaction, answer)
        });
        slot.task = Some((Task::new(asking), 0));
        let answer = self.poll(at).flatten();
        self.log.push(format!("    {answer:?}"));

        let own = self.spec.locks_of(at).find(|it| it.key == key).cloned();
        let state = &self.spec.transactions[at];
        if state.is_aborted || self.spec.has_lost(at) {
            let is_right = match answer {
                Some(Err(AcquireError::Aborted { .. })) => state.is_aborted,
                Some(Err(AcquireError::Lapsed { .. })) => !state.is_aborted,
                _ => false,
            };
            return assert!(is_right, "the transaction can't go on");
        }
        let enough = own
            .as_ref()
            .filter(|it| covers(it.mode, mode) && !target.is_range());
        if let Some(lock) = enough.filter(|it| answer == FencingToken::new(it.token).ok().map(Ok)) {
            let is_newer = |it: &Lock| it.cover & cover != 0 && it.token > lock.token;
            return assert!(
                !self.spec.locks_of(at).any(is_newer),
                "a resource would reject the token"
            );
        }
        assert!(
            enough.is_none_or(|it| it.is_stale && cover & KEYS == 0),
            "the lock keeps its token"
        );
        if state.is_prepared {
            return assert_eq!(answer, Some(Err(AcquireError::Prepared)));
        }
        let given_up = self.slots[at].given_up.filter(|it| may_wait && it.0 == key);
        let mut request = Request {
            key,
            cover,
            mode: own.as_ref().map_or(mode, |it| both(it.mode, mode)),
            is_upgrade: own.is_some(),
            place: given_up.map_or(self.spec.next_serial(), |it| it.1),
            passes: None,
            may_wait,
        };
        request.passes = self.spec.passes(at, &request);
        self.spec.transactions[at].request = Some(request);
        // A request that is answered as it joins a queue has waited.
        let is_kept_out = !self.spec.blockers(at, Waits::Certain).is_empty();
        if may_wait && (is_kept_out || !matches!(answer, Some(Ok(_)))) {
            self.slots[at].given_up = None;
        }
        if may_wait {
            self.spec.loosen_cycles();
        }
        if target.is_range() {
            let own = self
                .spec
                .locks
                .iter_mut()
                .filter(|it| it.holder == Some(at));
            own.for_each(|it| it.is_stale = true);
        }
        let event = answer.map(|answer| self.event(at, answer));
        self.settle(event.into_iter().collect(), Some(at));
    }

    /// Polls the request, and gives the transaction back if it has ended.
    fn poll(&mut self, at: usize) -> Option<Answer> {
        let slot = &mut self.slots[at];
        let (task, wakes) = slot.task.as_mut()?;
        *wakes = task.wakes();
        let (transaction, answer) = task.poll()?;
        (slot.transaction, slot.task) = (Some(transaction), None);
        Some(answer)
    }

    fn event(&mut self, at: usize, answer: Result<FencingToken, AcquireError>) -> (usize, Event) {
        let key = self.spec.transactions[at]
            .request
            .expect("it has asked")
            .key;
        let old = self
            .spec
            .locks_of(at)
            .find(|it| it.key == key)
            .map(|it| it.token);
        let token = self.transaction(at).token(key).map(FencingToken::get);
        if answer.is_ok() {
            self.slots[at].given_up.take_if(|it| it.0 == key);
        }
        let event = match answer {
            Ok(token) => Event::Granted(token.get()),
            Err(error) => Event::Failed(error, token.filter(|_| token != old)),
        };
        (at, event)
    }

    fn woken(&self) -> Option<usize> {
        let is_woken = |slot: &Slot| slot.task.as_ref().is_some_and(|it| it.0.wakes() > it.1);
        self.slots.iter().position(is_woken)
    }

    /// Collects what the manager has done, has the specification explain it, and compares the two.
    fn settle(&mut self, mut events: Vec<(usize, Event)>, requester: Option<usize>) {
        while let Some(at) = self.woken() {
            let answer = self
                .poll(at)
                .flatten()
                .expect("only an answer wakes a waiter (I7)");
            events.push(self.event(at, answer));
        }
        let holders: Vec<_> = self.manager.iter().collect();
        assert_eq!(
            self.woken(),
            None,
            "it took a look at the leases to wake it (I8)"
        );
        let find = |lock: &Lock| {
            holders
                .iter()
                .find(|it| (it.key, it.token.get()) == (lock.key, lock.token))
        };
        for at in 0..TRANSACTIONS {
            let is_told = |it: &(usize, Event)| {
                it.0 == at && matches!(it.1, Event::Failed(AcquireError::Aborted { .. }, _))
            };
            let has_none = !holders.iter().any(|holder| {
                let mut own = self.slots[at]
                    .transaction
                    .iter()
                    .flat_map(Transaction::tokens);
                own.any(|it| it == (holder.key, holder.token))
            });
            let had_one = self.spec.locks_of(at).any(|it| !it.is_lost)
                || events
                    .iter()
                    .any(|it| it.0 == at && matches!(it.1, Event::Granted(_)));
            if self.slots[at].task.is_none() && had_one && has_none && !events.iter().any(is_told) {
                events.push((at, Event::Wounded));
            }
        }
        if !events.is_empty() {
            self.log
                .push(format!("    at tick {}: {events:?}", self.spec.now));
        }
        // The manager may renew the locks of these, up to these ticks.
        let now = self.spec.now;
        let limit = |it: &spec::Transaction| match it.request {
            Some(request) if request.may_wait => now + it.options.ttl,
            _ => (now + it.options.ttl).min(it.renewed_until + 1),
        };
        let limits: Vec<_> = self.spec.transactions.iter().map(limit).collect();
        self.spec = self
            .spec
            .explain(&events, requester)
            .unwrap_or_else(|why| panic!("{why}"));
        let mut live = 0;
        for lock in self.spec.locks.iter_mut().filter(|it| !it.is_lost) {
            let holder = find(lock).unwrap_or_else(|| panic!("{lock:?} is missing at tick {now}"));
            assert_eq!((holder.owner.0, holder.mode), (lock.owner, lock.mode));
            let limit = lock.holder.map_or(0, |at| limits[at]).max(lock.deadline);
            let deadline = tick_of(holder.deadline);
            assert!(
                (lock.deadline..=limit).contains(&deadline),
                "{lock:?} lasts until {deadline}"
            );
            (lock.deadline, live) = (deadline, live + 1);
        }
        assert_eq!(holders.len(), live, "{holders:?}");
        self.compare_transactions();
    }

    fn compare_transactions(&self) {
        let edges = self.manager.waits_for();
        assert_eq!(self.manager.waiting(), self.spec.requests().count());
        for (at, request) in self.spec.requests() {
            let owner = self.spec.transactions[at].owner;
            assert!(
                edges
                    .iter()
                    .any(|it| (it.waiter.0, it.key) == (owner, request.key)),
                "{at} has no edge"
            );
        }
        for edge in edges {
            let is_behind = |other: Option<usize>| {
                other.is_none_or(|it| self.spec.transactions[it].owner == edge.waits_for.0)
            };
            let is_right = |(at, request): (usize, &Request)| {
                (self.spec.transactions[at].owner, request.key) == (edge.waiter.0, edge.key)
                    && self
                        .spec
                        .blockers(at, Waits::Possible)
                        .into_iter()
                        .any(is_behind)
            };
            assert!(self.spec.requests().any(is_right), "{edge:?} is no wait");
        }
        for (at, slot) in self.slots.iter().enumerate() {
            if let Some(transaction) = &slot.transaction {
                let mut own: Vec<_> = transaction.tokens().map(|it| (it.0, it.1.get())).collect();
                let mut expected: Vec<_> = self
                    .spec
                    .locks_of(at)
                    .map(|it| (it.key, it.token))
                    .collect();
                own.sort_unstable();
                expected.sort_unstable();
                assert_eq!(own, expected, "the locks of {at}");
            }
        }
    }

    fn tick(&mut self) {
        self.spec.now += 1;
        let Spec {
            now,
            locks,
            transactions,
            ..
        } = &mut self.spec;
        for lock in locks
            .iter_mut()
            .filter(|it| !it.is_lost && it.deadline <= *now)
        {
            let is_kept = |it: &spec::Transaction| it.request.is_some() || *now < it.renewed_until;
            assert!(
                !lock.holder.is_some_and(|at| is_kept(&transactions[at])),
                "{lock:?} was not renewed"
            );
            lock.is_lost = true;
        }
        self.clock.advance(ticks(1));
        self.manager.advance();
        self.settle(vec![], None);
    }

    fn cancel(&mut self, at: usize) {
        if let Some(request) = self.spec.transactions[at].request.take() {
            self.slots[at].is_cancelled.set(true);
            assert_eq!(self.poll(at), Some(None));
            self.slots[at].given_up = Some((request.key, request.place));
            self.settle(vec![], None);
        }
    }

    fn unlock(&mut self, at: usize, choice: usize) {
        let count = self.spec.locks_of(at).count().max(1);
        let Some(lock) = self.spec.locks_of(at).nth(choice % count).cloned() else {
            return assert_eq!(self.transaction(at).unlock(0), Ok(false));
        };
        let unlocked = self.transaction(at).unlock(lock.key);
        if lock.is_lost {
            assert!(!self.expect_state(at, unlocked));
        } else {
            assert_eq!(unlocked, Ok(true));
            self.spec.locks.retain(|it| it.serial != lock.serial);
        }
    }

    fn roll_back(&mut self, at: usize, choice: usize) {
        let savepoints = &mut self.slots[at].savepoints;
        savepoints.truncate(choice % savepoints.len().max(1) + 1);
        let Some((savepoint, modes)) = savepoints.last().cloned() else {
            return;
        };
        self.transaction(at).rollback_to(savepoint);
        self.spec.locks.retain_mut(|lock| {
            let old = modes.iter().find(|it| it.0 == lock.serial);
            lock.mode = old.map_or(lock.mode, |it| it.1);
            old.is_some() || lock.holder != Some(at)
        });
    }

    fn keep_alive(&mut self, at: usize) {
        let kept = match &self.slots[at] {
            Slot {
                handle: Some(handle),
                ..
            } => handle.keep_alive(),
            Slot {
                transaction: Some(it),
                ..
            } => it.keep_alive(),
            _ => return,
        };
        let least = self.spec.now + self.spec.transactions[at].options.ttl;
        for lock in self
            .spec
            .locks
            .iter_mut()
            .filter(|it| it.holder == Some(at))
        {
            lock.deadline = least;
        }
        if self.expect_state(at, kept) {
            let first = self.spec.locks_of(at).map(|it| it.deadline).min();
            assert_eq!(kept.map(|it| it.map(tick_of)), Ok(first));
        }
    }

    fn abort(&mut self, at: usize) {
        if let Some(handle) = &self.slots[at].handle {
            assert_eq!(handle.abort(), !self.spec.transactions[at].is_aborted);
            self.spec.abort(at);
        }
    }

    fn restart(&mut self, at: usize) {
        self.log.push("    restarts".to_owned());
        self.transaction(at).restart();
        (self.slots[at].savepoints, self.slots[at].given_up) = (vec![], None);
        self.spec.locks.retain(|it| it.holder != Some(at));
        let (serial, state) = (self.spec.next_serial(), &mut self.spec.transactions[at]);
        // Under this policy a transaction needs no age before its first restart.
        if self.spec.setting.victim == tenure::Victim::Requester && !state.was_restarted {
            state.born = serial;
        }
        (state.was_restarted, state.is_prepared, state.is_aborted) = (true, false, false);
    }

    fn commit(&mut self, at: usize) {
        let Slot {
            transaction,
            handle,
            ..
        } = std::mem::take(&mut self.slots[at]);
        self.expect_state(at, transaction.expect("it does not wait").commit());
        self.spec.locks.retain(|it| it.holder != Some(at));
        if let Some(handle) = handle {
            assert_eq!(
                (handle.abort(), handle.keep_alive()),
                (false, Err(TransactionError::Ended))
            );
        }
    }

    fn revoke(&mut self, choice: usize) {
        let locks = &mut self.spec.locks;
        if let Some(key) = locks.get(choice % locks.len().max(1)).map(|it| it.key) {
            let _ = self.manager.revoke(key);
            for lock in locks {
                lock.is_lost |= lock.key == key;
            }
        }
    }

    fn fail_waiter(&mut self, choice: usize) {
        let edges = self.manager.waits_for();
        let Some(edge) = edges.get(choice % edges.len().max(1)) else {
            return;
        };
        assert!(self.manager.fail_waiter(edge.key, edge.number));
        assert!(!self.manager.fail_waiter(edge.key, edge.number));
        let mut events = vec![];
        while let Some(at) = self.woken() {
            match self
                .poll(at)
                .flatten()
                .expect("only an answer wakes a waiter (I7)")
            {
                Err(AcquireError::Deadlock { cycle })
                    if cycle.waits == [(edge.waiter, edge.key)] =>
                {
                    self.spec.transactions[at].request = None;
                }
                answer => events.push(self.event(at, answer)),
            }
        }
        self.settle(events, None);
    }

    fn restore(&mut self, chosen: usize, resumes_chosen: bool) {
        (0..TRANSACTIONS).for_each(|at| self.cancel(at));
        let checkpoint = self.manager.checkpoint().to_bytes();
        let checkpoint = tenure::Checkpoint::from_bytes(&checkpoint).expect("it was just written");
        let tokens: Vec<Vec<_>> = (0..TRANSACTIONS)
            .map(|at| self.transaction(at).tokens().collect())
            .collect();
        let setting = self.spec.setting;
        self.manager = builder(setting, &self.clock)
            .restore(&checkpoint)
            .expect("in order");
        self.events = setting.is_followed.then(|| self.manager.events(16));
        self.space = self.manager.space("rows");
        for (at, tokens) in tokens.into_iter().enumerate() {
            let (options, has_lost) = (self.spec.transactions[at].options, self.spec.has_lost(at));
            self.begin(at, options);
            let resumed =
                (at != chosen || resumes_chosen).then(|| self.transaction(at).resume(tokens));
            assert!(
                resumed.is_none_or(|it| it.is_err() == has_lost),
                "{resumed:?}"
            );
            for lock in self
                .spec
                .locks
                .iter_mut()
                .filter(|it| it.holder == Some(at))
            {
                match resumed {
                    Some(Ok(())) => {
                        (lock.deadline, lock.is_stale) = (self.spec.now + options.ttl, true);
                    }
                    _ => lock.holder = None,
                }
            }
            // Its owner would count as waiting for the locks that are left.
            if setting.detects_all && resumed != Some(Ok(())) {
                self.owners[at] += setting.owners;
                self.begin(at, options);
            }
        }
    }

    /// Commits each transaction as soon as it does not wait. No wait may be left, and then no lock.
    fn finish(&mut self) {
        self.log.push("all commit".to_owned());
        let plain = Options {
            ttl: 1,
            age: None,
            max_hold: None,
            has_handle: false,
        };
        while self.spec.locks.iter().any(|it| !it.is_lost) || self.spec.requests().count() > 0 {
            let is_ready =
                |&at: &usize| self.slots[at].task.is_none() && self.spec.locks_of(at).count() > 0;
            if let Some(at) = (0..TRANSACTIONS).find(is_ready) {
                self.apply(at, Operation::Commit(plain));
            } else {
                let orphan = self
                    .spec
                    .locks
                    .iter()
                    .position(|it| !it.is_lost && it.holder.is_none());
                self.apply(0, Operation::Revoke(orphan.expect("no deadlock is left")));
            }
        }
        assert!(self.manager.is_empty());
    }
}
