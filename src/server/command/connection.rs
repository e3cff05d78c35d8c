//! The commands about the connection: authentication, protocol version and database.

use std::sync::Arc;

use super::arguments::{integer, upper};
use super::call::{AfterCommand, ClientContext, CommandCall, CommandResult};
use super::clients::name_of;
use super::error::{CommandError, SYNTAX};
use super::info::{Replication, mode};
use crate::server::credentials::DEFAULT_USER;
use crate::server::resp::REDIS_VERSION;

const NO_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the default user. Are you \
                           sure your configuration is correct?";

/// `PING [text]` and `ECHO text`.
pub(super) fn ping(call: &mut CommandCall<'_>) -> CommandResult {
    let is_subscriber = !call.replies.is_resp3 && !call.client.subscriptions.is_empty();
    match call.args {
        [] if is_subscriber => call.replies.bulks(["pong", ""].iter()),
        [text] if is_subscriber => call.replies.bulks([b"pong", *text].iter()),
        [] => call.replies.simple("PONG"),
        [text] => call.replies.bulk(text),
        _ => return Err(CommandError::wrong_arity(call.command.name)),
    }
    Ok(())
}

pub(super) fn quit(call: &mut CommandCall<'_>) -> CommandResult {
    call.replies.ok();
    call.next = AfterCommand::Close;
    Ok(())
}

pub(super) fn reset(call: &mut CommandCall<'_>) -> CommandResult {
    *call.client = ClientContext::new(Arc::clone(&call.client.profile), call.node);
    let labels = &mut *call.client.profile.labels.lock();
    (labels.name, labels.user) = Default::default();
    call.replies.is_resp3 = false;
    call.replies.simple("RESET");
    Ok(())
}

pub(super) fn select(call: &mut CommandCall<'_>) -> CommandResult {
    let number = integer(call.args[0])?;
    let error = match u32::try_from(number) {
        Ok(db) if db < call.node.config.databases => {
            call.client.db = db;
            call.replies.ok();
            return Ok(());
        }
        _ if i32::try_from(number).is_err() => {
            "ERR value is out of range, value must between -2147483648 and 2147483647"
        }
        _ if call.node.router.is_cluster() => "ERR SELECT is not allowed in cluster mode",
        _ => "ERR DB index is out of range",
    };
    Err(error.into())
}

/// `AUTH [user] password`.
pub(super) fn auth(call: &mut CommandCall<'_>) -> CommandResult {
    let (user, password) = match *call.args {
        [_] if !call.node.config.credentials.are_set() => return Err(NO_PASSWORD.into()),
        [password] => (DEFAULT_USER.as_bytes(), password),
        [user, password] => (user, password),
        _ => return Err(SYNTAX.into()),
    };
    authenticate(call, user, password)?;
    call.replies.ok();
    Ok(())
}

fn authenticate(call: &mut CommandCall<'_>, user: &[u8], password: &[u8]) -> CommandResult {
    if !call.node.config.credentials.accept(user, password) {
        // The name is not logged: it may be a password in the wrong place.
        tracing::warn!(client = call.client.profile.id, "authentication failed");
        return Err("WRONGPASS invalid username-password pair or user is disabled.".into());
    }
    call.client.authenticated = true;
    call.client.is_operator = call.node.config.credentials.is_operator(user);
    call.client.profile.labels.lock().user =
        Some(user.escape_ascii().to_string().replace(' ', "\\x20"));
    Ok(())
}

/// `HELLO [2 | 3 [AUTH user password] [SETNAME name]]`.
pub(super) fn hello(call: &mut CommandCall<'_>) -> CommandResult {
    let mut is_resp3 = call.replies.is_resp3;
    if let Some(version) = call.args.first() {
        is_resp3 = match integer(version) {
            Ok(2) => false,
            Ok(3) => true,
            Ok(_) => return Err("NOPROTO unsupported protocol version".into()),
            Err(_) => {
                return Err("ERR Protocol version is not an integer or out of range".into());
            }
        };
    }
    // Nothing changes unless all options are valid.
    let mut credentials = None;
    let mut name = None;
    let mut words = call.args.iter().skip(1);
    while let Some(word) = words.next() {
        let syntax_error = || {
            let word = String::from_utf8_lossy(word);
            CommandError(format!("ERR Syntax error in HELLO option '{word}'"))
        };
        let mut next = || words.next().copied().ok_or_else(syntax_error);
        match &*upper(word) {
            b"AUTH" => credentials = Some((next()?, next()?)),
            b"SETNAME" => name = Some(name_of(next()?)?),
            _ => return Err(syntax_error()),
        }
    }
    if let Some((user, password)) = credentials {
        authenticate(call, user, password)?;
    }
    if !call.client.authenticated {
        let text = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time";
        return Err(text.into());
    }
    if let Some(name) = name {
        call.client.profile.labels.lock().name = name;
    }
    let role = match Replication::of(call.node) {
        Replication::Master(_) => "master",
        Replication::Replica(_) => "replica",
    };
    let replies = &mut *call.replies;
    replies.is_resp3 = is_resp3;
    replies.map(7);
    for (name, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
        replies.text(name);
        replies.text(value);
    }
    replies.text("proto");
    replies.number(if is_resp3 { 3 } else { 2 });
    replies.text("id");
    replies.number(call.client.profile.id.cast_signed());
    for (name, value) in [("mode", mode(call.node)), ("role", role)] {
        replies.text(name);
        replies.text(value);
    }
    replies.text("modules");
    replies.array(0);
    Ok(())
}
