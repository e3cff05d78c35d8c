//! A bank on three nodes. Tellers transfer money between accounts in SQLite, while the shards of
//! the accounts split and move, and a node dies. At the end, the total has to be what it was.
//!
//! A transfer locks its accounts in any order, also on two nodes. No node could see such a
//! deadlock, so wait-die prevents it: a transfer waits only for younger ones, and otherwise begins
//! again.
//!
//! A teller coordinates its transfer by an id. It ends the transfer on the nodes that have granted
//! its locks, and does not care whether they are still there. The takeover from the dead node takes
//! 10 s, the term of its authority lease.
//!
//! The nodes run in one process, so a call of another node stands for a request over the network.
//! For several machines, replace the `Memory` store by `Etcd` or `Postgres`.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::Connection;
use tenure::node::cluster::{Cluster, Memory};
use tenure::node::{Node, Routing, Span};
use tenure::resources::{ResourceError, sqlite};
use tenure::{
    AcquireError, FencingToken, HolderId, KeyHash, LockManager, Mode, Prevention, Remedy,
    TransactionError,
};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::sleep;

type Failure = Box<dyn Error + Send + Sync>;

const ACCOUNTS: u32 = 3_000;
const BALANCE: i64 = 1_000;
const TTL: Duration = Duration::from_secs(30);
const STEP: Duration = Duration::from_millis(5);

/// A name of 40 bytes.
fn account(number: u32) -> String {
    format!("bank/europe/retail/accounts/{number:012}")
}

struct Bank {
    /// The nodes that are up, by address.
    members: Mutex<BTreeMap<String, Cluster>>,
    database: Mutex<Connection>,
    is_open: AtomicBool,
    transfers: AtomicU64,
    /// Gives each transfer its age and its ids. On several machines, take the time of day.
    begun: AtomicU64,
    restarts: AtomicU64,
}

/// An account, and the token of its lock.
type Lock = (String, FencingToken);

/// The locks of one transfer.
struct Locks<'b> {
    bank: &'b Bank,
    id: HolderId,
    age: u64,
    /// By address: each node that was asked, and the locks that it has granted.
    parts: BTreeMap<String, (Node, Vec<Lock>)>,
}

impl Locks<'_> {
    /// Locks and prepares both accounts. Each retry keeps the age, so the transfer is the oldest
    /// one in the end.
    async fn lock_both(&mut self, from: u32, to: u32) -> Result<[Lock; 2], Failure> {
        loop {
            let attempt = async {
                let both = [self.lock(from).await?, self.lock(to).await?];
                self.prepare().await?;
                Ok::<_, AcquireError>(both)
            };
            match attempt.await {
                Err(error) if error.remedy() != Remedy::Fix => {
                    self.bank.restarts.fetch_add(1, Relaxed);
                    self.abort();
                    sleep(STEP).await;
                }
                locked => return Ok(locked?),
            }
        }
    }

    async fn lock(&mut self, number: u32) -> Result<Lock, AcquireError> {
        let account = account(number);
        let (address, node) = self.bank.node_of(&account).await;
        let (node, locks) = self.parts.entry(address).or_insert((node, vec![]));
        let part = node.transaction_by_id(self.id, TTL).with_age(self.age);
        let token = part.lock(&account, Mode::Exclusive).await?;
        locks.push((account.clone(), token));
        Ok((account, token))
    }

    async fn prepare(&self) -> Result<(), TransactionError> {
        for (node, locks) in self.parts.values() {
            node.transaction_by_id(self.id, TTL)
                .prepare(locks.clone())
                .await?;
        }
        Ok(())
    }

    async fn commit(self) {
        for (node, locks) in self.parts.into_values() {
            // An error says that a lock was lost with its node. The database has checked the
            // tokens.
            let _ = node.transaction_by_id(self.id, TTL).commit(locks).await;
        }
    }

    /// Frees all locks, and continues under a new id.
    fn abort(&mut self) {
        while let Some((_, (node, _))) = self.parts.pop_first() {
            // The abort takes effect although its future is dropped.
            drop(node.transaction_by_id(self.id, TTL).abort());
        }
        self.id = HolderId::new(self.id.owner(), self.bank.begun.fetch_add(1, Relaxed));
    }
}

impl Bank {
    fn begin(&self, teller: u64) -> Locks<'_> {
        let age = self.begun.fetch_add(1, Relaxed);
        Locks {
            bank: self,
            id: HolderId::new(teller, age),
            age,
            parts: BTreeMap::new(),
        }
    }

    /// The address and the node that serve the account, as soon as there are any.
    async fn node_of(&self, account: &str) -> (String, Node) {
        let member = self.members.lock()["a"].clone();
        loop {
            let version = member.routes().version();
            let route = member.owner_of(account).filter(|route| route.is_settled);
            if let Some(address) = route.and_then(|route| route.address)
                && let Some(owner) = self.members.lock().get(&address)
            {
                return (address, owner.node().clone());
            }
            member.changed(version).await.expect("node a stays up");
        }
    }

    /// Reads both balances, waits for `work`, and writes both. False if the database has refused a
    /// stale token.
    async fn transfer(
        &self,
        teller: u64,
        (from, to): (u32, u32),
        work: impl Future,
    ) -> Result<bool, Failure> {
        let mut locks = self.begin(teller);
        let [from, to] = locks.lock_both(from, to).await?;
        let written = async {
            let balances = (self.read(&from)?, self.read(&to)?);
            work.await;
            self.write([(&from, balances.0 - 10), (&to, balances.1 + 10)])
        }
        .await;
        locks.commit().await;
        match written {
            Err(error) if error.stale().is_none() => Err(error.into()),
            written => Ok(written.is_ok()),
        }
    }

    /// From now on the database refuses lower tokens for this account.
    fn read(&self, (account, token): &Lock) -> Result<i64, ResourceError<rusqlite::Error>> {
        let balance = block_in_place(|| sqlite::read(&self.database.lock(), account, *token))?;
        Ok(balance.unwrap_or(BALANCE))
    }

    /// Writes both balances, or neither.
    fn write(&self, balances: [(&Lock, i64); 2]) -> Result<(), ResourceError<rusqlite::Error>> {
        block_in_place(|| {
            let mut database = self.database.lock();
            let both = database.transaction().map_err(ResourceError::Failed)?;
            for ((account, token), balance) in balances {
                sqlite::write(&both, account, *token, &balance)?;
            }
            both.commit().map_err(ResourceError::Failed)
        })
    }

    /// Lets the tellers work for a while, and prints where the shards are.
    async fn report(&self, event: &str, member: &Cluster) {
        let goal = self.transfers.load(Relaxed) + 100;
        while self.transfers.load(Relaxed) < goal {
            sleep(STEP).await;
        }
        println!("{event}; {goal} transfers so far");
        for shard in member.routes().shards() {
            let address = shard.address.as_deref().unwrap_or("no node");
            println!("    {} on {address}, epoch {}", shard.span, shard.epoch);
        }
    }
}

async fn teller(bank: Arc<Bank>, teller: u64) -> Result<(), Failure> {
    while bank.is_open.load(Relaxed) {
        let from = fastrand::u32(0..ACCOUNTS);
        let to = (from + fastrand::u32(1..ACCOUNTS)) % ACCOUNTS;
        if bank.transfer(teller, (from, to), sleep(STEP)).await? {
            bank.transfers.fetch_add(1, Relaxed);
        }
    }
    Ok(())
}

/// Splits and moves the shards, and kills a node.
async fn operate(bank: Arc<Bank>, store_of_c: Memory) -> Result<(), Failure> {
    let a = bank.members.lock()["a"].clone();
    bank.report("one shard", &a).await;

    let (low, rest) = (
        Span::keys("", account(1_000)),
        Span::keys(account(1_000), ""),
    );
    let (middle, high) = (
        Span::keys(account(1_000), account(2_000)),
        Span::keys(account(2_000), ""),
    );
    a.split(&low, &rest).await?;
    a.split(&middle, &high).await?;
    bank.report("split in three", &a).await;

    // The shard of account 2,000 moves twice in the middle of a transfer, which goes through.
    let migration = async {
        for (span, address) in [(&low, "a"), (&middle, "b"), (&high, "b"), (&high, "c")] {
            a.move_shard(span, address).await.expect("all nodes are up");
        }
    };
    let moved = bank.transfer(100, (2_000, 2_001), migration).await?;
    bank.report("moved with their locks", &a).await;

    // Node c dies in the middle of a transfer, whose teller is paused until another one has the
    // accounts.
    let pause = async {
        store_of_c.cut_off();
        bank.members.lock().remove("c");
        bank.transfer(102, (2_001, 2_000), sleep(STEP))
            .await
            .expect("another node takes over");
    };
    let late = bank.transfer(101, (2_000, 2_001), pause).await?;
    bank.report("node c has died", &a).await;
    println!("transfer during a move: written = {moved}; after the pause: written = {late}");
    if late {
        return Err("the database has accepted a stale token".into());
    }
    Ok(())
}

async fn run() -> Result<(), Failure> {
    let stores = Memory::new();
    let stores = [stores.connect(), stores.connect(), stores.connect()];
    let mut members = BTreeMap::new();
    for (address, store) in ["a", "b", "c"].into_iter().zip(&stores) {
        let locks = LockManager::builder().key_hash(KeyHash::Xxh3);
        let locks = locks.deadlock_prevention(Prevention::WaitDie);
        let node = Node::builder("bank", Routing::Ranges).locks(locks);
        let member = Cluster::builder(node, store.clone(), address).join();
        members.insert(address.to_owned(), member.await?);
    }
    let database = Connection::open_in_memory()?;
    database.execute_batch(sqlite::CREATE_TABLE)?;
    let bank = Arc::new(Bank {
        members: Mutex::new(members),
        database: Mutex::new(database),
        is_open: AtomicBool::new(true),
        transfers: AtomicU64::new(0),
        begun: AtomicU64::new(0),
        restarts: AtomicU64::new(0),
    });

    let mut tasks: JoinSet<_> = (0..8)
        .map(|number| teller(Arc::clone(&bank), number))
        .collect();
    tasks.spawn(operate(Arc::clone(&bank), stores[2].clone()));
    // The first task to end is the operator, unless a teller fails.
    while let Some(ended) = tasks.join_next().await {
        bank.is_open.store(false, Relaxed);
        ended??;
    }

    let (mut total, mut audit) = (0, bank.begin(0));
    for number in 0..ACCOUNTS {
        total += bank.read(&audit.lock(number).await?)?;
    }
    audit.commit().await;
    println!("{} transfers began again", bank.restarts.load(Relaxed));
    let expected = i64::from(ACCOUNTS) * BALANCE;
    println!("total: {total}, expected: {expected}");
    (total == expected)
        .then_some(())
        .ok_or("money was lost or made".into())
}

fn main() -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_time()
        .build()?;
    runtime.block_on(run())
}
