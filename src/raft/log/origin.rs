//! Distinguishes a copied directory from the original. Every call blocks.
//!
//! - **New files.** The file `origin` holds the times at which the database and its sync point were
//!   created. Their copies are created later. The sync point changes with each write, so a restore
//!   of only the changed files replaces it too.
//! - **Files that are overwritten in place** keep those times. So each start and each shutdown
//!   creates the file `run` anew, with its own time of creation. An older content does not match.
//! - **A copy of the last run, which has crashed**, has the right `run`. But the [`SyncWitness`] is
//!   then ahead of the log, or is not the file that `run` names.
//!
//! `chown`, `chmod`, `touch` and hard links change none of this. Nor does a snapshot of a whole
//! disk, which passes for the original.
//!
//! Two kinds of runs leave no such proof: those of 0.3, which have no witness, and those on a file
//! system without times of creation. The numbers of inodes stand in there, and are often used
//! again. After the crash of such a run, tokens are always skipped. The files count as copies if
//! their status times have changed and their permissions have not.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write};
#[cfg(unix)]
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};

use super::database::{ENTRIES, LogDatabase, SYNC_POINT};
use super::directory::{about, create_file, sync_directory};
use super::entry::{seal, unseal};
use super::sync_point::SyncPoint;
use super::witness::SyncWitness;

const ORIGIN: &str = "origin";
const RUN: &str = "run";
/// An empty file: the log may have lost tokens, and no batch is known to have skipped them.
const SKIP: &str = "skip";

/// The folder of a log.
#[derive(Clone, Debug)]
pub(crate) struct LogOrigin {
    folder: PathBuf,
    /// The [`identity`] of this run's witness.
    witness: Option<u128>,
}

/// The content of the file `run`. The identity of the witness follows, except in a file of 0.3.
#[derive(Serialize, Deserialize)]
struct RunFile {
    identity: u128,
    permissions: [u32; 3],
    origin_status: StatusTime,
    /// After a shutdown: the bytes of the sync point.
    last_sync_point: Option<Vec<u8>>,
}

/// What has happened to the files since the last run.
enum OriginFinding {
    Original,
    /// Nothing shows a restore, and nothing rules it out.
    Unproven,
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

fn identity_of_witness(witness: &SyncWitness) -> Option<u128> {
    identity(&witness.metadata().ok()?).ok()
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

impl LogOrigin {
    /// Begins a run. Call it before the log is written. A directory without an intact `origin`
    /// becomes the original. A full disk may have no room for a witness.
    pub(super) fn open(database: &LogDatabase) -> io::Result<(Self, Option<SyncWitness>)> {
        let folder = database.folder();
        let mut origin = Self::inspect(folder, Some(database))?;
        let witness =
            SyncWitness::reset(SyncWitness::find(folder)?, folder, database.synced()).ok();
        origin.witness = witness.as_ref().and_then(identity_of_witness);
        if origin.claim().is_some() {
            origin.write_run(None);
        } else {
            origin.adopt();
        }
        Ok((origin, witness))
    }

    /// Finds out what has happened to the files since the last run, and stores that. There is no
    /// `database` if it is damaged.
    pub(crate) fn inspect(folder: &Path, database: Option<&LogDatabase>) -> io::Result<Self> {
        let mut origin = Self {
            folder: folder.to_owned(),
            witness: None,
        };
        if origin.claim().is_none() {
            return Ok(origin);
        }
        let witness = SyncWitness::find(folder)?;
        origin.witness = witness.as_ref().and_then(identity_of_witness);
        let reached = match database {
            Some(database) => Some(database.synced()),
            None => SyncPoint::read(&folder.join(SYNC_POINT))?
                .map(|sync_point| (sync_point.version, sync_point.next)),
        };
        let finding = match witness.zip(reached) {
            Some((witness, reached)) if witness.synced > reached => OriginFinding::Overwritten,
            _ => origin.examine_run().unwrap_or(OriginFinding::Original),
        };
        match finding {
            OriginFinding::Original => {}
            OriginFinding::Unproven => origin.set_must_skip_tokens(true)?,
            OriginFinding::Overwritten => {
                // In place, which needs no space on a full disk. Then it matches no files.
                let path = folder.join(ORIGIN);
                let spoil = |mut file: File| file.write_all(b"-").and_then(|()| file.sync_all());
                let file = OpenOptions::new().write(true).open(&path);
                file.and_then(spoil).map_err(about(&path))?;
            }
        }
        Ok(origin)
    }

    fn metadata(&self, name: &str) -> io::Result<Metadata> {
        fs::metadata(self.folder.join(name))
    }

    fn creation(&self) -> io::Result<String> {
        let of = |name| identity(&self.metadata(name)?);
        Ok(format!("{} {}\n", of(ENTRIES)?, of(SYNC_POINT)?))
    }

    /// The content of the file `origin`, if that is intact.
    fn claim(&self) -> Option<String> {
        let text = fs::read_to_string(self.folder.join(ORIGIN)).ok()?;
        text.ends_with('\n').then_some(text)
    }

    /// Ends a run. Call it after the last write.
    pub(super) fn close(&self) {
        self.write_run(fs::read(self.folder.join(SYNC_POINT)).ok());
    }

    /// Whether the directory of this run is a copy.
    pub(crate) fn is_copy(&self) -> bool {
        self.claim()
            .is_some_and(|claim| self.creation().is_ok_and(|creation| creation != claim))
    }

    fn examine_run(&self) -> io::Result<OriginFinding> {
        let bytes = fs::read(self.folder.join(RUN))?;
        let without_witness = || Some((unseal(0, &bytes)?, None));
        let Some((run, witness)) =
            unseal::<(RunFile, Option<u128>)>(0, &bytes).or_else(without_witness)
        else {
            return Ok(OriginFinding::Original);
        };
        let file = self.metadata(RUN)?;
        let has_shut_down = run.last_sync_point == Some(fs::read(self.folder.join(SYNC_POINT))?);
        let is_witnessed = witness.is_some() && run.last_sync_point.is_none();
        if run.identity != identity(&file)? || is_witnessed && witness != self.witness {
            return Ok(OriginFinding::Overwritten);
        } else if (has_shut_down || is_witnessed) && file.created().is_ok() {
            return Ok(OriginFinding::Original);
        }
        let (origin_status, _) = last_change(&self.metadata(ORIGIN)?);
        let (run_status, was_run_written) = last_change(&file);
        let (sync_point_status, was_sync_point_written) = last_change(&self.metadata(SYNC_POINT)?);
        // `rsync --inplace` leaves the unchanged files alone, and sets the times of the others.
        let is_sync_point_restored =
            was_run_written && !was_sync_point_written && sync_point_status > run_status;
        let is_touched = origin_status != run.origin_status || is_sync_point_restored;
        Ok(if is_touched && permissions(&file) == run.permissions {
            OriginFinding::Overwritten
        } else if is_touched || !has_shut_down {
            OriginFinding::Unproven
        } else {
            OriginFinding::Original
        })
    }

    /// A failure leaves no intact file, and so no claim.
    fn write_run(&self, last_sync_point: Option<Vec<u8>>) {
        let path = self.folder.join(RUN);
        let _ = fs::remove_file(&path);
        let _ = create_file(&path).and_then(|mut file| {
            let run = RunFile {
                identity: identity(&file.metadata()?)?,
                permissions: permissions(&file.metadata()?),
                origin_status: last_change(&self.metadata(ORIGIN)?).0,
                last_sync_point,
            };
            file.write_all(&seal(0, &(run, self.witness)))?;
            file.sync_all()
        });
    }

    /// Makes this directory the original.
    pub(crate) fn adopt(&self) {
        let _ = fs::remove_file(self.folder.join(RUN));
        // A failure leaves no claim, or the old one. The next start tries again.
        let _ = create_file(&self.folder.join(ORIGIN)).and_then(|mut file| {
            file.write_all(self.creation()?.as_bytes())?;
            file.sync_all()
        });
        self.write_run(None);
    }

    pub(crate) fn must_skip_tokens(&self) -> bool {
        self.folder.join(SKIP).exists()
    }

    pub(crate) fn set_must_skip_tokens(&self, must_skip: bool) -> io::Result<()> {
        let path = self.folder.join(SKIP);
        if must_skip {
            create_file(&path)?;
            sync_directory(&self.folder)
        } else {
            fs::remove_file(&path).map_err(about(&path))
        }
    }
}
