//! Prometheus metrics. The port has no password and no TLS, so it shows counts only: no name, value or option.

use std::fmt::Write;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::commands::Server;

/// No request for the metrics is longer.
const REQUEST: usize = 8 * 1024;
const PATIENCE: Duration = Duration::from_secs(5);
/// Connections at the same time. More wait in the backlog, so they can't use up the descriptors that locks need.
const CONNECTIONS: usize = 16;

/// Answers every request with the metrics.
pub(super) async fn serve(listener: TcpListener, server: Arc<Server>) {
    if let Ok(address) = listener.local_addr() {
        tracing::info!("metrics are at http://{address}/metrics");
    }
    let permits = Arc::new(Semaphore::new(CONNECTIONS));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        match listener.accept().await {
            Ok((stream, _)) => {
                let server = Arc::clone(&server);
                tokio::spawn(async move {
                    // An error says that the other side has gone.
                    let _ = timeout(PATIENCE, answer(stream, &server)).await;
                    drop(permit);
                });
            }
            // No file descriptors, most likely.
            Err(_) => tokio::time::sleep(PATIENCE / 50).await,
        }
    }
}

async fn answer(mut stream: TcpStream, server: &Server) -> io::Result<()> {
    let mut request = vec![];
    while !request.ends_with(b"\r\n\r\n") && request.len() < REQUEST {
        if stream.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }
    let after_path = request.strip_prefix(b"GET /metrics");
    let (status, body) = if matches!(after_path, Some([b' ' | b'?', ..] | [b'/', b' ', ..])) {
        ("200 OK", text(server))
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

fn text(server: &Server) -> String {
    let (expired, held) = server.expired_and_held();
    let count = |count: &std::sync::atomic::AtomicU64| count.load(Ordering::Relaxed);
    let mut text = String::new();
    for (name, kind, help, value) in [
        (
            "tenure_clients",
            "gauge",
            "Clients that are connected.",
            count(&server.clients),
        ),
        (
            "tenure_waiting",
            "gauge",
            "Clients that wait for a lock.",
            count(&server.waiting),
        ),
        (
            "tenure_commands_total",
            "counter",
            "Commands that were answered.",
            count(&server.commands),
        ),
        (
            "tenure_granted_total",
            "counter",
            "Locks that were granted.",
            count(&server.granted),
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
            u64::from(server.store.is_quiet()),
        ),
    ] {
        let _ = write!(
            text,
            "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n"
        );
    }
    text
}
