//! Distinguishes a copied directory from the original. Every call blocks.
//!
//! - **New files.** The file `origin` holds the times at which the database and its mark were
//!   created. Their copies are created later. The mark changes with each write, so a restore of
//!   only the changed files replaces it too.
//! - **Files that are overwritten in place** keep those times. So each start and each shutdown
//!   creates the file `run` anew, with its own time of creation. An older content does not match.
//! - **A copy of the last run, which has crashed**, has the right `run`. But overwriting changes
//!   the status time of a file, which no program can set. So does `chown`. If the permissions have
//!   changed too, the directory counts as the original, and only skips tokens.
//!
//! Where a file system has no times of creation, the numbers of inodes stand in for them. A
//! snapshot of a whole disk keeps all of this, and passes for the original.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write};
#[cfg(unix)]
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

use super::database::{ENTRIES, MARK};
use super::directory::{about, create_file, sync_directory};
use super::entry::{seal, unseal};

const ORIGIN: &str = "origin";
const RUN: &str = "run";
/// An empty file: the log may have lost tokens, and no batch is known to have skipped them.
const SKIP: &str = "skip";

/// The folder of a log.
#[derive(Clone, Debug)]
pub(crate) struct Origin(PathBuf);

/// The content of the file `run`.
#[derive(Serialize, Deserialize)]
struct Run {
    identity: u128,
    permissions: [u32; 3],
    origin_status: StatusTime,
    /// After a shutdown: the bytes of the mark.
    last_mark: Option<Vec<u8>>,
}

/// What has happened to the files since the last run.
enum Finding {
    Untouched,
    /// Their status has changed, most likely for another reason than a restore.
    Touched,
    Overwritten,
}

/// Seconds and nanoseconds.
type StatusTime = (i64, i64);

/// A number that differs between a file and its copy.
#[cfg_attr(
    unix,
    expect(clippy::unnecessary_wraps, reason = "it can fail elsewhere")
)]
fn identity(file: &Metadata) -> io::Result<u128> {
    match file.created() {
        Ok(time) => Ok(time
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_nanos()),
        #[cfg(unix)]
        Err(_) => Ok(file.ino().into()),
        #[cfg(not(unix))]
        Err(error) => Err(error),
    }
}

/// When the file has last changed in any way, and whether that change was a write.
#[cfg(unix)]
fn last_change(file: &Metadata) -> (StatusTime, bool) {
    let status = (file.ctime(), file.ctime_nsec());
    (status, status == (file.mtime(), file.mtime_nsec()))
}

#[cfg(not(unix))]
fn last_change(_: &Metadata) -> (StatusTime, bool) {
    ((0, 0), true)
}

#[cfg(unix)]
fn permissions(file: &Metadata) -> [u32; 3] {
    [file.uid(), file.gid(), file.mode()]
}

#[cfg(not(unix))]
fn permissions(_: &Metadata) -> [u32; 3] {
    [0; 3]
}

impl Origin {
    pub(crate) fn of(folder: &Path) -> Self {
        Self(folder.to_owned())
    }

    fn metadata(&self, name: &str) -> io::Result<Metadata> {
        fs::metadata(self.0.join(name))
    }

    fn creation(&self) -> io::Result<String> {
        let of = |name| identity(&self.metadata(name)?);
        Ok(format!("{} {}\n", of(ENTRIES)?, of(MARK)?))
    }

    /// The content of the file `origin`, if that is intact.
    fn claim(&self) -> Option<String> {
        let text = fs::read_to_string(self.0.join(ORIGIN)).ok()?;
        text.ends_with('\n').then_some(text)
    }

    /// Begins a run. Call it before the log is written. A directory without an intact `origin`
    /// becomes the original.
    pub(crate) fn open(&self) -> io::Result<()> {
        if self.claim().is_none() {
            self.adopt();
            return Ok(());
        }
        match self.examine().unwrap_or(Finding::Untouched) {
            Finding::Untouched => {}
            Finding::Touched => self.set_must_skip_tokens(true)?,
            Finding::Overwritten => {
                // In place, which needs no space on a full disk. Then it matches no files.
                let path = self.0.join(ORIGIN);
                let spoil = |mut file: File| file.write_all(b"-").and_then(|()| file.sync_all());
                let file = OpenOptions::new().write(true).open(&path);
                file.and_then(spoil).map_err(about(&path))?;
            }
        }
        self.write_run(None);
        Ok(())
    }

    /// Ends a run. Call it after the last write.
    pub(super) fn close(&self) {
        self.write_run(fs::read(self.0.join(MARK)).ok());
    }

    /// Whether the directory of this run is a copy.
    pub(crate) fn is_copy(&self) -> bool {
        self.claim()
            .is_some_and(|claim| self.creation().is_ok_and(|creation| creation != claim))
    }

    fn examine(&self) -> io::Result<Finding> {
        let Some(run) = unseal::<Run>(0, &fs::read(self.0.join(RUN))?) else {
            return Ok(Finding::Untouched);
        };
        let file = self.metadata(RUN)?;
        let has_shut_down = run.last_mark == Some(fs::read(self.0.join(MARK))?);
        if run.identity != identity(&file)? {
            return Ok(Finding::Overwritten);
        } else if has_shut_down && file.created().is_ok() {
            // The number of an inode would prove nothing, since it is often used again.
            return Ok(Finding::Untouched);
        }
        let (origin_status, _) = last_change(&self.metadata(ORIGIN)?);
        let (run_status, was_run_written) = last_change(&file);
        let (mark_status, was_mark_written) = last_change(&self.metadata(MARK)?);
        // `rsync --inplace` leaves the unchanged files alone, and sets the times of the others.
        let is_mark_restored = was_run_written && !was_mark_written && mark_status > run_status;
        Ok(if origin_status == run.origin_status && !is_mark_restored {
            Finding::Untouched
        } else if permissions(&file) == run.permissions {
            Finding::Overwritten
        } else {
            Finding::Touched
        })
    }

    /// A failure leaves no intact file, and so no claim.
    fn write_run(&self, last_mark: Option<Vec<u8>>) {
        let path = self.0.join(RUN);
        let _ = fs::remove_file(&path);
        let _ = create_file(&path).and_then(|mut file| {
            let run = Run {
                identity: identity(&file.metadata()?)?,
                permissions: permissions(&file.metadata()?),
                origin_status: last_change(&self.metadata(ORIGIN)?).0,
                last_mark,
            };
            file.write_all(&seal(0, &run))?;
            file.sync_all()
        });
    }

    /// Makes this directory the original.
    pub(crate) fn adopt(&self) {
        let _ = fs::remove_file(self.0.join(RUN));
        // A failure leaves no claim, or the old one. The next start tries again.
        let _ = create_file(&self.0.join(ORIGIN)).and_then(|mut file| {
            file.write_all(self.creation()?.as_bytes())?;
            file.sync_all()
        });
        self.write_run(None);
    }

    pub(crate) fn must_skip_tokens(&self) -> bool {
        self.0.join(SKIP).exists()
    }

    pub(crate) fn set_must_skip_tokens(&self, must_skip: bool) -> io::Result<()> {
        let path = self.0.join(SKIP);
        if must_skip {
            create_file(&path)?;
            sync_directory(&self.0)
        } else {
            fs::remove_file(&path).map_err(about(&path))
        }
    }
}
