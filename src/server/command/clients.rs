//! `CLIENT`: the labels of a connection, and the list of this node's clients.

use std::collections::HashSet;
use std::fmt::Write;

use super::arguments::{integer, upper};
use super::call::{AfterCommand, CommandCall, CommandResult};
use super::error::{CommandError, SYNTAX};
use crate::server::clients::Profile;

/// The most bytes that are kept of a library's name or version.
const MAX_LABEL: usize = 256;

pub(super) fn name_of(word: &[u8]) -> Result<String, CommandError> {
    label(word).ok_or_else(|| {
        "ERR Client names cannot contain spaces, newlines or special characters.".into()
    })
}

fn label(word: &[u8]) -> Option<String> {
    word.iter()
        .all(u8::is_ascii_graphic)
        .then(|| String::from_utf8_lossy(word).into_owned())
}

pub(super) fn setname(call: &mut CommandCall<'_>) -> CommandResult {
    call.client.profile.labels.lock().name = name_of(call.args[1])?;
    call.replies.ok();
    Ok(())
}

pub(super) fn getname(call: &mut CommandCall<'_>) -> CommandResult {
    let name = &call.client.profile.labels.lock().name;
    call.replies
        .bulk_or_nil((!name.is_empty()).then_some(name.as_bytes()));
    Ok(())
}

pub(super) fn id(call: &mut CommandCall<'_>) -> CommandResult {
    call.replies.number(call.client.profile.id.cast_signed());
    Ok(())
}

/// Client libraries send it by themselves, so an invalid label is ignored.
pub(super) fn setinfo(call: &mut CommandCall<'_>) -> CommandResult {
    let profile = &call.client.profile;
    let word = call.args[2];
    let value = label(&word[..word.len().min(MAX_LABEL)]).unwrap_or_default();
    match &*upper(call.args[1]) {
        b"LIB-NAME" => profile.labels.lock().library = value,
        b"LIB-VER" => profile.labels.lock().version = value,
        _ => {}
    }
    // Lettuce asks only the first sentinel that completes its handshake, whatever that answers.
    let group = call.node.router.group();
    if group.is_some_and(|group| group.cut_off_for().is_some()) && profile.has_library("lettuce") {
        call.next = AfterCommand::Close;
        return Ok(());
    }
    call.replies.ok();
    Ok(())
}

pub(super) fn info(call: &mut CommandCall<'_>) -> CommandResult {
    call.client.report(call.replies.is_resp3, false);
    call.replies.verbatim(&call.client.profile.to_string());
    Ok(())
}

/// A condition on clients.
enum Filter<'w> {
    Id(u64),
    /// The side (0 for remote, 1 for local) and its address.
    Address(usize, &'w [u8]),
    User(&'w [u8]),
    /// `true` for subscribers, `false` for the others, `None` for a type that this server does not
    /// have.
    Type(Option<bool>),
}

impl Filter<'_> {
    fn of_type(word: &[u8]) -> Result<Self, CommandError> {
        Ok(Self::Type(match &*upper(word) {
            b"PUBSUB" => Some(true),
            b"NORMAL" => Some(false),
            b"MASTER" | b"REPLICA" | b"SLAVE" => None,
            _ => {
                return Err(CommandError::quoting(
                    "ERR Unknown client type '",
                    word,
                    "'",
                ));
            }
        }))
    }

    fn matches(&self, client: &Profile) -> bool {
        match *self {
            Self::Id(id) => client.id == id,
            Self::Address(side, address) => client.addresses()[side].as_bytes() == address,
            Self::User(user) => client.user().as_bytes() == user,
            Self::Type(is_subscriber) => is_subscriber == Some(client.is_subscriber()),
        }
    }
}

/// `CLIENT LIST [TYPE type | ID id…]`.
pub(super) fn list(call: &mut CommandCall<'_>) -> CommandResult {
    call.client.report(call.replies.is_resp3, false);
    let mut clients = call.node.clients.all();
    match &call.args[1..] {
        [] => {}
        [option, kind] if option.eq_ignore_ascii_case(b"TYPE") => {
            let filter = Filter::of_type(kind)?;
            clients.retain(|client| filter.matches(client));
        }
        [option, ids @ ..] if option.eq_ignore_ascii_case(b"ID") && !ids.is_empty() => {
            let ids: Result<HashSet<_>, _> = ids.iter().map(|id| integer(id)).collect();
            let ids = ids.map_err(|_| "ERR Invalid client ID")?;
            clients.retain(|client| ids.contains(&client.id.cast_signed()));
        }
        _ => return Err(SYNTAX.into()),
    }
    let mut lines = String::new();
    for client in clients {
        let _ = write!(lines, "{client}");
        call.check_reply_size(lines.len())?;
    }
    call.replies.verbatim(&lines);
    Ok(())
}

/// `CLIENT KILL address`, or `CLIENT KILL filter value…`. The locks of a client outlive its
/// connection.
pub(super) fn kill(call: &mut CommandCall<'_>) -> CommandResult {
    call.check_operator()?;
    let mut filters = vec![];
    let mut skips_me = call.args.len() > 2;
    match call.args[1..].as_chunks() {
        ([], [address]) => filters.push(Filter::Address(0, address)),
        (pairs, []) => {
            for [option, value] in pairs {
                match (&*upper(option), &*upper(value)) {
                    (b"ID", _) => {
                        let id = integer(value).ok().filter(|id| *id > 0);
                        filters.push(Filter::Id(
                            id.ok_or("ERR client-id should be greater than 0")?
                                .unsigned_abs(),
                        ));
                    }
                    (b"ADDR", _) => filters.push(Filter::Address(0, value)),
                    (b"LADDR", _) => filters.push(Filter::Address(1, value)),
                    (b"USER", _) if call.node.config.credentials.has_user(value) => {
                        filters.push(Filter::User(value));
                    }
                    (b"USER", _) => {
                        return Err(CommandError::quoting("ERR No such user '", value, "'"));
                    }
                    (b"TYPE", _) => filters.push(Filter::of_type(value)?),
                    (b"SKIPME", choice @ (b"YES" | b"NO")) => skips_me = choice == b"YES",
                    _ => return Err(SYNTAX.into()),
                }
            }
        }
        _ => return Err(SYNTAX.into()),
    }
    let mut clients = call.node.clients.all();
    let own = call.client.profile.id;
    clients.retain(|client| {
        (client.id != own || !skips_me) && filters.iter().all(|filter| filter.matches(client))
    });
    for client in &clients {
        if client.id == own {
            call.next = AfterCommand::Close;
        } else {
            tracing::info!(client = client.id, by = own, "killed a client");
            client.inbox.close();
        }
    }
    match (call.args.len(), clients.len()) {
        (2, 0) => return Err("ERR No such client".into()),
        (2, _) => call.replies.ok(),
        (_, count) => call.replies.count(count),
    }
    Ok(())
}
