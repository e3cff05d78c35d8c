//! The callers, which hold guards on a node that coordinates. They keep no duty but one: they count
//! on a lock only after `prepare` or a grant of a lease, and only until its deadline. The bank
//! checks no token, so only exclusion protects it.
//!
//! The run fails if two of them count on locks that exclude each other, a token falls, an update is
//! lost, or a lock is called lost before its deadline. The checker's rules apply on top of that.

mod leases;
mod quotas;
mod transactions;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;

use tenure::{AcquireError, FencingToken, Mode, Remedy};

pub(super) use self::quotas::Quota;
use super::ambush::{OpenCall, Operation};
use super::checker::{Found, GuardEvent};
use super::client::{Client, race};
use super::holders::{Holder, Kind, POSITIONS, Target, Tick};
use super::server::Server;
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

pub(super) struct Guards {
    client: Client,
    server: Rc<Server>,
}

impl Guards {
    pub(super) fn new(client: Client, server: &Rc<Server>) -> Self {
        let server = Rc::clone(server);
        Self { client, server }
    }

    /// Runs holders of these kinds until the faults stop. Some are cancelled, at any point. If the
    /// process is killed, its claims last until their ends.
    pub(super) async fn run(self, kinds: &[Kind]) {
        let client = &self.client;
        while !client.shared.is_calm.get() {
            let kind = client.pick(kinds);
            let holder @ Holder { owner, .. } = client.new_holder(kind);
            let work = async {
                match kind {
                    Kind::Transaction => self.transaction(holder).await,
                    Kind::Session => self.session(owner).await,
                    Kind::Lease => match client.below(5) {
                        0 => self.lease(owner).await,
                        1 => self.reentries(owner).await,
                        2 => self.lease_by_token(owner).await,
                        3 => self.set(owner).await,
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
            client.sleep(client.pick(&[1, 5, 20])).await;
        }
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
            row: self
                .server
                .rows
                .get(accounts[0])
                .map(|row| (row.clone(), mode)),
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

    fn mention(&self, owner: u64, event: &impl Debug) {
        let shared = &self.client.shared;
        shared
            .checker
            .borrow_mut()
            .mention(shared.now(), format!("guard of {owner}: {event:?}"));
    }

    #[track_caller]
    fn fail(&self, fault: &str) -> ! {
        self.client.shared.checker.borrow().fail(fault)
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

    /// Judges the refusal of a request for these ascending accounts, which was made at that tick.
    fn judge_refusal(&self, owner: u64, error: &AcquireError, accounts: &[usize], asked: Tick) {
        self.judge(owner, error, error.remedy(), 0);
        let mut checker = self.client.shared.checker.borrow_mut();
        match *error {
            AcquireError::Held { owner, token, .. } => {
                // A range may be refused for the lock that an earlier waiter waits for.
                let within = match accounts[0] {
                    first @ ..POSITIONS => first..accounts[accounts.len() - 1] + 1,
                    _ => POSITIONS..2 * POSITIONS,
                };
                // The answer does not say in which mode it is held.
                let (owner, mode) = (owner.0, Mode::Shared);
                checker.check_not_ended(within, Found { owner, token, mode }, asked);
                checker.notes.insert("held");
            }
            AcquireError::Aborted { by: Some(by) } => checker.check_wound(owner, by.0),
            _ => {}
        }
    }

    /// Asks for the holders of rows until the faults stop.
    pub(super) async fn observe(self) {
        let shared = &self.client.shared;
        while !shared.is_calm.get() {
            let (row, asked) = (self.row(), shared.now());
            if let Ok(holders) = self.server.node.holders_async(&self.server.rows[row]).await {
                let found = |holder: &tenure::Holder| Found {
                    owner: holder.owner.0,
                    token: holder.token,
                    mode: holder.mode,
                };
                let listed: Vec<_> = holders.iter().map(found).collect();
                (shared.checker.borrow_mut()).check_query(row, &listed, asked..shared.now());
            }
            self.client.sleep(self.client.pick(&[1, 8])).await;
        }
    }
}
