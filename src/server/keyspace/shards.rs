//! All keyspaces of a server, behind the one mutex that makes commands and transactions atomic.
//!
//! A cluster node has up to one keyspace for each shard. Any other server has one. Nothing waits
//! for I/O under the mutex.

use std::cell::{Cell, RefCell, RefMut};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

use super::channels::Channels;
use super::error::LockError;
use super::journal::LogPolicy;
use super::state::{Keyspace, KeyspaceClock};
use super::ticket::Tickets;
use super::undo::ScriptSavepoint;
use crate::raft::log::LogCapacity;
use crate::server::stats::ServerStats;
use crate::server::table::{ChannelMessage, ServerTable};

type Keyspaces = Vec<Option<RefCell<Keyspace>>>;

#[derive(Debug)]
pub(crate) struct SharedKeyspaces {
    by_shard: Mutex<Keyspaces>,
    pub(crate) stats: Arc<ServerStats>,
    pub(crate) channels: Arc<Channels>,
    max_memory: usize,
    /// Whether each keyspace begins with tokens of at least the time.
    clock_tokens: bool,
}

impl SharedKeyspaces {
    pub(crate) fn new(max_memory: usize, clock_tokens: bool, stats: Arc<ServerStats>) -> Self {
        Self {
            by_shard: Mutex::default(),
            stats,
            channels: Arc::default(),
            max_memory,
            clock_tokens,
        }
    }

    /// A keyspace for that table, which is not served yet. Without a policy, it has no log.
    pub(crate) fn keyspace(
        &self,
        table: ServerTable,
        policy: Option<LogPolicy>,
        clock: KeyspaceClock,
    ) -> Keyspace {
        Keyspace::new(
            table,
            policy,
            clock,
            self.max_memory,
            Arc::clone(&self.stats),
        )
    }

    /// Serves a shard. [`serve`](super::serve) has to run for it.
    pub(crate) fn open(&self, number: usize, mut keyspace: Keyspace) {
        if self.clock_tokens {
            keyspace.raise_tokens_to_clock();
        }
        let mut by_shard = self.by_shard.lock();
        let count = by_shard.len().max(number + 1);
        by_shard.resize_with(count, || None);
        by_shard[number] = Some(RefCell::new(keyspace));
    }

    pub(crate) fn take(&self, number: usize) -> Option<Keyspace> {
        Some(self.by_shard.lock().get_mut(number)?.take()?.into_inner())
    }

    /// Runs work other than a command on a keyspace, also if that is closed.
    pub(crate) fn with<T>(
        &self,
        number: usize,
        work: impl FnOnce(&mut Keyspace) -> T,
    ) -> Option<T> {
        Some(work(
            self.by_shard.lock().get_mut(number)?.as_mut()?.get_mut(),
        ))
    }

    pub(crate) fn set_capacity(&self, number: usize, capacity: LogCapacity) {
        self.with(number, |keyspace| keyspace.set_capacity(capacity));
    }

    /// Begins a command.
    pub(crate) fn access(&self) -> KeyspaceAccess<'_> {
        KeyspaceAccess {
            by_shard: self.by_shard.lock(),
            used: RefCell::default(),
            channels: &self.channels,
            messages: RefCell::default(),
            published: Cell::default(),
            script: Cell::default(),
            trial: RefCell::default(),
        }
    }
}

/// Why a command can't use a shard.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Unserved {
    /// Another node may have it.
    Absent,
    /// It is here, and gives this error.
    Refused(&'static str),
}

/// Exclusive access to all keyspaces, for one command or transaction.
pub(crate) struct KeyspaceAccess<'s> {
    by_shard: MutexGuard<'s, Keyspaces>,
    used: RefCell<SmallVec<usize, 1>>,
    channels: &'s Channels,
    /// For the subscribers of this node, when the command has ended.
    messages: RefCell<Vec<ChannelMessage>>,
    /// The bytes that the scripts of this command or transaction have published, in a group too.
    pub(crate) published: Cell<usize>,
    script: Cell<Option<RunningScript>>,
    /// While a whole transaction can be undone: its savepoints so far, each with its shard.
    trial: RefCell<Option<Vec<(usize, ScriptSavepoint)>>>,
}

/// The running script.
#[derive(Clone, Copy)]
struct RunningScript {
    /// The number of messages before it.
    messages: usize,
    has_written: bool,
}

impl KeyspaceAccess<'_> {
    /// The keyspace of a shard, if it is served. It then stays so during this access. The reply
    /// will depend on it.
    pub(crate) fn keyspace(&self, number: usize) -> Result<RefMut<'_, Keyspace>, Unserved> {
        let cell = self.by_shard.get(number).and_then(Option::as_ref);
        let mut keyspace = cell.ok_or(Unserved::Absent)?.borrow_mut();
        let mut used = self.used.borrow_mut();
        if !used.contains(&number) {
            if !keyspace.begin() {
                return Err(Unserved::Absent);
            } else if let Some(refusal) = keyspace.refusal() {
                return Err(Unserved::Refused(refusal));
            }
            used.push(number);
        }
        if let Some(script) = self.script.get() {
            keyspace.savepoint().has_reserve = script.has_written;
        } else if self.trial.borrow().is_some() {
            keyspace.savepoint();
        }
        Ok(keyspace)
    }

    /// The highest token of that shard, and of those that this access has used.
    pub(crate) fn last_token(&self, number: usize) -> u64 {
        let of = |number: usize| {
            let cell = self.by_shard.get(number).and_then(Option::as_ref);
            cell.map_or(0, |keyspace| keyspace.borrow().last_token())
        };
        let used = self.used.borrow();
        used.iter().copied().map(of).fold(of(number), u64::max)
    }

    /// From now on, changes and messages can be undone.
    pub(crate) fn begin_script(&self) {
        if self.trial.borrow().is_some() {
            self.end_savepoints(true);
        }
        self.script.set(Some(RunningScript {
            messages: self.messages.borrow().len(),
            has_written: false,
        }));
    }

    pub(crate) fn is_in_script(&self) -> bool {
        self.script.get().is_some()
    }

    /// Lets the script use the reserves of memory and disk, so that it is not refused half-way.
    pub(crate) fn open_reserve(&self) {
        self.script
            .set(self.script.get().map(|script| RunningScript {
                has_written: true,
                ..script
            }));
    }

    /// Whether the changes of the script are more than a batch may have.
    pub(crate) fn is_script_too_large(&self) -> bool {
        self.used().any(|keyspace| keyspace.has_changed_too_much())
    }

    /// The error for a script that has ended, if it has used the reserve for new locks alone.
    pub(crate) fn script_refusal(&self) -> Option<LockError> {
        self.used().find_map(|keyspace| keyspace.script_refusal())
    }

    pub(crate) fn end_script(&self, is_kept: bool) {
        if let Some(script) = self.script.take().filter(|_| !is_kept) {
            self.messages.borrow_mut().truncate(script.messages);
        }
        self.end_savepoints(is_kept);
    }

    /// Ends the open savepoints. Changes that are kept during a trial stay undoable.
    fn end_savepoints(&self, is_kept: bool) {
        for &number in self.used.borrow().iter() {
            let mut keyspace = self.used_keyspace(number);
            match (keyspace.take_savepoint(), &mut *self.trial.borrow_mut()) {
                (Some(savepoint), Some(trial)) if is_kept => trial.push((number, savepoint)),
                (Some(savepoint), _) => keyspace.end_savepoint(savepoint, is_kept),
                (None, _) => {}
            }
        }
    }

    /// From now on, all commands and scripts can be undone together. Call it before any of them.
    pub(crate) fn begin_trial(&self) {
        self.trial.replace(Some(vec![]));
    }

    pub(crate) fn end_trial(&self, is_kept: bool) {
        if self.trial.borrow().is_none() {
            return;
        }
        self.end_savepoints(true);
        for (number, savepoint) in self.trial.take().into_iter().flatten().rev() {
            self.used_keyspace(number).end_savepoint(savepoint, is_kept);
        }
        if !is_kept {
            self.messages.take();
        }
    }

    /// Sends a message to the subscribers of this node. They get it when all that this command has
    /// seen has committed.
    pub(crate) fn publish(&self, message: ChannelMessage) {
        self.messages.borrow_mut().push(message);
    }

    fn used(&self) -> impl Iterator<Item = RefMut<'_, Keyspace>> {
        let numbers = self.used.borrow().clone().into_iter();
        numbers.map(|number| self.used_keyspace(number))
    }

    fn used_keyspace(&self, number: usize) -> RefMut<'_, Keyspace> {
        let cell = self.by_shard[number].as_ref();
        cell.expect("it stays during an access").borrow_mut()
    }

    /// The keyspaces that are served.
    pub(crate) fn keyspaces(&self) -> impl Iterator<Item = RefMut<'_, Keyspace>> {
        (0..self.by_shard.len()).filter_map(|number| self.keyspace(number).ok())
    }

    /// The error of a keyspace that is open, and takes no commands.
    pub(crate) fn refusal(&self) -> Option<&'static str> {
        self.inspect().find_map(|keyspace| keyspace.refusal())
    }

    /// The shard number and the writer ID of each keyspace that is served.
    pub(crate) fn served(&self) -> impl Iterator<Item = (usize, u64)> {
        (0..self.by_shard.len())
            .filter_map(|number| Some((number, self.keyspace(number).ok()?.writer)))
    }

    /// The keyspaces that are open, for statistics: no reply waits for them.
    pub(crate) fn inspect(&self) -> impl Iterator<Item = RefMut<'_, Keyspace>> {
        self.by_shard
            .iter()
            .flatten()
            .map(RefCell::borrow_mut)
            .filter(|keyspace| !keyspace.is_closed)
    }

    /// Ends the command. Returns the tickets of its reply, and whether the client's next command
    /// should wait too.
    pub(crate) fn finish(self) -> (Tickets, bool) {
        let mut tickets = Tickets::new();
        let mut is_congested = false;
        for mut keyspace in self.used() {
            keyspace.finish();
            if let Some(ticket) = keyspace.ticket() {
                tickets.push(ticket);
            }
            is_congested |= keyspace.is_congested();
        }
        for message in self.messages.take() {
            self.channels.deliver(message, &tickets);
        }
        (tickets, is_congested)
    }
}

impl Drop for KeyspaceAccess<'_> {
    /// Undoes a script that has panicked. Its savepoint must not stay, or a later undo would take
    /// back other clients' changes.
    fn drop(&mut self) {
        if self.script.get().is_some() {
            self.end_script(false);
        }
        self.end_trial(false);
    }
}
