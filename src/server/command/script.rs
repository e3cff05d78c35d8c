//! What the scripts of lock clients do (`scripts.rs`).

use std::time::Duration;

use super::arguments::{integer, invalid_expiry, is_flush_mode, milliseconds, positive, to_millis};
use super::call::{Call, CommandResult};
use super::error::CommandError;
use super::keys::ttl_millis;
use super::set::is_granted;
use crate::server::keyspace::View;
use crate::server::scripts::{self, Answer, Does, Meaning};
use crate::server::table::{Cursor, Kind, NEVER, Record};

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// `EVAL text numkeys key… argument…`.
pub(super) fn eval(call: &mut Call<'_>) -> CommandResult {
    let text = call.args[0];
    run(
        call,
        call.node.scripts.of_text(text).ok_or_else(|| unknown(text)),
    )
}

/// `EVALSHA sha1 numkeys key… argument…`.
pub(super) fn evalsha(call: &mut Call<'_>) -> CommandResult {
    let sha1 = call.args[0];
    if sha1.len() != size_of::<scripts::Sum>() {
        return Err(NO_SCRIPT.into());
    }
    run(
        call,
        call.node
            .scripts
            .of_sum(sha1)
            .ok_or_else(|| NO_SCRIPT.into()),
    )
}

fn unknown(text: &[u8]) -> CommandError {
    let sha1 = scripts::sum(text);
    CommandError(format!(
        "ERR this server runs no Lua, and script {sha1} is not one of the lock clients that it knows"
    ))
}

/// As in Redis, a wrong number of keys is reported before an unknown script.
fn run(call: &mut Call<'_>, meaning: Result<Meaning, CommandError>) -> CommandResult {
    let count = usize::try_from(integer(call.args[1])?)
        .map_err(|_| "ERR Number of keys can't be negative")?;
    let parts = call.args[2..].split_at_checked(count);
    let (keys, arguments) =
        parts.ok_or("ERR Number of keys can't be greater than number of args")?;
    let meaning = meaning?;
    if meaning.does == Does::ResetAll {
        let removed = reset_all(call);
        call.replies.count(removed);
        return Ok(());
    }
    script(call, meaning, &keys[..count.min(meaning.keys)], arguments)
}

fn script(
    call: &mut Call<'_>,
    meaning: Meaning,
    keys: &[&[u8]],
    arguments: &[&[u8]],
) -> CommandResult {
    let Some(&key) = keys.first() else {
        return Err("ERR this script has at least one key".into());
    };
    let mut view = call.view();
    if meaning.does == Does::Values {
        call.replies.array(2);
        call.replies
            .bulk_or_nil(view.first(key)?.map(Record::value));
        call.replies.number(ttl_millis(&mut view, key));
        return Ok(());
    }
    let Some(&value) = arguments.first() else {
        return Err("ERR this script has at least one argument".into());
    };
    let outcome = match meaning.does {
        Does::Delete | Does::DeleteAll => delete(&mut view, meaning.does, keys, value)?,
        Does::Expire
        | Does::ExpireIfPositive
        | Does::ExpireSeconds
        | Does::ExpireOrPersist
        | Does::SetAgain => match holder(&mut view, keys, value)? {
            Outcome::Done(_) => expire(
                &mut view,
                meaning.does,
                keys,
                value,
                integer(argument(arguments, 1)?)?,
            )?,
            outcome => outcome,
        },
        Does::Add | Does::Extend | Does::ExtendIfPositive => {
            match (holder(&mut view, keys, value)?, view.remaining(key)) {
                (Outcome::Done(_), Some(remaining)) => {
                    let adds = meaning.does == Does::Add
                        || arguments.get(2).is_some_and(|how| **how == *b"0");
                    let millis = integer(argument(arguments, 1)?)?.saturating_add(if adds {
                        remaining
                    } else {
                        0
                    });
                    expire(&mut view, meaning.does, keys, value, millis)?
                }
                _ => Outcome::Other,
            }
        }
        Does::Ttl | Does::TtlSeconds => match holder(&mut view, keys, value)? {
            Outcome::Done(_) => {
                let remaining = keys.iter().filter_map(|key| view.remaining(key));
                // Without a TTL, one kind of clients reads 0, and the other -1.
                let (unit, none) = match meaning.does {
                    Does::Ttl => (1, 0),
                    _ => (1000, -1),
                };
                Outcome::Done(
                    remaining
                        .min()
                        .map_or(none, |remaining| remaining.saturating_add(unit / 2) / unit),
                )
            }
            outcome => outcome,
        },
        Does::Unlock | Does::Reset => {
            let signal = keys.get(1).ok_or("ERR this script has two keys")?;
            let ttl = milliseconds(argument(arguments, 1)?, "pexpire")?;
            let value = (meaning.does == Does::Unlock).then_some(value);
            let removed = view.remove(key, value);
            if removed || value.is_none() {
                view.signal(signal, ttl);
            }
            if removed {
                Outcome::done(&keys[..1])
            } else {
                Outcome::Other
            }
        }
        Does::Renew => {
            let held = view.first(key)?.filter(|held| held.value() == value);
            match held.map(Record::deadline) {
                Some(NEVER) => Outcome::Other,
                Some(_) => {
                    let number = integer(argument(arguments, 1)?)?;
                    expire(&mut view, Does::ExpireSeconds, &keys[..1], value, number)?
                }
                None => Outcome::Free,
            }
        }
        _ => take(call, &mut view, meaning.does, keys, arguments)?,
    };
    reply(call, meaning, outcome)
}

fn reply(call: &mut Call<'_>, meaning: Meaning, outcome: Outcome) -> CommandResult {
    let (answer, count) = match outcome {
        Outcome::Done(count) => (meaning.done, count),
        Outcome::Other => (meaning.other, 0),
        Outcome::Free => (meaning.free, 0),
    };
    match answer {
        Answer::Count => call.replies.number(count),
        Answer::Number(number) => call.replies.number(number),
        Answer::Ok => call.replies.ok(),
        Answer::Nil => call.replies.nil(),
        Answer::Err => call.replies.text("ERR"),
        Answer::Error => return Err("ERROR".into()),
    }
    Ok(())
}

fn reset_all(call: &Call<'_>) -> usize {
    let (db, mut removed) = (call.client.db, 0);
    for keyspace in call.access.keyspaces() {
        let (mut names, mut cursor) = (vec![], Cursor::at(db.into()));
        while keyspace.scan(db, &mut cursor, |name| {
            names.extend(name.strip_prefix(b"lock:").map(<[u8]>::to_vec));
        }) {}
        let mut view = View::new(keyspace, db);
        for name in &names {
            view.remove(&[b"lock:", &name[..]].concat(), None);
            view.signal(
                &[b"lock-signal:", &name[..]].concat(),
                Duration::from_secs(1),
            );
        }
        removed += names.len();
    }
    removed
}

/// The scripts that take free keys.
fn take(
    call: &Call<'_>,
    view: &mut View<'_>,
    does: Does,
    keys: &[&[u8]],
    arguments: &[&[u8]],
) -> Result<Outcome, CommandError> {
    let value = arguments[0];
    let ttl = match (does, argument(arguments, 1)?) {
        (Does::TakeForever, []) => None,
        (Does::Obtain, _) => Some(milliseconds(argument(arguments, 2)?, "set")?),
        (_, millis) => Some(milliseconds(millis, "set")?),
    };
    // A lock is the client's if this many bytes of the values are equal.
    let compared = match does {
        Does::Take | Does::TakeForever => 0,
        Does::Obtain => usize::try_from(integer(arguments[1])?).unwrap_or(0),
        _ => usize::MAX,
    };
    if compared > 0 {
        let all_mine = all(view, keys, |held| {
            held.iter().take(compared).eq(value.iter().take(compared))
        })?;
        if all_mine {
            let mut others = keys.to_vec();
            others.retain(|key| {
                view.first(key)
                    .is_ok_and(|held| held.is_none_or(|it| it.value() != value))
            });
            if !others.is_empty() {
                view.replace(&others, value, ttl)?;
            }
            renew_all(view, keys, value, ttl);
            return Ok(Outcome::done(keys));
        }
    }
    let is_requested =
        does != Does::TakeIfYes || arguments.get(2).is_some_and(|it| **it == *b"yes");
    if !is_requested || !is_granted(view.grant(keys, value, ttl, Kind::Exclusive))? {
        return Ok(Outcome::Other);
    }
    call.node.stats.granted.add(keys.len() as u64);
    Ok(Outcome::done(keys))
}

pub(super) fn load(call: &mut Call<'_>) -> CommandResult {
    let text = call.args[1];
    call.node
        .scripts
        .of_text(text)
        .ok_or_else(|| unknown(text))?;
    call.replies.text(&scripts::sum(text));
    Ok(())
}

pub(super) fn exists(call: &mut Call<'_>) -> CommandResult {
    call.replies.array(call.args.len() - 1);
    for sha1 in &call.args[1..] {
        call.replies
            .number(i64::from(call.node.scripts.of_sum(sha1).is_some()));
    }
    Ok(())
}

/// The scripts are built in, so none is forgotten.
pub(super) fn flush(call: &mut Call<'_>) -> CommandResult {
    if !is_flush_mode(&call.args[1..]) {
        return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into());
    }
    call.replies.ok();
    Ok(())
}

pub(super) fn kill(_: &mut Call<'_>) -> CommandResult {
    Err("NOTBUSY No scripts in execution right now.".into())
}

/// How a script ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// With the number of keys, or the TTL that was asked for.
    Done(i64),
    /// Another client has a key.
    Other,
    /// All keys are free.
    Free,
}

impl Outcome {
    fn done(keys: &[&[u8]]) -> Self {
        Self::Done(i64::try_from(keys.len()).unwrap_or(i64::MAX))
    }
}

fn argument<'a>(arguments: &[&'a [u8]], number: usize) -> Result<&'a [u8], CommandError> {
    let found = arguments.get(number).copied();
    found.ok_or_else(|| "ERR this script has more arguments".into())
}

/// Whether all keys are locked with a value that `is_mine`.
fn all(
    view: &mut View<'_>,
    keys: &[&[u8]],
    is_mine: impl Fn(&[u8]) -> bool,
) -> Result<bool, CommandError> {
    for key in keys {
        if !view.first(key)?.is_some_and(|held| is_mine(held.value())) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// `Done` if the client has all keys.
fn holder(view: &mut View<'_>, keys: &[&[u8]], value: &[u8]) -> Result<Outcome, CommandError> {
    if all(view, keys, |held| held == value)? {
        return Ok(Outcome::done(keys));
    }
    let is_free = !keys.iter().any(|key| view.exists(key));
    Ok(if is_free {
        Outcome::Free
    } else {
        Outcome::Other
    })
}

/// Deletes the keys that the client has.
fn delete(
    view: &mut View<'_>,
    does: Does,
    keys: &[&[u8]],
    value: &[u8],
) -> Result<Outcome, CommandError> {
    if let [key] = keys {
        if view.remove(key, Some(value)) {
            return Ok(Outcome::Done(1));
        }
        let other = view.first(key)?.is_some();
        return Ok(if other { Outcome::Other } else { Outcome::Free });
    }
    let before = holder(view, keys, value)?;
    if does == Does::DeleteAll && !matches!(before, Outcome::Done(_)) {
        return Ok(before);
    }
    for key in keys {
        view.first(key)?;
    }
    let removed = keys
        .iter()
        .map(|key| i64::from(view.remove(key, Some(value))))
        .sum();
    Ok(match (removed, before) {
        (0, Outcome::Done(_)) => Outcome::Free,
        (0, before) => before,
        _ => Outcome::Done(removed),
    })
}

/// Sets the TTL of keys that the client has.
fn expire(
    view: &mut View<'_>,
    does: Does,
    keys: &[&[u8]],
    value: &[u8],
    number: i64,
) -> Result<Outcome, CommandError> {
    let unit = match does {
        Does::ExpireSeconds | Does::ExpireOrPersist => (1000, "expire"),
        Does::SetAgain => (1, "set"),
        _ => (1, "pexpire"),
    };
    match (positive(to_millis(number, unit)?), does) {
        (ttl @ Some(_), _) | (ttl, Does::ExpireOrPersist) => Ok(renew_all(view, keys, value, ttl)),
        (_, Does::ExpireIfPositive | Does::ExtendIfPositive) => Ok(Outcome::done(keys)),
        (_, Does::SetAgain) => Err(invalid_expiry("set")),
        _ => delete(view, Does::DeleteAll, keys, value),
    }
}

/// The client has all keys.
fn renew_all(view: &mut View<'_>, keys: &[&[u8]], value: &[u8], ttl: Option<Duration>) -> Outcome {
    for key in keys {
        view.set_ttl(key, value, ttl);
    }
    Outcome::done(keys)
}
