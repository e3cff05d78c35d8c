//! The table `redis`, and the functions of `math` that Redis replaces.

use std::panic::{AssertUnwindSafe, catch_unwind};

use mlua::{BorrowedBytes, Error, Lua, Result, Table, Value};
use scoped_tls_hkt::scoped_thread_local;
use smallvec::SmallVec;

use super::budget::Stop;
use super::convert::{error_to_lua, reply_to_lua, tagged, until_zero};
use super::interface::{LuaHost, sha};
use super::native::{LuaCall, as_number, define};
use crate::server::resp::{REDIS_VERSION, format_number};

scoped_thread_local!(pub(super) static mut HOST: for<'a> &'a mut dyn LuaHost);

/// The most bytes of one message in the log.
const MAX_LOG: usize = 1024;
const WRONG_ARGUMENTS: &[u8] = b"ERR wrong number or type of arguments";

pub(super) fn install(lua: &Lua) -> Result<()> {
    let redis = lua.create_table_from([
        ("LOG_DEBUG", 0),
        ("LOG_VERBOSE", 1),
        ("LOG_NOTICE", 2),
        ("LOG_WARNING", 3),
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", 3),
        ("REDIS_VERSION_NUM", 0x07_00_00),
    ])?;
    redis.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    define(lua, &redis, "call", |call| match command(call)? {
        Ok(reply) => Ok(reply),
        Err(error) => Err(call.raise(error)),
    })?;
    define(lua, &redis, "pcall", |call| {
        Ok(command(call)?.unwrap_or_else(|error| error))
    })?;
    define(lua, &redis, "error_reply", |call| match only_string(call) {
        Some(text) => error_to_lua(call, until_zero(text.strip_prefix(b"-").unwrap_or(&text))),
        None => error_to_lua(call, WRONG_ARGUMENTS),
    })?;
    define(lua, &redis, "status_reply", |call| {
        match only_string(call) {
            Some(_) => tagged(call.lua, &call.run.fields.ok, call.value(0)),
            None => error_to_lua(call, WRONG_ARGUMENTS),
        }
    })?;
    define(lua, &redis, "sha1hex", sha1hex)?;
    define(lua, &redis, "log", log)?;
    define(lua, &redis, "setresp", set_protocol)?;
    define(lua, &redis, "set_repl", set_replication)?;
    define(lua, &redis, "replicate_commands", |_| Ok(true))?;
    // There is no debugger.
    define(lua, &redis, "breakpoint", |_| Ok(false))?;
    define(lua, &redis, "debug", |_| Ok(()))?;
    lua.globals().raw_set("redis", redis)?;

    let math: Table = lua.globals().get("math")?;
    define(lua, &math, "random", random)?;
    define(lua, &math, "randomseed", |call| {
        call.run.random.seed(call.integer(0)? as i32);
        Ok(())
    })
}

/// An argument of a command.
enum RedisArgument {
    String(BorrowedBytes),
    Number(String),
}

/// Runs a command. The inner error is its error reply.
fn command(call: &LuaCall<'_>) -> Result<std::result::Result<Value, Value>> {
    if call.args.is_empty() {
        let text = b"ERR Please specify at least one argument for this redis lib call";
        return error_to_lua(call, text).map(Err);
    }
    let mut owners = SmallVec::<RedisArgument, 8>::new();
    for value in &call.args {
        owners.push(match (value, as_number(value)) {
            (Value::String(text), _) => RedisArgument::String(text.as_bytes()),
            (Value::Integer(integer), _) if integer.unsigned_abs() < 1 << 53 => {
                RedisArgument::Number(integer.to_string())
            }
            (_, Some(number)) => RedisArgument::Number(format_number(number, 17)),
            _ => {
                let text = b"ERR Lua redis lib command arguments must be strings or integers";
                return error_to_lua(call, text).map(Err);
            }
        });
    }
    let words = owners.iter().map(|word| match word {
        RedisArgument::String(bytes) => &**bytes,
        RedisArgument::Number(text) => text.as_bytes(),
    });
    let words: SmallVec<&[u8], 8> = words.collect();
    // One long string can be passed thousands of times, and the host may copy each.
    let size = words
        .iter()
        .fold(0_usize, |sum, word| sum.saturating_add(word.len()));
    if size > 64 << 10 {
        call.reserve(size)?;
    }

    let mut reply = call.run.reply.borrow_mut();
    reply.bytes.clear();
    let run = AssertUnwindSafe(|| HOST.with(|host| host.call(&words, &mut reply)));
    let result = catch_unwind(run).unwrap_or_else(|panic| {
        call.run.panic.set(Some(panic));
        Err("ERR A command has panicked")
    });
    result.map_err(|text| call.run.budget.stop(Stop::Host(text)))?;
    let value = reply_to_lua(call, &mut &reply.bytes[..])?;
    Ok(if reply.bytes.starts_with(b"-") {
        Err(value)
    } else {
        Ok(value)
    })
}

/// Raises `{err = "ERR …"}`.
fn fail(call: &LuaCall<'_>, message: &str) -> Error {
    match error_to_lua(call, format!("ERR {message}").as_bytes()) {
        Ok(table) => call.raise(table),
        Err(error) => error,
    }
}

fn only_string(call: &LuaCall<'_>) -> Option<BorrowedBytes> {
    let text = call.value(0).as_string().filter(|_| call.args.len() == 1);
    text.map(mlua::LuaString::as_bytes)
}

/// The first argument as an integer, if it is a number.
fn first_integer(call: &LuaCall<'_>) -> Result<Option<i64>> {
    let number = call.lua.coerce_number(call.value(0).clone())?;
    Ok(number.map(|number| number as i64))
}

fn sha1hex(call: &LuaCall<'_>) -> Result<Value> {
    if call.args.len() != 1 {
        return Err(fail(call, "wrong number of arguments"));
    }
    let text = call.coerce_string(call.value(0).clone())?;
    let bytes = text.map(|text| text.as_bytes());
    call.new_string(&sha(bytes.as_deref().unwrap_or_default()))
}

fn log(call: &LuaCall<'_>) -> Result<()> {
    if call.args.len() < 2 {
        return Err(fail(call, "redis.log() requires two arguments or more."));
    }
    let level = first_integer(call)?
        .ok_or_else(|| fail(call, "First argument must be a number (log level)."))?;
    let mut message = vec![];
    for value in call.args.iter().skip(1) {
        if let Some(text) = call.coerce_string(value.clone())? {
            let remaining = MAX_LOG.saturating_sub(message.len());
            message.extend(text.as_bytes().iter().chain(b" ").take(remaining));
        }
    }
    let text = message.trim_ascii_end().escape_ascii();
    match level {
        0 | 1 => tracing::debug!(%text, "a script has logged"),
        2 => tracing::info!(%text, "a script has logged"),
        3 => tracing::warn!(%text, "a script has logged"),
        _ => return Err(fail(call, "Invalid debug level.")),
    }
    Ok(())
}

fn set_protocol(call: &LuaCall<'_>) -> Result<()> {
    if call.args.len() != 1 {
        return Err(fail(call, "redis.setresp() requires one argument."));
    }
    let Some(version @ (2 | 3)) = first_integer(call)? else {
        return Err(fail(call, "RESP version must be 2 or 3."));
    };
    call.run.reply.borrow_mut().is_resp3 = version == 3;
    Ok(())
}

/// Only checks its argument: the server logs every effect.
fn set_replication(call: &LuaCall<'_>) -> Result<()> {
    if call.args.len() != 1 {
        return Err(fail(call, "redis.set_repl() requires two arguments."));
    }
    match first_integer(call)? {
        None | Some(0..=3) => Ok(()),
        Some(_) => Err(fail(
            call,
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}

fn random(call: &LuaCall<'_>) -> Result<f64> {
    let fraction = call.run.random.next();
    let bound = |at| Ok::<_, Error>(f64::from(call.integer(at)? as i32));
    let (low, high) = match call.args.len() {
        0 => return Ok(fraction),
        1 => (1.0, bound(0)?),
        2 => (bound(0)?, bound(1)?),
        _ => return Err(call.error("wrong number of arguments")),
    };
    if low > high {
        return Err(call.bad_argument(call.args.len() - 1, "interval is empty"));
    }
    Ok((fraction * (high - low + 1.0)).floor() + low)
}
