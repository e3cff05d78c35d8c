//! The part of a connection whose client is at another node of the group: replies in frames, and
//! receipts in the log.

use std::time::Duration;

use crate::raft::pipes::WINDOW;
use crate::server::command::{AfterCommand, ClientContext};
use crate::server::group::{NEXT, WAITED};
use crate::server::keyspace::{KeyspaceAccess, Receipts};
use crate::server::resp::integer;

pub(super) struct RemoteClient {
    receipts: Receipts,
    /// The time for which the next command has waited elsewhere.
    pub(super) waited: Duration,
    /// The keyspace's count of changes before the present command.
    changes: u64,
}

impl RemoteClient {
    pub(super) fn new(receipts: Receipts) -> Self {
        Self {
            receipts,
            waited: Duration::ZERO,
            changes: 0,
        }
    }

    /// A pipe that is not read may fill up.
    pub(super) fn memory(&self, is_read: bool) -> usize {
        let unread = if is_read { 0 } else { WINDOW };
        self.receipts.memory() + unread
    }

    /// Handles a control line, which has no reply. False for a command.
    pub(super) fn take_line(&mut self, words: &[&[u8]], client: &mut ClientContext) -> bool {
        let number = |word| integer(word).unwrap_or(0).unsigned_abs();
        match words {
            [word, millis] if *word == WAITED.as_bytes() => {
                self.waited = Duration::from_millis(number(millis));
            }
            [word, received, is_operator, needs_operator] if *word == NEXT.as_bytes() => {
                self.receipts.forget_before(number(received));
                client.is_operator = *is_operator == b"1";
                client.needs_operator |= *needs_operator == b"1";
            }
            _ => return false,
        }
        true
    }

    /// Call it before a command. False if the command must not run, since the tunnel may be
    /// settled by now.
    pub(super) fn begin(&mut self, access: &KeyspaceAccess<'_>) -> bool {
        access.inspect().next().is_some_and(|keyspace| {
            self.changes = keyspace.changes();
            self.receipts.may_run_in(keyspace.writer)
        })
    }

    pub(super) fn note_reply(&mut self, frame: &[u8]) {
        self.receipts.add(frame);
    }

    /// Call it after a command, in the same access. It makes the command's reply commit with its
    /// effects.
    pub(super) fn end(
        &mut self,
        access: &KeyspaceAccess<'_>,
        next: &AfterCommand,
        db: u32,
        is_resp3: bool,
    ) {
        let Some(mut keyspace) = access.inspect().next() else {
            return;
        };
        let receipts = &mut self.receipts;
        match next {
            AfterCommand::Wait(waiting) => waiting.wait.log_grant(receipts, db, is_resp3),
            AfterCommand::Publish(_, count) => {
                let receipts = receipts.with(db, is_resp3, |replies| replies.count(*count));
                keyspace.log_receipt(&receipts.receipt());
            }
            _ if keyspace.changes() != self.changes => {
                keyspace.log_receipt(&receipts.receipt());
                receipts.forget_all();
            }
            _ => {}
        }
    }
}
