//! The calls that a task makes.

use tenure::{Mode, Node};

use super::{Keys, TTL};

/// The work of a task, and the options of the nodes. Each shape differs from
/// [`LockAll`](Self::LockAll) in one respect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// `lock_all` of 10 exclusive keys, `prepare` and `commit`, under `Ranges` and `Xxh3`.
    LockAll,
    /// One call for each key.
    OneByOne,
    /// The locks are shared.
    Shared,
    /// First an intention lock on a table, which is the same for all tasks.
    Intention,
    /// The coordinator is a server, and leads all logs.
    Leader,
    /// One lease and its release, in place of a transaction.
    Lease,
    /// A heartbeat before `prepare`.
    Heartbeat,
    /// A savepoint, a further lock and its rollback before `prepare`.
    Savepoint,
    /// The servers have a term.
    Term,
    /// Under `Routing::Hashed`.
    Hashed,
    /// With the default hash of keys.
    DefaultHash,
}

impl Shape {
    /// All shapes, with their names.
    pub const ALL: [(&str, Self); 11] = [
        ("lock_all", Self::LockAll),
        ("one_by_one", Self::OneByOne),
        ("shared", Self::Shared),
        ("intention", Self::Intention),
        ("leader", Self::Leader),
        ("lease", Self::Lease),
        ("heartbeat", Self::Heartbeat),
        ("savepoint", Self::Savepoint),
        ("term", Self::Term),
        ("hashed", Self::Hashed),
        ("default_hash", Self::DefaultHash),
    ];

    /// Runs one task, and panics if a call fails.
    pub(super) async fn run(self, node: &Node, owner: u64, mut keys: Keys) {
        if self == Self::Lease {
            let lease = node.acquire(keys.draw().as_slice(), owner, TTL).await;
            let released = lease.expect("a free key").release_async().await;
            return released.expect("a release");
        }
        let mut transaction = node.transaction(owner, TTL);
        if self == Self::Intention {
            let table = transaction.lock("accounts", Mode::IntentionExclusive);
            table.await.expect("a compatible mode");
        }
        let mode = match self {
            Self::Shared => Mode::Shared,
            _ => Mode::Exclusive,
        };
        let rows = keys.of_transaction();
        if self == Self::OneByOne {
            for row in &rows {
                let lock = transaction.lock(row.as_slice(), mode);
                lock.await.expect("a free key");
            }
        } else {
            let locks = rows.iter().map(|row| (row.as_slice(), mode));
            let tokens = transaction.lock_all(locks).await.expect("free keys");
            assert_eq!(tokens.len(), rows.len());
        }
        if self == Self::Heartbeat {
            transaction.keep_alive_async().await.expect("a heartbeat");
        }
        if self == Self::Savepoint {
            let savepoint = transaction.savepoint();
            let further = transaction.lock(keys.draw().as_slice(), mode).await;
            further.expect("a free key");
            transaction.rollback_to(savepoint);
        }
        transaction.prepare_async().await.expect("a prepare");
        transaction.commit_async().await.expect("a commit");
    }
}
