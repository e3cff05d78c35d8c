//! `SET` with its options.

use std::time::Duration;

use super::arguments::{self, positive, upper};
use super::call::{CommandCall, CommandResult};
use super::error::{CommandError, SYNTAX, WRONG_TYPE};
use crate::server::keyspace::{LockError, WrongType};
use crate::server::table::{NameEntry, RecordKind};

pub(super) fn set(call: &mut CommandCall<'_>) -> CommandResult {
    let name = call.args[0];
    let value = call.args[1];
    let options = SetOptions::parse(&call.args[2..])?;
    let mut view = call.view();
    let mut old = None;
    let is_set = if options.if_free && !options.get && options.ttl != Some(Duration::ZERO) {
        // The fast path: most clients send this form.
        is_granted(view.grant(name, value, options.ttl, RecordKind::Exclusive))?
    } else {
        let (held, exists) = match view.holders(name) {
            Ok(held) => (held, held.is_some()),
            Err(WrongType) if options.get => return Err(WRONG_TYPE.into()),
            Err(WrongType) => (None, true),
        };
        let before = held.map(NameEntry::first);
        if options.get {
            old = before.map(|held| held.value().to_vec());
        }
        let is_unmet = options.if_free && exists
            || options.if_exists && !exists
            || options
                .if_value
                .is_some_and(|value| before.is_none_or(|held| held.value() != value));
        // From here on a refusal is an error: a client that has sent `GET` would take nil for a
        // grant.
        if is_unmet {
            false
        } else if view.is_blocked(name) {
            return Err(LockError::Recovering.into());
        } else {
            match options.ttl {
                Some(Duration::ZERO) => {
                    view.remove(name, None);
                    view.touch(name);
                }
                ttl if options.if_free => {
                    _ = view.grant(name, value, ttl, RecordKind::Exclusive)?;
                }
                _ if options.keeps_ttl => view.overwrite(name, value)?,
                ttl => view.replace(&[[name, value]], ttl)?,
            }
            true
        }
    };
    match old {
        Some(value) => call.replies.bulk(&value),
        None if is_set && !options.get => call.replies.ok(),
        None => call.replies.nil(),
    }
    Ok(())
}

/// False if another client has the lock.
pub(super) fn is_granted(granted: Result<u64, LockError>) -> Result<bool, LockError> {
    match granted {
        Ok(_) => Ok(true),
        Err(LockError::Held) => Ok(false),
        Err(error) => Err(error),
    }
}

/// The options of `SET`.
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a word of the command"
)]
#[derive(Default)]
struct SetOptions<'w> {
    /// Zero if the deadline has passed.
    ttl: Option<Duration>,
    keeps_ttl: bool,
    if_free: bool,
    if_exists: bool,
    if_value: Option<&'w [u8]>,
    get: bool,
}

impl<'w> SetOptions<'w> {
    fn parse(words: &[&'w [u8]]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        // The option and its number. The number is read last: a syntax error comes first.
        let mut expiry: Option<(&[u8], &[u8])> = None;
        let mut words = words.iter().copied();
        while let Some(word) = words.next() {
            match &*upper(word) {
                b"NX" => options.if_free = true,
                b"XX" => options.if_exists = true,
                b"GET" => options.get = true,
                b"KEEPTTL" => options.keeps_ttl = true,
                b"IFEQ" => options.if_value = Some(words.next().ok_or(SYNTAX)?),
                b"EX" | b"PX" | b"EXAT" | b"PXAT"
                    if expiry.is_none_or(|(option, _)| option.eq_ignore_ascii_case(word)) =>
                {
                    expiry = Some((word, words.next().ok_or(SYNTAX)?));
                }
                _ => return Err(SYNTAX.into()),
            }
        }
        let conditions = [
            options.if_free,
            options.if_exists,
            options.if_value.is_some(),
        ];
        if conditions.into_iter().filter(|is_given| *is_given).count() > 1
            || options.keeps_ttl && expiry.is_some()
        {
            return Err(SYNTAX.into());
        }
        if let Some((option, number)) = expiry {
            let remaining = arguments::expiry(option, number, "set")?;
            options.ttl = Some(positive(remaining).unwrap_or_default());
        }
        Ok(options)
    }
}
