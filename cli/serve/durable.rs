//! Persistence of tokens and locks.
//!
//! The directory has these files:
//!
//! | file | content | written |
//! |---|---|---|
//! | `tokens` | the reservation of the tokens (`tenure::reservation::File`) | ahead of use |
//! | `locks` | a snapshot of all locks | at the start, now and then, and at the end |
//! | `endless-N` | the changes of locks without a TTL since the N-th snapshot | before the client is told |
//! | `longest` | the longest TTL since the last snapshot, and the last journal | before the client is told |
//!
//! After a crash, a lock may be out that is in none of these files. It was granted after the last snapshot, with a TTL. So
//! the next process grants no lock before the longest such TTL has passed. It saves what is left of that time as the longest
//! TTL, for the process after it. After an orderly end that nothing had to be waited for, `longest` is 0.
//!
//! Each file names another, so a missing one is noticed (`durable/found.rs`). A journal is created before `longest`
//! names it, and is named before it has a change.

mod format;
mod found;
mod journal;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

#[cfg(feature = "cluster")]
pub(super) use self::format::decode;
pub(super) use self::format::{Change, Locks, Saved, SavedMode};
use self::format::{Manifest, Snapshot, encode_as};
pub(super) use self::found::{Found, Lost, reserved};
use self::journal::Journal;

pub(super) const TOKENS: &str = "tokens";
pub(super) const TOKENS_LOCK: &str = "tokens.lock";
const SNAPSHOT: &str = "locks";
const MANIFEST: &str = "longest";
const JOURNAL: &str = "endless-";

/// Only the owner may read the files: the value of a lock is all that it takes to release it.
#[cfg(unix)]
const PRIVATE: u32 = 0o600;

/// A directory that no other process uses, even if its lock file was deleted.
#[derive(Debug)]
pub(super) struct Claim {
    path: PathBuf,
    _lock: Option<File>,
}

impl Claim {
    /// Creates the directory if there is none.
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        let mut builder = fs::DirBuilder::new();
        #[cfg(unix)]
        builder.mode(0o700);
        builder.recursive(true).create(path).map_err(about(path))?;
        // Where a directory can't be locked, the lock file of the tokens has to do.
        let lock = File::open(path).ok();
        if let Some(Err(fs::TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock) {
            let why = "another server uses this directory: stop it, or set another one with --data";
            return Err(about(path)(io::Error::other(why)));
        }
        Ok(Self {
            path: path.to_owned(),
            _lock: lock,
        })
    }
}

/// The directory, while the server runs.
#[derive(Debug)]
pub(super) struct Directory {
    claim: Claim,
    /// There is none before the first snapshot.
    journal: Mutex<Option<Journal>>,
    /// What the manifest says at least, and the longest TTL since the snapshot that is being made began.
    longest: AtomicU64,
    since: AtomicU64,
    /// As it was last written. Locked while it is written.
    manifest: Mutex<Manifest>,
    /// Locked while a snapshot is made. True after the final one, which a late periodic one must not replace.
    saving: Mutex<bool>,
    /// Locked while a transaction runs. Journals change, and snapshots are stored, only between transactions.
    transaction: Mutex<()>,
}

impl Directory {
    /// Goes on from what was found. The caller has opened the tokens, and [saves](Self::save) before anything changes.
    pub(super) fn open(claim: Claim, found: &Found) -> Self {
        #[cfg(unix)]
        for file in [TOKENS, TOKENS_LOCK].map(|name| claim.path.join(name)) {
            // It may belong to another user, or be about to be repaired. Tokens are no secret.
            let _ = fs::set_permissions(file, fs::Permissions::from_mode(PRIVATE));
        }
        let longest = millis_up(found.quiet);
        Self {
            claim,
            journal: Mutex::new(None),
            longest: AtomicU64::new(longest),
            since: AtomicU64::new(longest),
            manifest: Mutex::new(Manifest {
                longest,
                journal: found.journal,
            }),
            saving: Mutex::new(false),
            transaction: Mutex::new(()),
        }
    }

    /// Called before a lock is granted for so long, or prolonged to it.
    pub(super) fn cover(&self, ttl: Duration) -> io::Result<()> {
        let ttl = millis_up(ttl);
        // Partner: `save`, which lowers `longest` and then looks at `since`. If this command goes by the old number, that
        // look finds its TTL.
        self.since.fetch_max(ttl, Ordering::SeqCst);
        if ttl <= self.longest.load(Ordering::SeqCst) {
            return Ok(());
        }
        let mut manifest = self.manifest.lock();
        if ttl > self.longest.load(Ordering::SeqCst) {
            // Some room, so that TTLs which rise slowly are not written each time.
            self.write_longest(&mut manifest, ttl.saturating_add(ttl / 2))?;
        }
        Ok(())
    }

    /// Writes the manifest, which shows that the directory is not a new one.
    pub(super) fn write_manifest(&self) -> io::Result<()> {
        let mut manifest = self.manifest.lock();
        let longest = manifest.longest;
        self.write_longest(&mut manifest, longest)
    }

    fn write_longest(&self, manifest: &mut Manifest, longest: u64) -> io::Result<()> {
        let new = Manifest {
            longest,
            ..*manifest
        };
        replace(&self.claim.path.join(MANIFEST), &encode_as(2, &new)?)?;
        *manifest = new;
        self.longest.store(longest, Ordering::SeqCst);
        Ok(())
    }

    /// Called when locks without a TTL change, before the client is told.
    pub(super) fn note(&self, changes: Vec<Change>) -> io::Result<()> {
        match &mut *self.journal.lock() {
            Some(journal) => journal.append(changes),
            None => Err(io::Error::other("the directory has no snapshot yet")),
        }
    }

    /// Runs commands whose changes are stored together. No other command may run meanwhile.
    pub(super) fn atomically(&self, commands: impl FnOnce()) {
        let _running = self.transaction.lock();
        self.journal.lock().iter_mut().for_each(Journal::begin);
        commands();
        if let Err(error) = self.journal.lock().iter_mut().try_for_each(Journal::commit) {
            // The changes can't be undone, and no client has seen them yet.
            tracing::error!(%error, "a transaction can't be stored, so the server stops: check the disk");
            std::process::exit(1);
        }
    }

    /// Saves the locks that `collect` returns. For the time `quiet`, unknown locks may be out. If this snapshot
    /// `is_final`, no command runs any more.
    pub(super) fn save(
        &self,
        collect: impl FnOnce() -> Locks,
        quiet: Duration,
        is_final: bool,
    ) -> io::Result<()> {
        let mut has_ended = self.saving.lock();
        if *has_ended {
            return Ok(());
        }
        *has_ended = is_final;
        let path = &self.claim.path;
        // A lock that is granted from now on may be missed below.
        self.since.store(millis_up(quiet), Ordering::SeqCst);
        let number = self.manifest.lock().journal.saturating_add(1);
        let journal = Journal::create(&journal_path(path, number))?;
        self.manifest.lock().journal = number;
        self.write_manifest()?;
        {
            let _idle = self.transaction.lock();
            *self.journal.lock() = Some(journal);
        }
        let snapshot = Snapshot {
            journal: number,
            tokens: reserved(path)?.unwrap_or(0),
            is_final,
            locks: collect(),
        };
        // It may have half of a transaction. The journal has the whole of it after this.
        drop(self.transaction.lock());
        replace(&path.join(SNAPSHOT), &encode_as(2, &snapshot)?)?;
        for old in found::journals(path)?
            .into_iter()
            .filter(|old| *old < number)
        {
            fs::remove_file(journal_path(path, old))?;
        }
        let mut manifest = self.manifest.lock();
        let low = self.since.load(Ordering::SeqCst);
        if low < manifest.longest {
            // From now on, a longer TTL waits for the manifest. One that went by the old number is in `since`.
            self.longest.fetch_min(low, Ordering::SeqCst);
            self.write_longest(&mut manifest, self.since.load(Ordering::SeqCst))?;
        }
        Ok(())
    }
}

/// A record of format 1, which the nodes of a cluster leave in the store.
#[cfg(feature = "cluster")]
pub(super) fn encode(value: &impl serde::Serialize) -> io::Result<Vec<u8>> {
    encode_as(1, value)
}

fn journal_path(path: &Path, number: u64) -> PathBuf {
    path.join(format!("{JOURNAL}{number}"))
}

/// Replaces a file as a whole: a crash leaves the old one or the new one. One thread at a time replaces the same file.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let new = path.with_extension("new");
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    options.mode(PRIVATE);
    // A crash may have left one, with other permissions.
    let _ = fs::remove_file(&new);
    let written = options
        .write(true)
        .create_new(true)
        .open(&new)
        .and_then(|mut file| {
            file.write_all(bytes)?;
            file.sync_all()?;
            fs::rename(&new, path)?;
            sync_directory(path.parent().unwrap_or(Path::new(".")))?;
            Ok(file)
        });
    // Half a file would keep a full disk full.
    written
        .inspect_err(|_| _ = fs::remove_file(&new))
        .map_err(about(path))
}

fn sync_directory(path: &Path) -> io::Result<()> {
    if cfg!(unix) {
        File::open(path)?.sync_all()?;
    }
    Ok(())
}

/// Adds the path to an error.
fn about(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Rounded up, so that no lock ends early.
pub(super) fn millis_up(time: Duration) -> u64 {
    let part = time.subsec_nanos().div_ceil(1_000_000);
    time.as_secs()
        .saturating_mul(1000)
        .saturating_add(part.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(name: &str, left: Option<u64>) -> Saved {
        Saved {
            db: 1,
            name: name.into(),
            value: b"\xff\0".to_vec(),
            left,
            mode: SavedMode::Permit(3),
        }
    }

    fn read(path: &Path) -> Found {
        let found = Found::read(path).expect("it can be read");
        assert!(found.damage.is_empty(), "{found:?}");
        found
    }

    fn open(path: &Path) -> (Directory, Found) {
        let (claim, found) = (Claim::new(path).expect("it is free"), read(path));
        tenure::reservation::File::open(path.join(TOKENS)).expect("it is free");
        let directory = Directory::open(claim, &found);
        if found.is_new {
            directory
                .save(Locks::default, Duration::ZERO, false)
                .expect("saved");
        }
        (directory, found)
    }

    #[test]
    fn what_was_saved_and_noted_is_found_again() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("new");
        let (first, found) = open(&path);
        assert_eq!((found.locks.held.len(), found.quiet), (0, Duration::ZERO));
        let gone = Change::Gone {
            db: 0,
            name: vec![],
            value: vec![1],
        };
        first
            .note(vec![Change::Taken(lock("before", None))])
            .expect("noted");
        first
            .save(
                || Locks {
                    held: vec![lock("a", Some(5))],
                    unconfirmed: vec![],
                },
                Duration::ZERO,
                false,
            )
            .expect("saved");
        first
            .note(vec![Change::Taken(lock("b", None))])
            .expect("noted");
        first.note(vec![gone.clone()]).expect("noted");
        first.cover(Duration::from_secs(1)).expect("noted");
        drop(first);
        for _ in 0..2 {
            let (_, found) = open(&path);
            assert_eq!(found.locks.held, [lock("a", Some(5))]);
            assert_eq!(
                found.changes,
                [Change::Taken(lock("b", None)), gone.clone()]
            );
            assert_eq!(found.quiet, Duration::from_millis(1_500));
        }
        let (last, _) = open(&path);
        last.save(Locks::default, Duration::from_millis(7), true)
            .expect("saved");
        drop(last);
        let (last, found) = open(&path);
        assert_eq!(found.quiet, Duration::from_millis(7), "it is not over yet");
        last.save(Locks::default, Duration::ZERO, true)
            .expect("saved");
        let found = read(&path);
        assert_eq!((found.locks.held.len(), found.changes.len()), (0, 0));
        assert_eq!(found.quiet, Duration::ZERO);
    }

    #[test]
    fn a_crash_leaves_all_changes_of_a_transaction_or_none() {
        let directory = tempfile::tempdir().expect("a directory");
        let (open, _) = open(directory.path());
        let changes = ["a", "b"].map(|name| Change::Taken(lock(name, None)));
        open.atomically(|| {
            for change in &changes {
                open.note(vec![change.clone()]).expect("noted");
                assert_eq!(read(directory.path()).changes, []);
            }
        });
        assert_eq!(read(directory.path()).changes, changes);
    }

    /// A snapshot lowers the longest TTL to that of locks which it may have missed.
    #[test]
    fn a_ttl_is_covered_until_a_snapshot_has_its_lock() {
        let directory = tempfile::tempdir().expect("a directory");
        let quiet = || read(directory.path()).quiet;
        let (open, _) = open(directory.path());
        open.cover(Duration::from_secs(100)).expect("noted");
        assert_eq!(quiet(), Duration::from_secs(150));
        let during = || {
            open.cover(Duration::from_secs(10))
                .expect("covered already");
            Locks::default()
        };
        open.save(during, Duration::ZERO, false).expect("saved");
        assert_eq!(quiet(), Duration::from_secs(10));
        open.save(Locks::default, Duration::ZERO, false)
            .expect("saved");
        assert_eq!(quiet(), Duration::ZERO);
        open.cover(Duration::from_secs(1)).expect("noted");
        assert_eq!(quiet(), Duration::from_millis(1_500));
    }
}
