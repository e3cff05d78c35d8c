//! What a server does at the events of its Raft node, and two commands of its operator.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep};

use super::leading::lead;
use super::master::MasterStanding;
use super::node::ServerGroup;
use super::view::{review_master, review_service};
use crate::raft::log::LogCapacity;
use crate::raft::pipes::Pipe;
use crate::raft::wire::{decode, encode};
use crate::raft::{self, KnownLeader, RaftService};
use crate::server::keyspace::Keyspace;

impl RaftService for ServerGroup {
    /// A node alone may have lost the disk of a group that has grown since.
    fn may_found(&self) -> bool {
        self.peers.len() > 1
    }

    fn prepare(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(self.machine.rebuild())
    }

    fn elected(&self, term: u64) -> BoxFuture<'_, io::Result<bool>> {
        Box::pin(lead(self, term))
    }

    fn on_settled(&self) {
        self.machine.proposal.end();
    }

    /// `elected` ends with the keyspace's last batch.
    fn finish(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if self.shards.with(0, Keyspace::close).is_some() {
                sleep(self.timing.hand_over()).await;
            }
        })
    }

    fn deposed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            if let Some(keyspace) = self.shards.take(0) {
                self.machine.take_back(keyspace);
            }
        })
    }

    fn on_capacity(&self, capacity: LogCapacity) -> bool {
        self.shards.set_capacity(0, capacity);
        let is_quiet = self
            .shards
            .with(0, |keyspace| !keyspace.recovery_wait().is_zero());
        is_quiet == Some(true)
    }

    fn before_leader(&self, leader: Option<&KnownLeader>, elected: Instant) {
        review_master(self, leader, elected);
    }

    fn after_leader(&self) {
        review_service(self);
    }

    /// The master, unless that has to yield.
    fn prefers(&self, voter: u64) -> Option<bool> {
        let naming = self.masters.lock().naming?;
        Some((naming.node == voter) != naming.must_yield)
    }

    fn report(&self) -> Vec<u8> {
        let stats = &self.shards.stats;
        let can_serve = self.can_serve();
        let mut masters = self.masters.lock();
        encode(&MasterStanding {
            naming: masters.naming,
            can_serve,
            load: masters.own_load(stats.lock_users.get(), stats.lock_commands.get(), can_serve),
        })
    }

    fn on_report(&self, node: u64, report: &[u8]) {
        if let Ok(standing) = decode(report) {
            self.masters.lock().note(node, standing);
        }
    }

    /// A leader has named the master.
    fn on_message(&self, message: &[u8]) {
        self.masters.lock().merge(decode(message).ok());
    }

    /// Counts subscribers.
    fn answer(&self, query: &[u8]) -> Vec<u8> {
        let counts = decode(query)
            .ok()
            .and_then(|query| self.shards.channels.answer(&query).ok());
        encode(&counts.unwrap_or_default())
    }

    fn on_pipe(&self, pipe: Pipe, purpose: BytesMut) {
        let _ = self.opened.send((pipe, purpose));
    }

    fn on_disconnect(&self, silence: Duration) {
        self.shards.channels.expect_resubscriptions(silence);
    }

    fn on_closed_port(&self, node: u64) {
        self.masters.lock().forget(node);
    }
}

/// Hands over to the best successor. The master follows as soon as its clients pause.
pub(crate) async fn fail_over(group: Arc<ServerGroup>) -> Result<(), String> {
    let naming = group.masters.lock().naming;
    let serving = *group.serving.borrow();
    if let (Some(naming), Some(term)) = (naming, serving) {
        group.name_master(term, naming.node, true);
    }
    raft::transfer(&*group, None).await
}

/// Founds a group of one. The operator vouches that no other node has been in it.
pub(crate) async fn found_alone(group: Arc<ServerGroup>) -> Result<(), String> {
    let [address] = &group.peers[..] else {
        return Err(
            "only a node with its own address alone in --peers is founded by hand".to_owned(),
        );
    };
    raft::found_alone(&group, address).await
}
