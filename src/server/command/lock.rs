//! The `TENURE.` commands: locks with tokens, for clients that can wait.

use std::time::Duration;

use super::arguments::{self, lenient_integer, lock_ttl, upper};
use super::call::{CommandCall, CommandResult};
use super::error::{CommandError, NOT_AN_INTEGER, SYNTAX};
use crate::server::keyspace::{LockError, Want};
use crate::server::table::RecordKind;

/// `TENURE.LOCK name value PX ms [WAIT ms] [SHARED | PERMITS n]`: the token, or nil.
pub(super) fn lock(call: &mut CommandCall<'_>) -> CommandResult {
    let name = call.args[0];
    let value = call.args[1];
    let mut ttl = None;
    let mut timeout = None;
    let mut mode = RecordKind::Exclusive;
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
            b"SHARED" if !matches!(mode, RecordKind::Permit(_)) => mode = RecordKind::Shared,
            b"PERMITS" if mode != RecordKind::Shared => {
                let of = u32::try_from(lenient_integer(number()?)?).map_err(|_| NOT_AN_INTEGER)?;
                mode = RecordKind::Permit(of);
            }
            _ => return Err(SYNTAX.into()),
        }
    }
    let ttl = ttl.ok_or(SYNTAX)?;
    if let RecordKind::Permit(of) = mode
        && !(1..=RecordKind::MAX_PERMITS).contains(&of)
    {
        let max = RecordKind::MAX_PERMITS;
        return Err(CommandError(format!(
            "ERR a semaphore can't have {of} permits: choose from 1 to {max}"
        )));
    }
    let mut view = call.view();
    // The client may be retrying after a lost reply.
    if let Some((token, held)) = view
        .holder(name, value)?
        .map(|holder| (holder.token(), holder.kind()))
    {
        if !held.covers(mode) {
            return Err("ERR the client shares this lock: release it first".into());
        }
        view.set_ttl(name, value, Some(ttl));
        call.replies.number(token.cast_signed());
        return Ok(());
    }
    if let RecordKind::Permit(wanted) = mode
        && let Some(RecordKind::Permit(held)) = view.kind(name)
        && held != wanted
    {
        return Err(CommandError(format!(
            "ERR the holders of this semaphore have set its permits to {held}, not {wanted}: give the same number, or wait until all have released it"
        )));
    }
    match view.grant(name, value, Some(ttl), mode) {
        Ok(token) => {
            call.replies.number(token.cast_signed());
        }
        Err(LockError::Held | LockError::Recovering) if timeout.is_some() && !call.is_queued => {
            call.wait(
                &mut view,
                &[name],
                &Want::Lock {
                    value: value.to_vec(),
                    kind: mode,
                },
                ttl,
                timeout,
            )?;
        }
        Err(LockError::Held) => call.replies.nil(),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// `TENURE.UNLOCK name value`, and `DELIFEQ`.
pub(super) fn unlock(call: &mut CommandCall<'_>) -> CommandResult {
    let released = call.view().remove(call.args[0], Some(call.args[1]));
    call.replies.number(released.into());
    Ok(())
}

/// `TENURE.RENEW name value PX ms [TOKEN t [ATLEAST n]]`.
pub(super) fn renew(call: &mut CommandCall<'_>) -> CommandResult {
    let name = call.args[0];
    let value = call.args[1];
    if !call.args[2].eq_ignore_ascii_case(b"PX") {
        return Err(SYNTAX.into());
    }
    let ttl = lock_ttl(call.args[3])?;
    let renewed = match call.args[4..] {
        [] => call.view().set_ttl(name, value, Some(ttl)),
        [first, token] if first.eq_ignore_ascii_case(b"TOKEN") => {
            let token = arguments::token(token)?.get();
            let mut view = call.view();
            let has_token = view
                .holder(name, value)
                .is_ok_and(|holder| holder.is_some_and(|holder| holder.token() == token));
            has_token && view.set_ttl(name, value, Some(ttl))
        }
        [first, token, second, minimum]
            if first.eq_ignore_ascii_case(b"TOKEN") && second.eq_ignore_ascii_case(b"ATLEAST") =>
        {
            let tokens = (
                arguments::token(token)?.get(),
                arguments::token(minimum)?.get(),
            );
            call.view().raise(name, value, tokens, ttl)?
        }
        _ => return Err(SYNTAX.into()),
    };
    call.replies.number(i64::from(renewed));
    Ok(())
}

/// `TENURE.TOKEN name value`: the token of a holder, a field or a member; or nil.
pub(super) fn token(call: &mut CommandCall<'_>) -> CommandResult {
    let mut view = call.view();
    match view
        .entry(call.args[0])
        .and_then(|entry| entry.with_member(call.args[1]))
    {
        Some(held) => call.replies.number(held.token().cast_signed()),
        None => call.replies.nil(),
    }
    Ok(())
}
