//! A bank on three members of a cluster. Tellers transfer money between accounts in SQLite, while
//! the shards of the accounts split and move, and a member dies. At the end, the total has to be
//! what it was.
//!
//! ```console
//! $ cargo run --example sharded_store --features network
//! ```
//!
//! The tellers use the guards of a single manager, and never ask where a key is. The members run in
//! one process. For several machines, replace the `Memory` store by `Etcd` or `Postgres`, and give
//! the network a secret.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use rusqlite::Connection;
use tenure::node::cluster::{Cluster, Memory};
use tenure::node::network::{Client, Network, Security};
use tenure::node::{Node, Routing, Span};
use tenure::resources::{ResourceError, sqlite};
use tenure::{AcquireError, FencingToken, Mode, Remedy, Transaction};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::sleep;

type Failure = Box<dyn Error + Send + Sync>;
type DatabaseError = ResourceError<rusqlite::Error>;

const ACCOUNTS: u32 = 3_000;
const BALANCE: i64 = 1_000;
/// The shards of a dead member wait for so long. The default is 10 s.
const TERM: Duration = Duration::from_secs(3);
/// Long enough for a failover.
const TTL: Duration = Duration::from_secs(30);
/// The time between the reads and the writes of a transfer.
const WORK: Duration = Duration::from_millis(5);

/// A name of 40 bytes.
fn account(number: u32) -> String {
    format!("bank/europe/retail/accounts/{number:012}")
}

/// An account, and the token of its lock.
type Lock = (String, FencingToken);

/// Locks the accounts, and makes the locks durable. `lock_all` takes its keys in one order, so
/// transfers never deadlock.
async fn lock(
    transaction: &mut Transaction<'_>,
    numbers: impl IntoIterator<Item = u32>,
) -> Result<Vec<Lock>, AcquireError> {
    let accounts: Vec<_> = numbers.into_iter().map(account).collect();
    loop {
        let attempt = async {
            let keys = accounts.iter().map(|account| (account, Mode::Exclusive));
            let tokens = transaction.lock_all(keys).await?;
            transaction.prepare_async().await?;
            Ok::<_, AcquireError>(tokens)
        };
        match attempt.await {
            // For example, a member has died before the locks were durable.
            Err(error) if error.remedy() != Remedy::Fix => {
                transaction.restart();
                sleep(WORK).await;
            }
            tokens => return Ok(accounts.into_iter().zip(tokens?).collect()),
        }
    }
}

struct Bank {
    client: Client,
    database: Mutex<Connection>,
    is_open: AtomicBool,
    transfers: AtomicU64,
}

impl Bank {
    /// Reads both balances, waits for `work`, and writes both. False if the database has refused a
    /// stale token.
    async fn transfer(
        &self,
        mut transaction: Transaction<'_>,
        accounts: [u32; 2],
        work: impl Future,
    ) -> Result<bool, Failure> {
        let locks = lock(&mut transaction, accounts).await?;
        let (from, to) = (&locks[0], &locks[1]);
        let written = async {
            let balances = (self.read(from)?, self.read(to)?);
            work.await;
            self.write([(from, balances.0 - 10), (to, balances.1 + 10)])
        }
        .await;
        // This fails if the locks have expired. The database has checked the tokens in any case.
        _ = transaction.commit_async().await;
        match written {
            Err(error) if error.stale().is_none() => Err(error.into()),
            written => Ok(written.is_ok()),
        }
    }

    /// From now on the database refuses lower tokens for this account.
    fn read(&self, (account, token): &Lock) -> Result<i64, DatabaseError> {
        let balance = block_in_place(|| sqlite::read(&self.database.lock(), account, *token))?;
        Ok(balance.unwrap_or(BALANCE))
    }

    /// Writes both balances, or neither.
    fn write(&self, balances: [(&Lock, i64); 2]) -> Result<(), DatabaseError> {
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
            sleep(WORK).await;
        }
        println!("{event}; {goal} transfers so far");
        for shard in member.routes().shards() {
            let address = shard.address.as_deref().unwrap_or("no member");
            println!("    {} on {address}, epoch {}", shard.span, shard.epoch);
        }
    }
}

async fn teller(bank: Arc<Bank>, teller: u64) -> Result<(), Failure> {
    while bank.is_open.load(Relaxed) {
        let from = fastrand::u32(0..ACCOUNTS);
        let to = (from + fastrand::u32(1..ACCOUNTS)) % ACCOUNTS;
        let transaction = bank.client.transaction(teller, TTL);
        if bank.transfer(transaction, [from, to], sleep(WORK)).await? {
            bank.transfers.fetch_add(1, Relaxed);
        }
    }
    Ok(())
}

/// Splits and moves the shards, kills member `c`, and pauses a teller.
async fn operate(bank: Arc<Bank>, [a, b, c]: [Cluster; 3]) -> Result<(), Failure> {
    bank.report("one shard", &a).await;

    let low = Span::keys("", account(1_000));
    let middle = Span::keys(account(1_000), account(2_000));
    let high = Span::keys(account(2_000), "");
    a.split(&low, Span::keys(account(1_000), "")).await?;
    a.split(&middle, &high).await?;
    bank.report("split in three", &a).await;

    // Each event happens in the middle of a transfer between these two accounts.
    let accounts = [2_000, 2_001];
    let begin = |owner: u64, ttl| bank.client.transaction(owner, ttl);

    let handovers = async {
        for (span, member) in [(&low, &a), (&middle, &b), (&high, &b), (&high, &c)] {
            let moved = a.move_shard(span, member.address()).await;
            moved.expect("all members are up");
        }
    };
    let migrated = bank.transfer(begin(100, TTL), accounts, handovers).await?;
    bank.report("moved with their locks", &a).await;

    let crash = async {
        drop(c);
        let lease = bank.client.acquire(account(ACCOUNTS), 0, TTL).await;
        drop(lease.expect("another member takes the shard over"));
    };
    let survived = bank.transfer(begin(101, TTL), accounts, crash).await?;
    bank.report("a member has died", &a).await;

    // This teller sleeps until its locks have expired, and another one has used the accounts.
    let pause = async {
        let other = bank.transfer(begin(103, TTL), accounts, sleep(WORK)).await;
        other.expect("the locks expire");
    };
    let late = bank.transfer(begin(102, TERM), accounts, pause).await?;

    println!(
        "written during a move: {migrated}; a failover: {survived}; after a long pause: {late}"
    );
    if !migrated || !survived || late {
        return Err("a lock was lost, or the database has accepted a stale token".into());
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let store = Memory::new();
    let network = Network::new(Security::none()).patience(TTL);
    let node = || Node::builder("bank", Routing::Ranges);
    let join = || {
        let member = Cluster::builder(node(), store.connect(), "127.0.0.1:0");
        member.term(TERM).listen(&network).join()
    };
    let (a, b, c) = (join().await?, join().await?, join().await?);

    let database = Connection::open_in_memory()?;
    database.execute_batch(sqlite::CREATE_TABLE)?;
    let bank = Arc::new(Bank {
        client: network.connect(node(), [a.address()]).await?,
        database: Mutex::new(database),
        is_open: AtomicBool::new(true),
        transfers: AtomicU64::new(0),
    });

    let mut tasks: JoinSet<_> = (1..=8)
        .map(|number| teller(Arc::clone(&bank), number))
        .collect();
    tasks.spawn(operate(Arc::clone(&bank), [a.clone(), b.clone(), c]));
    // The first task to end is the operator, unless a teller fails.
    while let Some(ended) = tasks.join_next().await {
        bank.is_open.store(false, Relaxed);
        ended??;
    }

    let mut audit = bank.client.transaction(0, TTL);
    let mut total = 0;
    for account in lock(&mut audit, 0..ACCOUNTS).await? {
        total += bank.read(&account)?;
    }
    audit.commit_async().await?;
    let expected = i64::from(ACCOUNTS) * BALANCE;
    println!("total: {total}, expected: {expected}");
    if total != expected {
        return Err("money was lost or made".into());
    }
    Ok(())
}
