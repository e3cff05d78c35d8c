//! The command table. A command is checked against its row, and is then routed, queued or run by
//! it.

use super::arguments::key_of;
use super::call::{
    BLOCKING, CHANNELS, CommandFlags, CommandSpec, Handler, KeySpec, NO_AUTH, NO_QUEUE, NO_SCRIPT,
    SUBSCRIBER, USES_LOCKS, WRITE,
};
use super::{
    clients, cluster, collections, connection, expiry, group, hashes, info, introspection, keys,
    lists, lock, pubsub, scan, script, sentinel, set, sorted_sets, strings, transaction,
};

/// The flags of a command that runs at once in every state of a connection.
const ALWAYS: CommandFlags = NO_AUTH | NO_QUEUE | SUBSCRIBER | NO_SCRIPT;

/// Name, arity, keys, flags and handler. The search is linear, so the frequent commands come first.
/// The arity of a subcommand counts the name of its command, too.
#[rustfmt::skip]
pub(super) static COMMANDS: &[CommandSpec] = &[
    row("SET",                      -3, KeySpec::First,           WRITE,                   set::set),
    row("EVALSHA",                  -3, KeySpec::Counted,         NO_SCRIPT,               script::evalsha),
    row("GET",                       2, KeySpec::First,           0,                       strings::get),
    row("DEL",                      -2, KeySpec::All,             WRITE,                   keys::del),
    row("PEXPIRE",                  -3, KeySpec::First,           WRITE,                   expiry::expire),
    row("EXISTS",                   -2, KeySpec::All,             0,                       keys::exists),
    row("EVAL",                     -3, KeySpec::Counted,         NO_SCRIPT,               script::eval),
    row("TENURE.LOCK",              -5, KeySpec::First,           WRITE,                   lock::lock),
    row("TENURE.UNLOCK",             3, KeySpec::First,           WRITE,                   lock::unlock),
    row("TENURE.RENEW",             -5, KeySpec::First,           WRITE,                   lock::renew),
    row("HEXISTS",                   3, KeySpec::First,           0,                       collections::contains),
    row("HINCRBY",                   4, KeySpec::First,           WRITE,                   hashes::incrby),
    row("PUBLISH",                   3, KeySpec::None,            USES_LOCKS,              pubsub::publish),
    row("PTTL",                      2, KeySpec::First,           0,                       expiry::ttl),
    row("MGET",                     -2, KeySpec::All,             0,                       strings::mget),
    row("TENURE.TOKEN",              3, KeySpec::First,           0,                       lock::token),
    row("TENURE.LOCKS",             -2, KeySpec::None,            USES_LOCKS | NO_SCRIPT,  scan::locks),

    row("UNLINK",                   -2, KeySpec::All,             WRITE,                   keys::del),
    row("DELEX",                    -2, KeySpec::First,           WRITE,                   keys::delex),
    row("DELIFEQ",                   3, KeySpec::First,           WRITE,                   lock::unlock),
    row("TYPE",                      2, KeySpec::First,           0,                       keys::key_type),
    row("EXPIRE",                   -3, KeySpec::First,           WRITE,                   expiry::expire),
    row("EXPIREAT",                 -3, KeySpec::First,           WRITE,                   expiry::expire),
    row("PEXPIREAT",                -3, KeySpec::First,           WRITE,                   expiry::expire),
    row("TTL",                       2, KeySpec::First,           0,                       expiry::ttl),
    row("PERSIST",                   2, KeySpec::First,           WRITE,                   expiry::persist),

    row("SETNX",                     3, KeySpec::First,           WRITE,                   strings::setnx),
    row("SETEX",                     4, KeySpec::First,           WRITE,                   strings::setex),
    row("PSETEX",                    4, KeySpec::First,           WRITE,                   strings::setex),
    row("GETSET",                    3, KeySpec::First,           WRITE,                   strings::getset),
    row("GETDEL",                    2, KeySpec::First,           WRITE,                   strings::getdel),
    row("GETEX",                    -2, KeySpec::First,           WRITE,                   expiry::getex),
    row("MSET",                     -3, KeySpec::Pairs,           WRITE,                   strings::mset),
    row("MSETNX",                   -3, KeySpec::Pairs,           WRITE,                   strings::mset),
    row("GETRANGE",                  4, KeySpec::First,           0,                       strings::getrange),
    row("STRLEN",                    2, KeySpec::First,           0,                       strings::strlen),
    row("INCR",                      2, KeySpec::First,           WRITE,                   strings::incr),
    row("INCRBY",                    3, KeySpec::First,           WRITE,                   strings::incr),
    row("DECR",                      2, KeySpec::First,           WRITE,                   strings::incr),
    row("DECRBY",                    3, KeySpec::First,           WRITE,                   strings::incr),

    row("HGET",                      3, KeySpec::First,           0,                       hashes::get),
    row("HMGET",                    -3, KeySpec::First,           0,                       hashes::get),
    row("HSET",                     -4, KeySpec::First,           WRITE,                   hashes::set),
    row("HMSET",                    -4, KeySpec::First,           WRITE,                   hashes::set),
    row("HSETNX",                    4, KeySpec::First,           WRITE,                   hashes::setnx),
    row("HDEL",                     -3, KeySpec::First,           WRITE,                   collections::remove),
    row("HLEN",                      2, KeySpec::First,           0,                       collections::count),
    row("HKEYS",                     2, KeySpec::First,           0,                       hashes::list),
    row("HVALS",                     2, KeySpec::First,           0,                       hashes::list),
    row("HGETALL",                   2, KeySpec::First,           0,                       hashes::list),
    row("HSCAN",                    -3, KeySpec::First,           0,                       scan::scan_elements),

    row("SADD",                     -3, KeySpec::First,           WRITE,                   collections::sadd),
    row("SREM",                     -3, KeySpec::First,           WRITE,                   collections::remove),
    row("SCARD",                     2, KeySpec::First,           0,                       collections::count),
    row("SISMEMBER",                 3, KeySpec::First,           0,                       collections::contains),
    row("SMISMEMBER",               -3, KeySpec::First,           0,                       collections::contains),
    row("SMEMBERS",                  2, KeySpec::First,           0,                       collections::smembers),
    row("SSCAN",                    -3, KeySpec::First,           0,                       scan::scan_elements),

    row("ZADD",                     -4, KeySpec::First,           WRITE,                   sorted_sets::add),
    row("ZINCRBY",                   4, KeySpec::First,           WRITE,                   sorted_sets::add),
    row("ZREM",                     -3, KeySpec::First,           WRITE,                   collections::remove),
    row("ZCARD",                     2, KeySpec::First,           0,                       collections::count),
    row("ZCOUNT",                    4, KeySpec::First,           0,                       sorted_sets::count_scores),
    row("ZSCORE",                    3, KeySpec::First,           0,                       sorted_sets::score),
    row("ZMSCORE",                  -3, KeySpec::First,           0,                       sorted_sets::score),
    row("ZRANK",                     3, KeySpec::First,           0,                       sorted_sets::rank),
    row("ZREVRANK",                  3, KeySpec::First,           0,                       sorted_sets::rank),
    row("ZRANGE",                   -4, KeySpec::First,           0,                       sorted_sets::range),
    row("ZREVRANGE",                -4, KeySpec::First,           0,                       sorted_sets::range),
    row("ZRANGEBYSCORE",            -4, KeySpec::First,           0,                       sorted_sets::range),
    row("ZREVRANGEBYSCORE",         -4, KeySpec::First,           0,                       sorted_sets::range),
    row("ZREMRANGEBYSCORE",          4, KeySpec::First,           WRITE,                   sorted_sets::remove_range),
    row("ZREMRANGEBYRANK",           4, KeySpec::First,           WRITE,                   sorted_sets::remove_range),
    row("ZPOPMIN",                  -2, KeySpec::First,           WRITE,                   sorted_sets::pop),
    row("ZPOPMAX",                  -2, KeySpec::First,           WRITE,                   sorted_sets::pop),
    row("ZINTERSTORE",              -4, KeySpec::FirstAndCounted, WRITE,                   sorted_sets::intersect),
    row("ZSCAN",                    -3, KeySpec::First,           0,                       scan::scan_elements),

    row("LPUSH",                    -3, KeySpec::First,           WRITE,                   lists::push),
    row("RPUSH",                    -3, KeySpec::First,           WRITE,                   lists::push),
    row("LPUSHX",                   -3, KeySpec::First,           WRITE,                   lists::push),
    row("RPUSHX",                   -3, KeySpec::First,           WRITE,                   lists::push),
    row("LPOP",                     -2, KeySpec::First,           WRITE,                   lists::pop),
    row("RPOP",                     -2, KeySpec::First,           WRITE,                   lists::pop),
    row("BLPOP",                    -3, KeySpec::AllButLast,      WRITE | NO_SCRIPT | BLOCKING, lists::pop_blocking),
    row("BRPOP",                    -3, KeySpec::AllButLast,      WRITE | NO_SCRIPT | BLOCKING, lists::pop_blocking),
    row("BLMOVE",                    6, KeySpec::FirstTwo,        WRITE | NO_SCRIPT | BLOCKING, lists::shift),
    row("BRPOPLPUSH",                4, KeySpec::FirstTwo,        WRITE | NO_SCRIPT | BLOCKING, lists::shift),
    row("LMOVE",                     5, KeySpec::FirstTwo,        WRITE,                   lists::shift),
    row("RPOPLPUSH",                 3, KeySpec::FirstTwo,        WRITE,                   lists::shift),
    row("LLEN",                      2, KeySpec::First,           0,                       collections::count),
    row("LINDEX",                    3, KeySpec::First,           0,                       lists::index),
    row("LRANGE",                    4, KeySpec::First,           0,                       lists::range),
    row("LTRIM",                     4, KeySpec::First,           WRITE,                   lists::trim),
    row("LREM",                      4, KeySpec::First,           WRITE,                   lists::remove),

    row("SPUBLISH",                  3, KeySpec::First,           0,                       pubsub::publish),
    row("SUBSCRIBE",                -2, KeySpec::None,            NO_SCRIPT | SUBSCRIBER,  pubsub::subscribe),
    row("PSUBSCRIBE",               -2, KeySpec::None,            NO_SCRIPT | SUBSCRIBER,  pubsub::subscribe),
    row("SSUBSCRIBE",               -2, KeySpec::All,             NO_SCRIPT | SUBSCRIBER | CHANNELS, pubsub::subscribe),
    row("UNSUBSCRIBE",              -1, KeySpec::None,            NO_SCRIPT | SUBSCRIBER,  pubsub::unsubscribe),
    row("PUNSUBSCRIBE",             -1, KeySpec::None,            NO_SCRIPT | SUBSCRIBER,  pubsub::unsubscribe),
    row("SUNSUBSCRIBE",             -1, KeySpec::None,            NO_SCRIPT | SUBSCRIBER,  pubsub::unsubscribe),
    row("PUBSUB",                   -2, KeySpec::None,            0,                       introspection::help).with(&[
        row("PUBSUB|CHANNELS",      -2, KeySpec::None,            0,                       pubsub::channels),
        row("PUBSUB|SHARDCHANNELS", -2, KeySpec::None,            0,                       pubsub::channels),
        row("PUBSUB|NUMSUB",        -2, KeySpec::None,            0,                       pubsub::numsub),
        row("PUBSUB|SHARDNUMSUB",   -2, KeySpec::None,            0,                       pubsub::numsub),
        row("PUBSUB|NUMPAT",         2, KeySpec::None,            0,                       pubsub::numpat),
    ]),

    row("WATCH",                    -2, KeySpec::All,             NO_SCRIPT | NO_QUEUE,    transaction::watch),
    row("UNWATCH",                   1, KeySpec::None,            NO_SCRIPT,               transaction::unwatch),
    row("MULTI",                     1, KeySpec::None,            NO_SCRIPT | NO_QUEUE,    transaction::multi),
    row("EXEC",                      1, KeySpec::None,            NO_SCRIPT | NO_QUEUE,    transaction::exec),
    row("DISCARD",                   1, KeySpec::None,            NO_SCRIPT | NO_QUEUE,    transaction::discard),
    row("EVAL_RO",                  -3, KeySpec::Counted,         NO_SCRIPT,               script::eval),
    row("EVALSHA_RO",               -3, KeySpec::Counted,         NO_SCRIPT,               script::evalsha),
    row("SCRIPT",                   -2, KeySpec::None,            NO_SCRIPT,               introspection::help).with(&[
        row("SCRIPT|LOAD",           3, KeySpec::None,            USES_LOCKS | NO_SCRIPT,  script::load),
        row("SCRIPT|EXISTS",        -3, KeySpec::None,            USES_LOCKS | NO_SCRIPT,  script::exists),
        row("SCRIPT|FLUSH",         -2, KeySpec::None,            USES_LOCKS | NO_SCRIPT,  script::flush),
        row("SCRIPT|KILL",           2, KeySpec::None,            NO_SCRIPT,               script::kill),
    ]),
    row("FUNCTION",                 -2, KeySpec::None,            NO_SCRIPT,               introspection::help).with(&[
        row("FUNCTION|FLUSH",       -2, KeySpec::None,            NO_SCRIPT,               script::flush_functions),
    ]),

    row("KEYS",                      2, KeySpec::None,            USES_LOCKS,              scan::keys),
    row("SCAN",                     -2, KeySpec::None,            USES_LOCKS,              scan::scan),
    row("DBSIZE",                    1, KeySpec::None,            USES_LOCKS,              keys::dbsize),
    row("FLUSHDB",                  -1, KeySpec::None,            WRITE | USES_LOCKS,      keys::flushdb),
    row("FLUSHALL",                 -1, KeySpec::None,            WRITE | USES_LOCKS,      keys::flushall),
    row("PING",                     -1, KeySpec::None,            SUBSCRIBER,              connection::ping),
    row("ECHO",                      2, KeySpec::None,            0,                       connection::ping),
    row("SELECT",                    2, KeySpec::None,            0,                       connection::select),
    row("AUTH",                     -2, KeySpec::None,            NO_AUTH | NO_SCRIPT,     connection::auth),
    row("HELLO",                    -1, KeySpec::None,            NO_AUTH | NO_SCRIPT,     connection::hello),
    row("QUIT",                     -1, KeySpec::None,            ALWAYS,                  connection::quit),
    row("RESET",                     1, KeySpec::None,            ALWAYS,                  connection::reset),
    row("INFO",                     -1, KeySpec::None,            0,                       info::info),
    row("TIME",                      1, KeySpec::None,            0,                       info::time),
    row("ROLE",                      1, KeySpec::None,            NO_SCRIPT,               info::role),
    row("WAIT",                      3, KeySpec::None,            NO_SCRIPT,               info::wait),
    row("CLIENT",                   -2, KeySpec::None,            NO_SCRIPT,               introspection::help).with(&[
        row("CLIENT|SETNAME",        3, KeySpec::None,            NO_SCRIPT,               clients::setname),
        row("CLIENT|GETNAME",        2, KeySpec::None,            NO_SCRIPT,               clients::getname),
        row("CLIENT|ID",             2, KeySpec::None,            NO_SCRIPT,               clients::id),
        row("CLIENT|SETINFO",        4, KeySpec::None,            NO_SCRIPT,               clients::setinfo),
        row("CLIENT|INFO",           2, KeySpec::None,            NO_SCRIPT,               clients::info),
        row("CLIENT|LIST",          -2, KeySpec::None,            NO_SCRIPT,               clients::list),
        row("CLIENT|KILL",          -3, KeySpec::None,            NO_SCRIPT,               clients::kill),
    ]),
    row("CONFIG",                   -2, KeySpec::None,            NO_SCRIPT,               introspection::help).with(&[
        row("CONFIG|GET",           -3, KeySpec::None,            NO_SCRIPT,               info::config_get),
    ]),
    row("COMMAND",                  -1, KeySpec::None,            0,                       introspection::command).with(&[
        row("COMMAND|COUNT",         2, KeySpec::None,            0,                       introspection::command_count),
        row("COMMAND|INFO",         -2, KeySpec::None,            0,                       introspection::command_info),
        row("COMMAND|LIST",         -2, KeySpec::None,            0,                       introspection::command_list),
        row("COMMAND|DOCS",         -2, KeySpec::None,            0,                       introspection::command_docs),
        row("COMMAND|GETKEYS",      -4, KeySpec::None,            0,                       introspection::command_getkeys),
    ]),
    row("CLUSTER",                  -2, KeySpec::None,            0,                       introspection::help).with(&[
        row("CLUSTER|SLOTS",         2, KeySpec::None,            0,                       cluster::slots),
        row("CLUSTER|SHARDS",        2, KeySpec::None,            0,                       cluster::shards),
        row("CLUSTER|NODES",         2, KeySpec::None,            0,                       cluster::nodes),
        row("CLUSTER|INFO",          2, KeySpec::None,            0,                       cluster::info),
        row("CLUSTER|MYID",          2, KeySpec::None,            0,                       cluster::myid),
        row("CLUSTER|KEYSLOT",       3, KeySpec::None,            0,                       cluster::keyslot),
    ]),
    row("TENURE.GROUP",             -2, KeySpec::None,            NO_SCRIPT,               introspection::help).with(&[
        row("TENURE.GROUP|STATUS",   2, KeySpec::None,            NO_SCRIPT,               group::status),
        row("TENURE.GROUP|FOUND",    2, KeySpec::None,            NO_SCRIPT,               group::found),
        row("TENURE.GROUP|TRANSFER", -2, KeySpec::None,           USES_LOCKS | NO_SCRIPT,  group::transfer),
        row("TENURE.GROUP|ADD",      3, KeySpec::None,            USES_LOCKS | NO_SCRIPT,  group::add),
        row("TENURE.GROUP|REMOVE",   3, KeySpec::None,            USES_LOCKS | NO_SCRIPT,  group::remove),
        row("TENURE.GROUP|REPLACE", -3, KeySpec::None,            USES_LOCKS | NO_SCRIPT,  group::replace),
    ]),
    row("SENTINEL",                 -2, KeySpec::None,            NO_SCRIPT,               introspection::help).with(&[
        row("SENTINEL|GET-MASTER-ADDR-BY-NAME", 3, KeySpec::None,            NO_SCRIPT,               sentinel::master_address),
        row("SENTINEL|MASTER",       3, KeySpec::None,            NO_SCRIPT,               sentinel::master),
        row("SENTINEL|MASTERS",      2, KeySpec::None,            NO_SCRIPT,               sentinel::masters),
        row("SENTINEL|REPLICAS",     3, KeySpec::None,            NO_SCRIPT,               sentinel::replicas),
        row("SENTINEL|SLAVES",       3, KeySpec::None,            NO_SCRIPT,               sentinel::replicas),
        row("SENTINEL|SENTINELS",    3, KeySpec::None,            NO_SCRIPT,               sentinel::sentinels),
        row("SENTINEL|MYID",         2, KeySpec::None,            NO_SCRIPT,               sentinel::myid),
        row("SENTINEL|CKQUORUM",     3, KeySpec::None,            NO_SCRIPT,               sentinel::check_quorum),
        row("SENTINEL|FAILOVER",     3, KeySpec::None,            USES_LOCKS | NO_SCRIPT,  sentinel::failover),
    ]),
    row("ASKING",                    1, KeySpec::None,            0,                       cluster::acknowledge),
    row("READONLY",                  1, KeySpec::None,            0,                       cluster::acknowledge),
    row("READWRITE",                 1, KeySpec::None,            0,                       cluster::acknowledge),
];

const fn row(
    name: &'static str,
    arity: isize,
    keys: KeySpec,
    flags: CommandFlags,
    handler: Handler,
) -> CommandSpec {
    CommandSpec {
        name,
        key: key_of(name),
        arity,
        keys,
        flags,
        handler,
        subcommands: &[],
    }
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
            ("MSET a 1 b 2", "a b"),
            ("ZINTERSTORE a 2 b c WEIGHTS 1 0", "a b c"),
            ("GET", ""),
        ] {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let keys: Vec<_> = CommandSpec::find(COMMANDS, &words)
                .into_iter()
                .flat_map(|row| row.keys(&words[1..]))
                .collect();
            assert_eq!(keys.join(&b' '), found.as_bytes(), "{command}");
        }
    }

    /// Handlers index their arguments without a check, and rely on the arity for that.
    #[test]
    fn each_row_is_found_and_its_arity_covers_its_keys() {
        for row in COMMANDS {
            let found = CommandSpec::named(COMMANDS, row.name.to_lowercase().as_bytes());
            assert!(
                found.is_some_and(|found| std::ptr::eq(found, row)),
                "{}",
                row.name
            );
            let args = vec![b"0"; row.arity.unsigned_abs() - 1];
            let has_none = matches!(row.keys, KeySpec::None | KeySpec::Counted);
            assert_eq!(row.keys(&args).next().is_none(), has_none, "{}", row.name);
        }
    }
}
