//! Three etcd nodes with their default options, and without TLS.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use etcd_client::Client;
use tempfile::TempDir;
use tenure_test_support::servers::free_port;
use tenure_test_support::timeout::eventually;
use tokio::runtime::Runtime;
use tokio::time::timeout;

pub(crate) struct EtcdNodes {
    pub(crate) endpoints: [String; 3],
    pub(crate) processes: [Child; 3],
    _directory: TempDir,
}

impl EtcdNodes {
    pub(crate) fn start() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let urls = || [(); 3].map(|()| format!("http://127.0.0.1:{}", free_port()));
        let (endpoints, peers) = (urls(), urls());
        let all = [0, 1, 2].map(|node| format!("{node}={}", peers[node]));
        let start = |node: usize| {
            Command::new("etcd")
                .current_dir(&directory)
                .args(["--name", &node.to_string()])
                .args(["--listen-client-urls", &endpoints[node]])
                .args(["--advertise-client-urls", &endpoints[node]])
                .args(["--listen-peer-urls", &peers[node]])
                .args(["--initial-advertise-peer-urls", &peers[node]])
                .args(["--initial-cluster", &all.join(",")])
                .stderr(Stdio::null())
                .spawn()
                .expect("etcd is installed")
        };
        Self {
            processes: [0, 1, 2].map(start),
            endpoints,
            _directory: directory,
        }
    }

    /// Waits for a leader, and returns its number.
    pub(crate) fn leader(&self, runtime: &Runtime) -> usize {
        let mut leader = None;
        eventually("a leader", || {
            let mut answers = self
                .endpoints
                .iter()
                .map(|own| runtime.block_on(leads(own)));
            leader = answers.position(|leads| leads == Some(true));
            leader.is_some()
        });
        leader.expect("a leader")
    }
}

async fn leads(endpoint: &str) -> Option<bool> {
    let mut client = Client::connect([endpoint], None).await.ok()?;
    let status = timeout(Duration::from_millis(250), client.status())
        .await
        .ok()?
        .ok()?;
    Some(status.header()?.member_id() == status.leader())
}

impl Drop for EtcdNodes {
    fn drop(&mut self) {
        for node in &mut self.processes {
            _ = node.kill();
            _ = node.wait();
        }
    }
}
