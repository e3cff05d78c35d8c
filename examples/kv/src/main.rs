//! A replicated key-value store whose locks outlive their leader. `README.md` says where to begin.

mod client;
mod locks;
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
Usage: tenure-kv                       kill a leader in the middle of a transaction
       tenure-kv kills N [--broken]    kill N nodes under load, and check all that was acknowledged
Option: --election-timeout MS          raise it on a slow machine";

#[tokio::main]
async fn main() -> Result<()> {
    let mut arguments: Vec<&str> = vec![];
    let all: Vec<String> = std::env::args().skip(1).collect();
    let (mut is_broken, mut election_timeout) = (false, 200);
    let mut rest = all.iter().map(String::as_str);
    while let Some(argument) = rest.next() {
        match argument {
            "--broken" => is_broken = true,
            "--election-timeout" => {
                election_timeout = rest.next().context(USAGE)?.parse().context(USAGE)?;
            }
            _ => arguments.push(argument),
        }
    }
    ensure!(election_timeout >= 20, USAGE);
    let cluster = || proof::Cluster::start(election_timeout);
    match arguments[..] {
        [] => proof::demo(cluster()?).await,
        ["kills", count] => {
            let count = count.parse().context(USAGE)?;
            proof::kills(cluster()?, count, is_broken).await
        }
        // The commands above start it.
        ["node", id, directory, ref addresses @ ..] => {
            let options = raft::Options {
                id: id.parse()?,
                addresses: &addresses
                    .iter()
                    .map(|address| address.parse())
                    .collect::<Result<Vec<_>, _>>()?,
                directory: directory.as_ref(),
                election_timeout,
            };
            server::serve(options).await
        }
        _ => bail!(USAGE),
    }
}
