//! The steps from a store that has lost data to a cluster that serves again.
//!
//! 1. *Stopping*: append a barrier (`map/log.rs`). Running members stop at it, and others can't
//!    join.
//! 2. *Draining*: read until the store lists no session. A member whose session the store has lost
//!    has had no keep-alive since that loss, so every term is over a term after this read.
//! 3. *Waiting*, for that term and the longest TTL. No holder relies on a lock after that.
//! 4. *Founding*: append a snapshot without members, in which each shard is vacant at the new
//!    epoch. It removes the barriers. No stream is named, so the members remove them all.
//!
//! The locks in the backup are dropped: any of them may have been released and granted again since.
//!
//! Each step begins with a read. If the own barrier is missing then, members may have served
//! meanwhile. So the steps begin again, unless the log already has the new cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::map::log::{Barrier, MapLog};
use super::map::record::{MapRecord, NO_OWNER, ShardPhase};
use super::map::{ClusterSettings, Map};
use super::pending::PendingReply;
use super::{ClusterError, Store};
use crate::node::Span;
use crate::types::Epoch;

pub(super) struct Recovery {
    pub(super) store: Arc<dyn Store>,
    /// The cluster id is this call's own number. The cluster gets it if the store is empty.
    pub(super) settings: ClusterSettings,
    /// The user's choice, if there is one. It replaces that of the settings.
    pub(super) has_journal: Option<bool>,
    /// For a store that is empty.
    pub(super) spans: Vec<Span>,
    pub(super) first_epoch: Epoch,
    pub(super) skipped_epochs: u64,
    pub(super) max_epoch: Epoch,
    /// The length of the *waiting*, less the term.
    pub(super) wait: Duration,
    /// How long the store may be unavailable.
    pub(super) timeout: Duration,
}

#[derive(Default)]
struct RecoveryProgress {
    /// The id of the new cluster, once the store was read.
    cluster_id: Option<u64>,
    /// When the *draining* ended, and the length of the *waiting*.
    drained: Option<(Instant, Duration)>,
}

impl Recovery {
    /// The body of the thread.
    pub(super) fn run(&self, reply: &PendingReply<()>) {
        let mut progress = RecoveryProgress::default();
        reply.poll_store(self.timeout, || self.advance(&mut progress));
    }

    /// Returns whether the log has the new cluster.
    fn advance(&self, progress: &mut RecoveryProgress) -> Result<bool, ClusterError> {
        if (progress.drained).is_some_and(|(drained, wait)| drained.elapsed() < wait) {
            return Ok(false);
        }
        let changes = self.store.read(0)?;
        let found = MapLog::of_lost(&changes)?;
        let barriers: Vec<_> = Barrier::all_in(&changes).collect();
        if barriers.is_empty() && progress.cluster_id == Some(found.map.settings.cluster_id) {
            return Ok(true);
        }
        let mut highest_epoch = found.map.highest_epoch().max(self.first_epoch);
        for barrier in &barriers {
            highest_epoch = highest_epoch.max(barrier.highest_epoch);
        }
        // Before the barrier, so that a wrong option stops no member.
        let next = self.next_map(&found, highest_epoch)?;
        progress.cluster_id = Some(next.settings.cluster_id);
        let author = self.settings.cluster_id;
        if barriers.iter().all(|barrier| barrier.author != author) {
            progress.drained = None;
            let barrier = Barrier {
                highest_epoch,
                author,
            };
            barrier.append(&*self.store, changes.last)?;
        } else if progress.drained.is_none() {
            let term = next.settings.term.max(self.settings.term);
            let wait = self.wait.saturating_add(term);
            progress.drained = changes.sessions.is_empty().then(|| (Instant::now(), wait));
        } else {
            MapLog::found(&*self.store, changes.last, &next)?;
            return Ok(true);
        }
        Ok(false)
    }

    /// The cluster of the *founding*, with the shards and pins that the store has.
    fn next_map(&self, found: &MapLog, highest_epoch: Epoch) -> Result<Map, ClusterError> {
        let epoch = (highest_epoch.saturating_add(self.skipped_epochs)).saturating_add(1);
        let mut next = Map::default();
        let settings = ClusterSettings {
            has_journal: found.has_journal(self.has_journal),
            ..self.settings
        };
        if found.is_created() {
            found.map.settings.admits(&settings)?;
            next.settings = found.map.settings.recovered();
            for old in found.map.shards.iter() {
                next.shards.put(vacant(&old.span, epoch, old.pin.clone()));
            }
        } else {
            if settings.has_journal && !self.store.keeps_journals() {
                return Err(ClusterError::NoJournals);
            }
            next.settings = settings;
            for span in &self.spans {
                next.shards.put(vacant(span, epoch, None));
            }
        }
        // The first owner needs one more.
        if epoch >= self.max_epoch {
            let reason =
                "no epoch is left above those that are skipped: skip fewer, if that is safe";
            return Err(ClusterError::BadOption { reason });
        }
        debug_assert!(epoch > highest_epoch, "tokens would not rise");
        Ok(next)
    }
}

fn vacant(span: &Span, epoch: Epoch, pin: Option<Arc<str>>) -> MapRecord {
    MapRecord {
        span: span.clone(),
        owner: NO_OWNER,
        epoch,
        phase: ShardPhase::Vacant,
        pin,
    }
}
