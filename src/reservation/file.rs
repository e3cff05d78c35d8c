//! Tokens from a file.
//!
//! ```text
//! format.rs  the line in the file, and its validation
//! disk.rs    how a file is replaced atomically and durably, one system call a step
//! store.rs   when the line is replaced, and the consequences of a failure
//! lock.rs    the lock that keeps other processes from the file
//! ```

pub(crate) mod disk;
mod format;
pub(crate) mod lock;
mod store;
#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;

use std::fs;
use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use self::disk::{FileSteps, System, beside, directory_of};
use self::lock::FileLock;
use self::store::{MarkFile, failed, storage};
use super::{Block, Reservation, ReservationError};
use crate::types::FencingToken;

/// A file that remembers the highest token that was handed out: tokens that outlive the process, on
/// one node.
///
/// One process at a time has it. Opening it a second time is an error, in the same process too.
/// When the process ends for any reason, the next one can open the file at once, and is handed
/// blocks above all before. There is no term, so the authority is not lost while the process runs.
///
/// A child that is forked, and continues without `exec`, has a copy. It is handed tokens when its
/// parent has ended or has dropped the file, and gets [`Held`](ReservationError::Held) before. A
/// copy that the child does not use keeps other processes from the file after the parent's end:
/// have the child drop it.
///
/// # Files
///
/// - `path`: one line of text with the high-water mark and a checksum. For every block, the new
///   line is written to `path.tmp` and synced, replaces the old one, and the directory is synced.
///   Only then is the block handed out. A `path.tmp` that was left by a crash does no harm.
/// - `path.lock`: locked while the file is open; it names the process. **Never remove it**, except
///   together with `path`, to begin anew.
///
/// This is format 1, which all later versions open.
///
/// A file that is empty, torn, altered or something else is [`Corrupt`](ReservationError::Corrupt).
/// So is one that is missing although it was there before: the lock file shows that. Neither is
/// taken for a new one. An old copy can't be distinguished from the current file: after restoring a
/// backup, open it with [`FileOptions::above`].
///
/// When the disk is full or can't be written to, the error is
/// [`Storage`](ReservationError::Storage), and nothing has been handed out. The next try works when
/// the cause is gone. If the system can't say whether the high-water mark has become durable, its
/// tokens are given up.
///
/// # File systems
///
/// Use a local file system that keeps synced content. Links to the file are followed, and the three
/// files are in the directory that they lead to. The locks of some network file systems are not
/// reliable; there, use a backend that was made for several nodes. On systems other than Unix,
/// directories are not synced: after a power failure (not a crash of the process), it is up to the
/// file system that a high-water mark is still in its place.
///
/// # Cost
///
/// A block takes two syncs: up to some milliseconds, in a thread of the manager. Grants don't wait
/// for it.
///
/// ```
/// use std::num::NonZeroU64;
/// use tenure::reservation::{File, Reservation, ReservationError};
///
/// # let directory = tempfile::tempdir()?;
/// let path = directory.path().join("shard-7");
/// let thousand = NonZeroU64::new(1000).unwrap();
/// let mut tokens = File::open(&path)?;
/// assert_eq!(tokens.reserve(thousand)?.first().get(), 1);
/// assert!(matches!(File::open(&path), Err(ReservationError::Held { .. })));
///
/// drop(tokens); // or the process is killed
/// assert_eq!(File::open(&path)?.reserve(thousand)?.first().get(), 1001);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct File {
    store: MarkFile<System>,
    lock: FileLock,
}

impl File {
    /// Opens the file, or creates it if there never was one.
    ///
    /// It takes some system calls; two syncs, and two more when it is created.
    ///
    /// # Errors
    ///
    /// [`Held`](ReservationError::Held) if it is open, [`Corrupt`](ReservationError::Corrupt) if it
    /// has no high-water mark, or is missing although it was there, and
    /// [`Storage`](ReservationError::Storage) if the system won't let it be read, locked or
    /// created.
    ///
    /// ```
    /// use tenure::reservation::File;
    ///
    /// # let directory = tempfile::tempdir()?;
    /// # let path = directory.path().join("shard-7");
    /// let tokens = File::open(path)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open(path: impl AsRef<Path>) -> Result<Self, ReservationError> {
        Self::options().open(path)
    }

    /// Options for opening a file.
    ///
    /// ```
    /// let options = tenure::reservation::File::options().create(false);
    /// ```
    #[must_use]
    pub const fn options() -> FileOptions {
        FileOptions {
            create: true,
            above: 0,
        }
    }
}

impl Reservation for File {
    fn has_term(&self) -> bool {
        false
    }

    fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
        if self.lock.is_inherited() {
            self.lock.take_over()?;
            self.store.catch_up()?;
            self.lock.sign()?;
        }
        self.lock.check()?;
        self.store.reserve(tokens)
    }
}

/// How to open a [`File`].
///
/// ```
/// use tenure::FencingToken;
/// use tenure::reservation::File;
///
/// # let directory = tempfile::tempdir()?;
/// # let path = directory.path().join("shard-7");
/// let tokens = File::options().above(FencingToken::new(5_000_000)?).open(path)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct FileOptions {
    create: bool,
    above: u64,
}

impl FileOptions {
    /// Whether to create the file if there never was one; by default, it is created.
    ///
    /// ```
    /// use tenure::reservation::{File, ReservationError};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// # let path = directory.path().join("shard-7");
    /// let opened = File::options().create(false).open(path);
    /// assert!(matches!(opened, Err(ReservationError::Corrupt { .. })));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub const fn create(mut self, create: bool) -> Self {
        self.create = create;
        self
    }

    /// Hands out tokens above that one only, even if the high-water mark in the file is lower.
    ///
    /// This is for the first file of a shard that had its tokens from elsewhere, and for a restored
    /// backup.
    ///
    /// ```
    /// use std::num::NonZeroU64;
    /// use tenure::FencingToken;
    /// use tenure::reservation::{File, Reservation};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// # let path = directory.path().join("shard-7");
    /// let mut tokens = File::options().above(FencingToken::new(5_000_000)?).open(path)?;
    /// assert_eq!(tokens.reserve(NonZeroU64::MIN)?.first().get(), 5_000_001);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub const fn above(mut self, token: FencingToken) -> Self {
        self.above = token.get();
        self
    }

    /// Opens the file.
    ///
    /// # Errors
    ///
    /// Those of [`File::open`]; and a file that is not to be created, and not there, is
    /// [`Corrupt`](ReservationError::Corrupt).
    ///
    /// ```
    /// use tenure::reservation::File;
    ///
    /// # let directory = tempfile::tempdir()?;
    /// # let path = directory.path().join("shard-7");
    /// File::options().create(true).open(&path)?;
    /// File::options().create(false).open(&path)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open(&self, path: impl AsRef<Path>) -> Result<File, ReservationError> {
        let path = path.as_ref();
        let path = resolve(path).map_err(|error| failed("open", path, &error))?;
        let mut lock = FileLock::acquire(beside(&path, ".lock"))?;
        let first = match (self.create, lock.is_used()) {
            (true, false) => Ok(self.above),
            (true, true) => Err("is not there, but it was, as its lock file says"),
            (false, _) => Err("is not there, and is not to be created"),
        };
        let mut store = MarkFile::open(System, path.clone(), first)?;
        store.raise(self.above)?;
        // The high-water mark may be one that was never synced, and neither step writes if it is
        // high enough.
        System.sync_name(&path).map_err(|error| storage(&error))?;
        lock.sign()?;
        Ok(File { store, lock })
    }
}

/// The file's path without links, so that all processes use the same lock, and no link is replaced
/// by a file.
fn resolve(path: &Path) -> io::Result<PathBuf> {
    match fs::canonicalize(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
        Ok(found) => {
            // Before a lock is put beside a directory or a pipe.
            disk::regular(&found)?;
            return Ok(found);
        }
    }
    if fs::symlink_metadata(path).is_ok() {
        return Err(io::Error::other("it is a link to nothing"));
    }
    let name = path
        .file_name()
        .ok_or_else(|| io::Error::other("it has no file name"))?;
    Ok(fs::canonicalize(directory_of(path))?.join(name))
}
