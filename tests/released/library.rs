//! A program for the library of 8bd0bbba: journals, holders by id, forwarded calls, and a cluster
//! on a store of its own. It compiles and passes unchanged with every later version.
//!
//! It needs only the standard library and `tenure`, since `.ci/package` also builds it by itself.
//! The tests of clusters run in real time.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use tenure::node::cluster::{
    Changes, Cluster, ClusterError, HookKind, Hooks, MAX_VALUE, Memory, SessionId, Status, Store,
    StoreError,
};
use tenure::node::{
    Export, Forwarded, Journal, JournalShard, NextDelta, Node, RaftEpochs, Routing, Served,
    ShardError, Span,
};
use tenure::{
    AcquireError, Confirmation, Durable, DurableError, FencingToken, Flush, HashSeed, HolderId,
    Key, KeyHash, LockManager, ManualClock, Mode, OwnerId, PartLock, Remedy, SessionError,
    Timestamp, ToKey, TransactionError, TransactionPart,
};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(600);
/// For what happens on other threads.
const PATIENCE: Duration = Duration::from_secs(120);
const HASHED: Routing = Routing::Hashed { slots: 16 };

/// An executor that takes only futures which a runtime with several threads could take.
fn block_on<F: Future + Send>(future: F) -> F::Output {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        thread::park();
    }
}

fn nodes<const N: usize>(routing: Routing, clock: &ManualClock) -> [Node; N] {
    [(); N].map(|()| {
        let locks = LockManager::builder().clock(clock.clone()).driver(false);
        let builder = Node::builder("bank", routing).locks(locks.key_hash(KeyHash::Xxh3));
        builder.build().expect("these options are in order")
    })
}

fn move_shard(from: &Node, to: &Node, epoch: u64) -> Outcome {
    from.freeze(0..16)?;
    let bytes = from.export(0..16, epoch)?.to_bytes();
    to.import(&Export::from_bytes(&bytes)?, epoch)?;
    Ok(from.close(0..16)?)
}

fn is_held(node: &Node, key: impl ToKey) -> bool {
    matches!(
        node.try_acquire(key, 99, TTL),
        Err(AcquireError::Held { .. })
    )
}

// Journals

/// Commits all changes of the first journal, and returns their entries.
fn replicate(replicas: &[&Journal]) -> Outcome<Vec<Vec<u8>>> {
    let mut log = Vec::new();
    while let Some(delta) = replicas[0].cut() {
        for journal in replicas.iter().rev() {
            journal.apply(&delta)?;
        }
        log.push(delta);
    }
    Ok(log)
}

#[test]
fn durable_locks_of_each_kind_outlive_their_leader() -> Outcome {
    let [a, b] = nodes(HASHED, &ManualClock::new());
    let (leader, follower) = (Journal::new(&a), Journal::new(&b));
    let epochs = RaftEpochs::default();
    leader.lead(0..16, epochs.at(1))?;
    let (worker, coordinator) = (HolderId::new(2, 1), HolderId::new(3, 1));

    let lease = a.try_acquire("lease", 1, TTL)?;
    let set = a.acquire_all(["left", "right"], 4, TTL).wait()?;
    let session = a.session_by_id(worker, TTL)?;
    let job = session.try_acquire("job")?.detach();
    let row = a
        .transaction_by_id(coordinator, TTL)
        .try_lock("row", Mode::Exclusive)?;
    let prepared: Confirmation = a
        .transaction_by_id(coordinator, TTL)
        .prepare([("row", row)]);
    let waits: [Durable; 5] = [
        lease.durable(),
        set.durable(),
        session.durable(),
        a.durable("job", job),
        a.shard(0..16).durable("job", job),
    ];
    let flush: Flush = a.flush(0..16);
    assert!(waits.iter().all(|wait| wait.now().is_none()));
    assert_eq!((prepared.now(), flush.now()), (None, None));

    let next: NextDelta = leader.next();
    let delta: Vec<u8> = block_on(next);
    follower.apply(&delta)?;
    leader.apply(&delta)?;
    replicate(&[&leader, &follower])?;
    for wait in waits {
        let safe_until: Timestamp = block_on(wait)?;
        assert!(safe_until > a.now());
    }
    assert_eq!(prepared.wait_timeout(PATIENCE), Some(Ok(())));
    flush.wait()?;

    let served: Served = b.served("lease");
    leader.resign();
    follower.lead(0..16, epochs.at(2))?;
    assert!(served.wait_timeout(PATIENCE));
    let refused = a.try_acquire("other", 1, TTL).unwrap_err();
    assert_eq!(refused.remedy(), Remedy::Elsewhere);
    for key in ["lease", "left", "right", "job", "row"] {
        assert!(is_held(&b, key), "{key}");
    }
    b.renew("lease", lease.token(), TTL)?;
    b.session_by_id(worker, TTL)?.close()?;
    b.transaction_by_id(coordinator, TTL)
        .commit([("row", row)])
        .wait()?;
    assert!(b.try_acquire("job", 5, TTL)?.token() > job);
    assert!(b.try_acquire("row", 5, TTL)?.token() > row);
    Ok(())
}

#[test]
fn a_replica_catches_up_by_a_snapshot_and_the_later_entries() -> Outcome {
    let [a, b] = nodes(HASHED, &ManualClock::new());
    let (leader, late) = (Journal::new(&a), Journal::new(&b));
    leader.lead(0..16, 1)?;
    let early = a.try_acquire("early", 1, TTL)?.detach();
    replicate(&[&leader])?;
    let snapshot: Vec<u8> = leader.snapshot()?;
    let later = a.try_acquire("later", 1, TTL)?.detach();
    let handed_over: Flush = leader.hand_over(0..16)?;
    let log = replicate(&[&leader])?;
    block_on(handed_over)?;
    assert_eq!(leader.next().wait_timeout(Duration::ZERO), None);
    a.close(0..16)?;

    assert_eq!(
        late.apply(b"a row of the program"),
        Err(ShardError::NotADelta)
    );
    assert!(matches!(late.apply(&log[0]), Err(ShardError::Gap { .. })));
    late.install(&snapshot)?;
    for delta in log.iter().chain(&log) {
        late.apply(delta)?;
    }
    let [
        JournalShard {
            span,
            epoch,
            number,
            locks,
            is_led,
            ..
        },
    ] = &late.shards()[..]
    else {
        return Err("it has one shard".into());
    };
    assert_eq!(
        (span, *epoch, *locks, *is_led),
        (&Span::slots(0..16), 1, 2, false)
    );
    assert!(*number > 0);
    late.lead(0..16, 2)?;
    b.validate("early", early)?;
    b.validate("later", later)?;
    Ok(())
}

/// A name that is ordered by its bytes.
struct Account(String);

impl ToKey for Account {
    fn to_key(&self, seed: &HashSeed) -> Key {
        self.0.to_key(seed)
    }

    fn key_bytes(&self) -> Option<&[u8]> {
        Some(self.0.as_bytes())
    }
}

#[test]
fn the_half_of_a_split_moves_into_a_log_of_its_own() -> Outcome {
    let [node] = nodes(Routing::Ranges, &ManualClock::new());
    let (journal, raft_term) = (Journal::new(&node), 5);
    let mut epochs = RaftEpochs::new(0);
    journal.lead(Span::keys("", ""), epochs.at(raft_term))?;
    let account = Account("zoe, whose name is too long for a key".to_owned());
    let token = node.try_acquire(&account, 1, TTL)?.detach();
    replicate(&[&journal])?;

    let (left, right) = (Span::keys("", "m"), Span::keys("m", ""));
    epochs = epochs.reshaped();
    assert_eq!(RaftEpochs::new(epochs.count()), epochs);
    node.split(&left, &right, epochs.at(raft_term))?;
    let new_journal = Journal::new(&node);
    new_journal.apply(&journal.snapshot_of(&right)?)?;
    journal.forget(&right)?;
    let new_epochs = RaftEpochs::default().above(epochs.at(raft_term));
    new_journal.lead(&right, new_epochs.at(1))?;

    node.release(&account, token)?;
    assert!(node.try_acquire(&account, 2, TTL)?.token() > token);
    Ok(())
}

#[test]
fn a_wait_for_durability_says_why_it_fails() -> Outcome {
    let clock = ManualClock::new();
    let [node, plain] = nodes(HASHED, &clock);
    plain.open(0..16, 1)?;
    let lease = plain.try_acquire("a", 1, TTL)?;
    assert_eq!(lease.durable().wait(), Err(DurableError::NoJournal));

    let journal = Journal::new(&node);
    journal.set_timeout(SECOND);
    journal.lead(0..16, 1)?;
    let lease = node.try_acquire("a", 1, TTL)?;
    let stalled = lease.durable();
    clock.advance(2 * SECOND);
    node.advance();
    assert_eq!(
        stalled.wait_timeout(PATIENCE),
        Some(Err(DurableError::Stalled))
    );
    replicate(&[&journal])?;

    let lease = node.try_acquire("b", 1, TTL)?;
    let deposed = lease.durable();
    journal.resign();
    let error = deposed.wait().unwrap_err();
    assert!(matches!(error, DurableError::NotServed { .. }));
    assert_eq!(error.remedy(), Remedy::Elsewhere);
    Ok(())
}

#[test]
fn a_shard_grants_only_within_its_own_term() -> Outcome {
    let clock = ManualClock::new();
    let locks = LockManager::builder().clock(clock.clone()).driver(false);
    let builder = Node::builder("bank", Routing::Caller { slots: 16 }).locks(locks);
    let node = builder.with_shard_terms().index_shards().build()?;
    node.open(7, 1)?;
    let until = node.precise_now().saturating_add(10 * SECOND);
    node.extend_shard_term(7, until)?;
    node.shard(7).served("a").wait();
    node.shard(7).try_acquire("a", 1, TTL)?.release()?;
    clock.advance(11 * SECOND);
    let refused = node.shard(7).try_acquire("a", 1, TTL).unwrap_err();
    assert_eq!(refused, AcquireError::AuthorityLost);
    Ok(())
}

// Holders by id

#[test]
fn a_transaction_by_id_goes_on_after_a_move() -> Outcome {
    let [a, b] = nodes(HASHED, &ManualClock::new());
    a.open(0..16, 1)?;
    let id = HolderId::new(7, 1);
    assert_eq!((id.owner(), id.number()), (OwnerId(7), 1));
    let part: TransactionPart<'_> = a.transaction_by_id(id, TTL).with_age(1).auto_renew(2 * TTL);
    let request: PartLock<'_> = part.at_step(1).lock("alice", Mode::Exclusive);
    let alice: FencingToken = block_on(request)?;
    assert_eq!(
        part.at_step(1).lock("alice", Mode::Exclusive).wait()?,
        alice
    );
    let (space, second) = (a.space("index"), part.at_step(2));
    second.lock("bob", Mode::Shared).wait_timeout(PATIENCE)?;
    second.lock_range(&space, 10..20, Mode::Shared).wait()?;
    second.try_lock_range(&space, 30..=30, Mode::Exclusive)?;
    second
        .lock_byte_range(&space, "a".."c", Mode::Shared)
        .wait()?;
    second.try_lock_byte_range(&space, "x".., Mode::Shared)?;
    move_shard(&a, &b, 2)?;

    let part = b.shard(0..16).transaction_by_id(id, TTL);
    assert_eq!(b.len(), 6);
    block_on(part.rollback(2..3))?;
    assert_eq!(b.len(), 1);
    part.keep_alive().wait()?;
    part.prepare([("alice", alice)]).wait()?;
    assert_eq!(
        part.try_lock("carol", Mode::Shared),
        Err(AcquireError::Prepared)
    );
    for _ in 0..2 {
        part.commit([("alice", alice)]).wait()?;
    }
    assert!(part.try_lock("alice", Mode::Exclusive).is_err());
    assert!(b.is_empty());
    Ok(())
}

#[test]
fn a_coordinator_learns_of_a_lost_lock_and_aborts() -> Outcome {
    let [node] = nodes(HASHED, &ManualClock::new());
    node.open(0..16, 1)?;
    let mut guard = node.transaction(7, TTL);
    let token = block_on(guard.lock("alice", Mode::Exclusive).try_async())?;
    let step: u64 = guard.savepoint().step();
    guard.try_lock("bob", Mode::Exclusive)?;
    guard.try_lock("carol", Mode::Exclusive)?;
    let part = node.transaction_by_id(guard.detach(), TTL);
    part.rollback(step..step + 1).wait()?;
    assert_eq!(node.len(), 1);

    node.revoke("alice")?;
    let key = node.key("alice");
    let error = part.prepare([(key, token)]).wait().unwrap_err();
    assert_eq!(error, TransactionError::Lost { key, token });
    assert_eq!(error.remedy(), Remedy::Over);
    part.abort().wait()?;
    let late = part.try_lock("bob", Mode::Exclusive);
    assert_eq!(late, Err(AcquireError::Aborted { by: None }));
    Ok(())
}

#[test]
fn a_session_by_id_goes_on_after_a_move() -> Outcome {
    let clock = ManualClock::new();
    let [a, b] = nodes(HASHED, &clock);
    a.open(0..16, 1)?;
    let id = HolderId::new(7, 1);
    let token = a.session_by_id(id, TTL)?.try_acquire("report")?.detach();
    assert_eq!(a.shard(0..16).session_by_id(id, TTL)?.id(), id);
    move_shard(&a, &b, 2)?;
    for _ in 0..3 {
        clock.advance(TTL / 2);
        b.session_by_id(id, TTL)?.keep_alive()?;
    }
    b.validate("report", token)?;
    b.session_by_id(id, TTL)?.close()?;
    assert_eq!(
        b.session_by_id(id, TTL)?.keep_alive(),
        Err(SessionError::Over)
    );
    assert!(b.is_empty());
    Ok(())
}

// Moves

#[test]
fn guards_follow_their_locks_over_a_network_of_the_program() -> Outcome {
    let (a, b) = (Node::new("bank", HASHED)?, Node::new("bank", HASHED)?);
    let (network, calls) = mpsc::channel::<Forwarded>();
    a.forward_with(PATIENCE, move |call| _ = network.send(call));
    let (from, to) = (a.clone(), b.clone());
    let carrier = thread::spawn(move || -> Result<(), ShardError> {
        for call in calls {
            assert!(call.span().as_slots().is_some_and(|slots| slots.end <= 16));
            // It delivers each call twice.
            let answers = [to.receive(call.bytes())?, to.receive(&call.into_bytes())?];
            for answer in answers.into_iter().flatten() {
                assert_eq!(from.receive(&answer)?, None);
            }
        }
        Ok(())
    });

    a.open(0..16, 1)?;
    let mut lease = a.try_acquire("lease", 1, TTL)?;
    let set = a.acquire_all(["left", "right"], 2, TTL).wait()?;
    let session = a.session(3, TTL)?;
    session.try_acquire("job")?.detach();
    let (mut in_task, mut on_thread) = (a.transaction(4, TTL), a.transaction(5, TTL));
    in_task.try_lock("alice", Mode::Exclusive)?;
    in_task.try_lock("bob", Mode::Exclusive)?;
    on_thread.try_lock("carol", Mode::Exclusive)?;
    let handle = in_task.handle();
    move_shard(&a, &b, 2)?;

    block_on(lease.renew_async(2 * TTL))?;
    block_on(lease.downgrade_async())?;
    assert_eq!(b.validate("lease", lease.token())?.mode, Mode::Shared);
    block_on(lease.release_async())?;
    block_on(set.renew_async(TTL))?;
    block_on(set.release_async())?;
    block_on(session.keep_alive_async())?;
    block_on(session.close_async())?;
    block_on(handle.keep_alive_async())?;
    block_on(in_task.keep_alive_async())?;
    assert!(block_on(in_task.unlock_async("bob"))?);
    block_on(in_task.prepare_async())?;
    block_on(in_task.commit_async())?;
    on_thread.keep_alive()?;
    let id = block_on(on_thread.detach_async());
    assert_eq!(b.len(), 1);
    b.transaction_by_id(id, TTL).abort().wait()?;
    assert!(b.is_empty());

    assert!(matches!(
        b.receive(b"noise"),
        Err(ShardError::BadMessage { .. })
    ));
    a.stop_forwarding();
    Ok(carrier.join().expect("it does not panic")?)
}

#[test]
fn without_forwarding_a_transaction_goes_on_by_its_tokens() -> Outcome {
    let [a, b] = nodes(HASHED, &ManualClock::new());
    a.open(0..16, 1)?;
    let mut transfer = a.transaction(1, TTL);
    transfer.try_lock("alice", Mode::Exclusive)?;
    a.freeze(0..16)?;
    b.import(&a.export(0..16, 2)?.without_holders(), 2)?;
    a.close(0..16)?;

    let mut resumed = b.transaction(1, TTL);
    resumed.resume(transfer.take_moved())?;
    assert!(is_held(&b, "alice"));
    resumed.commit()?;
    assert!(b.is_empty());
    Ok(())
}

// Clusters

/// One member's connection to a store in this program. Its sessions end only by `crash`.
#[derive(Clone, Default)]
struct OwnStore {
    tables: Arc<Mutex<Tables>>,
    /// The sessions that this connection has opened.
    opened: Arc<Mutex<Vec<SessionId>>>,
    has_crashed: Arc<AtomicBool>,
}

#[derive(Default)]
struct Tables {
    sessions: BTreeSet<SessionId>,
    log: BTreeMap<u64, Vec<u8>>,
    blobs: BTreeMap<(SessionId, u64), Vec<u8>>,
    streams: BTreeMap<SessionId, BTreeMap<u64, Vec<u8>>>,
}

impl Tables {
    fn last(&self) -> u64 {
        self.log.keys().next_back().copied().unwrap_or(0)
    }

    fn end(&mut self, session: SessionId) {
        self.sessions.remove(&session);
        self.blobs.retain(|(of, _), _| *of != session);
    }
}

fn above(values: &BTreeMap<u64, Vec<u8>>, after: u64) -> Vec<(u64, Vec<u8>)> {
    let values = values.range(after + 1..);
    values.map(|(at, value)| (*at, value.clone())).collect()
}

impl OwnStore {
    fn connect(&self) -> Self {
        Self {
            tables: Arc::clone(&self.tables),
            ..Self::default()
        }
    }

    /// Drops the member, and ends its sessions as if their term had passed.
    fn crash(&self, member: Cluster) {
        self.has_crashed.store(true, Ordering::SeqCst);
        drop(member);
        let mut tables = self.tables.lock().unwrap();
        for session in self.opened.lock().unwrap().drain(..) {
            tables.end(session);
        }
    }

    fn tables(&self) -> Result<MutexGuard<'_, Tables>, StoreError> {
        let tables = self.tables.lock().unwrap();
        if self.has_crashed.load(Ordering::SeqCst) {
            return Err(StoreError::unavailable("the member has crashed"));
        }
        Ok(tables)
    }

    fn during(&self, session: SessionId) -> Result<MutexGuard<'_, Tables>, StoreError> {
        let tables = self.tables()?;
        if !tables.sessions.contains(&session) {
            return Err(StoreError::SessionEnded);
        }
        Ok(tables)
    }
}

impl Store for OwnStore {
    fn open_session(&self, session: SessionId, _: Duration) -> Result<(), StoreError> {
        assert_eq!(SessionId::new(session.get()), Some(session));
        self.tables()?.sessions.insert(session);
        self.opened.lock().unwrap().push(session);
        Ok(())
    }

    fn keep_alive(&self, session: SessionId, _: Duration) -> Result<(), StoreError> {
        self.during(session).map(drop)
    }

    fn close_session(&self, session: SessionId) -> Result<(), StoreError> {
        self.tables()?.end(session);
        Ok(())
    }

    fn read(&self, after: u64) -> Result<Changes, StoreError> {
        let tables = self.tables()?;
        Ok(Changes {
            last: tables.last(),
            entries: above(&tables.log, after),
            sessions: tables.sessions.iter().copied().collect(),
        })
    }

    fn append(&self, index: u64, entry: &[u8], keep_from: u64) -> Result<(), StoreError> {
        let mut tables = self.tables()?;
        if index != tables.last() + 1 {
            return Err(StoreError::Conflict);
        }
        tables.log.insert(index, entry.to_vec());
        tables.log.retain(|index, _| *index >= keep_from);
        Ok(())
    }

    fn put_blob(&self, session: SessionId, number: u64, blob: &[u8]) -> Result<(), StoreError> {
        self.during(session)?
            .blobs
            .insert((session, number), blob.to_vec());
        Ok(())
    }

    fn blob(&self, session: SessionId, number: u64) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.tables()?.blobs.get(&(session, number)).cloned())
    }

    fn remove_blobs(&self, session: SessionId, below: u64) -> Result<(), StoreError> {
        let blobs = &mut self.tables()?.blobs;
        blobs.retain(|(of, number), _| *of != session || *number >= below);
        Ok(())
    }

    fn wait(&self, after: u64, timeout: Duration) -> bool {
        thread::sleep(timeout.min(SECOND / 100));
        self.tables().is_ok_and(|tables| tables.last() > after)
    }

    fn keeps_journals(&self) -> bool {
        true
    }

    fn append_record(
        &self,
        session: SessionId,
        number: u64,
        record: &[u8],
        keep_from: u64,
    ) -> Result<(), StoreError> {
        if record.is_empty() || record.len() > MAX_VALUE {
            return Err(StoreError::refused("a record has 1 to `MAX_VALUE` bytes"));
        }
        let mut tables = self.during(session)?;
        let stream = tables.streams.entry(session).or_default();
        stream.insert(number, record.to_vec());
        stream.retain(|number, _| *number >= keep_from);
        Ok(())
    }

    fn records(&self, session: SessionId, after: u64) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        let tables = self.tables()?;
        let stream = tables.streams.get(&session);
        // A store may answer in pages.
        let page = stream.into_iter().flat_map(|stream| above(stream, after));
        Ok(page.take(2).collect())
    }

    fn streams(&self) -> Result<Vec<SessionId>, StoreError> {
        Ok(self.tables()?.streams.keys().copied().collect())
    }

    fn remove_stream(&self, session: SessionId) -> Result<(), StoreError> {
        self.tables()?.streams.remove(&session);
        Ok(())
    }
}

#[test]
fn a_cluster_keeps_durable_locks_in_a_store_of_the_program() -> Outcome {
    let store = OwnStore::default();
    let join = |store: OwnStore, address: &str| {
        let builder = Cluster::builder(Node::builder("bank", HASHED), store, address);
        builder
            .shards(1)
            .with_journal()
            .join()
            .wait_timeout(PATIENCE)
    };
    let a = join(store.clone(), "a")?;
    a.served().wait_timeout(PATIENCE)?;
    let lease = a.node().try_acquire("alice", 1, TTL)?;
    block_on(lease.durable())?;
    let (alice, id) = (lease.detach(), HolderId::new(2, 1));
    let part = a.node().transaction_by_id(id, TTL);
    let bob = part.lock("bob", Mode::Exclusive).wait()?;
    part.prepare([("bob", bob)]).wait()?;
    store.crash(a);

    let b = join(store.connect(), "b")?;
    assert!(b.node().served("alice").wait_timeout(PATIENCE));
    assert!(matches!(b.status(), Status::Joined));
    assert!(is_held(b.node(), "alice") && is_held(b.node(), "bob"));

    let c = join(store.connect(), "c")?;
    b.leave().wait_timeout(PATIENCE)?;
    block_on(c.node().served("alice"));
    c.node().release("alice", alice)?;
    c.node()
        .transaction_by_id(id, TTL)
        .commit([("bob", bob)])
        .wait()?;
    c.node().flush(0..16).wait()?;
    assert!(c.node().try_acquire("bob", 3, TTL)?.token() > bob);
    Ok(())
}

#[test]
fn hooks_and_guards_follow_a_pinned_shard() -> Outcome {
    let store = Memory::new();
    let builder = |address: &str| {
        Cluster::builder(Node::builder("bank", HASHED), store.connect(), address).shards(1)
    };
    let hooks = Hooks::new();
    let a = builder("a").hooks(&hooks).join().wait_timeout(PATIENCE)?;
    let opening = hooks.next().wait_timeout(PATIENCE)?;
    assert_eq!(opening.kind(), &HookKind::Serve { from: None });
    opening.fail();
    let opening = block_on(hooks.next())?;
    assert_eq!(
        (opening.span(), opening.epoch() > 0),
        (&Span::slots(0..16), true)
    );
    opening.complete();
    a.served().wait_timeout(PATIENCE)?;
    let lease = a.node().try_acquire("alice", 1, TTL)?;

    let b = builder("b").join().wait_timeout(PATIENCE)?;
    let proxy = builder("proxy")
        .routes_only()
        .join()
        .wait_timeout(PATIENCE)?;
    let pinned = proxy.pin(0..16, "b");
    let leaving = hooks.next().wait_timeout(PATIENCE)?;
    assert!(matches!(leaving.kind(), HookKind::HandOver { to } if to == "b"));
    leaving.complete();
    pinned.wait_timeout(PATIENCE)?;
    let route = proxy.serving("alice").wait_timeout(PATIENCE)?;
    assert_eq!(route.address.as_deref(), Some("b"));
    assert_eq!(route.pinned_to.as_deref(), Some("b"));
    let refused = proxy.move_shard(0..16, "a").wait_timeout(PATIENCE);
    assert!(matches!(refused, Err(ClusterError::Pinned { .. })));
    proxy.unpin(0..16).wait_timeout(PATIENCE)?;

    assert!(is_held(b.node(), "alice"));
    lease.release()?;
    assert_eq!(b.node().holder("alice")?, None);
    Ok(())
}
