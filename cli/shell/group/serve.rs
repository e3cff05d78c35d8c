//! `tenure group serve`: runs one member, with signals, a log and probes.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use tenure::runtime::PrivateRuntime;
use tenure::server::syntax::Address;

use super::member::{self, explain};
use super::probes::{self, Joined};
use crate::duration;
use crate::serve::{Log, raise_descriptor_limit, signals, start_log};

/// As that of `tenure serve`.
const METRICS_PORT: u16 = 9379;

/// Run a member, until it gets SIGTERM or SIGINT
///
/// It waits for its group without a limit, and logs why. A leader hands over before it exits. If
/// its disk fails, it exits with 1.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub(super) struct Args {
    /// Listen at this IP:PORT, such as 0.0.0.0:7000, instead of --address
    #[arg(long, value_name = "ADDRESS")]
    bind: Option<SocketAddr>,

    /// The time without a heartbeat after which the others replace a leader. Default: 900ms
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    election_timeout: Option<Duration>,

    /// Serve /metrics, /readyz and /livez at this address, without a password and without TLS
    #[arg(long, value_name = "ADDRESS", value_parser = parse_metrics)]
    metrics: Option<SocketAddr>,

    /// The form of the log, which goes to standard error
    #[arg(long, value_name = "FORM", default_value = "text")]
    log: Log,

    #[command(flatten)]
    member: member::Options,
}

fn parse_metrics(text: &str) -> Result<SocketAddr, String> {
    text.parse::<Address>()?.resolve(METRICS_PORT)
}

pub(super) fn run(args: &Args) -> io::Result<()> {
    start_log(args.log);
    raise_descriptor_limit();
    // The member has threads of its own.
    PrivateRuntime::without_threads()?.block_on(serve(args))
}

async fn serve(args: &Args) -> io::Result<()> {
    let mut shutdown = pin!(signals::listen()?);
    let mut network = args.member.network()?;
    if let Some(address) = args.bind {
        network = network.bind(address);
    }
    let mut group = args.member.builder()?.join_timeout(Duration::MAX);
    if let Some(timeout) = args.election_timeout {
        group = group.election_timeout(timeout);
    }
    let joined = Joined::default();
    if let Some(address) = args.metrics {
        probes::start(address, &joined).await?;
    }

    tracing::info!("joining the group, which needs a majority of its members");
    let member = tokio::select! {
        member = group.join(&network) => member.map_err(explain)?,
        // It has no calls and no lead to hand over, and its log needs no closing.
        () = &mut shutdown => {
            tracing::info!("shutting down");
            return Ok(());
        }
    };
    let member = joined.get_or_init(|| member);
    tracing::info!("ready at {}", member.address());
    tokio::select! {
        stopped = member.stopped() => stopped.map_err(explain),
        () = shutdown => {
            tracing::info!("shutting down");
            member.shutdown().await.map_err(explain)
        }
    }
}
