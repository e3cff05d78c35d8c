//! The file `reserve`, which holds disk space for the log. Every call blocks.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::directory::{about, create_file};

const BLOCK: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct Reserve {
    path: PathBuf,
    size: u64,
}

impl Reserve {
    pub(super) fn of(folder: &Path) -> Self {
        let path = folder.join("reserve");
        let size = fs::metadata(&path).map_or(0, |metadata| metadata.len());
        Self { path, size }
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Adds at least that many bytes. After an error it keeps what it has got.
    pub(super) fn grow(&mut self, size: u64) -> io::Result<()> {
        // No zeros and no repeats: a file system that compresses would not store them.
        let mut number = crate::raft::random();
        let mut block = vec![0; BLOCK];
        for word in block.as_chunks_mut::<8>().0 {
            number = (number ^ number >> 29)
                .wrapping_mul(0x5851_f42d_4c95_7f2d)
                .wrapping_add(1);
            word.copy_from_slice(&number.to_le_bytes());
        }
        let opened = OpenOptions::new().append(true).open(&self.path);
        let mut file = opened.or_else(|_| create_file(&self.path))?;
        let written = (0..size.div_ceil(BLOCK as u64)).try_for_each(|_| file.write_all(&block));
        self.size = file.metadata()?.len();
        written.map_err(about(&self.path))
    }

    /// Fills another file with zeros up to that length, with space from the reserve. Another
    /// program has hardly any time to take it in between.
    pub(super) fn extend(&mut self, path: &Path, length: u64) -> io::Result<()> {
        let mut file = OpenOptions::new().append(true).open(path)?;
        let zeros = vec![0; BLOCK / 4];
        while file.metadata()?.len() < length && self.release(zeros.len() as u64) {
            file.write_all(&zeros)?;
        }
        Ok(())
    }

    /// Frees up to that many bytes. False if it has none.
    pub(super) fn release(&mut self, size: u64) -> bool {
        let before = self.size;
        let file = OpenOptions::new().write(true).open(&self.path);
        self.size = before.saturating_sub(size);
        // On a full disk, a file system that copies on write may refuse to cut a file, and still
        // delete it.
        if file.and_then(|file| file.set_len(self.size)).is_err() {
            let _ = fs::remove_file(&self.path);
            self.size = 0;
        }
        before > 0
    }
}
