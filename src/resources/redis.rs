//! Redis: scripts that compare and set.
//!
//! A value and its fence are two fields of one hash, `value` and `fence`, so that they share one
//! slot of a cluster, one expiry, one eviction. Where the value has to be a key of its own, keep
//! the fence in a second key with the same hash tag, `{account/7}` and `{account/7}:fence`, pass
//! both as `KEYS`, and use `GET` and `SET` instead of `HGET` and `HSET`; never let one of the two
//! expire without the other.
//!
//! These fields are format 1, which all later versions use.
//!
//! # Why it is safe
//!
//! Redis runs a script as one step. The scripts compare tokens as *texts*, by length and then digit
//! by digit: numbers in Lua are floating point, and from 2<sup>53</sup> on two different tokens
//! could be equal there.
//!
//! # Turn its log on
//!
//! **Redis stores nothing by default.** With `appendonly no` a restart forgets values and tokens,
//! and then a stale token is accepted. Set `appendonly yes` in its configuration, and call
//! `require_durable` once for each server when the program starts: it refuses a server that
//! forgets. `read` and `write` don't ask, so that programs may also keep values in Redis that need
//! not survive a restart.
//!
//! # Limits of Redis
//!
//! - *Expiry forgets the fence.* A holder that was paused for longer than the key's TTL is accepted
//!   again. Set no TTL on these keys, or one that is longer than any pause: days.
//! - *Eviction* does the same: `maxmemory-policy noeviction`, or one of the `volatile-` policies
//!   and no TTL.
//! - *Failover forgets writes.* Replication is asynchronous; a replica that takes over may have
//!   seen neither the last writes nor the last tokens. `WAIT` makes that rarer, not impossible. So
//!   does `appendfsync always` for a crash of the machine; with `everysec` it may forget a second
//!   of both.

#[cfg(feature = "redis")]
use std::collections::HashMap;
use std::fmt;
#[cfg(feature = "redis")]
use std::sync::LazyLock;

#[cfg(feature = "redis")]
use super::ResourceError;
#[cfg(feature = "redis")]
use crate::{FencingToken, StaleToken};
#[cfg(feature = "redis")]
use redis::{
    ConnectionLike, ErrorKind, FromRedisValue, InfoDict, RedisError, Script, ScriptInvocation,
    ToSingleRedisArg,
};

/// Reads a value and raises its fence, in one step: `KEYS[1]` the key, `ARGV[1]` the token in
/// decimal.
///
/// Answers with the fence and the value, nil if there is none. The fence is your own token; if it
/// is another, yours is stale, and there is no value.
pub const READ: &str = "\
local token = ARGV[1]
if not string.match(token, '^[1-9]%d*$') then
    return redis.error_reply('ERR a fencing token is a decimal number above 0')
end
local fence = redis.call('HGET', KEYS[1], 'fence')
if fence and (#fence > #token or (#fence == #token and fence > token)) then
    return {fence}
end
redis.call('HSET', KEYS[1], 'fence', token)
return {token, redis.call('HGET', KEYS[1], 'value')}
";

/// Writes a value: `KEYS[1]` the key, `ARGV[1]` the token in decimal, `ARGV[2]` the value.
///
/// Answers with the fence. It is your own token; if it is another, yours is stale, and nothing was
/// written.
pub const WRITE: &str = "\
local token = ARGV[1]
if not string.match(token, '^[1-9]%d*$') then
    return redis.error_reply('ERR a fencing token is a decimal number above 0')
end
local fence = redis.call('HGET', KEYS[1], 'fence')
if fence and (#fence > #token or (#fence == #token and fence > token)) then
    return {fence}
end
redis.call('HSET', KEYS[1], 'fence', token, 'value', ARGV[2])
return {token}
";

/// Why a Redis server may forget tokens, and accept a stale one afterwards.
///
/// Its text names the setting to change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NotDurable {
    /// `appendonly no`, which is the default: a restart forgets every write since the last
    /// snapshot, or all.
    AppendOnlyOff,
    /// `maxmemory` is set, and `maxmemory-policy` lets Redis evict keys that have no expiry.
    EvictsKeys,
}

impl fmt::Display for NotDurable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AppendOnlyOff => {
                "this Redis server does not log its writes, so a restart forgets fencing tokens and stale writers \
                 are let in; set `appendonly yes` (`CONFIG SET appendonly yes`, then `CONFIG REWRITE`)"
            }
            Self::EvictsKeys => {
                "this Redis server evicts any key when its memory is full, so it forgets fencing tokens and stale \
                 writers are let in; set `maxmemory-policy noeviction`, or one of the `volatile-` policies"
            }
        })
    }
}

/// Makes sure that a server does not forget tokens when it restarts or when its memory is full.
///
/// Call it once for each server, before the first [`read`] or [`write()`]; of a cluster, for each
/// node. Costs one round trip. It asks `INFO`, and `CONFIG GET` for settings that `INFO` does not
/// show to this user.
///
/// A program that can live with forgotten tokens does not call it, or continues after
/// [`NotDurable`](ResourceError::NotDurable). So may a program with a server that is durable in a
/// way of its own, as some hosted ones are.
///
/// # Errors
///
/// [`NotDurable`](ResourceError::NotDurable) names the setting to change;
/// [`Failed`](ResourceError::Failed) if the server can't be asked.
///
/// ```no_run
/// use tenure::resources::{self, ResourceError};
///
/// let mut connection = redis::Client::open("redis://127.0.0.1/")?.get_connection()?;
/// match resources::redis::require_durable(&mut connection) {
///     Err(ResourceError::NotDurable(why)) => eprintln!("only good for a cache: {why}"),
///     other => other?,
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[cfg(feature = "redis")]
pub fn require_durable(
    connection: &mut impl ConnectionLike,
) -> Result<(), ResourceError<RedisError>> {
    let info: Option<InfoDict> = redis::cmd("INFO").query(connection).ok();
    let mut setting = |in_info: &str, name: &str| {
        if let Some(value) = info.as_ref().and_then(|info| info.get::<String>(in_info)) {
            return Ok(value);
        }
        let mut command = redis::cmd("CONFIG");
        command.arg("GET").arg(name);
        let answer: Result<HashMap<String, String>, RedisError> = command.query(connection);
        answer
            .and_then(|mut answer| {
                let unknown = "neither INFO nor CONFIG GET reports the settings";
                let error = || (ErrorKind::UnexpectedReturnType, unknown, name.to_owned()).into();
                answer.remove(name).ok_or_else(error)
            })
            .map_err(ResourceError::Failed)
    };
    if !matches!(setting("aof_enabled", "appendonly")?.as_str(), "1" | "yes") {
        return Err(ResourceError::NotDurable(NotDurable::AppendOnlyOff));
    }
    let is_limited = setting("maxmemory", "maxmemory")? != "0";
    if is_limited && setting("maxmemory_policy", "maxmemory-policy")?.starts_with("allkeys") {
        return Err(ResourceError::NotDurable(NotDurable::EvictsKeys));
    }
    Ok(())
}

/// Reads a value under a token, with [`READ`]: `None` if it was never written.
///
/// From then on lower tokens are refused. Costs one round trip; three the first time that a server
/// sees the script.
///
/// # Errors
///
/// [`Stale`](ResourceError::Stale) if a higher token was seen;
/// [`Failed`](ResourceError::Failed) for every other error of Redis.
///
/// ```no_run
/// # fn transfer(lease: &tenure::Lease<'_>) -> Result<(), Box<dyn std::error::Error>> {
/// use tenure::resources;
///
/// let mut connection = redis::Client::open("redis://127.0.0.1/")?.get_connection()?;
/// resources::redis::require_durable(&mut connection)?; // once, when the program starts
/// let balance: Option<u64> = resources::redis::read(&mut connection, "account/7", lease.token())?;
/// let more = balance.unwrap_or(0) + 25;
/// resources::redis::write(&mut connection, "account/7", lease.token(), more)?;
/// # Ok(())
/// # }
/// ```
#[cfg(feature = "redis")]
pub fn read<V: FromRedisValue>(
    connection: &mut impl ConnectionLike,
    key: &str,
    token: FencingToken,
) -> Result<Option<V>, ResourceError<RedisError>> {
    static SCRIPT: LazyLock<Script> = LazyLock::new(|| Script::new(READ));
    invoke(connection, SCRIPT.key(key).arg(token.get()), token)
}

/// Writes a value under a token, with [`WRITE`].
///
/// Costs one round trip; three the first time that a server sees the script.
///
/// # Errors
///
/// [`Stale`](ResourceError::Stale) if a higher token was seen: nothing was written;
/// [`Failed`](ResourceError::Failed) for every other error of Redis.
///
/// See [`read`] for an example.
#[cfg(feature = "redis")]
pub fn write<V: ToSingleRedisArg>(
    connection: &mut impl ConnectionLike,
    key: &str,
    token: FencingToken,
    value: V,
) -> Result<(), ResourceError<RedisError>> {
    static SCRIPT: LazyLock<Script> = LazyLock::new(|| Script::new(WRITE));
    let mut invocation = SCRIPT.key(key);
    invocation.arg(token.get()).arg(value);
    invoke(connection, &invocation, token).map(|_: Option<()>| ())
}

#[cfg(feature = "redis")]
fn invoke<V: FromRedisValue>(
    connection: &mut impl ConnectionLike,
    invocation: &ScriptInvocation<'_>,
    token: FencingToken,
) -> Result<Option<V>, ResourceError<RedisError>> {
    let answer: Vec<redis::Value> = invocation
        .invoke(connection)
        .map_err(ResourceError::Failed)?;
    let mut answer = answer.into_iter();
    let fence = answer.next().unwrap_or(redis::Value::Nil);
    let fence: u64 = redis::from_redis_value(fence).map_err(failed)?;
    match FencingToken::new(fence) {
        Ok(highest) if highest > token => Err(ResourceError::Stale(StaleToken {
            presented: token,
            highest,
        })),
        _ => answer.next().map_or(Ok(None), |value| {
            redis::from_redis_value(value).map_err(failed)
        }),
    }
}

#[cfg(feature = "redis")]
fn failed(error: redis::ParsingError) -> ResourceError<RedisError> {
    ResourceError::Failed(error.into())
}
