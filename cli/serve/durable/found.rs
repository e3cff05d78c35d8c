//! Reads a data directory, and checks that its files are whole and belong together. Replay nothing.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use super::format::{Change, Locks, Manifest, Replay, Snapshot};
use super::{JOURNAL, MANIFEST, SNAPSHOT, TOKENS, TOKENS_LOCK, about, journal_path};

/// The content of a data directory, as far as it can be read.
#[derive(Debug, Default)]
pub(in crate::serve) struct Found {
    /// No server has granted a lock in it.
    pub(in crate::serve) is_new: bool,
    pub(in crate::serve) locks: Locks,
    /// No command has run after the snapshot of `locks`.
    pub(in crate::serve) is_final: bool,
    /// In the order in which they were made.
    pub(in crate::serve) changes: Vec<Change>,
    /// No lock may be granted for so long.
    pub(in crate::serve) quiet: Duration,
    /// Tokens were reserved up to this one at least.
    pub(in crate::serve) tokens: u64,
    pub(in crate::serve) damage: Vec<Damage>,
    /// The highest number that a journal has had.
    pub(super) journal: u64,
}

/// A file that is damaged or missing.
#[derive(Debug)]
pub(in crate::serve) struct Damage {
    pub(in crate::serve) lost: Lost,
    pub(in crate::serve) text: String,
}

/// The knowledge that is lost with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::serve) enum Lost {
    Tokens,
    Locks,
    /// At most, which locks with a TTL may be out.
    Ttls,
}

impl Found {
    pub(in crate::serve) fn read(path: &Path) -> io::Result<Self> {
        let journals = journals(path)?;
        let (snapshot, manifest) = (read(&path.join(SNAPSHOT))?, read(&path.join(MANIFEST))?);
        let mut found = Self {
            journal: journals.last().copied().unwrap_or(0),
            ..Self::default()
        };
        // A first start writes the file of tokens, then the others, and only then reserves tokens.
        let reserved = reserved(path)?;
        let is_empty = journals.is_empty() && manifest.is_none() && reserved.is_none();
        found.is_new = snapshot.is_none() && (is_empty || reserved == Some(0));
        if found.is_new {
            return Ok(found);
        }

        let (snapshot, format) = match snapshot.as_deref().map(Snapshot::read) {
            Some(Some(read)) => read,
            // Format 1 has no snapshot for its first seconds. Only that format has a journal 0.
            None if journals.first() == Some(&0) => (Snapshot::default(), 1),
            unread => {
                found.note(Lost::Locks, &path.join(SNAPSHOT), state(unread.is_some()));
                let journal = journals.first().copied().unwrap_or(0);
                (
                    Snapshot {
                        journal,
                        ..Snapshot::default()
                    },
                    1,
                )
            }
        };
        let manifest = match manifest.as_deref().map(Manifest::read) {
            Some(Some(manifest)) if format == 1 || manifest.journal >= snapshot.journal => manifest,
            // Format 1 has none before its first lock with a TTL.
            None if format == 1 && snapshot.locks.held.iter().all(|it| it.left.is_none()) => {
                Manifest::default()
            }
            unread => {
                found.note(Lost::Ttls, &path.join(MANIFEST), state(unread.is_some()));
                Manifest::default()
            }
        };

        found.journal = found.journal.max(snapshot.journal).max(manifest.journal);
        if let Some(number) =
            (snapshot.journal..=found.journal).find(|it| journals.binary_search(it).is_err())
        {
            found.note(Lost::Locks, &journal_path(path, number), "is missing");
        }
        let mut of_format_1 = 0;
        for number in journals.into_iter().filter(|it| *it >= snapshot.journal) {
            let file = journal_path(path, number);
            let journal = Replay::read(&read(&file)?.unwrap_or_default());
            of_format_1 += usize::from(!journal.has_header);
            if let Some(offset) = (format > 1 && !journal.has_header)
                .then_some(0)
                .or(journal.damage)
            {
                found.note(
                    Lost::Locks,
                    &file,
                    &format!("is damaged at offset {offset}"),
                );
            }
            found.changes.extend(journal.changes);
        }

        if reserved.is_some_and(|reserved| reserved < snapshot.tokens) {
            found.note(
                Lost::Tokens,
                &path.join(TOKENS),
                "is damaged or an old copy",
            );
        }
        if !path.join(TOKENS_LOCK).try_exists()? {
            found.note(Lost::Ttls, &path.join(TOKENS_LOCK), "is missing");
        }
        // Format 1 does not say how its server has ended. But it shows that no lock was granted after the snapshot, so
        // none of these can have had another holder.
        let is_unchanged = of_format_1 == 1 && manifest.longest == 0 && found.changes.is_empty();
        found.is_final =
            snapshot.is_final || format == 1 && is_unchanged && found.damage.is_empty();
        found.quiet = Duration::from_millis(manifest.longest);
        (found.locks, found.tokens) = (snapshot.locks, snapshot.tokens);
        Ok(found)
    }

    fn note(&mut self, lost: Lost, file: &Path, what: &str) {
        let text = format!("{} {what}", file.display());
        self.damage.push(Damage { lost, text });
    }

    /// Notes that the file of tokens does not open.
    pub(in crate::serve) fn lose_tokens(&mut self, path: &Path) {
        if !self.has_lost(Lost::Tokens) {
            let file = path.join(TOKENS);
            self.note(Lost::Tokens, &file, state(file.exists()));
        }
    }

    pub(in crate::serve) fn has_lost(&self, lost: Lost) -> bool {
        self.damage.iter().any(|damage| damage.lost == lost)
    }
}

fn state(is_there: bool) -> &'static str {
    if is_there { "is damaged" } else { "is missing" }
}

/// The numbers of the journals, in order.
pub(super) fn journals(path: &Path) -> io::Result<Vec<u64>> {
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

/// The highest reserved token: the third word of the file of tokens. `reservation::File` checks the rest of it.
pub(in crate::serve) fn reserved(path: &Path) -> io::Result<Option<u64>> {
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
