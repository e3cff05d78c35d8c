//! The side of a group's user that applies the log, and the snapshots of `openraft`.
//!
//! A log is compacted by a *rewrite*: the leader appends its whole state, in batches between the
//! usual ones. The position before a complete rewrite is a *base*. An empty machine that applies
//! the entries after a base has the whole state, so the entries up to it are purged.
//!
//! So a snapshot is a base, and has no data. It needs no file, checksum or transfer of its own. A
//! follower that installs one has the state only after it has applied that rewrite. It can't be
//! elected without those entries, since they are committed.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, Snapshot, StoredMembership};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::yield_now;

use super::log::{LogPosition, RaftLog};
use super::store::READ_SIZE;
use super::types::{RaftBatch, Types, from_snapshot, position, to_snapshot};

/// A machine begins empty, after the base in the log's state. Its methods run on
/// [Raft's thread](super::thread), one at a time.
pub(crate) trait RaftMachine: Send + Sync {
    /// Applies the next committed entry. Raft's own entries have an empty batch. An error stops the
    /// node.
    fn apply(&self, at: LogPosition, batch: Bytes) -> BoxFuture<'_, io::Result<Rewrite>>;

    /// Forgets the state. The next entry is the one after that base.
    fn install(&self, base: Option<LogPosition>);

    /// The bytes by which the log grows until it has been rewritten, if that is known.
    fn rewrite_space(&self) -> Option<usize>;
}

/// The part that a batch has in a rewrite.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rewrite {
    pub(crate) begins: bool,
    pub(crate) ends: bool,
}

/// A [`RaftMachine`], as `openraft` uses it.
#[derive(Clone)]
pub(super) struct Adapter {
    machine: Arc<dyn RaftMachine>,
    log: Arc<RaftLog>,
    state: Arc<Mutex<AdapterState>>,
    /// The Raft term of the last entry that was applied.
    pub(super) term: watch::Sender<u64>,
    /// Notified when a rewrite has been applied, so that the log before it can be purged.
    pub(super) rewritten: Arc<Notify>,
}

struct AdapterState {
    /// The last entry that was applied, with the members then.
    applied: SnapshotMetaOf<Types>,
    /// The values of `applied` before the last rewrite that has begun, and before the last complete
    /// one.
    rewrite: Option<SnapshotMetaOf<Types>>,
    base: SnapshotMetaOf<Types>,
}

impl AdapterState {
    fn at(base: SnapshotMetaOf<Types>) -> Self {
        Self {
            applied: base.clone(),
            rewrite: None,
            base,
        }
    }
}

impl Adapter {
    pub(super) fn new(machine: Arc<dyn RaftMachine>, log: Arc<RaftLog>) -> io::Result<Self> {
        let state = AdapterState::at(to_snapshot(log.state().base)?);
        Ok(Self {
            machine,
            log,
            state: Arc::new(Mutex::new(state)),
            term: watch::Sender::default(),
            rewritten: Arc::default(),
        })
    }

    /// Call it before the entry counts as applied.
    fn follow(&self, state: &mut AdapterState, rewrite: Rewrite) {
        if rewrite.begins {
            state.rewrite = Some(state.applied.clone());
        }
        if let Some(base) = state.rewrite.take_if(|_| rewrite.ends) {
            state.base = base;
            self.rewritten.notify_one();
        }
    }
}

impl RaftStateMachine<Types> for Adapter {
    type SnapshotData = ();
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let applied = self.state.lock().applied.clone();
        Ok((applied.last_log_id, applied.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let mut size = 0;
        while let Some((entry, responder)) = entries.try_next().await? {
            let (batch, members) = match entry.payload {
                EntryPayload::Normal(RaftBatch(batch)) => (batch, None),
                EntryPayload::Membership(members) => (Bytes::new(), Some(members)),
                EntryPayload::Blank => (Bytes::new(), None),
            };
            size += batch.len();
            let at = position(entry.log_id);
            let rewrite = self.machine.apply(at, batch).await?;
            {
                let mut state = self.state.lock();
                self.follow(&mut state, rewrite);
                state.applied.last_log_id = Some(entry.log_id);
                if let Some(members) = members {
                    state.applied.last_membership =
                        StoredMembership::new(Some(entry.log_id), members);
                }
            }
            self.term
                .send_if_modified(|term| std::mem::replace(term, at.term) != at.term);
            if let Some(responder) = responder {
                responder.send(());
            }
            // After a restart this is the whole log, and heartbeats need the thread.
            if size > READ_SIZE / 4 {
                size = 0;
                yield_now().await;
            }
        }
        if let Some(needed) = self.machine.rewrite_space() {
            self.log.reserve_space(needed);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        snapshot: &SnapshotMetaOf<Types>,
        (): (),
    ) -> io::Result<()> {
        self.machine.install(snapshot.last_log_id.map(position));
        let saved = {
            let mut state = self.state.lock();
            *state = AdapterState::at(snapshot.clone());
            self.log.reserve_space(0);
            self.log
                .update(|state| state.base = from_snapshot(snapshot))
        };
        saved.await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, ()>>> {
        let meta = self.state.lock().base.clone();
        Ok(meta
            .last_log_id
            .is_some()
            .then_some(Snapshot { meta, snapshot: () }))
    }
}

impl RaftSnapshotBuilder<Types> for Adapter {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        // Under the lock, so that an older base does not overwrite one that is installed meanwhile.
        let (meta, saved) = {
            let state = self.state.lock();
            let base = from_snapshot(&state.base);
            (
                state.base.clone(),
                self.log.update(|state| state.base = base),
            )
        };
        saved.await?;
        Ok(Snapshot { meta, snapshot: () })
    }
}
