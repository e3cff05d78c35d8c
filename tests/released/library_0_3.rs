//! A program for the library of d0c58f8f: plain locks, logs, coordinators, Tokio's clock, and the
//! recovery of a cluster. It compiles and passes unchanged with every later version.
//!
//! It needs only `tokio`, and `tenure` with that feature, since `.ci/package` also builds it by
//! itself. The tests of blocking calls and of clusters run in real time.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tenure::locks::{self, Access, Guard, Lock, MultiGuard};
use tenure::node::cluster::{
    Changes, Cluster, ClusterError, Memory, SessionId, Status, Store, StoreError,
};
use tenure::node::{
    Change, Forwarded, Journal, LogBuilder, LogError, LogReplica, NextProposal, Node, NodeBuilder,
    Proposal, Routing, ShardError, Span,
};
use tenure::replica::{Command, Replica, ReplicaError};
use tenure::{
    AcquireError, BuildError, Clock, DurableError, FencingToken, HashSeed, HolderId, LockAll,
    LockManager, Locks, ManualClock, Mode, OwnerId, ReleaseError, Remedy, RenewError, SessionError,
    Timestamp, TransactionError, ValidateError,
};
use tokio::time::sleep;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(600);
/// For what happens on other threads.
const PATIENCE: Duration = Duration::from_secs(120);
const HASHED: Routing = Routing::Hashed { slots: 16 };

/// A runtime with several threads could take it.
fn sendable<T: Send>(value: T) -> T {
    value
}

// Plain locks

#[tokio::test]
async fn plain_locks_admit_one_writer_or_many_readers() -> Outcome {
    let locks: Locks<String> = Locks::new();
    let request: Lock<'_> = locks.write("alice");
    let writer: Guard<'_> = sendable(request).await;
    let token: FencingToken = writer.token();
    assert!(locks.try_read("alice").is_none() && locks.try_write_owned("alice").is_none());
    assert!(locks.read("alice").wait_timeout(Duration::ZERO).is_none());
    let readers: [Guard<'static>; 5] = [
        writer.downgrade().into_owned(),
        locks.read_owned("alice").wait(),
        locks.read("alice").into_owned().try_now().ok_or("held")?,
        locks.try_read_owned("alice").ok_or("held")?,
        locks.blocking_read("alice").into_owned(),
    ];
    assert!(locks.clone().try_write("alice").is_none());
    assert_eq!(locks.len(), 5);
    let next = tokio::spawn(locks.write_owned("alice"));
    drop(readers);
    assert!(next.await?.token() > token);
    assert!(locks.is_empty());
    drop(Locks::<(u32, u64)>::default().blocking_write(&(1, 2)));
    Ok(())
}

#[tokio::test]
async fn plain_locks_take_several_keys_or_none() -> Outcome {
    let locks = Locks::<str>::with_seed(HashSeed::new(7));
    let request: locks::LockAll<'_, str> =
        locks.lock_all([("source", Access::Read), ("target", Access::Write)]);
    let copying: MultiGuard<'static, str> = tokio::spawn(request.into_owned()).await?;
    assert!(copying.token("target").is_some() && copying.token("other").is_none());
    assert!(locks.write_all(["other", "source"]).try_now().is_none());
    assert!(
        locks
            .read_all(["other", "source"])
            .wait_timeout(PATIENCE)
            .is_some()
    );
    drop(copying);
    drop(locks.write_all(["source", "target"]).wait().into_owned());
    Ok(())
}

// A manager

#[tokio::test(start_paused = true)]
async fn a_manager_follows_the_clock_of_tokio() -> Outcome {
    let locks = LockManager::builder().tokio_time().build()?;
    let lease = sendable(locks.acquire("alice", 1, TTL).try_async()).await?;
    assert!(locks.acquire("alice", 2, TTL).await?.token() > lease.token());
    assert!(!lease.is_live());
    let outside = std::thread::spawn(|| LockManager::builder().tokio_time().build()).join();
    assert!(matches!(outside, Ok(Err(BuildError::NoRuntime))));
    Ok(())
}

#[test]
fn a_simulated_clock_of_the_program_replays_its_keys() -> Outcome {
    #[derive(Debug)]
    struct Stopped;

    impl Clock for Stopped {
        fn now(&self) -> Timestamp {
            Timestamp::ZERO
        }

        fn is_real_time(&self) -> bool {
            false
        }

        fn is_simulated(&self) -> bool {
            true
        }
    }

    let build = || {
        LockManager::builder()
            .clock(Stopped)
            .driver(false)
            .introspection(true)
            .build()
    };
    let (first, second) = (build()?, build()?);
    let lease = first.try_acquire(("orders", 42), 1, TTL)?;
    assert_eq!(lease.key(), second.key(("orders", 42)));
    assert!(
        first
            .snapshot()
            .iter()
            .any(|key| key.name.as_deref() == Some("orders/42"))
    );
    Ok(())
}

#[tokio::test]
async fn a_transaction_locks_several_keys_at_once() -> Outcome {
    let locks = LockManager::new();
    let keys = [("rates", Mode::Shared), ("bob", Mode::Exclusive)];
    let mut work = locks.transaction(1, TTL);
    let request: LockAll<'_, '_> = work.lock_all(keys);
    let tokens: Vec<FencingToken> = request.wait()?;
    assert_eq!(work.token("bob"), Some(tokens[1]));
    assert_eq!(work.lock_all(keys).try_now()?, tokens);

    let mut rival = locks.transaction(2, TTL);
    assert!(matches!(
        sendable(rival.lock_all(keys).try_async()).await,
        Err(AcquireError::Held { .. })
    ));
    assert_eq!(
        rival.lock_all(keys).wait_timeout(SECOND / 100),
        Err(AcquireError::TimedOut)
    );
    assert!(rival.is_empty());
    let backwards = rival.try_lock_byte_range(&locks.space("names"), "m".."", Mode::Shared);
    assert_eq!(backwards, Err(AcquireError::BackwardsRange));
    Ok(())
}

#[test]
fn a_replica_with_other_settings_stops() -> Outcome {
    let mut leader = Replica::new(HashSeed::new(7))?;
    let check: Command = leader.settings_check();
    assert!(matches!(check, Command::CheckSettings { .. }));
    leader.apply(&check, Timestamp::ZERO, 1)?;
    let applied = Replica::new(HashSeed::new(8))?.apply(&check, Timestamp::ZERO, 1);
    assert!(matches!(applied, Err(ReplicaError::Mismatch { .. })));
    Ok(())
}

// Logs and coordinators

fn builder() -> NodeBuilder {
    Node::builder("bank", Routing::Ranges).tokio_time()
}

fn halves() -> [Span; 2] {
    [Span::keys("", "m"), Span::keys("m", "")]
}

/// Three servers with replicas of the logs 0 and 1. Log 0 begins with all keys.
struct Servers {
    nodes: [Node; 3],
    logs: [Vec<LogReplica>; 2],
}

impl Servers {
    async fn start() -> Outcome<Self> {
        let nodes = [builder().build()?, builder().build()?, builder().build()?];
        let mut logs = [vec![], vec![]];
        for node in &nodes {
            logs[0].push(LogReplica::new(node, 0, Span::keys("", ""))?);
            logs[1].push(LogReplica::builder(node, 1).build()?);
        }
        for own in logs.concat() {
            let logs = logs.clone();
            tokio::spawn(async move {
                loop {
                    let proposal: Proposal = own.next_proposal().await;
                    for replica in &logs[proposal.log() as usize] {
                        replica
                            .apply(replica.applied() + 1, proposal.bytes())
                            .expect("it is in order");
                    }
                }
            });
        }
        let servers = Self { nodes, logs };
        servers.elect(0, 0).await?;
        servers.elect(1, 1).await?;
        Ok(servers)
    }

    fn elect(&self, log: usize, server: usize) -> Change {
        self.logs[log][server].elected(server as u64);
        sendable(self.logs[log][server].ready())
    }

    fn client(&self) -> Outcome<Node> {
        let client = builder().coordinating().max_wait(20 * SECOND).build()?;
        let (nodes, turn) = (self.nodes.clone(), AtomicU64::new(0));
        client.forward_with(10 * SECOND, move |call: Forwarded| {
            let to = call
                .leader()
                .unwrap_or_else(|| turn.fetch_add(1, Ordering::Relaxed) % 3);
            carry(call, &nodes[to as usize]);
        });
        Ok(client)
    }
}

fn carry(call: Forwarded, to: &Node) {
    let bytes = call.bytes().to_vec();
    let reply = move |answer: Vec<u8>| call.answer(&answer).expect("it is an answer");
    to.receive_with(&bytes, reply).expect("it is a call");
}

#[tokio::test(start_paused = true)]
async fn a_clients_transaction_keeps_its_locks_through_moves_and_failovers() -> Outcome {
    let servers = Servers::start().await?;
    let (client, [left, right]) = (servers.client()?, halves());
    let mut work = client.transaction(1, TTL);
    let tokens =
        sendable(work.lock_all([("alice", Mode::Exclusive), ("zoe", Mode::Exclusive)])).await?;

    let leader = &servers.logs[0][0];
    leader.split(&left, &right).await?;
    assert_eq!(leader.shards(), halves());
    leader.merge(&left, &right).await?;
    assert!(servers.logs[1][2].is_empty());
    leader.move_to(&right, 1).await?;
    assert_eq!(servers.nodes[2].log_of(&right), Some(1));

    let names = client.space("names");
    let lowest = work
        .lock_byte_range(&names, "k".."p", Mode::Exclusive)
        .await?;
    assert_eq!(
        work.token_at(&names, "k").min(work.token_at(&names, "o")),
        Some(lowest)
    );
    assert_eq!(work.token_at(&names, "p"), None);
    work.prepare_async().await?;

    leader.hand_over().await?;
    leader.deposed();
    servers.elect(0, 2).await?;
    servers.elect(1, 0).await?;
    assert_eq!((leader.is_leader(), leader.leader()), (false, Some(2)));
    assert_eq!(servers.nodes[1].leader_of(&left), Some(2));
    let refused: LogError = leader.hand_over().await.unwrap_err();
    assert!(matches!(
        refused,
        LogError::NotLeader {
            leader: Some(2),
            ..
        }
    ));
    assert_eq!(refused.remedy(), Remedy::Elsewhere);

    assert_eq!(
        client.acquire("zoe", 2, TTL).await.err(),
        Some(AcquireError::TimedOut)
    );
    work.commit_async().await?;
    assert!(client.acquire("zoe", 2, TTL).await?.token() > tokens[1]);
    Ok(leader.check()?)
}

#[tokio::test(start_paused = true)]
async fn a_clients_leases_and_sessions_outlive_their_leader() -> Outcome {
    let servers = Servers::start().await?;
    let client = servers.client()?;
    let enter = || {
        client
            .acquire("alice", 1, 30 * SECOND)
            .reentrant()
            .auto_renew(TTL)
    };
    let (outer, inner) = (enter().await?, enter().await?);
    let session = client.session(2, TTL)?;
    let bob = session.acquire("bob").await?.detach();
    servers.elect(0, 1).await?;
    sleep(40 * SECOND).await;

    inner.release_async().await?;
    let refused = client.acquire("alice", 3, TTL).try_async().await;
    assert!(matches!(
        refused,
        Err(AcquireError::Held {
            owner: OwnerId(1),
            ..
        })
    ));
    servers.nodes[1].revoke("alice")?;
    outer.lost().await;
    session.keep_alive_async().await?;
    session.close_async().await?;
    assert!(client.acquire("bob", 3, TTL).try_async().await?.token() > bob);
    Ok(())
}

#[test]
fn a_client_tells_a_missing_answer_from_a_loss() -> Outcome {
    let server = Node::new("bank", HASHED)?;
    server.open(0..16, 1)?;
    let client = Node::builder("bank", HASHED).coordinating().build()?;
    assert_eq!(
        client.try_acquire("alice", 1, TTL).err(),
        Some(AcquireError::NotForwarding)
    );
    client.forward_with(PATIENCE, move |call| carry(call, &server));
    let lease = client.try_acquire("alice", 1, TTL)?;
    let token = client.try_acquire("bob", 2, TTL)?.detach();
    let mut work = client.transaction(3, TTL);
    work.try_lock("carol", Mode::Exclusive)?;
    let session = client.session(4, TTL)?;
    session.try_acquire("dave")?.detach();

    client.forward_with(SECOND / 50, drop);
    assert_eq!(
        client.try_acquire("erin", 1, TTL).err(),
        Some(AcquireError::Unanswered)
    );
    assert_eq!(lease.renew(TTL), Err(RenewError::Unanswered));
    assert_eq!(lease.durable().wait(), Err(DurableError::Unanswered));
    assert_eq!(lease.release(), Err(ReleaseError::Unanswered));
    assert_eq!(
        client.validate("bob", token).err(),
        Some(ValidateError::Unanswered)
    );
    assert_eq!(client.release("bob", token), Err(ReleaseError::InDoubt));
    assert_eq!(work.prepare(), Err(TransactionError::Unanswered));
    assert_eq!(session.keep_alive(), Err(SessionError::Unanswered));
    Ok(())
}

/// A later version may carry these calls out.
#[test]
fn a_client_may_refuse_what_only_a_local_guard_can_do() -> Outcome {
    let node = Node::builder("bank", HASHED).coordinating().build()?;
    node.open(0..16, 1)?;
    let enter = || node.acquire("alice", 1, TTL).reentrant().try_now();
    let (lease, _again) = (enter()?, enter()?);
    let transferred = node.transfer("alice", lease.token(), 2);
    assert!(matches!(
        transferred,
        Ok(()) | Err(RenewError::Coordinated { .. })
    ));
    let bob = node.try_acquire("bob", 3, TTL)?.detach();
    let resumed = node.transaction(3, TTL).resume([(node.key("bob"), bob)]);
    assert!(matches!(
        resumed,
        Ok(()) | Err(TransactionError::Coordinated)
    ));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn calls_by_id_name_their_shards_and_wait_for_the_log() -> Outcome {
    let servers = Servers::start().await?;
    let ([node, next, _], [left, _]) = (&servers.nodes, halves());
    let id = |owner| HolderId::new(owner, 1);
    let part = |owner| node.transaction_by_id(id(owner), TTL).within(&left);
    let shared = part(1).at_step(1).lock("alice", Mode::Shared).try_now()?;
    let upgraded = part(1)
        .at_step(2)
        .lock("alice", Mode::Exclusive)
        .upgrading(shared)
        .await?;
    let token = part(2).take_over("alice", Mode::Exclusive, upgraded)?;
    assert!(token > upgraded);
    part(1).abort().durable().await?;
    let safe: Option<Timestamp> = part(2).prepare([("alice", token)]).safe_until().await?;
    assert!(safe > Some(node.now()));
    let elsewhere = next.transaction_by_id(id(2), TTL).within(&left);
    assert!(matches!(
        elsewhere.keep_alive().wait_safe_until(),
        Err(TransactionError::NotServed { .. })
    ));

    let session = node.session_by_id(id(3), TTL)?.within(&left);
    session.try_acquire("bob")?.detach();
    session.keep_alive()?;
    sendable(session.close_durably(&left)).await?;
    servers.elect(0, 1).await?;
    assert!(next.holder("bob")?.is_none());
    Ok(elsewhere.commit([("alice", token)]).durable().await?)
}

fn manual_node() -> Outcome<Node> {
    let locks = LockManager::builder()
        .clock(ManualClock::new())
        .driver(false);
    Ok(Node::builder("bank", HASHED).locks(locks).build()?)
}

#[test]
fn a_log_replica_replaces_a_journal() -> Outcome {
    let [old, node, restarted] = [manual_node()?, manual_node()?, manual_node()?];
    let journal = Journal::new(&old);
    journal.set_format(1)?;
    journal.lead(0..16, 3)?;
    assert_eq!(journal.format(), 1);
    journal.set_format(2)?;
    let token = old.try_acquire("alice", 1, TTL)?.detach();
    while let Some(delta) = journal.cut() {
        journal.apply(&delta)?;
    }

    let build = |node| {
        let builder: LogBuilder = LogReplica::builder(node, 1).shards([0..8, 8..16]);
        builder
            .patience(PATIENCE)
            .after_index(10)
            .above_epoch(3)
            .build()
    };
    let replica = build(&node)?;
    assert!(matches!(
        build(&node),
        Err(LogError::Duplicate { log: 1, .. })
    ));
    assert!(matches!(
        replica.apply(12, &[]),
        Err(LogError::Gap {
            expected: 11,
            found: 12,
            ..
        })
    ));
    replica.install(20, &journal.snapshot()?)?;
    replica.elected(0);
    let ready = replica.ready();
    assert_eq!(
        (ready.now(), ready.wait_timeout(Duration::ZERO)),
        (None, None)
    );
    let claim: NextProposal = replica.next_proposal();
    replica.apply(21, &claim.wait().into_bytes())?;
    while let Some(proposal) = replica.next_proposal().now() {
        replica.apply(replica.applied() + 1, proposal.bytes())?;
    }
    assert!(
        replica
            .next_proposal()
            .wait_timeout(Duration::ZERO)
            .is_none()
    );
    ready.wait()?;
    node.validate("alice", token)?;
    let refused = node.close(0..16).unwrap_err();
    assert_eq!(
        (refused.remedy(), refused),
        (Remedy::Fix, ShardError::ManagedByLog)
    );

    let follower = build(&restarted)?;
    follower.install(replica.applied(), &replica.snapshot()?)?;
    assert_eq!(follower.shards(), replica.shards());
    Ok(())
}

// Clusters

/// A store that can tell when it has lost records.
#[derive(Debug)]
struct OwnStore {
    inner: Memory,
    has_lost_records: Arc<AtomicBool>,
}

macro_rules! delegate {
    ($(fn $name:ident($($argument:ident: $kind:ty),*) -> $result:ty;)*) => {$(
        fn $name(&self, $($argument: $kind),*) -> Result<$result, StoreError> {
            self.inner.$name($($argument),*)
        }
    )*};
}

impl Store for OwnStore {
    delegate! {
        fn open_session(session: SessionId, term: Duration) -> ();
        fn keep_alive(session: SessionId, term: Duration) -> ();
        fn close_session(session: SessionId) -> ();
        fn read(after: u64) -> Changes;
        fn append(index: u64, entry: &[u8], keep_from: u64) -> ();
        fn put_blob(session: SessionId, number: u64, blob: &[u8]) -> ();
        fn blob(session: SessionId, number: u64) -> Option<Vec<u8>>;
        fn remove_blobs(session: SessionId, below: u64) -> ();
        fn append_record(session: SessionId, number: u64, record: &[u8], keep_from: u64) -> ();
        fn records(session: SessionId, after: u64) -> Vec<(u64, Vec<u8>)>;
        fn streams() -> Vec<SessionId>;
        fn remove_stream(session: SessionId) -> ();
    }

    fn keeps_journals(&self) -> bool {
        true
    }

    fn checks_records(&self) -> bool {
        self.inner.checks_records()
    }

    fn stream_ends(&self, streams: &[(SessionId, u64)]) -> Result<Vec<u64>, StoreError> {
        if self.has_lost_records.load(Ordering::SeqCst) {
            return Err(StoreError::RolledBack);
        }
        self.inner.stream_ends(streams)
    }
}

#[test]
fn a_cluster_stops_when_its_store_has_lost_records_and_recovers_with_higher_tokens() -> Outcome {
    let (store, has_lost_records) = (Memory::new(), Arc::<AtomicBool>::default());
    let builder = |address: &str| {
        let store = OwnStore {
            inner: store.connect(),
            has_lost_records: Arc::clone(&has_lost_records),
        };
        let builder =
            Cluster::builder(Node::builder("bank", HASHED).coordinating(), store, address);
        builder
            .shards(1)
            .term(3 * SECOND)
            .with_journal()
            .keep_journal_format_1()
    };
    let member = builder("a").join().wait_timeout(PATIENCE)?;
    member.served().wait_timeout(PATIENCE)?;
    assert_eq!(member.node().close(0..16), Err(ShardError::Managed));
    let client = builder("client")
        .routes_only()
        .join()
        .wait_timeout(PATIENCE)?;
    let token = client.node().acquire("alice", 1, TTL).wait()?.detach();

    has_lost_records.store(true, Ordering::SeqCst);
    let has_stopped = (0..6_000).any(|_| {
        std::thread::sleep(PATIENCE / 6_000);
        matches!(
            member.status(),
            Status::Stopped(ClusterError::RolledBack { .. })
        )
    });
    assert!(has_stopped);
    has_lost_records.store(false, Ordering::SeqCst);
    // The only holder has stopped its work, so no TTL has to pass.
    builder("a")
        .recover(Duration::ZERO, 1_000)
        .wait_timeout(PATIENCE)?;
    let member = builder("a").join().wait_timeout(PATIENCE)?;
    assert!(member.serving("alice").wait_timeout(PATIENCE)?.epoch > 1_000);
    assert!(member.node().acquire("alice", 2, TTL).wait()?.token() > token);
    Ok(())
}
