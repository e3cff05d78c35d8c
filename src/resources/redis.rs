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
//! # Servers that forget
//!
//! With `appendonly no`, which is Redis's default, a restart forgets values and tokens. Eviction by
//! an `allkeys-` policy does the same. So each script asks `INFO`, and refuses such a server with
//! the error `APPENDONLYOFF` or `EVICTSKEYS`. If the user may not ask, the error is `NOINFO`;
//! `read` and `write` then ask `CONFIG GET` instead, which costs up to five more round trips.
//!
//! A hosted server may be durable in a way of its own. For that one, call `read_assuming_durable`
//! and `write_assuming_durable`, or give a script the last argument `assume-durable`.
//!
//! # Limits of Redis
//!
//! - *Expiry forgets the fence.* A holder that was paused for longer than the key's TTL is accepted
//!   again. Set no TTL on these keys, or one that is longer than any pause: days.
//! - *Failover forgets writes.* Replication is asynchronous; a replica that takes over may have
//!   seen neither the last writes nor the last tokens. `WAIT` makes that rarer, not impossible. So
//!   does `appendfsync always` for a crash of the machine; with `everysec` it may forget a second
//!   of both.

#[cfg(feature = "redis")]
use std::collections::HashMap;
#[cfg(feature = "redis")]
use std::sync::LazyLock;

pub use super::NotDurable;
#[cfg(feature = "redis")]
use super::ResourceError;
#[cfg(feature = "redis")]
use crate::{FencingToken, StaleToken};
#[cfg(feature = "redis")]
use redis::{
    ConnectionLike, ErrorKind, FromRedisValue, InfoDict, RedisError, Script, ScriptInvocation,
    ToSingleRedisArg,
};

/// The beginning of both scripts. The argument at that position turns the check of the server off.
macro_rules! checks {
    ($position:literal) => {
        concat!(
            "\
local token = ARGV[1]
if not string.match(token, '^[1-9]%d*$') then
    return redis.error_reply('ERR a fencing token is a decimal number above 0')
end
if ARGV[",
            $position,
            "] ~= 'assume-durable' then
    local log, memory = redis.pcall('INFO', 'persistence'), redis.pcall('INFO', 'memory')
    if type(log) ~= 'string' or type(memory) ~= 'string' or not log:find('aof_enabled:', 1, true) then
        return redis.error_reply('NOINFO this server may forget tokens: allow INFO to this user')
    elseif not log:find('aof_enabled:1', 1, true) then
        return redis.error_reply('APPENDONLYOFF a restart forgets tokens: set appendonly yes')
    elseif memory:find('maxmemory_policy:allkeys', 1, true) and not memory:find('maxmemory:0', 1, true) then
        return redis.error_reply('EVICTSKEYS eviction forgets tokens: set maxmemory-policy noeviction')
    end
end
local fence = redis.call('HGET', KEYS[1], 'fence')
if fence and (#fence > #token or (#fence == #token and fence > token)) then
    return {fence}
end
"
        )
    };
}

#[cfg(feature = "redis")]
const ASSUME_DURABLE: &str = "assume-durable";
#[cfg(feature = "redis")]
static READ_SCRIPT: LazyLock<Script> = LazyLock::new(|| Script::new(READ));
#[cfg(feature = "redis")]
static WRITE_SCRIPT: LazyLock<Script> = LazyLock::new(|| Script::new(WRITE));

/// Reads a value and raises its fence, in one step: `KEYS[1]` the key, `ARGV[1]` the token in
/// decimal.
///
/// Answers with the fence and the value, nil if there is none. The fence is your own token; if it
/// is another, yours is stale, and there is no value.
pub const READ: &str = concat!(
    checks!(2),
    "\
redis.call('HSET', KEYS[1], 'fence', token)
return {token, redis.call('HGET', KEYS[1], 'value')}
"
);

/// Writes a value: `KEYS[1]` the key, `ARGV[1]` the token in decimal, `ARGV[2]` the value.
///
/// Answers with the fence. It is your own token; if it is another, yours is stale, and nothing was
/// written.
pub const WRITE: &str = concat!(
    checks!(3),
    "\
redis.call('HSET', KEYS[1], 'fence', token, 'value', ARGV[2])
return {token}
"
);

/// Makes sure that a server does not forget tokens when it restarts or when its memory is full.
///
/// [`read`] and [`write()`] check that too. This call finds the fault when the program starts. It
/// asks `INFO`, and `CONFIG GET` for settings that `INFO` does not show to this user.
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
/// [`NotDurable`](ResourceError::NotDurable) if the server may forget tokens;
/// [`Stale`](ResourceError::Stale) if a higher token was seen;
/// [`Failed`](ResourceError::Failed) for every other error of Redis.
///
/// ```no_run
/// # fn transfer(lease: &tenure::Lease<'_>) -> Result<(), Box<dyn std::error::Error>> {
/// use tenure::resources;
///
/// let mut connection = redis::Client::open("redis://127.0.0.1/")?.get_connection()?;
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
    invoke_checked(connection, READ_SCRIPT.key(key).arg(token.get()), token)
}

/// Like [`read`], on a server that is [durable in a way of its own](self#servers-that-forget).
///
/// # Errors
///
/// Those of [`read`], but for `NotDurable`.
#[cfg(feature = "redis")]
pub fn read_assuming_durable<V: FromRedisValue>(
    connection: &mut impl ConnectionLike,
    key: &str,
    token: FencingToken,
) -> Result<Option<V>, ResourceError<RedisError>> {
    let mut invocation = READ_SCRIPT.key(key);
    invocation.arg(token.get()).arg(ASSUME_DURABLE);
    invoke(connection, &invocation, token)
}

/// Writes a value under a token, with [`WRITE`].
///
/// Costs one round trip; three the first time that a server sees the script.
///
/// # Errors
///
/// [`NotDurable`](ResourceError::NotDurable) if the server may forget tokens;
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
    let mut invocation = WRITE_SCRIPT.key(key);
    invocation.arg(token.get()).arg(value);
    invoke_checked(connection, &mut invocation, token).map(|_: Option<()>| ())
}

/// Like [`write()`], on a server that is [durable in a way of its own](self#servers-that-forget).
///
/// # Errors
///
/// Those of [`write()`], but for `NotDurable`.
#[cfg(feature = "redis")]
pub fn write_assuming_durable<V: ToSingleRedisArg>(
    connection: &mut impl ConnectionLike,
    key: &str,
    token: FencingToken,
    value: V,
) -> Result<(), ResourceError<RedisError>> {
    let mut invocation = WRITE_SCRIPT.key(key);
    invocation.arg(token.get()).arg(value).arg(ASSUME_DURABLE);
    invoke(connection, &invocation, token).map(|_: Option<()>| ())
}

#[cfg(feature = "redis")]
fn invoke_checked<V: FromRedisValue>(
    connection: &mut impl ConnectionLike,
    invocation: &mut ScriptInvocation<'_>,
    token: FencingToken,
) -> Result<Option<V>, ResourceError<RedisError>> {
    let error = match invoke(connection, invocation, token) {
        Err(ResourceError::Failed(error)) => error,
        answer => return answer,
    };
    match error.code() {
        Some("APPENDONLYOFF") => Err(ResourceError::NotDurable(NotDurable::AppendOnlyOff)),
        Some("EVICTSKEYS") => Err(ResourceError::NotDurable(NotDurable::EvictsKeys)),
        // A script may not run `CONFIG`.
        Some("NOINFO") => {
            require_durable(connection)?;
            invoke(connection, invocation.arg(ASSUME_DURABLE), token)
        }
        _ => Err(ResourceError::Failed(error)),
    }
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
