//! A durable lock with a token and a TTL, and its release, in each of the systems.
//!
//! The stores take their cheapest way: one write to lock a free key, and one to free it if it is
//! unchanged. Each client has one connection to etcd, and all share 64 to PostgreSQL. Each has
//! one to Redis, on which its requests are pipelined; a lock there has no token. Tasks that hand
//! one key over use etcd's lock service, or poll each millisecond.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use etcd_client::{Compare, CompareOp, KvClient, LockClient, LockOptions, PutOptions, Txn, TxnOp};
use redis::Script;
use redis::aio::MultiplexedConnection;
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
    /// It locks ten keys, prepares and commits. A store locks them in one write.
    TenLocks,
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
            Self::TenLocks => "ten locks",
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
    Redis(Vec<MultiplexedConnection>),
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
    Redis(MultiplexedConnection),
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
            Server::Etcd(server) => Self::in_etcd(&server.endpoint(), count).await,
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

    pub(crate) async fn in_etcd(endpoint: &str, count: usize) -> Self {
        let mut clients = vec![];
        for _ in 0..count {
            let client = etcd_client::Client::connect([endpoint], None).await;
            clients.push(client.expect("etcd"));
        }
        let lease = etcd_lease(&clients[0]).await;
        Self::Etcd(clients, lease)
    }

    pub(crate) async fn in_redis(url: &str, count: usize) -> Self {
        let client = redis::Client::open(url).expect("a URL");
        let config = redis::AsyncConnectionConfig::new().set_response_timeout(Some(TTL));
        let mut connections = vec![];
        for _ in 0..count {
            let connection = client
                .get_multiplexed_async_connection_with_config(&config)
                .await;
            connections.push(connection.expect("Redis"));
        }
        let mut setting = redis::cmd("CONFIG");
        setting.arg(&["SET", "appendfsync", "always"]);
        setting
            .exec_async(&mut connections[0])
            .await
            .expect("Redis");
        Self::Redis(connections)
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
            (Self::Redis(all), _) => System::Redis(own(all, task).clone()),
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
        let keys = |count| (count * *task..count * (*task + 1)).map(|own| self::key(own, number));
        let ten = || keys(10).collect::<Vec<_>>();
        match system {
            System::Tenure(client) if *pair == Pair::Transaction => {
                transaction(client, *task, keys(4)).await;
            }
            System::Tenure(client) if *pair == Pair::TenLocks => {
                transaction(client, *task, keys(10)).await;
            }
            System::Etcd(client, lease) if *pair == Pair::TenLocks => {
                etcd_pair(client, *lease, *task, &ten()).await;
            }
            System::Redis(connection) if *pair == Pair::TenLocks => {
                redis_pair(connection, *task, &ten()).await;
            }
            System::Redis(connection) => redis_pair(connection, *task, &[key]).await,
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
            System::Etcd(client, lease) => etcd_pair(client, *lease, *task, &[key]).await,
            System::EtcdLocks(client, lease) => {
                let options = LockOptions::new().with_lease(*lease);
                let locked = client.lock(key, Some(options)).await.expect("a grant");
                client.unlock(locked.key()).await.expect("the key was held");
            }
            System::Postgres(connection) => postgres_pair(connection, &key).await,
        }
    }
}

async fn transaction(client: &Client, task: u64, keys: impl Iterator<Item = String>) {
    let mut transaction = client.transaction(task, TTL);
    let locks = keys.map(|key| (key, Mode::Exclusive));
    transaction.lock_all(locks).await.expect("a grant");
    transaction.prepare_async().await.expect("all are held");
    transaction.commit_async().await.expect("all were held");
}

async fn etcd_pair(client: &mut KvClient, lease: i64, task: u64, keys: &[String]) {
    let put = |key: &str| {
        TxnOp::put(
            key,
            task.to_string(),
            Some(PutOptions::new().with_lease(lease)),
        )
    };
    let locked = client.txn(if_created_at(0, keys, put)).await;
    let locked = locked.expect("etcd answers");
    assert!(locked.succeeded(), "the keys are free");
    let token = locked.header().expect("a header").revision();
    let freed = client.txn(if_created_at(token, keys, |key| TxnOp::delete(key, None)));
    let freed = freed.await.expect("etcd answers");
    assert!(freed.succeeded(), "the keys were held");
}

/// A key that does not exist has the revision 0.
fn if_created_at(revision: i64, keys: &[String], then: impl Fn(&str) -> TxnOp) -> Txn {
    let keys = keys.iter().map(String::as_str);
    let compare = |key| Compare::create_revision(key, CompareOp::Equal, revision);
    Txn::new()
        .when(keys.clone().map(compare).collect::<Vec<_>>())
        .and_then(keys.map(then).collect::<Vec<_>>())
}

async fn redis_pair(connection: &mut MultiplexedConnection, task: u64, keys: &[String]) {
    static LOCK_ALL: LazyLock<Script> = LazyLock::new(|| {
        Script::new(
            "if redis.call('EXISTS', unpack(KEYS)) > 0 then return false end
             for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1], 'PX', 30000) end
             return 1",
        )
    });
    static RELEASE: LazyLock<Script> = LazyLock::new(|| {
        Script::new(
            "for _, key in ipairs(KEYS) do
                 if redis.call('GET', key) ~= ARGV[1] then return 0 end
             end
             return redis.call('DEL', unpack(KEYS))",
        )
    });
    loop {
        let is_locked = if let [key] = keys {
            let mut set = redis::cmd("SET");
            set.arg(key).arg(task).arg(&["NX", "PX", "30000"]);
            set.query_async(connection).await
        } else {
            LOCK_ALL.key(keys).arg(task).invoke_async(connection).await
        };
        if is_locked.expect("an answer") {
            break;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let freed = RELEASE
        .key(keys)
        .arg(task)
        .invoke_async::<usize>(connection)
        .await;
    assert_eq!(freed.expect("an answer"), keys.len(), "the keys were held");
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
