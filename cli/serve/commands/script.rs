//! What the scripts of lock clients do (`scripts.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use smallvec::SmallVec;
use tenure::{Mode, OwnerId};

use super::arguments::{
    integer, invalid_expiry, is_flush_mode, milliseconds, positive, to_millis, upper,
};
use super::{Client, Failed, Server, unknown};
use crate::serve::resp::Replies;
use crate::serve::scripts::{self, Answer, Does, Meaning};
use crate::serve::store::{Record, Refused, View};

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

impl Server {
    /// `EVAL text keys key… argument…`, or `EVALSHA` with the sum of the text.
    pub(super) fn eval(
        self: &Arc<Self>,
        client: &Client,
        is_text: bool,
        rest: &[&[u8]],
        replies: &mut Replies,
    ) -> Result<(), Failed> {
        if !is_text && rest[0].len() != size_of::<scripts::Sum>() {
            return Err(NO_SCRIPT.into());
        }
        let count = usize::try_from(integer(rest[1])?)
            .map_err(|_| "ERR Number of keys can't be negative")?;
        let parts = rest[2..].split_at_checked(count);
        let (keys, arguments) =
            parts.ok_or("ERR Number of keys can't be greater than number of args")?;
        let meaning = if is_text {
            self.scripts
                .of_text(rest[0])
                .ok_or_else(|| unknown(rest[0]))?
        } else {
            self.scripts.of_sum(rest[0]).ok_or(NO_SCRIPT)?
        };
        if meaning.does == Does::ResetAll {
            // Not one step, unlike the others: locks that are taken meanwhile may stay.
            let gone = self.parts().into_iter().map(|part| part.reset_all(client));
            replies.count(gone.sum::<Result<_, _>>()?);
            return Ok(());
        }
        self.script(
            client,
            meaning,
            &keys[..count.min(meaning.keys)],
            arguments,
            replies,
        )
    }

    fn script(
        &self,
        client: &Client,
        meaning: Meaning,
        keys: &[&[u8]],
        arguments: &[&[u8]],
        replies: &mut Replies,
    ) -> Result<(), Failed> {
        let Some(&key) = keys.first() else {
            return Err("ERR this script has at least one key".into());
        };
        let mut view = self.view(client, keys);
        if meaning.does == Does::Values {
            replies.array(2);
            replies.bulk_or_nil(view.first(key)?.map(Record::value));
            let left = view.left(key);
            let none = if view.exists(key) { -1 } else { -2 };
            replies.number(left.unwrap_or(none));
            return Ok(());
        }
        let Some(&value) = arguments.first() else {
            return Err("ERR this script has at least one argument".into());
        };
        let outcome =
            match meaning.does {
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
                    match (holder(&mut view, keys, value)?, view.left(key)) {
                        (Outcome::Done(_), Some(left)) => {
                            let adds = meaning.does == Does::Add
                                || arguments.get(2).is_some_and(|how| **how == *b"0");
                            let millis = integer(argument(arguments, 1)?)?
                                .saturating_add(if adds { left } else { 0 });
                            expire(&mut view, meaning.does, keys, value, millis)?
                        }
                        _ => Outcome::Other,
                    }
                }
                Does::Ttl | Does::TtlSeconds => match holder(&mut view, keys, value)? {
                    Outcome::Done(_) => {
                        let left = keys.iter().filter_map(|key| view.left(key));
                        // Without a TTL, one kind of clients reads 0, and the other -1.
                        let (unit, none) = match meaning.does {
                            Does::Ttl => (1, 0),
                            _ => (1000, -1),
                        };
                        Outcome::Done(
                            left.min()
                                .map_or(none, |left| left.saturating_add(unit / 2) / unit),
                        )
                    }
                    outcome => outcome,
                },
                Does::Unlock | Does::Reset => {
                    let signal = keys.get(1).ok_or("ERR this script has two keys")?;
                    let lasts = milliseconds(argument(arguments, 1)?, "pexpire")?;
                    let value = (meaning.does == Does::Unlock).then_some(value);
                    let gone = view.remove(key, value)?;
                    if gone > 0 || value.is_none() {
                        view.signal(signal, lasts);
                    }
                    match gone {
                        0 => Outcome::Other,
                        _ => Outcome::done(&keys[..1]),
                    }
                }
                Does::Renew => {
                    let held = view.first(key)?.filter(|held| held.value() == value);
                    match held.map(Record::ends) {
                        Some(Some(_)) => {
                            let number = integer(argument(arguments, 1)?)?;
                            expire(&mut view, Does::ExpireSeconds, &keys[..1], value, number)?
                        }
                        Some(None) => Outcome::Other,
                        None => Outcome::Free,
                    }
                }
                _ => self.take(client, &mut view, meaning.does, keys, arguments)?,
            };
        let (answer, count) = match outcome {
            Outcome::Done(count) => (meaning.done, count),
            Outcome::Other => (meaning.other, 0),
            Outcome::Free => (meaning.free, 0),
        };
        match answer {
            Answer::Count => replies.number(count),
            Answer::Number(number) => replies.number(number),
            Answer::Ok => replies.ok(),
            Answer::Nil => replies.nil(),
            Answer::Err => replies.text("ERR"),
            Answer::Error => return Err("ERROR".into()),
        }
        Ok(())
    }

    fn reset_all(&self, client: &Client) -> Result<usize, Failed> {
        let mut gone = 0;
        for name in self.store.names(client.db) {
            if let Some(rest) = name.strip_prefix(b"lock:") {
                let signal = [b"lock-signal:", rest].concat();
                let names: [&[u8]; 2] = [&name, &signal];
                let mut view = self.view(client, &names);
                if view.remove(names[0], None)? > 0 {
                    view.signal(names[1], Duration::from_secs(1));
                    gone += 1;
                }
            }
        }
        Ok(gone)
    }

    /// The scripts that take free keys.
    fn take(
        &self,
        client: &Client,
        view: &mut View<'_>,
        does: Does,
        keys: &[&[u8]],
        arguments: &[&[u8]],
    ) -> Result<Outcome, Failed> {
        let value = arguments[0];
        let ttl = match (does, argument(arguments, 1)?) {
            (Does::TakeForever, []) => None,
            (Does::Obtain, _) => Some(milliseconds(argument(arguments, 2)?, "set")?),
            (_, millis) => Some(milliseconds(millis, "set")?),
        };
        let owner = OwnerId(client.id);
        // A lock is the client's if so many bytes of the values are equal.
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
                for key in keys {
                    let is_same = view.first(key)?.is_some_and(|held| held.value() == value);
                    if is_same {
                        if !view.set_ttl(key, value, ttl)? {
                            return Ok(Outcome::Other);
                        }
                    } else {
                        view.replace(key, value, owner, ttl)?;
                    }
                }
                return Ok(Outcome::done(keys));
            }
        }
        let is_asked =
            does != Does::TakeIfYes || arguments.get(2).is_some_and(|it| **it == *b"yes");
        if !is_asked || self.store.is_quiet() || !take_all(view, keys, value, owner, ttl)? {
            return Ok(Outcome::Other);
        }
        self.granted.fetch_add(keys.len() as u64, Ordering::Relaxed);
        Ok(Outcome::done(keys))
    }

    pub(super) fn script_command(
        &self,
        rest: &[&[u8]],
        replies: &mut Replies,
    ) -> Result<(), Failed> {
        match (&*upper(rest[0]), &rest[1..]) {
            (b"LOAD", [text]) => {
                self.scripts.of_text(text).ok_or_else(|| unknown(text))?;
                replies.text(&scripts::sum(text));
            }
            (b"EXISTS", sums) => {
                replies.array(sums.len());
                for sum in sums {
                    replies.number(i64::from(self.scripts.of_sum(sum).is_some()));
                }
            }
            // They are known for good.
            (b"FLUSH", mode) if is_flush_mode(mode) => replies.ok(),
            (b"FLUSH", _) => return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into()),
            // `KILL`.
            _ => return Err("NOTBUSY No scripts in execution right now.".into()),
        }
        Ok(())
    }
}

/// How a script ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// With the number of keys, or the TTL that was asked for.
    Done(i64),
    /// Another client has a key.
    Other,
    /// Nobody has one.
    Free,
}

impl Outcome {
    fn done(keys: &[&[u8]]) -> Self {
        Self::Done(i64::try_from(keys.len()).unwrap_or(i64::MAX))
    }
}

fn argument<'a>(arguments: &[&'a [u8]], number: usize) -> Result<&'a [u8], Failed> {
    let found = arguments.get(number).copied();
    found.ok_or_else(|| "ERR this script has more arguments".into())
}

/// Whether all keys are locked with a value that `is_mine`.
fn all(
    view: &mut View<'_>,
    keys: &[&[u8]],
    is_mine: impl Fn(&[u8]) -> bool,
) -> Result<bool, Failed> {
    for key in keys {
        if !view.first(key)?.is_some_and(|held| is_mine(held.value())) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// `Done` if the client has all keys.
fn holder(view: &mut View<'_>, keys: &[&[u8]], value: &[u8]) -> Result<Outcome, Failed> {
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
) -> Result<Outcome, Failed> {
    if let [key] = keys {
        if view.remove(key, Some(value))? > 0 {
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
    let gone = view.remove_all(keys, Some(value))?;
    Ok(match (gone, before) {
        (0, Outcome::Done(_)) => Outcome::Free,
        (0, before) => before,
        _ => Outcome::Done(gone),
    })
}

/// Sets the TTL of keys that the client has.
fn expire(
    view: &mut View<'_>,
    does: Does,
    keys: &[&[u8]],
    value: &[u8],
    number: i64,
) -> Result<Outcome, Failed> {
    let unit = match does {
        Does::ExpireSeconds | Does::ExpireOrPersist => (1000, "expire"),
        Does::SetAgain => (1, "set"),
        _ => (1, "pexpire"),
    };
    match (positive(to_millis(number, unit)?), does) {
        (ttl @ Some(_), _) | (ttl, Does::ExpireOrPersist) => renew_all(view, keys, value, ttl),
        (_, Does::ExpireIfPositive | Does::ExtendIfPositive) => Ok(Outcome::done(keys)),
        (_, Does::SetAgain) => Err(invalid_expiry("set")),
        _ => delete(view, Does::DeleteAll, keys, value),
    }
}

fn renew_all(
    view: &mut View<'_>,
    keys: &[&[u8]],
    value: &[u8],
    ttl: Option<Duration>,
) -> Result<Outcome, Failed> {
    let locks: SmallVec<[_; 1]> = keys.iter().map(|key| (*key, value)).collect();
    if view.set_ttls(&locks, ttl)? < keys.len() {
        return Ok(Outcome::Free);
    }
    Ok(Outcome::done(keys))
}

/// Takes all keys, or none.
fn take_all(
    view: &mut View<'_>,
    keys: &[&[u8]],
    value: &[u8],
    owner: OwnerId,
    ttl: Option<Duration>,
) -> Result<bool, Failed> {
    if keys.iter().any(|key| view.exists(key)) {
        return Ok(false);
    }
    for (at, key) in keys.iter().enumerate() {
        // A key may be named twice.
        if !keys[..at].contains(key)
            && let Err(refused) = view.grant(key, value, owner, ttl, Mode::Exclusive)
        {
            for key in &keys[..at] {
                view.remove(key, Some(value))?;
            }
            // A waiting client has just been granted the key, or it has an unconfirmed lock.
            return match refused {
                Refused::Held => Ok(false),
                refused => Err(refused.into()),
            };
        }
    }
    Ok(true)
}
