//! Keeps a node of a cluster from coming back before Redisson has noticed that it left.
//!
//! Redisson compares each list of the slots with the one before. If a node has lost all its slots
//! and got others in between, Redisson shuts its client for that node down, and goes on using it.
//! Its commands for those slots then fail for good, its renewals too. A quick restart has that
//! effect, so the old process ends late. Other nodes serve its shards meanwhile.

use std::time::Duration;

use super::node::ServerNode;

/// By default, Redisson asks for the slots every 5 seconds.
const EXIT_DELAY: Duration = Duration::from_secs(6);

/// For how long a node that has just handed its shards over stays, with its port closed.
pub(super) fn exit_delay_of(node: &ServerNode) -> Option<Duration> {
    if !node.router.is_cluster() {
        return None;
    }
    let members = node.router.topology()?.members;
    let has_successor = members.iter().any(|member| !member.is_myself);
    // Redisson connects to each node that has slots.
    (has_successor && !node.clients.all().is_empty()).then_some(EXIT_DELAY)
}
