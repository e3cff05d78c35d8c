//! The probes `/livez` and `/readyz`, and `/metrics` for Prometheus.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use metrics_exporter_prometheus::PrometheusBuilder;
use tenure::node::cluster::{Cluster, Status};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tracing::info;

use crate::work::TTL;

/// The member, or `None` while it joins or leaves.
type Member = watch::Receiver<Option<Cluster>>;
type Probe = Result<&'static str, (StatusCode, String)>;

/// Installs the recorder of metrics, and answers requests in the background.
pub(crate) async fn start(address: SocketAddr, member: Member) -> Result<()> {
    let metrics = PrometheusBuilder::new().install_recorder()?;
    let upkeep = metrics.clone();
    tokio::spawn(async move {
        // Without this, the histograms grow while Prometheus is away.
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            upkeep.run_upkeep();
        }
    });

    let router = Router::new()
        .route("/livez", get(live))
        .route("/readyz", get(ready))
        .route("/metrics", get(async move || metrics.render()))
        .with_state(member);
    let listener = TcpListener::bind(address).await;
    let listener = listener.with_context(|| format!("can't listen at {address}"))?;
    info!(address = %listener.local_addr()?, "serving HTTP");
    tokio::spawn(axum::serve(listener, router).into_future());
    Ok(())
}

/// Fails only if the member has stopped for good. A restart does not bring a store back.
async fn live(State(member): State<Member>) -> Probe {
    match member.borrow().as_ref().map(Cluster::status) {
        Some(Status::Stopped(reason)) => Err(unavailable(&reason)),
        _ => Ok("live\n"),
    }
}

/// Fails while the member can't renew a lease in time.
async fn ready(State(member): State<Member>) -> Probe {
    match member.borrow().as_ref() {
        Some(member) => match member.check_within(TTL / 3) {
            Ok(()) => Ok("ready\n"),
            Err(reason) => Err(unavailable(&reason)),
        },
        None => Err(unavailable(&"the member is joining or leaving")),
    }
}

fn unavailable(reason: &dyn std::fmt::Display) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"))
}
