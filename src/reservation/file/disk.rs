//! How a file is replaced atomically and durably: [`FileSteps::write_new`], then
//! [`FileSteps::put_in_place`].
//!
//! There is one whole file at any moment, the old one or the new one, whichever process is killed
//! and whenever the machine fails. Each step is one system call, so that tests can stop between any
//! two.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use super::format::LONGEST;

/// The steps. Each is atomic for a process that is killed, except for `write`.
pub(crate) trait FileSteps {
    /// A file that is written to.
    type File;

    /// The content of a file; of a long one, enough to see that it is no high-water mark.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// Makes a new, empty file, and removes any that was there. It gets the permissions of the file
    /// that it is to replace, if there is one.
    fn create(&self, path: &Path, replaced: &Path) -> io::Result<Self::File>;

    fn write(&self, file: &mut Self::File, content: &[u8]) -> io::Result<()>;

    /// Makes the content durable.
    fn sync(&self, file: &Self::File) -> io::Result<()>;

    /// Replaces one file by another.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Makes the names in a directory durable.
    fn sync_directory(&self, directory: &Path) -> io::Result<()>;

    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Writes a file that is to replace another. It overwrites any that a crash left there.
    ///
    /// After an error, the file to be replaced is as it was.
    fn write_new(&self, path: &Path, replaced: &Path, content: &[u8]) -> io::Result<()> {
        let written = self.create(path, replaced).and_then(|mut file| {
            self.write(&mut file, content)?;
            // Before the rename: after a power failure, the name could otherwise lead to an empty
            // file.
            self.sync(&file)
        });
        written.map_err(|error| {
            // Frees space on a full disk. The next attempt creates the file anew in any case.
            let _ = self.remove(path);
            about("write", path, &error)
        })
    }

    /// Replaces a file by such a new one.
    ///
    /// After an error, either of them may be in place, now or after a power failure.
    fn put_in_place(&self, new: &Path, path: &Path) -> io::Result<()> {
        self.rename(new, path)
            .map_err(|error| about("replace", path, &error))?;
        self.sync_name(path)
    }

    /// Makes a file durable that is in place. Its writer may have failed or died between the rename
    /// and the sync.
    fn sync_name(&self, path: &Path) -> io::Result<()> {
        let directory = directory_of(path);
        self.sync_directory(directory)
            .map_err(|error| about("sync", directory, &error))
    }
}

/// The real one.
#[derive(Debug)]
pub(crate) struct System;

impl FileSteps for System {
    type File = fs::File;

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        regular(path)?;
        let mut content = Vec::with_capacity(LONGEST);
        fs::File::open(path)?
            .take(LONGEST as u64)
            .read_to_end(&mut content)?;
        Ok(content)
    }

    fn create(&self, path: &Path, replaced: &Path) -> io::Result<fs::File> {
        // A file that was left there is not written to: it could be a link to somewhere else, and
        // once syncing it has failed, some systems forget that it has to be synced.
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = fs::File::create_new(path)?;
        // Before there is anything in it to read.
        if let Ok(replaced) = fs::metadata(replaced) {
            keep_owner(&file, &replaced);
            file.set_permissions(replaced.permissions())?;
        }
        Ok(file)
    }

    fn write(&self, file: &mut fs::File, content: &[u8]) -> io::Result<()> {
        file.write_all(content)
    }

    fn sync(&self, file: &fs::File) -> io::Result<()> {
        file.sync_all()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    /// Directories can't be synced everywhere; NTFS keeps a journal of its names.
    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        if cfg!(unix) {
            fs::File::open(directory)?.sync_all()?;
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }
}

/// Gives a file the owner and the group of the one that it replaces, as far as the system lets this
/// process.
#[cfg(unix)]
fn keep_owner(file: &fs::File, replaced: &fs::Metadata) {
    use std::os::unix::fs::{MetadataExt, fchown};

    let has_owner = file
        .metadata()
        .is_ok_and(|new| new.uid() == replaced.uid() && new.gid() == replaced.gid());
    if !has_owner {
        let _ = fchown(file, Some(replaced.uid()), Some(replaced.gid()));
    }
}

#[cfg(not(unix))]
fn keep_owner(_: &fs::File, _: &fs::Metadata) {}

/// Refuses directories, and files such as pipes, which would block when they are opened.
pub(super) fn regular(path: &Path) -> io::Result<()> {
    let kind = fs::metadata(path)?;
    if kind.is_dir() {
        return Err(io::Error::other("it is a directory; name a file in it"));
    }
    if !kind.is_file() {
        return Err(io::Error::other("it is no regular file; name another"));
    }
    Ok(())
}

/// The path with something at its end.
pub(crate) fn beside(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

/// The directory that a file's name is in.
pub(crate) fn directory_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    }
}

/// Adds the step that failed, and the file's path, to an error.
pub(crate) fn about(what: &str, path: &Path, error: &io::Error) -> io::Error {
    let text = format!("could not {what} {}: {error}", path.display());
    io::Error::new(error.kind(), text)
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
