//! A durable lock with a token and a TTL, and its release, in each of the systems.
//!
//! The stores take their cheapest way, without waiters: one write to lock a free key, and one to
//! free it if it is unchanged.

use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Compare, CompareOp, KvClient, PutOptions, Txn, TxnOp};
use tenure::node::network::Client;
use tokio_postgres::{NoTls, Statement};

use crate::stores::Server;

pub(crate) const TTL: Duration = Duration::from_secs(30);
/// `PostgreSQL` takes 100 connections by default, and the members need some.
const CONNECTIONS: usize = 64;

#[derive(Clone)]
pub(crate) enum Locker {
    Tenure(Client),
    /// All keys share this lease.
    Etcd(Box<KvClient>, i64),
    Postgres(Arc<[Connection]>),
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
    pub(crate) async fn in_store(server: &Server) -> Self {
        match server {
            Server::Etcd(server) => {
                let client = etcd_client::Client::connect([server.endpoint()], None).await;
                let mut client = client.expect("etcd");
                let lease = client.lease_grant(3_600, None).await.expect("a lease");
                Self::Etcd(Box::new(client.kv_client()), lease.id())
            }
            Server::Postgres(server) => {
                let columns = "key text PRIMARY KEY, token bigserial, deadline timestamptz";
                server.psql(&[&format!("CREATE TABLE locks ({columns})")]);
                let mut connections = vec![];
                for _ in 0..CONNECTIONS {
                    connections.push(Connection::open(&server.config()).await.expect("a server"));
                }
                Self::Postgres(connections.into())
            }
        }
    }

    /// Locks a free key, and frees it. It waits until each of the two is durable.
    pub(crate) async fn pair(&mut self, task: u64, key: &str) {
        match self {
            Self::Tenure(client) => {
                let lease = client.acquire(key, task, TTL).await;
                let lease = lease.expect("the key is free");
                lease.release_async().await.expect("the key was held");
            }
            Self::Etcd(client, lease) => {
                let is_free = Compare::create_revision(key, CompareOp::Equal, 0);
                let options = PutOptions::new().with_lease(*lease);
                let put = TxnOp::put(key, task.to_string(), Some(options));
                let locked = client.txn(Txn::new().when([is_free]).and_then([put])).await;
                let locked = locked.expect("etcd answers");
                assert!(locked.succeeded(), "the key is free");
                let token = locked.header().expect("a header").revision();
                let is_own = Compare::create_revision(key, CompareOp::Equal, token);
                let delete = TxnOp::delete(key, None);
                let freed = client
                    .txn(Txn::new().when([is_own]).and_then([delete]))
                    .await;
                assert!(freed.expect("etcd answers").succeeded(), "the key was held");
            }
            Self::Postgres(connections) => {
                let own = &connections[task as usize % CONNECTIONS];
                let locked = own.client.query_one(&own.lock, &[&key]).await;
                let token: i64 = locked.expect("the key is free").get(0);
                let freed = own.client.execute(&own.release, &[&key, &token]).await;
                assert_eq!(freed.expect("an answer"), 1, "the key was held");
            }
        }
    }
}

/// A key of 40 bytes.
pub(crate) fn key(task: u64, number: usize) -> String {
    format!("locks/bank/account/{task:05}/{number:015}")
}
