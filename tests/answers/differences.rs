//! The answers that differ from those of a release, and why.

use super::program::Fact::{
    self, After, AfterTtl, AfterUndoneUpgrade, Follows, HasJournals, HasNoRecord, Is, NamesNoSpan,
    ReleaseSaid, ServesAllKeys, ServesNoKey, ServesSomeKeys, ShardHasLeft,
};
use super::script::Event::{Failover, Move, Wound};
use super::script::Kind::{SessionById, TransactionById};
use super::script::Order::{Commit, Prepare, Rollback};

pub(super) struct Difference {
    pub(super) reason: &'static str,
    pub(super) releases: &'static [&'static str],
    /// All of these hold for the call.
    pub(super) facts: &'static [Fact],
    /// Each has the form `call: old -> new`.
    pub(super) changes: &'static [&'static str],
    /// Further changes that one of those causes later in the same program.
    pub(super) sequels: &'static [&'static str],
}

pub(super) const DIFFERENCES: &[Difference] = &[
    // The old answer was wrong.
    Difference {
        reason: "A participant without locks was sent elsewhere for ever.",
        releases: &["0.3.0"],
        facts: &[
            Is(TransactionById),
            NamesNoSpan,
            ServesSomeKeys,
            HasNoRecord,
        ],
        changes: &[
            "keep_alive: NotServed -> Unknown",
            "keep_alive: NotServed -> Ok",
            "rollback: NotServed -> Ok",
            "prepare: NotServed -> Ok",
            "commit: NotServed -> Ok",
            "abort: NotServed -> Ok",
        ],
        sequels: &["abort: NotServed -> Ended", "keep_alive: Aborted -> Ended"],
    },
    Difference {
        reason: "The same, if its requests were refused or its commit has left with its shard.",
        releases: &["0.3.0"],
        facts: &[
            Is(TransactionById),
            NamesNoSpan,
            ServesSomeKeys,
            ShardHasLeft,
        ],
        changes: &["commit: NotServed -> Ok", "abort: NotServed -> Ended"],
        sequels: &["keep_alive: Aborted -> Ended"],
    },
    Difference {
        reason: "A heartbeat called a part over that had just been prepared without locks.",
        releases: &["0.3.0"],
        facts: &[
            Is(TransactionById),
            NamesNoSpan,
            ServesAllKeys,
            HasNoRecord,
            Follows(Prepare),
        ],
        changes: &["keep_alive: Unknown -> Ok"],
        sequels: &[],
    },
    Difference {
        reason: "A session before its first lease was sent elsewhere for ever.",
        releases: &["0.3.0"],
        facts: &[Is(SessionById), NamesNoSpan, ServesSomeKeys, HasNoRecord],
        changes: &[
            "keep_alive: NotServed -> Ok",
            "is_live: false -> true",
            "close: NotServed -> Ok",
        ],
        sequels: &[],
    },
    Difference {
        reason: "A session before its first lease was called over.",
        releases: &["0.3.0"],
        facts: &[Is(SessionById), NamesNoSpan, ServesAllKeys, HasNoRecord],
        changes: &["keep_alive: Over -> Ok", "is_live: false -> true"],
        sequels: &[],
    },
    Difference {
        reason: "An expired session was sent elsewhere for ever.",
        releases: &["0.3.0"],
        facts: &[Is(SessionById), NamesNoSpan, ServesSomeKeys, AfterTtl],
        changes: &[
            "keep_alive: NotServed -> Over",
            "durable: NotServed -> SessionOver",
            "close: NotServed -> Over",
        ],
        sequels: &[],
    },
    Difference {
        reason: "An expired session came back to life, without its leases.",
        releases: &["0.2.0"],
        facts: &[Is(SessionById), AfterTtl],
        changes: &[
            "keep_alive: Ok -> Over",
            "durable: Ok -> SessionOver",
            "is_live: true -> false",
            "close: Ok -> Over",
        ],
        sequels: &[],
    },
    Difference {
        reason: "A closed session came back to life on its shard's next node.",
        releases: &["0.2.0"],
        facts: &[Is(SessionById), Follows(Commit), After(Move)],
        changes: &["keep_alive: Ok -> Over"],
        sequels: &[],
    },
    Difference {
        reason: "An expired lock was forgotten in a hand-over.",
        releases: &["0.2.0"],
        facts: &[Is(TransactionById), HasJournals, AfterTtl, After(Move)],
        changes: &[
            "lock: GreaterToken -> Lapsed",
            "prepare: Ok -> Lost",
            "commit: Ok -> Lost",
        ],
        sequels: &["keep_alive: Ok -> Lost", "holder: Exclusive -> Free"],
    },
    Difference {
        reason: "A call without names missed a loss that `prepare` had found.",
        releases: &["0.2.0", "0.3.0"],
        facts: &[Is(TransactionById), After(Failover), ReleaseSaid("Lost")],
        changes: &[
            "keep_alive: Ok -> Lost",
            "keep_alive: Unknown -> Lost",
            "keep_alive: NotServed -> Lost",
            "prepare: Ok -> Lost",
            "prepare: NotServed -> Lost",
            "commit: Ok -> Lost",
            "commit: NotServed -> Lost",
            "commit: Ok -> NotServed",
        ],
        sequels: &[],
    },
    Difference {
        reason: "A heartbeat succeeded on a node where the failover had lost all locks.",
        releases: &["0.2.0"],
        facts: &[
            Is(TransactionById),
            After(Failover),
            HasNoRecord,
            ReleaseSaid("Lost"),
        ],
        changes: &["keep_alive: Ok -> Unknown"],
        sequels: &[],
    },
    Difference {
        reason: "A heartbeat succeeded after a wound whose shard had left.",
        releases: &["0.3.0"],
        facts: &[
            Is(TransactionById),
            NamesNoSpan,
            HasJournals,
            After(Wound),
            ShardHasLeft,
        ],
        changes: &["keep_alive: Ok -> NotServed"],
        sequels: &[],
    },
    Difference {
        reason: "A failover had undone the commit, so the locks were in force again.",
        releases: &["0.2.0"],
        facts: &[
            Is(TransactionById),
            HasJournals,
            Follows(Commit),
            After(Failover),
        ],
        changes: &["keep_alive: Ended -> Ok", "keep_alive: Ended -> Pending"],
        sequels: &[],
    },
    Difference {
        reason: "A rollback was confirmed without the next node, which may have its locks.",
        releases: &["0.2.0"],
        facts: &[Is(TransactionById), HasNoRecord, ShardHasLeft],
        changes: &["rollback: Ok -> Aborted", "rollback: Ok -> Pending"],
        sequels: &[],
    },
    // The old answer was wrong in a case that the node can't tell from this one.
    Difference {
        reason: "A late rollback freed a prepared lock on which a lost request counted.",
        releases: &["0.2.0", "0.3.0"],
        facts: &[
            Is(TransactionById),
            HasJournals,
            After(Move),
            Follows(Prepare),
            Follows(Rollback),
        ],
        changes: &["holder: Free -> Shared", "holder: Free -> Exclusive"],
        sequels: &[],
    },
    Difference {
        reason: "`prepare` confirmed a weakened lock, although a lost request counted on its mode.",
        releases: &["0.2.0", "0.3.0"],
        facts: &[
            Is(TransactionById),
            HasJournals,
            After(Failover),
            AfterUndoneUpgrade,
        ],
        changes: &["prepare: Ok -> Lost"],
        sequels: &[],
    },
    Difference {
        reason: "A former leader reported a wound that a failover may have undone.",
        releases: &["0.2.0"],
        facts: &[Is(TransactionById), HasJournals, After(Wound), ShardHasLeft],
        changes: &["lock: Aborted -> GreaterToken"],
        sequels: &["keep_alive: Aborted -> NotServed"],
    },
    Difference {
        reason: "A former leader reported the loss of a grant whose reply may never have arrived.",
        releases: &["0.2.0"],
        facts: &[Is(TransactionById), After(Failover), ShardHasLeft],
        changes: &["keep_alive: Lost -> Ok", "lock: Lapsed -> GreaterToken"],
        sequels: &[
            "prepare: Lost -> Ok",
            "commit: Lost -> Ok",
            "holder: Free -> Shared",
        ],
    },
    Difference {
        reason: "A follower answered for a holder whose locks may be on the leader.",
        releases: &["0.2.0"],
        facts: &[ServesNoKey],
        changes: &[
            "keep_alive: Ok -> NotServed",
            "keep_alive: Unknown -> NotServed",
            "keep_alive: Over -> NotServed",
            "rollback: Ok -> NotServed",
            "prepare: Ok -> NotServed",
            "commit: Ok -> NotServed",
            "abort: Ok -> NotServed",
            "abort: Ended -> NotServed",
            "durable: Ok -> NotServed",
            "is_live: true -> false",
            "close: Ok -> NotServed",
            "close: Over -> NotServed",
        ],
        sequels: &["keep_alive: Ended -> Aborted"],
    },
    Difference {
        reason: "A session was called durable after a failover had lost it with its leases.",
        releases: &["0.2.0"],
        facts: &[Is(SessionById), NamesNoSpan, HasNoRecord],
        changes: &["durable: Ok -> SessionOver", "durable: Ok -> NotServed"],
        sequels: &[],
    },
    Difference {
        reason: "An abort was refused after a commit that had failed.",
        releases: &["0.2.0"],
        facts: &[Is(TransactionById), Follows(Commit), ReleaseSaid("Lost")],
        changes: &["abort: Ended -> Ok"],
        sequels: &["keep_alive: Ended -> Aborted"],
    },
    Difference {
        reason: "An abort was refused after a commit that may have failed on the next node.",
        releases: &["0.2.0"],
        facts: &[Is(TransactionById), Follows(Commit), ShardHasLeft],
        changes: &["abort: Ended -> Ok"],
        sequels: &["keep_alive: Ended -> Aborted"],
    },
    // The old answer was right. No record has the operation of a grant that a crash has lost.
    Difference {
        reason: "A commit without names takes a later rollback for that of the lost grant.",
        releases: &["0.2.0"],
        facts: &[
            Is(TransactionById),
            After(Failover),
            HasNoRecord,
            Follows(Prepare),
            Follows(Rollback),
            ReleaseSaid("Lost"),
        ],
        changes: &["commit: Lost -> Ok"],
        sequels: &[],
    },
    // Both answers are true.
    Difference {
        reason: "A shard that has granted nothing does not take a wound along, as in 0.3.0.",
        releases: &["0.2.0"],
        facts: &[
            Is(TransactionById),
            After(Wound),
            After(Move),
            ReleaseSaid("Aborted"),
        ],
        changes: &["commit: Aborted -> Ok"],
        sequels: &["abort: Ok -> Ended", "keep_alive: Aborted -> Ended"],
    },
];
