//! Carries out the operations of a program on two callers, and writes down each answer.

use std::cell::RefCell;
use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tenure::{
    AcquireError, Key, Lease, LockManager, Lost, Mode, MultiLease, Savepoint, Session, Timestamp,
    Transaction,
};
use tenure_simulator::layout::Name;

use crate::answer::{Answer, Tokens, Writer};
use crate::cluster::NAMES;
use crate::program::{
    Caller, GuardCall, KeyCall, Operation, Pick, Request, SHORTEST, SessionCall, SetCall, Time,
    TokenCall, TransactionCall,
};
use crate::recipes::Recipes;

pub(crate) type Waiting<'w, T> = Pin<Box<dyn Future<Output = T> + 'w>>;

pub(crate) fn poll<F: Future + ?Sized>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

/// The result of a call that waits for no lock.
pub(crate) fn now<T>(call: impl Future<Output = T>) -> T {
    match poll(pin!(call)) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("a call waits, although the network takes no time"),
    }
}

/// The index that a pick means in a list of that length.
pub(crate) fn index(pick: Pick, length: usize) -> Option<usize> {
    Some(length.checked_sub(1)? - pick % length)
}

fn drop_in_panic<T>(value: T) {
    let unwind = AssertUnwindSafe(move || {
        let _value = value;
        resume_unwind(Box::new(()));
    });
    catch_unwind(unwind).unwrap_err();
}

/// Makes a call in its blocking form, or in the one for tasks.
macro_rules! either {
    ($awaits:expr, $on:expr, $plain:ident | $task:ident ($($argument:expr),*)) => {
        if $awaits {
            $crate::run::now($on.$task($($argument),*))
        } else {
            $on.$plain($($argument),*)
        }
    };
}
pub(crate) use either;

struct Guard<'w> {
    key: usize,
    lease: Lease<'w>,
    /// Its own hold lasts until then at least.
    until: Timestamp,
    /// Dropped with the guard.
    watch: Option<Lost>,
}

enum Wait<'w> {
    /// With the time for which its hold lasts at least.
    Acquire(
        (usize, Duration),
        Waiting<'w, Result<Lease<'w>, AcquireError>>,
    ),
    /// The future borrows the guard.
    Upgrade(
        Rc<RefCell<Guard<'w>>>,
        usize,
        Waiting<'w, Result<(), AcquireError>>,
    ),
}

/// The answers of a run.
#[derive(Default)]
pub(crate) struct Log {
    pub(crate) tokens: Tokens,
    answers: Vec<Answer>,
}

impl Log {
    pub(crate) fn write(
        &mut self,
        call: &'static str,
        key: Option<usize>,
        write: impl FnOnce(&mut Writer<'_>),
    ) {
        let answer = Answer {
            call,
            key,
            text: String::new(),
            times: vec![],
            mode: None,
        };
        let tokens = &mut self.tokens;
        let mut writer = Writer { tokens, answer };
        write(&mut writer);
        self.answers.push(writer.answer);
    }

    pub(crate) fn result<T: Debug, E: Debug>(
        &mut self,
        call: &'static str,
        key: Option<usize>,
        result: &Result<T, E>,
    ) {
        self.write(call, key, |out| {
            out.result(result, |out, value| _ = out.text(value));
        });
    }

    /// A result with a deadline.
    pub(crate) fn deadline<E: Debug>(
        &mut self,
        (call, key): (&'static str, Option<usize>),
        result: &Result<Timestamp, E>,
        now: Timestamp,
    ) {
        self.write(call, key, |out| {
            out.result(result, |out, end| {
                _ = out.time(end.saturating_duration_since(now));
            });
        });
    }

    /// The refusal of a key, with the lease that it names.
    pub(crate) fn refusal(&mut self, call: &'static str, key: usize, error: &AcquireError) {
        self.write(call, Some(key), |out| {
            out.error(error);
            match *error {
                AcquireError::Held {
                    owner,
                    token,
                    remaining,
                    ref value,
                } => _ = out.text((owner, value)).token(key, token).time(remaining),
                AcquireError::Delayed { remaining } => _ = out.time(remaining),
                _ => {}
            }
        });
    }

    /// Writes the loss and drops the watch, once it has resolved.
    fn loss(&mut self, call: &'static str, key: Option<usize>, watch: &mut Option<Lost>) {
        if let Some(loss) = watch.as_ref().and_then(Lost::now) {
            self.write(call, key, |out| _ = out.text(loss));
            *watch = None;
        }
    }
}

pub(crate) struct Run<'w> {
    callers: [&'w LockManager; 2],
    keys: &'w [Name],
    pub(crate) log: Log,
    waits: Vec<Wait<'w>>,
    guards: Vec<Guard<'w>>,
    sets: Vec<(MultiLease<'w>, Option<Lost>)>,
    /// The keys of the sets that were detached.
    detached: Vec<Key>,
    transactions: Vec<(Transaction<'w>, usize, Vec<Savepoint>)>,
    sessions: Vec<(Session<'w>, Option<Lost>)>,
    watches: Vec<(usize, Option<Lost>)>,
    pub(crate) recipes: Recipes,
}

impl<'w> Run<'w> {
    pub(crate) fn new(callers: [&'w LockManager; 2], keys: &'w [Name]) -> Self {
        Self {
            callers,
            keys,
            log: Log::default(),
            waits: vec![],
            guards: vec![],
            sets: vec![],
            detached: vec![],
            transactions: vec![],
            sessions: vec![],
            watches: vec![],
            recipes: Recipes::new(callers),
        }
    }

    /// Takes the answers since the last call. Different calls have no order within an operation.
    pub(crate) fn answers(&mut self) -> Vec<Answer> {
        let mut answers = std::mem::take(&mut self.log.answers);
        answers.sort_by_key(|answer| (answer.call, answer.key));
        answers
    }

    pub(crate) fn key_of_guard(&self, pick: Pick) -> Option<usize> {
        Some(self.guards[index(pick, self.guards.len())?].key)
    }

    pub(crate) fn has_guard(&self, key: usize) -> bool {
        let is_upgrade = |wait: &Wait<'_>| matches!(wait, Wait::Upgrade(_, own, _) if *own == key);
        self.guards.iter().any(|guard| guard.key == key) || self.waits.iter().any(is_upgrade)
    }

    /// The keys of the guards whose own holds may have lapsed.
    pub(crate) fn old_guards(&self) -> impl Iterator<Item = usize> {
        let old = self.guards.iter().filter(|guard| guard.until <= self.now());
        old.map(|guard| guard.key)
    }

    pub(crate) fn is_in_set(&self, key: usize) -> bool {
        let key = self.callers[0].key(&self.keys[key]);
        self.detached.contains(&key) || self.sets.iter().any(|(set, _)| set.token(key).is_some())
    }

    fn now(&self) -> Timestamp {
        self.callers[0].now()
    }

    pub(crate) fn take(&mut self, operation: Operation) -> Option<()> {
        match operation {
            Operation::Acquire(caller, request) => self.acquire(caller, &request),
            Operation::Cancel(pick) => {
                let wait = self.waits.remove(index(pick, self.waits.len())?);
                if let Wait::Upgrade(guard, _, upgrade) = wait {
                    drop(upgrade);
                    self.guards.push(Rc::into_inner(guard)?.into_inner());
                }
            }
            Operation::Guard(awaits, pick, call) => {
                self.on_guard(awaits, index(pick, self.guards.len())?, call);
            }
            Operation::Token(caller, pick, call) => self.by_token(caller, pick, call)?,
            Operation::Key(caller, key, call) => self.by_key(caller, key, call),
            Operation::Open(node, owner, ttl, delay) => {
                // So that it does not end in the same instant as a lease.
                let ttl = ttl.ttl().saturating_sub(Duration::from_millis(5));
                let session = self.callers[node]
                    .session(owner_on(node, owner), ttl)
                    .unwrap();
                let delay = delay.map_or(Duration::ZERO, Time::delay);
                self.sessions.push((session.lock_delay(delay), None));
            }
            Operation::Session(awaits, pick, call) => {
                self.on_session(awaits, index(pick, self.sessions.len())?, call);
            }
            Operation::AcquireAll(caller, keys, owner, ttl, max_hold) => {
                self.acquire_all(caller, keys, owner, ttl, max_hold);
            }
            Operation::Set(pick, call) => self.on_set(index(pick, self.sets.len())?, call),
            Operation::Begin(node, owner, ttl) => {
                let transaction = self.callers[node].transaction(owner, ttl.ttl());
                self.transactions.push((transaction, node, vec![]));
            }
            Operation::Transaction(pick, call) => {
                self.on_transaction(index(pick, self.transactions.len())?, call)?;
            }
            Operation::Recipe(caller, call) => self.recipes.take(caller, call, &mut self.log)?,
            Operation::Pass(_) | Operation::Reshape(_) => {}
        }
        Some(())
    }

    /// Takes the grants and the losses that have come.
    pub(crate) fn poll(&mut self) {
        for mut wait in std::mem::take(&mut self.waits) {
            match &mut wait {
                Wait::Acquire(key, request) => match poll(request.as_mut()) {
                    Poll::Ready(answer) => self.granted("a wait", *key, answer),
                    Poll::Pending => self.waits.push(wait),
                },
                Wait::Upgrade(_, key, upgrade) => {
                    let Poll::Ready(answer) = poll(upgrade.as_mut()) else {
                        self.waits.push(wait);
                        continue;
                    };
                    self.log.result("upgrade", Some(*key), &answer);
                    if let Wait::Upgrade(guard, _, upgrade) = wait {
                        drop(upgrade);
                        self.guards
                            .extend(Rc::into_inner(guard).map(RefCell::into_inner));
                        self.describe_guard(self.guards.len() - 1);
                    }
                }
            }
        }
        for guard in &mut self.guards {
            self.log
                .loss("Lease::lost", Some(guard.key), &mut guard.watch);
        }
        for (key, watch) in &mut self.watches {
            self.log.loss("lost", Some(*key), watch);
        }
        for (_, watch) in &mut self.sessions {
            self.log.loss("Session::lost", None, watch);
        }
        for (_, watch) in &mut self.sets {
            self.log.loss("MultiLease::lost", None, watch);
        }
        self.recipes.poll(&mut self.log);
    }

    fn describe_guard(&mut self, at: usize) {
        let Guard { key, lease, .. } = &self.guards[at];
        self.log.tokens.check_grant(*key, lease.token());
        self.log.write("token", Some(*key), |out| {
            out.text(lease.owner()).token(*key, lease.token());
        });
    }

    fn granted(
        &mut self,
        call: &'static str,
        (key, lasts): (usize, Duration),
        answer: Result<Lease<'w>, AcquireError>,
    ) {
        match answer {
            Ok(lease) => {
                self.log.write(call, Some(key), |out| {
                    _ = out.text("live").mode(lease.mode());
                });
                self.guards.push(Guard {
                    key,
                    lease,
                    // A waiter may have been granted at the start of this tick.
                    until: self.now().saturating_add(lasts / 2),
                    watch: None,
                });
                self.describe_guard(self.guards.len() - 1);
            }
            Err(error) => self.log.refusal(call, key, &error),
        }
    }

    fn acquire(&mut self, caller: Caller, request: &Request) {
        let key = request.key;
        let session = request
            .session
            .and_then(|pick| index(pick, self.sessions.len()));
        let mut acquire = if let Some(at) = session {
            self.sessions[at].0.acquire(&self.keys[key])
        } else {
            let owner = owner_on(caller.node, request.owner);
            self.callers[caller.node].acquire(&self.keys[key], owner, request.ttl.ttl())
        };
        acquire = match (request.mode, request.permits) {
            (Mode::Permit { of }, Some(count)) => acquire.permits(count, of),
            (mode, _) => acquire.mode(mode),
        };
        if let Some(value) = request.value {
            acquire = acquire.value(value);
        }
        if request.is_reentrant {
            acquire = acquire.reentrant();
        }
        if let Some(time) = request.lock_delay {
            acquire = acquire.lock_delay(time.delay());
        }
        if let Some(time) = request.min_hold {
            acquire = acquire.min_hold(time.ttl());
        }
        if let Some(time) = request.max_hold {
            acquire = acquire.auto_renew(time.ttl());
        }
        let last = self.log.tokens.0.iter().rfind(|own| own.0 == key);
        if let Some(&(_, token)) = last.filter(|_| request.has_floor) {
            acquire = acquire.at_least(token);
        }
        let limits = [session.and(Some(SHORTEST)), request.max_hold].into_iter();
        let lasts = limits
            .flatten()
            .map(Time::ttl)
            .fold(request.ttl.ttl(), Ord::min);
        if request.waits {
            return self
                .waits
                .push(Wait::Acquire((key, lasts), Box::pin(acquire)));
        }
        let answer = either!(caller.awaits, acquire, try_now | try_async());
        self.granted("a try", (key, lasts), answer);
    }

    fn on_guard(&mut self, awaits: bool, at: usize, call: GuardCall) {
        let now = self.now();
        let guard = &mut self.guards[at];
        let key = Some(guard.key);
        let lease = &mut guard.lease;
        match call {
            GuardCall::Inspect => self.log.write("Lease::is_live", key, |out| {
                if lease.is_live() {
                    out.text("live").mode(lease.mode()).time(lease.remaining());
                }
            }),
            GuardCall::Renew(ttl) => {
                let renewed = either!(awaits, lease, renew | renew_async(ttl.ttl()));
                self.log.deadline(("Lease::renew", key), &renewed, now);
            }
            GuardCall::Downgrade => {
                let weaker = either!(awaits, lease, downgrade | downgrade_async());
                self.log.result("downgrade", key, &weaker);
            }
            GuardCall::TryUpgrade(mode, ttl) => {
                let upgrade = lease.upgrade_to(mode, ttl.ttl());
                let stronger = if awaits {
                    self::now(upgrade.try_async())
                } else {
                    upgrade.wait_timeout(Duration::ZERO)
                };
                self.log.result("a try to upgrade", key, &stronger);
                self.describe_guard(at);
            }
            GuardCall::SetValue(value) => {
                let set = either!(awaits, lease, set_value | set_value_async(value));
                self.log.result("Lease::set_value", key, &set);
            }
            GuardCall::KeepPermits(count) => {
                let kept = either!(awaits, lease, keep_permits | keep_permits_async(count));
                self.log.result("Lease::keep_permits", key, &kept);
            }
            GuardCall::Watch => guard.watch = Some(lease.lost()),
            GuardCall::Upgrade(ttl) => {
                let guard = self.guards.remove(at);
                let key = guard.key;
                let guard = Rc::new(RefCell::new(guard));
                let shared = Rc::clone(&guard);
                #[expect(clippy::await_holding_refcell_ref, reason = "nothing else reads it")]
                let upgrade = async move { shared.borrow_mut().lease.upgrade(ttl.ttl()).await };
                self.waits
                    .push(Wait::Upgrade(guard, key, Box::pin(upgrade)));
            }
            GuardCall::Release => {
                let lease = self.guards.remove(at).lease;
                let released = either!(awaits, lease, release | release_async());
                self.log.result("Lease::release", key, &released);
            }
            GuardCall::Detach => _ = self.guards.remove(at).lease.detach(),
            GuardCall::Drop => drop(self.guards.remove(at)),
            GuardCall::Panic => drop_in_panic(self.guards.remove(at)),
        }
    }

    /// The key and the token that a call by token names.
    pub(crate) fn lease_of(&self, pick: Pick) -> Option<(usize, tenure::FencingToken)> {
        let tokens = self.log.tokens.0.iter().filter(|own| own.0 < NAMES.len());
        let tokens: Vec<_> = tokens.copied().collect();
        Some(tokens[index(pick, tokens.len())?])
    }

    fn by_token(
        &mut self,
        Caller { node, awaits }: Caller,
        pick: Pick,
        call: TokenCall,
    ) -> Option<()> {
        let (at, token) = self.lease_of(pick)?;
        let locks = self.callers[node];
        let key = &self.keys[at];
        let now = self.now();
        let (call, deadline) = match call {
            TokenCall::Renew(ttl) => (
                "renew",
                either!(awaits, locks, renew | renew_async(key, token, ttl.ttl())),
            ),
            TokenCall::SetTtl(ttl) => (
                "set_ttl",
                either!(
                    awaits,
                    locks,
                    set_ttl | set_ttl_async(key, token, ttl.ttl())
                ),
            ),
            TokenCall::RenewAtLeast(ttl) => {
                let ttl = ttl.ttl();
                let renewed = either!(
                    awaits,
                    locks,
                    renew_at_least | renew_at_least_async(key, token, ttl, token)
                );
                ("renew_at_least", renewed)
            }
            TokenCall::Transfer(owner) => {
                let transferred =
                    either!(awaits, locks, transfer | transfer_async(key, token, owner));
                ("transfer", transferred.map(|()| now))
            }
            TokenCall::SetValue(value) => {
                let set = either!(
                    awaits,
                    locks,
                    set_value | set_value_async(key, token, value)
                );
                ("set_value", set.map(|()| now))
            }
            TokenCall::KeepPermits(count) => {
                let kept = either!(
                    awaits,
                    locks,
                    keep_permits | keep_permits_async(key, token, count)
                );
                ("keep_permits", kept.map(|()| now))
            }
            TokenCall::Validate => {
                let found = either!(awaits, locks, validate | validate_async(key, token));
                self.log.write("validate", Some(at), |out| {
                    out.result(&found, |out, own| _ = out.holder((at, locks.key(key)), own));
                });
                return Some(());
            }
            TokenCall::Release => {
                let released = either!(awaits, locks, release | release_async(key, token));
                self.log.result("release", Some(at), &released);
                return Some(());
            }
            TokenCall::Watch => {
                self.watches.push((at, Some(locks.lost(key, token))));
                return Some(());
            }
        };
        self.log.deadline((call, Some(at)), &deadline, now);
        Some(())
    }

    fn by_key(&mut self, Caller { node, awaits }: Caller, at: usize, call: KeyCall) {
        let locks = self.callers[node];
        let key = &self.keys[at];
        let named = (at, locks.key(key));
        match call {
            KeyCall::Holder => {
                let holder = if awaits {
                    now(locks.holder_async(key)).unwrap()
                } else {
                    locks.holder(key).unwrap()
                };
                // Of several that end in one tick, any may be the longest.
                self.log.write("holder", Some(at), |out| {
                    holder.inspect(|own| _ = out.time(own.remaining).text(()));
                });
            }
            KeyCall::Holders => {
                let holders = if awaits {
                    now(locks.holders_async(key)).unwrap()
                } else {
                    locks.holders(key).unwrap()
                };
                self.log.write("holders", Some(at), |out| {
                    for own in &holders {
                        out.holder(named, own);
                    }
                });
            }
            KeyCall::Revoke => {
                let revoked = either!(awaits, locks, revoke | revoke_async(key));
                self.log.write("revoke", Some(at), |out| {
                    out.result(&revoked, |out, own| _ = out.holder(named, own));
                });
            }
            KeyCall::SetLimit(limit) => {
                let set = either!(awaits, locks, set_limit | set_limit_async(key, limit));
                self.log.result("set_limit", Some(at), &set);
            }
            KeyCall::ClearLimit => {
                let cleared = either!(awaits, locks, clear_limit | clear_limit_async(key));
                self.log.result("clear_limit", Some(at), &cleared);
            }
            KeyCall::LiftDelay => {
                let lifted = either!(awaits, locks, lift_delay | lift_delay_async(key));
                self.log.write("lift_delay", Some(at), |out| {
                    out.result(&lifted, |out, left| _ = out.time(*left));
                });
            }
            KeyCall::Replace(owner, ttl) => {
                let owner = owner_on(node, owner);
                let answer = either!(
                    awaits,
                    locks,
                    replace | replace_async(key, owner, ttl.ttl())
                );
                self.granted("replace", (at, ttl.ttl()), answer);
            }
        }
    }

    fn on_session(&mut self, awaits: bool, at: usize, call: SessionCall) {
        let now = self.now();
        let (session, watch) = &mut self.sessions[at];
        match call {
            SessionCall::KeepAlive => {
                let kept = either!(awaits, session, keep_alive | keep_alive_async());
                self.log.deadline(("Session::keep_alive", None), &kept, now);
                self.log.write("Session::len", None, |out| {
                    kept.inspect(|_| _ = out.text(session.len())).ok();
                });
            }
            SessionCall::Inspect => self.log.write("Session::is_live", None, |out| {
                if session.is_live() {
                    out.time(session.deadline().saturating_duration_since(now));
                }
            }),
            SessionCall::AutoRenew(max_hold) => {
                let (session, watch) = self.sessions.remove(at);
                // So that it does not end in the same instant as a lease.
                let max_hold = max_hold.ttl().saturating_sub(Duration::from_millis(10));
                self.sessions
                    .insert(at, (session.auto_renew(max_hold), watch));
            }
            SessionCall::Watch => *watch = Some(session.lost()),
            SessionCall::Close => {
                let (session, _) = self.sessions.remove(at);
                let closed = either!(awaits, session, close | close_async());
                self.log.result("Session::close", None, &closed);
            }
            SessionCall::Drop => drop(self.sessions.remove(at)),
            SessionCall::Panic => drop_in_panic(self.sessions.remove(at)),
        }
    }

    fn acquire_all(
        &mut self,
        Caller { node, awaits }: Caller,
        keys: [usize; 2],
        owner: u64,
        ttl: Time,
        max_hold: Option<Time>,
    ) {
        let locks = self.callers[node];
        let names = keys.map(|at| &self.keys[at]);
        let mut request = locks.acquire_all(names, owner_on(node, owner), ttl.ttl());
        if let Some(time) = max_hold {
            request = request.auto_renew(time.ttl());
        }
        let answer = either!(awaits, request, try_now | try_async());
        self.log.write("acquire_all", None, |out| {
            out.result(&answer, |out, set| {
                for (at, name) in keys.into_iter().zip(names) {
                    out.token(at, set.token(locks.key(name)).unwrap());
                }
            });
        });
        self.sets.extend(answer.ok().map(|set| (set, None)));
    }

    fn on_set(&mut self, at: usize, call: SetCall) {
        let now = self.now();
        let (set, watch) = &mut self.sets[at];
        match call {
            SetCall::Inspect => self.log.write("MultiLease::is_live", None, |out| {
                if set.is_live() {
                    out.time(set.remaining());
                }
            }),
            SetCall::Renew(ttl) => {
                self.log
                    .deadline(("MultiLease::renew", None), &set.renew(ttl.ttl()), now);
            }
            SetCall::Watch => *watch = Some(set.lost()),
            SetCall::Release => {
                let released = self.sets.remove(at).0.release();
                self.log.result("MultiLease::release", None, &released);
            }
            SetCall::Detach => {
                let keys = self.sets.remove(at).0.detach();
                self.detached.extend(keys.into_iter().map(|(key, _)| key));
            }
            SetCall::Drop => drop(self.sets.remove(at)),
        }
    }

    fn on_transaction(&mut self, at: usize, call: TransactionCall) -> Option<()> {
        let now = self.now();
        let (transaction, node, savepoints) = &mut self.transactions[at];
        let log = &mut self.log;
        match call {
            TransactionCall::Lock(key, mode) => match transaction.try_lock(&self.keys[key], mode) {
                Ok(token) => log.write("try_lock", Some(key), |out| _ = out.token(key, token)),
                Err(error) => log.refusal("try_lock", key, &error),
            },
            TransactionCall::LockAll(keys, mode) => {
                let answer = transaction
                    .lock_all(keys.map(|key| (&self.keys[key], mode)))
                    .try_now();
                log.write("lock_all", None, |out| {
                    out.result(&answer, |out, tokens| {
                        keys.iter()
                            .zip(tokens)
                            .for_each(|(&key, &own)| _ = out.token(key, own));
                    });
                });
            }
            TransactionCall::LockRange([one, other], mode) => {
                // If callers choose the slots, the space needs one too.
                let space = match self.keys[0] {
                    Name::Text(_) => self.callers[*node].space("names"),
                    Name::InSlot(_) => return None,
                };
                let range = NAMES[one.min(other)]..=NAMES[one.max(other)];
                let answer = transaction.try_lock_byte_range(&space, range, mode);
                log.result("a range", None, &answer.map(drop));
            }
            TransactionCall::Unlock(key) => {
                log.result("unlock", Some(key), &transaction.unlock(&self.keys[key]));
            }
            TransactionCall::Savepoint => savepoints.push(transaction.savepoint()),
            TransactionCall::Rollback => transaction.rollback_to(savepoints.pop()?),
            TransactionCall::KeepAlive => {
                let kept = transaction.keep_alive().map(|end| end.unwrap_or(now));
                log.deadline(("Transaction::keep_alive", None), &kept, now);
            }
            TransactionCall::Prepare => {
                // A coordinator's `prepare` is a heartbeat too.
                let prepared = transaction.keep_alive().and(transaction.prepare());
                log.result("prepare", None, &prepared);
            }
            TransactionCall::Restart => {
                savepoints.clear();
                transaction.restart();
            }
            TransactionCall::Commit => {
                log.result("commit", None, &self.transactions.remove(at).0.commit());
            }
            TransactionCall::Drop => drop(self.transactions.remove(at)),
        }
        Some(())
    }
}

/// An owner is a number on its coordinator. So each node has numbers of its own, which a single
/// manager tells apart too.
pub(crate) fn owner_on(node: usize, owner: u64) -> u64 {
    owner + 4 * node as u64
}
