//! The effects of a keyspace that have yet to commit.

use std::sync::Arc;

use tokio::sync::Notify;

use super::ticket::{Commits, Ticket};
use crate::server::table::{BatchWriter, Cursor, Header, Table};

/// A rewrite adds this many bytes to a batch, or as many as clients have added if that is more.
const REWRITE_STEP: usize = 64 << 10;

/// How a keyspace uses its log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    /// Another server may have taken over unnoticed. So every command waits for a confirmation that began after it.
    pub(crate) confirms_reads: bool,
    /// The garbage, in bytes, that is not worth a rewrite.
    pub(crate) slack: usize,
}

#[derive(Debug)]
pub(super) struct Journal {
    pub(super) policy: Policy,
    batch: BatchWriter,
    /// The number of the open batch. At most one other is in flight.
    open: u64,
    /// The last batch with effects that commands can have seen.
    changed: u64,
    committed: u64,
    /// The open batch has to be written, even if it has no effects.
    must_write: bool,
    must_confirm: bool,
    rewrite: Option<Cursor>,
    commits: Arc<Commits>,
    /// Tells the committer that the open batch is needed.
    pub(super) work: Arc<Notify>,
}

/// A batch that is closed.
#[derive(Debug)]
pub(super) struct Closed {
    pub(super) number: u64,
    /// `None` if only a confirmation is needed.
    pub(super) bytes: Option<Vec<u8>>,
    pub(super) ends_rewrite: bool,
}

impl Journal {
    pub(super) fn new(policy: Policy) -> Self {
        Self {
            policy,
            batch: BatchWriter::default(),
            open: 1,
            changed: 0,
            committed: 0,
            must_write: false,
            must_confirm: false,
            rewrite: None,
            commits: Arc::default(),
            work: Arc::default(),
        }
    }

    /// The open batch, for a change that replies have to wait for.
    pub(super) fn change(&mut self) -> &mut BatchWriter {
        self.changed = self.open;
        self.write_soon();
        &mut self.batch
    }

    /// Has the open batch written, for its header.
    pub(super) fn write_soon(&mut self) {
        if !std::mem::replace(&mut self.must_write, true) {
            self.work.notify_one();
        }
    }

    /// For a reply that depends on the present table.
    pub(super) fn ticket(&mut self) -> Option<Ticket> {
        if self.policy.confirms_reads {
            if !std::mem::replace(&mut self.must_confirm, true) {
                self.work.notify_one();
            }
            return Some(Ticket::new(&self.commits, self.open));
        }
        (self.changed > self.committed).then(|| Ticket::new(&self.commits, self.changed))
    }

    pub(super) fn size(&self) -> usize {
        self.batch.size()
    }

    /// Drops the effects that were added since the open batch had that size.
    pub(super) fn truncate(&mut self, size: usize) {
        self.batch.truncate(size);
    }

    /// Whether the log has all that the table has.
    pub(super) fn is_settled(&self) -> bool {
        self.changed <= self.committed
    }

    /// Closes the open batch, if it is needed. With a `slack`, it begins or continues a rewrite.
    pub(super) fn close(
        &mut self,
        table: &mut Table,
        mut header: Header,
        slack: Option<usize>,
    ) -> Option<Closed> {
        if let Some(slack) = slack {
            header.begins_rewrite = self.rewrite.is_none() && table.needs_rewrite(slack);
            if header.begins_rewrite {
                self.rewrite = Some(Cursor::default());
            }
            if let Some(cursor) = &mut self.rewrite {
                let size = self.batch.size() + self.batch.size().max(REWRITE_STEP);
                header.ends_rewrite = table.rewrite(cursor, &mut self.batch, size);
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
        (self.must_write, self.must_confirm) = (false, false);
        self.open += 1;
        Some(Closed {
            number: self.open - 1,
            bytes,
            ends_rewrite: header.ends_rewrite,
        })
    }

    pub(super) fn committed(&mut self, number: u64) {
        self.committed = number;
        self.commits.advance(number);
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.commits.end();
    }
}
