//! Callers with guards on a node that coordinates, and their judge. They keep no duty but one: they
//! count on a lock only after `prepare` or a grant of a lease, and only until its deadline.
//!
//! The run fails if two of them count on locks that exclude each other, a token falls, an update is
//! lost, or a lock is called lost before its deadline. In most runs they lock the keys of the other
//! callers, and the checker's rules then apply to them too.

mod leases;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;

use tenure::{AcquireError, FencingToken, Mode, Remedy, Space, Transaction};

use super::ambush::{OpenCall, Operation};
use super::checker::GuardEvent;
use super::client::{Client, race};
use super::plan::duration;
use super::server::{Server, bounds, names};
use super::wire::{Holder, Kind, POSITIONS, Target, Tick};
use tenure_test_support::lock_modes::may_be_beside;

/// By [account](Target::accounts).
pub(super) type Bank = RefCell<[Account; 2 * POSITIONS]>;

#[derive(Default)]
pub(super) struct Account {
    /// The owners that count on a lock, with its mode and its end.
    claims: BTreeMap<u64, (Mode, Tick)>,
    /// The token of the last writer. It stands for the balance, too.
    written: Option<FencingToken>,
}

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

pub(super) struct Guards {
    client: Client,
    server: Rc<Server>,
    rows: [String; POSITIONS],
    index: Space,
}

impl Guards {
    pub(super) fn new(client: Client, server: &Rc<Server>) -> Self {
        let separator = if client.setting.shares_keys { '/' } else { ':' };
        let rows = names(client.setting, &server.node, separator);
        Self {
            index: server.node.space(&rows[0]),
            rows,
            client,
            server: Rc::clone(server),
        }
    }

    /// Runs holders until the faults stop. Some are cancelled, at any point. If the process is
    /// killed, its claims last until their ends.
    pub(super) async fn run(self) {
        let client = &self.client;
        while !client.shared.is_calm.get() {
            let kind = client.pick(&[
                Kind::Transaction,
                Kind::Transaction,
                Kind::Session,
                Kind::Lease,
                Kind::Lease,
            ]);
            let holder @ Holder { owner, .. } = self.new_holder(kind);
            let work = async {
                match kind {
                    Kind::Transaction => self.transaction(holder).await,
                    Kind::Session => self.session(owner).await,
                    Kind::Lease => match client.below(3) {
                        0 => self.lease(owner).await,
                        1 => self.reentries(owner).await,
                        _ => self.election(owner).await,
                    },
                }
            };
            let cancellation = async {
                let early = client.below(30) as Tick;
                let late = 3 * client.setting.ttl;
                client.sleep(client.pick(&[early, late, late])).await;
                None
            };
            race(work, cancellation).await;
            self.withdraw(owner);
            client.sleep(client.pick(&[1, 10, 30])).await;
        }
    }

    /// Writes all accounts in one transaction, however often it has to begin again.
    pub(super) async fn audit(self) {
        let rows = (0..POSITIONS).map(Target::Row).collect::<Vec<_>>();
        loop {
            let holder = self.new_holder(Kind::Transaction);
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

    fn new_holder(&self, kind: Kind) -> Holder {
        let holder = self.client.new_holder(kind, false);
        if self.client.setting.shares_keys {
            self.client.shared.checker.borrow_mut().admit(holder);
        }
        holder
    }

    fn enter(&self, owner: u64, event: GuardEvent) {
        let shared = &self.client.shared;
        shared
            .checker
            .borrow_mut()
            .enter(owner, event, shared.now());
    }

    fn open_call(&self, operation: Operation, owner: u64, accounts: &[usize]) -> OpenCall {
        let position = |&at| {
            self.client
                .setting
                .positions_of(Target::of_account(at))
                .start
        };
        OpenCall {
            operation,
            owner,
            positions: accounts.iter().map(position).collect(),
            row: None,
            is_sent: Cell::new(false),
        }
    }

    /// Makes a call that an ambush may follow.
    async fn expose<T>(&self, call: OpenCall, future: impl Future<Output = T>) -> T {
        let call = Rc::new(call);
        let mut future = pin!(future);
        poll_fn(|context| {
            self.client.shared.polled.set(Rc::downgrade(&call));
            future.as_mut().poll(context)
        })
        .await
    }

    /// Makes a request that may wait for these accounts.
    async fn wait<T>(
        &self,
        owner: u64,
        accounts: &[usize],
        mode: Mode,
        request: impl Future<Output = T>,
    ) -> T {
        let call = OpenCall {
            row: self.rows.get(accounts[0]).map(|row| (row.clone(), mode)),
            ..self.open_call(Operation::Wait, owner, accounts)
        };
        self.expose(call, request).await
    }

    fn asks(&self, owner: u64, account: usize, mode: Mode, step: u64) {
        self.enter(
            owner,
            GuardEvent::Asked {
                account,
                mode,
                step,
            },
        );
    }

    fn got(&self, owner: u64, account: usize, token: FencingToken) {
        self.enter(owner, GuardEvent::Granted { account, token });
    }

    fn token(&self, transaction: &Transaction<'_>, account: usize) -> Option<FencingToken> {
        match account.checked_sub(POSITIONS) {
            Some(position) => transaction.token_at(&self.index, &self.rows[position]),
            None => transaction.token(&self.rows[account]),
        }
    }

    fn mention(&self, owner: u64, event: &impl Debug) {
        let shared = &self.client.shared;
        shared
            .checker
            .borrow_mut()
            .mention(shared.now(), format!("guard of {owner}: {event:?}"));
    }

    #[track_caller]
    fn fail(&self, fault: &str) -> ! {
        self.client.shared.checker.borrow().fail(&[], fault)
    }

    fn note(&self, event: &'static str) {
        self.client.shared.checker.borrow_mut().notes.insert(event);
    }

    fn mode(&self) -> Mode {
        self.client
            .pick(&[Mode::Shared, Mode::Exclusive, Mode::Exclusive])
    }

    fn row(&self) -> usize {
        self.client.choose_target(false).accounts().start
    }

    /// The owner counts on a lock until then, and writes if it is exclusive.
    fn claim(&self, owner: u64, at: usize, mode: Mode, token: FencingToken, until: Tick) {
        let now = self.client.shared.now();
        if until <= now {
            return;
        }
        self.mention(owner, &("counts on", at, mode, token, until));
        self.enter(owner, GuardEvent::Promised { account: at, until });
        let account = &mut self.client.shared.bank.borrow_mut()[at];
        let mut rivals = account
            .claims
            .iter()
            .filter(|(other, (_, end))| **other != owner && *end > now);
        if let Some(rival) = rivals.find(|(_, (held, _))| !may_be_beside(mode, *held)) {
            self.fail(&format!(
                "two holders (I1) of account {at}: {owner}, and {rival:?}"
            ));
        }
        let is_new = account.claims.insert(owner, (mode, until)).is_none();
        if account.written > Some(token) || is_new && account.written == Some(token) {
            self.fail(&format!(
                "a token falls (I2) at account {at}: {token} of {owner}"
            ));
        }
        if mode == Mode::Exclusive {
            account.written = Some(token);
        }
    }

    fn withdraw(&self, owner: u64) {
        self.mention(owner, &"ends");
        self.enter(owner, GuardEvent::Withdrawn);
        for account in self.client.shared.bank.borrow_mut().iter_mut() {
            account.claims.remove(&owner);
        }
    }

    /// Judges the error of a holder whose locks were promised until then.
    fn judge(&self, owner: u64, error: &impl Debug, remedy: Remedy, until: Tick) {
        self.mention(owner, error);
        match remedy {
            Remedy::Retry => {}
            Remedy::Over if until <= self.client.shared.now() => {}
            _ => self.fail(&format!(
                "the remedy {remedy:?} misleads a guard: {error:?} for {owner}"
            )),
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
        scopeguard::defer! { self.enter(owner, GuardEvent::StoppedAsking); }
        let result = match *targets {
            [Target::Range(first, end)] => {
                let request = transaction.lock_byte_range(&self.index, bounds(first, end), mode);
                self.wait(owner, &accounts, mode, request).await.map(drop)
            }
            [Target::Row(row)] if self.client.chance(30) => transaction
                .lock(&self.rows[row], mode)
                .try_async()
                .await
                .map(drop),
            [Target::Row(row)] => {
                let request = transaction.lock(&self.rows[row], mode);
                self.wait(owner, &accounts, mode, request).await.map(drop)
            }
            _ => {
                let request =
                    transaction.lock_all(accounts.iter().map(|&row| (&self.rows[row], mode)));
                self.wait(owner, &accounts, mode, request).await.map(drop)
            }
        };
        result.inspect_err(|error| self.judge(owner, error, error.remedy(), 0))?;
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
            if mode == Mode::Exclusive {
                read.mode = mode;
            }
        }
        Ok(())
    }

    async fn transaction(&self, holder: Holder) -> Option<()> {
        let owner = holder.owner;
        let client = &self.client;
        let mut transaction = self.begin(holder, client.chance(50));
        let mut reads = Reads::new();
        for step in 0..client.pick(&[1, 2, 3]) {
            let savepoint = transaction.savepoint();
            let before = reads.clone();
            let targets = match client.choose_target(true) {
                row @ Target::Row(_) if client.chance(40) => vec![row, Target::Row(self.row())],
                target => vec![target],
            };
            let locked = self
                .lock(&mut transaction, &mut reads, &targets, self.mode(), step)
                .await;
            if locked.is_err_and(|error| error.remedy() == Remedy::Over) {
                return None;
            }
            if client.chance(15) {
                self.mention(owner, &"rolls back");
                self.enter(owner, GuardEvent::RolledBack { step });
                transaction.rollback_to(savepoint);
                reads = before;
            }
            client.sleep(client.pick(&[0, 0, 10])).await;
        }
        self.write(transaction, &reads).await
    }

    /// Prepares, writes and commits.
    async fn write(&self, mut transaction: Transaction<'_>, reads: &Reads) -> Option<()> {
        let owner = transaction.owner().0;
        let accounts: Vec<_> = reads.keys().copied().collect();
        let call = |operation| self.open_call(operation, owner, &accounts);
        let prepared = self
            .expose(call(Operation::Prepare), transaction.prepare_async())
            .await;
        prepared
            .inspect_err(|error| self.judge(owner, error, error.remedy(), 0))
            .ok()?;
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
        let shared = &self.client.shared;
        shared.checker.borrow_mut().write_by_guard(
            owner,
            &balances,
            &exclusive.collect(),
            shared.now(),
        );
        if reads.len() > 1 && !self.client.shared.is_calm.get() {
            self.note("coordinated write of several accounts");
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
