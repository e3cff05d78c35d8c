//! `/metrics`, `/readyz` and `/livez`. The port has no password and no TLS, so it shows no key and
//! no error of a peer.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tenure::node::group::{Group, GroupError};
use tokio::net::TcpListener;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::shell::connection::failure;

/// More wait in the backlog, so they can't use up the descriptors that locks need.
const MAX_CONNECTIONS: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(5);
/// After a failed accept. The process has no descriptors left, most likely.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// The bounds of all histograms, in seconds.
const BUCKETS: [f64; 11] = [
    0.0001, 0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0,
];

/// The member, once it has joined.
pub(super) type Joined = Arc<OnceLock<Group>>;

struct Port {
    listener: TcpListener,
    metrics: PrometheusHandle,
    member: Joined,
}

/// Installs the recorder of metrics, and answers requests in the background. Call it before the
/// member's node is built.
pub(super) async fn start(address: SocketAddr, member: &Joined) -> io::Result<()> {
    let listener = TcpListener::bind(address).await;
    let listener = listener
        .map_err(|error| failure(format!("--metrics: can't listen at {address}: {error}")))?;
    tracing::info!("metrics are at http://{}/metrics", listener.local_addr()?);
    let exporter = PrometheusBuilder::new().set_buckets(&BUCKETS);
    let metrics = exporter.and_then(PrometheusBuilder::install_recorder);
    let port = Arc::new(Port {
        listener,
        metrics: metrics.map_err(failure)?,
        member: Arc::clone(member),
    });
    for _ in 0..MAX_CONNECTIONS {
        tokio::spawn(Arc::clone(&port).serve());
    }
    // Without this, the histograms grow while Prometheus is away.
    tokio::spawn(async move {
        loop {
            sleep(UPKEEP_INTERVAL).await;
            port.metrics.run_upkeep();
        }
    });
    Ok(())
}

impl Port {
    /// Serves one connection after another.
    async fn serve(self: Arc<Self>) {
        let mut http = http1::Builder::new();
        http.keep_alive(false).half_close(true);
        loop {
            let Ok((stream, _)) = self.listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let service =
                service_fn(|request: Request<_>| self.respond(request.uri().path().into()));
            // An error means that the peer has gone, or speaks no HTTP.
            _ = timeout(
                TIMEOUT,
                http.serve_connection(TokioIo::new(stream), service),
            )
            .await;
        }
    }

    async fn respond(&self, path: String) -> Result<Response<String>, Infallible> {
        let (status, body) = match path.trim_end_matches('/') {
            "/metrics" => (StatusCode::OK, self.metrics.render()),
            // The process exits when its member stops.
            "/livez" => (StatusCode::OK, "ok\n".to_owned()),
            "/readyz" => match self.obstacle().await {
                Some(word) => (StatusCode::SERVICE_UNAVAILABLE, format!("{word}\n")),
                None => (StatusCode::OK, "ok\n".to_owned()),
            },
            _ => (
                StatusCode::NOT_FOUND,
                "there are /metrics, /livez and /readyz\n".to_owned(),
            ),
        };
        let mut response = Response::new(body);
        *response.status_mut() = status;
        let text = HeaderValue::from_static("text/plain; version=0.0.4");
        response.headers_mut().insert(CONTENT_TYPE, text);
        Ok(response)
    }

    /// Why the member is not ready, in one word.
    async fn obstacle(&self) -> Option<&'static str> {
        let Some(member) = self.member.get().cloned() else {
            return Some("joining");
        };
        let checked = spawn_blocking(move || member.check()).await;
        Some(match checked.unwrap_or(Err(GroupError::Stopped)).err()? {
            GroupError::NoLeader { .. } => "no-leader",
            GroupError::CatchingUp => "catching-up",
            GroupError::Waiting { .. } => "waiting",
            GroupError::DiskFull => "disk-full",
            GroupError::Network(_) => "certificate",
            GroupError::Stopped => "stopping",
            _ => "failing",
        })
    }
}
