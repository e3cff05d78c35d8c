//! The sync point: how far the log is known to be synced.
//!
//! After a crash, the end of `SQLite`'s log may be torn, and `SQLite` silently stops reading at the
//! first frame that is not whole. It does the same at a damaged frame in the middle. The sync point
//! distinguishes the two cases. It is written after each sync and before the replies, and is not
//! synced itself. So it never claims too much, and is behind only after a loss of power.

use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::entry::{seal, unseal};

/// Its numbers have a fixed width, so that each sync point overwrites the whole of the last one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SyncPoint {
    /// The version of the state, and the index after the last entry. The pair only rises.
    #[serde(with = "postcard::fixint::le")]
    pub(super) version: u64,
    #[serde(with = "postcard::fixint::le")]
    pub(super) next: u64,
    #[serde(with = "postcard::fixint::le")]
    pub(crate) last_token: u64,
    /// The table's time in the last batch.
    #[serde(with = "postcard::fixint::le")]
    pub(super) time: u64,
    /// The [`boot`] of the machine, and its uptime in milliseconds when the table had reached
    /// `time`.
    pub(super) boot: [u8; 20],
    #[serde(with = "postcard::fixint::le")]
    pub(super) uptime: u64,
}

impl SyncPoint {
    /// `None` if the file is missing or has another length. A loss of power may tear it, and then
    /// it claims nothing.
    pub(super) fn read(path: &Path) -> io::Result<Option<Self>> {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        Ok((bytes.len() == seal(0, &Self::default()).len()).then(|| {
            unseal(0, &bytes).unwrap_or_else(|| {
                tracing::warn!(
                    "{} is torn, so the end of the log is taken as it is",
                    path.display()
                );
                Self::default()
            })
        }))
    }

    pub(super) fn write(&self, mut file: &File) -> io::Result<()> {
        file.seek(SeekFrom::Start(0))?;
        file.write_all(&seal(0, self))
    }

    /// A time that the table has surely reached by now. The wall clock is not used, since it may
    /// have been set.
    pub(super) fn time_now(&self) -> Option<u64> {
        let elapsed = (uptime()?.as_millis() as u64).checked_sub(self.uptime)?;
        (boot()? == self.boot).then(|| self.time.saturating_add(elapsed))
    }
}

/// Names the origin of [`uptime`]: this boot of this machine, and the offset of a container's
/// clock.
pub(super) fn boot() -> Option<[u8; 20]> {
    let mut id = fs::read("/proc/sys/kernel/random/boot_id").ok()?;
    id.extend(fs::read("/proc/self/timens_offsets").unwrap_or_default());
    Some(sha1_smol::Sha1::from(id).digest().bytes())
}

#[cfg(target_os = "linux")]
pub(super) fn uptime() -> Option<Duration> {
    rustix::time::clock_gettime(rustix::time::ClockId::Boottime)
        .try_into()
        .ok()
}

#[cfg(not(target_os = "linux"))]
pub(super) fn uptime() -> Option<Duration> {
    None
}
