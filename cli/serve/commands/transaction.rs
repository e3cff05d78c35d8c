//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.
//!
//! | state of a connection | a command is | `EXEC` |
//! |---|---|---|
//! | no transaction | run | is an error |
//! | open | checked and queued | runs the queue, unless a watched key has changed |
//! | aborted: a command was rejected | checked and dropped | is an error |
//!
//! Three things make `EXEC` one step:
//!
//! - It holds [`Shared::gate`](super::Shared::gate) exclusively. Every other command, and every grant to a waiter, holds
//!   it shared.
//! - It pins the locks that it watches or names, so that none expires between the check and a command. Clients take a
//!   successful `EXEC` as proof that their `PEXPIRE` has renewed the lock.
//! - Its changes are one frame of the journal.
//!
//! `tests/model/clusters/transaction.pml` fails if one of them is left out.

use std::collections::HashMap;
use std::mem::take;
use std::sync::{Arc, Weak};

use super::table::Command;
use super::{CLOSED, Client, Failed, Next, QUIET, Server};
use crate::serve::resp::Replies;
use crate::serve::store::Watch;

/// The memory for the queued commands and the watched keys of one connection.
const LIMIT: usize = 64 << 20;
const TOO_LARGE: &str = "OOM the transaction takes more than 64 MiB: split it";
/// The approximate memory for a word, beside its bytes.
const OVERHEAD: usize = 64;

/// The transaction of a connection, and its watched keys.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    is_open: bool,
    is_aborted: bool,
    queue: Vec<(&'static Command, Vec<Vec<u8>>)>,
    /// By database and name. A watch must not keep a shard from moving, so the server is held weakly.
    watches: HashMap<(u32, Vec<u8>), (Weak<Server>, Watch)>,
    /// A key could not be watched, so it counts as changed.
    is_blind: bool,
    bytes: usize,
}

impl Transaction {
    pub(super) fn begin(&mut self) -> Result<(), Failed> {
        if self.is_open {
            return Err("ERR MULTI calls can not be nested".into());
        }
        self.is_open = true;
        Ok(())
    }

    pub(super) fn discard(&mut self) -> Result<(), Failed> {
        if !self.is_open {
            return Err("ERR DISCARD without MULTI".into());
        }
        *self = Self::default();
        Ok(())
    }

    /// Whether the command waits for `EXEC`.
    pub(super) fn defers(&self, command: &Command) -> bool {
        self.is_open
            && !matches!(
                command.name,
                "EXEC" | "DISCARD" | "MULTI" | "WATCH" | "QUIT" | "RESET"
            )
    }

    pub(super) fn enqueue(
        &mut self,
        command: &'static Command,
        rest: &[&[u8]],
    ) -> Result<(), Failed> {
        if !self.is_aborted {
            self.charge(rest)
                .map_err(|failed| self.reject(command.name.as_bytes(), failed))?;
            self.queue
                .push((command, rest.iter().map(|word| word.to_vec()).collect()));
        }
        Ok(())
    }

    fn charge(&mut self, words: &[&[u8]]) -> Result<(), Failed> {
        self.bytes += words
            .iter()
            .fold(OVERHEAD, |sum, word| sum + OVERHEAD + word.len());
        if self.bytes > LIMIT {
            return Err(TOO_LARGE.into());
        }
        Ok(())
    }

    /// Notes that a command was rejected before it could run or be queued, and returns the client's error.
    pub(super) fn reject(&mut self, name: &[u8], failed: Failed) -> Failed {
        if name.eq_ignore_ascii_case(b"EXEC") {
            *self = Self::default();
            let why = failed.0.trim_start_matches("ERR ");
            return Failed(format!("EXECABORT Transaction discarded because of: {why}"));
        }
        (self.is_aborted, self.queue) = (self.is_open, vec![]);
        failed
    }
}

impl Server {
    pub(super) fn watch(
        self: &Arc<Self>,
        client: &mut Client,
        names: &[&[u8]],
    ) -> Result<(), Failed> {
        let mut view = self.view(client, names);
        let transaction = &mut client.transaction;
        if transaction.is_open {
            return Err("ERR WATCH inside MULTI is not allowed".into());
        }
        for &name in names {
            // The value of `name:token` changes with the lock `name`.
            for name in [name, self.source_of(&mut view, name)] {
                let key = (client.db, name.to_vec());
                if !transaction.watches.contains_key(&key) {
                    transaction
                        .charge(&[name])
                        .inspect_err(|_| transaction.is_blind = true)?;
                    transaction
                        .watches
                        .insert(key, (Arc::downgrade(self), view.watch(name)));
                }
            }
        }
        Ok(())
    }

    pub(super) fn exec(
        self: &Arc<Self>,
        client: &mut Client,
        replies: &mut Replies,
    ) -> Result<(), Failed> {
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
            .flat_map(|(command, rest)| command.keys(rest));
        let shard = self.route(keys.clone().map(Vec::as_slice))?;
        let server = shard.as_ref().unwrap_or(self);

        let _alone = self.gate.write();
        if !server.is_open() {
            return Err(CLOSED.into());
        }
        let watches = transaction.watches.iter().map(|(key, (server, watch))| {
            Some((
                server.upgrade().filter(|server| server.is_open())?,
                key,
                watch,
            ))
        });
        let watches: Option<Vec<_>> = watches.collect();
        let Some(watches) = watches.filter(|_| !transaction.is_blind) else {
            replies.nil_array();
            return Ok(());
        };
        let mut pins: Vec<_> = keys.map(|name| server.store.pin(client.db, name)).collect();
        for (server, (db, name), watch) in &watches {
            pins.push(server.store.pin(*db, name));
            let mut view = server.store.at_one(*db, name);
            if view.has_changed(name, watch) {
                replies.nil_array();
                return Ok(());
            }
            // The client has seen a free name, and takes a successful `EXEC` as proof of that.
            if view.is_in_doubt(name) {
                return Err(QUIET.into());
            }
        }
        replies.array(transaction.queue.len());
        server.store.atomically(|| {
            for (command, rest) in &transaction.queue {
                let words: Vec<&[u8]> = rest.iter().map(Vec::as_slice).collect();
                // A command that would wait times out at once.
                match server.execute(client, command, &words, replies) {
                    Next::Wait(..) => replies.nil(),
                    Next::Signal(..) => replies.nil_array(),
                    Next::Go | Next::Close => {}
                }
                // It may have granted or shortened a lock.
                pins.extend(
                    command
                        .keys(rest)
                        .iter()
                        .map(|name| server.store.pin(client.db, name)),
                );
            }
        });
        Ok(())
    }
}
