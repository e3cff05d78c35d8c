//! `tenure locks`: lists the locks of a server, a group or a cluster.

mod entry;
mod output;

use std::ffi::OsString;
use std::io::{self, Write};
use std::time::Instant;

use tenure::runtime::PrivateRuntime;

use self::entry::Entry;
use super::client::{
    self, CONNECT_PERIOD, Client, FAILOVER_PERIOD, Failure, Node, RETRY_PAUSE, TIMEOUT,
};
use super::print;

/// The number of hash slots of a cluster.
const SLOTS: usize = 16_384;
/// The number of names to ask for at once.
const PAGE: &[u8] = b"1000";

/// List the locks of a lock server, with their holders, tokens, time left and waiters
///
/// The exit code is 1 if a server or a shard can't be read after 10 s of retries, or after 1 s if
/// no server replies.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// List only the names that match, such as 'report:*'. It may have *, ? and [a-z]
    pattern: Option<OsString>,

    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    connection: client::Options,
}

pub(super) fn run(args: &Args) -> io::Result<()> {
    let mut client = Client::new(&args.connection)?;
    let pattern = args
        .pattern
        .as_ref()
        .map(|pattern| pattern.as_encoded_bytes());
    let mut entries =
        PrivateRuntime::without_threads()?.block_on(list_with_retries(&mut client, pattern))?;
    entries.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    // A scan may return a name twice.
    entries.dedup_by(|a, b| a.name == b.name);

    print::to_stdout(|out| {
        if args.json {
            output::json(&entries, out)
        } else {
            output::table(&entries, out)
        }
    })
}

/// Starts again after a failure, since a cursor is of no use on another node.
async fn list_with_retries(client: &mut Client, pattern: Option<&[u8]>) -> io::Result<Vec<Entry>> {
    let checked = client.check_servers().await;
    checked.map_err(|failure| io::Error::other(failure.text))?;
    let start = Instant::now();
    let mut first_failure = None;
    let mut has_noted_failure = false;
    loop {
        let failure = match list(client, pattern).await {
            Ok(entries) => return Ok(entries),
            Err(failure) => failure,
        };
        let failing = first_failure.get_or_insert_with(Instant::now).elapsed();
        let is_over = if client.has_connected() {
            failing > FAILOVER_PERIOD
        } else {
            failing > CONNECT_PERIOD && client.has_tried_all()
        };
        if is_over || !failure.is_transient {
            return Err(io::Error::other(failure.text));
        }
        if !has_noted_failure && start.elapsed() > CONNECT_PERIOD * 2 {
            has_noted_failure = true;
            let _ = writeln!(io::stderr(), "tenure: {}; retrying", failure.text);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn list(client: &mut Client, pattern: Option<&[u8]>) -> Result<Vec<Entry>, Failure> {
    let mut entries = vec![];
    let nodes = client.nodes().await?;
    // A single server, or a group, whose nodes forward to their leader.
    if nodes.is_empty() || nodes.iter().any(|node| node.is_follower) {
        scan(client, pattern, &mut entries).await?;
        return Ok(entries);
    }
    // A list that lacks a shard would say that its locks are free.
    let before = ranges(&nodes);
    let served = before
        .iter()
        .map(|((first, last), _)| (*first..=*last).count());
    if served.sum::<usize>() < SLOTS {
        return Err(Failure::transient("a shard of the cluster has no node"));
    }
    for node in nodes.iter().filter(|node| !node.slots.is_empty()) {
        // The only node may announce an address that this client can't reach.
        if nodes.len() > 1 {
            client.switch_to(node.endpoint.clone());
        }
        scan(client, pattern, &mut entries).await?;
    }
    if ranges(&client.nodes().await?) != before {
        return Err(Failure::transient("the shards of the cluster are moving"));
    }
    Ok(entries)
}

/// The served ranges of slots in order, each with the address of its node.
fn ranges(nodes: &[Node]) -> Vec<((usize, usize), String)> {
    let mut ranges = vec![];
    for node in nodes {
        ranges.extend(
            node.slots
                .iter()
                .map(|range| (*range, node.endpoint.to_string())),
        );
    }
    ranges.sort_unstable();
    ranges
}

/// Adds the locks of the current node.
async fn scan(
    client: &mut Client,
    pattern: Option<&[u8]>,
    entries: &mut Vec<Entry>,
) -> Result<(), Failure> {
    let mut cursor = b"0".to_vec();
    loop {
        let mut request: Vec<&[u8]> = vec![b"TENURE.LOCKS", &cursor, b"COUNT", PAGE];
        if let Some(pattern) = pattern {
            request.extend([b"MATCH", pattern]);
        }
        // One entry may be a large collection.
        let reply = client.call(&request, TIMEOUT * 2).await?;
        cursor = entry::parse_page(reply, entries).ok_or_else(Failure::unexpected)?;
        if cursor == b"0" {
            return Ok(());
        }
    }
}
