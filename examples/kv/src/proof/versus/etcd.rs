//! Three members of etcd with its default options, and locks as its users take them.

use std::net::{Ipv4Addr, TcpListener};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use etcd_client::{Client, Compare, CompareOp, KvClient, PutOptions, Txn, TxnOp};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use super::KEYS;
use crate::measure::{self, Sample, keys};
use crate::network::CALL_TIMEOUT;
use crate::proof::cluster::{AREAS, NODES, Process};
use crate::protocol::{PATIENCE, TTL};

pub(super) struct Etcd {
    endpoints: Vec<String>,
    _members: Vec<Process>,
    _directory: TempDir,
}

fn free_urls(count: usize) -> Result<Vec<String>> {
    let bind = |_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
    let ports: Vec<_> = (0..count).map(bind).collect::<Result<_, _>>()?;
    let url = |port: &TcpListener| Ok(format!("http://{}", port.local_addr()?));
    ports.iter().map(url).collect()
}

impl Etcd {
    pub(super) async fn start() -> Result<Self> {
        let directory = TempDir::with_prefix("tenure-kv-etcd-")?;
        let mut endpoints = free_urls(2 * NODES)?;
        let peers = endpoints.split_off(NODES);
        let named = |member| format!("{member}={}", peers[member]);
        let all: Vec<_> = (0..NODES).map(named).collect();
        let start = |member: usize| {
            Command::new("etcd")
                .current_dir(&directory)
                .args(["--name", &member.to_string()])
                .args(["--listen-client-urls", &endpoints[member]])
                .args(["--advertise-client-urls", &endpoints[member]])
                .args(["--listen-peer-urls", &peers[member]])
                .args(["--initial-advertise-peer-urls", &peers[member]])
                .args(["--initial-cluster", &all.join(",")])
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .map(Process)
                .context("can't start `etcd`: on Debian, install etcd-server")
        };
        let etcd = Self {
            _members: (0..NODES).map(start).collect::<Result<_>>()?,
            _directory: directory,
            endpoints,
        };
        println!("etcd {}", etcd.leader().await?.status().await?.version());
        Ok(etcd)
    }

    /// A connection to the leader, which saves each request a hop.
    async fn leader(&self) -> Result<Client> {
        let start = Instant::now();
        while start.elapsed() < PATIENCE {
            for endpoint in &self.endpoints {
                if let Ok(mut client) = Client::connect([endpoint], None).await
                    && let Ok(Ok(status)) = timeout(CALL_TIMEOUT, client.status()).await
                    && let Some(header) = status.header()
                    && header.member_id() == status.leader()
                {
                    return Ok(client);
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
        bail!("etcd has no leader")
    }

    /// All keys of a round share one lease. Its grant and its end are not timed.
    pub(super) async fn round(&self, tasks: usize, releases: bool) -> Result<Sample> {
        let mut client = self.leader().await?;
        let seconds = TTL.as_secs().try_into()?;
        let lease = client.lease_grant(seconds, None).await?.id();
        let store = client.kv_client();
        let operation = move || transact(store.clone(), lease, releases);
        let sample = measure::round(tasks, operation).await?;
        client.lease_revoke(lease).await?;
        // A read waits until its member has applied that, so the work stays out of the next round.
        for endpoint in &self.endpoints {
            Client::connect([endpoint], None)
                .await?
                .get("a", None)
                .await?;
        }
        Ok(sample)
    }
}

/// One transaction creates the keys if none exists. Another deletes them if they are unchanged.
async fn transact(mut store: KvClient, lease: i64, releases: bool) -> Result<()> {
    let keys = keys(&AREAS, KEYS);
    let put = |key: &str| TxnOp::put(key, "1", Some(PutOptions::new().with_lease(lease)));
    let locked = store.txn(if_created_at(0, &keys, put)).await?;
    ensure!(locked.succeeded(), "a key of etcd is held");
    if releases {
        let revision = locked.header().context("no header")?.revision();
        let release = if_created_at(revision, &keys, |key| TxnOp::delete(key, None));
        ensure!(store.txn(release).await?.succeeded(), "etcd has lost a key");
    }
    Ok(())
}

/// A key that does not exist has the revision 0.
fn if_created_at(revision: i64, keys: &[String], then: impl Fn(&str) -> TxnOp) -> Txn {
    let keys = keys.iter().map(String::as_str);
    let compare = |key| Compare::create_revision(key, CompareOp::Equal, revision);
    Txn::new()
        .when(keys.clone().map(compare).collect::<Vec<_>>())
        .and_then(keys.map(then).collect::<Vec<_>>())
}
