//! The file in which a group's node stores the progress of the other nodes. Every call blocks.
//!
//! It changes with most heartbeats, so it is not in the database, and is synced only when a node
//! has begun a new run. After a loss of power it may be behind, but never ahead.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::directory::{about, create_file};
use super::entry::{seal, unseal};
use super::runs::RunProgress;

/// The progress of other nodes, by their IDs.
pub(crate) type KnownProgress = BTreeMap<u64, RunProgress>;

#[derive(Clone, Debug)]
pub(crate) struct PeersFile(PathBuf);

impl PeersFile {
    pub(super) fn of(folder: &Path) -> Self {
        Self(folder.join("peers"))
    }

    pub(crate) fn read(&self) -> KnownProgress {
        let Ok(bytes) = fs::read(&self.0) else {
            return KnownProgress::new();
        };
        unseal(0, &bytes).unwrap_or_else(|| {
            let path = self.0.display();
            tracing::warn!(
                "{path} is torn, so this node can't tell if a peer was restored meanwhile"
            );
            KnownProgress::new()
        })
    }

    pub(crate) fn write(&self, known: &KnownProgress, must_sync: bool) -> io::Result<()> {
        let bytes = seal(0, known);
        let file = OpenOptions::new().write(true).open(&self.0);
        let write = || {
            // In place, which needs no new space on a full disk.
            let mut file = file.or_else(|_| create_file(&self.0))?;
            file.write_all(&bytes)?;
            file.set_len(bytes.len() as u64)?;
            if must_sync { file.sync_data() } else { Ok(()) }
        };
        write().map_err(about(&self.0))
    }
}
