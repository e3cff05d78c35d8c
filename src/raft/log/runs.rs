//! The runs of a group's node, which distinguish its directory from an old copy. A run begins with
//! each start.

use serde::{Deserialize, Serialize};

/// The number of ended runs that a node keeps. A peer that was offline for more of them can't
/// detect an old copy.
const KEPT: usize = 64;

/// How far a log is synced: the version of its state, and the index after its last entry. The pair
/// only rises.
pub(crate) type Synced = (u64, u64);

/// The run of a node, and how far its log is synced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunProgress {
    pub(crate) run: u64,
    /// Random. Two runs that began with copies of one directory have the same number, and differ in
    /// this.
    pub(crate) id: u64,
    pub(crate) synced: Synced,
}

impl RunProgress {
    pub(crate) fn is_of_same_run(&self, other: &Self) -> bool {
        (self.run, self.id) == (other.run, other.id)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunHistory {
    /// The latest runs, each with its end. The last one is the present run.
    runs: Vec<RunProgress>,
    /// A peer has shown that the directory is an old copy.
    pub(crate) is_behind: bool,
}

impl RunHistory {
    pub(crate) fn present(&self) -> RunProgress {
        self.runs.last().copied().unwrap_or_default()
    }

    pub(crate) fn advance(&mut self, synced: Synced) {
        if let Some(present) = self.runs.last_mut() {
            present.synced = synced;
        }
    }

    /// Ends the present run at `synced`, and begins the next one.
    pub(crate) fn begin(&mut self, id: u64, synced: Synced) {
        self.advance(synced);
        let run = self.present().run.saturating_add(1);
        self.runs.drain(..self.runs.len().saturating_sub(KEPT));
        self.runs.push(RunProgress { run, id, synced });
    }

    /// Begins a run that includes all that any run up to the number `last` has done.
    pub(crate) fn begin_after(&mut self, last: u64, id: u64, synced: Synced) {
        let run = last.max(self.present().run).saturating_add(1);
        *self = Self {
            runs: vec![RunProgress { run, id, synced }],
            is_behind: false,
        };
    }

    /// False if the node has once reached the progress `known`, and this directory has not.
    pub(crate) fn include(&self, known: &RunProgress) -> bool {
        let reaches = |run: &RunProgress| run.is_of_same_run(known) && run.synced >= known.synced;
        self.runs.first().is_some_and(|first| known.run < first.run)
            || self.runs.iter().any(reaches)
    }
}

#[cfg(test)]
mod tests;
