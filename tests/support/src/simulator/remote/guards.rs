//! Callers with guards on a node that coordinates, and their judge. They keep no duty but one: they
//! count on a lock only after `prepare` or a grant of a lease, and only until its deadline.
//!
//! They have keys of their own in the same shards as the other callers. The run fails if two of
//! them count on locks that exclude each other, a token falls, an update is lost, or a lock is
//! called lost before its deadline.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Debug;
use std::rc::Rc;

use tenure::{AcquireError, FencingToken, Lease, Mode, Remedy, Space, Transaction};

use super::client::{Client, race};
use super::plan::duration;
use super::server::{Server, bounds, names};
use super::wire::{Kind, POSITIONS, Target, Tick};
use crate::lock_modes::may_be_beside;

/// By [account](Target::accounts).
pub(super) type Bank = RefCell<[Account; 2 * POSITIONS]>;

#[derive(Default)]
pub(super) struct Account {
    /// The owners that count on a lock, with its mode and its end.
    claims: BTreeMap<u64, (Mode, Tick)>,
    /// The token of the last writer. It stands for the balance, too.
    written: Option<FencingToken>,
}

/// The accounts of a transaction, each with its mode, and what it has read there.
type Reads = BTreeMap<usize, (Mode, Option<FencingToken>)>;

pub(super) struct Guards {
    client: Client,
    server: Rc<Server>,
    rows: [String; POSITIONS],
    index: Space,
}

impl Guards {
    pub(super) fn new(client: Client, server: &Rc<Server>) -> Self {
        let rows = names(client.setting, &server.node, ':');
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
            ]);
            let owner = client.new_holder(kind, false).owner;
            let work = async {
                match kind {
                    Kind::Transaction => self.transaction(owner).await,
                    Kind::Session => self.session(owner).await,
                    Kind::Lease => self.lease(owner).await,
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
            let owner = self.client.new_holder(Kind::Transaction, false).owner;
            let attempt = async {
                let mut transaction = self.begin(owner, true);
                let mut reads = Reads::new();
                for targets in [&rows[..], &[Target::Range(0, POSITIONS)]] {
                    self.lock(&mut transaction, &mut reads, targets, Mode::Exclusive)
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

    fn begin(&self, owner: u64, renews_itself: bool) -> Transaction<'_> {
        let ttl = duration(self.client.setting.ttl);
        let transaction = self.server.node.transaction(owner, ttl).with_age(owner);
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
    ) -> Result<(), AcquireError> {
        let owner = transaction.owner().0;
        let accounts = || targets.iter().flat_map(|target| target.accounts());
        self.mention(owner, &("asks for", targets, mode));
        let result = match *targets {
            [Target::Range(first, end)] => transaction
                .lock_byte_range(&self.index, bounds(first, end), mode)
                .await
                .map(drop),
            [Target::Row(row)] if self.client.chance(30) => transaction
                .lock(&self.rows[row], mode)
                .try_async()
                .await
                .map(drop),
            [Target::Row(row)] => transaction.lock(&self.rows[row], mode).await.map(drop),
            _ => transaction
                .lock_all(accounts().map(|row| (&self.rows[row], mode)))
                .await
                .map(drop),
        };
        result.inspect_err(|error| self.judge(owner, error, error.remedy(), 0))?;
        self.mention(owner, &"reads");
        for at in accounts() {
            let balance = self.client.shared.bank.borrow()[at].written;
            let (held, _) = reads.entry(at).or_insert((mode, balance));
            if mode == Mode::Exclusive {
                *held = mode;
            }
        }
        Ok(())
    }

    async fn transaction(&self, owner: u64) -> Option<()> {
        let client = &self.client;
        let mut transaction = self.begin(owner, client.chance(50));
        let mut reads = Reads::new();
        for _ in 0..client.pick(&[1, 2, 3]) {
            let savepoint = transaction.savepoint();
            let before = reads.clone();
            let targets = match client.choose_target(true) {
                row @ Target::Row(_) if client.chance(40) => vec![row, Target::Row(self.row())],
                target => vec![target],
            };
            let locked = self
                .lock(&mut transaction, &mut reads, &targets, self.mode())
                .await;
            if locked.is_err_and(|error| error.remedy() == Remedy::Over) {
                return None;
            }
            if client.chance(15) {
                self.mention(owner, &"rolls back");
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
        let prepared = transaction.prepare_async().await;
        prepared
            .inspect_err(|error| self.judge(owner, error, error.remedy(), 0))
            .ok()?;
        let until = self.server.tick_of(transaction.deadline()?);
        if until <= self.client.shared.now() {
            return None;
        }
        for (&at, &(mode, balance)) in reads {
            if self.client.shared.bank.borrow()[at].written != balance {
                self.fail(&format!("an update is lost: of account {at}, by {owner}"));
            }
            let token = match at.checked_sub(POSITIONS) {
                Some(position) => transaction.token_at(&self.index, &self.rows[position]),
                None => transaction.token(&self.rows[at]),
            };
            self.claim(owner, at, mode, token.expect("it has that lock"), until);
        }
        if reads.len() > 1 && !self.client.shared.is_calm.get() {
            self.note("coordinated write of several accounts");
        }
        self.client.sleep(self.client.pick(&[0, 5, 20])).await;
        self.withdraw(owner);
        let committed = transaction.commit_async().await;
        committed
            .inspect_err(|error| self.judge(owner, error, error.remedy(), until))
            .ok()
    }

    /// Counts on a lease, and returns until when.
    fn count_on(&self, row: usize, lease: &Lease<'_>) -> Tick {
        let until = self.server.tick_of(lease.deadline());
        self.claim(lease.owner().0, row, lease.mode(), lease.token(), until);
        until
    }

    async fn lease(&self, owner: u64) -> Option<()> {
        let ttl = duration(self.client.setting.ttl);
        let row = self.row();
        let lease = self
            .server
            .node
            .acquire(&self.rows[row], owner, ttl)
            .mode(self.mode())
            .await;
        let mut lease = lease
            .inspect_err(|error| self.judge(owner, error, error.remedy(), 0))
            .ok()?;
        for _ in 0..self.client.pick(&[0, 1, 3]) {
            let until = self.count_on(row, &lease);
            self.client.sleep(self.client.pick(&[3, 20])).await;
            if lease.mode() == Mode::Shared && self.client.chance(50) {
                match lease.upgrade(ttl).await {
                    Ok(()) => self.note("coordinated upgrade"),
                    Err(AcquireError::Deadlock { .. }) => {}
                    Err(error) => self.judge(owner, &error, error.remedy(), until),
                }
            } else if let Err(error) = lease.renew_async(ttl).await {
                self.judge(owner, &error, error.remedy(), until);
            }
        }
        let until = self.count_on(row, &lease);
        self.withdraw(owner);
        let released = lease.release_async().await;
        released
            .inspect_err(|error| self.judge(owner, error, error.remedy(), until))
            .ok()
    }

    async fn session(&self, owner: u64) -> Option<()> {
        let session = self
            .server
            .node
            .session(owner, duration(self.client.setting.ttl))
            .unwrap();
        let mut leases = BTreeMap::new();
        for _ in 0..self.client.pick(&[1, 3]) {
            let row = self.row();
            if let Entry::Vacant(free) = leases.entry(row) {
                match session
                    .acquire(&self.rows[row])
                    .mode(self.mode())
                    .try_async()
                    .await
                {
                    Ok(lease) => _ = free.insert(lease),
                    Err(error) => self.judge(owner, &error, error.remedy(), 0),
                }
            }
            self.client.sleep(self.client.pick(&[3, 20])).await;
            session.keep_alive_async().await.ok()?;
            for (&row, lease) in &leases {
                self.count_on(row, lease);
                self.note("coordinated session");
            }
        }
        Some(())
    }
}
