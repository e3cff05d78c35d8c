//! The command table. A command is checked against its row, and is then routed, queued or run by
//! it.

use super::arguments::key_of;
use super::call::{
    BLOCKING, CHANNELS, Command, Flags, Handler, Keys, NO_AUTH, NO_QUEUE, NO_SCRIPT, SUBSCRIBER,
    USES_LOCKS, WRITE,
};
use super::{
    clients, cluster, collections, connection, expiry, group, hashes, info, introspection, keys,
    lists, lock, pubsub, scan, script, sentinel, set, sorted_sets, strings, transaction,
};

/// The flags of a command that runs at once in every state of a connection.
const ALWAYS: Flags = NO_AUTH | NO_QUEUE | SUBSCRIBER | NO_SCRIPT;

/// Name, arity, keys, flags and handler. The search is linear, so the frequent commands come first.
/// The arity of a subcommand counts the name of its command, too.
#[rustfmt::skip]
pub(super) static COMMANDS: &[Command] = &[
    row("SET",                      -3, Keys::First,           WRITE,                   set::set),
    row("EVALSHA",                  -3, Keys::Counted,         NO_SCRIPT,               script::evalsha),
    row("GET",                       2, Keys::First,           0,                       strings::get),
    row("DEL",                      -2, Keys::All,             WRITE,                   keys::del),
    row("PEXPIRE",                  -3, Keys::First,           WRITE,                   expiry::expire),
    row("EXISTS",                   -2, Keys::All,             0,                       keys::exists),
    row("EVAL",                     -3, Keys::Counted,         NO_SCRIPT,               script::eval),
    row("TENURE.LOCK",              -5, Keys::First,           WRITE,                   lock::lock),
    row("TENURE.UNLOCK",             3, Keys::First,           WRITE,                   lock::unlock),
    row("TENURE.RENEW",             -5, Keys::First,           WRITE,                   lock::renew),
    row("HEXISTS",                   3, Keys::First,           0,                       collections::contains),
    row("HINCRBY",                   4, Keys::First,           WRITE,                   hashes::incrby),
    row("PUBLISH",                   3, Keys::None,            USES_LOCKS,              pubsub::publish),
    row("PTTL",                      2, Keys::First,           0,                       expiry::ttl),
    row("MGET",                     -2, Keys::All,             0,                       strings::mget),
    row("TENURE.TOKEN",              3, Keys::First,           0,                       lock::token),
    row("TENURE.LOCKS",             -2, Keys::None,            USES_LOCKS | NO_SCRIPT,  scan::locks),

    row("UNLINK",                   -2, Keys::All,             WRITE,                   keys::del),
    row("DELEX",                    -2, Keys::First,           WRITE,                   keys::delex),
    row("DELIFEQ",                   3, Keys::First,           WRITE,                   lock::unlock),
    row("TYPE",                      2, Keys::First,           0,                       keys::key_type),
    row("EXPIRE",                   -3, Keys::First,           WRITE,                   expiry::expire),
    row("EXPIREAT",                 -3, Keys::First,           WRITE,                   expiry::expire),
    row("PEXPIREAT",                -3, Keys::First,           WRITE,                   expiry::expire),
    row("TTL",                       2, Keys::First,           0,                       expiry::ttl),
    row("PERSIST",                   2, Keys::First,           WRITE,                   expiry::persist),

    row("SETNX",                     3, Keys::First,           WRITE,                   strings::setnx),
    row("SETEX",                     4, Keys::First,           WRITE,                   strings::setex),
    row("PSETEX",                    4, Keys::First,           WRITE,                   strings::setex),
    row("GETSET",                    3, Keys::First,           WRITE,                   strings::getset),
    row("GETDEL",                    2, Keys::First,           WRITE,                   strings::getdel),
    row("GETEX",                    -2, Keys::First,           WRITE,                   expiry::getex),
    row("MSET",                     -3, Keys::Pairs,           WRITE,                   strings::mset),
    row("MSETNX",                   -3, Keys::Pairs,           WRITE,                   strings::mset),
    row("GETRANGE",                  4, Keys::First,           0,                       strings::getrange),
    row("STRLEN",                    2, Keys::First,           0,                       strings::strlen),
    row("INCR",                      2, Keys::First,           WRITE,                   strings::incr),
    row("INCRBY",                    3, Keys::First,           WRITE,                   strings::incr),
    row("DECR",                      2, Keys::First,           WRITE,                   strings::incr),
    row("DECRBY",                    3, Keys::First,           WRITE,                   strings::incr),

    row("HGET",                      3, Keys::First,           0,                       hashes::get),
    row("HMGET",                    -3, Keys::First,           0,                       hashes::get),
    row("HSET",                     -4, Keys::First,           WRITE,                   hashes::set),
    row("HMSET",                    -4, Keys::First,           WRITE,                   hashes::set),
    row("HSETNX",                    4, Keys::First,           WRITE,                   hashes::setnx),
    row("HDEL",                     -3, Keys::First,           WRITE,                   collections::remove),
    row("HLEN",                      2, Keys::First,           0,                       collections::count),
    row("HKEYS",                     2, Keys::First,           0,                       hashes::list),
    row("HVALS",                     2, Keys::First,           0,                       hashes::list),
    row("HGETALL",                   2, Keys::First,           0,                       hashes::list),
    row("HSCAN",                    -3, Keys::First,           0,                       scan::scan_elements),

    row("SADD",                     -3, Keys::First,           WRITE,                   collections::sadd),
    row("SREM",                     -3, Keys::First,           WRITE,                   collections::remove),
    row("SCARD",                     2, Keys::First,           0,                       collections::count),
    row("SISMEMBER",                 3, Keys::First,           0,                       collections::contains),
    row("SMISMEMBER",               -3, Keys::First,           0,                       collections::contains),
    row("SMEMBERS",                  2, Keys::First,           0,                       collections::smembers),
    row("SSCAN",                    -3, Keys::First,           0,                       scan::scan_elements),

    row("ZADD",                     -4, Keys::First,           WRITE,                   sorted_sets::add),
    row("ZINCRBY",                   4, Keys::First,           WRITE,                   sorted_sets::add),
    row("ZREM",                     -3, Keys::First,           WRITE,                   collections::remove),
    row("ZCARD",                     2, Keys::First,           0,                       collections::count),
    row("ZCOUNT",                    4, Keys::First,           0,                       sorted_sets::count_scores),
    row("ZSCORE",                    3, Keys::First,           0,                       sorted_sets::score),
    row("ZMSCORE",                  -3, Keys::First,           0,                       sorted_sets::score),
    row("ZRANK",                     3, Keys::First,           0,                       sorted_sets::rank),
    row("ZREVRANK",                  3, Keys::First,           0,                       sorted_sets::rank),
    row("ZRANGE",                   -4, Keys::First,           0,                       sorted_sets::range),
    row("ZREVRANGE",                -4, Keys::First,           0,                       sorted_sets::range),
    row("ZRANGEBYSCORE",            -4, Keys::First,           0,                       sorted_sets::range),
    row("ZREVRANGEBYSCORE",         -4, Keys::First,           0,                       sorted_sets::range),
    row("ZREMRANGEBYSCORE",          4, Keys::First,           WRITE,                   sorted_sets::remove_range),
    row("ZREMRANGEBYRANK",           4, Keys::First,           WRITE,                   sorted_sets::remove_range),
    row("ZPOPMIN",                  -2, Keys::First,           WRITE,                   sorted_sets::pop),
    row("ZPOPMAX",                  -2, Keys::First,           WRITE,                   sorted_sets::pop),
    row("ZINTERSTORE",              -4, Keys::FirstAndCounted, WRITE,                   sorted_sets::intersect),
    row("ZSCAN",                    -3, Keys::First,           0,                       scan::scan_elements),

    row("LPUSH",                    -3, Keys::First,           WRITE,                   lists::push),
    row("RPUSH",                    -3, Keys::First,           WRITE,                   lists::push),
    row("LPUSHX",                   -3, Keys::First,           WRITE,                   lists::push),
    row("RPUSHX",                   -3, Keys::First,           WRITE,                   lists::push),
    row("LPOP",                     -2, Keys::First,           WRITE,                   lists::pop),
    row("RPOP",                     -2, Keys::First,           WRITE,                   lists::pop),
    row("BLPOP",                    -3, Keys::AllButLast,      WRITE | NO_SCRIPT | BLOCKING, lists::pop_blocking),
    row("BRPOP",                    -3, Keys::AllButLast,      WRITE | NO_SCRIPT | BLOCKING, lists::pop_blocking),
    row("BLMOVE",                    6, Keys::FirstTwo,        WRITE | NO_SCRIPT | BLOCKING, lists::shift),
    row("BRPOPLPUSH",                4, Keys::FirstTwo,        WRITE | NO_SCRIPT | BLOCKING, lists::shift),
    row("LMOVE",                     5, Keys::FirstTwo,        WRITE,                   lists::shift),
    row("RPOPLPUSH",                 3, Keys::FirstTwo,        WRITE,                   lists::shift),
    row("LLEN",                      2, Keys::First,           0,                       collections::count),
    row("LINDEX",                    3, Keys::First,           0,                       lists::index),
    row("LRANGE",                    4, Keys::First,           0,                       lists::range),
    row("LTRIM",                     4, Keys::First,           WRITE,                   lists::trim),
    row("LREM",                      4, Keys::First,           WRITE,                   lists::remove),

    row("SPUBLISH",                  3, Keys::First,           0,                       pubsub::publish),
    row("SUBSCRIBE",                -2, Keys::None,            NO_SCRIPT | SUBSCRIBER,  pubsub::subscribe),
    row("PSUBSCRIBE",               -2, Keys::None,            NO_SCRIPT | SUBSCRIBER,  pubsub::subscribe),
    row("SSUBSCRIBE",               -2, Keys::All,             NO_SCRIPT | SUBSCRIBER | CHANNELS, pubsub::subscribe),
    row("UNSUBSCRIBE",              -1, Keys::None,            NO_SCRIPT | SUBSCRIBER,  pubsub::unsubscribe),
    row("PUNSUBSCRIBE",             -1, Keys::None,            NO_SCRIPT | SUBSCRIBER,  pubsub::unsubscribe),
    row("SUNSUBSCRIBE",             -1, Keys::None,            NO_SCRIPT | SUBSCRIBER,  pubsub::unsubscribe),
    row("PUBSUB",                   -2, Keys::None,            0,                       introspection::help).with(&[
        row("PUBSUB|CHANNELS",      -2, Keys::None,            0,                       pubsub::channels),
        row("PUBSUB|SHARDCHANNELS", -2, Keys::None,            0,                       pubsub::channels),
        row("PUBSUB|NUMSUB",        -2, Keys::None,            0,                       pubsub::numsub),
        row("PUBSUB|SHARDNUMSUB",   -2, Keys::None,            0,                       pubsub::numsub),
        row("PUBSUB|NUMPAT",         2, Keys::None,            0,                       pubsub::numpat),
    ]),

    row("WATCH",                    -2, Keys::All,             NO_SCRIPT | NO_QUEUE,    transaction::watch),
    row("UNWATCH",                   1, Keys::None,            NO_SCRIPT,               transaction::unwatch),
    row("MULTI",                     1, Keys::None,            NO_SCRIPT | NO_QUEUE,    transaction::multi),
    row("EXEC",                      1, Keys::None,            NO_SCRIPT | NO_QUEUE,    transaction::exec),
    row("DISCARD",                   1, Keys::None,            NO_SCRIPT | NO_QUEUE,    transaction::discard),
    row("EVAL_RO",                  -3, Keys::Counted,         NO_SCRIPT,               script::eval),
    row("EVALSHA_RO",               -3, Keys::Counted,         NO_SCRIPT,               script::evalsha),
    row("SCRIPT",                   -2, Keys::None,            NO_SCRIPT,               introspection::help).with(&[
        row("SCRIPT|LOAD",           3, Keys::None,            USES_LOCKS | NO_SCRIPT,  script::load),
        row("SCRIPT|EXISTS",        -3, Keys::None,            USES_LOCKS | NO_SCRIPT,  script::exists),
        row("SCRIPT|FLUSH",         -2, Keys::None,            USES_LOCKS | NO_SCRIPT,  script::flush),
        row("SCRIPT|KILL",           2, Keys::None,            NO_SCRIPT,               script::kill),
    ]),
    row("FUNCTION",                 -2, Keys::None,            NO_SCRIPT,               introspection::help).with(&[
        row("FUNCTION|FLUSH",       -2, Keys::None,            NO_SCRIPT,               script::flush_functions),
    ]),

    row("KEYS",                      2, Keys::None,            USES_LOCKS,              scan::keys),
    row("SCAN",                     -2, Keys::None,            USES_LOCKS,              scan::scan),
    row("DBSIZE",                    1, Keys::None,            USES_LOCKS,              keys::dbsize),
    row("FLUSHDB",                  -1, Keys::None,            WRITE | USES_LOCKS,      keys::flushdb),
    row("FLUSHALL",                 -1, Keys::None,            WRITE | USES_LOCKS,      keys::flushall),
    row("PING",                     -1, Keys::None,            SUBSCRIBER,              connection::ping),
    row("ECHO",                      2, Keys::None,            0,                       connection::ping),
    row("SELECT",                    2, Keys::None,            0,                       connection::select),
    row("AUTH",                     -2, Keys::None,            NO_AUTH | NO_SCRIPT,     connection::auth),
    row("HELLO",                    -1, Keys::None,            NO_AUTH | NO_SCRIPT,     connection::hello),
    row("QUIT",                     -1, Keys::None,            ALWAYS,                  connection::quit),
    row("RESET",                     1, Keys::None,            ALWAYS,                  connection::reset),
    row("INFO",                     -1, Keys::None,            0,                       info::info),
    row("TIME",                      1, Keys::None,            0,                       info::time),
    row("ROLE",                      1, Keys::None,            NO_SCRIPT,               info::role),
    row("WAIT",                      3, Keys::None,            NO_SCRIPT,               info::wait),
    row("CLIENT",                   -2, Keys::None,            NO_SCRIPT,               introspection::help).with(&[
        row("CLIENT|SETNAME",        3, Keys::None,            NO_SCRIPT,               clients::setname),
        row("CLIENT|GETNAME",        2, Keys::None,            NO_SCRIPT,               clients::getname),
        row("CLIENT|ID",             2, Keys::None,            NO_SCRIPT,               clients::id),
        row("CLIENT|SETINFO",        4, Keys::None,            NO_SCRIPT,               clients::setinfo),
        row("CLIENT|INFO",           2, Keys::None,            NO_SCRIPT,               clients::info),
        row("CLIENT|LIST",          -2, Keys::None,            NO_SCRIPT,               clients::list),
        row("CLIENT|KILL",          -3, Keys::None,            NO_SCRIPT,               clients::kill),
    ]),
    row("CONFIG",                   -2, Keys::None,            NO_SCRIPT,               introspection::help).with(&[
        row("CONFIG|GET",           -3, Keys::None,            NO_SCRIPT,               info::config_get),
    ]),
    row("COMMAND",                  -1, Keys::None,            0,                       introspection::command).with(&[
        row("COMMAND|COUNT",         2, Keys::None,            0,                       introspection::command_count),
        row("COMMAND|INFO",         -2, Keys::None,            0,                       introspection::command_info),
        row("COMMAND|LIST",         -2, Keys::None,            0,                       introspection::command_list),
        row("COMMAND|DOCS",         -2, Keys::None,            0,                       introspection::command_docs),
        row("COMMAND|GETKEYS",      -4, Keys::None,            0,                       introspection::command_getkeys),
    ]),
    row("CLUSTER",                  -2, Keys::None,            0,                       introspection::help).with(&[
        row("CLUSTER|SLOTS",         2, Keys::None,            0,                       cluster::slots),
        row("CLUSTER|SHARDS",        2, Keys::None,            0,                       cluster::shards),
        row("CLUSTER|NODES",         2, Keys::None,            0,                       cluster::nodes),
        row("CLUSTER|INFO",          2, Keys::None,            0,                       cluster::info),
        row("CLUSTER|MYID",          2, Keys::None,            0,                       cluster::myid),
        row("CLUSTER|KEYSLOT",       3, Keys::None,            0,                       cluster::keyslot),
    ]),
    row("TENURE.GROUP",             -2, Keys::None,            NO_SCRIPT,               introspection::help).with(&[
        row("TENURE.GROUP|STATUS",   2, Keys::None,            NO_SCRIPT,               group::status),
        row("TENURE.GROUP|FOUND",    2, Keys::None,            NO_SCRIPT,               group::found),
        row("TENURE.GROUP|TRANSFER", -2, Keys::None,           USES_LOCKS | NO_SCRIPT,  group::transfer),
        row("TENURE.GROUP|ADD",      3, Keys::None,            USES_LOCKS | NO_SCRIPT,  group::add),
        row("TENURE.GROUP|REMOVE",   3, Keys::None,            USES_LOCKS | NO_SCRIPT,  group::remove),
        row("TENURE.GROUP|REPLACE", -3, Keys::None,            USES_LOCKS | NO_SCRIPT,  group::replace),
    ]),
    row("SENTINEL",                 -2, Keys::None,            NO_SCRIPT,               introspection::help).with(&[
        row("SENTINEL|GET-MASTER-ADDR-BY-NAME", 3, Keys::None,            NO_SCRIPT,               sentinel::master_address),
        row("SENTINEL|MASTER",       3, Keys::None,            NO_SCRIPT,               sentinel::master),
        row("SENTINEL|MASTERS",      2, Keys::None,            NO_SCRIPT,               sentinel::masters),
        row("SENTINEL|REPLICAS",     3, Keys::None,            NO_SCRIPT,               sentinel::replicas),
        row("SENTINEL|SLAVES",       3, Keys::None,            NO_SCRIPT,               sentinel::replicas),
        row("SENTINEL|SENTINELS",    3, Keys::None,            NO_SCRIPT,               sentinel::sentinels),
        row("SENTINEL|MYID",         2, Keys::None,            NO_SCRIPT,               sentinel::myid),
        row("SENTINEL|CKQUORUM",     3, Keys::None,            NO_SCRIPT,               sentinel::check_quorum),
        row("SENTINEL|FAILOVER",     3, Keys::None,            USES_LOCKS | NO_SCRIPT,  sentinel::failover),
    ]),
    row("ASKING",                    1, Keys::None,            0,                       cluster::acknowledge),
    row("READONLY",                  1, Keys::None,            0,                       cluster::acknowledge),
    row("READWRITE",                 1, Keys::None,            0,                       cluster::acknowledge),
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
            let keys: Vec<_> = Command::find(COMMANDS, &words)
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
            let found = Command::named(COMMANDS, row.name.to_lowercase().as_bytes());
            assert!(
                found.is_some_and(|found| std::ptr::eq(found, row)),
                "{}",
                row.name
            );
            let args = vec![b"0"; row.arity.unsigned_abs() - 1];
            let has_none = matches!(row.keys, Keys::None | Keys::Counted);
            assert_eq!(row.keys(&args).next().is_none(), has_none, "{}", row.name);
        }
    }
}
