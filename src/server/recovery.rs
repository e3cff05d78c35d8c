//! Recovery: the locks that a server takes over from its data directory, and the repair of a damaged one.
//!
//! | a saved lock | after a graceful shutdown | after a crash | after a repair of the snapshot or a journal |
//! |---|---|---|---|
//! | with a TTL | held | unconfirmed: it may have passed on since the snapshot | unconfirmed |
//! | without a TTL | held | held: the journal has every change | unconfirmed |
//! | unconfirmed | unconfirmed | unconfirmed | unconfirmed |

use std::collections::HashMap;
use std::fs;
use std::io;
use std::mem::{discriminant, take};
use std::path::Path;
use std::time::Duration;

use super::config::Config;
use super::error::{ErrorKind, ServerError};
use super::keyspace::{Keyspace, LockError};
use super::log::{
    Change, Contents, Directory, DirectoryLock, Locks, Lost, Saved, SavedMode, TOKENS, TOKENS_LOCK,
    reserved,
};
use super::syntax::MAX_DURATION;
use crate::FencingToken;
use crate::reservation::{File, ReservationError};

/// A repair can't be undone, so it leaves half of all tokens.
const HIGHEST_BOUND: u64 = 1 << 62;

/// Opens a data directory. Returns its locks, and the recovery wait. Blocks.
pub(super) fn open(path: &Path, config: &Config) -> Result<(Keyspace, Duration), ServerError> {
    try_open(path, config).map_err(classify)
}

/// Unwraps a [`ServerError`]. Any other error is one of the disk.
fn classify(error: io::Error) -> ServerError {
    error.downcast().unwrap_or_else(ServerError::storage)
}

fn try_open(path: &Path, config: &Config) -> io::Result<(Keyspace, Duration)> {
    let directory_lock = DirectoryLock::new(path)?;
    let mut contents = Contents::read(path)?;
    // Opening the tokens would replace a missing lock file, and the next start would find nothing wrong.
    let tokens = if contents.is_new || path.join(TOKENS_LOCK).exists() {
        open_tokens(path, &mut contents)?
    } else {
        if reserved(path)?.is_none() {
            contents.lose_tokens(path);
        }
        None
    };
    let Some(tokens) = tokens.filter(|_| contents.damage.is_empty()) else {
        return Err(damage_error(path, &contents));
    };
    let directory = Directory::open(directory_lock, &contents);
    if contents.is_new {
        directory.save(Locks::default, Duration::ZERO, false)?;
    }
    let manager = config
        .manager()
        .reservation(tokens)
        .build()
        .map_err(io::Error::other)?;
    let mut keyspace = Keyspace::new(manager, contents.recovery_wait);
    restore(&keyspace, &recover(&mut contents))
        .map_err(|error| io::Error::other(format!("a lock can't be restored: {error}")))?;
    keyspace.persist_in(directory);
    // Before any command: a final snapshot must not be found after a crash of this process.
    keyspace.save(false)?;
    Ok((keyspace, contents.recovery_wait))
}

/// `None` if the file is damaged or missing.
fn open_tokens(path: &Path, contents: &mut Contents) -> io::Result<Option<File>> {
    match File::options()
        .create(contents.is_new)
        .open(path.join(TOKENS))
    {
        Err(ReservationError::Corrupt { .. }) => {
            contents.lose_tokens(path);
            Ok(None)
        }
        opened => opened.map(Some).map_err(io::Error::other),
    }
}

/// Applies the journal to the snapshot, and sorts the locks by the table above.
fn recover(contents: &mut Contents) -> Locks {
    let is_intact = !contents.has_lost(Lost::Locks);
    let Locks { held, unconfirmed } = take(&mut contents.locks);
    let held = held.into_iter().map(|lock| {
        (
            is_intact && (contents.is_final || lock.left.is_none()),
            lock,
        )
    });
    // The locks of each name, and whether each is confirmed.
    let mut names = HashMap::<_, Vec<(bool, Saved)>>::new();
    for (is_confirmed, lock) in held.chain(unconfirmed.into_iter().map(|lock| (false, lock))) {
        let locks = names
            .entry((lock.db, lock.name.clone()))
            .or_insert_with(|| Vec::with_capacity(1));
        locks.push((is_confirmed, lock));
    }
    for change in take(&mut contents.changes) {
        match change {
            Change::Taken(new) => {
                let locks = names.entry((new.db, new.name.clone())).or_default();
                let shares = |mode| {
                    mode != SavedMode::Exclusive && discriminant(&mode) == discriminant(&new.mode)
                };
                locks.retain(|(_, old)| old.value != new.value && shares(old.mode));
                locks.push((is_intact, new));
            }
            Change::Gone { db, name, value } => {
                // The change may have given it a TTL, and the snapshot may have seen that already.
                let locks = names.entry((db, name)).or_default();
                locks.retain(|(_, old)| old.value != value || old.left.is_some());
            }
        }
    }
    let mut locks = Locks::default();
    for (is_confirmed, lock) in names.into_values().flatten() {
        if is_confirmed {
            locks.held.push(lock);
        } else {
            locks.unconfirmed.push(lock);
        }
    }
    locks
}

fn restore(keyspace: &Keyspace, locks: &Locks) -> Result<(), LockError> {
    for lock in &locks.held {
        keyspace.restore(lock)?;
    }
    for lock in &locks.unconfirmed {
        match keyspace.restore_unconfirmed(lock) {
            // If the snapshot has both, it was released before the one in its way was granted.
            Ok(()) | Err(LockError::Held) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Lists the damage, and the steps of a safe repair.
fn damage_error(path: &Path, contents: &Contents) -> io::Error {
    let mut lines =
        vec!["the data directory is damaged, and clients may still hold its locks:".to_owned()];
    lines.extend(
        contents
            .damage
            .iter()
            .map(|damage| format!("  {}", damage.text)),
    );
    lines.push(
        "Do not delete files or restore old copies: locks or tokens would be granted twice."
            .to_owned(),
    );
    if contents.has_lost(Lost::Locks) {
        lines.push("Stop all clients that hold locks without a TTL.".to_owned());
    }
    let (flag, token) = if contents.has_lost(Lost::Tokens) {
        (
            " --tokens-above TOKEN",
            "\nTOKEN must be above every token that was granted, also those that are not used yet: take the highest \
             one that any client or resource has seen, and add 1000000000000.",
        )
    } else {
        ("", "")
    };
    lines.push(format!(
        "To repair it, run this as the user of the server:\n  tenure serve --data {} --repair LONGEST_TTL{flag}\n\
         LONGEST_TTL is the longest TTL that clients use, such as 30s or 1h. No lock is granted for that time.{token}",
        quoted(&path.to_string_lossy())
    ));
    io::Error::other(ServerError::new(ErrorKind::Damaged, lines.join("\n")))
}

/// The text as one word of a shell.
fn quoted(text: &str) -> String {
    let is_plain = |it: char| it.is_alphanumeric() || "/._-".contains(it);
    if text.chars().all(is_plain) {
        text.to_owned()
    } else if cfg!(windows) {
        format!("\"{text}\"")
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Repairs a data directory whose files are damaged or missing, and returns a report for the operator. It is public for
/// `tenure serve --repair` only, and not covered by semver.
///
/// It keeps all that can be read. The next server grants no lock for `longest_ttl`, which must be the longest TTL that
/// clients use. If the file of tokens is lost, `tokens_above` must be above every token that was granted.
/// [The manual](crate::manual::server#the-data-directory) says which clients to stop first.
///
/// Blocks while it reads and writes the files. An interrupted repair can be run again: the recovery wait is stored
/// before any damaged file is replaced.
///
/// # Errors
///
/// - [`ErrorKind::Damaged`] if the file of tokens is lost and `tokens_above` is `None`.
/// - [`ErrorKind::InvalidOption`] if no server has used the directory, or `tokens_above` exceeds 2^62.
/// - [`ErrorKind::InUse`] if a server uses it, and [`ErrorKind::Storage`] for an I/O error.
#[doc(hidden)]
pub fn repair(
    directory: impl AsRef<Path>,
    longest_ttl: Duration,
    tokens_above: Option<u64>,
) -> Result<String, ServerError> {
    try_repair(directory.as_ref(), longest_ttl, tokens_above).map_err(classify)
}

fn try_repair(path: &Path, longest_ttl: Duration, tokens_above: Option<u64>) -> io::Result<String> {
    let invalid = |option, message: String| io::Error::other(ServerError::invalid(option, message));
    let unused = || {
        invalid(
            "data",
            format!("no server has used {}: check the path", path.display()),
        )
    };
    // With a bound for the tokens, a directory that is lost altogether can be replaced.
    if !path.exists() && tokens_above.is_none() {
        return Err(unused());
    }
    let directory_lock = DirectoryLock::new(path)?;
    let mut contents = Contents::read(path)?;
    if contents.is_new && !path.join(TOKENS_LOCK).exists() && tokens_above.is_none() {
        return Err(unused());
    }
    let tokens = open_tokens(path, &mut contents)?;
    if contents.has_lost(Lost::Tokens) && tokens_above.is_none() {
        return Err(damage_error(path, &contents));
    }
    if tokens_above > Some(HIGHEST_BOUND) {
        return Err(invalid(
            "tokens-above",
            format!("too few tokens would be left: give {HIGHEST_BOUND} at most"),
        ));
    }
    let above = tokens_above.map(|above| FencingToken::new(above.max(contents.tokens)));
    let above = above
        .transpose()
        .map_err(|error| invalid("tokens-above", error.to_string()))?;

    let (longest, recorded) = (longest_ttl.min(MAX_DURATION), contents.recovery_wait);
    // In an intact directory the purpose is to shorten the wait, after a client has asked for years by mistake.
    contents.recovery_wait = if contents.damage.is_empty() {
        longest
    } else {
        longest.max(contents.recovery_wait)
    };
    let directory = Directory::open(directory_lock, &contents);
    directory.write_manifest()?;
    let _tokens = match above {
        Some(above) => Some(raise_tokens(path, tokens, above)?),
        None => tokens,
    };
    let locks = recover(&mut contents);
    let mut report: Vec<_> = contents
        .damage
        .iter()
        .map(|damage| format!("repaired: {}", damage.text))
        .collect();
    report.extend(
        locks
            .unconfirmed
            .iter()
            .filter(|lock| lock.left.is_none())
            .map(|lock| {
                format!(
                    "blocked until it is released or deleted: \"{}\" in database {}",
                    lock.name.escape_ascii(),
                    lock.db
                )
            }),
    );
    directory.save(|| locks, contents.recovery_wait, true)?;
    if contents.recovery_wait < recorded {
        report.push(format!("The wait was {recorded:?}. Stop all clients that may hold a lock for more than {longest:?}."));
    }
    report.push(format!(
        "Start the server now. It grants no lock for {:?}.",
        contents.recovery_wait
    ));
    Ok(report.join("\n"))
}

/// Makes all later tokens higher than `above`. A file that could not be opened is replaced.
fn raise_tokens(path: &Path, opened: Option<File>, above: FencingToken) -> io::Result<File> {
    if opened.is_none() {
        for file in [TOKENS, TOKENS_LOCK].map(|name| path.join(name)) {
            if file.exists() {
                fs::remove_file(file)?;
            }
        }
    }
    drop(opened);
    File::options()
        .above(above)
        .open(path.join(TOKENS))
        .map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_that_got_its_ttl_during_a_snapshot_is_not_forgotten() {
        let (db, name, value) = (0, b"name".to_vec(), b"value".to_vec());
        let lock = Saved {
            db,
            name: name.clone(),
            value: value.clone(),
            left: Some(60_000),
            mode: SavedMode::Exclusive,
        };
        let mut contents = Contents::default();
        contents.locks.held.push(lock.clone());
        contents.changes.push(Change::Gone { db, name, value });
        assert_eq!(recover(&mut contents).unconfirmed, [lock]);
    }
}
