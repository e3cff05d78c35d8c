//! The commands that describe commands: `COMMAND` and `HELP`.

use super::call::{BLOCKING, Call, Command, CommandResult, Keys, NO_SCRIPT, WRITE};
use crate::server::resp::Replies;

/// Lists the subcommands of the command.
pub(super) fn help(call: &mut Call<'_>) -> CommandResult {
    call.replies.bulks(
        call.command
            .subcommands
            .iter()
            .map(|it| it.name.replace('|', " ")),
    );
    Ok(())
}

/// `COMMAND` and `COMMAND HELP`. Cluster clients learn from the first which arguments are keys.
pub(super) fn command(call: &mut Call<'_>) -> CommandResult {
    if call.args.is_empty() {
        command_info(call)
    } else {
        help(call)
    }
}

pub(super) fn command_count(call: &mut Call<'_>) -> CommandResult {
    call.replies.count(call.table.len());
    Ok(())
}

pub(super) fn command_docs(call: &mut Call<'_>) -> CommandResult {
    call.replies.map(0);
    Ok(())
}

pub(super) fn command_list(call: &mut Call<'_>) -> CommandResult {
    call.replies
        .bulks(call.table.iter().map(|row| row.name.to_lowercase()));
    Ok(())
}

pub(super) fn command_getkeys(call: &mut Call<'_>) -> CommandResult {
    let words = &call.args[1..];
    Command::named(call.table, words[0]).ok_or("ERR Invalid command specified")?;
    let row = Command::find(call.table, words)
        .map_err(|_| "ERR Invalid number of arguments specified for command")?;
    if row.keys == Keys::None {
        return Err("ERR The command has no key arguments".into());
    }
    call.replies
        .bulks(row.keys(&words[1..]).collect::<Vec<_>>().iter());
    Ok(())
}

pub(super) fn command_info(call: &mut Call<'_>) -> CommandResult {
    let names = call.args.get(1..).unwrap_or_default();
    let rows: Vec<_> = if names.is_empty() {
        call.table.iter().map(Some).collect()
    } else {
        names
            .iter()
            .map(|name| Command::named(call.table, name))
            .collect()
    };
    call.replies.array(rows.len());
    for row in rows {
        match row {
            Some(row) => describe(row, call.replies),
            None => call.replies.nil(),
        }
    }
    Ok(())
}

/// The ten fields of Redis 7.
fn describe(command: &Command, replies: &mut Replies) {
    replies.array(10);
    replies.text(&command.name.to_lowercase());
    replies.number(command.arity as i64);
    let flags = [
        (command.has(WRITE), "write"),
        (
            !command.has(WRITE) && !matches!(command.keys, Keys::None | Keys::Counted),
            "readonly",
        ),
        (command.has(NO_SCRIPT), "noscript"),
        (command.has(BLOCKING), "blocking"),
        (
            matches!(command.keys, Keys::Counted | Keys::FirstAndCounted),
            "movablekeys",
        ),
    ];
    replies.set(flags.iter().filter(|it| it.0).count());
    flags
        .iter()
        .filter(|it| it.0)
        .for_each(|it| replies.simple(it.1));
    let first_last_step = match command.keys {
        Keys::None | Keys::Counted => [0, 0, 0],
        Keys::First | Keys::FirstAndCounted => [1, 1, 1],
        Keys::FirstTwo => [1, 2, 1],
        Keys::Pairs => [1, -1, 2],
        Keys::All => [1, -1, 1],
        Keys::AllButLast => [1, -2, 1],
    };
    for number in first_last_step {
        replies.number(number);
    }
    // ACL categories, tips, key specifications and subcommands.
    for _ in 0..4 {
        replies.array(0);
    }
}
