//! The lock that keeps other processes from a file.
//!
//! It is a file of its own, since the other one is replaced with every high-water mark. It stays
//! forever: if it were removed, one process could hold the lock on the removed file, and the next
//! on a new one. It also shows whether there ever was a high-water mark: it is empty until the
//! first one is durable.

use std::fs::{self, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::process;
use std::thread;
use std::time::{Duration, Instant};

use super::disk::regular;
use super::store::failed;
use crate::reservation::ReservationError;
use crate::sync::process::Process;

/// How long a forked child waits for its parent to end. A parent that leaves its work to the child
/// ends within that.
const PARENT_EXIT_TIMEOUT: Duration = Duration::from_millis(500);

/// The lock on a file, until it is dropped.
#[derive(Debug)]
pub(crate) struct FileLock {
    file: fs::File,
    path: PathBuf,
    is_used: bool,
    process: Process,
}

impl FileLock {
    /// Locks it, or names the process that has locked it.
    pub(crate) fn acquire(path: PathBuf) -> Result<Self, ReservationError> {
        let file = open(&path).map_err(|error| failed("lock", &path, &error))?;
        match uninterrupted(|| file.try_lock()) {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let holder = holder(&file, &path);
                return Err(ReservationError::Held { holder });
            }
            Err(TryLockError::Error(error)) => return Err(failed("lock", &path, &error)),
        }
        // From here on it is unlocked when it is dropped.
        let mut lock = Self {
            file,
            path,
            is_used: false,
            process: Process::this(),
        };
        let metadata = lock.file.metadata();
        lock.is_used = metadata
            .map_err(|error| failed("look at", &lock.path, &error))?
            .len()
            > 0;
        Ok(lock)
    }

    /// Whether there ever was a high-water mark.
    pub(crate) fn is_used(&self) -> bool {
        self.is_used
    }

    /// Writes this process's number into the file, which also shows that there is a high-water
    /// mark.
    ///
    /// The text is always as long as the one before, so the file is never empty again.
    pub(crate) fn sign(&mut self) -> Result<(), ReservationError> {
        self.write_process_id()
            .map_err(|error| failed("write", &self.path, &error))?;
        self.is_used = true;
        self.process = Process::this();
        Ok(())
    }

    fn write_process_id(&mut self) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(0))?;
        self.file
            .write_all(format!("process {:010}\n", process::id()).as_bytes())?;
        self.file.sync_all()
    }

    /// Whether the lock belongs to the process from which this one was forked.
    pub(super) fn is_inherited(&self) -> bool {
        !self.process.is_this()
    }

    /// Locks the file for this process as soon as its parent has ended or unlocked it. The lock
    /// counts as this process's once it is signed.
    pub(super) fn take_over(&mut self) -> Result<(), ReservationError> {
        let until = Instant::now() + PARENT_EXIT_TIMEOUT;
        // Closes our copy of the parent's file, which would keep it locked after the parent's end.
        self.file = open(&self.path).map_err(|error| failed("lock", &self.path, &error))?;
        loop {
            match uninterrupted(|| self.file.try_lock()) {
                Ok(()) => return Ok(()),
                Err(TryLockError::WouldBlock) if Instant::now() < until => {
                    thread::sleep(PARENT_EXIT_TIMEOUT / 50);
                }
                Err(TryLockError::WouldBlock) => {
                    let holder = holder(&self.file, &self.path);
                    return Err(ReservationError::Held { holder });
                }
                Err(TryLockError::Error(error)) => return Err(failed("lock", &self.path, &error)),
            }
        }
    }

    /// Makes sure that another process that opens the file finds this lock.
    pub(crate) fn check(&self) -> Result<(), ReservationError> {
        match is_at(&self.file, &self.path) {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.lost("was replaced")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(self.lost("was removed")),
            Err(error) => Err(failed("look at", &self.path, &error)),
        }
    }

    fn lost(&self, how: &str) -> ReservationError {
        let reason = format!(
            "{} {how} while it was locked, so that another process may have the shard as well; stop all of \
             them, and make sure that no program removes that file",
            self.path.display()
        );
        ReservationError::Corrupt { reason }
    }
}

impl Drop for FileLock {
    /// Closing the file is not enough: a process that another thread is just starting has a copy of
    /// it, until it runs its own program. A forked child leaves the lock alone, since it belongs to
    /// the parent.
    fn drop(&mut self) {
        if self.process.is_this() {
            let _ = self.file.unlock();
        }
    }
}

/// Calls again for as long as signals interrupt the call: unlike reads and writes, locking does not
/// do so itself.
///
/// A network file system asks its server for the lock. A signal can end the call before the answer
/// is there.
pub(crate) fn uninterrupted(
    mut lock: impl FnMut() -> Result<(), TryLockError>,
) -> Result<(), TryLockError> {
    loop {
        match lock() {
            Err(TryLockError::Error(error)) if error.kind() == io::ErrorKind::Interrupted => {}
            answer => return answer,
        }
    }
}

fn open(path: &Path) -> io::Result<fs::File> {
    match regular(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut options = fs::OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    #[cfg(windows)]
    {
        use std::os::windows::fs::OpenOptionsExt;

        const FILE_SHARE_READ: u32 = 1;
        const FILE_SHARE_WRITE: u32 = 2;
        // Not `FILE_SHARE_DELETE`, which is there by default: while the file is open, no process
        // can remove or rename it.
        options.share_mode(FILE_SHARE_READ | FILE_SHARE_WRITE);
    }
    options.open(path)
}

/// The process that has locked it, if the file can be read: some systems don't allow it while it is
/// locked.
fn holder(mut file: &fs::File, path: &Path) -> String {
    let mut text = String::new();
    let process = match file.read_to_string(&mut text) {
        Ok(_) => text
            .strip_prefix("process ")
            .and_then(|number| number.trim_end().parse::<u32>().ok()),
        Err(_) => None,
    };
    let path = path.display();
    match process {
        Some(number) if number == process::id() => {
            format!("this process ({number}), which has locked {path}")
        }
        Some(number) => format!(
            "process {number}, which has locked {path} (if it has ended, a process that it forked has the lock still)"
        ),
        None => format!("another process, which has locked {path}"),
    }
}

#[cfg(unix)]
fn is_at(file: &fs::File, path: &Path) -> io::Result<bool> {
    use std::os::unix::fs::MetadataExt;

    let ours = file.metadata()?;
    let theirs = fs::metadata(path)?;
    Ok((ours.dev(), ours.ino()) == (theirs.dev(), theirs.ino()))
}

/// The file was opened so that it can't be removed meanwhile.
#[cfg(not(unix))]
fn is_at(_: &fs::File, path: &Path) -> io::Result<bool> {
    fs::metadata(path).map(|_| true)
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
