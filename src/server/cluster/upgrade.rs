//! Takes over the records of format 1. Its nodes share none of the protocol, so all must have
//! stopped.
//!
//! | name below `CLUSTER/` | in format 1 |
//! |---|---|
//! | `nodes/ADDRESS/` | a heartbeat |
//! | `shard-N` | a reservation, which has the shard's tokens |
//! | `opened/SHARD/OPENING` | each opening of a shard |
//! | `moved/SHARD/OPENING/PART` | the locks that it has left at a graceful shutdown |

use std::io;
use std::time::Duration;

use tokio::task::spawn_blocking;

use super::journal::JournalError;
use super::member::ServerMember;
use super::options::ClusterConfig;
use crate::node::cluster::{Registry, StoreError};
use crate::server::legacy::format::{LegacyLock, decode};
use crate::server::legacy::restore;
use crate::server::table::ServerTable;

/// False if a node of format 1 is running. If one has crashed, this takes half of the option
/// `term`.
///
/// Such a node would go on granting from the records that this one takes over.
pub(super) async fn check_stopped(
    registry: &Registry,
    config: &ClusterConfig,
) -> Result<bool, StoreError> {
    let prefix = format!("{}/nodes/", config.name);
    let heartbeats = registry.list(&prefix).await?;
    if heartbeats.is_empty() {
        return Ok(true);
    }
    tokio::time::sleep(config.term / 2).await;
    Ok(registry.list(&prefix).await? == heartbeats)
}

/// Puts the locks and tokens that format 1 has left of a shard into an empty table.
pub(super) async fn load(
    member: &ServerMember,
    shard: usize,
    table: &mut ServerTable,
) -> Result<(), JournalError> {
    let registry = &member.registry;
    let cluster = &member.config.name;
    let term = member.config.term;
    let opened = format!("{cluster}/opened/{shard}/");
    if registry.list(&opened).await?.is_empty() {
        return Ok(());
    }
    let store = member.config.store.clone();
    let name = format!("{cluster}/shard-{shard}");
    // The reservation of format 1 gives its authority only after that of the last holder has ended.
    // The block that comes with it lies above all tokens of that format.
    let first_token = spawn_blocking(move || {
        let manager = store.reserve(&name, term)?;
        let block = manager
            .wait_for_authority(term + Duration::from_secs(2))
            .then(|| manager.standing()?.block)
            .flatten();
        manager.resign();
        block.map(|block| block.first().get()).ok_or_else(|| {
            io::Error::other(format!(
                "a node of an earlier version still serves {name}: stop it"
            ))
        })
    });
    table.header.last_token = first_token.await.map_err(io::Error::from)??;
    let last = registry
        .list(&opened)
        .await?
        .pop_last()
        .map_or_default(|(name, _)| name);
    for part in 0.. {
        let name = format!(
            "{cluster}/moved/{shard}/{}/{part:06}",
            last.trim_start_matches(&opened)
        );
        let Some(bytes) = registry.get(&name).await? else {
            break;
        };
        let locks = decode::<Vec<LegacyLock>>(&bytes).ok_or_else(|| {
            io::Error::other(format!(
                "{name} in the store is damaged, and clients may hold its locks. Stop the clients that hold locks without a \
                 TTL, wait for the longest TTL, and only then remove it"
            ))
        })?;
        restore(table, &locks);
    }
    Ok(())
}
