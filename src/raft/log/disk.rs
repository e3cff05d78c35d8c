//! Keeps disk space for the log, and frees the space that the log does not need. Every call blocks.
//!
//! Releases add to the log, and only a rewrite shortens it. That needs space for a second copy of
//! all locks. So new locks are granted only while the *spare* space, which is the reserve and the
//! free pages of the database, is enough for that and for [`MARGIN`] more. The [`LogCapacity`] is:
//!
//! - `Plenty` while the reserve can grow with the locks.
//! - `Low` when it can't. A write that finds the disk full gets a part of the reserve. The log is
//!   rewritten early, and the file shrinks.
//! - `Tight` for a short time after that. The log is still rewritten early, and the file shrinks.
//! - `Scarce` if the spare space is too small for a rewrite. None begins until enough locks have
//!   ended.
//! - `None` if the disk is full, and the reserve is used up. The write is retried until it
//!   succeeds.
//!
//! Any other failure ends the log, and so the server: after a failed sync, the content of the disk
//! is unknown.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::capacity::LogCapacity;
use super::database::space::DatabaseSpace;
use super::database::{LogDatabase, LogWrite, WAL, WRITE_FAILED};
use super::reserve::Reserve;
use crate::raft::observer::{RaftObserver, RaftTask};

/// Space for the commits that are under way when the disk fills, and for the growth of `SQLite`'s
/// log.
const MARGIN: u64 = 4 << 20;
/// The reserve grows by this much more than it has to, so that the next write does not make it too
/// small again.
const HEADROOM: u64 = 1 << 20;
/// The reserve grows and the file shrinks by this much between two commits.
const STEP: u64 = 2 << 20;
/// The step without a reserve, since the pages that move need space in `SQLite`'s log.
const SMALL_STEP: u64 = 256 << 10;
/// The least part of the reserve that a write gets: one page.
const LEAST_PART: u64 = 4096;
/// With plenty of disk space, the file keeps this many more bytes of free pages. Each round of
/// compaction uses them again.
const RETAINED_FREE_BYTES: u64 = 10 << 20;
/// A checkpoint of this much delays one commit by a few milliseconds.
const CHECKPOINT: u64 = 500 * 4096;
/// With plenty of disk space, the sizes are read again after about this many bytes. A commit writes
/// a few pages at least.
const REVIEW_AFTER: u64 = 128 << 10;
const COMMIT_COST: u64 = 3 * 4096;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two steps of deleting, shrinking or reserving.
const STEP_INTERVAL: Duration = Duration::from_millis(10);
/// After the disk was full, garbage must not fill it again at once.
const TIGHT_FOR: Duration = Duration::from_secs(120);

/// The state that the log's thread shares with its users.
#[derive(Debug, Default)]
pub(super) struct Gauges {
    pub(super) is_closing: AtomicBool,
    /// The bytes that the log takes until it has been rewritten.
    needed: AtomicU64,
    /// A group's node knows `needed` only once it has applied the log.
    is_needed_known: AtomicBool,
    spare: AtomicU64,
}

impl Gauges {
    pub(super) fn set_needed(&self, needed: usize) {
        self.needed.store(needed as u64, Ordering::Relaxed);
        self.is_needed_known.store(true, Ordering::Relaxed);
    }

    /// Whether an entry fits into both of `SQLite`'s files, and leaves space to delete others.
    pub(super) fn fits(&self, size: usize) -> bool {
        self.spare.load(Ordering::Relaxed) >= 2 * size as u64 + SMALL_STEP
    }
}

fn size_of_all(writes: &[&LogWrite]) -> u64 {
    writes.iter().map(|write| write.size() as u64).sum()
}

pub(super) struct LogDisk {
    pub(super) database: LogDatabase,
    reserve: Reserve,
    capacity: watch::Sender<LogCapacity>,
    gauges: Arc<Gauges>,
    observer: Arc<dyn RaftObserver>,
    /// The bytes that were written since the last review.
    written: u64,
    is_shrinking: bool,
    /// The earliest times for the next steps.
    next_shrink: Instant,
    next_growth: Instant,
    is_growing: bool,
    last_low: Option<Instant>,
}

impl LogDisk {
    /// Writes the reserve.
    pub(super) fn open(
        database: LogDatabase,
        capacity: watch::Sender<LogCapacity>,
        gauges: Arc<Gauges>,
        observer: Arc<dyn RaftObserver>,
    ) -> io::Result<Self> {
        let mut disk = Self {
            reserve: Reserve::of(database.folder()),
            database,
            capacity,
            gauges,
            observer,
            written: 0,
            is_shrinking: false,
            next_shrink: Instant::now(),
            next_growth: Instant::now(),
            is_growing: false,
            last_low: None,
        };
        disk.keep_reserve(disk.database.space()?, u64::MAX);
        Ok(disk)
    }

    fn is_low(&self) -> bool {
        self.capacity.borrow().is_low()
    }

    fn has_plenty(&self) -> bool {
        *self.capacity.borrow() == LogCapacity::Plenty
    }

    /// How long [`maintain`](Self::maintain) can wait.
    pub(super) fn pause(&self) -> Duration {
        if self.database.has_garbage() || self.is_shrinking || self.is_growing {
            STEP_INTERVAL
        } else {
            REVIEW_INTERVAL
        }
    }

    /// Makes all these writes durable. It waits while the disk is full.
    pub(super) fn commit(&mut self, writes: &[&LogWrite]) -> io::Result<()> {
        self.database.is_disk_low = !self.has_plenty();
        while let Some(error) = self.write(writes)? {
            if self.gauges.is_closing.load(Ordering::Relaxed) {
                return Err(error);
            }
            if self.set_capacity(LogCapacity::None(self.database.format.refusal)) {
                self.warn(&error);
            }
            thread::sleep(RETRY_INTERVAL);
            // Purged entries may be what fills the disk.
            self.write(&[])?;
        }
        if matches!(*self.capacity.borrow(), LogCapacity::None(_)) {
            self.set_capacity(LogCapacity::Scarce);
        }
        self.written += COMMIT_COST + size_of_all(writes);
        Ok(())
    }

    /// `Some` if the disk is full, and the reserve is used up.
    fn write(&mut self, writes: &[&LogWrite]) -> io::Result<Option<io::Error>> {
        match self.database.write(writes) {
            Err(error) if self.is_full(&error) => {
                // Then `SQLite`'s log begins again, and needs space for this transaction only. It
                // ignores zeros at its end.
                self.with_reserve(|database| database.checkpoint())?;
                let size = size_of_all(writes);
                let _ = self.reserve.extend(
                    &self.database.folder().join(WAL),
                    size + size / 8 + 4 * COMMIT_COST,
                );
                self.with_reserve(|database| database.write(writes))
            }
            written => written.map(|()| None),
        }
    }

    /// Retries a change that finds the disk full, each time with more of the reserve. `Some` if
    /// that is not enough.
    fn with_reserve(
        &mut self,
        change: impl Fn(&mut LogDatabase) -> io::Result<()>,
    ) -> io::Result<Option<io::Error>> {
        let before = self.reserve.size();
        loop {
            // Release little at a time: another program may take the space that the change leaves.
            let part = (before.saturating_sub(self.reserve.size()) / 4)
                .max(1)
                .next_multiple_of(LEAST_PART);
            match change(&mut self.database) {
                Ok(()) => return Ok(None),
                Err(error) if !self.is_full(&error) => return Err(error),
                Err(error) if !self.reserve.release(part) => return Ok(Some(error)),
                Err(_) => {
                    self.written = self.written.max(REVIEW_AFTER);
                    self.next_growth = Instant::now();
                }
            }
        }
    }

    /// `SQLite` reports an exhausted quota as any other failed write. A write to the reserve
    /// distinguishes them.
    fn is_full(&mut self, error: &io::Error) -> bool {
        if error.kind() != WRITE_FAILED {
            return error.kind() == io::ErrorKind::StorageFull;
        }
        let before = self.reserve.size();
        let probe = self.reserve.grow(SMALL_STEP);
        self.reserve
            .release(self.reserve.size().saturating_sub(before));
        probe.is_err_and(|error| error.kind() == io::ErrorKind::QuotaExceeded)
    }

    /// Runs between commits, and after a pause without one.
    pub(super) fn maintain(&mut self, is_idle: bool) -> io::Result<()> {
        if !is_idle && !self.is_low() && self.written < REVIEW_AFTER {
            return Ok(());
        }
        if is_idle && self.database.has_garbage() {
            self.commit(&[])?;
        }
        let mut space = self.database.space()?;
        let has_shrunk = self.shrink(space)?;
        if has_shrunk || space.uncopied >= CHECKPOINT {
            self.with_reserve(|database| database.checkpoint())?;
            space = self.database.space()?;
        }
        // Purged entries are about to become free pages.
        let step = STEP.max(4 * std::mem::take(&mut self.written));
        if !self.database.has_garbage() {
            self.keep_reserve(space, step);
        }
        Ok(())
    }

    /// Takes a step towards a file without the free pages that a rewrite does not need. False if
    /// none is due.
    fn shrink(&mut self, space: DatabaseSpace) -> io::Result<bool> {
        let lacks_reserve = self.is_low() && self.reserve.size() < MARGIN;
        let needed = self.gauges.needed.load(Ordering::Relaxed);
        // On a full disk, another program may take the space that the file frees. So it keeps
        // enough for the rewrite after one that is under way, too.
        let kept = if self.has_plenty() {
            needed
        } else {
            space.used / 2 * 3
        };
        let excess = space.free.saturating_sub(kept + HEADROOM);
        let is_due =
            self.is_shrinking || !self.has_plenty() || excess > 2 * needed + RETAINED_FREE_BYTES;
        let is_due = is_due && !self.database.has_garbage() && self.is_needed_known();
        self.is_shrinking = is_due && space.can_shrink && excess >= SMALL_STEP;
        if !self.is_shrinking || Instant::now() < self.next_shrink {
            return Ok(false);
        }
        let size = excess.min(if lacks_reserve { SMALL_STEP } else { STEP });
        let has_shrunk = self
            .with_reserve(|database| database.shrink(size))?
            .is_none();
        let pause = if has_shrunk {
            STEP_INTERVAL
        } else {
            REVIEW_INTERVAL
        };
        self.next_shrink = Instant::now() + pause;
        self.next_growth = Instant::now();
        Ok(true)
    }

    fn is_needed_known(&self) -> bool {
        self.gauges.is_needed_known.load(Ordering::Relaxed)
    }

    /// Brings the reserve closer to its size, by `step` at most, and publishes the capacity.
    fn keep_reserve(&mut self, space: DatabaseSpace, step: u64) {
        let needed = self.gauges.needed.load(Ordering::Relaxed);
        // The free pages of a file that can't shrink are all that it can offer.
        let usable = if space.can_shrink {
            space.free.min(needed)
        } else {
            space.free
        };
        let wanted = (MARGIN + needed + space.growth).saturating_sub(usable);
        let excess = self
            .reserve
            .size()
            .saturating_sub(wanted.max(MARGIN) + HEADROOM);
        if excess > STEP + needed && self.is_needed_known() {
            self.reserve.release(excess);
        }
        let was_low = self.is_low();
        let least = if was_low { wanted + HEADROOM } else { wanted };
        let is_due =
            self.reserve.size() < least && (!was_low || Instant::now() >= self.next_growth);
        let size = (wanted + HEADROOM)
            .saturating_sub(self.reserve.size())
            .min(step);
        let failure = is_due.then(|| self.reserve.grow(size).err()).flatten();
        let is_short = self.reserve.size() < least;
        self.is_growing = is_due && is_short && failure.is_none();
        if let Some(cause) = failure.filter(|_| is_short) {
            self.next_growth = Instant::now() + REVIEW_INTERVAL;
            if !was_low {
                self.warn(&cause);
            }
        } else if was_low && !is_short {
            tracing::info!("the disk has room again");
        }

        let left = (self.reserve.size() + space.free).saturating_sub(space.growth);
        self.gauges.spare.store(left, Ordering::Relaxed);
        if was_low {
            self.last_low = Some(Instant::now());
        }
        self.set_capacity(if !is_short || self.is_growing && !was_low {
            let is_tight = self
                .last_low
                .is_some_and(|last_low| last_low.elapsed() < TIGHT_FOR);
            if is_tight {
                LogCapacity::Tight
            } else {
                LogCapacity::Plenty
            }
        } else if left + SMALL_STEP < needed / 4 * 3 {
            // On a full disk, a rewrite takes about three quarters of `needed`.
            LogCapacity::Scarce
        } else {
            LogCapacity::Low
        });
    }

    /// Returns whether the capacity has changed.
    fn set_capacity(&self, capacity: LogCapacity) -> bool {
        self.capacity
            .send_if_modified(|current| std::mem::replace(current, capacity) != capacity)
    }

    fn warn(&self, cause: &io::Error) {
        self.observer.fail(
            RaftTask::Disk,
            &format_args!("no new locks are granted until the disk has room: {cause}"),
        );
    }
}
