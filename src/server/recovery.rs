//! Opens a data directory: migrates an old one, refuses a damaged one, and repairs it on request.

use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::error::{ErrorKind, ServerError};
use super::legacy::{self, LegacyContents, LostData};
use super::syntax::{MAX_DURATION, check_token_bound};
use super::table::{
    BLOCKED, BatchHeader, NEVER, NameEntry, SCRIPTS, STRIPES, ScanCursor, ServerTable,
    TOKEN_MARGIN, above_lost_tokens, millis_up,
};
use crate::raft::log::{
    CheckedLog, DataDirectory, DirectoryOwner, Format, LogDatabase, LogMetadata, LogOrigin,
    OwnerStamp, RaftEntry, SyncPoint, TOKENS,
};

const FORMAT: Format = Format {
    owner: DirectoryOwner::LockServer,
    stamp: |batch| {
        let (
            BatchHeader {
                time, last_token, ..
            },
            _,
        ) = BatchHeader::read(batch).ok()?;
        Some(OwnerStamp { time, last_token })
    },
    refusal: "MISCONF the disk is full, so nothing can be stored: make room",
};

/// The warning of a server that can't rule out that its log has lost tokens.
pub(super) const SKIPS_TOKENS: &str = "the tokens jump ahead, since a node's directory was a copy, or can't show after a crash \
                                       that it is none";

/// Refuses the copied files of a single server. It can't tell a move from a restore, and the copy
/// does not know how long the locks last that it lacks. Blocks.
pub(super) fn refuse_copy(
    directory: &DataDirectory,
    database: &LogDatabase,
) -> Result<(), ServerError> {
    if !LogOrigin::inspect(&directory.log(), Some(database))?.is_copy() {
        return Ok(());
    }
    let path = quoted(&directory.path.to_string_lossy());
    let cause = format!(
        "the data directory is a copy, and clients may hold locks that it lacks.\n\
         If it is a backup, stop all clients that hold locks without a TTL, and run this as the user of the server:\n  \
         tenure serve --data {path} --repair LONGEST_TTL\n\
         {LONGEST_TTL}\n\
         If it was moved, and the original has not run since, delete the file log/origin in it instead."
    );
    Err(ServerError::new(ErrorKind::Damaged, cause))
}

const LONGEST_TTL: &str = "LONGEST_TTL is the longest TTL that clients use, such as 30s or 1h. No lock is granted for that time.";

/// Opens the log. `apply` gets the entries that recovery needs. Blocks.
pub(super) fn open(
    path: &Path,
    apply: impl FnMut(&LogMetadata, &RaftEntry) -> io::Result<()>,
) -> Result<(DataDirectory, LogDatabase), ServerError> {
    let directory = DataDirectory::lock(path, FORMAT)?;
    if !directory.has_log() {
        let mut contents = LegacyContents::read(&directory.path)?;
        if !contents.damage.is_empty() {
            return Err(DirectoryDamage::of_old(&contents).error(path));
        }
        install(&directory, &legacy::to_table(&mut contents))?;
        if !contents.is_new {
            tracing::info!("migrated the data directory to format 3");
        }
    }
    let mut found = check(&directory, apply)?;
    let Some(database) = found.database.take() else {
        return Err(DirectoryDamage::of_log(&found).error(path));
    };
    if !directory.announces_log() {
        directory.announce_log()?;
    }
    legacy::remove_files(&directory.path);
    Ok((directory, database))
}

/// Replaces the directory's log by one that has this table.
fn install(directory: &DataDirectory, table: &ServerTable) -> io::Result<()> {
    // A new group's log has to begin with its members.
    let is_new = table.header == BatchHeader::default();
    LogDatabase::install(directory, table.to_batches().filter(|_| !is_new))
}

fn check(
    directory: &DataDirectory,
    apply: impl FnMut(&LogMetadata, &RaftEntry) -> io::Result<()>,
) -> io::Result<CheckedLog> {
    let mut found = LogDatabase::open(directory, apply)?;
    if legacy::reserved(&directory.path)?.is_some() {
        found.database = None;
        let file = directory.path.join(TOKENS);
        found.damage.push(format!(
            "{} is of an earlier version, which may have run since the log was written",
            file.display()
        ));
    }
    Ok(found)
}

/// The faults of a directory.
struct DirectoryDamage {
    faults: Vec<String>,
    has_lost_locks: bool,
    has_lost_tokens: bool,
    is_of_group: bool,
}

impl DirectoryDamage {
    fn of_old(contents: &LegacyContents) -> Self {
        Self {
            faults: contents
                .damage
                .iter()
                .map(|damage| damage.text.clone())
                .collect(),
            has_lost_locks: contents.has_lost(LostData::Locks),
            has_lost_tokens: contents.has_lost(LostData::Tokens),
            is_of_group: false,
        }
    }

    fn of_log(found: &CheckedLog) -> Self {
        let is_of_group = found
            .state
            .as_ref()
            .is_some_and(|state| state.group.is_some());
        let is_wiped = is_of_group
            && found
                .database
                .as_ref()
                .is_some_and(|database| database.last.is_none());
        let wiped = is_wiped.then(|| "the log has no entry of its group".to_owned());
        Self {
            faults: found.damage.iter().cloned().chain(wiped).collect(),
            // A node may have been behind the others.
            has_lost_locks: !found.damage.is_empty() || is_of_group,
            has_lost_tokens: is_wiped
                || !found.damage.is_empty()
                    && found
                        .sync_point
                        .is_none_or(|sync_point| sync_point == SyncPoint::default()),
            is_of_group,
        }
    }

    /// Lists the damage, and the steps of a safe repair.
    fn error(&self, path: &Path) -> ServerError {
        let mut lines =
            vec!["the data directory is damaged, and clients may still hold its locks:".to_owned()];
        lines.extend(self.faults.iter().map(|fault| format!("  {fault}")));
        let replace = "start it with an empty directory, and send TENURE.GROUP REPLACE with its address to another node";
        if self.is_of_group {
            lines.push(format!(
                "This node is of a group, so don't repair it: {replace}."
            ));
            return ServerError::new(ErrorKind::Damaged, lines.join("\n"));
        }
        lines.push(
            "Do not delete files or just start an old copy: locks would be granted twice."
                .to_owned(),
        );
        if self.has_lost_locks {
            lines.push("Stop all clients that hold locks without a TTL.".to_owned());
        }
        let flag = if self.has_lost_tokens {
            " --tokens-above TOKEN"
        } else {
            ""
        };
        lines.push(format!(
            "To repair it, run this as the user of the server:\n  tenure serve --data {} --repair LONGEST_TTL{flag}\n\
             {LONGEST_TTL}",
            quoted(&path.to_string_lossy())
        ));
        if self.has_lost_tokens {
            lines.push(format!(
                "TOKEN must be above every token that was granted, also those that are not used yet: take the highest \
                 one that any client or resource has seen, and add {TOKEN_MARGIN}."
            ));
        }
        lines.push(format!(
            "If this is a node of a group, don't repair it: {replace}."
        ));
        ServerError::new(ErrorKind::Damaged, lines.join("\n"))
    }
}

/// The text as one word of a shell.
fn quoted(text: &str) -> String {
    let is_plain = |character: char| character.is_alphanumeric() || "/._-".contains(character);
    if text.chars().all(is_plain) {
        text.to_owned()
    } else if cfg!(windows) {
        format!("\"{text}\"")
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// Repairs a data directory whose files are damaged or missing, and returns a report for the
/// operator. It is public for `tenure serve --repair` only, and not covered by semver.
///
/// It keeps all that can be read. The next server grants no lock for `longest_ttl`, which must be
/// the longest TTL that clients use. If the tokens are lost, `tokens_above` must be above every
/// token that was granted. [The manual](crate::manual::server_operations#repair) says which clients
/// to stop first.
///
/// Blocks while it reads and writes the files. An interrupted repair can be run again. The
/// directory of a group's node becomes that of a single server.
///
/// # Errors
///
/// - [`ErrorKind::Damaged`] if the tokens are lost and `tokens_above` is `None`.
/// - [`ErrorKind::InvalidOption`] if no server has used the directory, or `tokens_above` exceeds
///   2^62.
/// - [`ErrorKind::InUse`] if a server uses it, and [`ErrorKind::Storage`] for an I/O error.
#[doc(hidden)]
pub fn repair(
    directory: impl AsRef<Path>,
    longest_ttl: Duration,
    tokens_above: Option<u64>,
) -> Result<String, ServerError> {
    let path = directory.as_ref();
    let unused = || {
        ServerError::invalid(
            "data",
            format!("no server has used {}: check the path", path.display()),
        )
    };
    check_token_bound(tokens_above.unwrap_or(0))
        .map_err(|cause| ServerError::invalid("tokens-above", cause))?;
    // With a bound for the tokens, a directory that is lost altogether can be replaced.
    if !path.exists() && tokens_above.is_none() {
        return Err(unused());
    }
    let directory = DataDirectory::lock(path, FORMAT)?;
    let mut old = None;
    let (mut table, damage) = if directory.has_log() {
        salvage(&directory)?
    } else {
        let contents = old.insert(LegacyContents::read(&directory.path)?);
        if contents.is_new && tokens_above.is_none() {
            return Err(unused());
        }
        contents.tokens = contents.tokens.max(tokens_above.unwrap_or(0));
        (
            legacy::to_table(contents),
            DirectoryDamage::of_old(contents),
        )
    };
    if damage.has_lost_tokens && tokens_above.is_none() {
        return Err(DirectoryDamage {
            is_of_group: false,
            ..damage
        }
        .error(path));
    }
    let longest = longest_ttl.min(MAX_DURATION);
    let header = &mut table.header;
    let recorded = Duration::from_millis(header.recovery_end.saturating_sub(header.time));
    // In an intact directory the purpose may be to shorten the wait.
    let wait = if damage.faults.is_empty() {
        longest
    } else {
        longest.max(recorded)
    };
    header.recovery_end = header.time.saturating_add(millis_up(wait));
    header.last_token = header.last_token.max(tokens_above.unwrap_or(0));
    install(&directory, &table)?;
    drop(old);
    legacy::remove_files(&directory.path);

    let mut report: Vec<_> = damage
        .faults
        .iter()
        .map(|fault| format!("repaired: {fault}"))
        .collect();
    report.extend(
        entries(&table, BLOCKED)
            .filter(|(_, entry)| entry.deadline() == NEVER)
            .map(|(db, entry)| {
                format!(
                    "blocked until it is released or deleted: \"{}\" in database {}",
                    entry.name().escape_ascii(),
                    db % BLOCKED
                )
            }),
    );
    if damage.is_of_group {
        report.push(
            "This is a single server now: start it without its group, or with only its own address as peers. Never start the other nodes of its group again."
                .to_owned(),
        );
    }
    if wait < recorded {
        report.push(format!("The wait was {recorded:?}. Stop all clients that may hold a lock for more than {longest:?}."));
    }
    let former = path.join("log.old");
    if former.exists() {
        report.push(format!(
            "The former log is kept in {}. Delete that to get its room back.",
            former.display()
        ));
    }
    report.push(format!(
        "Start the server now. It grants no lock for {wait:?}."
    ));
    Ok(report.join("\n"))
}

/// All names of the databases from `first` on.
fn entries(table: &ServerTable, first: u64) -> impl Iterator<Item = (u64, &NameEntry)> {
    let mut cursor = ScanCursor::at(first);
    let stripes = std::iter::from_fn(move || table.step(&mut cursor));
    stripes.flat_map(|(db, stripe)| stripe.iter().map(move |entry| (db, entry)))
}

/// Reads all intact entries. If a part of the log is lost, any lock may have ended since, so all
/// are blocked.
fn salvage(directory: &DataDirectory) -> io::Result<(ServerTable, DirectoryDamage)> {
    let mut table = ServerTable::new(STRIPES);
    let found = check(directory, |_, entry| {
        Ok(entry.batch().map_or(Ok(()), |batch| table.apply(batch))?)
    })?;
    let mut damage = DirectoryDamage::of_log(&found);
    let origin = LogOrigin::inspect(&directory.log(), found.database.as_ref())?;
    let is_copy = origin.is_copy() || origin.must_skip_tokens();
    if is_copy {
        damage
            .faults
            .push("the files are copies, which may lack later changes".to_owned());
        damage.has_lost_locks = true;
    }
    if !damage.has_lost_locks {
        return Ok((table, damage));
    }
    let mut blocked = ServerTable::new(STRIPES);
    for (db, entry) in entries(&table, 0).filter(|(db, _)| *db != SCRIPTS) {
        for record in entry.iter() {
            blocked.put(db | BLOCKED, record.clone());
        }
    }
    let known = [
        table.header.last_token,
        found
            .sync_point
            .map_or(0, |sync_point| sync_point.last_token),
        legacy::reserved(&directory.path)?.unwrap_or(0),
    ];
    blocked.header = table.header;
    let last = known.into_iter().fold(0, u64::max);
    let above_lost = above_lost_tokens(last, SystemTime::now());
    blocked.header.last_token = if is_copy {
        above_lost
    } else {
        // Not beyond the clock, where a later restore would go on.
        above_lost.min(last.saturating_add(TOKEN_MARGIN))
    };
    Ok((blocked, damage))
}
