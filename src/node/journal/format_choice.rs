//! The format in which a journal writes.
//!
//! A log keeps the format of its entries until the embedder raises it, since replicas of an earlier
//! release may read it. It never goes back. A log without entries gets the newest format, unless
//! its node has a log of an earlier one: then a rollout may be under way.
//!
//! A span may move to a log of any format. So format 3 writes its snapshot in format 2, marked as
//! *portable*. That neither raises an old log to format 3, nor holds a new one back.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::delta::{Delta, FORMAT};

/// The newest format that release 0.3.0 reads.
pub(crate) const PORTABLE: u32 = 2;

/// The number of a node's logs whose entries have an earlier format. It orders nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct OldLogs(Arc<AtomicUsize>);

#[derive(Debug, Default)]
pub(super) struct FormatChoice {
    /// The highest format among the entries that were applied, but for portable ones.
    applied: Option<u32>,
    /// The embedder has asked for it.
    pub(super) chosen: Option<u32>,
    /// All replicas are known to read it.
    pub(super) least: u32,
    pub(super) old_logs: OldLogs,
}

impl FormatChoice {
    pub(super) fn get(&self) -> u32 {
        match self.chosen.max(self.applied) {
            Some(format) => format.max(self.least),
            None if self.old_logs.0.load(Relaxed) > 0 => PORTABLE,
            None => FORMAT,
        }
    }

    /// A snapshot without content, of the whole journal or else of a span.
    pub(super) fn snapshot(&self, is_whole: bool) -> Delta {
        let format = self.get();
        let is_decided = is_whole && self.chosen.or(self.applied).is_some();
        let is_portable = format > PORTABLE && !is_decided;
        Delta {
            format: if is_portable { PORTABLE } else { format },
            is_portable,
            ..Delta::default()
        }
    }

    pub(super) fn note_entry(&mut self, delta: &Delta) {
        if delta.is_portable {
            self.least = PORTABLE;
        } else if self.applied < Some(delta.format) {
            self.forget_entries();
            self.applied = Some(delta.format);
            if delta.format < FORMAT {
                self.old_logs.0.fetch_add(1, Relaxed);
            }
        }
    }

    pub(super) fn forget_entries(&mut self) {
        if self.applied.take().is_some_and(|format| format < FORMAT) {
            self.old_logs.0.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for FormatChoice {
    fn drop(&mut self) {
        self.forget_entries();
    }
}
