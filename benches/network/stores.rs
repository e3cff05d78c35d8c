//! The servers of the stores. Both sync each write to the disk.

use std::net::SocketAddr;

use tenure_test_support::proxy::Proxy;
use tenure_test_support::servers::{Etcd, Postgres};

pub(crate) const NAMES: [&str; 2] = ["etcd", "PostgreSQL"];

pub(crate) enum Server {
    Etcd(Etcd),
    Postgres(Postgres),
}

impl Server {
    pub(crate) fn start(name: &str) -> Self {
        if name == NAMES[0] {
            return Self::Etcd(Etcd::start());
        }
        let server = Postgres::start_with(&["-c", "fsync=on"]);
        let settings = server.psql(&["SHOW fsync", "SHOW synchronous_commit"]);
        assert_eq!(settings, "on\non");
        Self::Postgres(server)
    }

    /// A URL for etcd, and settings for `PostgreSQL`.
    pub(crate) fn address(&self) -> String {
        match self {
            Self::Etcd(server) => server.endpoint(),
            Self::Postgres(server) => server.config(),
        }
    }

    pub(crate) fn socket(&self) -> SocketAddr {
        let address = match self {
            Self::Etcd(server) => server.endpoint().replace("http://", ""),
            Self::Postgres(server) => format!("127.0.0.1:{}", server.port()),
        };
        address.parse().expect("an address")
    }

    /// Its [`address`](Self::address) by way of that proxy.
    pub(crate) fn address_through(&self, proxy: &Proxy) -> String {
        let (_, port) = proxy.address.rsplit_once(':').expect("a port");
        (self.address()).replace(&self.socket().port().to_string(), port)
    }

    /// The writes so far, as the server counts them: revisions, or transactions that have an id.
    pub(crate) async fn writes(&self) -> i64 {
        match self {
            Self::Etcd(server) => {
                let client = etcd_client::Client::connect([server.endpoint()], None).await;
                let answer = client.expect("etcd").get("none", None).await;
                answer.expect("etcd").header().expect("a header").revision()
            }
            Self::Postgres(server) => {
                let next = server.psql(&["SELECT pg_snapshot_xmax(pg_current_snapshot())"]);
                next.parse().expect("a number")
            }
        }
    }
}
