//! Transactions over keys and ranges, on nodes that route by ranges, while splits divide their locks and moves carry the
//! parts around. A simulation of its own: the oracle has each lock as the set of positions that it still covers.
//!
//! A transaction has a part on each node. It *follows* its locks by `take_moved` and `resume`, which has to work if and
//! only if no piece of them has ended. Many changes may come between two such steps.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use tenure::node::{Export, Routing, Span};
use tenure::{AcquireError, FencingToken, Key, LockManager, ManualClock, Mode, Node, Transaction};

use crate::lock_modes::{both, may_be_beside};

const POSITIONS: u64 = 8;
const NODES: usize = 3;
const TTL: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Lock {
    owner: u64,
    name: (Key, FencingToken),
    mode: Mode,
    is_key: bool,
    whole: Range<u64>,
    live: BTreeSet<u64>,
}

struct World {
    rng: fastrand::Rng,
    clock: ManualClock,
    /// Each owner with its parts, by node.
    transactions: Vec<(u64, Vec<Transaction<'static>>)>,
    nodes: Vec<Node>,
    /// In order, each with its node.
    shards: Vec<(Range<u64>, usize)>,
    /// The last epoch or owner.
    serial: u64,
    locks: Vec<Lock>,
    /// Of positions and of keys.
    highest: [[u64; POSITIONS as usize]; 2],
    log: Vec<String>,
    /// The number of times that a transaction has gone on with a range on several nodes.
    divided: u64,
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "{}\n{:?}\n{:?}",
                self.log.join("\n"),
                self.shards,
                self.locks
            );
        }
    }
}

fn span(positions: &Range<u64>) -> Span {
    Span::keys(positions.start.to_be_bytes(), positions.end.to_be_bytes())
}

impl World {
    fn new(seed: u64) -> Self {
        let clock = ManualClock::new();
        let node = |_| {
            let locks = LockManager::builder().clock(clock.clone()).driver(false);
            let builder = Node::builder("test", Routing::Ranges).locks(locks);
            builder.build().expect("in order")
        };
        let mut world = Self {
            rng: fastrand::Rng::with_seed(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
            nodes: (0..NODES).map(node).collect(),
            clock,
            transactions: vec![],
            shards: vec![(0..POSITIONS, 0)],
            serial: 1,
            locks: vec![],
            highest: Default::default(),
            log: vec![format!("seed {seed}")],
            divided: 0,
        };
        world.nodes[0].open(span(&(0..POSITIONS)), 1).expect("new");
        world.transactions = (0..3).map(|_| world.begin()).collect();
        world
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn begin(&mut self) -> (u64, Vec<Transaction<'static>>) {
        let owner = self.next_serial();
        let parts = self
            .nodes
            .iter()
            .map(|it| it.transaction(owner, TTL).into_owned());
        (owner, parts.collect())
    }

    fn shard_of(&self, position: u64) -> (Range<u64>, usize) {
        let shard = self.shards.iter().find(|it| it.0.contains(&position));
        shard.expect("each position has one").clone()
    }

    fn step(&mut self) {
        let (at, shard) = (
            self.rng.usize(..self.transactions.len()),
            self.rng.usize(..self.shards.len()),
        );
        match self.rng.u8(..64) {
            0..16 if self.follow(at) => self.lock(at),
            16..18 if self.follow(at) => self.unlock(at),
            18..21 if self.follow(at) => self.end(at, true),
            21 => self.end(at, false),
            22..24 => self.release_on_one_node(),
            24 if self.rng.u8(..4) == 0 => {
                self.log.push("all locks expire".to_owned());
                self.clock.advance(2 * TTL);
                self.locks.iter_mut().for_each(|it| it.live.clear());
            }
            25..34 => self.split(shard),
            34..42 => self.merge(shard),
            42..62 => {
                let to = self.rng.usize(..NODES);
                self.move_to(shard, to);
            }
            _ => {}
        }
        self.compare();
    }

    fn split(&mut self, at: usize) {
        let ((whole, node), epoch) = (self.shards[at].clone(), self.next_serial());
        let middle = self.rng.u64(whole.clone());
        if middle > whole.start {
            let (left, right) = (whole.start..middle, middle..whole.end);
            self.log.push(format!("split into {left:?} and {right:?}"));
            self.nodes[node]
                .split(span(&left), span(&right), epoch)
                .expect("open");
            self.shards.splice(at..=at, [(left, node), (right, node)]);
        }
    }

    fn merge(&mut self, at: usize) {
        if at + 1 < self.shards.len() {
            let (left, node) = self.shards[at].clone();
            self.move_to(at + 1, node);
            let (right, epoch) = (self.shards.remove(at + 1).0, self.next_serial());
            self.log.push(format!("merge of {left:?} and {right:?}"));
            self.nodes[node]
                .merge(span(&left), span(&right), epoch)
                .expect("open");
            self.shards[at].0.end = right.end;
        }
    }

    /// A move to the same node is called off after its export.
    fn move_to(&mut self, at: usize, to: usize) {
        let ((positions, from), epoch) = (self.shards[at].clone(), self.next_serial());
        self.log
            .push(format!("{positions:?} moves from {from} to {to}"));
        let (span, later, source) = (&span(&positions), self.next_serial(), &self.nodes[from]);
        source.freeze(span).expect("open");
        let bytes = source.export(span, epoch).expect("frozen").to_bytes();
        for (owner, parts) in &self.transactions {
            let is_frozen = |it: &Lock| {
                it.owner == *owner && it.whole.clone().any(|at| positions.contains(&at))
            };
            let is_kept = parts.iter().all(|it| it.keep_alive().is_ok());
            assert!(
                !is_kept || !self.locks.iter().any(is_frozen),
                "{owner} relies on a frozen lock"
            );
        }
        if from == to {
            return source.thaw(span, later).expect("frozen");
        }
        let export = Export::from_bytes(&bytes).expect("just written");
        self.nodes[to].import(&export, epoch).expect("new");
        source.close(span).expect("frozen");
        self.shards[at].1 = to;
    }

    fn is_whole(&self, owner: u64) -> bool {
        let mut own = self.locks.iter().filter(|it| it.owner == owner);
        own.all(|it| it.whole.clone().eq(it.live.iter().copied()))
    }

    /// Resumes the locks that have moved. A transaction that has lost one ends.
    fn follow(&mut self, at: usize) -> bool {
        let (owner, parts) = &mut self.transactions[at];
        let (owner, moved) = (*owner, parts.iter_mut().flat_map(Transaction::take_moved));
        let (moved, mut result): (Vec<_>, _) = (moved.collect(), Ok(()));
        for name in &moved {
            let lock = self
                .locks
                .iter()
                .find(|it| it.name == *name)
                .expect("it was granted");
            let homes: BTreeSet<_> = lock.whole.clone().map(|it| self.shard_of(it).1).collect();
            self.divided += u64::from(homes.len() > 1 && self.is_whole(owner));
            for node in homes {
                result = result.and(self.transactions[at].1[node].resume([*name]));
            }
        }
        let mut parts = self.transactions[at].1.iter();
        let result = result.and(parts.try_for_each(|it| it.keep_alive().map(drop)));
        self.log
            .push(format!("{owner} follows {moved:?}: {result:?}"));
        assert_eq!(result.is_ok(), self.is_whole(owner));
        if result.is_err() {
            self.end(at, false);
        }
        result.is_ok()
    }

    fn lock(&mut self, at: usize) {
        let (is_key, first) = (self.rng.u8(..4) == 0, self.rng.u64(..POSITIONS));
        let (shard, node) = self.shard_of(first);
        let last = if self.rng.u8(..8) == 0 {
            POSITIONS
        } else {
            shard.end
        };
        let whole = first..if is_key {
            first + 1
        } else {
            self.rng.u64(first + 1..=last)
        };
        let mode = [Mode::Shared, Mode::Shared, Mode::Exclusive][self.rng.usize(..3)];
        let (space, (owner, parts)) = (self.nodes[node].space("rows"), &mut self.transactions[at]);
        let (owner, part) = (*owner, &mut parts[node]);
        let (key, answer) = if is_key {
            (self.nodes[node].key(first), part.try_lock(first, mode))
        } else {
            (
                space.key(whole.clone()),
                part.try_lock_range(&space, whole.clone(), mode),
            )
        };
        self.log.push(format!(
            "{owner} locks {key:?}, {whole:?}, {mode:?} on {node}: {answer:?}"
        ));
        if whole.end > shard.end {
            return assert_eq!(answer, Err(AcquireError::AcrossShards));
        }
        let old = self
            .locks
            .iter()
            .position(|it| (it.owner, it.name.0) == (owner, key));
        let mode = old.map_or(mode, |it| both(self.locks[it].mode, mode));
        if self.excludes(owner, is_key, &whole, mode) {
            return assert!(matches!(answer, Err(AcquireError::Held { .. })));
        }
        let name = (key, answer.expect("no lock is in the way"));
        if old.is_none_or(|it| self.locks.remove(it).name != name) {
            for highest in
                &mut self.highest[usize::from(is_key)][first as usize..whole.end as usize]
            {
                assert!(
                    std::mem::replace(highest, name.1.get()) < name.1.get(),
                    "I2"
                );
            }
        }
        let live = whole.clone().collect();
        self.locks.push(Lock {
            owner,
            name,
            mode,
            is_key,
            whole,
            live,
        });
    }

    fn excludes(&self, owner: u64, is_key: bool, positions: &Range<u64>, mode: Mode) -> bool {
        let mut others = self
            .locks
            .iter()
            .filter(|it| it.owner != owner && it.is_key == is_key);
        others
            .any(|it| !may_be_beside(it.mode, mode) && it.live.range(positions.clone()).count() > 0)
    }

    fn unlock(&mut self, at: usize) {
        let (owner, parts) = &mut self.transactions[at];
        if let Some(lock) = self.locks.iter().position(|it| it.owner == *owner) {
            let (key, _) = self.locks.remove(lock).name;
            self.log.push(format!("{owner} unlocks {key:?}"));
            for part in parts {
                part.unlock(key).expect("it has just followed");
            }
        }
    }

    /// Ends the pieces of a lock that are on that node.
    fn end_on(&mut self, node: usize, name: (Key, FencingToken)) {
        let here: Vec<_> = (0..POSITIONS)
            .filter(|&it| self.shard_of(it).1 == node)
            .collect();
        for lock in self.locks.iter_mut().filter(|it| it.name == name) {
            lock.live.retain(|it| !here.contains(it));
        }
    }

    /// Each part releases what its node has of its locks.
    fn end(&mut self, at: usize, has_followed: bool) {
        let new = self.begin();
        let (owner, parts) = std::mem::replace(&mut self.transactions[at], new);
        let (is_whole, mut has_committed) = (self.is_whole(owner), true);
        self.log.push(format!("{owner} commits"));
        for (node, part) in parts.into_iter().enumerate() {
            part.tokens().for_each(|name| self.end_on(node, name));
            has_committed &= part.commit().is_ok();
        }
        assert!(has_committed || !has_followed);
        self.locks
            .retain(|it| it.owner != owner || !it.live.is_empty());
        let is_left = self.locks.iter().any(|it| it.owner == owner);
        // A failed `resume` leaves a lock to no part.
        assert!(!has_followed || is_whole && !is_left);
    }

    fn release_on_one_node(&mut self) {
        let lock = self.locks.get(self.rng.usize(..=self.locks.len()));
        if let Some((name, &position)) = lock.and_then(|it| Some((it.name, it.live.last()?))) {
            let node = self.shard_of(position).1;
            self.log.push(format!("{name:?} is released on {node}"));
            assert_eq!(self.nodes[node].release(name.0, name.1), Ok(()));
            self.end_on(node, name);
        }
    }

    /// Each position is held as the oracle says, and no transaction goes on that has lost a piece of a lock.
    fn compare(&mut self) {
        let position = self.rng.u64(..POSITIONS);
        let node = &self.nodes[self.shard_of(position).1];
        for mode in [Mode::Shared, Mode::Exclusive] {
            let (mut probe, alone) = (node.transaction(0, TTL), position..position + 1);
            let answers = [
                probe.try_lock_at(&node.space("rows"), position, mode),
                probe.try_lock(position, mode),
            ];
            for (answer, is_key) in answers.into_iter().zip([false, true]) {
                let is_held = matches!(answer, Err(AcquireError::Held { .. }));
                assert_eq!(
                    is_held,
                    self.excludes(0, is_key, &alone, mode),
                    "{position}: {answer:?}"
                );
            }
        }
        for (owner, parts) in &self.transactions {
            let is_kept = parts.iter().all(|it| it.keep_alive().is_ok());
            assert!(
                !is_kept || self.is_whole(*owner),
                "{owner} goes on without a lock"
            );
        }
    }
}

#[test]
fn transactions_follow_ranges_that_splits_divide_and_moves_carry() {
    let count = if cfg!(debug_assertions) { 30 } else { 300 };
    let seeds = match crate::variable("TENURE_TEST_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..count * crate::variable("TENURE_TEST_SCALE").unwrap_or(1),
    };
    let mut divided = 0;
    for seed in seeds.clone() {
        let mut world = World::new(seed);
        (0..300).for_each(|_| world.step());
        divided += world.divided;
    }
    println!("seeds {seeds:?}: {divided} ranges were resumed on several nodes");
    assert!(divided > 0 || seeds.count() == 1);
}
