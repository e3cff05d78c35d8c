//! A service whose replicas share their locks. Each replica is a member of a cluster on
//! `PostgreSQL`. One of them leads, and they run a scheduled job once among them.
//!
//! | file | job |
//! |---|---|
//! | this file | the settings, the start and the shutdown |
//! | `work.rs` | the leader's work and the scheduled job, with fenced writes |
//! | `http.rs` | the probes and the metrics |
//! | `database.rs` | the connections to `PostgreSQL` |
//!
//! `README.md` runs it on one machine, and `docs/operators/kubernetes.md` on Kubernetes.

mod database;
mod http;
mod work;

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU64;
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, Parser, Subcommand};
use tenure::node::cluster::Cluster;
use tenure::node::network::{Network, Security};
use tenure::node::{Node, Routing};
use tenure::resources::postgres;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tracing::info;

use crate::database::Database;

/// The name of the cluster.
const NAME: &str = "jobs";

/// A service with a leader and a scheduled job.
#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    database: Database,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Create the tables and found the cluster. Run it once, before the first replica.
    Found,
    /// Run a replica until SIGTERM.
    Serve(Settings),
}

#[derive(Args)]
struct Settings {
    /// The replica's name in metrics, logs and lists of locks.
    #[arg(long, env)]
    replica_name: String,
    /// The address of this replica alone, and not that of a load balancer.
    #[arg(long, env)]
    replica_ip: IpAddr,
    /// The port for other members and for clients.
    #[arg(long, env, default_value_t = 7000)]
    member_port: u16,
    /// The port for probes and metrics.
    #[arg(long, env, default_value_t = 8080)]
    http_port: u16,
    /// The file with the secret that members and clients share.
    #[arg(long, env)]
    secret_file: PathBuf,
    /// The time between two runs of the job.
    #[arg(long, env, default_value = "60")]
    job_seconds: NonZeroU64,
}

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().init();
    let Arguments { database, command } = Arguments::parse();
    match command {
        Command::Found => found(&database).await,
        Command::Serve(settings) => serve(&database, settings).await,
    }
}

async fn found(database: &Database) -> Result<()> {
    let client = database.connect().await?;
    client.batch_execute(postgres::CREATE_TABLE).await?;
    Ok(Cluster::found(database.store(NAME)?, NAME).await?)
}

async fn serve(database: &Database, settings: Settings) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;

    // This comes first: a node finds the recorder of metrics when it is built.
    let (serving, probed) = watch::channel(None);
    let http_address = SocketAddr::new(settings.replica_ip, settings.http_port);
    http::start(http_address, probed).await?;

    let secret = fs::read(&settings.secret_file).context("can't read SECRET_FILE")?;
    let network = Network::new(Security::secret(secret)?);
    let node = Node::builder(NAME, Routing::Hashed { slots: 1024 }).label(settings.replica_name);
    let address = SocketAddr::new(settings.replica_ip, settings.member_port);
    let builder = Cluster::builder(node, database.store(NAME)?, address.to_string());
    let member = tokio::select! {
        member = builder.listen(&network).join() => member?,
        _ = terminate.recv() => return Ok(()),
    };
    info!(address = member.address(), "serving locks");
    serving.send_replace(Some(member.clone()));

    // The signal drops the work wherever it is. That is safe, since each write is fenced.
    tokio::select! {
        () = work::lead(member.node(), database) => {}
        () = work::run_job(member.node(), database, settings.job_seconds) => {}
        _ = terminate.recv() => {}
    }

    // The dropped guards have resigned the lead and released the job's key. `leave` delivers that,
    // and hands this member's shards to the others.
    serving.send_replace(None);
    Ok(member.leave().await?)
}
