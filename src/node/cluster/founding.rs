//! Founds a cluster in an empty store.
//!
//! A member can't tell a new store from a wrong or emptied one, where it would grant the locks and
//! tokens of the real cluster again. So it creates the map only after a *charter* (`map/log.rs`),
//! which an operator appends once. The charter has the name alone: the first member still chooses
//! the options and the shards.

use std::time::Duration;

use super::map::log::{Charter, MapLog};
use super::pending::PendingReply;
use super::{ClusterError, Store};

/// How long the store may be unavailable after the first call has failed.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The body of the thread.
pub(super) fn run(store: &dyn Store, charter: Charter, reply: &PendingReply<()>) {
    reply.poll_store(TIMEOUT, || advance(store, charter));
}

/// Returns whether the log has this charter. An append whose answer was lost shows in the next
/// read.
fn advance(store: &dyn Store, charter: Charter) -> Result<bool, ClusterError> {
    let mut log = MapLog::default();
    log.follow(&store.read(0)?)?;
    log.check_no_barrier()?;
    if log.charter == Some(charter) {
        return Ok(true);
    }
    if log.charter.is_some() || log.is_created() {
        return Err(ClusterError::AlreadyFounded);
    }
    charter.append(store, log.last)?;
    Ok(true)
}
