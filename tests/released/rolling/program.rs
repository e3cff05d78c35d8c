//! A program for release 0.3.0: a coordinating node, with a replica of each log if it is a member.

use std::error::Error;
use std::rc::Rc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use super::super::{Bank, CLIENT, Gate, HOLDER_TTL, LOGS, Message, Process, STAGES, Task};
use super::library::Mode::{Exclusive, Shared};
use super::library::node::{LogReplica, Node, Routing, Span};
use super::library::{
    AcquireError, FencingToken, Lease, LockManager, ManualClock, Session, Transaction,
};

/// Of six shards, which are dealt to the logs in turn.
const BORDERS: [&str; 7] = ["", "e", "i", "m", "q", "u", ""];
const ACCOUNTS: [&str; 6] = ["alice", "frank", "judy", "mike", "rupert", "zoe"];
const LONG_TTL: Duration = Duration::from_secs(10_000);
const PATIENCE: Duration = Duration::from_secs(50);

struct Program {
    at: usize,
    node: Node,
    clock: ManualClock,
    replicas: Vec<LogReplica>,
    network: Sender<Message>,
}

pub(in super::super) fn start(at: usize, network: Sender<Message>) -> Box<dyn Process> {
    let clock = ManualClock::new();
    let locks = LockManager::builder().clock(clock.clone()).driver(false);
    let node = Node::builder("bank", Routing::Ranges).locks(locks);
    let node = node.coordinating().build().unwrap();
    let courier = network.clone();
    node.forward_with(PATIENCE, move |call| {
        _ = courier.send(Message {
            from: at,
            to: call.leader().map(|leader| leader as usize),
            is_request: true,
            bytes: call.into_bytes(),
        });
    });
    let replica = |log: usize| {
        let shards = [log, log + LOGS].map(|at| Span::keys(BORDERS[at], BORDERS[at + 1]));
        LogReplica::builder(&node, log as u64)
            .shards(shards)
            .build()
            .unwrap()
    };
    let replicas = (0..LOGS).filter(|_| at != CLIENT).map(replica).collect();
    Box::new(Program {
        at,
        node,
        clock,
        replicas,
        network,
    })
}

fn name(kind: &str, owner: u64, stage: u64) -> String {
    format!("{kind}/with/a/long/name/{owner}/{stage}")
}

/// The guards of a holder.
struct Guards<'n> {
    node: &'n Node,
    owner: u64,
    ttl: Duration,
    transaction: Transaction<'n>,
    session: Session<'n>,
    leases: Vec<Lease<'n>>,
}

impl<'n> Guards<'n> {
    fn new(node: &'n Node, owner: u64, ttl: Duration) -> Self {
        Self {
            node,
            owner,
            ttl,
            transaction: node.transaction(owner, ttl),
            session: node.session(owner, ttl).unwrap(),
            leases: vec![],
        }
    }

    /// Takes locks of each kind, and renews the earlier ones.
    async fn lock(&mut self, stage: u64) {
        let name = |kind| name(kind, self.owner, stage);
        let keys = [
            (name("account"), Exclusive),
            (name("fee"), Shared),
            (name("key"), Shared),
        ];
        self.transaction.lock_all(keys).await.unwrap();
        let space = self.node.space(name("index"));
        self.transaction
            .lock_byte_range(&space, "g".."p", Exclusive)
            .await
            .unwrap();
        for lease in &self.leases {
            lease.renew_async(self.ttl).await.unwrap();
        }
        let lease = self.node.acquire(name("report"), self.owner, self.ttl);
        self.leases.push(lease.await.unwrap());
        self.session.acquire(name("worker")).await.unwrap().detach();
        self.session.keep_alive_async().await.unwrap();
    }

    /// Takes the locks that the next stage rolls back, and makes all durable.
    async fn draft(&mut self, stage: u64) {
        for kind in ["draft", "fee"] {
            self.transaction
                .lock(name(kind, self.owner, stage), Exclusive)
                .await
                .unwrap();
        }
        self.transaction.keep_alive_async().await.unwrap();
    }

    async fn end(mut self) {
        self.transaction.prepare_async().await.unwrap();
        self.transaction.commit_async().await.unwrap();
        for lease in self.leases {
            lease.release_async().await.unwrap();
        }
        self.session.close_async().await.unwrap();
    }
}

async fn hold(node: Node, owner: u64, gate: Rc<Gate>) {
    let mut guards = Guards::new(&node, owner, HOLDER_TTL);
    let mut savepoint = None;
    for stage in 0..STAGES {
        if let Some(savepoint) = savepoint {
            guards.transaction.rollback_to(savepoint);
            let unlocked = guards
                .transaction
                .unlock_async(name("key", owner, stage - 1))
                .await;
            assert_eq!(unlocked, Ok(true));
        }
        guards.lock(stage).await;
        savepoint = Some(guards.transaction.savepoint());
        guards.draft(stage).await;
        gate.complete_stage().await;
    }
    guards.end().await;
    gate.complete_stage().await;
}

async fn check(node: Node, owner: u64, stages: u64) {
    let is_held = |answer: Result<FencingToken, AcquireError>| match answer {
        Ok(_) => false,
        Err(AcquireError::Held { owner: found, .. }) if found == owner.into() => true,
        Err(error) => panic!("{error:?} for a lock of {owner}"),
    };
    let mut rival = node.transaction(0, LONG_TTL);
    for stage in 0..stages.max(1) {
        let is_taken = stage < stages;
        let is_last = stage + 1 == stages;
        for (kind, mode, expected) in [
            ("account", Shared, is_taken),
            ("report", Shared, is_taken),
            ("worker", Shared, is_taken),
            ("fee", Exclusive, is_taken),
            ("fee", Shared, is_last),
            ("draft", Shared, is_last),
            ("key", Exclusive, is_last),
        ] {
            let key = name(kind, owner, stage);
            let answer = rival.lock(&key, mode).try_async().await;
            assert_eq!(is_held(answer), expected, "{key}, {mode}");
        }
        let space = node.space(name("index", owner, stage));
        for position in ["g", "k", "o"] {
            let answer = rival.lock_bytes(&space, position, Shared).try_async().await;
            assert_eq!(is_held(answer), is_taken, "{position} of {owner}/{stage}");
        }
    }
    rival.commit_async().await.unwrap();
}

async fn transfer(node: Node, owner: u64, bank: Rc<Bank>) {
    let changes = bank.changes.get();
    let accounts = [owner, owner + 1].map(|at| ACCOUNTS[at as usize % ACCOUNTS.len()]);
    let read = || accounts.map(|account| bank.tokens.borrow().get(account).copied());
    let mut transaction = node.transaction(owner, LONG_TTL);
    let attempt = async {
        transaction
            .lock_byte_range(&node.space("rates"), "c".."k", Shared)
            .await?;
        let savepoint = transaction.savepoint();
        transaction.lock("limits", Shared).await?;
        transaction.rollback_to(savepoint);
        let tokens = transaction
            .lock_all(accounts.map(|account| (account, Exclusive)))
            .await?;
        let balances = read();
        if owner.is_multiple_of(2) {
            transaction.keep_alive_async().await?;
        }
        transaction.prepare_async().await?;
        Ok::<_, Box<dyn Error>>((tokens, balances))
    };
    let (tokens, balances) = match attempt.await {
        Ok(prepared) => prepared,
        Err(_) if changes % 2 == 1 || changes < bank.changes.get() => return,
        Err(error) => panic!("{error:?} without a change of the lead"),
    };
    assert_eq!(read(), balances, "an update is lost (I1)");
    for (account, token) in accounts.into_iter().zip(tokens) {
        let last = bank.tokens.borrow_mut().insert(account, token.get());
        assert!(last < Some(token.get()), "a token falls (I2)");
    }
    transaction.commit_async().await.unwrap();
    bank.commits.update(|count| count + 1);
}

impl Process for Program {
    fn pass(&self, time: Duration) {
        self.clock.advance(time);
        self.node.advance();
    }

    fn receive(&self, message: &Message) {
        let network = self.network.clone();
        let from = self.at;
        let to = Some(message.from);
        let reply = move |bytes| {
            _ = network.send(Message {
                from,
                to,
                is_request: false,
                bytes,
            });
        };
        self.node.receive_with(&message.bytes, reply).unwrap();
    }

    fn proposal(&self) -> Option<(usize, Vec<u8>)> {
        let proposal = self
            .replicas
            .iter()
            .find_map(|it| it.next_proposal().now())?;
        Some((proposal.log() as usize, proposal.into_bytes()))
    }

    fn follow(&self, log: usize, entries: &[Vec<u8>]) {
        let replica = &self.replicas[log];
        for entry in &entries[replica.applied() as usize..] {
            replica.apply(replica.applied() + 1, entry).unwrap();
        }
    }

    fn snapshot(&self, log: usize) -> Vec<u8> {
        self.replicas[log].snapshot().unwrap()
    }

    fn install(&self, log: usize, index: usize, snapshot: &[u8]) {
        self.replicas[log].install(index as u64, snapshot).unwrap();
    }

    fn hand_over(&self, log: usize) -> Task {
        let change = self.replicas[log].hand_over();
        Box::pin(async { change.await.unwrap() })
    }

    fn depose(&self, log: usize) {
        self.replicas[log].deposed();
    }

    fn elect(&self, log: usize) -> Task {
        self.replicas[log].elected(self.at as u64);
        let ready = self.replicas[log].ready();
        Box::pin(async { ready.await.unwrap() })
    }

    fn transfer(&self, owner: u64, bank: Rc<Bank>) -> Task {
        Box::pin(transfer(self.node.clone(), owner, bank))
    }

    fn hold(&self, owner: u64, gate: Rc<Gate>) -> Task {
        Box::pin(hold(self.node.clone(), owner, gate))
    }

    fn check(&self, owner: u64, stages: u64) -> Task {
        Box::pin(check(self.node.clone(), owner, stages))
    }

    fn abandon(&self, owner: u64) -> Task {
        let node = self.node.clone();
        Box::pin(async move {
            let mut guards = Guards::new(&node, owner, LONG_TTL);
            guards.lock(0).await;
            guards.draft(0).await;
            std::mem::forget(guards);
        })
    }
}
