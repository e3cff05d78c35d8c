//! The directory of a member. Every call blocks.
//!
//! Beside the files of `raft/log.rs`, it has one of two empty ones:
//!
//! - `found`: the operator allows the founding of a group. It is deleted once the member is in one,
//!   so a later loss of all logs founds no second group.
//! - `founded`: the member is in a group, so `Group::found` refuses.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, iter, thread};

use super::error::GroupError;
use crate::raft::log::{
    DataDirectory, DirectoryOwner, Format, LogDatabase, about, create_directory, create_file,
    sync_directory,
};

const FOUND: &str = "found";
const FOUNDED: &str = "founded";

const FORMAT: Format = Format {
    owner: DirectoryOwner::GroupMember,
    stamp: |_| None,
    refusal: "the disk is full",
};

/// A member that was just dropped or killed frees its directory within this time.
const PATIENCE: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn allow_founding(path: &Path) -> Result<(), GroupError> {
    if path.join(FOUNDED).try_exists().map_err(about(path))? {
        return Err(GroupError::AlreadyFounded);
    }
    create_directory(path)?;
    create_file(&path.join(FOUND))?;
    Ok(sync_directory(path)?)
}

pub(super) fn allows_founding(path: &Path) -> bool {
    path.join(FOUND).exists()
}

/// Call it once the member is in a group.
pub(super) fn note_founded(path: &Path) -> io::Result<()> {
    if allows_founding(path) {
        fs::remove_file(path.join(FOUND)).map_err(about(path))?;
    }
    create_file(&path.join(FOUNDED))?;
    sync_directory(path)
}

pub(super) fn lock(path: &Path) -> io::Result<DataDirectory> {
    let start = Instant::now();
    loop {
        match DataDirectory::lock(path, FORMAT) {
            Err(error)
                if error.kind() == io::ErrorKind::ResourceBusy && start.elapsed() < PATIENCE =>
            {
                thread::sleep(RETRY_INTERVAL);
            }
            locked => return locked,
        }
    }
}

/// Opens the log, or makes an empty one.
pub(super) fn open(path: &Path) -> Result<(DataDirectory, LogDatabase), GroupError> {
    let directory = lock(path)?;
    if !directory.has_log() {
        LogDatabase::install(&directory, iter::empty())?;
    }
    let found = LogDatabase::open(&directory, |_, _| Ok(()))?;
    let faults = found.damage.join("; ");
    let database = found.database.ok_or(GroupError::Damaged { faults })?;
    if !directory.announces_log() {
        directory.announce_log()?;
    }
    Ok((directory, database))
}
