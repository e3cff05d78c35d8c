//! The witness: an empty file whose *name* says how far the log was synced. Every call blocks.
//!
//! A restore can write old bytes into every file, and then no content shows it. But it does not
//! rename files. It either leaves the witness, which is then ahead of the log, or deletes it.
//!
//! The witness is renamed after a sync and before its replies, and that is not synced itself. So it
//! is never ahead of the original log.

use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};

use super::directory::{about, create_file, sync_directory};
use super::runs::Synced;

const PREFIX: &str = "witness-";

#[derive(Debug)]
pub(super) struct SyncWitness {
    path: PathBuf,
    pub(super) synced: Synced,
}

/// All names have one length, so that a rename needs no more space.
fn name((version, next): Synced) -> String {
    format!("{PREFIX}{version:020}-{next:020}")
}

fn parse(name: &str) -> Option<Synced> {
    let (version, next) = name.strip_prefix(PREFIX)?.split_once('-')?;
    Some((version.parse().ok()?, next.parse().ok()?))
}

impl SyncWitness {
    /// The latest witness of a folder. Deletes earlier ones, which a restore has added.
    pub(super) fn find(folder: &Path) -> io::Result<Option<Self>> {
        let mut all = vec![];
        for entry in fs::read_dir(folder).map_err(about(folder))? {
            let entry = entry.map_err(about(folder))?;
            if let Some(synced) = entry.file_name().to_str().and_then(parse) {
                let path = entry.path();
                all.push(Self { path, synced });
            }
        }
        all.sort_unstable_by_key(|witness| witness.synced);
        let latest = all.pop();
        for earlier in all {
            fs::remove_file(&earlier.path).map_err(about(&earlier.path))?;
        }
        Ok(latest)
    }

    /// Durably sets the witness that was found, or a new one, to the log's present end.
    pub(super) fn reset(found: Option<Self>, folder: &Path, synced: Synced) -> io::Result<Self> {
        let path = folder.join(name(synced));
        match found {
            Some(found) => fs::rename(found.path, &path)?,
            None => drop(create_file(&path)?),
        }
        sync_directory(folder)?;
        Ok(Self { path, synced })
    }

    pub(super) fn metadata(&self) -> io::Result<Metadata> {
        fs::metadata(&self.path)
    }

    /// Call it after each commit.
    pub(super) fn advance(&mut self, synced: Synced) {
        if synced == self.synced {
            return;
        }
        let path = self.path.with_file_name(name(synced));
        // A full disk may refuse it, and must not stop renewals. The next commit tries again.
        if fs::rename(&self.path, &path).is_ok() {
            self.path = path;
            self.synced = synced;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SyncWitness;

    #[test]
    fn each_commit_is_witnessed_however_soon_it_follows() {
        let folder = tempfile::tempdir().unwrap();
        let mut witness = SyncWitness::reset(None, folder.path(), (1, 0)).unwrap();
        for next in 1..100 {
            witness.advance((1, next));
            let found = SyncWitness::find(folder.path()).unwrap().unwrap();
            assert_eq!(found.synced, (1, next));
        }
    }
}
