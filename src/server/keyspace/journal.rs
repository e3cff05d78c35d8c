//! The effects of a keyspace that have yet to commit.

use std::sync::Arc;

use tokio::sync::Notify;

use super::ticket::{BatchCommits, CommitTicket, FateReporter};
use crate::raft::log::LogCapacity;
use crate::server::table::{BatchHeader, BatchWriter, Copied, ScanCursor, ServerTable};

/// A rewrite adds this many bytes to a batch, or as many as clients have added if that is more.
const REWRITE_CHUNK: usize = 64 << 10;
/// The garbage that is worth a rewrite on a disk that is nearly full, beside an eighth of the
/// rewrite's size.
const LOW_SLACK: usize = 256 << 10;
/// Commands wait while the open batch is larger than `BATCH`, or `LOW_BATCH` on a nearly full disk.
/// On such a disk, a rewrite adds `LOW_PACE` times as much as clients do.
const BATCH: usize = 1 << 20;
const LOW_BATCH: usize = 128 << 10;
const LOW_PACE: usize = 7;

/// How a keyspace uses its log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogPolicy {
    /// Another server may have taken over unnoticed. So every command waits for a confirmation that
    /// began after it.
    pub(crate) confirms_reads: bool,
    /// The garbage, in bytes, that is not worth a rewrite.
    pub(crate) slack: usize,
    /// The log knows where an unfinished rewrite of an earlier keyspace has begun, so this one can
    /// end it.
    pub(crate) resumes_rewrites: bool,
}

#[derive(Debug)]
pub(super) struct PendingEffects {
    pub(super) policy: LogPolicy,
    batch: BatchWriter,
    /// The number of the open batch. At most one other is in flight.
    open: u64,
    /// The last batch with effects that commands can have seen.
    changed: u64,
    committed: u64,
    /// The number of changes so far.
    pub(super) changes: u64,
    /// The open batch has to be written, even if it has no effects.
    must_write: bool,
    must_confirm: bool,
    rewrite: Option<ScanCursor>,
    /// The records that an earlier keyspace has already logged for that rewrite.
    copied: Option<Copied>,
    commits: Arc<BatchCommits>,
    /// Wakes the committer when the open batch is needed.
    pub(super) work: Arc<Notify>,
}

/// A batch that is closed.
#[derive(Debug)]
pub(super) struct Closed {
    pub(super) number: u64,
    /// `None` if only a confirmation is needed.
    pub(super) bytes: Option<Vec<u8>>,
    pub(super) ends_rewrite: bool,
    pub(super) rewrite_space: usize,
}

impl PendingEffects {
    pub(super) fn new(policy: LogPolicy, table: &mut ServerTable) -> Self {
        let copied = table.copied.take().filter(|_| policy.resumes_rewrites);
        Self {
            policy,
            batch: BatchWriter::default(),
            open: 1,
            changed: 0,
            committed: 0,
            changes: 0,
            must_write: false,
            must_confirm: false,
            rewrite: copied.is_some().then(ScanCursor::default),
            copied,
            commits: Arc::default(),
            work: Arc::default(),
        }
    }

    /// The open batch, for a change that replies have to wait for.
    pub(super) fn change(&mut self) -> &mut BatchWriter {
        self.changed = self.open;
        self.changes += 1;
        self.write_soon();
        &mut self.batch
    }

    /// Makes the committer write the open batch, for its header.
    pub(super) fn write_soon(&mut self) {
        if !std::mem::replace(&mut self.must_write, true) {
            self.work.notify_one();
        }
    }

    /// The ticket for a reply that depends on the present table, if it has to wait.
    pub(super) fn ticket(&mut self) -> Option<CommitTicket> {
        if self.policy.confirms_reads {
            if !std::mem::replace(&mut self.must_confirm, true) {
                self.work.notify_one();
            }
            return Some(CommitTicket::new(&self.commits, self.open));
        }
        (self.changed > self.committed).then(|| CommitTicket::new(&self.commits, self.changed))
    }

    pub(super) fn size(&self) -> usize {
        self.batch.size()
    }

    pub(super) fn is_congested(&self, capacity: LogCapacity) -> bool {
        self.size()
            > if capacity == LogCapacity::Plenty {
                BATCH
            } else {
                LOW_BATCH
            }
    }

    /// Drops the effects that were added since the open batch had that size.
    pub(super) fn truncate(&mut self, size: usize) {
        self.batch.truncate(size);
    }

    /// Whether the table equals the one that the log gives. Only the log records the progress of a
    /// rewrite.
    pub(super) fn is_settled(&self) -> bool {
        self.changed <= self.committed && self.rewrite.is_none()
    }

    /// Whether a rewrite should begin.
    pub(super) fn needs_rewrite(&self, table: &ServerTable, capacity: LogCapacity) -> bool {
        self.rewrite.is_none()
            && match capacity {
                LogCapacity::Plenty => table.needs_rewrite(8, self.policy.slack),
                LogCapacity::Tight | LogCapacity::Low => table.needs_rewrite(1, LOW_SLACK),
                LogCapacity::Scarce | LogCapacity::None(_) => false,
            }
    }

    /// Closes the open batch, if it is needed. With a `capacity`, it begins or continues a rewrite.
    pub(super) fn close(
        &mut self,
        table: &mut ServerTable,
        mut header: BatchHeader,
        capacity: Option<LogCapacity>,
    ) -> Option<Closed> {
        if let Some(capacity) = capacity {
            header.begins_rewrite = self.needs_rewrite(table, capacity);
            if header.begins_rewrite {
                self.rewrite = Some(ScanCursor::default());
            }
            if let Some(cursor) = &mut self.rewrite {
                // The effects that clients add meanwhile stay in the log. On a full disk, the next
                // rewrite has to fit beside it.
                let added = self.batch.size();
                let ahead = if capacity == LogCapacity::Plenty {
                    0
                } else {
                    LOW_PACE * added.min(LOW_BATCH)
                };
                let size = added + added.max(ahead).max(REWRITE_CHUNK);
                header.ends_rewrite =
                    table.rewrite(cursor, self.copied.as_ref(), &mut self.batch, size);
                self.copied.take_if(|_| header.ends_rewrite);
                self.rewrite.take_if(|_| header.ends_rewrite);
                self.must_write = true;
            }
        }
        if !self.must_write && !self.must_confirm {
            return None;
        }
        let bytes = self
            .must_write
            .then(|| std::mem::take(&mut self.batch).finish(header));
        if let Some(bytes) = &bytes {
            table.record_batch(header, bytes.len());
        }
        self.must_write = false;
        self.must_confirm = false;
        self.open += 1;
        Some(Closed {
            number: self.open - 1,
            bytes,
            ends_rewrite: header.ends_rewrite,
            rewrite_space: table.rewrite_space(),
        })
    }

    pub(super) fn abandon(&self) -> FateReporter {
        self.commits.abandon(self.open)
    }

    pub(super) fn committed(&mut self, number: u64) {
        self.committed = number;
        self.commits.advance(number);
    }
}

impl Drop for PendingEffects {
    fn drop(&mut self) {
        self.commits.end();
    }
}
