//! Prometheus metrics, and the probes. The port has no password and no TLS, so it shows counts
//! only: no name, value or option.

use std::fmt::Write;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::connection::Shutdown;
use crate::server::node::ServerNode;
use crate::server::refusals::RefusingLimit;
use crate::server::stats::{BackgroundTask, Histogram};

/// No request for the metrics is longer.
const MAX_REQUEST: usize = 8 * 1024;
const TIMEOUT: Duration = Duration::from_secs(5);
/// Concurrent connections. More wait in the backlog, so they can't use up the descriptors that
/// locks need.
const MAX_CONNECTIONS: usize = 16;

/// Serves the metrics until the shutdown.
pub(crate) async fn serve_metrics(
    listener: TcpListener,
    node: Arc<ServerNode>,
    mut shutdown: Shutdown,
) {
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
            Err(error) => {
                node.stats.fail(
                    BackgroundTask::Accept,
                    format_args!("accept failed for the metrics: {error}"),
                );
                tokio::time::sleep(TIMEOUT / 50).await;
            }
        }
    }
}

async fn respond(mut stream: TcpStream, node: &ServerNode) -> io::Result<()> {
    let mut request = vec![];
    while memchr::memmem::find(&request, b"\r\n\r\n").is_none() && request.len() < MAX_REQUEST {
        if stream.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }
    let target = request.strip_prefix(b"GET /").unwrap_or_default();
    let path = target
        .split(|byte| b" ?".contains(byte))
        .next()
        .unwrap_or_default();
    let (status, body) = match path.strip_suffix(b"/").unwrap_or(path) {
        b"metrics" => ("200 OK", text(node)),
        // This takes the mutex of the commands, on the threads that run them.
        b"livez" => ("200 OK", (node.shards.access(), "ok\n".to_owned()).1),
        b"readyz" => match node.outage(&node.summary(&node.shards.access())) {
            // Only the code: the rest may name other nodes.
            Some(outage) => (
                "503 Service Unavailable",
                format!("{}\n", outage.split(' ').next().unwrap_or_default()),
            ),
            None => ("200 OK", "ok\n".to_owned()),
        },
        _ => (
            "404 Not Found",
            "there are /metrics, /livez and /readyz\n".to_owned(),
        ),
    };
    let reply = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; version=0.0.4\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(reply.as_bytes()).await?;
    stream.shutdown().await
}

#[rustfmt::skip]
fn text(node: &ServerNode) -> String {
    let stats = &node.stats;
    let summary = node.summary(&node.shards.access());
    let gauges = [
        ("tenure_ready", "1 if /readyz succeeds.", node.outage(&summary).is_none().into()),
        ("tenure_clients", "Clients that are connected.", stats.clients.get()),
        ("tenure_waiting", "Clients that wait for a lock.", stats.waiting.get()),
        ("tenure_locks", "Locks that are held.", summary.held as u64),
        ("tenure_shards", "Shards that this node serves; 1 for a single server or a leader.", summary.shards as u64),
        ("tenure_memory_bytes", "The estimated memory of the locks.", summary.memory),
        ("tenure_memory_limit_bytes", "The memory beyond which new locks are refused.", node.config.max_memory as u64),
        ("tenure_client_memory_bytes", "The memory of the requests, transactions, replies and messages of all clients.", stats.client_memory.get()),
        ("tenure_client_memory_limit_bytes", "The memory beyond which the client that takes most is disconnected.", node.budget.limit as u64),
        ("tenure_disk_low", "1 while the disk is nearly full; on a leader, also if the disks of a majority are.", summary.is_low_on_disk.into()),
        ("tenure_quiet", "1 while no lock is granted, after a repair.", summary.is_recovering.into()),
    ];
    let counters = [
        ("tenure_stopped_scripts_total", "Scripts that were stopped, and had no effect.", stats.stopped_scripts.get()),
        ("tenure_commands_total", "Commands that were received.", stats.commands.get()),
        ("tenure_granted_total", "Locks that were granted.", stats.granted.get()),
        ("tenure_expired_total", "Locks that have expired.", stats.expired.get()),
        ("tenure_compactions_total", "Rewrites of the log that this node has completed.", stats.compactions.get()),
    ];
    let histograms = [
        ("tenure_request_seconds", "From the execution of a command until its reply may be sent.", &stats.request_time),
        ("tenure_commit_seconds", "The time that a batch takes to commit.", &stats.commit_time),
        ("tenure_fsync_seconds", "The time that a write to the data directory takes, with its sync.", &stats.sync_time),
    ];
    let mut text = String::new();
    let expiry = Some(stats.certificate_expiry.get()).filter(|expiry| *expiry > 0);
    let certificate = expiry.map(|expiry| ("tenure_certificate_expiry_timestamp_seconds", "When the certificate for clients expires.", expiry));
    let gauges = gauges.into_iter().chain(certificate).chain(node.router.group().into_iter().flat_map(|group| group.gauges()));
    for ((name, help, value), kind) in gauges.map(|gauge| (gauge, "gauge")).chain(counters.map(|counter| (counter, "counter"))) {
        describe(&mut text, name, kind, help);
        let _ = writeln!(text, "{name} {value}");
    }
    describe(&mut text, "tenure_build_info", "gauge", "Always 1. The label has the version.");
    let _ = writeln!(text, "tenure_build_info{{version=\"{}\"}} 1", env!("CARGO_PKG_VERSION"));
    describe(&mut text, "tenure_failures_total", "counter", "Failures in the background. The log has their causes.");
    for (task, label) in BackgroundTask::ALL {
        let _ = writeln!(text, "tenure_failures_total{{task=\"{label}\"}} {}", stats.failures(task).get());
    }
    describe(&mut text, "tenure_refusals_total", "counter", "Requests and connections that a limit has refused. The log has the errors.");
    for (limit, label) in RefusingLimit::ALL {
        let _ = writeln!(text, "tenure_refusals_total{{limit=\"{label}\"}} {}", stats.refusals.count(limit));
    }
    for (name, help, histogram) in histograms {
        describe(&mut text, name, "histogram", help);
        write_buckets(&mut text, name, histogram);
    }
    text
}

fn describe(text: &mut String, name: &str, kind: &str, help: &str) {
    let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

fn write_buckets(text: &mut String, name: &str, histogram: &Histogram) {
    for (bound, count) in histogram.cumulative() {
        let _ = match bound {
            Some(bound) => writeln!(
                text,
                "{name}_bucket{{le=\"{}\"}} {count}",
                bound.as_secs_f64()
            ),
            None => writeln!(
                text,
                "{name}_bucket{{le=\"+Inf\"}} {count}\n{name}_count {count}"
            ),
        };
    }
    let _ = writeln!(text, "{name}_sum {}", histogram.sum().as_secs_f64());
}
