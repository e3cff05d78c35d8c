//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.
//!
//! | state of a connection | a command is | `EXEC` |
//! |---|---|---|
//! | no transaction | run | is an error |
//! | open | checked and queued | runs the queue, unless a watched key has changed |
//! | aborted: a command was rejected | checked and dropped | is an error |
//!
//! `EXEC` is one access to the shards. So no other command runs meanwhile, no lock expires between
//! the check of the watches and a command, and its effects are in one batch. The scheduler may
//! preempt it like a script.

use std::mem::take;
use std::time::Instant;

use super::call::{
    AfterCommand, CommandCall, CommandResult, CommandSpec, MultiState, NO_QUEUE, REPLY_TOO_LARGE,
};
use super::error::{CommandError, unserved};
use super::forward;
use crate::server::keyspace::{DbView, KeyspaceAccess, LockError, max_batch};
use crate::server::node::ServerNode;
use crate::server::refusals::RefusingLimit;
use crate::server::router::CommandRoute;

/// The approximate memory for a word, beside its bytes.
const OVERHEAD: usize = 64;
/// A transaction starts no more scripts once it has run for this many times their time limit.
const SCRIPT_LIMITS: u32 = 5;
const TOO_SLOW: &str = "ERR the transaction has taken too long to run this script: split it, or raise script-time-limit";

impl MultiState {
    /// Whether the command waits for `EXEC`.
    pub(super) fn defers(&self, command: &CommandSpec) -> bool {
        self.is_open && !command.has(NO_QUEUE)
    }

    /// Whether such a command is queued.
    pub(super) fn has(&self, is_wanted: impl Fn(&CommandSpec) -> bool) -> bool {
        self.queue.iter().any(|(command, _)| is_wanted(command))
    }

    pub(super) fn enqueue(
        &mut self,
        command: &'static CommandSpec,
        words: &[&[u8]],
        node: &ServerNode,
    ) -> Result<(), CommandError> {
        if !self.is_aborted {
            self.queued_bytes += self
                .measure(words, node)
                .map_err(|error| self.reject(command.name.as_bytes(), error))?;
            self.queue
                .push((command, words.iter().map(|word| word.to_vec()).collect()));
        }
        Ok(())
    }

    /// The keyspace has a second copy of each watched name.
    pub(super) fn memory(&self) -> usize {
        self.queued_bytes + 2 * self.watched_bytes
    }

    /// The size of these words, if they fit: the queued commands and the watched keys may take as
    /// many bytes as a batch.
    fn measure(&self, words: &[&[u8]], node: &ServerNode) -> Result<usize, CommandError> {
        let bytes = words
            .iter()
            .fold(OVERHEAD, |sum, word| sum + OVERHEAD + word.len());
        let limit = max_batch(node.config.max_memory);
        if self.queued_bytes + self.watched_bytes + bytes > limit {
            let text = format!(
                "OOM the transaction takes more than {} MiB: split it",
                limit >> 20
            );
            return Err(CommandError::at_limit(
                node,
                RefusingLimit::Transaction,
                &text,
            ));
        }
        Ok(bytes)
    }

    /// Records that a command was rejected before it could run or be queued, and returns the
    /// client's error.
    pub(super) fn reject(&mut self, name: &[u8], error: CommandError) -> CommandError {
        if name.eq_ignore_ascii_case(b"EXEC") {
            *self = Self::default();
            let why = error.0.trim_start_matches("ERR ");
            return CommandError(format!("EXECABORT Transaction discarded because of: {why}"));
        }
        self.is_aborted = self.is_open;
        self.queue = vec![];
        self.queued_bytes = 0;
        error
    }
}

pub(super) fn multi(call: &mut CommandCall<'_>) -> CommandResult {
    if call.client.transaction.is_open {
        return Err("ERR MULTI calls can not be nested".into());
    }
    call.client.transaction.is_open = true;
    call.replies.ok();
    Ok(())
}

pub(super) fn discard(call: &mut CommandCall<'_>) -> CommandResult {
    if !call.client.transaction.is_open {
        return Err("ERR DISCARD without MULTI".into());
    }
    unwatch(call)
}

pub(super) fn unwatch(call: &mut CommandCall<'_>) -> CommandResult {
    call.client.transaction = MultiState::default();
    call.replies.ok();
    Ok(())
}

pub(super) fn watch(call: &mut CommandCall<'_>) -> CommandResult {
    if call.client.transaction.is_open {
        return Err("ERR WATCH inside MULTI is not allowed".into());
    }
    let mut view = call.view();
    for &name in call.args {
        // The value of `name:token` changes with the lock `name`.
        for name in [name, call.source_of(&mut view, name)] {
            let key = (call.client.db, name.to_vec());
            let transaction = &mut call.client.transaction;
            if !transaction.watches.contains_key(&key) {
                transaction.watched_bytes += transaction
                    .measure(&[name], call.node)
                    .inspect_err(|_| transaction.is_dirty = true)?;
                transaction
                    .watches
                    .insert(key, (call.shard, view.watch(name)));
            }
        }
    }
    call.replies.ok();
    Ok(())
}

pub(super) fn exec(call: &mut CommandCall<'_>) -> CommandResult {
    let node = call.node;
    let access = call.access;
    let client = &mut *call.client;
    let replies = &mut *call.replies;
    if !client.transaction.is_open {
        return Err("ERR EXEC without MULTI".into());
    }
    let transaction = take(&mut client.transaction);
    if transaction.is_aborted {
        return Err("EXECABORT Transaction discarded because of previous errors.".into());
    }
    let keys = transaction
        .queue
        .iter()
        .flat_map(|(command, words)| command.keys(&words[1..]));
    let route = node.router.route(keys)?;
    let is_served = match route.map(|route| {
        access
            .keyspace(route.shard)
            .map(drop)
            .map_err(|cause| unserved(node, cause, route))
    }) {
        Some(Err(Some(error))) if client.shard_wait.waits_after(&error) => {
            client.transaction = transaction;
            call.next = AfterCommand::Pause;
            return Ok(());
        }
        Some(Err(Some(error))) => return Err(error),
        Some(Err(None)) => false,
        Some(Ok(())) | None => true,
    };
    if !is_unchanged(&transaction, access)? {
        replies.nil_array();
        return Ok(());
    }
    if !is_served || transaction.is_watching_remotely {
        let forward = forward::transaction(client, replies.is_resp3, &transaction);
        call.next = AfterCommand::Forward(Box::new(forward));
        return Ok(());
    }
    let db = client.db;
    let start = replies.bytes.len();
    if client.share.quantum.is_some() {
        access.begin_trial();
    }
    let has_ended = run_queue(call, &transaction, route);
    access.end_trial(has_ended);
    // It was preempted, and runs again in its turn. So its replies and its `SELECT` are taken back,
    // and its commands are queued again.
    if !has_ended {
        call.replies.bytes.truncate(start);
        call.client.db = db;
        call.client.transaction = transaction;
        call.next = AfterCommand::Queue;
    }
    Ok(())
}

/// False if it is preempted.
fn run_queue(
    call: &mut CommandCall<'_>,
    transaction: &MultiState,
    route: Option<CommandRoute>,
) -> bool {
    let node = call.node;
    let access = call.access;
    let table = call.table;
    let limit = call.replies.bytes.len() + call.max_reply();
    let client = &mut *call.client;
    let replies = &mut *call.replies;
    let start = Instant::now();
    let deadline = start + node.config.script_time.saturating_mul(SCRIPT_LIMITS);
    replies.array(transaction.queue.len());
    for (command, words) in &transaction.queue {
        if client
            .share
            .quantum
            .is_some_and(|quantum| start.elapsed() > quantum)
        {
            return false;
        }
        let refusal = if replies.bytes.len() > limit {
            Some(REPLY_TOO_LARGE)
        } else if route.is_some_and(|route| {
            access
                .keyspace(route.shard)
                .is_ok_and(|keyspace| keyspace.is_overloaded())
        }) {
            Some("OOM the transaction changes too much: split it")
        } else {
            (command.may_run_lua() && Instant::now() > deadline).then_some(TOO_SLOW)
        };
        if let Some(refusal) = refusal {
            node.stats.refusals.add(RefusingLimit::Transaction, refusal);
            replies.error(refusal);
            continue;
        }
        let args: Vec<&[u8]> = words[1..].iter().map(Vec::as_slice).collect();
        let shard = route.map_or(0, |route| route.shard);
        let queued = CommandCall {
            node,
            access,
            shard,
            client,
            table,
            command,
            args: &args,
            replies,
            is_queued: true,
            deadline: None,
            next: AfterCommand::Continue,
        };
        if matches!(queued.execute(), AfterCommand::Queue) {
            return false;
        }
    }
    true
}

/// Whether all keys that are watched here are as they were. One whose shard has gone counts as
/// changed.
fn is_unchanged(transaction: &MultiState, access: &KeyspaceAccess<'_>) -> Result<bool, LockError> {
    // Local watches can't be checked atomically with those at the leader.
    if transaction.is_dirty || transaction.is_watching_remotely && !transaction.watches.is_empty() {
        return Ok(false);
    }
    for ((db, name), (shard, watch)) in &transaction.watches {
        let Ok(keyspace) = access.keyspace(*shard) else {
            return Ok(false);
        };
        // This also drops the name's locks that have expired.
        let is_blocked = DbView::new(keyspace, *db).is_blocked(name);
        if watch.has_changed() {
            return Ok(false);
        }
        // The client has seen a free name, and takes a successful `EXEC` as proof of that.
        if is_blocked {
            return Err(LockError::Recovering);
        }
    }
    Ok(true)
}
