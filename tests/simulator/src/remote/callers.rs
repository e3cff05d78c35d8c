//! The remote callers: coordinators of a bank, holders of sessions and leases, and a few others.
//!
//! They keep the duties of calls by id, and believe what they are told. The bank
//! checks no token, so only exclusion protects it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use tenure::{FencingToken, Mode, Remedy};

use super::client::{Client, join_all, race};
use super::wire::{Answer, Call, Holder, Kind, Lock, POSITIONS, Target, Tick};

/// The timeout of a call that has to succeed in the end.
const FOREVER: Tick = Tick::MAX;

/// A holder's lock on one target.
#[derive(Clone, Default)]
struct Held {
    /// Of the first grant, and of its upgrade. One that has named the first token replaces it.
    tokens: Vec<FencingToken>,
    is_exclusive: bool,
    /// An upgrade was asked for, and the holder does not count on it.
    may_have_new_token: bool,
    durable_until: Tick,
}

/// One holder, from its first request to its end.
struct Attempt<'c> {
    client: &'c Client,
    holder: Holder,
    held: RefCell<BTreeMap<Target, Held>>,
    /// The positions at which it has asked for a lock.
    asked: RefCell<BTreeSet<usize>>,
    /// The balance of each account when it was first locked.
    balances: RefCell<BTreeMap<usize, u64>>,
}

impl<'c> Attempt<'c> {
    fn new(client: &'c Client, holder: Holder) -> Self {
        Self {
            client,
            holder,
            held: RefCell::default(),
            asked: RefCell::default(),
            balances: RefCell::default(),
        }
    }

    async fn call(&self, call: Call, timeout: Tick) -> Option<Answer> {
        self.client.call(self.holder, call, timeout).await
    }

    /// Runs the work beside heartbeats. `None` if one of them says that the holder is over.
    async fn kept_alive<T>(&self, work: impl Future<Output = Option<T>>) -> Option<T> {
        let interval = self.client.setting.ttl / 4;
        let heartbeats = async {
            loop {
                self.client.sleep(interval / 2).await;
                let targets: Vec<_> = self.held.borrow().keys().copied().collect();
                let beats = targets
                    .into_iter()
                    .map(|target| self.heartbeat(target, interval));
                if join_all(beats).await.contains(&false) {
                    return None;
                }
            }
        };
        race(work, heartbeats).await
    }

    fn token_of(&self, target: Target) -> Option<FencingToken> {
        let held = self.held.borrow();
        held.get(&target)
            .filter(|held| !held.may_have_new_token)?
            .tokens
            .last()
            .copied()
    }

    /// False if the holder is over.
    async fn heartbeat(&self, target: Target, timeout: Tick) -> bool {
        let token = self.token_of(target);
        let answer = self.call(Call::Heartbeat(target, token), timeout).await;
        // It may have released or upgraded the lock meanwhile.
        let is_same = token == self.token_of(target);
        match (answer, self.held.borrow_mut().get_mut(&target)) {
            (Some(Answer::InForce(Some(until))), Some(held)) if is_same => {
                held.durable_until = until;
            }
            (Some(Answer::Refused(_)), Some(_)) if is_same => return false,
            _ => {}
        }
        true
    }

    /// Returns whether the lock was granted. `None` if the holder is over.
    async fn lock(&self, lock: Lock, timeout: Tick) -> Option<bool> {
        self.asked
            .borrow_mut()
            .extend(self.client.setting.positions_of(lock.target));
        if let Some(held) = self.held.borrow_mut().get_mut(&lock.target) {
            held.may_have_new_token = true;
        }
        match self.call(Call::Lock(lock), timeout).await {
            Some(Answer::Granted(token, until)) => {
                let mut held = self.held.borrow_mut();
                let held = held.entry(lock.target).or_default();
                if lock.upgrades.is_some() {
                    held.tokens.clear();
                }
                held.tokens.push(token);
                held.is_exclusive = lock.mode == Mode::Exclusive;
                held.may_have_new_token = false;
                held.durable_until = until.unwrap_or(0);
                Some(true)
            }
            Some(Answer::Refused(error)) if error.remedy() == Remedy::Over => None,
            _ => Some(false),
        }
    }

    /// A request for a lock that the holder lacks, or for an upgrade.
    fn choose_lock(&self, step: u64) -> Lock {
        let client = self.client;
        let is_transaction = self.holder.kind == Kind::Transaction;
        let held = self.held.borrow();
        let shared = held.iter().find(|(_, held)| !held.is_exclusive);
        let target = match shared {
            Some((&target, _)) if is_transaction && client.chance(60) => target,
            _ if is_transaction && client.chance(1) => Target::Range(1, 1),
            _ => client.choose_target(is_transaction),
        };
        let is_shared = !held.contains_key(&target) && client.chance(55);
        Lock {
            target,
            mode: if is_shared {
                Mode::Shared
            } else {
                Mode::Exclusive
            },
            step,
            waits: client.chance(75),
            upgrades: (held.get(&target))
                .and_then(|held| held.tokens.last().copied())
                .filter(|_| is_transaction && client.setting.names_spans),
            is_durable: !is_transaction || client.chance(60),
        }
    }

    /// Takes a transaction's lock, and reads its accounts. It rolls back a request that has failed,
    /// and some others.
    async fn lock_and_read(&self, lock: Lock, timeout: Tick, keeps: bool) -> Option<()> {
        let before = self.held.borrow().get(&lock.target).cloned();
        if self.lock(lock, timeout).await? && keeps {
            let checker = self.client.shared.checker.borrow();
            for account in lock.target.accounts() {
                self.balances
                    .borrow_mut()
                    .entry(account)
                    .or_insert(checker.balance(account));
            }
            return Some(());
        }
        match before {
            Some(held) => self.held.borrow_mut().insert(
                lock.target,
                Held {
                    may_have_new_token: true,
                    ..held
                },
            ),
            None => self.held.borrow_mut().remove(&lock.target),
        };
        let positions = self.client.setting.positions_of(lock.target);
        let rollbacks =
            positions.map(|at| self.call(Call::Rollback(lock, at), self.client.setting.ttl));
        let is_done = |answer: &Option<Answer>| matches!(answer, Some(Answer::Ended(_)));
        join_all(rollbacks).await.iter().all(is_done).then_some(())
    }

    /// Prepares all locks, and adds 1 to each account that the transaction has exclusively.
    async fn prepare_and_write(&self) -> Option<()> {
        let prepare = async |(target, held): (Target, Held)| {
            let prepared = self
                .call(Call::Prepare(target, held.tokens), self.client.setting.ttl)
                .await;
            match prepared {
                Some(Answer::InForce(until)) => until.unwrap_or(0).max(held.durable_until),
                _ => 0,
            }
        };
        let locks = self.held.borrow().clone();
        let until = join_all(locks.clone().into_iter().map(prepare))
            .await
            .into_iter()
            .min()?;
        self.client.sleep(self.client.pick(&[0, 0, 5, 20])).await;
        let now = self.client.shared.now();
        if now >= until {
            return None;
        }
        let exclusive = locks.iter().filter(|(_, held)| held.is_exclusive);
        let written: BTreeSet<_> = exclusive
            .flat_map(|(target, _)| target.accounts())
            .collect();
        let mut checker = self.client.shared.checker.borrow_mut();
        checker.write(self.holder, &self.balances.borrow(), &written, now);
        Some(())
    }

    /// Ends the holder at each position at which it has asked for a lock.
    async fn end(&self, commits: bool) {
        let setting = self.client.setting;
        let call_at = |position: usize| {
            let held = self.held.borrow();
            let here = held
                .iter()
                .filter(|(target, _)| setting.positions_of(**target).contains(&position));
            let locks = here
                .flat_map(|(&target, held)| held.tokens.iter().map(move |&token| (target, token)));
            if commits {
                Call::Commit(position, locks.collect())
            } else {
                Call::Abort(position)
            }
        };
        let positions = self.asked.take();
        // Without a span, no node can answer for a position that no request has reached.
        let timeout = if setting.names_spans {
            FOREVER
        } else {
            setting.ttl
        };
        join_all(
            positions
                .into_iter()
                .map(|position| self.call(call_at(position), timeout)),
        )
        .await;
    }

    async fn release(&self, target: Target) {
        let held = self.held.borrow_mut().remove(&target);
        if let Some(held) = held {
            self.call(Call::Release(target, held.tokens[0]), FOREVER)
                .await;
        }
    }
}

impl Client {
    pub(super) fn choose_target(&self, may_be_range: bool) -> Target {
        // Far apart, so that few positions are in different logs too.
        let position = [1, 2, 0, 3][self.below(self.setting.positions)];
        let pair = position / 2 * 2;
        match self.chance(self.setting.ranges) && may_be_range {
            true if self.chance(50) => Target::Range(pair, pair + 2),
            true => Target::Range(position, position + 1),
            false => Target::Row(position),
        }
    }

    /// A time for which a holder does nothing but send heartbeats.
    async fn think(&self) {
        if !self.shared.is_calm.get() {
            let ttl = self.setting.ttl;
            self.sleep(self.pick(&[0, 0, 0, 3, 10, ttl / 2, 2 * ttl]))
                .await;
        }
    }

    /// Runs transactions until the faults stop.
    pub(super) async fn coordinate(self) {
        while !self.shared.is_calm.get() {
            let attempt = Attempt::new(&self, self.new_holder(Kind::Transaction, self.chance(15)));
            let work = async {
                for step in 1..=self.pick(&[1, 2, 2, 3, 4]) {
                    let lock = attempt.choose_lock(step);
                    if !attempt
                        .held
                        .borrow()
                        .get(&lock.target)
                        .is_some_and(|held| held.is_exclusive)
                    {
                        let timeout = self.pick(&[10, self.setting.ttl / 2, self.setting.ttl]);
                        attempt
                            .lock_and_read(lock, timeout, self.chance(90))
                            .await?;
                    }
                    self.think().await;
                }
                attempt.prepare_and_write().await
            };
            let has_written = attempt.kept_alive(work).await.is_some();
            // Otherwise the coordinator has crashed.
            if self.chance(97) {
                attempt.end(has_written).await;
            }
            self.sleep(self.pick(&[1, 5, 20])).await;
        }
    }

    /// Holds leases, alone or in sessions, until the faults stop.
    pub(super) async fn hold(self) {
        while !self.shared.is_calm.get() {
            let kind = self.pick(&[Kind::Session, Kind::Session, Kind::Lease]);
            let attempt = Attempt::new(&self, self.new_holder(kind, false));
            let work = async {
                let rounds = if kind == Kind::Session {
                    self.pick(&[2, 5, 9])
                } else {
                    1
                };
                for _ in (0..rounds).take_while(|_| !self.shared.is_calm.get()) {
                    let lock = attempt.choose_lock(0);
                    if attempt.token_of(lock.target).is_some() {
                        attempt.release(lock.target).await;
                    } else if attempt.lock(lock, self.setting.ttl / 2).await? {
                        self.think().await;
                        self.think().await;
                    }
                }
                Some(())
            };
            attempt.kept_alive(work).await;
            let lease = attempt.held.borrow().keys().next().copied();
            match (kind, lease) {
                (Kind::Lease, Some(target)) => attempt.release(target).await,
                (Kind::Lease, None) => {}
                _ => attempt.end(false).await,
            }
            self.sleep(self.pick(&[1, 10, 40])).await;
        }
    }

    /// While two nodes take themselves for a leader, asks one of them for a lock as the oldest
    /// transaction, and aborts at once. It may wound on a deposed leader, and not on the true one.
    pub(super) async fn raid(self) {
        while !self.shared.is_calm.get() {
            self.sleep(2).await;
            let target = self.choose_target(true);
            let positions = self.setting.positions_of(target);
            let leaders = self.shared.leaders.borrow()[positions.start].clone();
            if leaders.len() < 2 {
                continue;
            }
            let holder = Holder {
                age: 0,
                ..self.new_holder(Kind::Transaction, false)
            };
            let lock = Lock {
                target,
                mode: Mode::Exclusive,
                step: 1,
                waits: true,
                upgrades: None,
                is_durable: false,
            };
            self.send_once(self.pick(&leaders), holder, Call::Lock(lock));
            self.sleep(3).await;
            let abort = |position| self.call(holder, Call::Abort(position), self.setting.ttl);
            join_all(positions.map(abort)).await;
            self.sleep(10).await;
        }
    }

    /// Asks for the holders of locks until the faults stop.
    pub(super) async fn observe(self) {
        let holder = self.new_holder(Kind::Lease, false);
        while !self.shared.is_calm.get() {
            self.call(holder, Call::Holders(self.choose_target(true)), 20)
                .await;
            self.sleep(self.pick(&[1, 8])).await;
        }
    }

    /// Writes all accounts in one transaction, however often it has to begin again.
    pub(super) async fn audit(self) {
        let rows = (0..POSITIONS).map(Target::Row);
        let targets =
            rows.chain((0..POSITIONS).map(|position| Target::Range(position, position + 1)));
        loop {
            let attempt = Attempt::new(&self, self.new_holder(Kind::Transaction, false));
            let work = async {
                for (target, step) in targets.clone().zip(1..) {
                    let lock = Lock {
                        target,
                        mode: Mode::Exclusive,
                        step,
                        waits: true,
                        upgrades: None,
                        is_durable: false,
                    };
                    attempt.lock_and_read(lock, FOREVER, true).await?;
                }
                attempt.prepare_and_write().await
            };
            let has_written = attempt.kept_alive(work).await.is_some();
            attempt.end(has_written).await;
            if has_written {
                return;
            }
        }
    }
}
