//! The simulator. It has three parts, and `cases.rs` makes their runs from seeds.
//!
//! - [`load`] gives servers and disks a finite capacity, and judges rates, waits and deadlocks.
//! - [`remote`] judges remote callers only by what they were told, through any failover.
//! - [`run`] runs one script of local callers on every subject, and compares each answer and each
//!   lock with one specification. The rest of this comment is about that.
//!
//! The fuzz target `simulation` runs the last two too.
//!
//! | file | job |
//! |---|---|
//! | `script.rs`, `layout.rs` | the operations of a run; its keys and spans |
//! | `spec.rs`, `waits.rs`, `shortages.rs` | the specification of locks, and of requests |
//! | `cluster.rs`, `shards.rs` | the nodes; the consensus |
//! | `logs.rs`, `durability.rs`, `failovers.rs` | journals: logs, promises, changes of leaders |
//! | `entries.rs` | what a `LogReplica` has proposed |
//! | `world.rs`, `compare.rs` | time and waiters; the comparison with the specification |
//! | `leases.rs`, `groups.rs`, `sets.rs`, `transactions.rs`, `wakers.rs` | the callers |
//! | `replica.rs` | the operations that a `Replica` has commands for |
//!
//! # A guard whose shard leaves
//!
//! All guards are local. One whose shard has left confirms nothing more, and never says that a live
//! lock is over. Its release, rollback or drop leaves that lock in place. The lock lives on with
//! its token, holds and deadline. The script goes on by token, or resumes it in a new transaction.
//!
//! # What a move excuses
//!
//! [`Subject::Moves`] and [`Subject::Still`] have to give the same answers, with tokens compared by
//! their order. A freeze of that run lasts for any number of operations and ticks. These are the
//! only excuses:
//!
//! - No time passes between an export and its import or thaw. An import would add it to each lock.
//! - A frozen shard refuses new requests and calls by token. They are left out of both runs.
//! - A frozen shard answers no waiter. It is thawed in the tick in which one is due an answer.
//! - A guard ends when its shard leaves. So both runs detach it before the move, and cancel its
//!   wait. They abort a transaction that may be wounded: a wound ends its locks on one node only.
//! - A guard gets new locks only on its own node. A range is waited for within one shard, and
//!   `acquire_all` is called on one node. Other such calls are left out of both runs.
//! - A waiter is told `NotServed` when the old node closes the shard. It asks the new node, in the
//!   old order. There it may pass other waiters than before, so a lock that may pass a waiter of
//!   its key is left out.
//! - No node sees a cycle that spans several, and without ages the victim of a cycle is not
//!   specified. A lock that would close such a cycle is left out. If one forms in another way, the
//!   comparison ends there. So it is with a cycle that a timer finds: through a permit, or through
//!   two transactions of one owner.
//! - It is not specified which of several younger holders of permits is wounded. The comparison
//!   ends there too.
//!
//! # What a fault excuses
//!
//! - The time between export and import is added to each lock. The locks of a transaction or
//!   session that has moved may last for up to a TTL from any later moment.
//! - A call is unconfirmed only if a shard that it touches is exported or has left, or a term has
//!   lapsed. It may then take effect on the locks that its node still has.
//! - A guard need not find a lock that has come back to its node. One that a transaction or session
//!   has given up meanwhile may end there.
//! - A waiter of a shard that has moved, and is not closed yet, may make another request the victim
//!   of a cycle.
//! - A crash or a takeover ends the locks and delays of its shards.
//! - A transaction may be wounded for a lock whose release was not confirmed. Its locks on other
//!   nodes may then end too.
//! - A lock that a transaction has given up need not count as part of a cycle.
//!
//! # What a journal excuses
//!
//! A failover after a flush counts as a move of all shards of the log, and has the same excuses.
//! These come on top:
//!
//! - A takeover adds the lag of its replica to each lock and delay. In a run that is compared, no
//!   time passes during a lag.
//! - On a slow log, a wait may last for 16 times its replica's last commit.
//! - After a timeout, any later wait may fail at once. A `prepare` without an answer is retried
//!   when the logs are at rest.
//! - A wait for a journal may fail in any way if its holder was not in force, or was asked on a
//!   node that did not have its locks.
//! - A guard's wait is `NotServed` while its shard is handed over.
//! - A trial takeover need not have a lock that its node renews, or that may have been released. It
//!   compares the mode only of a lock with one entry. A lock that had expired at the last cut may
//!   last for the lag.
//! - The specification can't go back in time. So after a failover without a flush, the new leader
//!   and the holders are checked, and the comparison starts that log afresh. A transaction that
//!   has asked for a lock there may be over. The remote callers go on with what is left.
//! - An `acquire_all` is cancelled before its node succeeds itself.

#![allow(
    missing_docs,
    missing_debug_implementations,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    clippy::must_use_candidate,
    clippy::new_without_default,
    clippy::return_self_not_must_use,
    reason = "only tests call it, and a panic fails them"
)]

pub mod cases;
mod cluster;
mod compare;
mod durability;
mod entries;
mod failovers;
mod groups;
pub mod layout;
mod leases;
pub mod load;
mod logs;
pub mod remote;
mod replica;
pub mod script;
mod sets;
mod shards;
mod shortages;
mod spec;
mod transactions;
mod waits;
mod wakers;
mod world;

pub use tenure_test_support::seeds::Notes;

use self::script::{Script, Setting, Terms};
use self::world::World;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Subject {
    /// A plain manager.
    Manager,
    Replica,
    /// Three nodes with slow moves, lapsing terms and crashes.
    Faults,
    /// Three healthy nodes whose shards move, split and merge.
    Moves,
    /// One healthy node with one shard. It runs the operations that `Moves` has run.
    Still,
    /// `Faults` with two logs, which are slow and lose, duplicate and damage entries. Leaders
    /// fail with and without a flush.
    JournaledFaults,
    /// `Moves` with two logs. Leaders fail after a flush.
    JournaledMoves,
}

pub const SUBJECTS: [Subject; 6] = [
    Subject::Manager,
    Subject::Replica,
    Subject::Moves,
    Subject::Faults,
    Subject::JournaledMoves,
    Subject::JournaledFaults,
];

impl Subject {
    pub fn has_journals(self) -> bool {
        matches!(self, Self::JournaledFaults | Self::JournaledMoves)
    }

    fn has_moves(self) -> bool {
        matches!(self, Self::Faults | Self::Moves)
    }
}

/// Panics if the subject does what the specification does not allow.
pub fn run(script: &Script, subject: Subject) -> Notes {
    let Script {
        mut setting,
        ref operations,
    } = *script;
    setting.has_journals = subject.has_journals();
    match subject {
        Subject::Replica => replica::run(setting, operations),
        Subject::Manager => {
            World::run(
                Setting {
                    terms: Terms::None,
                    ..setting
                },
                subject,
                operations,
            )
            .notes
        }
        Subject::Faults | Subject::JournaledFaults => {
            World::run(setting, Subject::Faults, operations).notes
        }
        Subject::Moves | Subject::JournaledMoves | Subject::Still => {
            // The limit of a shard depends on its span.
            let setting = Setting {
                max_leases: None,
                ..setting
            };
            let moved = World::run(setting, Subject::Moves, operations);
            let operations: Vec<_> = moved
                .history
                .iter()
                .map(|record| record.operation)
                .collect();
            let has_journals = false;
            let still = World::run(
                Setting {
                    has_journals,
                    ..setting
                },
                Subject::Still,
                &operations,
            );
            for (moved, still) in moved.history.iter().zip(&still.history) {
                assert_eq!(moved, still, "the answers differ with moves and without");
            }
            assert_eq!(moved.history.len(), still.history.len());
            moved.notes
        }
    }
}
