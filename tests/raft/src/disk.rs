//! The state of a replica that survives a kill. Unlike the `MemStorage` of `raft-rs`, it keeps the
//! content of its snapshot.

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};

#[derive(Clone, Default)]
pub(crate) struct Disk {
    pub(crate) hard_state: HardState,
    pub(crate) snapshot: Snapshot,
    /// Those behind the snapshot.
    entries: Vec<Entry>,
}

impl Disk {
    pub(crate) fn new(voters: Vec<u64>) -> Self {
        let mut disk = Self::default();
        disk.snapshot
            .mut_metadata()
            .set_conf_state(ConfState::from((voters, vec![])));
        disk
    }

    /// The index of the last entry that the snapshot replaces.
    fn base(&self) -> u64 {
        self.snapshot.get_metadata().index
    }

    /// The position of an entry in `entries`.
    fn offset(&self, index: u64) -> usize {
        (index - self.base() - 1) as usize
    }

    pub(crate) fn append(&mut self, entries: &[Entry]) {
        if let Some(first) = entries.first() {
            self.entries.truncate(self.offset(first.index));
            self.entries.extend_from_slice(entries);
        }
    }

    pub(crate) fn install(&mut self, snapshot: Snapshot) {
        self.snapshot = snapshot;
        self.entries.clear();
        self.hard_state.commit = self.base();
    }

    /// Replaces the entries up to that index by the state after them.
    pub(crate) fn compact(&mut self, index: u64, state: Vec<u8>) {
        if index <= self.base() {
            return;
        }
        let replaced = self.entries.drain(..=self.offset(index)).next_back();
        let metadata = self.snapshot.mut_metadata();
        metadata.index = index;
        metadata.term = replaced.expect("the entry has committed").term;
        self.snapshot.data = state.into();
        self.hard_state.commit = self.hard_state.commit.max(index);
    }
}

impl Storage for Disk {
    fn initial_state(&self) -> Result<RaftState> {
        let voters = self.snapshot.get_metadata().get_conf_state();
        Ok(RaftState::new(self.hard_state.clone(), voters.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low <= self.base() {
            return Err(Error::Store(StorageError::Compacted));
        }
        let mut entries = self.entries[self.offset(low)..self.offset(high)].to_vec();
        raft::util::limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.base() {
            return Ok(self.snapshot.get_metadata().term);
        }
        if index < self.base() {
            return Err(Error::Store(StorageError::Compacted));
        }
        let entry = self.entries.get(self.offset(index));
        entry
            .map(|entry| entry.term)
            .ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.base() + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.base() + self.entries.len() as u64)
    }

    fn snapshot(&self, least_index: u64, _: u64) -> Result<Snapshot> {
        if self.base() < least_index {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        Ok(self.snapshot.clone())
    }
}
