//! A bank on three nodes. Tellers transfer money between accounts in SQLite, while the shards of the accounts split and
//! move, and a node dies. At the end, the total has to be what it was.
//!
//! The nodes run in one process, so a call of another node stands for a request over the network. For several
//! machines, replace the `Memory` store by `Etcd` or `Postgres`.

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
use tenure::{AcquireError, FencingToken, ReleaseError};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::sleep;

type Failure = Box<dyn Error + Send + Sync>;

const ACCOUNTS: u32 = 30;
const BALANCE: i64 = 1_000;
const TERM: Duration = Duration::from_secs(2);
const TTL: Duration = Duration::from_secs(30);
const STEP: Duration = Duration::from_millis(5);

fn account(number: u32) -> String {
    format!("accounts/{number:02}")
}

struct Bank {
    /// The nodes that are up, by address.
    members: Mutex<BTreeMap<String, Cluster>>,
    database: Mutex<Connection>,
    is_open: AtomicBool,
    transfers: AtomicU64,
    /// Locks that were granted by one node, and released on another.
    moved_locks: AtomicU64,
}

/// A lock as a remote holder knows it.
struct Lock {
    account: String,
    token: FencingToken,
    granted_by: String,
}

impl Bank {
    /// The address and the node that serve the account, as soon as there are any.
    async fn node_of(&self, account: &str) -> (String, Node) {
        loop {
            if let Some(found) = self.route(account) {
                return found;
            }
            sleep(STEP).await;
        }
    }

    fn route(&self, account: &str) -> Option<(String, Node)> {
        let members = self.members.lock();
        let address = members.values().next()?.owner_of(account)?.address?;
        let node = members.get(&address)?.node().clone();
        Some((address, node))
    }

    async fn lock(&self, account: String, teller: u64) -> Result<Lock, Failure> {
        loop {
            let (granted_by, node) = self.node_of(&account).await;
            match node.acquire(&account, teller, TTL).await {
                // The guard can't leave its node, but the token can.
                Ok(lease) => {
                    let token = lease.detach();
                    return Ok(Lock {
                        account,
                        token,
                        granted_by,
                    });
                }
                Err(AcquireError::NotServed { .. } | AcquireError::AuthorityLost) => {
                    sleep(STEP).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn unlock(&self, lock: Lock) {
        loop {
            let (address, node) = self.node_of(&lock.account).await;
            match node.release(&lock.account, lock.token) {
                Err(ReleaseError::NotServed { .. }) => sleep(STEP).await,
                Ok(()) if address != lock.granted_by => {
                    self.moved_locks.fetch_add(1, Relaxed);
                    return;
                }
                // Released, or lost with its node.
                _ => return,
            }
        }
    }

    /// Reads both balances, waits for `work`, and writes both. False if the database has refused a stale token.
    async fn transfer(
        &self,
        teller: u64,
        (from, to): (u32, u32),
        work: impl Future,
    ) -> Result<bool, Failure> {
        // All tellers lock in one order: no node could see a deadlock that spans nodes.
        let low = self.lock(account(from.min(to)), teller).await?;
        let high = self.lock(account(from.max(to)), teller).await?;
        let amount = if from < to { 10 } else { -10 };
        let written = async {
            let balances = (self.read(&low)?, self.read(&high)?);
            work.await;
            self.write([(&low, balances.0 - amount), (&high, balances.1 + amount)])
        }
        .await;
        self.unlock(high).await;
        self.unlock(low).await;
        match written {
            Err(error) if error.stale().is_none() => Err(error.into()),
            written => Ok(written.is_ok()),
        }
    }

    /// From now on the database refuses lower tokens for this account.
    fn read(&self, lock: &Lock) -> Result<i64, ResourceError<rusqlite::Error>> {
        let balance =
            block_in_place(|| sqlite::read(&self.database.lock(), &lock.account, lock.token))?;
        Ok(balance.unwrap_or(BALANCE))
    }

    /// Writes both balances, or neither.
    fn write(&self, balances: [(&Lock, i64); 2]) -> Result<(), ResourceError<rusqlite::Error>> {
        block_in_place(|| {
            let mut database = self.database.lock();
            let both = database.transaction().map_err(ResourceError::Failed)?;
            for (lock, balance) in balances {
                sqlite::write(&both, &lock.account, lock.token, &balance)?;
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

    let (low, rest) = (Span::keys("", account(10)), Span::keys(account(10), ""));
    let (middle, high) = (
        Span::keys(account(10), account(20)),
        Span::keys(account(20), ""),
    );
    a.split(&low, &rest).await?;
    a.split(&middle, &high).await?;
    bank.report("split in three", &a).await;

    // The shard of account 20 moves twice in the middle of a transfer, which goes through.
    let journey = async {
        for (span, address) in [(&low, "a"), (&middle, "b"), (&high, "b"), (&high, "c")] {
            a.move_shard(span, address).await.expect("all nodes are up");
        }
    };
    let moved = bank.transfer(100, (20, 21), journey).await?;
    bank.report("moved with their locks", &a).await;

    // Node c dies in the middle of a transfer, whose teller is paused until another one has the accounts.
    let pause = async {
        store_of_c.cut_off();
        bank.members.lock().remove("c");
        bank.transfer(102, (21, 20), sleep(STEP))
            .await
            .expect("another node takes over");
    };
    let late = bank.transfer(101, (20, 21), pause).await?;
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
        let node = Node::builder("bank", Routing::Ranges);
        let member = Cluster::builder(node, store.clone(), address)
            .term(TERM)
            .join();
        members.insert(address.to_owned(), member.await?);
    }
    let database = Connection::open_in_memory()?;
    database.execute_batch(sqlite::CREATE_TABLE)?;
    let bank = Arc::new(Bank {
        members: Mutex::new(members),
        database: Mutex::new(database),
        is_open: AtomicBool::new(true),
        transfers: AtomicU64::new(0),
        moved_locks: AtomicU64::new(0),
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

    let mut total = 0;
    for number in 0..ACCOUNTS {
        let lock = bank.lock(account(number), 0).await?;
        total += bank.read(&lock)?;
        bank.unlock(lock).await;
    }
    let (expected, moved) = (
        i64::from(ACCOUNTS) * BALANCE,
        bank.moved_locks.load(Relaxed),
    );
    println!("{moved} locks were released on another node than had granted them");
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
