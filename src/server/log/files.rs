//! The names of the files, and their atomic replacement.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
#[cfg(unix)]
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

pub(crate) const TOKENS: &str = "tokens";
pub(crate) const TOKENS_LOCK: &str = "tokens.lock";
pub(super) const SNAPSHOT: &str = "locks";
pub(super) const MANIFEST: &str = "longest";
pub(super) const JOURNAL: &str = "endless-";

/// Only the owner may read the files: the value of a lock is all that it takes to release it.
#[cfg(unix)]
pub(super) const PRIVATE: u32 = 0o600;

pub(super) fn journal_path(path: &Path, number: u64) -> PathBuf {
    path.join(format!("{JOURNAL}{number}"))
}

/// Replaces a file as a whole: a crash leaves the old one or the new one. One thread at a time replaces the same file.
pub(super) fn replace(path: &Path, bytes: &[u8]) -> io::Result<File> {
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
pub(super) fn about(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
