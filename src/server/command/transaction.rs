//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.
//!
//! | state of a connection | a command is | `EXEC` |
//! |---|---|---|
//! | no transaction | run | is an error |
//! | open | checked and queued | runs the queue, unless a watched key has changed |
//! | aborted: a command was rejected | checked and dropped | is an error |
//!
//! Three things make `EXEC` atomic:
//!
//! - It holds the [gate](crate::server::shard::Gate) exclusively. Every other command, and every grant to a waiter,
//!   holds it shared.
//! - It pins the locks that it watches or names, so that none expires between the check and a command. Clients take a
//!   successful `EXEC` as proof that their `PEXPIRE` has renewed the lock.
//! - Its changes are one frame of the journal.
//!
//! `tests/model/clusters/transaction.pml` fails if one of them is left out.

use std::mem::take;
use std::sync::Arc;

use super::call::{Call, Command, CommandResult, NO_QUEUE, Next, Transaction};
use super::error::{CLOSED, CommandError, RECOVERING};

/// The memory for the queued commands and the watched keys of one connection.
const LIMIT: usize = 64 << 20;
const TOO_LARGE: &str = "OOM the transaction takes more than 64 MiB: split it";
/// The approximate memory for a word, beside its bytes.
const OVERHEAD: usize = 64;

impl Transaction {
    /// Whether the command waits for `EXEC`.
    pub(super) fn defers(&self, command: &Command) -> bool {
        self.is_open && !command.has(NO_QUEUE)
    }

    pub(super) fn enqueue(
        &mut self,
        command: &'static Command,
        args: &[&[u8]],
    ) -> Result<(), CommandError> {
        if !self.is_aborted {
            self.charge(args)
                .map_err(|error| self.reject(command.name.as_bytes(), error))?;
            self.queue
                .push((command, args.iter().map(|word| word.to_vec()).collect()));
        }
        Ok(())
    }

    fn charge(&mut self, words: &[&[u8]]) -> Result<(), CommandError> {
        self.bytes += words
            .iter()
            .fold(OVERHEAD, |sum, word| sum + OVERHEAD + word.len());
        if self.bytes > LIMIT {
            return Err(TOO_LARGE.into());
        }
        Ok(())
    }

    /// Records that a command was rejected before it could run or be queued, and returns the client's error.
    pub(super) fn reject(&mut self, name: &[u8], error: CommandError) -> CommandError {
        if name.eq_ignore_ascii_case(b"EXEC") {
            *self = Self::default();
            let why = error.0.trim_start_matches("ERR ");
            return CommandError(format!("EXECABORT Transaction discarded because of: {why}"));
        }
        (self.is_aborted, self.queue) = (self.is_open, vec![]);
        error
    }
}

pub(super) fn multi(call: &mut Call<'_>) -> CommandResult {
    if call.client.transaction.is_open {
        return Err("ERR MULTI calls can not be nested".into());
    }
    call.client.transaction.is_open = true;
    call.replies.ok();
    Ok(())
}

pub(super) fn discard(call: &mut Call<'_>) -> CommandResult {
    if !call.client.transaction.is_open {
        return Err("ERR DISCARD without MULTI".into());
    }
    unwatch(call)
}

pub(super) fn unwatch(call: &mut Call<'_>) -> CommandResult {
    call.client.transaction = Transaction::default();
    call.replies.ok();
    Ok(())
}

pub(super) fn watch(call: &mut Call<'_>) -> CommandResult {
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
                transaction
                    .charge(&[name])
                    .inspect_err(|_| transaction.is_dirty = true)?;
                transaction
                    .watches
                    .insert(key, (Arc::downgrade(call.shard), view.watch(name)));
            }
        }
    }
    call.replies.ok();
    Ok(())
}

pub(super) fn exec(call: &mut Call<'_>) -> CommandResult {
    let (node, table) = (call.node, call.table);
    let (client, replies) = (&mut *call.client, &mut *call.replies);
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
        .flat_map(|(command, args)| command.keys(args));
    let shard = node
        .router
        .route(keys.clone().map(Vec::as_slice))
        .map_err(CommandError)?;
    let shard = shard.as_ref().unwrap_or(call.shard);

    let exclusive = shard.exclusive().ok_or(CLOSED)?;
    let watches = transaction.watches.iter().map(|(key, (shard, watch))| {
        Some((shard.upgrade().filter(|shard| shard.is_open())?, key, watch))
    });
    let watches: Option<Vec<_>> = watches.collect();
    let Some(watches) = watches.filter(|_| !transaction.is_dirty) else {
        replies.nil_array();
        return Ok(());
    };
    let mut pins: Vec<_> = keys
        .map(|name| shard.keyspace.pin(client.db, name))
        .collect();
    for (shard, (db, name), watch) in &watches {
        pins.push(shard.keyspace.pin(*db, name));
        let mut view = shard.keyspace.view_one(*db, name);
        if view.has_changed(name, watch) {
            replies.nil_array();
            return Ok(());
        }
        // The client has seen a free name, and takes a successful `EXEC` as proof of that.
        if view.is_unconfirmed(name) {
            return Err(RECOVERING.into());
        }
    }
    let before = replies.bytes.len();
    replies.array(transaction.queue.len());
    let committed = shard.keyspace.atomically(|| {
        for (command, args) in &transaction.queue {
            let words: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            let queued = Call {
                node,
                shard,
                client,
                table,
                command,
                args: &words,
                replies,
                next: Next::Continue,
            };
            // A command that would wait times out at once.
            match queued.execute() {
                Next::WaitForLock(..) => replies.nil(),
                Next::WaitForSignal(..) => replies.nil_array(),
                Next::Continue | Next::Close => {}
            }
            // It may have granted or shortened a lock.
            pins.extend(
                command
                    .keys(args)
                    .iter()
                    .map(|name| shard.keyspace.pin(client.db, name)),
            );
        }
    });
    if let Err(error) = committed {
        // The changes can't be undone, and no client has seen them yet. To clients, this is a crash.
        exclusive.close();
        replies.bytes.truncate(before);
        call.next = Next::Close;
        node.fail(error);
    }
    Ok(())
}
