//! The command table. A command is checked against its row, and is then routed, queued or run by it.

use super::call::{BLOCKING, Command, Flags, Handler, Keys, NO_AUTH, NO_QUEUE, USES_LOCKS};
use super::{cluster, connection, group, introspection, keys, lock, script, set, transaction};

/// Name, arity, keys, flags and handler. The search is linear, so the frequent commands come first.
#[rustfmt::skip]
pub(super) static COMMANDS: &[Command] = &[
    row("SET",           -3, Keys::First,      0,                    set::set),
    row("EVALSHA",       -3, Keys::Counted,    0,                    script::evalsha),
    row("TENURE.LOCK",   -5, Keys::First,      0,                    lock::lock),
    row("TENURE.UNLOCK",  3, Keys::First,      0,                    lock::unlock),
    row("TENURE.RENEW",  -5, Keys::First,      0,                    lock::renew),
    row("GET",            2, Keys::First,      0,                    keys::get),
    row("MGET",          -2, Keys::All,        0,                    keys::mget),
    row("DEL",           -2, Keys::All,        0,                    keys::del),
    row("EVAL",          -3, Keys::Counted,    0,                    script::eval),
    row("TENURE.TOKEN",   3, Keys::First,      0,                    lock::token),
    row("UNLINK",        -2, Keys::All,        0,                    keys::del),
    row("EXISTS",        -2, Keys::All,        0,                    keys::exists),
    row("DELEX",         -2, Keys::First,      0,                    keys::delex),
    row("DELIFEQ",        3, Keys::First,      0,                    lock::unlock),
    row("TYPE",           2, Keys::First,      0,                    keys::key_type),
    row("EXPIRE",        -3, Keys::First,      0,                    set::expire),
    row("PEXPIRE",       -3, Keys::First,      0,                    set::pexpire),
    row("TTL",            2, Keys::First,      0,                    keys::ttl),
    row("PTTL",           2, Keys::First,      0,                    keys::pttl),
    row("PERSIST",        2, Keys::First,      0,                    keys::persist),
    row("LLEN",           2, Keys::First,      0,                    keys::llen),
    row("SADD",          -3, Keys::First,      0,                    keys::sadd),
    row("BLPOP",         -3, Keys::AllButLast, BLOCKING,             keys::blpop),
    row("WATCH",         -2, Keys::All,        NO_QUEUE,             transaction::watch),
    row("UNWATCH",        1, Keys::None,       0,                    transaction::unwatch),
    row("MULTI",          1, Keys::None,       NO_QUEUE,             transaction::multi),
    row("EXEC",           1, Keys::None,       NO_QUEUE,             transaction::exec),
    row("DISCARD",        1, Keys::None,       NO_QUEUE,             transaction::discard),
    row("SCRIPT",        -2, Keys::None,       0,                    introspection::help).with(&[
        sub("LOAD",       3, script::load),
        sub("EXISTS",    -3, script::exists),
        sub("FLUSH",     -2, script::flush),
        sub("KILL",       2, script::kill),
    ]),
    row("KEYS",           2, Keys::None,       USES_LOCKS,           keys::keys),
    row("DBSIZE",         1, Keys::None,       USES_LOCKS,           keys::dbsize),
    row("FLUSHDB",       -1, Keys::None,       USES_LOCKS,           keys::flushdb),
    row("FLUSHALL",      -1, Keys::None,       USES_LOCKS,           keys::flushall),
    row("PING",          -1, Keys::None,       0,                    connection::ping),
    row("ECHO",           2, Keys::None,       0,                    connection::ping),
    row("SELECT",         2, Keys::None,       0,                    connection::select),
    row("AUTH",          -2, Keys::None,       NO_AUTH,              connection::auth),
    row("HELLO",         -1, Keys::None,       NO_AUTH,              connection::hello),
    row("QUIT",          -1, Keys::None,       NO_AUTH | NO_QUEUE,   connection::quit),
    row("RESET",          1, Keys::None,       NO_AUTH | NO_QUEUE,   connection::reset),
    row("INFO",          -1, Keys::None,       0,                    introspection::info),
    row("CLIENT",        -2, Keys::None,       0,                    introspection::help).with(&[
        sub("SETNAME",    3, connection::client_setname),
        sub("GETNAME",    2, connection::client_getname),
        sub("ID",         2, connection::client_id),
        sub("SETINFO",    4, connection::client_setinfo),
    ]),
    row("CONFIG",        -2, Keys::None,       0,                    introspection::help).with(&[
        sub("GET",       -3, introspection::config_get),
    ]),
    row("COMMAND",       -1, Keys::None,       0,                    introspection::command).with(&[
        sub("COUNT",      2, introspection::command_count),
        sub("INFO",      -2, introspection::command_info),
        sub("LIST",       2, introspection::command_list),
        sub("DOCS",      -2, introspection::command_docs),
        sub("GETKEYS",   -3, introspection::command_getkeys),
    ]),
    row("CLUSTER",       -2, Keys::None,       0,                    introspection::help).with(&[
        sub("SLOTS",      2, cluster::slots),
        sub("SHARDS",     2, cluster::shards),
        sub("NODES",      2, cluster::nodes),
        sub("INFO",       2, cluster::info),
        sub("MYID",       2, cluster::myid),
        sub("KEYSLOT",    3, cluster::keyslot),
    ]),
    row("TENURE.GROUP",  -2, Keys::None,       0,                    introspection::help).with(&[
        sub("STATUS",     2, group::status),
        row("ADD",        3, Keys::None,       USES_LOCKS,           group::add),
        row("REMOVE",     3, Keys::None,       USES_LOCKS,           group::remove),
        row("REPLACE",   -3, Keys::None,       USES_LOCKS,           group::replace),
    ]),
    row("ASKING",         1, Keys::None,       0,                    cluster::acknowledge),
    row("READONLY",       1, Keys::None,       0,                    cluster::acknowledge),
    row("READWRITE",      1, Keys::None,       0,                    cluster::acknowledge),
];

const fn row(
    name: &'static str,
    arity: isize,
    keys: Keys,
    flags: Flags,
    handler: Handler,
) -> Command {
    Command {
        name,
        arity,
        keys,
        flags,
        handler,
        subcommands: &[],
    }
}

/// A subcommand. Its arity counts the name of its command, too.
const fn sub(name: &'static str, arity: isize, handler: Handler) -> Command {
    row(name, arity, Keys::None, 0, handler)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_among_the_words() {
        for (command, found) in [
            ("SET a b NX", "a"),
            ("del a b", "a b"),
            ("EVAL text 2 a b c", "a b"),
            ("EVAL text 9 a", ""),
            ("TENURE.LOCK a v PX 1", "a"),
            ("PING a", ""),
            ("BLPOP a b 1", "a b"),
            ("GET", ""),
        ] {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let keys = Command::find(COMMANDS, &words).map_or(&[][..], |row| row.keys(&words[1..]));
            assert_eq!(keys.join(&b' '), found.as_bytes(), "{command}");
        }
    }

    /// Handlers index their arguments without a check, and rely on the arity for that.
    #[test]
    fn each_row_is_found_and_its_arity_covers_its_keys() {
        for row in COMMANDS {
            let found = Command::named(COMMANDS, row.name.to_lowercase().as_bytes());
            assert!(
                found.is_some_and(|found| std::ptr::eq(found, row)),
                "{}",
                row.name
            );
            let args = vec![b"0"; row.arity.unsigned_abs() - 1];
            let has_none = matches!(row.keys, Keys::None | Keys::Counted);
            assert_eq!(row.keys(&args).is_empty(), has_none, "{}", row.name);
        }
    }
}
