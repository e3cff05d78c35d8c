//! A durable lock with a token and a TTL, and its release, in each of the systems.
//!
//! The stores take their cheapest way: one write to lock a free key, and one to free it if it is
//! unchanged. Each client has one connection to etcd, and all share 64 to PostgreSQL. Tasks that
//! hand one key over use etcd's lock service, or poll a row each millisecond.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Compare, CompareOp, KvClient, LockClient, LockOptions, PutOptions, Txn, TxnOp};
use tenure::node::network::Client;
use tenure::{Mode, Session};
use tokio_postgres::{NoTls, Statement};

use crate::stores::Server;

pub(crate) const TTL: Duration = Duration::from_secs(30);
/// `PostgreSQL` takes 100 connections by default, and the members need some.
const CONNECTIONS: usize = 64;

const HOT_KEY: &str = "locks/bank/account/the-one-that-all-want";

/// The work of a task. Its keys are new, except for a hand-over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pair {
    /// It waits until the grant is durable, and then the release.
    Released,
    /// It drops the guard.
    Dropped,
    /// The lease is reentrant, renews itself, and has a lock-delay.
    WithOptions,
    /// Each task has a session.
    InSession,
    /// It locks four keys, prepares and commits. The store still locks one.
    Transaction,
    /// All tasks want one key.
    HandOver,
}

impl Pair {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Released => "released",
            Self::Dropped => "dropped",
            Self::WithOptions => "options",
            Self::InSession => "sessions",
            Self::Transaction => "transactions",
            Self::HandOver => "hand-overs",
        }
    }
}

/// The clients of a system. Tasks are dealt to them in turn.
pub(crate) enum Locker {
    Tenure(Vec<Client>),
    /// All keys share this lease, except in the lock service.
    Etcd(Vec<etcd_client::Client>, i64),
    Postgres(Vec<Arc<Connection>>),
}

/// One task.
pub(crate) struct Worker {
    task: u64,
    pair: Pair,
    system: System,
}

enum System {
    Tenure(Client),
    Session(Session<'static>),
    Etcd(Box<KvClient>, i64),
    /// The service tells its waiters apart by their leases.
    EtcdLocks(Box<LockClient>, i64),
    Postgres(Arc<Connection>),
}

pub(crate) struct Connection {
    client: tokio_postgres::Client,
    lock: Statement,
    release: Statement,
}

impl Connection {
    async fn open(config: &str) -> Result<Self, tokio_postgres::Error> {
        let (client, connection) = tokio_postgres::connect(config, NoTls).await?;
        tokio::spawn(connection);
        let lock = "INSERT INTO locks (key, deadline) VALUES ($1, now() + '30 s') \
                    ON CONFLICT (key) DO UPDATE SET token = excluded.token, \
                    deadline = excluded.deadline WHERE locks.deadline < now() RETURNING token";
        let release = "DELETE FROM locks WHERE key = $1 AND token = $2";
        Ok(Self {
            lock: client.prepare(lock).await?,
            release: client.prepare(release).await?,
            client,
        })
    }
}

impl Locker {
    pub(crate) async fn in_store(server: &Server, count: usize) -> Self {
        match server {
            Server::Etcd(server) => {
                let mut clients = vec![];
                for _ in 0..count {
                    let client = etcd_client::Client::connect([server.endpoint()], None).await;
                    clients.push(client.expect("etcd"));
                }
                let lease = etcd_lease(&clients[0]).await;
                Self::Etcd(clients, lease)
            }
            Server::Postgres(server) => {
                let columns = "key text PRIMARY KEY, token bigserial, deadline timestamptz";
                let create = format!("CREATE TABLE locks ({columns})");
                server.psql(&["DROP TABLE IF EXISTS locks", &create]);
                let mut connections = vec![];
                for _ in 0..CONNECTIONS {
                    let connection = Connection::open(&server.config()).await;
                    connections.push(Arc::new(connection.expect("a server")));
                }
                Self::Postgres(connections)
            }
        }
    }

    pub(crate) async fn worker(&self, pair: Pair, task: u64) -> Worker {
        fn own<T>(all: &[T], task: u64) -> &T {
            &all[task as usize % all.len()]
        }
        let system = match (self, pair) {
            (Self::Tenure(clients), Pair::InSession) => {
                let session = own(clients, task).session(task, TTL);
                System::Session(session.expect("a valid TTL").into_owned())
            }
            (Self::Tenure(clients), _) => System::Tenure(own(clients, task).clone()),
            (Self::Etcd(clients, _), Pair::HandOver) => {
                let client = own(clients, task);
                System::EtcdLocks(Box::new(client.lock_client()), etcd_lease(client).await)
            }
            (Self::Etcd(clients, lease), _) => {
                System::Etcd(Box::new(own(clients, task).kv_client()), *lease)
            }
            (Self::Postgres(all), _) => System::Postgres(Arc::clone(own(all, task))),
        };
        Worker { task, pair, system }
    }
}

async fn etcd_lease(client: &etcd_client::Client) -> i64 {
    let lease = client.lease_client().grant(3_600, None).await;
    lease.expect("a lease").id()
}

impl Worker {
    /// Locks its key with that number, and frees it.
    pub(crate) async fn pair(&mut self, number: usize) {
        let Self { task, pair, system } = self;
        let key = match pair {
            Pair::HandOver => HOT_KEY.to_owned(),
            _ => key(*task, number),
        };
        match system {
            System::Tenure(client) if *pair == Pair::Transaction => {
                transaction(client, *task, number).await;
            }
            System::Tenure(client) => {
                let mut acquire = client.acquire(&key, *task, TTL);
                if *pair == Pair::WithOptions {
                    acquire = acquire.reentrant().auto_renew(10 * TTL).lock_delay(TTL);
                }
                let lease = acquire.await.expect("a grant");
                if *pair != Pair::Dropped {
                    lease.release_async().await.expect("the key was held");
                }
            }
            System::Session(session) => {
                let lease = session.acquire(&key).await.expect("a grant");
                lease.release_async().await.expect("the key was held");
            }
            System::Etcd(client, lease) => etcd_pair(client, *lease, *task, &key).await,
            System::EtcdLocks(client, lease) => {
                let options = LockOptions::new().with_lease(*lease);
                let locked = client.lock(key, Some(options)).await.expect("a grant");
                client.unlock(locked.key()).await.expect("the key was held");
            }
            System::Postgres(connection) => postgres_pair(connection, &key).await,
        }
    }
}

async fn transaction(client: &Client, task: u64, number: usize) {
    let mut transaction = client.transaction(task, TTL);
    let locks = [0, 1, 2, 3].map(|part| (key(4 * task + part, number), Mode::Exclusive));
    transaction.lock_all(locks).await.expect("a grant");
    transaction.prepare_async().await.expect("all are held");
    transaction.commit_async().await.expect("all were held");
}

async fn etcd_pair(client: &mut KvClient, lease: i64, task: u64, key: &str) {
    let is_free = Compare::create_revision(key, CompareOp::Equal, 0);
    let options = PutOptions::new().with_lease(lease);
    let put = TxnOp::put(key, task.to_string(), Some(options));
    let locked = client.txn(Txn::new().when([is_free]).and_then([put])).await;
    let locked = locked.expect("etcd answers");
    assert!(locked.succeeded(), "the key is free");
    let token = locked.header().expect("a header").revision();
    let is_own = Compare::create_revision(key, CompareOp::Equal, token);
    let delete = TxnOp::delete(key, None);
    let freed = client.txn(Txn::new().when([is_own]).and_then([delete]));
    let freed = freed.await.expect("etcd answers");
    assert!(freed.succeeded(), "the key was held");
}

async fn postgres_pair(connection: &Connection, key: &str) {
    let Connection {
        client,
        lock,
        release,
    } = connection;
    let token: i64 = loop {
        match client.query_opt(lock, &[&key]).await.expect("an answer") {
            Some(row) => break row.get(0),
            None => tokio::time::sleep(Duration::from_millis(1)).await,
        }
    };
    let freed = client.execute(release, &[&key, &token]).await;
    assert_eq!(freed.expect("an answer"), 1, "the key was held");
}

/// A key of 40 bytes.
pub(crate) fn key(task: u64, number: usize) -> String {
    format!("locks/bank/account/{task:05}/{number:015}")
}
