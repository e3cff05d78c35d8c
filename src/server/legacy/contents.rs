//! Reads the files, and checks that they are intact and belong together. Changes nothing.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::format::{LegacyChange, LegacyJournal, LegacyLocks, LegacySnapshot, Manifest};
use crate::raft::log::{TOKENS, about};
use crate::reservation::{File, ReservationError};

const TOKENS_LOCK: &str = "tokens.lock";
const SNAPSHOT: &str = "locks";
const MANIFEST: &str = "longest";
const JOURNAL: &str = "endless-";

/// The content of a data directory, as far as it can be read.
#[derive(Debug, Default)]
pub(crate) struct LegacyContents {
    /// No server has granted a lock in it.
    pub(crate) is_new: bool,
    pub(crate) locks: LegacyLocks,
    /// No command has run after the snapshot of `locks`.
    pub(crate) is_final: bool,
    /// In the order in which they were made.
    pub(crate) changes: Vec<LegacyChange>,
    /// No lock may be granted for this time.
    pub(crate) recovery_wait: Duration,
    /// Tokens were reserved up to this one at least.
    pub(crate) tokens: u64,
    pub(crate) damage: Vec<DamagedFile>,
    /// The highest number that a journal has had.
    journal: u64,
    /// Locks out a running server of format 1, which does not lock the directory.
    reservation: Option<File>,
}

/// A file that is damaged or missing.
#[derive(Debug)]
pub(crate) struct DamagedFile {
    pub(crate) lost: LostData,
    pub(crate) text: String,
}

/// The information that is lost with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LostData {
    Tokens,
    Locks,
    /// At most, which locks with a TTL clients may hold.
    Ttls,
}

impl LegacyContents {
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        // Opening the tokens would replace a missing lock file, and the next start would find
        // nothing wrong.
        let opened = path
            .join(TOKENS_LOCK)
            .exists()
            .then(|| File::options().create(false).open(path.join(TOKENS)));
        let mut contents = Self::read_locks(path)?;
        let reserved = reserved(path)?;
        match opened {
            _ if contents.is_new => {}
            Some(Err(ReservationError::Corrupt { .. })) => contents.lose_tokens(path),
            None if reserved.is_none() => contents.lose_tokens(path),
            opened => contents.reservation = opened.transpose().map_err(io::Error::other)?,
        }
        if !contents.has_lost(LostData::Tokens) {
            contents.tokens = contents.tokens.max(reserved.unwrap_or(0));
        }
        Ok(contents)
    }

    fn read_locks(path: &Path) -> io::Result<Self> {
        let journals = journals(path)?;
        let snapshot = read(&path.join(SNAPSHOT))?;
        let manifest = read(&path.join(MANIFEST))?;
        let mut contents = Self {
            journal: journals.last().copied().unwrap_or(0),
            ..Self::default()
        };
        // A first start writes the file of tokens, then the others, and only then reserves tokens.
        let reserved = reserved(path)?;
        let is_empty = journals.is_empty() && manifest.is_none() && reserved.is_none();
        contents.is_new = snapshot.is_none() && (is_empty || reserved == Some(0));
        if contents.is_new {
            return Ok(contents);
        }

        let (snapshot, format) = match snapshot.as_deref().map(LegacySnapshot::read) {
            Some(Some(read)) => read,
            // Format 1 has no snapshot for its first seconds. Only that format has a journal 0.
            None if journals.first() == Some(&0) => (LegacySnapshot::default(), 1),
            unread => {
                contents.add_damage(
                    LostData::Locks,
                    &path.join(SNAPSHOT),
                    state(unread.is_some()),
                );
                let journal = journals.first().copied().unwrap_or(0);
                (
                    LegacySnapshot {
                        journal,
                        ..LegacySnapshot::default()
                    },
                    1,
                )
            }
        };
        let manifest = match manifest.as_deref().map(Manifest::read) {
            Some(Some(manifest)) if format == 1 || manifest.journal >= snapshot.journal => manifest,
            // Format 1 has none before its first lock with a TTL.
            None if format == 1 && snapshot.locks.held.iter().all(|lock| lock.left.is_none()) => {
                Manifest::default()
            }
            unread => {
                contents.add_damage(
                    LostData::Ttls,
                    &path.join(MANIFEST),
                    state(unread.is_some()),
                );
                Manifest::default()
            }
        };

        contents.journal = contents.journal.max(snapshot.journal).max(manifest.journal);
        if let Some(number) = (snapshot.journal..=contents.journal)
            .find(|number| journals.binary_search(number).is_err())
        {
            contents.add_damage(LostData::Locks, &journal_path(path, number), "is missing");
        }
        let mut of_format_1 = 0;
        for number in journals
            .into_iter()
            .filter(|number| *number >= snapshot.journal)
        {
            let file = journal_path(path, number);
            let journal = LegacyJournal::read(&read(&file)?.unwrap_or_default());
            of_format_1 += usize::from(!journal.has_header);
            if let Some(offset) = (format > 1 && !journal.has_header)
                .then_some(0)
                .or(journal.damage)
            {
                contents.add_damage(
                    LostData::Locks,
                    &file,
                    &format!("is damaged at offset {offset}"),
                );
            }
            contents.changes.extend(journal.changes);
        }

        if reserved.is_some_and(|reserved| reserved < snapshot.tokens) {
            contents.add_damage(
                LostData::Tokens,
                &path.join(TOKENS),
                "is damaged or an old copy",
            );
        }
        if !path.join(TOKENS_LOCK).try_exists()? {
            contents.add_damage(LostData::Ttls, &path.join(TOKENS_LOCK), "is missing");
        }
        // Format 1 does not say how its server has ended. But it shows that no lock was granted
        // after the snapshot, so none of these can have had another holder.
        let is_unchanged = of_format_1 == 1 && manifest.longest == 0 && contents.changes.is_empty();
        contents.is_final =
            snapshot.is_final || format == 1 && is_unchanged && contents.damage.is_empty();
        contents.recovery_wait = Duration::from_millis(manifest.longest);
        contents.locks = snapshot.locks;
        contents.tokens = snapshot.tokens;
        Ok(contents)
    }

    fn add_damage(&mut self, lost: LostData, file: &Path, what: &str) {
        let text = format!("{} {what}", file.display());
        self.damage.push(DamagedFile { lost, text });
    }

    /// Records that the file of tokens does not open.
    fn lose_tokens(&mut self, path: &Path) {
        if !self.has_lost(LostData::Tokens) {
            let file = path.join(TOKENS);
            self.add_damage(LostData::Tokens, &file, state(file.exists()));
        }
    }

    pub(crate) fn has_lost(&self, lost: LostData) -> bool {
        self.damage.iter().any(|damage| damage.lost == lost)
    }
}

fn state(exists: bool) -> &'static str {
    if exists { "is damaged" } else { "is missing" }
}

fn journal_path(path: &Path, number: u64) -> PathBuf {
    path.join(format!("{JOURNAL}{number}"))
}

/// Removes the files of a directory that was migrated. Any that stay are ignored.
pub(crate) fn remove_files(path: &Path) {
    let journals = journals(path)
        .unwrap_or_default()
        .into_iter()
        .map(|number| journal_path(path, number));
    for file in journals.chain([SNAPSHOT, MANIFEST, TOKENS_LOCK].map(|name| path.join(name))) {
        let _ = fs::remove_file(file);
    }
}

/// The numbers of the journals, in order.
fn journals(path: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = vec![];
    for entry in fs::read_dir(path).map_err(about(path))? {
        let name = entry?.file_name();
        let number = name
            .to_str()
            .and_then(|name| name.strip_prefix(JOURNAL)?.parse::<u64>().ok());
        numbers.extend(number.filter(|number| journal_path(path, *number) == path.join(&name)));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// The highest reserved token: the third word of the file of tokens. `reservation::File` checks the
/// rest of it.
pub(crate) fn reserved(path: &Path) -> io::Result<Option<u64>> {
    let line = read(&path.join(TOKENS))?.unwrap_or_default();
    Ok(str::from_utf8(&line)
        .ok()
        .and_then(|line| line.split(' ').nth(2)?.parse().ok()))
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(about(path)),
    }
}
