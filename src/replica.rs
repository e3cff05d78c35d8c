//! The lock manager as a deterministic state machine, to be replicated by a log.
//!
//! Only [`apply`](Replica::apply) changes a [`Replica`]. It takes a [`Command`], the time of the
//! command, and its index in the log. The same log gives the same outcomes, the same tokens and the
//! same [checkpoints](Replica::checkpoint), byte for byte, on every replica. This holds if one
//! replica has applied the whole log and another one was restored from a checkpoint. It does not
//! depend on the threads, on the memory, or on how often the tables have grown and shrunk.
//!
//! A replica has no consensus protocol, no clock and no thread of its own.
//!
//! This is a [low-level interface](crate::manual::low_level). **Most systems should use a
//! [`LogReplica`](crate::manual::own_log) instead.** A `Replica` costs a log entry for each
//! command, and has no waiters, transactions, ranges or shards. It holds at most 1,048,576 leases.
//! Use it if each replica has to know each answer: because your state machine checks a lock as it
//! applies a write, or because any replica may propose a command.
//!
//! Stored commands and outcomes are in format 1, which all later versions read.
//!
//! # With Raft, or another replicated log
//!
//! ## Time
//!
//! The leader stores a time in the log with each command that it *proposes*. Every replica applies
//! the command at that time, and reads no clock. A replica's time is monotonic: it applies a
//! command with an earlier time at the latest time so far.
//!
//! A new leader continues from the last committed time. Once it has applied all entries of earlier
//! Raft terms, it notes [`Replica::now`] and its monotonic clock. For the rest of its Raft term, it
//! proposes that time plus the time that has elapsed on its clock. So a failover makes leases
//! longer, by the time from the last committed command to the takeover, and never shorter (I3).
//!
//! ```
//! use std::time::{Duration, Instant};
//! use tenure::replica::{Command, Replica};
//! use tenure::{HashSeed, OwnerId, Timestamp};
//!
//! // An entry of the last leader.
//! let mut replica = Replica::new(HashSeed::new(7))?;
//! let acquire = Command::acquire(replica.key("a"), OwnerId(1), Duration::from_secs(3600));
//! replica.apply(&acquire, Timestamp::from_nanos(500), 1)?;
//!
//! // Once in a Raft term, at the takeover.
//! let (committed, takeover) = (replica.now(), Instant::now());
//! // For each proposal of that Raft term.
//! let time = committed.saturating_add(takeover.elapsed());
//!
//! replica.apply(&Command::Advance, time, 2)?;
//! assert!(replica.holder("a").is_some());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Never propose the reading of a clock, or a time that was computed in an earlier Raft term.
//! Either may be ahead of the log. Leases would then end early by the difference, and a jump can't
//! be undone.
//!
//! The log's time falls behind real time with each failover, so a holder can't compare a deadline
//! with its own clock. It counts the TTL from the moment it sent the request, less a margin for
//! clock drift.
//!
//! Time counts in nanoseconds from zero, and ends at [`Replica::end`]: after 136 years, with the
//! default tick of 1 ms.
//!
//! ## Expiry
//!
//! A lease is over for every command with a time at its deadline or later. While leases are held
//! and there are no other commands, let the leader propose [`Command::Advance`] periodically. A
//! failover loses the time that was not committed, so repeated elections could otherwise keep a
//! lease from ending. The command also frees the memory of expired leases.
//!
//! Lock-delays and minimum holds run on the same time, but [`Replica::is_empty`] does not count
//! them. If you use them, propose the command even when no lease is held.
//!
//! ## Tokens
//!
//! The fencing token of a grant is the log index of its command. So all replicas agree on it,
//! whatever their history. It rises with each grant of every key, through snapshots, restarts and
//! leader changes (I2). A resource needs nothing else to reject a former holder.
//!
//! ## Snapshots
//!
//! A snapshot is a [`Checkpoint`], which contains the last log index. Install it with
//! [`Replica::from_checkpoint`]. It also contains the options and the [`HashSeed`], on which all
//! replicas have to agree.
//!
//! ## The same settings
//!
//! Replicas with different settings make different keys of one name, and so name different holders.
//! **Let each new leader propose [`Replica::settings_check`] first**, once it has applied all
//! earlier entries. A replica that differs fails there with [`ReplicaError::Mismatch`], and applies
//! nothing more. No other command shows the difference.
//!
//! ## Lost responses and retries
//!
//! The [`Outcome`] of a command is the response to its client. If the response is lost, the client
//! has to find out what happened:
//!
//! - *An exclusive lease was acquired.* A retry is [`Refused`](Outcome::Refused) as
//!   [`Held`](Refusal::Held) by the client's own owner. **The client must not work under that
//!   token**: the lease may be an earlier one of that owner, whose release is still on its way. If
//!   the client uses each owner for one request only, it can release that token, and ask again.
//! - *A shared lease or a permit was acquired.* A second attempt grants another one.
//! - *A reentrant lease was entered or left.* A second attempt enters or leaves it once more.
//! - *A lease was upgraded.* A second attempt returns [`NotHeld`](Outcome::NotHeld), since the
//!   lease has a new token.
//!
//! In the last three cases, call [`holders`](Replica::holders) first, or deduplicate requests in
//! the log by request ids.
//!
//! ## Reads
//!
//! [`holder`](Replica::holder) returns the state after the last command that this replica has
//! applied, which is stale on a follower or a deposed leader. For a linearizable read, have the log
//! confirm the read (a read index), or let the resource check the token.
//!
//! # Cost
//!
//! A command takes the lock of its key's queue, and its time does not depend on the number of
//! leases. On a key with many holders it takes time logarithmic in their number, and a revocation
//! takes linear time. A replica needs as much memory as a manager.

mod applying;
mod command;
mod limits;
mod outcome;
mod settings;

use std::fmt;
use std::time::Duration;

use self::applying::Failed;
pub use self::command::Command;
pub use self::limits::ReplicaOptions;
use self::limits::{MOST_LEASES, builder, check, end, max_ttl};
pub use self::outcome::{Outcome, Refusal, ReplicaError};
use crate::checkpoint::{Checkpoint, Log, RestoreError};
use crate::clock::ManualClock;
use crate::engine::checkpoint::save;
use crate::engine::{Engine, MAX_AT_LEAST};
use crate::error::BuildError;
use crate::manager::LockManager;
use crate::snapshot::Holder;
use crate::table::TokenOrigin;
use crate::types::{HashSeed, Key, Timestamp, ToKey, Token};

/// A lock manager as a deterministic state machine; see the [module](self).
///
/// To replicate locks through a log, prefer a [`LogReplica`](crate::node::LogReplica), unless each
/// replica has to compute each answer.
///
/// ```
/// use std::time::Duration;
/// use tenure::replica::{Command, Outcome, Refusal, Replica};
/// use tenure::{HashSeed, OwnerId, Timestamp};
///
/// // The same on every replica: the seed, and the log of commands with their times.
/// let seed = HashSeed::new(7);
/// let mut replica = Replica::new(seed)?;
/// let key = replica.key("orders/42");
/// let acquire = |owner| Command::acquire(key, OwnerId(owner), Duration::from_secs(10));
/// let at = |secs: u64| Timestamp::from_nanos(secs * 1_000_000_000);
///
/// let Outcome::Granted { token, .. } = replica.apply(&acquire(1), at(100), 17)? else {
///     panic!("the key is free");
/// };
/// assert_eq!(token.get(), 17);
/// let refused = replica.apply(&acquire(2), at(101), 18)?;
/// assert!(matches!(refused, Outcome::Refused(Refusal::Held { owner: OwnerId(1), .. })));
///
/// // Another replica joins, by a snapshot, and continues with the log.
/// let mut other = Replica::from_checkpoint(&replica.checkpoint())?;
/// assert_eq!(other.last_applied(), 18);
/// let release = Command::release(key, token);
/// assert_eq!(other.apply(&release, at(102), 19)?, replica.apply(&release, at(102), 19)?);
/// assert_eq!(other.checkpoint(), replica.checkpoint());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Replica {
    locks: LockManager,
    clock: ManualClock,
    now: Timestamp,
    end: Timestamp,
    max_ttl: Duration,
    last_applied: u64,
    max_leases: usize,
    /// The setting in which this replica was found to differ from its log.
    mismatch: Option<&'static str>,
}

/// # Applying a log
impl Replica {
    /// Creates a replica at the start of the log, with the default options.
    ///
    /// # Errors
    ///
    /// [`BuildError::OutOfMemory`] if there is no memory for its tables.
    ///
    /// ```
    /// use tenure::HashSeed;
    /// use tenure::replica::Replica;
    ///
    /// let replica = Replica::new(HashSeed::new(7))?;
    /// assert!(replica.is_empty());
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    pub fn new(seed: HashSeed) -> Result<Self, BuildError> {
        Self::with_options(seed, ReplicaOptions::default())
    }

    /// Creates a replica at the start of the log, with other options.
    ///
    /// # Errors
    ///
    /// [`BuildError::MaxKeys`] and [`BuildError::Tick`] if an option is out of its range, and
    /// [`BuildError::OutOfMemory`] if there is no memory for its tables.
    ///
    /// ```
    /// use tenure::HashSeed;
    /// use tenure::replica::{Replica, ReplicaOptions};
    ///
    /// let options = ReplicaOptions::new().max_leases(10);
    /// let replica = Replica::with_options(HashSeed::new(7), options)?;
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    pub fn with_options(seed: HashSeed, options: ReplicaOptions) -> Result<Self, BuildError> {
        let max_leases = options.max_leases;
        let tick = options.tick;
        if !(1..=MOST_LEASES).contains(&max_leases) {
            return Err(BuildError::MaxKeys {
                max_keys: max_leases,
                limit: MOST_LEASES,
            });
        }
        let clock = ManualClock::new();
        let locks = builder(&clock, tick, max_leases)
            .key_seed(seed)
            .origin(TokenOrigin {
                floor: Token::NONE,
                exact: true,
            })
            .build()?;
        Ok(Self::assemble(locks, clock, Timestamp::ZERO, 0, max_leases))
    }

    /// Applies the command with index `log_index` of the log, at the time `now`, and returns its
    /// outcome.
    ///
    /// If an earlier command had a later time, that time is used. Leases with a deadline at that
    /// time or earlier are over before the command. Every command has an outcome, even an invalid
    /// one, and it is the same on every replica.
    ///
    /// Indices may be skipped, for example those of log entries that are no commands.
    ///
    /// # Errors
    ///
    /// - [`ReplicaError::Applied`] if the index is not above that of the last command. Nothing has
    ///   changed.
    /// - [`ReplicaError::LogIndex`] if the index can't be a token. Nothing has changed.
    /// - [`ReplicaError::Mismatch`] if this command or an earlier one is the
    ///   [`settings_check`](Self::settings_check) of a replica with other settings.
    /// - [`ReplicaError::OutOfMemory`] if this replica has no memory; others may have applied the
    ///   command. At most the time has advanced. Apply the command again once there is memory, and
    ///   no other one before it.
    ///
    /// ```
    /// use tenure::{HashSeed, Timestamp};
    /// use tenure::replica::{Command, Outcome, Replica, ReplicaError};
    ///
    /// let mut replica = Replica::new(HashSeed::new(7))?;
    /// let advance = |replica: &mut Replica, index| {
    ///     replica.apply(&Command::Advance, Timestamp::from_nanos(1), index)
    /// };
    /// assert_eq!(advance(&mut replica, 1), Ok(Outcome::Advanced));
    /// let again = ReplicaError::Applied { log_index: 1, last_applied: 1 };
    /// assert_eq!(advance(&mut replica, 1), Err(again));
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    pub fn apply(
        &mut self,
        command: &Command,
        now: Timestamp,
        log_index: u64,
    ) -> Result<Outcome, ReplicaError> {
        if !(1..=MAX_AT_LEAST.0).contains(&log_index) {
            return Err(ReplicaError::LogIndex { log_index });
        }
        if log_index <= self.last_applied {
            return Err(ReplicaError::Applied {
                log_index,
                last_applied: self.last_applied,
            });
        }
        self.check_settings(command)?;
        self.now = self.now.max(now).min(self.end);
        self.clock.set(self.now);
        // Without this, an expired lease would count until it is reclaimed, and that moment depends
        // on this replica's history.
        self.engine().expiry().advance();
        let outcome = match self.run(command, log_index) {
            Ok(outcome) => outcome,
            Err(Failed::Refused(refusal)) => Outcome::Refused(refusal),
            Err(Failed::NotHeld) => Outcome::NotHeld,
            Err(Failed::OutOfMemory) => return Err(ReplicaError::OutOfMemory),
        };
        self.last_applied = log_index;
        Ok(outcome)
    }

    fn engine(&self) -> &Engine {
        self.locks.engine()
    }

    /// Returns the key of a name, for a [`Command`].
    ///
    /// ```
    /// use tenure::{HashSeed, ToKey};
    /// use tenure::replica::Replica;
    ///
    /// let seed = HashSeed::new(7);
    /// let name = "a name of more than fifteen bytes";
    /// assert_eq!(Replica::new(seed)?.key(name), name.to_key(&seed));
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    #[must_use]
    pub fn key(&self, key: impl ToKey) -> Key {
        self.locks.key(key)
    }

    /// Returns a command that stops each replica with another seed, key hash or option.
    ///
    /// Such a replica would make other keys of long names and tuples, and so name other holders.
    /// Let each new leader propose this first, once it has applied all earlier entries. The first
    /// check in the log then decides: a replica that differs stops there, and can't lead.
    ///
    /// ```
    /// use tenure::replica::{Replica, ReplicaError};
    /// use tenure::{HashSeed, Timestamp};
    ///
    /// let leader = Replica::new(HashSeed::new(7))?;
    /// let mut follower = Replica::new(HashSeed::new(8))?;
    /// let applied = follower.apply(&leader.settings_check(), Timestamp::ZERO, 1);
    /// assert!(matches!(applied, Err(ReplicaError::Mismatch { .. })));
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    #[must_use]
    pub fn settings_check(&self) -> Command {
        Command::CheckSettings {
            keys: self.fingerprint(),
            tick: self.locks.tick(),
            max_leases: self.max_leases as u64,
        }
    }
}

/// # Queries
impl Replica {
    /// Returns the live lease of `key` after the last command, if there is one. Of several leases,
    /// returns the one that lasts longest.
    ///
    /// ```
    /// use tenure::HashSeed;
    /// use tenure::replica::Replica;
    ///
    /// assert_eq!(Replica::new(HashSeed::new(7))?.holder("a"), None);
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    #[must_use]
    pub fn holder(&self, key: impl ToKey) -> Option<Holder> {
        self.locks.longest_holder(self.locks.key(&key))
    }

    /// Returns the live leases of `key` after the last command, in the order of their tokens.
    ///
    /// ```
    /// use tenure::HashSeed;
    /// use tenure::replica::Replica;
    ///
    /// assert!(Replica::new(HashSeed::new(7))?.holders("a").is_empty());
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    #[must_use]
    pub fn holders(&self, key: impl ToKey) -> Vec<Holder> {
        self.locks.all_holders(self.locks.key(&key))
    }

    /// Returns the number of leases that are held after the last command.
    ///
    /// ```
    /// use tenure::HashSeed;
    /// use tenure::replica::Replica;
    ///
    /// assert_eq!(Replica::new(HashSeed::new(7))?.len(), 0);
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    #[must_use]
    pub fn len(&self) -> usize {
        self.locks.len()
    }

    /// Returns `true` if no lease is held.
    ///
    /// ```
    /// use tenure::HashSeed;
    /// use tenure::replica::Replica;
    ///
    /// assert!(Replica::new(HashSeed::new(7))?.is_empty());
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.locks.is_empty()
    }

    /// Returns the index of the last applied command, or 0 if there was none.
    ///
    /// ```
    /// use tenure::{HashSeed, Timestamp};
    /// use tenure::replica::{Command, Replica};
    ///
    /// let mut replica = Replica::new(HashSeed::new(7))?;
    /// replica.apply(&Command::Advance, Timestamp::ZERO, 3)?;
    /// assert_eq!(replica.last_applied(), 3);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn last_applied(&self) -> u64 {
        self.last_applied
    }

    /// Returns the latest time of all applied commands.
    ///
    /// ```
    /// use tenure::{HashSeed, Timestamp};
    /// use tenure::replica::{Command, Replica};
    ///
    /// let mut replica = Replica::new(HashSeed::new(7))?;
    /// replica.apply(&Command::Advance, Timestamp::from_nanos(100), 1)?;
    /// replica.apply(&Command::Advance, Timestamp::from_nanos(90), 2)?;
    /// assert_eq!(replica.now(), Timestamp::from_nanos(100));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the latest possible deadline of a lease.
    ///
    /// It is 2^42 ticks from zero, less a fortieth, or as many ticks as fit into 64 bits of
    /// nanoseconds. With a tick of 1 ms, that is 136 years. The replica's time stops there, and all
    /// requests for leases are refused as [`EndOfTime`](Refusal::EndOfTime).
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::{HashSeed, Timestamp};
    /// use tenure::replica::Replica;
    ///
    /// let replica = Replica::new(HashSeed::new(7))?;
    /// let years = Duration::from_secs(136 * 365 * 24 * 3600);
    /// assert!(replica.end() > Timestamp::ZERO.saturating_add(years));
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    #[must_use]
    pub fn end(&self) -> Timestamp {
        self.end
    }
}

/// # Checkpoints
impl Replica {
    /// Returns the complete state, for [`from_checkpoint`](Self::from_checkpoint).
    ///
    /// It is the same, byte for byte, on every replica that has applied the same log up to the same
    /// index. Takes time linear in the number of leases and buckets.
    ///
    /// ```
    /// use tenure::HashSeed;
    /// use tenure::replica::Replica;
    ///
    /// let checkpoint = Replica::new(HashSeed::new(7))?.checkpoint();
    /// assert_eq!(checkpoint.last_applied(), Some(0));
    /// # Ok::<(), tenure::BuildError>(())
    /// ```
    #[must_use]
    pub fn checkpoint(&self) -> Checkpoint {
        let mut content = save(self.engine());
        // The table's own floor depends on how often it was resized.
        content.floor = Token(self.last_applied);
        content.log = Some(Log {
            last_applied: self.last_applied,
            max_leases: self.max_leases as u32,
        });
        Checkpoint::new(content)
    }

    /// Creates a replica from a checkpoint of another one, at the same index of the log.
    ///
    /// # Errors
    ///
    /// - [`RestoreError::NotOfAReplica`] if the checkpoint is of a manager.
    /// - [`RestoreError::Replica`] if no replica can be in such a state.
    /// - [`RestoreError::NoRoom`] and [`RestoreError::Build`] if there is not enough memory.
    ///
    /// ```
    /// use tenure::HashSeed;
    /// use tenure::replica::Replica;
    ///
    /// let replica = Replica::new(HashSeed::new(7))?;
    /// let other = Replica::from_checkpoint(&replica.checkpoint())?;
    /// assert_eq!(other.checkpoint(), replica.checkpoint());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn from_checkpoint(checkpoint: &Checkpoint) -> Result<Self, RestoreError> {
        let content = checkpoint.content();
        let log = content.log.ok_or(RestoreError::NotOfAReplica)?;
        let now = checkpoint.now();
        let max_leases = log.max_leases as usize;
        check(checkpoint, log)?;
        let clock = ManualClock::new();
        clock.set(now);
        let origin = TokenOrigin {
            floor: Token(log.last_applied),
            exact: true,
        };
        let locks = builder(&clock, checkpoint.tick(), max_leases).restore_from(
            checkpoint,
            Duration::ZERO,
            origin,
        )?;
        Ok(Self::assemble(
            locks,
            clock,
            now,
            log.last_applied,
            max_leases,
        ))
    }

    fn assemble(
        locks: LockManager,
        clock: ManualClock,
        now: Timestamp,
        last_applied: u64,
        max_leases: usize,
    ) -> Self {
        let tick = locks.tick();
        Self {
            locks,
            clock,
            now,
            end: end(tick),
            max_ttl: max_ttl(tick),
            last_applied,
            max_leases,
            mismatch: None,
        }
    }
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica")
            .field("last_applied", &self.last_applied)
            .field("now", &self.now)
            .field("leases", &self.len())
            .finish_non_exhaustive()
    }
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
