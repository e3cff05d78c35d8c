//! Appends to a journal. The changes of one command, or of one transaction, are one frame: a crash leaves all or none.
//!
//! A transaction has changed the memory before its frame is written. So each of its commands first writes zeros where
//! its part will be: on a full disk that command fails without an effect, and not the whole frame afterwards.

use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;

use super::files::replace;
use super::format::{Change, HEADER, frame, header};

#[derive(Debug)]
pub(super) struct Journal {
    file: File,
    synced: u64,
    /// The changes of the running transaction, and the number of bytes that are reserved for them.
    pending: Option<(Vec<Change>, u64)>,
    #[cfg(test)]
    pub(super) fails_commits: bool,
}

impl Journal {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let synced = HEADER as u64;
        Ok(Self {
            file: replace(path, &header(synced)?)?,
            synced,
            pending: None,
            #[cfg(test)]
            fails_commits: false,
        })
    }

    pub(super) fn append(&mut self, changes: Vec<Change>) -> io::Result<()> {
        let mut frame = frame(&changes)?;
        if let Some((pending, reserved)) = &mut self.pending {
            frame.fill(0);
            write_at(&self.file, self.synced + *reserved, &frame)?;
            *reserved += frame.len() as u64;
            pending.extend(changes);
            return Ok(());
        }
        if let Err(error) =
            write_at(&self.file, self.synced, &frame).and_then(|()| self.file.sync_data())
        {
            // The client gets an error, so the changes must not be found.
            self.file.set_len(self.synced)?;
            return Err(error);
        }
        self.synced += frame.len() as u64;
        // After the sync, so that it never promises more than the disk has. A header that is behind does no harm.
        let _ = write_at(&self.file, 0, &header(self.synced)?);
        Ok(())
    }

    pub(super) fn begin(&mut self) {
        self.pending = Some((vec![], 0));
    }

    pub(super) fn commit(&mut self) -> io::Result<()> {
        match self.pending.take() {
            #[cfg(test)]
            Some(_) if self.fails_commits => Err(io::Error::other("injected")),
            Some((changes, 1..)) => self.append(changes),
            _ => Ok(()),
        }
    }
}

fn write_at(mut file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
    file.seek(SeekFrom::Start(offset))?;
    file.write_all(bytes)
}
