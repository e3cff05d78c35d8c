//! The log in one file.
//!
//! | bytes | what |
//! |---|---|
//! | 8 | `tenureCF` |
//! | 1 | the format, which is 1 |
//! | 8 | the last index, little-endian |
//! | any | the entries up to that index, each after its length in LEB128 |
//!
//! The entries have their own checksums. Writers take a lock, and replace the whole file. Readers
//! need no lock, and at rest read only the head.

use std::io::Read;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, iter, thread};

use super::{failed, if_found, sync_ancestors, sync_directory};
use crate::node::bytes::{ByteReader, append_string};
use crate::node::cluster::{Changes, StoreError};
use crate::reservation::ReservationError;
use crate::reservation::file::disk::{FileSteps, System, beside, directory_of};
use crate::reservation::file::lock::FileLock;

const MAGIC: &[u8; 9] = b"tenureCF\x01";
const HEAD: u64 = 17;

const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const LOCK_POLL: Duration = Duration::from_millis(2);

pub(super) fn read(path: &Path, after: u64) -> Result<Changes, StoreError> {
    let Some(mut file) = if_found("open", path, fs::File::open(path))? else {
        return Ok(Changes::default());
    };
    let foreign = || {
        let path = path.display();
        StoreError::refused(format!("{path} is damaged, or is no log of format 1"))
    };
    let unreadable = |error| failed("read", path, &error);
    let mut bytes = Vec::new();
    (&mut file)
        .take(HEAD)
        .read_to_end(&mut bytes)
        .map_err(unreadable)?;
    let last = bytes
        .strip_prefix(MAGIC)
        .and_then(|rest| rest.try_into().ok());
    let last = u64::from_le_bytes(last.ok_or_else(foreign)?);
    let mut changes = Changes {
        last,
        ..Changes::default()
    };
    if last > after {
        bytes.clear();
        file.read_to_end(&mut bytes).map_err(unreadable)?;
        let mut reader = ByteReader::unframed(&bytes);
        let entries: Vec<_> = iter::from_fn(|| reader.whole_string()).collect();
        if entries.is_empty() || !reader.rest().is_empty() {
            return Err(foreign());
        }
        let newest_first = (after + 1..=last).rev().zip(entries.into_iter().rev());
        for (index, entry) in newest_first {
            changes.entries.push((index, entry.to_vec()));
        }
        changes.entries.reverse();
        // The writer may not have synced its rename yet. A member must not act on an entry that a
        // power failure can undo.
        sync_directory(directory_of(path))?;
    }
    Ok(changes)
}

pub(super) fn append(
    path: &Path,
    index: u64,
    entry: &[u8],
    keep_from: u64,
) -> Result<(), StoreError> {
    let directory = directory_of(path);
    fs::create_dir_all(directory).map_err(|error| failed("create", directory, &error))?;
    let mut lock = lock(path)?;
    let kept = read(path, keep_from.saturating_sub(1))?;
    if index.checked_sub(1) != Some(kept.last) {
        return Err(StoreError::Conflict);
    }
    if kept.last == 0 && lock.is_used() {
        return Err(StoreError::refused(format!(
            "{} was removed, so tokens would fall: call `ClusterBuilder::recover` on a backup, or on an empty directory",
            path.display()
        )));
    }
    if !lock.is_used() {
        // Before the first entry is in place, since a reader syncs only the store's own directory.
        sync_ancestors(directory)?;
    }
    let mut bytes = [&MAGIC[..], &index.to_le_bytes()].concat();
    for (_, earlier) in &kept.entries {
        append_string(&mut bytes, earlier);
    }
    append_string(&mut bytes, entry);
    let new = beside(path, ".tmp");
    System
        .write_new(&new, path, &bytes)
        .map_err(StoreError::unavailable)?;
    lock.check().map_err(StoreError::refused)?;
    System
        .put_in_place(&new, path)
        .map_err(StoreError::unavailable)?;
    if !lock.is_used() {
        lock.sign().map_err(StoreError::unavailable)?;
    }
    Ok(())
}

fn lock(path: &Path) -> Result<FileLock, StoreError> {
    let path = beside(path, ".lock");
    let started = Instant::now();
    loop {
        match FileLock::acquire(path.clone()) {
            Ok(lock) => return Ok(lock),
            Err(ReservationError::Held { .. }) if started.elapsed() < LOCK_TIMEOUT => {
                thread::sleep(LOCK_POLL);
            }
            Err(ReservationError::Held { .. }) => {
                let reason = format!("another member keeps {} locked", path.display());
                return Err(StoreError::unavailable(reason));
            }
            Err(error) => return Err(StoreError::unavailable(error)),
        }
    }
}
