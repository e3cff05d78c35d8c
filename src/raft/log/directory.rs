//! The data directory: its lock, and the atomic replacement of its log.
//!
//! A new log is built in `log.tmp`, and renamed to `log.new` when it is complete. It counts once
//! `tokens` says that the directory has format 3. A start after a crash finishes the remaining
//! steps, or else begins again.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Formats 1 and 2 have their tokens in this file, and do not start if they can't read it.
pub(crate) const TOKENS: &str = "tokens";

/// The kind of program whose batches a log has. Neither can read those of the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DirectoryOwner {
    LockServer,
    GroupMember,
}

impl DirectoryOwner {
    /// The content of the file [`TOKENS`].
    fn line(self) -> &'static [u8] {
        match self {
            Self::LockServer => b"This data directory has format 3. Its tokens are in the log.\n",
            Self::GroupMember => b"This data directory is of a `Group`, and has format 1.\n",
        }
    }
}

/// What a log has to know about its owner.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Format {
    pub(crate) owner: DirectoryOwner,
    /// Reads what the sync point keeps of a batch.
    pub(crate) stamp: fn(&[u8]) -> Option<OwnerStamp>,
    /// The error of all calls while nothing can be stored.
    pub(crate) refusal: &'static str,
}

/// The owner's time in milliseconds, and its last token.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnerStamp {
    pub(crate) time: u64,
    pub(crate) last_token: u64,
}

/// A directory that no other process uses.
#[derive(Debug)]
pub(crate) struct DataDirectory {
    /// Absolute, since the program may change its working directory.
    pub(crate) path: PathBuf,
    pub(super) format: Format,
    lock: Option<File>,
    /// The process that took the lock.
    process: u32,
}

impl Drop for DataDirectory {
    /// Closing the file is not enough: a child process that another thread is just starting has a
    /// copy of it.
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

impl DataDirectory {
    /// Creates the directory if there is none.
    pub(crate) fn lock(path: &Path, format: Format) -> io::Result<Self> {
        create_directory(path)?;
        // Where a directory can't be locked, the lock of the database has to do.
        let lock = File::open(path).ok();
        if let Some(Err(fs::TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock) {
            return Err(in_use(path));
        }
        let path = std::path::absolute(path).map_err(about(path))?;
        let directory = Self {
            path,
            format,
            lock,
            process: std::process::id(),
        };
        directory.check_owner()?;
        if directory.announces_log() && directory.path.join("log.new").exists() {
            directory.finish_replacement()?;
        }
        Ok(directory)
    }

    /// The earlier formats of the lock server have other lines.
    fn check_owner(&self) -> io::Result<()> {
        let Ok(line) = fs::read(self.path.join(TOKENS)) else {
            return Ok(());
        };
        let why = match (
            self.format.owner,
            line == DirectoryOwner::GroupMember.line(),
        ) {
            (DirectoryOwner::LockServer, true) => "a member of a `Group` has used this directory",
            (DirectoryOwner::GroupMember, false) => {
                "a lock server or a later version has used this directory"
            }
            _ => return Ok(()),
        };
        let why = format!("{why}: choose another one");
        Err(about(&self.path)(io::Error::new(
            io::ErrorKind::InvalidInput,
            why,
        )))
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    /// Whether the file of tokens says that there is a log.
    pub(crate) fn announces_log(&self) -> bool {
        fs::read(self.path.join(TOKENS)).is_ok_and(|bytes| bytes == self.format.owner.line())
    }

    pub(crate) fn has_log(&self) -> bool {
        self.announces_log() || self.log().exists()
    }

    pub(crate) fn announce_log(&self) -> io::Result<()> {
        let new = self.path.join("tokens.new");
        let mut file = create_file(&new)?;
        file.write_all(self.format.owner.line())
            .and_then(|()| file.sync_all())
            .map_err(about(&new))?;
        self.rename("tokens.new", TOKENS)
    }

    /// Replaces the log by the one that `build` writes into an empty directory. A former log is
    /// kept as `log.old`.
    pub(super) fn replace_log(
        &self,
        build: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        self.remove("log.tmp")?;
        self.remove("log.new")?;
        let new = self.path.join("log.tmp");
        create_directory(&new)?;
        // Half a log would keep a full disk full.
        build(&new).inspect_err(|_| _ = self.remove("log.tmp"))?;
        sync_directory(&new)?;
        self.rename("log.tmp", "log.new")?;
        self.announce_log()?;
        self.finish_replacement()?;
        // The directory itself may be new. Its parent need not be readable.
        let _ = self.path.parent().map(sync_directory);
        Ok(())
    }

    fn finish_replacement(&self) -> io::Result<()> {
        if self.log().exists() {
            self.remove("log.old")?;
            self.rename("log", "log.old")?;
        }
        self.rename("log.new", "log")
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let to = self.path.join(to);
        fs::rename(self.path.join(from), &to).map_err(about(&to))?;
        sync_directory(&self.path)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.path.join(name);
        match fs::remove_dir_all(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(about(&path)),
        }
    }
}

pub(super) fn in_use(path: &Path) -> io::Error {
    let why = "another server uses this directory: stop it, or choose another one";
    about(path)(io::Error::new(io::ErrorKind::ResourceBusy, why))
}

pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    builder.mode(0o700);
    builder.recursive(true).create(path).map_err(about(path))
}

/// Only the owner may read the files: the value of a lock is all that it takes to release it.
pub(crate) fn create_file(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    options.mode(0o600);
    options
        .write(true)
        .create(true)
        .truncate(true)
        .open(path)
        .map_err(about(path))
}

pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    if cfg!(unix) {
        File::open(path)
            .and_then(|directory| directory.sync_all())
            .map_err(about(path))?;
    }
    Ok(())
}

/// Adds the path to an error.
pub(crate) fn about(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
