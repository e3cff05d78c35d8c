//! The callers with transactions.

use std::collections::BTreeMap;

use tenure::{AcquireError, FencingToken, Mode, Remedy, Transaction, TransactionError};

use super::Guards;
use crate::remote::ambush::{LONGEST_DELAY, Operation};
use crate::remote::checker::GuardEvent;
use crate::remote::client::race;
use crate::remote::holders::{Holder, Kind, POSITIONS, Target, Tick};
use crate::remote::plan::duration;
use crate::remote::server::bounds;

/// The manual's six seconds, within which the waiter of a silent coordinator leaves its queue.
const LONGEST_STAY: Tick = 24;

/// A transaction's mode of an account, and what it has read there.
#[derive(Clone, Copy)]
struct Read {
    mode: Mode,
    written: Option<FencingToken>,
    /// In the checker's bank.
    balance: u64,
}

/// By account.
type Reads = BTreeMap<usize, Read>;

impl Guards {
    /// Writes all accounts in one transaction, however often it has to begin again.
    pub(in crate::remote) async fn audit(self) {
        let rows = (0..POSITIONS).map(Target::Row).collect::<Vec<_>>();
        loop {
            let holder = self.client.new_holder(Kind::Transaction);
            let attempt = async {
                let mut transaction = self.begin(holder, true);
                let mut reads = Reads::new();
                for targets in [&rows[..], &[Target::Range(0, POSITIONS)]] {
                    self.lock(&mut transaction, &mut reads, targets, Mode::Exclusive, 0)
                        .await
                        .ok()?;
                }
                self.write(transaction, &reads).await
            };
            if attempt.await.is_some() {
                return;
            }
            self.client.sleep(5).await;
        }
    }

    fn token(&self, transaction: &Transaction<'_>, account: usize) -> Option<FencingToken> {
        match account.checked_sub(POSITIONS) {
            Some(position) => transaction.token_at(&self.server.index, &self.server.rows[position]),
            None => transaction.token(&self.server.rows[account]),
        }
    }

    fn begin(&self, holder: Holder, renews_itself: bool) -> Transaction<'_> {
        let ttl = duration(self.client.setting.ttl);
        let transaction = self
            .server
            .node
            .transaction(holder.owner, ttl)
            .with_age(holder.age);
        // Far longer than a run, so that the locks of a crashed node would stop the audit.
        if renews_itself {
            transaction.auto_renew(1000 * ttl)
        } else {
            transaction
        }
    }

    /// Locks a range or some rows, and reads their accounts.
    async fn lock(
        &self,
        transaction: &mut Transaction<'_>,
        reads: &mut Reads,
        targets: &[Target],
        mode: Mode,
        step: u64,
    ) -> Result<(), AcquireError> {
        let owner = transaction.owner().0;
        let accounts: Vec<_> = targets
            .iter()
            .flat_map(|target| target.accounts())
            .collect();
        self.mention(owner, &("asks for", targets, mode));
        for &at in &accounts {
            self.asks(owner, at, mode, step);
        }
        let (shared, ttl) = (&self.client.shared, self.client.setting.ttl);
        let asked = shared.now();
        scopeguard::defer! {
            let last_copy = shared.now() + ttl / 2 + LONGEST_DELAY + LONGEST_STAY;
            self.enter(owner, GuardEvent::StoppedAsking { last_copy });
        }
        let result = match *targets {
            [Target::Range(first, end)] => {
                let request =
                    transaction.lock_byte_range(&self.server.index, bounds(first, end), mode);
                if self.client.chance(25) {
                    request.try_async().await.map(drop)
                } else {
                    self.wait(owner, &accounts, mode, request).await.map(drop)
                }
            }
            [Target::Row(row)] if self.client.chance(30) => transaction
                .lock(&self.server.rows[row], mode)
                .try_async()
                .await
                .map(drop),
            [Target::Row(row)] => {
                let request = transaction.lock(&self.server.rows[row], mode);
                self.wait(owner, &accounts, mode, request).await.map(drop)
            }
            _ => {
                let request = transaction
                    .lock_all(accounts.iter().map(|&row| (&self.server.rows[row], mode)));
                self.wait(owner, &accounts, mode, request).await.map(drop)
            }
        };
        result.inspect_err(|error| self.judge_refusal(owner, error, &accounts, asked))?;
        self.mention(owner, &"reads");
        for at in accounts {
            if let Some(token) = self.token(transaction, at) {
                self.got(owner, at, token);
            }
            let read = reads.entry(at).or_insert(Read {
                mode,
                written: self.client.shared.bank.borrow()[at].written,
                balance: self.client.shared.checker.borrow().balance(at),
            });
            if (read.mode, mode) == (Mode::Shared, Mode::Exclusive) {
                read.mode = mode;
                self.note("upgrade");
            }
            if at >= POSITIONS {
                self.note("range");
            }
        }
        Ok(())
    }

    /// Asks for the upgrade of a shared lock, or for any locks.
    fn choose_locks(&self, reads: &Reads) -> (Vec<Target>, Mode) {
        let client = &self.client;
        let shared = reads.iter().find(|(_, read)| read.mode == Mode::Shared);
        if let Some((&account, _)) = shared.filter(|_| client.chance(60)) {
            return (vec![Target::of_account(account)], Mode::Exclusive);
        }
        let targets = match client.choose_target(true) {
            row @ Target::Row(_) if client.chance(30) => vec![row, Target::Row(self.row())],
            target => vec![target],
        };
        (targets, client.pick(&[Mode::Shared, Mode::Exclusive]))
    }

    /// A range that is written backwards would exclude no lock, so it must get no token.
    async fn lock_backwards(&self, transaction: &mut Transaction<'_>) {
        let request = transaction.lock_byte_range(&self.server.index, bounds(1, 1), self.mode());
        match request.await {
            Err(AcquireError::BackwardsRange) => self.note("backwards range"),
            Err(error) if error.remedy() == Remedy::Over => {}
            other => self.fail(&format!("a backwards range is answered {other:?}")),
        }
    }

    pub(super) async fn transaction(&self, holder: Holder) -> Option<()> {
        let owner = holder.owner;
        let (client, ttl) = (&self.client, self.client.setting.ttl);
        let mut transaction = self.begin(holder, client.chance(50));
        let mut reads = Reads::new();
        for step in 0..client.pick(&[1, 2, 2, 3, 4]) {
            if client.chance(1) {
                self.lock_backwards(&mut transaction).await;
            }
            let savepoint = transaction.savepoint();
            let before = reads.clone();
            let (targets, mode) = self.choose_locks(&reads);
            let lock = async {
                let locked = self.lock(&mut transaction, &mut reads, &targets, mode, step);
                locked.await.map_err(|error| error.remedy())
            };
            let timeout = async {
                client
                    .sleep(client.pick(&[10, ttl / 2, ttl, 3 * ttl]))
                    .await;
                self.note("wait given up");
                Err(Remedy::Retry)
            };
            if race(lock, timeout).await == Err(Remedy::Over) {
                return None;
            }
            if client.chance(15) {
                self.mention(owner, &"rolls back");
                self.enter(owner, GuardEvent::RolledBack { step });
                transaction.rollback_to(savepoint);
                reads = before;
                self.note("rollback");
            }
            self.think(&transaction).await?;
        }
        self.write(transaction, &reads).await
    }

    /// Does nothing for a while but send heartbeats. `None` if the transaction is over.
    async fn think(&self, transaction: &Transaction<'_>) -> Option<()> {
        let (client, owner) = (&self.client, transaction.owner().0);
        let (shared, ttl) = (&client.shared, client.setting.ttl);
        let end = shared.now() + client.pick(&[0, 0, 0, 0, 3, 10, ttl / 2, 2 * ttl]);
        while shared.now() < end && !shared.is_calm.get() {
            client.sleep((end - shared.now()).min(ttl / 8)).await;
            let began = shared.now();
            match transaction.keep_alive_async().await {
                Ok(deadline) => {
                    let until = deadline.map_or(0, |deadline| self.server.tick_of(deadline));
                    self.mention(owner, &("is kept alive", began, until));
                    self.enter(owner, GuardEvent::KeptAlive { began, until });
                    self.note("heartbeat of a transaction");
                }
                Err(error) => {
                    self.judge_failure(owner, &error);
                    (error.remedy() == Remedy::Retry).then_some(())?;
                }
            }
        }
        Some(())
    }

    /// Judges the error of a heartbeat or a `prepare`.
    fn judge_failure(&self, owner: u64, error: &TransactionError) {
        self.judge(owner, error, error.remedy(), 0);
        let shared = &self.client.shared;
        let mut checker = shared.checker.borrow_mut();
        match *error {
            TransactionError::Aborted { by: Some(by) } => checker.check_wound(owner, by.0),
            TransactionError::Lost { key, .. } => {
                let is_it = |name: &String| self.server.node.key(name) == key;
                if let Some(row) = self.server.rows.iter().position(is_it) {
                    checker.check_loss(owner, row, shared.now());
                }
            }
            _ => {}
        }
    }

    /// Prepares, writes and commits.
    async fn write(&self, mut transaction: Transaction<'_>, reads: &Reads) -> Option<()> {
        let owner = transaction.owner().0;
        let accounts: Vec<_> = reads.keys().copied().collect();
        let call = |operation| self.open_call(operation, owner, &accounts);
        let prepared = self
            .expose(call(Operation::Prepare), transaction.prepare_async())
            .await;
        if let Err(error) = prepared {
            self.judge_failure(owner, &error);
            self.note("prepare fails");
            return None;
        }
        let until = self.server.tick_of(transaction.deadline()?);
        if until <= self.client.shared.now() {
            return None;
        }
        for (&at, &Read { mode, written, .. }) in reads {
            if self.client.shared.bank.borrow()[at].written != written {
                self.fail(&format!("an update is lost: of account {at}, by {owner}"));
            }
            let token = self.token(&transaction, at);
            self.claim(owner, at, mode, token.expect("it has that lock"), until);
        }
        let balances = reads.iter().map(|(&at, read)| (at, read.balance)).collect();
        let exclusive = reads
            .keys()
            .copied()
            .filter(|at| reads[at].mode == Mode::Exclusive);
        let checker = &self.client.shared.checker;
        (checker.borrow_mut()).write(owner, &balances, &exclusive.collect());
        if reads.len() > 1 && !self.client.shared.is_calm.get() {
            self.note("write of several accounts");
        }
        self.client.sleep(self.client.pick(&[0, 5, 20])).await;
        self.withdraw(owner);
        let committed = self
            .expose(call(Operation::Commit), transaction.commit_async())
            .await;
        committed
            .inspect(|()| self.enter(owner, GuardEvent::Ended))
            .inspect_err(|error| self.judge(owner, error, error.remedy(), until))
            .ok()
    }
}
