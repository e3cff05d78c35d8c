//! Recovery: the locks that a server takes over from its data directory, and the repair of a damaged one.
//!
//! | a saved lock | after a graceful shutdown | after a crash | after a repair of the snapshot or a journal |
//! |---|---|---|---|
//! | with a TTL | held | unconfirmed: it may have passed on since the snapshot | unconfirmed |
//! | without a TTL | held | held: the journal has every change | unconfirmed |
//! | unconfirmed | unconfirmed | unconfirmed | unconfirmed |

use std::collections::HashMap;
use std::fs;
use std::io::{self, Write};
use std::mem::{discriminant, take};
use std::path::Path;
use std::time::Duration;

use tenure::FencingToken;
use tenure::reservation::{File, ReservationError};

use super::durable::{
    Change, Claim, Directory, Found, Locks, Lost, Saved, SavedMode, TOKENS, TOKENS_LOCK, reserved,
};
use super::options::Options;
use super::store::{Refused, Store};
use super::{commands, manager};

/// A repair can't be undone, so it leaves half of all tokens.
const HIGHEST_BOUND: u64 = 1 << 62;

/// The locks, and for how long none may be granted.
pub(super) fn open(options: &Options) -> io::Result<(Store, Duration)> {
    if options.in_memory {
        let locks = manager(options).build().map_err(io::Error::other)?;
        return Ok((Store::new(locks, Duration::ZERO), Duration::ZERO));
    }
    let path = &options.data;
    let claim = Claim::new(path)?;
    let mut found = Found::read(path)?;
    // Opening the tokens would replace a missing lock file, and the next start would find nothing wrong.
    let tokens = if found.is_new || path.join(TOKENS_LOCK).exists() {
        open_tokens(path, &mut found)?
    } else {
        if reserved(path)?.is_none() {
            found.lose_tokens(path);
        }
        None
    };
    let Some(tokens) = tokens.filter(|_| found.damage.is_empty()) else {
        return Err(refusal(path, &found));
    };
    let directory = Directory::open(claim, &found);
    if found.is_new {
        directory.save(Locks::default, Duration::ZERO, false)?;
    }
    let locks = manager(options)
        .reservation(tokens)
        .build()
        .map_err(io::Error::other)?;
    let mut store = Store::new(locks, found.quiet);
    restore(&store, &recover(&mut found))
        .map_err(|refused| io::Error::other(commands::text_of(&refused)))?;
    store.keep_in(directory);
    // Before any command: a final snapshot must not be found after a crash of this process.
    store.save(false)?;
    Ok((store, found.quiet))
}

/// `None` if the file is damaged or missing.
fn open_tokens(path: &Path, found: &mut Found) -> io::Result<Option<File>> {
    match File::options().create(found.is_new).open(path.join(TOKENS)) {
        Err(ReservationError::Corrupt { .. }) => {
            found.lose_tokens(path);
            Ok(None)
        }
        opened => opened.map(Some).map_err(io::Error::other),
    }
}

/// Applies the journal to the snapshot, and sorts the locks by the table above.
fn recover(found: &mut Found) -> Locks {
    let is_whole = !found.has_lost(Lost::Locks);
    let Locks { held, unconfirmed } = take(&mut found.locks);
    let held = held
        .into_iter()
        .map(|lock| (is_whole && (found.is_final || lock.left.is_none()), lock));
    // The locks of each name, and whether each is certain.
    let mut names = HashMap::<_, Vec<(bool, Saved)>>::new();
    for (is_certain, lock) in held.chain(unconfirmed.into_iter().map(|lock| (false, lock))) {
        let locks = names
            .entry((lock.db, lock.name.clone()))
            .or_insert_with(|| Vec::with_capacity(1));
        locks.push((is_certain, lock));
    }
    for change in take(&mut found.changes) {
        match change {
            Change::Taken(new) => {
                let locks = names.entry((new.db, new.name.clone())).or_default();
                let shares = |mode| {
                    mode != SavedMode::Exclusive && discriminant(&mode) == discriminant(&new.mode)
                };
                locks.retain(|(_, old)| old.value != new.value && shares(old.mode));
                locks.push((is_whole, new));
            }
            Change::Gone { db, name, value } => {
                // The change may have given it a TTL, and the snapshot may have seen that already.
                let locks = names.entry((db, name)).or_default();
                locks.retain(|(_, old)| old.value != value || old.left.is_some());
            }
        }
    }
    let mut locks = Locks::default();
    for (is_certain, lock) in names.into_values().flatten() {
        if is_certain {
            locks.held.push(lock);
        } else {
            locks.unconfirmed.push(lock);
        }
    }
    locks
}

fn restore(store: &Store, locks: &Locks) -> Result<(), Refused> {
    for lock in &locks.held {
        store.restore(lock)?;
    }
    for lock in &locks.unconfirmed {
        match store.restore_unconfirmed(lock) {
            // If the snapshot has both, it was released before the one in its way was granted.
            Ok(()) | Err(Refused::Held) => {}
            Err(refused) => return Err(refused),
        }
    }
    Ok(())
}

/// Says what is wrong with the directory, and how to go on safely.
fn refusal(path: &Path, found: &Found) -> io::Error {
    let mut lines =
        vec!["the data directory is damaged, and clients may still hold its locks:".to_owned()];
    lines.extend(
        found
            .damage
            .iter()
            .map(|damage| format!("  {}", damage.text)),
    );
    lines.push(
        "Do not delete files or restore old copies: locks or tokens would be granted twice."
            .to_owned(),
    );
    if found.has_lost(Lost::Locks) {
        lines.push("Stop all clients that hold locks without a TTL.".to_owned());
    }
    let (flag, token) = if found.has_lost(Lost::Tokens) {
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
    io::Error::new(io::ErrorKind::InvalidData, lines.join("\n"))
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

/// Rewrites the data directory from what can be read of it, and from the operator's bounds for the rest.
///
/// If it is interrupted, it can be run again. The waiting time is stored before any damaged file is replaced.
pub(super) fn repair(options: &Options, out: &mut impl Write) -> io::Result<bool> {
    let path = &options.data;
    let unused = || {
        io::Error::other(format!(
            "no server has used {}: check --data",
            path.display()
        ))
    };
    // With a bound for the tokens, a directory that is lost altogether can be replaced.
    if !path.exists() && options.tokens_above.is_none() {
        return Err(unused());
    }
    let claim = Claim::new(path)?;
    let mut found = Found::read(path)?;
    if found.is_new && !path.join(TOKENS_LOCK).exists() && options.tokens_above.is_none() {
        return Err(unused());
    }
    let tokens = open_tokens(path, &mut found)?;
    if found.has_lost(Lost::Tokens) && options.tokens_above.is_none() {
        return Err(refusal(path, &found));
    }
    if options.tokens_above > Some(HIGHEST_BOUND) {
        return Err(io::Error::other(format!(
            "--tokens-above: too few tokens would be left: give {HIGHEST_BOUND} at most"
        )));
    }
    let above = options
        .tokens_above
        .map(|above| FencingToken::new(above.max(found.tokens)));
    let above = above
        .transpose()
        .map_err(|error| io::Error::other(format!("--tokens-above: {error}")))?;

    let (longest, recorded) = (options.repair.unwrap_or_default(), found.quiet);
    // In a whole directory the purpose is to shorten the wait, after a client has asked for years by mistake.
    found.quiet = if found.damage.is_empty() {
        longest
    } else {
        longest.max(found.quiet)
    };
    let directory = Directory::open(claim, &found);
    directory.write_manifest()?;
    let _tokens = match above {
        Some(above) => Some(raise_tokens(path, tokens, above)?),
        None => tokens,
    };
    let locks = recover(&mut found);
    let mut report: Vec<_> = found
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
    directory.save(|| locks, found.quiet, true)?;
    if found.quiet < recorded {
        report.push(format!("The wait was {recorded:?}. Stop all clients that may hold a lock for more than {longest:?}."));
    }
    report.push(format!(
        "Start the server now. It grants no lock for {:?}.",
        found.quiet
    ));
    writeln!(out, "{}", report.join("\n"))?;
    Ok(true)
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
        let mut found = Found::default();
        found.locks.held.push(lock.clone());
        found.changes.push(Change::Gone { db, name, value });
        assert_eq!(recover(&mut found).unconfirmed, [lock]);
    }
}
