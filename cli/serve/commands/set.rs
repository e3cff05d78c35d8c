//! `SET` with its options, `EXPIRE` and `PEXPIRE`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tenure::{FencingToken, Mode, OwnerId};

use super::arguments::{integer, invalid_expiry, positive, to_millis, unix_millis, upper};
use super::{Client, Failed, QUIET, SYNTAX, Server, WRONG_TYPE};
use crate::serve::resp::Replies;
use crate::serve::store::{Refused, WrongType};

impl Server {
    pub(super) fn set(
        &self,
        client: &Client,
        rest: &[&[u8]],
        replies: &mut Replies,
    ) -> Result<(), Failed> {
        let (name, value) = (rest[0], rest[1]);
        let asked = Asked::read(&rest[2..])?;
        let mut view = self.view(client, &rest[..1]);
        let owner = OwnerId(client.id);
        let mut old = None;
        let is_set = if asked.if_free && !asked.get && asked.ttl != Some(Duration::ZERO) {
            // What most clients send. While it is quiet, the lock may be held.
            !self.store.is_quiet()
                && is_granted(view.grant(name, value, owner, asked.ttl, Mode::Exclusive))?
        } else {
            let (held, exists) = match view.holders(name) {
                Ok(held) => (held, !held.is_empty()),
                Err(WrongType) if asked.get => return Err(WRONG_TYPE.into()),
                Err(WrongType) => (&[][..], true),
            };
            let before = held.first();
            if asked.get {
                old = before.map(|held| held.value().to_vec());
            }
            // A client that writes the present value again keeps the lock and its token.
            let is_mine = held.len() == 1 && before.is_some_and(|held| held.value() == value);
            let is_unmet = asked.if_free && exists
                || asked.if_there && !exists
                || asked
                    .if_value
                    .is_some_and(|value| before.is_none_or(|held| held.value() != value));
            let ttl = if asked.keeps_ttl {
                view.left(name)
                    .map(|left| positive(left).unwrap_or_default())
            } else {
                asked.ttl
            };
            // From here on a refusal is an error: nil would tell a client that has sent `GET` that it has the lock.
            if is_unmet {
                false
            } else if is_mine && asked.keeps_ttl {
                view.touch(name);
                true
            } else if view.is_in_doubt(name) {
                return Err(QUIET.into());
            } else if ttl == Some(Duration::ZERO) {
                view.remove(name, None)?;
                view.touch(name);
                true
            } else if asked.if_free {
                view.grant(name, value, owner, ttl, Mode::Exclusive)?;
                true
            } else {
                if !(is_mine && view.set_ttl(name, value, ttl)?) {
                    view.replace(name, value, owner, ttl)?;
                }
                true
            }
        };
        self.granted.fetch_add(u64::from(is_set), Ordering::Relaxed);
        match old {
            Some(value) => replies.bulk(&value),
            None if is_set && !asked.get => replies.ok(),
            None => replies.nil(),
        }
        Ok(())
    }

    pub(super) fn expire(
        &self,
        client: &Client,
        rest: &[&[u8]],
        unit: (i64, &str),
        replies: &mut Replies,
    ) -> Result<(), Failed> {
        let [mut nx, mut xx, mut gt, mut lt] = [false; 4];
        for word in &rest[2..] {
            match &*upper(word) {
                b"NX" => nx = true,
                b"XX" => xx = true,
                b"GT" => gt = true,
                b"LT" => lt = true,
                _ => {
                    let word = String::from_utf8_lossy(word);
                    return Err(Failed(format!("ERR Unsupported option {word}")));
                }
            }
        }
        if nx && (xx || gt || lt) {
            return Err(
                "ERR NX and XX, GT or LT options at the same time are not compatible".into(),
            );
        }
        if gt && lt {
            return Err("ERR GT and LT options at the same time are not compatible".into());
        }
        let millis = to_millis(integer(rest[1])?, unit)?;
        let mut view = self.view(client, &rest[..1]);
        let is_unmet = match view.left(rest[0]) {
            Some(left) => nx || gt && millis <= left || lt && millis >= left,
            None => xx || gt,
        };
        let changed = !is_unmet
            && view.exists(rest[0])
            && match positive(millis) {
                None => view.remove(rest[0], None)? > 0,
                ttl => view.set_ttl_of_all(rest[0], ttl)?,
            };
        replies.number(i64::from(changed));
        Ok(())
    }
}

/// False if another client has the lock.
fn is_granted(granted: Result<FencingToken, Refused>) -> Result<bool, Refused> {
    match granted {
        Ok(_) => Ok(true),
        Err(Refused::Held) => Ok(false),
        Err(refused) => Err(refused),
    }
}

/// The options of `SET`.
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a word of the command"
)]
#[derive(Default)]
struct Asked<'w> {
    /// Zero if the deadline has passed.
    ttl: Option<Duration>,
    keeps_ttl: bool,
    if_free: bool,
    if_there: bool,
    if_value: Option<&'w [u8]>,
    get: bool,
}

impl<'w> Asked<'w> {
    fn read(words: &[&'w [u8]]) -> Result<Self, Failed> {
        let mut asked = Self::default();
        // The option and its number. The number is read last: a syntax error comes first.
        let mut expiry: Option<(&[u8], &[u8])> = None;
        let mut words = words.iter().copied();
        while let Some(word) = words.next() {
            match &*upper(word) {
                b"NX" => asked.if_free = true,
                b"XX" => asked.if_there = true,
                b"GET" => asked.get = true,
                b"KEEPTTL" => asked.keeps_ttl = true,
                b"IFEQ" => asked.if_value = Some(words.next().ok_or(SYNTAX)?),
                b"EX" | b"PX" | b"EXAT" | b"PXAT"
                    if expiry.is_none_or(|(option, _)| option.eq_ignore_ascii_case(word)) =>
                {
                    expiry = Some((word, words.next().ok_or(SYNTAX)?));
                }
                _ => return Err(SYNTAX.into()),
            }
        }
        let conditions = [asked.if_free, asked.if_there, asked.if_value.is_some()];
        if conditions.into_iter().filter(|it| *it).count() > 1
            || asked.keeps_ttl && expiry.is_some()
        {
            return Err(SYNTAX.into());
        }
        if let Some((option, number)) = expiry {
            let option = upper(option);
            let millis = integer(number)?.checked_mul(if option[0] == b'E' { 1000 } else { 1 });
            let millis = millis
                .filter(|millis| *millis > 0)
                .ok_or_else(|| invalid_expiry("set"))?;
            let left = if option.ends_with(b"AT") {
                millis - unix_millis()
            } else {
                to_millis(millis, (1, "set"))?
            };
            asked.ttl = Some(positive(left).unwrap_or_default());
        }
        Ok(asked)
    }
}
