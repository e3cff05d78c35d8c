//! The state machine: the table of the committed batches.
//!
//! The table has three states:
//!
//! - *Here*: committed batches are applied. The leader can borrow it.
//! - *Lent*: batches are skipped, since the leader has their effects already. A batch of another
//!   writer makes the table stale. It comes back unless it is stale or has effects that did not
//!   commit: then it is missing.
//! - *Missing*: batches are skipped. [`Machine::rebuild`] reads the table from the log.
//!
//! A snapshot is the position before a complete rewrite, and an empty table. A follower that
//! installs one has all locks only after it has applied that rewrite. It can't be elected without
//! those entries, since they are committed.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, Snapshot, StoredMembership};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::yield_now;

use super::outcomes::Outcomes;
use super::proposal::Proposal;
use super::rejoin::{LogEnd, log_end};
use super::store::{READ_SIZE, Store};
use super::types::{Batch, Types, from_snapshot, to_snapshot};
use crate::server::keyspace::{Channels, Keyspace};
use crate::server::table::{Header, STRIPES, Table, Usage};

#[derive(Clone, Debug)]
pub(super) struct Machine {
    store: Store,
    state: Arc<Mutex<State>>,
    channels: Arc<Channels>,
    pub(super) outcomes: Arc<Outcomes>,
    pub(super) proposal: Arc<Proposal>,
    /// The end of the log at the start. The messages up to it are older than any subscription. An
    /// index would not do: a later leader may replace these entries by new ones.
    last_old: LogEnd,
    /// Notified when a rewrite has been applied, so that the log before it can be purged.
    pub(super) rewritten: Arc<Notify>,
}

#[derive(Debug)]
struct State {
    table: TableState,
    /// The last entry that was applied, with the members then.
    applied: SnapshotMetaOf<Types>,
    /// The values of `applied` before the last rewrite that has begun, and before the last complete
    /// one.
    rewrite: Option<SnapshotMetaOf<Types>>,
    base: SnapshotMetaOf<Types>,
}

#[derive(Debug)]
enum TableState {
    Here(Table),
    Lent {
        writer: u64,
    },
    /// With an empty table that has the memory of the last one.
    Missing(Option<Table>),
}

fn next_index(snapshot: &SnapshotMetaOf<Types>) -> u64 {
    snapshot.last_log_id.map_or(0, |last| last.index + 1)
}

impl Machine {
    pub(super) fn new(store: Store, channels: Arc<Channels>) -> io::Result<Self> {
        let base = to_snapshot(store.log.state().base)?;
        let state = State {
            table: TableState::Here(Table::new(STRIPES)),
            applied: base.clone(),
            rewrite: None,
            base,
        };
        Ok(Self {
            last_old: log_end(store.last()),
            store,
            channels,
            outcomes: Arc::new(Outcomes::new()),
            proposal: Arc::default(),
            state: Arc::new(Mutex::new(state)),
            rewritten: Arc::default(),
        })
    }

    /// Makes a keyspace of the table, unless that is missing.
    pub(super) fn lend(&self, open: impl FnOnce(Table) -> Keyspace) -> Option<Keyspace> {
        let mut state = self.state.lock();
        let TableState::Here(table) =
            std::mem::replace(&mut state.table, TableState::Missing(None))
        else {
            return None;
        };
        let keyspace = open(table);
        state.table = TableState::Lent {
            writer: keyspace.writer,
        };
        Some(keyspace)
    }

    pub(super) fn take_back(&self, keyspace: Keyspace) {
        if let Some(verdict) = keyspace.abandon() {
            self.proposal.hand_in(verdict);
        }
        let (mut table, is_settled) = keyspace.end();
        let mut state = self.state.lock();
        if is_settled && matches!(state.table, TableState::Lent { .. }) {
            state.table = TableState::Here(table);
        } else {
            table.recycle();
            state.table = TableState::Missing(Some(table));
        }
    }

    /// The number of locks, their memory and their databases, if the table is here.
    pub(super) fn held(&self) -> (usize, usize, Vec<Usage>) {
        match &self.state.lock().table {
            TableState::Here(table) => (
                table.held_and_blocked().0,
                table.memory(),
                table.databases().collect(),
            ),
            TableState::Lent { .. } | TableState::Missing(_) => (0, 0, vec![]),
        }
    }

    /// Reads the table from the log, if it is missing. Entries are applied meanwhile.
    pub(super) async fn rebuild(&self) -> io::Result<()> {
        let mut table = Table::new(STRIPES);
        let mut next = 0;
        loop {
            let end = {
                let mut state = self.state.lock();
                let base = next_index(&state.base);
                let TableState::Missing(recycled) = &mut state.table else {
                    return Ok(());
                };
                if let Some(recycled) = recycled.take() {
                    table = recycled;
                    next = base;
                } else if next < base {
                    table.recycle();
                    next = base;
                }
                if next == next_index(&state.applied) {
                    table.discard_remains();
                    state.table = TableState::Here(table);
                    return Ok(());
                }
                next_index(&state.applied)
            };
            for entry in self.store.read(next..end, READ_SIZE).await? {
                // A gap means that the base has moved.
                if entry.position.index == next {
                    entry.batch().map_or(Ok(()), |batch| table.apply(batch))?;
                    next += 1;
                }
            }
            yield_now().await;
        }
    }
}

impl State {
    /// Returns whether the batch ends a rewrite.
    fn apply(&mut self, batch: &[u8]) -> io::Result<bool> {
        let (header, _) = Header::read(batch)?;
        match &mut self.table {
            TableState::Here(table) => {
                table.apply(batch)?;
                if header.ends_rewrite {
                    table.discard_remains();
                }
            }
            TableState::Lent { writer } if *writer == header.writer => {}
            TableState::Lent { .. } => self.table = TableState::Missing(None),
            TableState::Missing(_) => {}
        }
        if header.begins_rewrite {
            self.rewrite = Some(self.applied.clone());
        }
        let base = self.rewrite.take_if(|_| header.ends_rewrite);
        Ok(base.map(|base| self.base = base).is_some())
    }
}

impl RaftStateMachine<Types> for Machine {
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
            let term = entry.log_id.leader_id.term;
            let batch = {
                let mut state = self.state.lock();
                let mut applied = Batch::default();
                match entry.payload {
                    EntryPayload::Normal(Batch(batch)) if !batch.is_empty() => {
                        size += batch.len();
                        if state.apply(&batch)? {
                            self.rewritten.notify_one();
                        }
                        if Some((term, entry.log_id.index)) > self.last_old {
                            self.channels.deliver_batch(&batch);
                        }
                        applied = Batch(batch);
                    }
                    EntryPayload::Membership(members) => {
                        state.applied.last_membership =
                            StoredMembership::new(Some(entry.log_id), members);
                    }
                    EntryPayload::Normal(_) | EntryPayload::Blank => {}
                }
                state.applied.last_log_id = Some(entry.log_id);
                applied
            };
            self.proposal.apply(term, &batch.0);
            self.outcomes.apply(term, &batch.0);
            if let Some(responder) = responder {
                responder.send(());
            }
            // After a restart this is the whole log, and heartbeats need the thread.
            if size > READ_SIZE / 4 {
                size = 0;
                yield_now().await;
            }
        }
        if let TableState::Here(table) = &self.state.lock().table {
            self.store.log.reserve_space(table.rewrite_space());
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
        self.channels.close_all();
        let saved = {
            let mut state = self.state.lock();
            state.applied = snapshot.clone();
            state.base = snapshot.clone();
            state.rewrite = None;
            match &mut state.table {
                TableState::Here(table) => table.recycle(),
                TableState::Lent { .. } => state.table = TableState::Missing(None),
                TableState::Missing(_) => {}
            }
            self.store.log.reserve_space(0);
            self.store
                .log
                .update(|state| state.base = from_snapshot(snapshot))
        };
        let term = snapshot.last_log_id.map_or(0, |last| last.leader_id.term);
        self.proposal.skip();
        self.outcomes.skip_to(term);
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

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, ()>> {
        // Under the lock, so that an older base does not overwrite one that is installed meanwhile.
        let (meta, saved) = {
            let state = self.state.lock();
            let base = from_snapshot(&state.base);
            (
                state.base.clone(),
                self.store.log.update(|state| state.base = base),
            )
        };
        saved.await?;
        Ok(Snapshot { meta, snapshot: () })
    }
}
