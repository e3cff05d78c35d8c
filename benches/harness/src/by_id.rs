//! Transactions by id, as the coordinators of a database run them on a node.
//!
//! A *batch* is 64 transactions that are under way together. Each locks 10 rows of 40 bytes at the
//! steps 1 to 10, prepares with all tokens, and commits. With a journal, the leader cuts and
//! applies its deltas after the prepares, and after the commits.

mod baseline;
mod within;

use std::hint::black_box;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tenure::node::{Journal, LogReplica, Routing, Span};
use tenure::{Builder, Confirmation, FencingToken, HolderId, KeyHash, Mode, Node};

pub use self::baseline::Baseline;
pub use self::within::Within;
use crate::measure::Numbers;
use crate::nodes::{self, Long, Name, OWNER, SHARDS, TTL, shard_of};

/// The transactions of a batch.
pub const BATCH: usize = 64;
/// The rows of a transaction.
const ROWS: usize = 10;
/// The leases that are held beside the transactions.
const HELD: usize = 10_000;
/// The rows repeat after so many batches.
const BATCHES: usize = 32;

/// Where the rows of a transaction are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spread {
    /// Each is in any shard.
    TenShards,
    /// All are in the same.
    OneShard,
}

/// The rows of one transaction, in the order of their shards.
pub struct Rows {
    names: [Long; ROWS],
    shards: [u32; ROWS],
}

/// A lock table that serves transactions by id.
pub trait Table {
    /// The answer to a `prepare`, which may have to wait for the log.
    type Prepared;

    /// `home` is the shard of the row, if all rows of the transaction are in one.
    fn lock(&self, id: HolderId, step: u64, row: &[u8], home: Option<u32>) -> Option<FencingToken>;
    /// Checks the locks.
    fn prepare(&self, id: HolderId, rows: &Rows, tokens: &[FencingToken]) -> Self::Prepared;
    /// Whether that has succeeded.
    fn is_prepared(prepared: Self::Prepared) -> bool;
    /// Releases the locks, and says whether they were in force.
    fn commit(&self, id: HolderId, rows: &Rows, tokens: &[FencingToken]) -> bool;
    /// Commits all changes to the log, if there is one.
    fn replicate(&self) {}
}

/// `tenure`: a node with a term, 256 shards, and other leases held.
pub struct Leader {
    /// The node.
    pub node: Node,
    log: Log,
    logged: AtomicU64,
}

/// Where a leader keeps its locks.
enum Log {
    None,
    Journal(Journal),
    Replica(LogReplica),
}

impl Log {
    /// Commits all changes, and returns their bytes. While another thread has an entry in flight,
    /// that one asks again afterwards.
    fn commit(&self) -> u64 {
        let mut bytes = 0;
        match self {
            Self::None => {}
            Self::Journal(journal) => {
                while let Some(delta) = journal.cut() {
                    bytes += delta.len() as u64;
                    journal.apply(&delta).expect("in order");
                }
            }
            Self::Replica(replica) => {
                while let Some(proposal) = replica.next_proposal().now() {
                    bytes += proposal.bytes().len() as u64;
                    replica
                        .apply(replica.applied() + 1, proposal.bytes())
                        .expect("in order");
                }
            }
        }
        bytes
    }
}

impl Leader {
    /// With these options and `Xxh3`.
    pub fn new(routing: Routing, locks: Builder, has_journal: bool) -> Self {
        Self::opened_by(routing, locks, |node| {
            let journal = has_journal.then(|| Journal::new(node));
            for span in spans(routing) {
                match &journal {
                    Some(journal) => journal.lead(span, 1).expect("a new shard"),
                    None => node.open(span, 1).expect("a new shard"),
                }
            }
            journal.map_or(Log::None, Log::Journal)
        })
    }

    /// The same with a `LogReplica`.
    pub fn with_replica(routing: Routing, locks: Builder) -> Self {
        Self::opened_by(routing, locks, |node| {
            let replica = LogReplica::builder(node, 1).shards(spans(routing));
            let replica = replica
                .patience(Duration::MAX)
                .build()
                .expect("valid settings");
            replica.elected(1);
            let log = Log::Replica(replica);
            log.commit();
            log
        })
    }

    fn opened_by(routing: Routing, locks: Builder, open: impl FnOnce(&Node) -> Log) -> Self {
        let builder = nodes::builder(routing).locks(locks.key_hash(KeyHash::Xxh3));
        let node = builder.with_term().build().expect("valid settings");
        node.extend_term(node.now().saturating_add(TTL));
        let log = open(&node);
        let mut numbers = Numbers::new(0xFF, 0);
        for _ in 0..HELD {
            let lease = node.try_acquire(Long::of(numbers.draw()).as_slice(), OWNER, TTL);
            let _ = lease.expect("a free key").detach();
        }
        while node.stats().resizing {
            node.advance();
        }
        log.commit();
        Self {
            node,
            log,
            logged: AtomicU64::new(0),
        }
    }

    /// The bytes of all deltas since the set-up.
    pub fn logged(&self) -> u64 {
        self.logged.load(Ordering::Relaxed)
    }

    fn shard_of(&self, number: u64) -> u32 {
        let slot = self.node.slot_of(Long::of(number).as_slice());
        slot.unwrap_or_else(|| shard_of(number, SHARDS))
    }
}

fn spans(routing: Routing) -> Vec<Span> {
    if routing != Routing::Ranges {
        return (0..SHARDS).map(Span::from).collect();
    }
    let mut bounds = nodes::range_starts();
    bounds.insert(0, vec![]);
    bounds.push(vec![]);
    let pairs = bounds.windows(2);
    pairs.map(|pair| Span::keys(&pair[0], &pair[1])).collect()
}

fn named<'r>(
    rows: &'r [Long],
    tokens: &'r [FencingToken],
) -> impl Iterator<Item = (&'r [u8], FencingToken)> {
    let rows = rows.iter().map(|row| black_box(row.as_slice()));
    rows.zip(tokens.iter().copied())
}

impl Table for Leader {
    type Prepared = Confirmation;

    #[inline]
    fn lock(&self, id: HolderId, step: u64, row: &[u8], _: Option<u32>) -> Option<FencingToken> {
        let part = self.node.transaction_by_id(id, TTL).at_step(step);
        part.lock(row, Mode::Exclusive).wait().ok()
    }

    #[inline]
    fn prepare(&self, id: HolderId, rows: &Rows, tokens: &[FencingToken]) -> Confirmation {
        let part = self.node.transaction_by_id(id, TTL);
        part.prepare(named(&rows.names, tokens))
    }

    #[inline]
    fn is_prepared(prepared: Confirmation) -> bool {
        prepared.wait().is_ok()
    }

    #[inline]
    fn commit(&self, id: HolderId, rows: &Rows, tokens: &[FencingToken]) -> bool {
        let part = self.node.transaction_by_id(id, TTL);
        part.commit(named(&rows.names, tokens)).wait().is_ok()
    }

    fn replicate(&self) {
        if !matches!(self.log, Log::None) {
            self.logged.fetch_add(self.log.commit(), Ordering::Relaxed);
        }
    }
}

/// The transactions of one thread.
pub struct Coordinators {
    rows: Vec<Rows>,
    spread: Spread,
    numbers: Numbers,
    batches: usize,
}

impl Coordinators {
    /// With rows that are spread in that way over the shards of the leader.
    pub fn new(leader: &Leader, spread: Spread, mut numbers: Numbers) -> Self {
        let mut by_shard = vec![vec![]; SHARDS as usize];
        let mut rows = vec![];
        while rows.len() < BATCH * BATCHES {
            let number = numbers.draw();
            let shard = match spread {
                Spread::TenShards => 0,
                Spread::OneShard => leader.shard_of(number),
            };
            let gathered = &mut by_shard[shard as usize];
            gathered.push(number);
            if let Ok(mut all) = <[u64; ROWS]>::try_from(gathered.as_slice()) {
                all.sort_by_key(|&number| leader.shard_of(number));
                rows.push(Rows {
                    names: all.map(Long::of),
                    shards: all.map(|number| leader.shard_of(number)),
                });
                gathered.clear();
            }
        }
        Self {
            rows,
            spread,
            numbers,
            batches: 0,
        }
    }

    /// Runs a batch, and says whether each call has succeeded.
    pub fn run<T: Table>(&mut self, table: &T) -> bool {
        let first = self.batches % BATCHES * BATCH;
        self.batches += 1;
        let batch = &self.rows[first..first + BATCH];
        // One owner for each coordinator, and a random number for each of its transactions.
        let ids: [_; BATCH] =
            std::array::from_fn(|at| HolderId::new(at as u64 + 2, self.numbers.draw()));
        let mut tokens = [[FencingToken::MIN; ROWS]; BATCH];
        for step in 0..ROWS {
            for ((rows, &id), tokens) in batch.iter().zip(&ids).zip(&mut tokens) {
                let home = (self.spread == Spread::OneShard).then_some(rows.shards[0]);
                let row = black_box(rows.names[step].as_slice());
                match table.lock(id, step as u64 + 1, row, home) {
                    Some(token) => tokens[step] = token,
                    None => return false,
                }
            }
        }
        let prepared: [_; BATCH] =
            std::array::from_fn(|at| table.prepare(ids[at], &batch[at], &tokens[at]));
        table.replicate();
        let has_committed = prepared.into_iter().all(T::is_prepared)
            && (0..BATCH).all(|at| table.commit(ids[at], &batch[at], &tokens[at]));
        table.replicate();
        has_committed
    }
}

/// A session by id with so many leases, and a function that sends its heartbeat.
pub fn heartbeats(leader: &Leader, leases: usize) -> impl FnMut() -> bool {
    let id = HolderId::new(2, 1);
    let session = move || leader.node.session_by_id(id, TTL).expect("a valid TTL");
    let mut numbers = Numbers::new(0xFE, 0);
    for _ in 0..leases {
        let lease = session().try_acquire(Long::of(numbers.draw()).as_slice());
        let _ = lease.expect("a free key").detach();
    }
    leader.replicate();
    move || {
        let is_alive = session().keep_alive().is_ok();
        leader.replicate();
        is_alive
    }
}
