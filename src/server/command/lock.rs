//! The `TENURE.` commands: locks with tokens, for clients that can wait.

use std::sync::Arc;
use std::time::Duration;

use super::arguments::{self, lenient_integer, lock_ttl, upper};
use super::call::{Call, CommandResult, LockRequest, Next};
use super::error::{NOT_AN_INTEGER, SYNTAX};
use crate::server::keyspace::LockError;
use crate::server::node::Node;
use crate::server::resp::Replies;
use crate::{FencingToken, Mode};

/// `TENURE.LOCK name value PX ms [WAIT ms] [SHARED | PERMITS n]`: the token, or nil.
pub(super) fn lock(call: &mut Call<'_>) -> CommandResult {
    let (name, value) = (call.args[0], call.args[1]);
    let (mut ttl, mut timeout, mut mode) = (None, None, Mode::Exclusive);
    let mut words = call.args[2..].iter();
    while let Some(word) = words.next() {
        let mut number = || words.next().copied().ok_or(SYNTAX);
        match &*upper(word) {
            b"PX" => ttl = Some(lock_ttl(number()?)?),
            b"WAIT" => {
                let millis =
                    u64::try_from(lenient_integer(number()?)?).map_err(|_| NOT_AN_INTEGER)?;
                timeout = Some(Duration::from_millis(millis));
            }
            b"SHARED" if !matches!(mode, Mode::Permit { .. }) => mode = Mode::Shared,
            b"PERMITS" if mode != Mode::Shared => {
                let of = u32::try_from(lenient_integer(number()?)?).map_err(|_| NOT_AN_INTEGER)?;
                mode = Mode::Permit { of };
            }
            _ => return Err(SYNTAX.into()),
        }
    }
    let ttl = ttl.ok_or(SYNTAX)?;
    let mut view = call.view();
    // The client may be retrying after a lost reply.
    let mut held = view.holders(name)?.iter();
    let mine = held.find(|held| held.value() == value);
    if let Some((token, held_mode)) = mine.map(|held| (held.token(), held.mode())) {
        if held_mode != mode && held_mode != Mode::Exclusive {
            return Err("ERR the client shares this lock: release it first".into());
        }
        if view.set_ttl(name, value, Some(ttl))? {
            call.replies.number(token.get().cast_signed());
            return Ok(());
        }
    }
    if !call.shard.keyspace.is_recovering() {
        match view.grant(name, value, call.owner(), Some(ttl), mode) {
            Ok(token) => {
                reply_granted(call.node, token, call.replies);
                return Ok(());
            }
            Err(LockError::Held) => {}
            Err(error) => return Err(error.into()),
        }
    }
    if let Some(timeout) = timeout {
        let (name, value) = (name.to_vec(), value.to_vec());
        let request = LockRequest {
            name,
            value,
            ttl,
            mode,
            timeout,
        };
        call.next = Next::WaitForLock(Arc::clone(call.shard), request);
    } else {
        call.replies.nil();
    }
    Ok(())
}

/// Counts a grant, and replies with its token.
pub(crate) fn reply_granted(node: &Node, token: FencingToken, replies: &mut Replies) {
    node.stats.granted.add(1);
    replies.number(token.get().cast_signed());
}

/// `TENURE.UNLOCK name value`, and `DELIFEQ`.
pub(super) fn unlock(call: &mut Call<'_>) -> CommandResult {
    let released = call.view().remove(call.args[0], Some(call.args[1]))?;
    call.replies.count(released);
    Ok(())
}

/// `TENURE.RENEW name value PX ms [TOKEN t ATLEAST n]`.
pub(super) fn renew(call: &mut Call<'_>) -> CommandResult {
    let (name, value) = (call.args[0], call.args[1]);
    if !call.args[2].eq_ignore_ascii_case(b"PX") {
        return Err(SYNTAX.into());
    }
    let ttl = lock_ttl(call.args[3])?;
    let renewed = match call.args[4..] {
        [] => call.view().set_ttl(name, value, Some(ttl))?,
        [first, token, second, minimum]
            if first.eq_ignore_ascii_case(b"TOKEN") && second.eq_ignore_ascii_case(b"ATLEAST") =>
        {
            let tokens = (arguments::token(token)?, arguments::token(minimum)?);
            call.view().raise(name, value, tokens, ttl)?
        }
        _ => return Err(SYNTAX.into()),
    };
    call.replies.number(i64::from(renewed));
    Ok(())
}

/// `TENURE.TOKEN name value`: the token, or nil.
pub(super) fn token(call: &mut Call<'_>) -> CommandResult {
    let mut view = call.view();
    let mut holders = view.holders(call.args[0])?.iter();
    match holders.find(|held| held.value() == call.args[1]) {
        Some(held) => call.replies.number(held.token().get().cast_signed()),
        None => call.replies.nil(),
    }
    Ok(())
}
