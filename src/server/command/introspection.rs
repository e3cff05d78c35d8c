//! The commands that describe the server: `INFO`, `CONFIG GET`, `COMMAND` and `HELP`.

use super::call::{BLOCKING, Call, Command, CommandResult, Keys};
use super::glob;
use crate::server::node::Node;
use crate::server::resp::Replies;

/// The version that is announced. Clients choose commands by it, so it must be one that had no newer ones than these.
pub(super) const REDIS_VERSION: &str = "7.0.0";

pub(super) fn mode(node: &Node) -> &'static str {
    if node.router.is_cluster() {
        "cluster"
    } else {
        "standalone"
    }
}

pub(super) fn info(call: &mut Call<'_>) -> CommandResult {
    let (node, stats) = (call.node, &call.node.stats);
    let census = node.census(call.access);
    let info = format!(
        "# Server\r\nredis_version:{REDIS_VERSION}\r\ntenure_version:{}\r\nredis_mode:{}\r\narch_bits:{}\r\nprocess_id:{}\r\nuptime_in_seconds:{}\r\n\r\n\
         # Clients\r\nconnected_clients:{}\r\nblocked_clients:{}\r\n\r\n\
         # Memory\r\nused_memory:{}\r\nmaxmemory:{}\r\nmaxmemory_policy:noeviction\r\n\r\n\
         # Persistence\r\nloading:0\r\n\r\n\
         # Stats\r\ntotal_commands_processed:{}\r\ntenure_granted:{}\r\ntenure_expired:{}\r\ntenure_quiet:{}\r\ntenure_unconfirmed:{}\r\n\r\n\
         # Replication\r\nrole:master\r\nconnected_slaves:0\r\n\r\n\
         # Cluster\r\ncluster_enabled:{}\r\n\r\n\
         # Keyspace\r\ntenure_locks:{}\r\n",
        env!("CARGO_PKG_VERSION"),
        mode(node),
        usize::BITS,
        std::process::id(),
        node.started.elapsed().as_secs(),
        stats.clients.get(),
        stats.waiting.get(),
        census.memory,
        node.config.max_memory,
        stats.commands.get(),
        stats.granted.get(),
        stats.expired.get(),
        u8::from(census.is_recovering),
        census.blocked,
        u8::from(node.router.is_cluster() || node.router.group().is_some()),
        census.held,
    );
    call.replies.verbatim(&sections(&info, call.args));
    Ok(())
}

/// The sections of `INFO` that were requested.
fn sections(info: &str, requested: &[&[u8]]) -> String {
    let is_requested = |title: &str| {
        requested
            .iter()
            .any(|it| it.eq_ignore_ascii_case(title.as_bytes()))
    };
    if requested.is_empty()
        || ["all", "default", "everything"]
            .into_iter()
            .any(is_requested)
    {
        return info.to_owned();
    }
    let chosen = info
        .split("# ")
        .filter(|section| section.lines().next().is_some_and(is_requested));
    let chosen: Vec<_> = chosen
        .map(|section| format!("# {}\r\n", section.trim_end()))
        .collect();
    chosen.join("\r\n")
}

/// The settings that Redis has, too.
pub(super) fn config_get(call: &mut Call<'_>) -> CommandResult {
    let (config, patterns) = (&call.node.config, &call.args[1..]);
    let mut settings = vec![
        ("databases", config.databases.into()),
        ("maxclients", config.max_clients),
        ("maxmemory", config.max_memory as u64),
        ("timeout", config.idle_timeout.as_secs()),
    ];
    settings.retain(|(name, _)| {
        patterns
            .iter()
            .any(|it| glob::matches(&it.to_ascii_lowercase(), name.as_bytes()))
    });
    call.replies.map(settings.len());
    for (name, value) in settings {
        call.replies.text(name);
        call.replies.text(&value.to_string());
    }
    Ok(())
}

/// Lists the subcommands of the command.
pub(super) fn help(call: &mut Call<'_>) -> CommandResult {
    let Command {
        name, subcommands, ..
    } = call.command;
    call.replies
        .bulks(subcommands.iter().map(|it| format!("{name} {}", it.name)));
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
    call.replies.bulks(row.keys(&words[1..]).iter());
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
    replies.array(1);
    replies.simple(match command.keys {
        _ if command.has(BLOCKING) => "blocking",
        Keys::Counted => "movablekeys",
        _ => "fast",
    });
    let first_last_step = match command.keys {
        Keys::None | Keys::Counted => [0, 0, 0],
        Keys::First => [1, 1, 1],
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
