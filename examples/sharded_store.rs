//! A bank on three nodes. Tellers transfer money between accounts in SQLite, while the shards of the accounts split and
//! move, and a node dies. At the end, the total has to be what it was.
//!
//! A transfer locks its accounts in any order, also on two nodes. No node could see such a deadlock, so wait-die
//! prevents it: a transfer waits only for younger ones, and otherwise begins again.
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
use tenure::{
    AcquireError, FencingToken, Key, LockManager, Mode, Prevention, ReleaseError, ToKey,
    Transaction, TransactionError,
};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{sleep, timeout};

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
    /// Gives each transfer its age. On several machines, take the time of day.
    begun: AtomicU64,
    restarts: AtomicU64,
    /// Locks that were granted by one node, and released on another.
    moved_locks: AtomicU64,
}

/// An account, and the token of its lock.
type Lock = (String, FencingToken);

/// The locks of one transfer: a transaction on each node that has some, all with one owner and age.
struct Locks<'b> {
    bank: &'b Bank,
    teller: u64,
    age: u64,
    parts: BTreeMap<String, Transaction<'static>>,
    /// Locks that have left their node, and are not resumed on the next one yet.
    moved: Vec<(Key, FencingToken)>,
}

impl Locks<'_> {
    async fn part_for(&mut self, account: impl ToKey) -> &mut Transaction<'static> {
        let (address, node) = self.bank.node_of(account).await;
        let begin = || {
            node.transaction(self.teller, TTL)
                .with_age(self.age)
                .into_owned()
        };
        self.parts.entry(address).or_insert_with(begin)
    }

    /// Locks both accounts. Each retry keeps the age, so the transfer is the oldest one in the end.
    async fn lock_both(&mut self, from: u32, to: u32) -> Result<[Lock; 2], AcquireError> {
        loop {
            match async { Ok::<_, AcquireError>([self.lock(from).await?, self.lock(to).await?]) }
                .await
            {
                Err(error) if error.needs_restart() => {
                    self.bank.restarts.fetch_add(1, Relaxed);
                    self.release().await;
                    sleep(STEP).await;
                }
                locked => return locked,
            }
        }
    }

    async fn lock(&mut self, number: u32) -> Result<Lock, AcquireError> {
        let account = account(number);
        loop {
            self.follow_moves().await?;
            let part = self.part_for(&account).await;
            // A wait in slices keeps its place.
            match timeout(10 * STEP, part.lock(&account, Mode::Exclusive)).await {
                Err(_) => {}
                Ok(Err(
                    AcquireError::NotServed { .. }
                    | AcquireError::Moved { .. }
                    | AcquireError::AuthorityLost,
                )) => {
                    sleep(STEP).await;
                }
                Ok(locked) => return Ok((account, locked?)),
            }
        }
    }

    /// Resumes the locks whose shards have moved. Only then does their new node know their age.
    async fn follow_moves(&mut self) -> Result<(), TransactionError> {
        loop {
            self.moved
                .extend(self.parts.values_mut().flat_map(Transaction::take_moved));
            let Some(&lock) = self.moved.last() else {
                return Ok(());
            };
            match self.part_for(lock.0).await.resume([lock]) {
                Ok(()) => _ = self.moved.pop(),
                Err(TransactionError::Moved { .. } | TransactionError::AuthorityLost) => {
                    sleep(STEP).await;
                }
                Err(lost) => return Err(lost),
            }
        }
    }

    /// Commits each part. What that can't reach is released by its token, wherever it is by now.
    async fn release(&mut self) {
        while let Some((_, part)) = self.parts.pop_first() {
            let locks: Vec<_> = part.tokens().collect();
            if part.commit().is_err() {
                self.moved.extend(locks);
            }
        }
        while let Some(&(key, token)) = self.moved.last() {
            match self.bank.node_of(key).await.1.release(key, token) {
                Err(ReleaseError::NotServed { .. }) => sleep(STEP).await,
                // An error says that it was released before, or lost with its node.
                released => {
                    self.bank
                        .moved_locks
                        .fetch_add(released.is_ok().into(), Relaxed);
                    self.moved.pop();
                }
            }
        }
    }
}

impl Bank {
    fn begin(&self, teller: u64) -> Locks<'_> {
        Locks {
            bank: self,
            teller,
            age: self.begun.fetch_add(1, Relaxed),
            parts: BTreeMap::new(),
            moved: vec![],
        }
    }

    /// The address and the node that serve the account, as soon as there are any.
    async fn node_of(&self, account: impl ToKey) -> (String, Node) {
        loop {
            if let Some(found) = self.route(&account) {
                return found;
            }
            sleep(STEP).await;
        }
    }

    fn route(&self, account: impl ToKey) -> Option<(String, Node)> {
        let members = self.members.lock();
        let address = members.values().next()?.owner_of(account)?.address?;
        let node = members.get(&address)?.node().clone();
        Some((address, node))
    }

    /// Reads both balances, waits for `work`, and writes both. False if the database has refused a stale token.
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
        locks.release().await;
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
        let locks = LockManager::builder().deadlock_prevention(Prevention::WaitDie);
        let node = Node::builder("bank", Routing::Ranges).locks(locks);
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
        begun: AtomicU64::new(0),
        restarts: AtomicU64::new(0),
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

    let (mut total, mut audit) = (0, bank.begin(0));
    for number in 0..ACCOUNTS {
        total += bank.read(&audit.lock(number).await?)?;
    }
    audit.release().await;
    println!(
        "{} transfers gave way to older ones, and began again",
        bank.restarts.load(Relaxed)
    );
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
