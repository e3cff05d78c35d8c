//! The open data directory: its journal, manifest and snapshots.

use std::fs::{self, File};
use std::io;
#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::contents::{self, Contents, reserved};
use super::files::{MANIFEST, SNAPSHOT, about, journal_path, replace};
#[cfg(unix)]
use super::files::{PRIVATE, TOKENS, TOKENS_LOCK};
use super::format::{Change, Locks, Manifest, Snapshot, encode_as, millis_up};
use super::journal::Journal;

/// A directory that no other process uses, even if its lock file was deleted.
#[derive(Debug)]
pub(crate) struct DirectoryLock {
    /// Absolute, since the program may change its working directory.
    path: PathBuf,
    lock: Option<File>,
    /// The process that took the lock.
    process: u32,
}

impl Drop for DirectoryLock {
    /// Closing the file is not enough: a child process that another thread is just starting has a copy of it.
    fn drop(&mut self) {
        if let Some(lock) = self
            .lock
            .as_ref()
            .filter(|_| self.process == std::process::id())
        {
            let _ = lock.unlock();
        }
    }
}

impl DirectoryLock {
    /// Creates the directory if there is none.
    pub(crate) fn new(path: &Path) -> io::Result<Self> {
        let mut builder = fs::DirBuilder::new();
        #[cfg(unix)]
        builder.mode(0o700);
        builder.recursive(true).create(path).map_err(about(path))?;
        // Where a directory can't be locked, the lock file of the tokens has to do.
        let lock = File::open(path).ok();
        if let Some(Err(fs::TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock) {
            let why = "another server uses this directory: stop it, or choose another one";
            return Err(about(path)(io::Error::new(
                io::ErrorKind::ResourceBusy,
                why,
            )));
        }
        Ok(Self {
            path: std::path::absolute(path).map_err(about(path))?,
            lock,
            process: std::process::id(),
        })
    }
}

/// The directory, while the server runs.
#[derive(Debug)]
pub(crate) struct Directory {
    owner: DirectoryLock,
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
    /// A commit has failed, so the memory has changes that the disk must never get. Written under `transaction`.
    poisoned: AtomicBool,
}

impl Directory {
    /// Goes on from what was found. The caller has opened the tokens, and [saves](Self::save) before anything changes.
    pub(crate) fn open(owner: DirectoryLock, contents: &Contents) -> Self {
        #[cfg(unix)]
        for file in [TOKENS, TOKENS_LOCK].map(|name| owner.path.join(name)) {
            // It may belong to another user, or be about to be repaired. Tokens are no secret.
            let _ = fs::set_permissions(file, fs::Permissions::from_mode(PRIVATE));
        }
        let longest = millis_up(contents.recovery_wait);
        Self {
            owner,
            journal: Mutex::new(None),
            longest: AtomicU64::new(longest),
            since: AtomicU64::new(longest),
            manifest: Mutex::new(Manifest {
                longest,
                journal: contents.journal,
            }),
            saving: Mutex::new(false),
            transaction: Mutex::new(()),
            poisoned: AtomicBool::new(false),
        }
    }

    /// Called before a lock is granted with this TTL, or renewed to it.
    pub(crate) fn record_ttl(&self, ttl: Duration) -> io::Result<()> {
        let ttl = millis_up(ttl);
        // Partner: `save`, which lowers `longest` and then looks at `since`. If this command goes by the old number,
        // that look finds its TTL.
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
    pub(crate) fn write_manifest(&self) -> io::Result<()> {
        let mut manifest = self.manifest.lock();
        let longest = manifest.longest;
        self.write_longest(&mut manifest, longest)
    }

    fn write_longest(&self, manifest: &mut Manifest, longest: u64) -> io::Result<()> {
        let new = Manifest {
            longest,
            ..*manifest
        };
        replace(&self.owner.path.join(MANIFEST), &encode_as(2, &new)?)?;
        *manifest = new;
        self.longest.store(longest, Ordering::SeqCst);
        Ok(())
    }

    /// Called when locks without a TTL change, before the reply.
    pub(crate) fn append(&self, changes: Vec<Change>) -> io::Result<()> {
        match &mut *self.journal.lock() {
            Some(journal) => journal.append(changes),
            None => Err(io::Error::other("the directory has no snapshot yet")),
        }
    }

    /// Runs commands whose changes are stored together. No other command may run meanwhile.
    ///
    /// After an error the changes can't be undone. The caller must stop the server before a client sees them, and no
    /// snapshot is stored any more.
    pub(crate) fn atomically(&self, commands: impl FnOnce()) -> io::Result<()> {
        let _running = self.transaction.lock();
        self.journal.lock().iter_mut().for_each(Journal::begin);
        commands();
        let committed = self.journal.lock().iter_mut().try_for_each(Journal::commit);
        committed.inspect_err(|_| self.poisoned.store(true, Ordering::Relaxed))
    }

    /// Waits for the running transaction, and fails if a commit has failed.
    fn check_committed(&self) -> io::Result<()> {
        let _idle = self.transaction.lock();
        if self.poisoned.load(Ordering::Relaxed) {
            return Err(io::Error::other("a transaction could not be stored"));
        }
        Ok(())
    }

    /// Makes all later commits fail, as a broken disk does.
    #[cfg(test)]
    pub(crate) fn fail_commits(&self) {
        self.journal
            .lock()
            .iter_mut()
            .for_each(|journal| journal.fails_commits = true);
    }

    /// Saves the locks that `collect` returns. For the time `recovery_wait`, clients may hold unknown locks. If this
    /// snapshot `is_final`, no command runs any more.
    pub(crate) fn save(
        &self,
        collect: impl FnOnce() -> Locks,
        recovery_wait: Duration,
        is_final: bool,
    ) -> io::Result<()> {
        let mut is_closed = self.saving.lock();
        if *is_closed {
            return Ok(());
        }
        self.check_committed()?;
        *is_closed = is_final;
        let path = &self.owner.path;
        // A lock that is granted from now on may be missed below.
        self.since.store(millis_up(recovery_wait), Ordering::SeqCst);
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
        self.check_committed()?;
        replace(&path.join(SNAPSHOT), &encode_as(2, &snapshot)?)?;
        for old in contents::journals(path)?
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

#[cfg(test)]
mod tests;
