//! Prometheus metrics. The port has no password and no TLS, so it shows counts only: no name, value or option.

use std::fmt::Write;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::connection::Shutdown;
use crate::server::node::Node;

/// No request for the metrics is longer.
const MAX_REQUEST: usize = 8 * 1024;
const TIMEOUT: Duration = Duration::from_secs(5);
/// Concurrent connections. More wait in the backlog, so they can't use up the descriptors that locks need.
const MAX_CONNECTIONS: usize = 16;

/// Serves the metrics until the shutdown.
pub(crate) async fn serve_metrics(listener: TcpListener, node: Arc<Node>, mut shutdown: Shutdown) {
    if let Ok(address) = listener.local_addr() {
        tracing::info!("metrics are at http://{address}/metrics");
    }
    let mut requests = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept(), if requests.len() < MAX_CONNECTIONS => accepted,
            Some(_) = requests.join_next() => continue,
            _ = shutdown.changed() => return requests.shutdown().await,
        };
        match accepted {
            Ok((stream, _)) => {
                let node = Arc::clone(&node);
                // An error means that the peer has disconnected.
                requests.spawn(async move { _ = timeout(TIMEOUT, respond(stream, &node)).await });
            }
            // No file descriptors, most likely.
            Err(_) => tokio::time::sleep(TIMEOUT / 50).await,
        }
    }
}

async fn respond(mut stream: TcpStream, node: &Node) -> io::Result<()> {
    let mut request = vec![];
    while !request.ends_with(b"\r\n\r\n") && request.len() < MAX_REQUEST {
        if stream.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }
    let after_path = request.strip_prefix(b"GET /metrics");
    let (status, body) = if matches!(after_path, Some([b' ' | b'?', ..] | [b'/', b' ', ..])) {
        ("200 OK", text(node))
    } else {
        ("404 Not Found", "the metrics are at /metrics\n".to_owned())
    };
    let reply = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(reply.as_bytes()).await?;
    stream.shutdown().await
}

fn text(node: &Node) -> String {
    let (expired, held) = node.expired_and_held();
    let mut text = String::new();
    for (name, kind, help, value) in [
        (
            "tenure_clients",
            "gauge",
            "Clients that are connected.",
            node.stats.clients.get(),
        ),
        (
            "tenure_waiting",
            "gauge",
            "Clients that wait for a lock.",
            node.stats.waiting.get(),
        ),
        (
            "tenure_commands_total",
            "counter",
            "Commands that were answered.",
            node.stats.commands.get(),
        ),
        (
            "tenure_granted_total",
            "counter",
            "Locks that were granted.",
            node.stats.granted.get(),
        ),
        (
            "tenure_expired_total",
            "counter",
            "Locks that have expired.",
            expired,
        ),
        ("tenure_locks", "gauge", "Locks that are held.", held as u64),
        (
            "tenure_quiet",
            "gauge",
            "1 while no lock is granted, after a crash.",
            u64::from(node.is_recovering()),
        ),
    ] {
        let _ = write!(
            text,
            "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n"
        );
    }
    text
}
