//! `EVAL` and `SCRIPT`: runs the commands of a Lua script, all within one access to the shards.
//!
//! - If a script returns or raises an error, its effects stay, in one batch, as in Redis.
//! - If it reaches a limit, or is refused for lack of memory or disk space or during a recovery,
//!   its effects are undone.
//! - If it is preempted, they are undone too, and it runs again in its turn (`scheduler.rs`).
//! - If it is the first to meet a token that Lua would round, they are undone, and it runs again at
//!   once (`lua/digits.rs`).
//!
//! The interpreter has compiled scripts in a cache. Those of `SCRIPT LOAD` are in the table too, so
//! that a client which loads them once still finds them after a restart or a failover.

use std::time::{Duration, Instant};

use super::arguments::{integer, is_flush_mode};
use super::call::{
    AfterCommand, CommandCall, CommandResult, CommandSpec, NO_SCRIPT, SCRIPT_TIMEOUT, WRITE,
};
use super::error::CommandError;
use crate::server::keyspace::{DbView, Keyspace, LockError, max_batch};
use crate::server::lua::{self, Interpreter, LuaHost, ScriptOutcome, Sha};
use crate::server::node::ServerNode;
use crate::server::refusals::RefusingLimit;
use crate::server::resp::Replies;

const UNKNOWN: &str = "NOSCRIPT No matching script. Please use EVAL.";
const TOO_LARGE: &str = "OOM the script changes too much, and had no effect: split it";

/// The SHA-1 of the scripts by which Redisson's `RSemaphore` takes some permits, and all of them.
/// The versions that retry a release send the same bytes as those that don't. Its release is never
/// refused, since that would lose a permit for good.
const TAKE_PERMITS: [&Sha; 2] = [
    b"c7dc9d189c1715465a31a06ddbc008585e0c20be",
    b"c87766d572855e9461c4ecd453db5d1cbab6119e",
];
const UNPROTECTED: &str = "ERR RSemaphore is refused, since a retried release would add a permit: use \
                           RPermitExpirableSemaphore, or set the server's option redisson-semaphores if all \
                           clients have Redisson 3.45.1 or later";

/// `EVAL text numkeys key… argument…`, and `EVAL_RO`.
pub(super) fn eval(call: &mut CommandCall<'_>) -> CommandResult {
    let count = key_count(call)?;
    let mut interpreter = call.node.interpreter.lock();
    let sha = compile(call.node, &mut interpreter, call.args[0])?;
    run(call, &mut interpreter, &sha, count)
}

/// `EVALSHA sha1 numkeys key… argument…`, and `EVALSHA_RO`.
pub(super) fn evalsha(call: &mut CommandCall<'_>) -> CommandResult {
    let sha = sha_of(call.args[0]).ok_or(UNKNOWN)?;
    let count = key_count(call)?;
    let mut interpreter = call.node.interpreter.lock();
    if interpreter.flags(&sha).is_none() {
        let source = with_store(call, |keyspace| keyspace.script(&sha).map(<[u8]>::to_vec));
        compile(
            call.node,
            &mut interpreter,
            &source.flatten().ok_or(UNKNOWN)?,
        )?;
    }
    run(call, &mut interpreter, &sha, count)
}

fn compile(
    node: &ServerNode,
    interpreter: &mut Interpreter,
    source: &[u8],
) -> Result<Sha, CommandError> {
    interpreter.load(source).map_err(|text| {
        if lua::is_limit(&text) {
            node.stats.refusals.add(RefusingLimit::Script, &text);
        }
        CommandError(text)
    })
}

fn sha_of(word: &[u8]) -> Option<Sha> {
    let mut sha = Sha::try_from(word).ok()?;
    sha.make_ascii_lowercase();
    Some(sha)
}

/// Works on the keyspace that stores scripts. A cluster has none: its clients load them at each
/// node.
fn with_store<T>(call: &CommandCall<'_>, work: impl FnOnce(&mut Keyspace) -> T) -> Option<T> {
    let keyspace = (!call.node.router.is_cluster()).then(|| call.access.keyspace(0).ok());
    keyspace.flatten().map(|mut keyspace| work(&mut keyspace))
}

fn key_count(call: &CommandCall<'_>) -> Result<usize, CommandError> {
    let count = usize::try_from(integer(call.args[1])?)
        .map_err(|_| "ERR Number of keys can't be negative")?;
    if count > call.args.len() - 2 {
        return Err("ERR Number of keys can't be greater than number of args".into());
    }
    Ok(count)
}

fn run(
    call: &mut CommandCall<'_>,
    interpreter: &mut Interpreter,
    sha: &Sha,
    count: usize,
) -> CommandResult {
    let flags = interpreter.flags(sha).unwrap_or_default();
    let (keys, args) = call.args[2..].split_at(count);
    let is_read_only = call.command.name.ends_with("_RO");
    if TAKE_PERMITS.contains(&sha) && !call.node.config.redisson_semaphores {
        // It is logged too, since Redisson 3.27 hides the text behind an exception of its own.
        return Err(CommandError::at_limit(
            call.node,
            RefusingLimit::Script,
            UNPROTECTED,
        ));
    } else if flags.no_cluster && call.node.router.is_cluster() {
        return Err("ERR Can not run script on cluster, 'no-cluster' flag is set.".into());
    } else if is_read_only && flags.has_shebang && !flags.no_writes {
        return Err("ERR Can not execute a script with write flag using *_ro command.".into());
    }
    let db = call.client.db;
    let access = call.access;
    let mut replies = std::mem::take(call.replies);
    let shard = call.shard;
    let published = access.published.get();
    interpreter.expect_token(access.last_token(shard));
    access.begin_script();
    if flags.allow_oom {
        access.open_reserve();
    }
    let mut script = ScriptHost {
        call,
        is_read_only: is_read_only || flags.no_writes,
        has_keys: count > 0,
        has_seen_blocked: false,
        is_refused: false,
        deadline: None,
    };
    let start = replies.bytes.len();
    let outcome = interpreter.run(sha, keys, args, &mut script, &mut replies);
    let may_have_rounded = interpreter.expect_token(access.last_token(shard));
    if outcome == ScriptOutcome::Preempted || may_have_rounded {
        access.end_script(false);
        replies.bytes.truncate(start);
        call.client.db = db;
        *call.replies = replies;
        if may_have_rounded {
            access.published.set(published);
            return run(call, interpreter, sha, count);
        }
        call.next = AfterCommand::Queue;
        return Ok(());
    } else if outcome == ScriptOutcome::Stopped && !script.is_refused {
        // The reply is an error of the interpreter, and has nothing of the script.
        let why = String::from_utf8_lossy(replies.bytes[start + 1..].trim_ascii_end());
        call.node.stats.refusals.add(RefusingLimit::Script, why);
    }
    let refusal = access
        .script_refusal()
        .filter(|_| outcome != ScriptOutcome::Stopped && !flags.allow_oom);
    let is_stopped = outcome == ScriptOutcome::Stopped || refusal.is_some();
    access.end_script(!is_stopped);
    call.node.stats.stopped_scripts.add(is_stopped.into());
    call.client.db = db;
    *call.replies = replies;
    refusal.map_or(Ok(()), |error| {
        Err(error.report(&call.node.stats.refusals).into())
    })
}

/// A running script.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct ScriptHost<'s, 'c> {
    call: &'s mut CommandCall<'c>,
    is_read_only: bool,
    has_keys: bool,
    /// The script has seen a blocked name as free, although a client may hold it.
    has_seen_blocked: bool,
    /// One of its commands has stopped it, and has reported the limit.
    is_refused: bool,
    /// The deadline of its commands that search. The interpreter limits the time of the others.
    deadline: Option<Instant>,
}

impl LuaHost for ScriptHost<'_, '_> {
    fn quantum(&self) -> Option<Duration> {
        self.call.client.share.quantum
    }

    fn call(&mut self, words: &[&[u8]], replies: &mut Replies) -> Result<(), &'static str> {
        let before = replies.bytes.len();
        if let Err(CommandError(text)) = self.execute(words, replies) {
            // Redis has no such error half-way, so scripts are not written for one: `pcall` would
            // take it for a grant.
            let mut stops = LockError::REFUSALS
                .map(LockError::reply)
                .into_iter()
                .chain([SCRIPT_TIMEOUT, TOO_LARGE]);
            if let Some(stop) = stops.find(|stop| *stop == text) {
                self.is_refused = true;
                return Err(stop);
            }
            replies.bytes.truncate(before);
            replies.error(&text);
        }
        Ok(())
    }
}

impl ScriptHost<'_, '_> {
    fn execute(&mut self, words: &[&[u8]], replies: &mut Replies) -> CommandResult {
        let command = self.find(words)?;
        let args = &words[1..];
        let node = self.call.node;
        let access = self.call.access;
        let shard = self.shard(command.keys(args))?;
        // The script has seen a name as free that a client may hold, so its write could grant that
        // lock a second time.
        if command.has(WRITE) && self.has_seen_blocked && !matches!(command.name, "DEL" | "UNLINK")
        {
            return Err(LockError::Recovering.into());
        }
        if let Ok(keyspace) = access.keyspace(shard)
            && keyspace.has_blocked()
        {
            let mut view = DbView::new(keyspace, self.call.client.db);
            self.has_seen_blocked |= command.keys(args).any(|key| view.is_blocked(key));
        }
        if command.name.ends_with("PUBLISH") {
            access
                .published
                .set(access.published.get() + 128 + args[0].len() + args[1].len());
            if access.published.get() > max_batch(node.config.max_memory) {
                return Err(CommandError::at_limit(
                    node,
                    RefusingLimit::Script,
                    TOO_LARGE,
                ));
            }
        } else if command.name.ends_with("SCAN") || matches!(command.name, "KEYS" | "ZINTERSTORE") {
            self.deadline
                .get_or_insert_with(|| Instant::now() + node.config.script_time);
        }
        (command.handler)(&mut CommandCall {
            node,
            access,
            shard,
            client: self.call.client,
            table: self.call.table,
            command,
            args,
            replies,
            is_queued: true,
            deadline: self.deadline,
            next: AfterCommand::Continue,
        })?;
        if command.has(WRITE) {
            access.open_reserve();
            if access.is_script_too_large() {
                return Err(CommandError::at_limit(
                    node,
                    RefusingLimit::Script,
                    TOO_LARGE,
                ));
            }
        }
        Ok(())
    }

    /// The row of a command that this script may run.
    fn find(&self, words: &[&[u8]]) -> Result<&'static CommandSpec, CommandError> {
        let table = self.call.table;
        let max = self.call.node.config.max_argument;
        let command = CommandSpec::find(table, words).map_err(|CommandError(text)| {
            if text.starts_with("ERR wrong number") {
                "ERR Wrong number of args calling Redis command from script"
            } else {
                "ERR Unknown Redis command called from script"
            }
        })?;
        if command.has(NO_SCRIPT) {
            Err("ERR This Redis command is not allowed from script".into())
        } else if self.is_read_only && (command.has(WRITE) || command.name.ends_with("PUBLISH")) {
            Err("ERR Write commands are not allowed from read-only scripts.".into())
        } else if words.iter().any(|word| word.len() > max) {
            let text = format!(
                "ERR an argument has more than {max} bytes: shorten it, or raise max-argument"
            );
            Err(CommandError::at_limit(
                self.call.node,
                RefusingLimit::Argument,
                &text,
            ))
        } else {
            Ok(command)
        }
    }

    /// The shard of a command's keys. A script that has declared keys stays in their shard, which
    /// has one log.
    fn shard<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Result<usize, CommandError> {
        let route = self.call.node.router.route(keys);
        match route
            .map_err(|_| "ERR Script attempted to access keys that do not hash to the same slot")?
        {
            None => Ok(self.call.shard),
            Some(route) if self.has_keys && route.shard == self.call.shard => Ok(route.shard),
            Some(route) if !self.has_keys && self.call.access.keyspace(route.shard).is_ok() => {
                Ok(route.shard)
            }
            Some(_) => {
                Err("ERR Script attempted to access a non local key in a cluster node".into())
            }
        }
    }
}

pub(super) fn load(call: &mut CommandCall<'_>) -> CommandResult {
    let sha = compile(call.node, &mut call.node.interpreter.lock(), call.args[1])?;
    with_store(call, |keyspace| keyspace.store_script(&sha, call.args[1]));
    call.replies.bulk(&sha);
    Ok(())
}

pub(super) fn exists(call: &mut CommandCall<'_>) -> CommandResult {
    call.replies.array(call.args.len() - 1);
    for word in &call.args[1..] {
        let exists = sha_of(word).is_some_and(|sha| {
            call.node.interpreter.lock().flags(&sha).is_some()
                || with_store(call, |keyspace| keyspace.script(&sha).is_some()) == Some(true)
        });
        call.replies.number(exists.into());
    }
    Ok(())
}

pub(super) fn flush(call: &mut CommandCall<'_>) -> CommandResult {
    if !is_flush_mode(&call.args[1..]) {
        return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into());
    }
    call.node.interpreter.lock().flush();
    with_store(call, Keyspace::clear_scripts);
    call.replies.ok();
    Ok(())
}

/// `FUNCTION FLUSH`. There are no functions, but Redis's test suite does not start without it.
pub(super) fn flush_functions(call: &mut CommandCall<'_>) -> CommandResult {
    if !is_flush_mode(&call.args[1..]) {
        return Err("ERR FUNCTION FLUSH only supports SYNC|ASYNC option".into());
    }
    call.replies.ok();
    Ok(())
}

/// No command runs concurrently with a script. The time limit stops one that does not end.
pub(super) fn kill(_: &mut CommandCall<'_>) -> CommandResult {
    Err("NOTBUSY No scripts in execution right now.".into())
}
