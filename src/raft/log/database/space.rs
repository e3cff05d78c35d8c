//! The disk space that the database takes, and how it gives some back.

use std::{fs, io};

use super::{ENTRIES, LogDatabase, PAGE, SHRINKABLE, convert};

/// A file of an earlier version becomes shrinkable by a copy of its content. Commits wait for that,
/// so it has to be small.
const MAX_CONVERSION: u64 = 4 << 20;

/// In bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DatabaseSpace {
    pub(crate) used: u64,
    /// Pages of the file that new entries will reuse.
    pub(crate) free: u64,
    /// Pages that are only in `SQLite`'s log.
    pub(crate) uncopied: u64,
    /// The file grows by this much at the next checkpoint.
    pub(crate) growth: u64,
    pub(crate) can_shrink: bool,
}

impl LogDatabase {
    fn number(&self, pragma: &str) -> rusqlite::Result<u64> {
        let number = self
            .connection
            .query_row(pragma, [], |row| row.get::<_, u32>(0));
        number.map(u64::from)
    }

    fn is_shrinkable(&self) -> rusqlite::Result<bool> {
        Ok(self.number("PRAGMA auto_vacuum")? != 0)
    }

    pub(crate) fn space(&self) -> io::Result<DatabaseSpace> {
        let length = fs::metadata(self.folder.join(ENTRIES)).map_or(0, |metadata| metadata.len());
        let read = || {
            let size = PAGE * self.number("PRAGMA page_count")?;
            let free = PAGE * self.number("PRAGMA freelist_count")?;
            let frames =
                |row: &rusqlite::Row<'_>| Ok(row.get::<_, i64>(1)? - row.get::<_, i64>(2)?);
            let frames = self
                .connection
                .query_row("PRAGMA wal_checkpoint(NOOP)", [], frames)?;
            let used = size.saturating_sub(free);
            Ok(DatabaseSpace {
                used,
                free,
                uncopied: PAGE * frames.max(0).cast_unsigned(),
                growth: size.saturating_sub(length),
                can_shrink: used <= MAX_CONVERSION || self.is_shrinkable()?,
            })
        };
        read().map_err(convert(&self.folder))
    }

    /// Copies `SQLite`'s log into the file, so that the log's space is used again. The file gets
    /// its present size.
    pub(crate) fn checkpoint(&self) -> io::Result<()> {
        let copied = self
            .connection
            .execute_batch("PRAGMA wal_checkpoint(PASSIVE)");
        copied.map_err(convert(&self.folder))
    }

    /// Drops about that many bytes of free pages. The next checkpoint cuts them off the file.
    pub(crate) fn shrink(&self, size: u64) -> io::Result<()> {
        let shrink = || {
            if !self.is_shrinkable()? {
                return self
                    .connection
                    .execute_batch(&format!("{SHRINKABLE}; VACUUM"));
            }
            let pragma = format!("PRAGMA incremental_vacuum({})", size.div_ceil(PAGE).max(1));
            let mut statement = self.connection.prepare(&pragma)?;
            // Each row is one page.
            let mut rows = statement.query([])?;
            while rows.next()?.is_some() {}
            Ok(())
        };
        shrink().map_err(convert(&self.folder))
    }
}
