//! Distinguishes a copied directory from the original. Every call blocks.
//!
//! The file `origin` holds the times at which the database and its mark were created. Their copies
//! are created later. The mark changes with each write, so a restore of only the changed files
//! replaces it too. A snapshot of a whole disk keeps these times, and some file systems have none:
//! then the directory passes for the original.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use super::database::{ENTRIES, MARK};
use super::directory::create_file;

#[derive(Clone, Debug)]
pub(crate) struct Origin(PathBuf);

impl Origin {
    pub(super) fn of(folder: &Path) -> Self {
        Self(folder.join("origin"))
    }

    fn creation(&self) -> io::Result<String> {
        let of = |name| {
            let time = fs::metadata(self.0.with_file_name(name))?.created()?;
            Ok::<_, io::Error>(
                time.duration_since(UNIX_EPOCH)
                    .unwrap_or_default()
                    .as_nanos(),
            )
        };
        Ok(format!("{} {}\n", of(ENTRIES)?, of(MARK)?))
    }

    /// Whether the directory is a copy. One without an intact `origin` file becomes the original.
    pub(crate) fn is_copy(&self) -> bool {
        match fs::read_to_string(&self.0) {
            Ok(text) if text.ends_with('\n') => self.creation().is_ok_and(|time| time != text),
            _ => {
                self.adopt();
                false
            }
        }
    }

    /// Makes this directory the original.
    pub(crate) fn adopt(&self) {
        // A failure leaves no claim, or the old one. The next start tries again.
        let _ = create_file(&self.0).and_then(|mut file| {
            file.write_all(self.creation()?.as_bytes())?;
            file.sync_all()
        });
    }
}
