//! The cluster's metadata: a small key-value store in etcd or PostgreSQL. The authority over each
//! shard is a reservation in the same servers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Compare, CompareOp, DeleteOptions, GetOptions, Txn, TxnOp, TxnOpResponse};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_postgres::NoTls;
use tokio_postgres::types::ToSql;

use crate::reservation::{Etcd, Postgres};
use crate::server::syntax::store_url::StoreUrl;
use crate::{Builder, LockManager};

/// The timeout of a connection attempt or a request.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The table of PostgreSQL. It is format 1, like the keys in etcd.
/// One node at a time creates it, since two at once would fail.
const TABLE: &str = "\
SELECT pg_advisory_xact_lock(hashtext('tenure_cluster'));
CREATE TABLE IF NOT EXISTS tenure_cluster (name text PRIMARY KEY, value bytea NOT NULL)";

pub(super) enum Registry {
    Etcd {
        servers: Vec<String>,
        /// The index of the current server, and the connection to it.
        client: Mutex<(usize, Option<Box<etcd_client::Client>>)>,
    },
    Postgres {
        config: Box<tokio_postgres::Config>,
        client: Mutex<Option<Arc<tokio_postgres::Client>>>,
    },
}

impl Registry {
    /// Connects at the first request.
    pub(super) fn new(url: &StoreUrl) -> Self {
        match url.clone() {
            StoreUrl::Etcd(servers) => Self::Etcd {
                servers,
                client: Mutex::default(),
            },
            StoreUrl::Postgres(config) => Self::Postgres {
                config,
                client: Mutex::new(None),
            },
        }
    }

    /// Builds the manager of a shard, whose authority other nodes see under the name `me`. Blocks.
    pub(super) fn build_manager(
        &self,
        builder: Builder,
        shard: &str,
        (me, term): (&str, Duration),
    ) -> io::Result<LockManager> {
        let builder = match self {
            Self::Etcd { servers, .. } => {
                let options = Etcd::options(servers.clone(), shard).name(me).term(term);
                builder.reservation(options.connect().map_err(io::Error::other)?)
            }
            Self::Postgres { config, .. } => {
                let options = Postgres::options((**config).clone(), shard)
                    .name(me)
                    .term(term);
                builder.reservation(options.connect().map_err(io::Error::other)?)
            }
        };
        builder.build().map_err(io::Error::other)
    }

    pub(super) async fn put(&self, name: &str, value: &[u8]) -> io::Result<()> {
        let put = "INSERT INTO tenure_cluster VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET value = $2";
        let request = Txn::new().and_then([TxnOp::put(name, value, None)]);
        self.request(request, put, &[&name, &value]).await.map(drop)
    }

    /// Stores the value, unless there is one under that name.
    pub(super) async fn put_if_absent(&self, name: &str, value: &[u8]) -> io::Result<()> {
        let put = "INSERT INTO tenure_cluster VALUES ($1, $2) ON CONFLICT DO NOTHING";
        let is_new = Compare::create_revision(name, CompareOp::Equal, 0);
        let request = Txn::new().when([is_new]);
        let request = request.and_then([TxnOp::put(name, value, None)]);
        self.request(request, put, &[&name, &value]).await.map(drop)
    }

    /// All values whose names have this prefix, in the order of their names.
    pub(super) async fn list(&self, prefix: &str) -> io::Result<Vec<(String, Vec<u8>)>> {
        let list = "SELECT name, value FROM tenure_cluster WHERE starts_with(name, $1) ORDER BY name COLLATE \"C\"";
        let all = GetOptions::new().with_prefix();
        let request = Txn::new().and_then([TxnOp::get(prefix, Some(all))]);
        self.request(request, list, &[&prefix]).await
    }

    pub(super) async fn remove(&self, name: &str) -> io::Result<()> {
        let remove = "DELETE FROM tenure_cluster WHERE name = $1";
        let request = Txn::new().and_then([TxnOp::delete(name, None)]);
        self.request(request, remove, &[&name]).await.map(drop)
    }

    /// Removes the names from `first` on that sort before `end`.
    pub(super) async fn remove_before(&self, first: &str, end: &str) -> io::Result<()> {
        let remove =
            "DELETE FROM tenure_cluster WHERE name COLLATE \"C\" >= $1 AND name COLLATE \"C\" < $2";
        let range = DeleteOptions::new().with_range(end);
        let request = Txn::new().and_then([TxnOp::delete(first, Some(range))]);
        self.request(request, remove, &[&first, &end])
            .await
            .map(drop)
    }

    /// Sends a request, given in the forms for etcd and for PostgreSQL. After a failure, the next request reconnects.
    async fn request(
        &self,
        request: Txn,
        statement: &str,
        values: &[&(dyn ToSql + Sync)],
    ) -> io::Result<Vec<(String, Vec<u8>)>> {
        match self {
            Self::Etcd { servers, client } => {
                let response = async {
                    let mut client = etcd(servers, client).await?;
                    with_timeout(Box::pin(client.txn(request))).await
                };
                let response = response.await.inspect_err(|_| {
                    let mut client = client.lock();
                    *client = (client.0 + 1, None);
                })?;
                let Some(TxnOpResponse::Get(found)) = response.op_responses().pop() else {
                    return Ok(vec![]);
                };
                let text = |it: &etcd_client::KeyValue| {
                    let name = String::from_utf8_lossy(it.key()).into_owned();
                    (name, it.value().to_vec())
                };
                Ok(found.kvs().iter().map(text).collect())
            }
            Self::Postgres { config, client } => {
                let response = async {
                    let client = postgres(config, client).await?;
                    with_timeout(client.query(statement, values)).await
                };
                let rows = response.await.inspect_err(|_| *client.lock() = None)?;
                Ok(rows.iter().map(|row| (row.get(0), row.get(1))).collect())
            }
        }
    }
}

async fn etcd(
    servers: &[String],
    client: &Mutex<(usize, Option<Box<etcd_client::Client>>)>,
) -> io::Result<etcd_client::Client> {
    let at = {
        let client = client.lock();
        if let Some(client) = &client.1 {
            return Ok((**client).clone());
        }
        client.0
    };
    // One at a time: the client would keep using one that no longer responds.
    let server = [&servers[at % servers.len()]];
    let connected = with_timeout(etcd_client::Client::connect(server, None)).await?;
    client.lock().1 = Some(Box::new(connected.clone()));
    Ok(connected)
}

async fn postgres(
    config: &tokio_postgres::Config,
    client: &Mutex<Option<Arc<tokio_postgres::Client>>>,
) -> io::Result<Arc<tokio_postgres::Client>> {
    if let Some(client) = client.lock().clone().filter(|client| !client.is_closed()) {
        return Ok(client);
    }
    let (connected, connection) = with_timeout(config.connect(NoTls)).await?;
    tokio::spawn(connection);
    with_timeout(connected.batch_execute(TABLE)).await?;
    let connected = Arc::new(connected);
    *client.lock() = Some(Arc::clone(&connected));
    Ok(connected)
}

async fn with_timeout<T, E>(response: impl Future<Output = Result<T, E>>) -> io::Result<T>
where
    E: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    match timeout(TIMEOUT, response).await {
        Ok(response) => response.map_err(|error| {
            let error = error.into();
            // Some errors say what is wrong in their cause only.
            let cause = error.source().map(|cause| format!(": {cause}"));
            io::Error::other(format!("{error}{}", cause.unwrap_or_default()))
        }),
        Err(_) => Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "the request to the cluster's store timed out",
        )),
    }
}
