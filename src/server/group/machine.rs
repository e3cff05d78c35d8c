//! The state machine: the table of the committed batches.
//!
//! The table has three states:
//!
//! - *Here*: committed batches are applied. The leader can borrow it.
//! - *Lent*: batches are skipped, since the leader has their effects already. A batch of another
//!   writer makes the table stale. It comes back unless it is stale or has effects that did not
//!   commit: then it is missing.
//! - *Missing*: batches are skipped. [`TableMachine::rebuild`] reads the table from the log.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::yield_now;

use super::outcomes::LoggedOutcomes;
use super::proposal::LastProposal;
use crate::raft::log::{LogPosition, index_after};
use crate::raft::{self, READ_SIZE, RaftStore, Rewrite};
use crate::server::keyspace::{Channels, Keyspace};
use crate::server::table::{BatchHeader, DbUsage, STRIPES, ServerTable};

#[derive(Debug)]
pub(super) struct TableMachine {
    store: RaftStore,
    state: Mutex<TableMachineState>,
    channels: Arc<Channels>,
    pub(super) outcomes: Arc<LoggedOutcomes>,
    pub(super) proposal: LastProposal,
    /// The term and the index of the last entry at the start. The messages up to it are older than
    /// any subscription. An index would not do: a later leader may replace these entries.
    last_old: Option<(u64, u64)>,
}

#[derive(Debug)]
struct TableMachineState {
    table: TableState,
    /// The index of the next entry.
    next: u64,
    /// The first entries of the last rewrite that has begun, and of the last complete one.
    rewrite: Option<u64>,
    first: u64,
}

#[derive(Debug)]
enum TableState {
    Here(ServerTable),
    Lent {
        writer: u64,
    },
    /// With an empty table that has the memory of the last one.
    Missing(Option<ServerTable>),
}

impl TableMachine {
    pub(super) fn new(store: RaftStore, channels: Arc<Channels>) -> Self {
        let first = store.log.state().start();
        let state = TableMachineState {
            table: TableState::Here(ServerTable::new(STRIPES)),
            next: first,
            rewrite: None,
            first,
        };
        Self {
            last_old: store.last().map(|last| (last.term, last.index)),
            store,
            channels,
            outcomes: Arc::new(LoggedOutcomes::new()),
            proposal: LastProposal::default(),
            state: Mutex::new(state),
        }
    }

    /// Makes a keyspace of the table, unless that is missing.
    pub(super) fn lend(&self, open: impl FnOnce(ServerTable) -> Keyspace) -> Option<Keyspace> {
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
    pub(super) fn held(&self) -> (usize, usize, Vec<DbUsage>) {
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
        let mut table = ServerTable::new(STRIPES);
        let mut next = 0;
        loop {
            let end = {
                let mut state = self.state.lock();
                let base = state.first;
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
                if next == state.next {
                    table.discard_remains();
                    state.table = TableState::Here(table);
                    return Ok(());
                }
                state.next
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

    fn apply_now(&self, at: LogPosition, batch: &[u8]) -> io::Result<Rewrite> {
        let mut state = self.state.lock();
        let mut rewrite = Rewrite::default();
        if !batch.is_empty() {
            rewrite = state.apply(at.index, batch)?;
            if Some((at.term, at.index)) > self.last_old {
                self.channels.deliver_batch(batch);
            }
        }
        state.next = at.index + 1;
        drop(state);
        self.proposal.apply(at.term, batch);
        self.outcomes.apply(at.term, batch);
        Ok(rewrite)
    }
}

impl TableMachineState {
    fn apply(&mut self, index: u64, batch: &[u8]) -> io::Result<Rewrite> {
        let (header, _) = BatchHeader::read(batch)?;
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
            self.rewrite = Some(index);
        }
        if let Some(first) = self.rewrite.take_if(|_| header.ends_rewrite) {
            self.first = first;
        }
        Ok(Rewrite {
            begins: header.begins_rewrite,
            ends: header.ends_rewrite,
        })
    }
}

impl raft::RaftMachine for TableMachine {
    fn apply(&self, at: LogPosition, batch: Bytes) -> BoxFuture<'_, io::Result<Rewrite>> {
        Box::pin(async move { self.apply_now(at, &batch) })
    }

    fn install(&self, base: Option<LogPosition>) {
        self.channels.close_all();
        let mut state = self.state.lock();
        state.first = index_after(base);
        state.next = state.first;
        state.rewrite = None;
        match &mut state.table {
            TableState::Here(table) => table.recycle(),
            TableState::Lent { .. } => state.table = TableState::Missing(None),
            TableState::Missing(_) => {}
        }
        drop(state);
        self.proposal.skip();
        self.outcomes.skip_to(base.map_or(0, |base| base.term));
    }

    fn rewrite_space(&self) -> Option<usize> {
        match &self.state.lock().table {
            TableState::Here(table) => Some(table.rewrite_space()),
            TableState::Lent { .. } | TableState::Missing(_) => None,
        }
    }
}
