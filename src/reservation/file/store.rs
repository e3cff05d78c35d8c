//! A high-water mark that is durable before any token below it is granted.
//!
//! # Rules
//!
//! 1. A high-water mark is written to a file of its own, which is synced before it replaces the
//!    last one. So there is one whole high-water mark at any moment, whichever process is killed.
//! 2. Tokens are handed out after the name has been synced as well: then no high-water mark below
//!    them can come back.
//! 3. If a step fails after which the new high-water mark may be in force, its tokens are given up:
//!    the next block is above them.
//! 4. The stored high-water mark is read before each step up. If it is not the one that this store
//!    has left there, another program writes to the file, and nothing is handed out.

use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use super::disk::{FileSteps, about, beside};
use super::format;
use crate::reservation::{Block, ReservationError};

/// The high-water mark in a file that no other program writes to.
#[derive(Debug)]
pub(super) struct MarkFile<D> {
    disk: D,
    path: PathBuf,
    /// The high-water mark that is known to be durable.
    durable: u64,
    /// The highest that may be stored.
    highest: u64,
}

impl<D: FileSteps> MarkFile<D> {
    /// Opens it. If there is no file, it begins with the high-water mark `first`, or fails with the
    /// reason why there should be one.
    pub(super) fn open(
        disk: D,
        path: PathBuf,
        first: Result<u64, &str>,
    ) -> Result<Self, ReservationError> {
        let mut store = Self {
            disk,
            path,
            durable: 0,
            highest: 0,
        };
        match (store.stored()?, first) {
            (Some(stored), _) => {
                store.highest = stored;
                store.durable = stored;
            }
            (None, Ok(first)) => store.advance_to(first)?,
            (None, Err(wrong)) => return Err(store.corrupt(wrong)),
        }
        Ok(store)
    }

    /// Continues from the high-water mark that another process has stored since. This process has
    /// taken its lock over.
    pub(super) fn catch_up(&mut self) -> Result<(), ReservationError> {
        match self.stored()? {
            None => Err(self.corrupt("was removed while it was in use")),
            Some(stored) if stored < self.durable => {
                let fell = format!("says {stored}, and was {} before", self.durable);
                Err(self.corrupt(&fell))
            }
            Some(stored) => {
                self.durable = stored;
                self.highest = self.highest.max(stored);
                Ok(())
            }
        }
    }

    /// Hands out the next block, durably above all before it.
    pub(super) fn reserve(&mut self, tokens: NonZeroU64) -> Result<Block, ReservationError> {
        match self.stored()? {
            None => return Err(self.corrupt("was removed while it was in use")),
            Some(stored) if stored < self.durable || stored > self.highest => {
                return Err(self.corrupt(&format!(
                    "says {stored}, and this process has stored {}: another program writes to it",
                    self.highest
                )));
            }
            Some(_) => {}
        }
        let block = Block::after(self.highest, tokens)?;
        self.advance_to(block.last().get())?;
        Ok(block)
    }

    /// Raises the high-water mark to at least that, durably.
    pub(super) fn raise(&mut self, mark: u64) -> Result<(), ReservationError> {
        if mark > self.highest {
            self.advance_to(mark)?;
        }
        Ok(())
    }

    fn advance_to(&mut self, mark: u64) -> Result<(), ReservationError> {
        debug_assert!(mark >= self.highest, "a mark never falls");
        let new = beside(&self.path, ".tmp");
        self.disk
            .write_new(&new, &self.path, format::line(mark).as_bytes())
            .map_err(|error| storage(&error))?;
        // From here on the new high-water mark may be in force, even if the next step fails.
        self.highest = mark;
        self.disk
            .put_in_place(&new, &self.path)
            .map_err(|error| storage(&error))?;
        self.durable = mark;
        Ok(())
    }

    /// The high-water mark that is stored; `None` if there is no file.
    fn stored(&self) -> Result<Option<u64>, ReservationError> {
        match self.disk.read(&self.path) {
            Ok(content) => format::parse(&content)
                .map(Some)
                .map_err(|wrong| self.corrupt(&wrong)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed("read", &self.path, &error)),
        }
    }

    fn corrupt(&self, wrong: &str) -> ReservationError {
        let reason = format!(
            "{} {wrong}; bring back the file as it last was, or, to begin above every token that was ever \
             granted, remove it and {} and open it with `File::options().above(…)`",
            self.path.display(),
            beside(&self.path, ".lock").display()
        );
        ReservationError::Corrupt { reason }
    }
}

/// The system has refused to do that with the file.
pub(super) fn failed(what: &str, path: &Path, error: &io::Error) -> ReservationError {
    storage(&about(what, path, error))
}

pub(super) fn storage(error: &io::Error) -> ReservationError {
    let reason = error.to_string();
    ReservationError::Storage { reason }
}
