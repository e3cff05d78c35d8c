//! The keyspace: every change of its table, and its work in the background.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tokio::sync::Notify;

use super::error::LockError;
use super::journal::{Closed, LogPolicy, PendingEffects};
use super::ticket::{CommitTicket, FateReporter};
use super::undo::{ScriptSavepoint, Undo};
use super::waiters::{NameQueues, QueueKey};
use super::watch::NameWatches;
use crate::raft::log::LogCapacity;
use crate::raft::random;
use crate::server::stats::ServerStats;
use crate::server::table::{
    BLOCKED, BatchHeader, ChannelMessage, Db, MAX_TOKEN, NEVER, NameEntry, NameRecord, RecordKind,
    ReplyReceipt, SCRIPTS, ServerTable, above_lost_tokens, millis_up, token_of_time,
};

/// While locks with a TTL are held, the time is committed this often, in milliseconds. Else a
/// server that restarts again and again would never let them end.
const TICK: u64 = 1000;
/// Unless a client waits, expired locks are dropped together at this interval. No command sees them
/// meanwhile.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);
/// The expired locks that are dropped in one step.
const SWEEP_BATCH: usize = 500;
/// Locks that are not logged have tokens up to this far above the last committed one. The next
/// keyspace skips as many.
const UNLOGGED_TOKENS: u64 = 1 << 24;
/// The most by which one command raises the tokens, so that a mistake does not use them up.
const MAX_RAISE: u64 = 1 << 48;
/// Scripts that release or renew may exceed the memory limit by one part in this many, since they
/// often add a key.
const RESERVE: usize = 16;
/// The memory of a record beside its bytes, with its entry in an index.
const RECORD_OVERHEAD: usize = 208;

/// The most that a transaction, the records of one name, or the open batch at the start of a
/// command may take. A batch is copied about ten times on its way to the disk and to two other
/// nodes.
pub(crate) fn max_batch(max_memory: usize) -> usize {
    (max_memory / 16).clamp(4 << 20, 64 << 20)
}

/// The most that one command or script may write, with its renewals and releases. It is above
/// [`max_batch`], which limits new records: a client takes its locks one by one, and renews all of
/// them at once.
pub(crate) fn max_changes(max_memory: usize) -> usize {
    (2 * max_batch(max_memory)).max(16 << 20)
}

/// The refusal while the open batch is full. It ends when the batch before has committed, so
/// connections wait for that.
pub(crate) const LOG_BEHIND: &str = "TRYAGAIN the log is behind";

/// A monotonic clock.
pub(crate) struct KeyspaceClock(pub(crate) Box<dyn Fn() -> Duration + Send + Sync>);

impl KeyspaceClock {
    pub(crate) fn system() -> Self {
        let start = Instant::now();
        Self(Box::new(move || start.elapsed()))
    }
}

impl std::fmt::Debug for KeyspaceClock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Clock")
    }
}

#[derive(Debug)]
pub(crate) struct Keyspace {
    pub(super) table: ServerTable,
    /// `None` for a server in memory.
    pub(super) journal: Option<PendingEffects>,
    pub(super) waiters: NameQueues,
    /// The queues that the present command may have unblocked.
    pub(super) unblocked: Vec<QueueKey>,
    are_all_unblocked: bool,
    pub(super) watches: NameWatches,
    /// `Some` while a script runs.
    savepoint: Option<ScriptSavepoint>,
    pub(super) stats: Arc<ServerStats>,
    pub(crate) writer: u64,
    clock: KeyspaceClock,
    /// A reading of the clock, and the table's time then.
    origin: (Duration, Duration),
    /// The table's time. It stands still during a command, or a transaction.
    pub(super) now: Duration,
    millis: u64,
    last_token: u64,
    /// The last token of the last committed batch.
    committed_token: u64,
    /// The end of a cluster node's lease on this shard. Locks that end by then are not logged.
    horizon: Option<u64>,
    capacity: LogCapacity,
    pub(super) is_closed: bool,
    max_memory: usize,
    /// This table's part of the sum in `stats`.
    memory: usize,
    /// No record has an earlier deadline. The timer has to be woken if a record gets one.
    alarm: u64,
    pub(super) timer: Arc<Notify>,
    /// The waiters have yet to be served at the end of the recovery wait.
    was_recovering: bool,
}

impl Keyspace {
    /// Serves the table from its last committed time on.
    pub(super) fn new(
        mut table: ServerTable,
        policy: Option<LogPolicy>,
        clock: KeyspaceClock,
        max_memory: usize,
        stats: Arc<ServerStats>,
    ) -> Self {
        let now = Duration::from_millis(table.header.time);
        let mut keyspace = Self {
            journal: policy.map(|policy| PendingEffects::new(policy, &mut table)),
            waiters: NameQueues::default(),
            unblocked: vec![],
            are_all_unblocked: false,
            watches: NameWatches::default(),
            savepoint: None,
            stats,
            writer: random(),
            origin: (clock.0(), now),
            clock,
            now,
            millis: table.header.time,
            last_token: table.header.last_token,
            committed_token: 0,
            horizon: None,
            capacity: LogCapacity::Plenty,
            is_closed: false,
            max_memory,
            memory: 0,
            alarm: 0,
            timer: Arc::default(),
            was_recovering: table.header.recovery_end > table.header.time,
            table,
        };
        keyspace.finish();
        keyspace
    }

    /// Gives up the open batch. Call it just before [`end`](Self::end), if the fate of the batch in
    /// flight can still be found out.
    pub(crate) fn abandon(&self) -> Option<FateReporter> {
        self.journal.as_ref().map(PendingEffects::abandon)
    }

    /// Returns the table, and whether it equals the one that the log gives.
    pub(crate) fn end(mut self) -> (ServerTable, bool) {
        let is_settled = self.journal.as_ref().is_none_or(PendingEffects::is_settled);
        (
            std::mem::replace(&mut self.table, ServerTable::new(1)),
            is_settled,
        )
    }

    pub(crate) fn table(&self) -> &ServerTable {
        &self.table
    }

    pub(crate) fn is_durable(&self) -> bool {
        self.journal.is_some()
    }

    pub(crate) fn capacity(&self) -> LogCapacity {
        self.capacity
    }

    /// Also wakes the committer of an idle keyspace, if a rewrite is due at this capacity.
    pub(super) fn set_capacity(&mut self, capacity: LogCapacity) {
        self.capacity = capacity;
        let journal = self.journal.as_ref();
        if let Some(journal) =
            journal.filter(|journal| journal.needs_rewrite(&self.table, capacity))
        {
            journal.work.notify_one();
        }
    }

    pub(crate) fn is_overloaded(&self) -> bool {
        self.journal
            .as_ref()
            .is_some_and(|journal| journal.size() > max_batch(self.max_memory))
    }

    /// The error for all commands, if there is one.
    pub(crate) fn refusal(&self) -> Option<&'static str> {
        match self.capacity {
            LogCapacity::None(refusal) => Some(refusal),
            _ => self.is_overloaded().then_some(LOG_BEHIND),
        }
    }

    /// Whether commands should wait before they add to the open batch.
    pub(super) fn is_congested(&self) -> bool {
        self.journal
            .as_ref()
            .is_some_and(|journal| journal.is_congested(self.capacity))
    }

    /// Refuses all later commands, and drops the waiters. The effects so far still commit, with the
    /// present time.
    pub(crate) fn close(&mut self) {
        if std::mem::replace(&mut self.is_closed, true) {
            return;
        }
        (self.waiters, self.watches) = Default::default();
        if let Some(horizon) = self.horizon.take() {
            let ending = self.table.ending_by(horizon);
            let records =
                ending.flat_map(|(db, entry)| entry.iter().map(move |record| (db, record)));
            let unlogged: Vec<_> = records
                .filter(|(_, record)| !record.is_logged())
                .map(|(db, record)| (db, record.clone()))
                .collect();
            for (db, record) in unlogged {
                self.put(db, record);
            }
        }
        if let Some(journal) = &mut self.journal {
            journal.write_soon();
        }
        self.timer.notify_one();
    }

    /// Serves until that reading of the clock. Until then no other server can open the table, so a
    /// lock that ends earlier need not be logged.
    #[cfg(any(feature = "cluster", test))]
    pub(crate) fn set_horizon(&mut self, reading: Duration) {
        if self.is_closed {
            return;
        }
        if self.horizon.is_none()
            && let Some(journal) = &mut self.journal
        {
            self.last_token = self.last_token.saturating_add(UNLOGGED_TOKENS);
            // Every reply waits for this first batch, which fails if a later keyspace has been
            // opened meanwhile.
            journal.change();
        }
        let horizon = (self.origin.1 + reading.saturating_sub(self.origin.0)).as_millis() as u64;
        self.horizon = self.horizon.max(Some(horizon));
    }

    /// Reads the clock. False if the keyspace serves no more commands.
    pub(super) fn begin(&mut self) -> bool {
        self.now = self
            .now
            .max(self.origin.1 + self.clock.0().saturating_sub(self.origin.0));
        self.millis = self.now.as_millis() as u64;
        !self.is_closed && self.horizon.is_none_or(|horizon| self.millis() < horizon)
    }

    /// Ends a command: serves the waiters that it has unblocked.
    pub(super) fn finish(&mut self) {
        if std::mem::take(&mut self.are_all_unblocked) {
            self.unblocked.extend(self.waiters.keys().cloned());
        }
        // In order: a client that waits for several lists gets an item of the one that was filled
        // first.
        while !self.unblocked.is_empty() {
            for key in std::mem::take(&mut self.unblocked) {
                self.serve_queue(&key);
            }
        }
        self.stats
            .memory
            .update(&mut self.memory, self.table.memory());
    }

    /// The savepoint of the running script. The first call begins it.
    pub(super) fn savepoint(&mut self) -> &mut ScriptSavepoint {
        self.savepoint
            .get_or_insert_with(|| ScriptSavepoint::new(self.journal.as_ref(), self.last_token))
    }

    pub(super) fn has_changed_too_much(&self) -> bool {
        self.savepoint.as_ref().is_some_and(|savepoint| {
            savepoint.added > max_batch(self.max_memory)
                || savepoint.size > max_changes(self.max_memory)
        })
    }

    pub(super) fn script_refusal(&self) -> Option<LockError> {
        self.savepoint.as_ref()?.refusal()
    }

    pub(super) fn take_savepoint(&mut self) -> Option<ScriptSavepoint> {
        self.savepoint.take()
    }

    /// Keeps the changes of a savepoint, or undoes them. Later ones have to be undone first.
    pub(super) fn end_savepoint(&mut self, savepoint: ScriptSavepoint, is_kept: bool) {
        if is_kept {
            savepoint.keep();
        } else {
            savepoint.undo(&mut self.table, self.journal.as_mut());
        }
    }

    pub(crate) fn ticket(&mut self) -> Option<CommitTicket> {
        self.journal.as_mut()?.ticket()
    }

    pub(super) fn millis(&self) -> u64 {
        self.millis
    }

    pub(super) fn deadline(&self, ttl: Option<Duration>) -> u64 {
        ttl.map_or(NEVER, |ttl| millis_up(self.now.saturating_add(ttl)))
    }

    /// The rest of the time for which clients may hold locks that the table lacks.
    pub(crate) fn recovery_wait(&self) -> Duration {
        Duration::from_millis(self.table.header.recovery_end).saturating_sub(self.now)
    }

    /// The holders of a name. Those that have expired are dropped first.
    pub(super) fn entry(&mut self, db: Db, name: &[u8]) -> Option<&NameEntry> {
        if self.millis() >= self.alarm {
            self.expire_all(db, name);
        }
        let entry = self.table.get(db, name)?;
        debug_assert!(entry.earliest().deadline() > self.millis());
        Some(entry)
    }

    fn expire_all(&mut self, db: Db, name: &[u8]) {
        while let Some(record) = self.table.get(db, name).map(NameEntry::earliest)
            && record.deadline() <= self.millis()
        {
            self.expire(db, name, record.token(), record.kind());
        }
    }

    fn expire(&mut self, db: Db, name: &[u8], token: u64, kind: RecordKind) {
        if kind == RecordKind::Expiry {
            self.delete(db, name);
        } else {
            self.remove(db, name, token);
        }
        self.stats.expired.add(1);
    }

    /// Fails unless the memory and the disk can take new records of `size` bytes.
    pub(super) fn admit(&mut self, size: usize) -> Result<(), LockError> {
        let others = (self.stats.memory.get() as usize).saturating_sub(self.memory);
        let excess = (others + self.table.memory() + size).saturating_sub(self.max_memory);
        if excess > self.max_memory / RESERVE {
            return Err(LockError::Memory.report(&self.stats.refusals));
        } else if size > max_batch(self.max_memory) {
            return Err(LockError::TooLarge.report(&self.stats.refusals));
        }
        let refusal = if self.capacity.is_low() {
            Some(LockError::Disk)
        } else {
            (excess > 0).then_some(LockError::Memory)
        };
        if let Some(refusal) = refusal {
            let savepoint = self
                .savepoint
                .as_mut()
                .filter(|savepoint| savepoint.has_reserve);
            let savepoint = savepoint.ok_or_else(|| refusal.report(&self.stats.refusals))?;
            savepoint.overdraft = Some(refusal);
        }
        self.admit_tokens()
    }

    /// Fails unless enough tokens are left for one command.
    pub(super) fn admit_tokens(&self) -> Result<(), LockError> {
        (self.last_token < MAX_TOKEN - UNLOGGED_TOKENS)
            .then_some(())
            .ok_or(LockError::Tokens)
    }

    /// As `admit_many`, for records that are added to those of a name. One command may have to log
    /// all records of a name.
    pub(super) fn admit_to(
        &mut self,
        db: Db,
        name: &[u8],
        size: usize,
        count: usize,
    ) -> Result<(), LockError> {
        if self
            .table
            .get(db, name)
            .is_some_and(|entry| entry.size() + size > max_batch(self.max_memory))
        {
            return Err(LockError::TooManyHolders.report(&self.stats.refusals));
        }
        self.admit_many(size, count)
    }

    /// As `admit`, for `count` new records of `size` bytes in all. Small ones take much more memory
    /// than their bytes.
    pub(super) fn admit_many(&mut self, size: usize, count: usize) -> Result<(), LockError> {
        self.admit(size.saturating_add(count.saturating_sub(1) * RECORD_OVERHEAD))
    }

    /// Fails unless one command may write `size` bytes, even if they only replace others.
    pub(super) fn admit_changes(&self, size: usize) -> Result<(), LockError> {
        if size > max_changes(self.max_memory) {
            return Err(LockError::TooLarge.report(&self.stats.refusals));
        }
        Ok(())
    }

    /// Adds a holder with the next token, and returns that.
    pub(super) fn insert(
        &mut self,
        db: Db,
        name: &[u8],
        value: &[u8],
        kind: RecordKind,
        deadline: u64,
    ) -> u64 {
        let token = self.next_token();
        self.put(db, NameRecord::new(name, value, kind, token, deadline));
        token
    }

    pub(super) fn next_token(&mut self) -> u64 {
        self.stats.granted.add(1);
        self.last_token += 1;
        self.last_token
    }

    pub(super) fn last_token(&self) -> u64 {
        self.last_token
    }

    /// Makes all later tokens higher than `minimum`.
    pub(super) fn raise_tokens(&mut self, minimum: u64) -> Result<(), LockError> {
        if minimum > self.last_token.saturating_add(MAX_RAISE) {
            return Err(LockError::RaiseTooFar);
        }
        if minimum > self.last_token {
            self.last_token = minimum;
            self.journal.as_mut().map(PendingEffects::change);
        }
        Ok(())
    }

    /// Skips the tokens that a restored log may have lost. Every later reply waits until that has
    /// committed.
    pub(crate) fn skip_lost_tokens(&mut self) {
        self.last_token = above_lost_tokens(self.last_token, SystemTime::now());
        self.journal.as_mut().map(PendingEffects::change);
    }

    /// Raises the tokens to the time, in case the log was restored unnoticed.
    pub(super) fn raise_tokens_to_clock(&mut self) {
        self.last_token = self.last_token.max(token_of_time(SystemTime::now()));
        self.journal.as_mut().map(PendingEffects::change);
    }

    /// Adds a record, or replaces the one with its token.
    pub(super) fn put(&mut self, db: Db, mut record: NameRecord) {
        let is_short = self
            .horizon
            .is_some_and(|horizon| record.deadline() <= horizon && record.kind().is_lock())
            && self.last_token < self.committed_token.saturating_add(UNLOGGED_TOKENS);
        // Once the log has a lock, it needs every change of it.
        let was_logged = || {
            let old = self
                .table
                .get(db, record.name())
                .and_then(|entry| entry.with_member(record.value()));
            old.is_some_and(NameRecord::is_logged)
        };
        record.set_logged(!is_short || was_logged());
        if let Some(journal) = self.journal.as_mut().filter(|_| record.is_logged()) {
            journal.change().put(db, &record);
        }
        if record.deadline() < self.alarm {
            self.alarm = record.deadline();
            self.timer.notify_one();
        }
        self.touch(db, record.name());
        let Some(savepoint) = &mut self.savepoint else {
            self.table.put(db, record);
            return;
        };
        let name = record.name().into();
        let token = record.token();
        let size = record.bytes().len();
        let undo = self
            .table
            .put(db, record)
            .map_or(Undo::Remove(name, token), Undo::Put);
        savepoint.add(db, undo, size);
    }

    /// Removes one record. False if it was not there.
    pub(super) fn remove(&mut self, db: Db, name: &[u8], token: u64) -> bool {
        let Some(record) = self.table.remove(db, name, token) else {
            return false;
        };
        if let Some(journal) = self.journal.as_mut().filter(|_| record.is_logged()) {
            journal.change().remove(db, &record);
        }
        self.touch(db % BLOCKED, name);
        if let Some(savepoint) = &mut self.savepoint {
            let size = record.bytes().len();
            savepoint.add(db, Undo::Put(record), size);
        }
        true
    }

    /// Removes all records of a name.
    pub(super) fn delete(&mut self, db: Db, name: &[u8]) {
        let Some(entry) = self.table.delete(db, name) else {
            return;
        };
        if let Some(journal) = self
            .journal
            .as_mut()
            .filter(|_| entry.iter().any(NameRecord::is_logged))
        {
            journal.change().delete(db, name);
        }
        self.touch(db % BLOCKED, name);
        if let Some(savepoint) = &mut self.savepoint {
            savepoint.add(db, Undo::Restore(entry), name.len());
        }
    }

    /// Logs a message, for the subscribers at all nodes of a group.
    pub(crate) fn publish(&mut self, message: &ChannelMessage) {
        if let Some(journal) = &mut self.journal {
            journal.change().publish(message);
        }
    }

    pub(crate) fn log_receipt(&mut self, receipt: &ReplyReceipt<'_>) {
        if let Some(journal) = &mut self.journal {
            journal.change().receipt(receipt);
        }
    }

    /// A counter that rises with each effect that is logged.
    pub(crate) fn changes(&self) -> u64 {
        self.journal.as_ref().map_or(0, |journal| journal.changes)
    }

    /// Notifies the watches and the waiters of a name of a change.
    pub(super) fn touch(&mut self, db: Db, name: &[u8]) {
        match &mut self.savepoint {
            Some(savepoint) => savepoint.touched.extend(self.watches.get(db, name)),
            None => self.watches.touch(db, name),
        }
        if !self.waiters.is_empty() {
            let keys = [false, true].map(|is_pop| (db, name.to_vec(), is_pop));
            self.unblocked
                .extend(keys.into_iter().filter(|key| self.waiters.has(key)));
        }
    }

    /// Deletes everything in a database, or in all. The scripts stay.
    pub(crate) fn clear(&mut self, db: Option<u32>) {
        let is_selected = |of: Db| db.is_none_or(|db| of % BLOCKED == Db::from(db));
        let touched = self
            .watches
            .matching(|of, name| is_selected(of) && self.table.get(of, name).is_some());
        match &mut self.savepoint {
            Some(savepoint) => savepoint.touched.extend(touched),
            None => touched.for_each(|watch| watch.set()),
        }
        let selected: Vec<_> = self
            .table
            .databases()
            .map(|usage| usage.db)
            .filter(|of| is_selected(*of))
            .collect();
        for of in selected {
            self.clear_one(of);
        }
        self.are_all_unblocked = true;
    }

    fn clear_one(&mut self, db: Db) {
        let Some(database) = self.table.clear(db) else {
            return;
        };
        if let Some(journal) = &mut self.journal {
            journal.change().clear(db);
        }
        match &mut self.savepoint {
            Some(savepoint) => {
                let size = database.empty_memory();
                savepoint.add(db, Undo::Refill(database), size);
            }
            None => database.discard(),
        }
    }

    /// The source of a script that was [stored](Self::store_script).
    pub(crate) fn script(&self, sha: &[u8]) -> Option<&[u8]> {
        Some(self.table.get(SCRIPTS, sha)?.first().value())
    }

    /// Stores a script for later servers, unless a limit is reached: clients load a missing script
    /// again.
    pub(crate) fn store_script(&mut self, sha: &[u8], source: &[u8]) {
        if self.script(sha).is_none()
            && self.table.size(SCRIPTS) + source.len() <= max_batch(self.max_memory)
            && self.admit(source.len()).is_ok()
        {
            self.put(
                SCRIPTS,
                NameRecord::new(sha, source, RecordKind::Exclusive, 0, NEVER),
            );
        }
    }

    pub(crate) fn clear_scripts(&mut self) {
        self.clear_one(SCRIPTS);
    }

    /// Drops some of the expired locks. True if there may be more.
    pub(crate) fn sweep(&mut self) -> bool {
        for _ in 0..SWEEP_BATCH {
            // A larger batch would use up the reserve of a full disk.
            if self.capacity != LogCapacity::Plenty && self.is_congested() {
                break;
            }
            let Some((db, record)) = self
                .table
                .earliest()
                .filter(|(_, record)| record.deadline() <= self.millis())
            else {
                return false;
            };
            let name = record.name().to_vec();
            let token = record.token();
            let kind = record.kind();
            self.expire(db, &name, token, kind);
        }
        true
    }

    /// Does the work that is due. Returns the time until there is more.
    pub(super) fn maintain(&mut self) -> Duration {
        if !self.begin() || matches!(self.capacity, LogCapacity::None(_)) || self.is_congested() {
            return SWEEP_INTERVAL;
        }
        let has_more = self.sweep();
        if self.was_recovering && self.recovery_wait().is_zero() {
            self.was_recovering = false;
            self.are_all_unblocked = true;
            self.journal.as_mut().map(PendingEffects::write_soon);
        }
        self.finish();
        if self.is_tick_due() {
            self.journal.as_mut().map(PendingEffects::write_soon);
        }
        let earliest = self
            .table
            .earliest()
            .map_or(NEVER, |(_, record)| record.deadline());
        let recovery_end = if self.was_recovering {
            self.table.header.recovery_end
        } else {
            NEVER
        };
        self.alarm = earliest.min(recovery_end).min(self.millis() + TICK);
        let pause = Duration::from_millis(self.alarm).saturating_sub(self.now);
        if has_more || !self.waiters.is_empty() {
            pause
        } else {
            pause.max(SWEEP_INTERVAL)
        }
    }

    fn is_tick_due(&self) -> bool {
        let age = self.millis().saturating_sub(self.table.header.time);
        // A cluster's store keeps every write for a while. So the time is committed less often, and
        // a failover may extend a lock by an eighth of its remaining TTL.
        let interval = match self.horizon {
            Some(horizon) => self
                .table
                .deadline_after(horizon)
                .map(|deadline| deadline.saturating_sub(self.millis()) / 8),
            None => (self.was_recovering || self.table.earliest().is_some()).then_some(0),
        };
        interval.is_some_and(|interval| age >= interval.max(TICK))
    }

    /// Closes the open batch, if it is needed.
    pub(super) fn next_batch(&mut self) -> Option<(Closed, u64)> {
        self.begin();
        let header = BatchHeader {
            writer: self.writer,
            time: self.millis(),
            last_token: self.last_token,
            recovery_end: self.table.header.recovery_end,
            ..BatchHeader::default()
        };
        let journal = self.journal.as_mut()?;
        let capacity = (!self.is_closed).then_some(self.capacity);
        let batch = journal.close(&mut self.table, header, capacity)?;
        Some((batch, self.table.header.last_token))
    }

    /// The log has the batches up to that number, and the last of them has that token.
    pub(super) fn committed(&mut self, number: u64, last_token: u64) {
        self.committed_token = last_token;
        if self.capacity != LogCapacity::Plenty {
            // The sweep may be waiting for this.
            self.timer.notify_one();
        }
        if let Some(journal) = &mut self.journal {
            journal.committed(number);
        }
    }
}

impl Drop for Keyspace {
    fn drop(&mut self) {
        self.stats.memory.update(&mut self.memory, 0);
    }
}
