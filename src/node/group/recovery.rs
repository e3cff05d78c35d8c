//! Makes a new log of a member's directory, after a majority was lost.
//!
//! The old log may lack any lock and any token. So the new one has no locks, and is written only
//! when the longest TTL has passed since all members were stopped. Its one entry skips the epochs
//! that the lost entries may have used.

use std::time::Duration;
use std::{io, iter};

use futures_util::future::join_all;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::admin::AdminClient;
use super::directory::{self, note_founded};
use super::entry::BatchHead;
use super::error::GroupError;
use super::machine::{LogReplay, replica_of};
use super::start::CheckedOptions;
use crate::node::Node;
use crate::node::network::NetworkError;
use crate::raft::log::{DataDirectory, EntryContent, LogDatabase};
use crate::raft::random;
use crate::types::Token;

/// A recovery skips this part of all epochs: 10,404 by default.
const SKIPPED_PART: u64 = 100;
/// The wait is longer by this part, for the difference of the clocks' rates.
const DRIFT_PART: u32 = 50;

pub(super) async fn run(
    node: Node,
    settings: CheckedOptions,
    longest_ttl: Duration,
    tokens_above: Option<u64>,
) -> Result<(), GroupError> {
    check_stopped(&settings).await?;
    let path = settings.directory.clone();
    let prepared = spawn_blocking(move || {
        let directory = directory::lock(&path)?;
        let skip = skip(&node, &directory, tokens_above)?;
        Ok::<_, GroupError>((directory, skip))
    });
    let (directory, skip) = prepared.await.map_err(io::Error::from)??;
    sleep(longest_ttl.saturating_add(longest_ttl / DRIFT_PART)).await;
    // A supervisor may have started them again.
    check_stopped(&settings).await?;
    let installed = spawn_blocking(move || {
        LogDatabase::install(&directory, iter::once(skip.write(&[]).into()))?;
        note_founded(&directory.path)
    });
    Ok(installed.await.map_err(io::Error::from)??)
}

async fn check_stopped(settings: &CheckedOptions) -> Result<(), GroupError> {
    let client = AdminClient::new(&settings.network, []);
    let answers = settings
        .peers
        .iter()
        .map(|peer| client.status_of(peer.clone()));
    for answer in join_all(answers).await {
        match answer {
            Ok((address, status)) if !status.members.is_empty() => {
                return Err(GroupError::StillRunning { address });
            }
            Ok(_) | Err(NetworkError::Unreachable { .. }) => {}
            // A peer with another secret may serve.
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Blocks.
fn skip(
    node: &Node,
    directory: &DataDirectory,
    tokens_above: Option<u64>,
) -> Result<BatchHead, GroupError> {
    let given = tokens_above.map(|token| node.handler().routes.epoch_of(Token(token)).0);
    let above = last_epoch(node, directory)?.max(given);
    let above = above.ok_or(GroupError::UnknownTokens)?;
    let epochs = node.max_epoch().div_ceil(SKIPPED_PART);
    if above.saturating_add(2 * epochs) > node.max_epoch() {
        let reason = "the tokens are too near their end for a recovery: check `tokens_above`";
        return Err(GroupError::BadOption { reason });
    }
    Ok(BatchHead::Skip {
        nonce: random(),
        above,
        epochs,
    })
}

/// The epoch at the end of the log, unless that is damaged or has none. Blocks.
fn last_epoch(node: &Node, directory: &DataDirectory) -> Result<Option<u64>, GroupError> {
    if !directory.has_log() {
        return Ok(None);
    }
    let replica = replica_of(node).map_err(GroupError::Log)?;
    let mut replay = None;
    let mut failure = None;
    let found = LogDatabase::open(directory, |state, stored| {
        let base = state.base.as_ref().map(|base| base.position);
        let replay = replay.get_or_insert_with(|| LogReplay::new(replica.clone(), base));
        let entry = match &stored.content {
            EntryContent::Batch(batch) => BatchHead::read(batch)?,
            EntryContent::Blank | EntryContent::Members(_) => None,
        };
        failure = failure
            .take()
            .or_else(|| replay.apply(stored.position, entry).err());
        Ok(())
    })?;
    let group = found.state.and_then(|state| state.group);
    match (group, failure) {
        (Some(group), _) if group.name != node.name() => {
            Err(GroupError::OtherGroup { name: group.name })
        }
        _ if found.database.is_none() => Ok(None),
        (_, Some(error)) => Err(GroupError::Log(error)),
        (_, None) => Ok(replica.epoch()),
    }
}
