//! Loom models of the rules: small enough to be run through every interleaving that a few
//! preemptions allow, with the reorderings of weak memory.
//!
//! Run with `RUSTFLAGS="--cfg tenure_loom -C overflow-checks" cargo test --release --lib
//! loom_models`. Each model runs three times: with the fast paths of a guard tried first, as the
//! engine does, with those by key, and with the full rules alone; and says how many executions that
//! were. `TENURE_LOOM=full` lets it go on with more and more preemptions, for `TENURE_LOOM_SECONDS`
//! (see `sync::exploring`). Each one's doc names broken steps with which it was seen to fail, or
//! says that none was. (A spawned thread's writes are not tried before the first thread's earlier
//! loads: the reader belongs into the spawned one.)
//!
//! Loom takes sequentially consistent accesses for acquire-release ones, so under it the fences of
//! `load_in_order` and `state_in_order` stand in for them.

mod endings;
mod grants;
mod hints;
mod moves;
mod queues;
mod raises;
mod rebuilds;
mod recycling;
mod sessions;
mod shard_index;
mod sharing;
mod shutting;
mod store;
mod sweeps;

use loom::thread::{self, JoinHandle};

use super::cell::{DEAD, MARK, SESSION};
use super::lookup::NotFound;
use super::*;
use crate::sync::Ordering;
use crate::sync::exploring::explore;
use crate::types::{HashSeed, Key, OwnerId, Tick, Token};

type Small = Table<Wide>;

/// Which fast paths the threads of a model try first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Path {
    /// Those of a guard.
    Fast,
    /// Those that renew, release and validate by key.
    ByKey,
    /// None.
    Slow,
}

/// Runs the body through its interleavings on all paths.
fn on_each_path(preemptions: usize, body: impl Fn(Path) + Copy + Sync + Send + 'static) {
    for path in [Path::Fast, Path::ByKey, Path::Slow] {
        explore(preemptions, &format!("{path:?}"), move || body(path));
    }
}

/// The same with a table of one bucket, and a worker for each of these clock readings.
fn model<const N: usize>(
    preemptions: usize,
    clocks: [u64; N],
    body: impl Fn([Worker; N]) + Copy + Sync + Send + 'static,
) {
    on_each_path(preemptions, move |path| {
        body(workers(&table(1), path, clocks))
    });
}

fn workers<const N: usize>(table: &Arc<Small>, path: Path, clocks: [u64; N]) -> [Worker; N] {
    clocks.map(|now| Worker::new(table, path, now))
}

fn table(buckets: usize) -> Arc<Small> {
    let hasher = BucketHasher::new(&HashSeed::new(7));
    Arc::new(Table::new(buckets, hasher).expect("memory"))
}

/// `N` keys that share a bucket of two, bucket `index`.
fn keys_of<const N: usize>(table: &Small, index: u64) -> [u128; N] {
    let mut keys = (1..).filter(|&raw| table.hash(Key::from_raw(raw)) & 1 == index);
    std::array::from_fn(|_| keys.next().expect("half of all keys are in either"))
}

/// A grant, as its holder knows it.
#[derive(Clone, Copy, Debug)]
struct Lease {
    raw: u128,
    handle: Handle,
    token: Token,
    /// The last deadline that the holder has seen.
    deadline: Tick,
}

impl Lease {
    fn new(raw: u128, granted: TableGrant, deadline: Tick) -> Self {
        let TableGrant { handle, token, .. } = granted;
        Self {
            raw,
            handle,
            token,
            deadline,
        }
    }

    /// The refusal that names this lease as the holder.
    fn refusal(&self) -> GrantRefusal {
        GrantRefusal::Held(CellContents {
            mode: Mode::Exclusive.into(),
            key: Key::from_raw(self.raw),
            owner: OwnerId(self.raw as u64),
            token: self.token,
            deadline: self.deadline,
        })
    }

    #[track_caller]
    fn assert_reuses_cell_of(&self, earlier: &Self) {
        assert_eq!(self.handle.cell(), earlier.handle.cell());
    }
}

/// One thread of a model, with its clock.
struct Worker {
    table: Arc<Small>,
    /// Boxed: loom's threads have small stacks.
    local: Box<TableLocal>,
    path: Path,
}

impl Worker {
    /// With four free cells, so that refills don't multiply the interleavings.
    fn new(table: &Arc<Small>, path: Path, now: u64) -> Self {
        let mut worker = Self::empty(table, path, now);
        let cell = table.refill(&mut worker.local).expect("a cell");
        table.give_cell(&mut worker.local, cell);
        worker
    }

    fn empty(table: &Arc<Small>, path: Path, now: u64) -> Self {
        let mut local = Box::new(table.local(Arc::new(ThreadCounters::default())));
        local.tick = Tick(now);
        Self {
            table: Arc::clone(table),
            local,
            path,
        }
    }

    /// Hands all free cells but one to another thread.
    fn keep_one_cell(&mut self, other: &mut Worker) {
        let kept = self.local.free.pop().expect("a cell");
        while let Some(cell) = self.local.free.pop() {
            assert!(other.local.free.push(cell));
        }
        assert!(self.local.free.push(kept));
    }

    fn hashed(&self, raw: u128) -> (Key, u64) {
        let key = Key::from_raw(raw);
        (key, self.table.hash(key))
    }

    fn name(&self, lease: &Lease) -> GrantId {
        let (key, hash) = self.hashed(lease.raw);
        GrantId {
            key,
            hash,
            token: lease.token,
            hold: crate::table::BY_TOKEN,
        }
    }

    fn ask(&self, raw: u128, deadline: Tick, admitted: bool) -> GrantAsk {
        let (key, hash) = self.hashed(raw);
        GrantAsk {
            key,
            hash,
            owner: OwnerId(raw as u64),
            deadline,
            at_least: Token::NONE,
            admitted,
            mode: Mode::Exclusive,
            permits_held: 0,
            permit_limit: u32::MAX,
        }
    }

    /// The owner's number is the key's, which reveals a torn read.
    fn grant(&mut self, raw: u128, deadline: Tick) -> Result<Lease, GrantRefusal> {
        let ask = self.ask(raw, deadline, false);
        let Self { table, local, path } = self;
        let lease = |granted| Lease::new(raw, granted, deadline);
        if *path == Path::Fast {
            let stamp = DeadlineStamp::new::<Wide>(deadline);
            let now = local.tick;
            let is_live = |deadline| deadline > now;
            let first = table.grant_fast(
                local,
                &ask,
                GateChecks::Ungated,
                |_| stamp,
                |_, at| is_live(at),
            );
            let answer = match first {
                ChainGrant::Neither => {
                    table.grant_chain(local, &ask, Given::Pinned, |_| stamp, is_live)
                }
                answer => answer,
            };
            match answer {
                ChainGrant::Held(held) => return Err(GrantRefusal::Held(held)),
                ChainGrant::Granted(granted, _) => return Ok(lease(granted)),
                ChainGrant::Neither => {}
            }
        }
        table.grant(local, &ask).map(lease)
    }

    /// A grant of a key that is free.
    fn lease(&mut self, raw: u128, deadline: Tick) -> Lease {
        self.grant(raw, deadline).expect("the key is free")
    }

    /// The lease with its new deadline.
    fn renew(&mut self, lease: &Lease, deadline: Tick) -> Result<Lease, RenewalFailure> {
        let name = self.name(lease);
        let Self { table, local, path } = self;
        let (deadline, handle) = match path {
            Path::Fast => {
                let wanted = (local.tick, deadline);
                match table.renew_unchanged(lease.handle, name.key, name.token, &wanted) {
                    Some(renewed) => renewed,
                    None => table.renew(local, lease.handle, &name, deadline)?,
                }
            }
            Path::ByKey => match table.renew_by_key_fast(local, &name, &(local.tick, deadline)) {
                // The guard does not learn of a renewal by key.
                Some(deadline) => (deadline, lease.handle),
                None => table.renew_by_key(local, &name, deadline)?,
            },
            Path::Slow => table.renew_by_key(local, &name, deadline)?,
        };
        Ok(Lease {
            handle,
            deadline,
            ..*lease
        })
    }

    fn release(&mut self, lease: &Lease) -> Result<(), LeaseMiss> {
        let name = self.name(lease);
        let Self { table, local, path } = self;
        let fast = *path == Path::Fast && lease.deadline > local.tick;
        let (handle, token) = (lease.handle, lease.token);
        if fast && table.release_fast(local, handle, token) {
            return Ok(());
        }
        if fast && table.release_in_place(local, handle, token, |_| true) {
            return Ok(());
        }
        let now = local.tick;
        if *path == Path::ByKey {
            if table.release_by_key_fast(local, &name, |deadline| deadline > now) {
                return Ok(());
            }
            return table.release_by_key(local, &name);
        }
        table.release(local, lease.handle, &name)
    }

    /// The deadline of the lease.
    fn validate(&mut self, lease: &Lease) -> Result<Tick, LeaseMiss> {
        let name = self.name(lease);
        let Self { table, local, path } = self;
        if *path == Path::ByKey {
            let now = local.tick;
            let is_live = |deadline| deadline > now;
            let candidate = table.live_fast(local, (name.key, name.hash), grant::FEW, is_live);
            if let Some(found) = candidate.filter(|found| found.token == name.token) {
                assert_eq!(found.owner, OwnerId(lease.raw as u64), "a torn answer");
                return Ok(found.deadline);
            }
        }
        let found = table.validate(local, &name)?;
        Ok(found.contents.deadline)
    }

    fn revoke(&mut self, raw: u128) -> Result<(), NotFound> {
        let key = self.hashed(raw);
        self.table
            .revoke(&mut self.local, key, Token::NONE)
            .map(drop)
    }

    /// The wheel's visit to the cell of a lease.
    fn visit(&mut self, lease: &Lease) -> WheelVisit {
        self.table.visit(&mut self.local, lease.handle.cell())
    }

    fn help(&mut self) {
        let groups = self.table.newest().len();
        self.table.help_resize(&mut self.local, groups);
    }

    /// Puts the mark of a queue.
    fn mark(&mut self, raw: u128) -> Marked {
        let (key, hash) = self.hashed(raw);
        self.table.put_mark(&mut self.local, key, hash)
    }

    /// Takes it away.
    fn unmark(&mut self, raw: u128) {
        let (key, hash) = self.hashed(raw);
        self.table.take_mark(&mut self.local, key, hash);
    }

    /// Whether an operation of this thread has seen that a queue has to move on.
    fn noted(&mut self) -> bool {
        !std::mem::take(&mut self.local.lease_ends).is_empty()
    }

    /// A token for a lease of the queue's, with the mark or under it.
    fn issue(&mut self, raw: u128, mark: bool) -> Result<Token, GrantRefusal> {
        let ask = self.ask(raw, Tick(100), true);
        self.table.issue(&mut self.local, &ask, mark)
    }

    /// Takes the key's live lease out of the table for its queue; its token and deadline.
    fn take_over(&mut self, raw: u128) -> Option<(Token, Tick)> {
        let (key, hash) = self.hashed(raw);
        loop {
            let found = self.table.live(&mut self.local, key, hash).ok()?;
            if self.table.take_out(&mut self.local, hash, &found) {
                // The queue counts it when it ends.
                self.local.counters.add_end();
                return Some((found.contents.token, found.contents.deadline));
            }
        }
    }

    /// A grant for the head of a queue.
    fn grant_head(&mut self, raw: u128, deadline: Tick) -> Result<TableGrant, GrantRefusal> {
        let ask = self.ask(raw, deadline, true);
        self.table.grant(&mut self.local, &ask)
    }

    /// Rebuilds the bucket of a key in place.
    fn rebuild(&mut self, raw: u128) {
        let hash = self.table.hash(Key::from_raw(raw));
        assert!(self.table.rebuild_bucket(&mut self.local, hash));
    }
}

/// Starts the move of a table to an array of `buckets`, without moving anything.
fn start_resize(table: &Small, buckets: usize) {
    assert!(table.resize(&table.newest(), buckets));
}

/// Runs `body` in a thread of its own, which hands its part back.
fn spawn<R: 'static>(
    mut worker: Worker,
    body: impl FnOnce(&mut Worker) -> R + 'static,
) -> JoinHandle<(R, Worker)> {
    thread::spawn(move || (body(&mut worker), worker))
}

/// The expected sums of the counters of all threads.
#[derive(Debug, Default, PartialEq, Eq)]
struct Totals {
    leases: i64,
    expired: u64,
    revoked: u64,
}

/// Checks the invariants once every thread is done: each end was reported once, every cell is
/// either linked once or free once, and none is left in a passing state.
fn settle(workers: &mut [&mut Worker]) -> Totals {
    let table = Arc::clone(&workers[0].table);
    workers[0].help();
    let (_, moving) = table.size();
    assert!(!moving, "the move is not over");
    let mut seen = std::collections::HashSet::new();
    let mut totals = Totals::default();
    for worker in &mut *workers {
        let counters = &worker.local.counters;
        totals.leases += counters.leases();
        totals.expired += counters.expired.load(Ordering::Relaxed);
        totals.revoked += counters.revoked.load(Ordering::Relaxed);
    }
    let newest = table.newest();
    let mut held = 0;
    for index in 0..newest.len() {
        let word = newest.at(index).load::<Wide>();
        assert!(word.is_normal(), "{word:?}");
        table.assert_hints(word.head());
        let mut at = word.cell();
        while at != 0 {
            assert!(seen.insert(at), "cell {at} is linked twice");
            let state = table.cell(at).state::<Wide>();
            let settled = state.is_held() || matches!(state.tag(), DEAD | MARK | SESSION);
            assert!(settled, "cell {at} is left with {}", state.tag());
            held += i64::from(state.is_held() || state.tag() == SESSION);
            at = table.cell(at).next();
        }
    }
    assert_eq!(totals.leases, held, "an end was not reported exactly once");
    loop {
        // The stack is emptied into the first worker, batch by batch.
        let free: Vec<u32> = workers
            .iter_mut()
            .flat_map(|worker| std::iter::from_fn(|| worker.local.free.pop()))
            .collect();
        for cell in free {
            assert!(seen.insert(cell), "cell {cell} is free twice, or linked");
            assert_eq!(table.cell(cell).state::<Wide>().tag(), DEAD);
        }
        let used = table.slab.used();
        let cell = table.refill(&mut workers[0].local).expect("a cell");
        if cell >= used {
            let all = (1..used).all(|cell| seen.contains(&cell));
            assert!(all, "a cell is lost: {seen:?} of {used}");
            return totals;
        }
        assert!(seen.insert(cell), "cell {cell} is free twice, or linked");
    }
}

/// Leases held, and how many expired and were revoked.
const fn totals(leases: i64, expired: u64, revoked: u64) -> Totals {
    Totals {
        leases,
        expired,
        revoked,
    }
}
