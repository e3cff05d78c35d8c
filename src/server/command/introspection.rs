//! The commands that describe commands: `COMMAND` and `HELP`.

use super::arguments::upper;
use super::call::{BLOCKING, CommandCall, CommandResult, CommandSpec, KeySpec, NO_SCRIPT, WRITE};
use super::error::SYNTAX;
use crate::server::glob;
use crate::server::resp::Replies;

/// Lists the subcommands of the command.
pub(super) fn help(call: &mut CommandCall<'_>) -> CommandResult {
    call.replies.bulks(
        call.command
            .subcommands
            .iter()
            .map(|subcommand| subcommand.name.replace('|', " ")),
    );
    Ok(())
}

/// `COMMAND` and `COMMAND HELP`. Cluster clients learn from the first which arguments are keys.
pub(super) fn command(call: &mut CommandCall<'_>) -> CommandResult {
    if call.args.is_empty() {
        command_info(call)
    } else {
        help(call)
    }
}

pub(super) fn command_count(call: &mut CommandCall<'_>) -> CommandResult {
    call.replies.count(call.table.len());
    Ok(())
}

pub(super) fn command_docs(call: &mut CommandCall<'_>) -> CommandResult {
    call.replies.map(0);
    Ok(())
}

/// The commands and their subcommands.
fn rows(table: &'static [CommandSpec]) -> impl Iterator<Item = &'static CommandSpec> {
    table
        .iter()
        .flat_map(|row| [row].into_iter().chain(row.subcommands))
}

/// `COMMAND LIST [FILTERBY PATTERN pattern]`.
pub(super) fn command_list(call: &mut CommandCall<'_>) -> CommandResult {
    let pattern = match call.args[1..] {
        [] => b"*".to_vec(),
        [option, filter, pattern]
            if *upper(option) == *b"FILTERBY" && *upper(filter) == *b"PATTERN" =>
        {
            pattern.to_ascii_lowercase()
        }
        _ => return Err(SYNTAX.into()),
    };
    let mut names: Vec<_> = rows(call.table)
        .map(|row| row.name.to_lowercase())
        .collect();
    names.retain(|name| glob::matches(&pattern, name.as_bytes()));
    call.replies.bulks(names.iter());
    Ok(())
}

pub(super) fn command_getkeys(call: &mut CommandCall<'_>) -> CommandResult {
    let words = &call.args[1..];
    let row = CommandSpec::named(call.table, words[0]).ok_or("ERR Invalid command specified")?;
    if row.keys == KeySpec::None || matches!(row.name, "SPUBLISH" | "SSUBSCRIBE") {
        return Err("ERR The command has no key arguments".into());
    }
    CommandSpec::find(call.table, words)
        .map_err(|_| "ERR Invalid number of arguments specified for command")?;
    let keys: Vec<_> = row.keys(&words[1..]).collect();
    if row.keys == KeySpec::FirstAndCounted && keys.len() == 1 {
        return Err("ERR Invalid arguments specified for command".into());
    }
    call.replies.bulks(keys.iter());
    Ok(())
}

pub(super) fn command_info(call: &mut CommandCall<'_>) -> CommandResult {
    let names = call.args.get(1..).unwrap_or_default();
    let rows: Vec<_> = if names.is_empty() {
        call.table.iter().map(Some).collect()
    } else {
        names
            .iter()
            .map(|name| rows(call.table).find(|row| name.eq_ignore_ascii_case(row.name.as_bytes())))
            .collect()
    };
    let start = call.replies.bytes.len();
    call.replies.array(rows.len());
    for row in rows {
        call.check_reply(start)?;
        match row {
            Some(row) => describe(row, call.replies),
            None => call.replies.nil(),
        }
    }
    Ok(())
}

/// The ten fields of Redis 7.
fn describe(command: &CommandSpec, replies: &mut Replies) {
    replies.array(10);
    replies.text(&command.name.to_lowercase());
    replies.number(command.arity as i64);
    let flags = [
        (command.has(WRITE), "write"),
        (
            !command.has(WRITE) && !matches!(command.keys, KeySpec::None | KeySpec::Counted),
            "readonly",
        ),
        (command.has(NO_SCRIPT), "noscript"),
        (command.has(BLOCKING), "blocking"),
        (
            matches!(command.keys, KeySpec::Counted | KeySpec::FirstAndCounted),
            "movablekeys",
        ),
    ];
    replies.set(flags.iter().filter(|(is_set, _)| *is_set).count());
    flags
        .iter()
        .filter(|(is_set, _)| *is_set)
        .for_each(|(_, name)| replies.simple(name));
    let first_last_step = match command.keys {
        // Any node runs it, but a client has to send it where it has subscribed.
        KeySpec::None if command.name == "SUNSUBSCRIBE" => [1, -1, 1],
        KeySpec::None | KeySpec::Counted => [0, 0, 0],
        KeySpec::First | KeySpec::FirstAndCounted => [1, 1, 1],
        KeySpec::FirstTwo => [1, 2, 1],
        KeySpec::Pairs => [1, -1, 2],
        KeySpec::All => [1, -1, 1],
        KeySpec::AllButLast => [1, -2, 1],
    };
    for number in first_last_step {
        replies.number(number);
    }
    // ACL categories, tips, key specifications and subcommands.
    for _ in 0..4 {
        replies.array(0);
    }
}
