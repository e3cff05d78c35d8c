//! A replicated key-value store whose locks outlive their leader. `README.md` says where to begin.

mod client;
mod load;
mod locks;
mod measure;
mod network;
mod proof;
mod protocol;
mod raft;
mod rows;
mod server;
mod store;
mod transaction;

use anyhow::{Context, Result, bail, ensure};

const USAGE: &str = "\
Usage: tenure-kv                         kill a leader in the middle of a transaction
       tenure-kv kills N [--broken]      kill N nodes under load, and check all that was acknowledged
       tenure-kv bench [ROUNDS]          compare the journal with one log entry for each lock
       tenure-kv versus-etcd [ROUNDS]    compare transactions with those of etcd; needs the feature `etcd`
Options: --election-timeout MS           raise it on a slow machine
         --sync-delay MS                 each sync of a log takes that much longer, as on a slow disk";

#[tokio::main]
async fn main() -> Result<()> {
    let mut arguments: Vec<String> = std::env::args().skip(1).collect();
    let is_broken = arguments
        .extract_if(.., |argument| argument == "--broken")
        .count()
        > 0;
    let mut option = |name: &str, default: u64| {
        let Some(at) = arguments.iter().position(|argument| argument == name) else {
            return Ok(default);
        };
        let value = arguments.drain(at..arguments.len().min(at + 2)).nth(1);
        value.and_then(|value| value.parse().ok()).context(USAGE)
    };
    let timing = raft::Timing {
        election_timeout: option("--election-timeout", 200)?,
        sync_delay: option("--sync-delay", 0)?,
    };
    ensure!(timing.election_timeout >= 20, USAGE);
    let cluster = |snapshot_interval| proof::Cluster::start(timing, snapshot_interval);
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => proof::demo(cluster(500)?).await,
        ["kills", count] => {
            proof::kills(cluster(500)?, count.parse().context(USAGE)?, is_broken).await
        }
        ["bench"] => proof::bench(cluster(100_000)?, 5).await,
        ["bench", rounds] => proof::bench(cluster(100_000)?, rounds.parse().context(USAGE)?).await,
        #[cfg(feature = "etcd")]
        ["versus-etcd", ref rounds @ ..] if rounds.len() <= 1 => {
            ensure!(timing.sync_delay == 0, "etcd has no --sync-delay");
            let rounds = rounds.first().unwrap_or(&"5").parse().context(USAGE)?;
            proof::versus_etcd(cluster(100_000)?, rounds).await
        }
        // The commands above start it.
        ["node", id, directory, snapshot_interval, ref addresses @ ..] => {
            let options = raft::Options {
                id: id.parse()?,
                addresses: &addresses
                    .iter()
                    .map(|address| address.parse())
                    .collect::<Result<Vec<_>, _>>()?,
                directory: directory.as_ref(),
                timing,
                snapshot_interval: snapshot_interval.parse()?,
            };
            server::serve(options).await
        }
        _ => bail!(USAGE),
    }
}
