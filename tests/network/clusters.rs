//! Members of a `Cluster` that listen, and their clients.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use tenure::node::cluster::{Changes, Cluster, Memory, SessionId, Store, StoreError};
use tenure::node::network::{Client, NetworkError, Peer};
use tenure::node::{LogReplica, Node, Routing, ShardError};
use tenure::{AcquireError, KeyHash, LockManager, Mode};
use tenure_test_support::stores::done;
use tenure_test_support::stores::switch::Switch;
use tenure_test_support::timeout::{TIMEOUT, eventually};

use crate::proxy::Proxy;
use crate::{ANY_PORT, LONG, SLOTS, assert_works, connect, join, member, node, plain};

/// A store that counts the writes of all its handles.
#[derive(Clone, Default)]
struct Writes {
    /// Entries of the log, and blobs.
    others: Arc<AtomicU64>,
    records: Arc<AtomicU64>,
    refuses_blobs: Arc<AtomicBool>,
}

struct Counted(Memory, Writes);

impl Writes {
    fn now(&self) -> [u64; 2] {
        [&self.others, &self.records].map(|count| count.load(Ordering::SeqCst))
    }
}

impl Store for Counted {
    fn open_session(&self, session: SessionId, term: Duration) -> Result<(), StoreError> {
        self.0.open_session(session, term)
    }

    fn keep_alive(&self, session: SessionId, term: Duration) -> Result<(), StoreError> {
        self.0.keep_alive(session, term)
    }

    fn close_session(&self, session: SessionId) -> Result<(), StoreError> {
        self.0.close_session(session)
    }

    fn read(&self, after: u64) -> Result<Changes, StoreError> {
        self.0.read(after)
    }

    fn append(&self, index: u64, entry: &[u8], keep_from: u64) -> Result<(), StoreError> {
        self.1.others.fetch_add(1, Ordering::SeqCst);
        self.0.append(index, entry, keep_from)
    }

    fn put_blob(&self, session: SessionId, number: u64, blob: &[u8]) -> Result<(), StoreError> {
        self.1.others.fetch_add(1, Ordering::SeqCst);
        if self.1.refuses_blobs.load(Ordering::SeqCst) {
            return Err(StoreError::unavailable("the test takes no blob"));
        }
        self.0.put_blob(session, number, blob)
    }

    fn blob(&self, session: SessionId, number: u64) -> Result<Option<Vec<u8>>, StoreError> {
        self.0.blob(session, number)
    }

    fn remove_blobs(&self, session: SessionId, below: u64) -> Result<(), StoreError> {
        self.0.remove_blobs(session, below)
    }

    fn wait(&self, after: u64, timeout: Duration) -> bool {
        self.0.wait(after, timeout)
    }

    fn needs_founding(&self) -> bool {
        self.0.needs_founding()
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
        self.1.records.fetch_add(1, Ordering::SeqCst);
        self.0.append_record(session, number, record, keep_from)
    }

    fn records(&self, session: SessionId, after: u64) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        self.0.records(session, after)
    }

    fn streams(&self) -> Result<Vec<SessionId>, StoreError> {
        self.0.streams()
    }

    fn remove_stream(&self, session: SessionId) -> Result<(), StoreError> {
        self.0.remove_stream(session)
    }
}

fn connected(client: &Client) -> usize {
    client
        .peers()
        .iter()
        .filter(|peer| peer.is_connected)
        .count()
}

pub(crate) fn connect_to_all(members: &[Cluster]) -> Client {
    let client = connect(&plain(), members[0].address());
    eventually("all members", || connected(&client) == members.len());
    client
}

/// Waits until a member that callers had yet to reach has its share of the shards.
pub(crate) fn await_shards(member: &Cluster) {
    eventually("its shards", || member.check_within(LONG).is_ok());
    done(member.rebalance());
}

pub(crate) fn key_of(member: &Cluster) -> u64 {
    let is_own = |key: &u64| {
        let route = member.owner_of(*key).unwrap();
        route.address.as_deref() == Some(member.address())
    };
    (0..10_000).find(is_own).unwrap()
}

#[test]
fn a_lock_and_its_release_take_two_writes_from_a_client_and_from_a_member() {
    const PAIRS: u64 = 100;
    let (store, writes) = (Memory::new(), Writes::default());
    let members = [(); 3].map(|()| {
        let store = Counted(store.connect(), writes.clone());
        let builder = Cluster::builder(node(), store, ANY_PORT);
        join(builder.listen(&plain()))
    });
    let client = connect_to_all(&members);
    let peers = || members[0].listener().unwrap().peers();
    eventually("peers", || {
        peers().iter().filter(|peer| peer.is_connected).count() == 2
    });
    for caller in [client.node(), members[0].node()] {
        let (before, start) = (writes.now(), std::time::Instant::now());
        for key in 0..PAIRS {
            caller.try_acquire(key, 1, LONG).unwrap().release().unwrap();
        }
        let [others, records] = writes.now();
        assert_eq!(others, before[0]);
        // Each member may store the time once a second.
        let time_marks = 3 * (start.elapsed().as_secs() + 1);
        assert!(records - before[1] <= 2 * PAIRS + time_marks, "{records}");
    }
}

/// Each client also takes and releases other keys. The benchmark `network` has 320 of them.
#[test]
fn no_renewed_lease_of_32_clients_is_lost_in_a_rolling_restart() {
    const TTL: Duration = Duration::from_secs(10);
    let store = Memory::new();
    let network = plain().threads(1);
    let start = || join(member(store.connect()).listen(&network));
    let mut members: Vec<_> = (0..3).map(|_| start()).collect();
    let clients: Vec<_> = (0..32)
        .map(|_| connect(&network, members[0].address()))
        .collect();
    let renewed = (0..).zip(&clients).map(|(key, client): (u64, _)| {
        let lease = client
            .acquire(key, key, TTL)
            .auto_renew(Duration::MAX)
            .wait();
        lease.unwrap()
    });
    let renewed: Vec<_> = renewed.collect();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scopeguard::defer! { is_over.store(true, Ordering::SeqCst); }
        for (own, group) in (0_u64..).zip(clients.chunks(clients.len() / 4)) {
            let is_over = &is_over;
            scope.spawn(move || {
                for (turn, client) in (0_u64..).zip(group.iter().cycle()) {
                    if is_over.load(Ordering::SeqCst) {
                        return;
                    }
                    let lease = client.try_acquire((own, turn), 1, LONG).unwrap();
                    lease.release().unwrap();
                    thread::sleep(Duration::from_millis(5));
                }
            });
        }
        // Each member gets a new port, so the address that the clients were given is gone.
        for _ in 0..3 {
            done(members.remove(0).leave());
            members.push(start());
            thread::sleep(TTL * 2 / 5);
        }
    });
    let lost = renewed.iter().filter(|lease| !lease.is_live()).count();
    assert_eq!(lost, 0);
    let held = members.iter().map(|member| member.node().len());
    assert_eq!(held.sum::<usize>(), clients.len());
}

#[test]
fn a_transaction_keeps_its_locks_through_the_crash_of_the_member_that_its_client_was_given() {
    let store = Memory::new();
    let start = || member(store.connect()).term(Duration::from_secs(2));
    let mut members = Vec::from([(); 3].map(|()| join(start().listen(&plain()))));
    let client = connect(&plain().patience(TIMEOUT), members[0].address());
    let mut batch = client.transaction(1, LONG);
    let keys = (0..30_u64).map(|key| (key, Mode::Exclusive));
    let tokens = batch.lock_all(keys).wait().unwrap();
    batch.prepare().unwrap();

    drop(members.remove(0));
    for (key, token) in (0_u64..).zip(tokens) {
        client.validate(key, token).unwrap();
    }
    batch.commit().unwrap();
}

#[test]
fn members_with_and_without_a_listener_lock_each_other_s_keys() {
    let store = Memory::new();
    let builder = |address| Cluster::builder(node(), store.connect(), address);
    let members = [
        join(builder("without")),
        join(builder(ANY_PORT).listen(&plain())),
        join(builder("own protocol").listen_at(&plain(), ANY_PORT)),
    ];
    assert_eq!(members[2].address(), "own protocol");
    for owner in &members {
        done(owner.served());
        let key = key_of(owner);
        for caller in &members {
            let lease = caller.node().try_acquire(key, 1, LONG).unwrap();
            owner.node().validate(key, lease.token()).unwrap();
            lease.release().unwrap();
        }
    }
    let peers = members[1].listener().unwrap().peers();
    let addresses: Vec<_> = peers.iter().map(|peer| &peer.address).collect();
    assert_eq!(addresses, [members[2].listener().unwrap().address()]);
}

#[test]
fn a_member_that_cannot_reach_a_listener_takes_no_detour() {
    let store = Memory::new();
    let front = Proxy::new();
    let hidden = Cluster::builder(node(), store.connect(), &front.address);
    let hidden = done(
        hidden
            .listen(&plain().bind(ANY_PORT.parse().unwrap()))
            .join(),
    );
    front.lead_to(hidden.listener().unwrap().local_address());
    let caller = join(member(store.connect()).listen(&plain().patience(Duration::from_secs(1))));
    await_shards(&hidden);
    // One accuser evicts no member that has its store.
    front.set_cut_off(true);
    let refused = caller.node().try_acquire(key_of(&hidden), 1, LONG);
    assert!(
        matches!(refused, Err(AcquireError::Unanswered)),
        "{refused:?}"
    );
    assert!(hidden.node().is_empty());
}

#[test]
fn a_member_does_not_join_before_its_address_is_published() {
    let (store, writes) = (Memory::new(), Writes::default());
    let first = join(member(store.connect()).listen(&plain()));
    writes.refuses_blobs.store(true, Ordering::SeqCst);
    let joining = member(Counted(store.connect(), writes.clone())).listen(&plain());
    let joining = joining.join();
    eventually("several tries", || writes.now()[0] >= 8);
    done(first.served());
    assert_eq!(first.routes().members().len(), 1);
    writes.refuses_blobs.store(false, Ordering::SeqCst);
    connect_to_all(&[first, done(joining)]);
}

#[test]
fn an_address_that_the_store_has_lost_is_published_again() {
    let store = Memory::new();
    let start = || member(store.connect()).term(Duration::from_secs(2));
    let first = join(start().listen(&plain()));
    for session in store.read(0).unwrap().sessions {
        store.remove_blobs(session, u64::MAX).unwrap();
    }
    let second = join(start().listen(&plain()));
    connect_to_all(&[second, first]);
}

#[test]
fn a_member_that_has_left_still_releases_and_takes_no_connection() {
    let store = Memory::new();
    let members = [(); 2].map(|()| join(member(store.connect()).listen(&plain())));
    done(members[0].served());
    let key = key_of(&members[0]);
    let lease = members[0].node().try_acquire(key, 1, LONG).unwrap();
    done(members[0].leave());
    assert!(std::net::TcpStream::connect(members[0].address()).is_err());
    assert_eq!(members[1].node().len(), 1);
    lease.release().unwrap();
    assert!(members[1].node().is_empty());
}

#[test]
fn a_client_does_not_call_another_cluster_that_has_got_a_learned_address() {
    let (ours, theirs) = (Memory::new(), Memory::new());
    let reused = Proxy::new();
    let seed = join(member(ours.connect()).listen(&plain()));
    let behind = plain().bind(ANY_PORT.parse().unwrap());
    let _ours = join(member(ours.connect()).listen_at(&behind, &reused.address));
    // Its epochs are higher, so it would get each call.
    let stranger = join(member(theirs).first_epoch(100).listen(&plain()));
    reused.lead_to(stranger.listener().unwrap().local_address());

    let client = connect(&plain(), seed.address());
    eventually("the stranger to be found out", || {
        let mut errors = client.peers().into_iter().filter_map(|peer| peer.error);
        errors.any(|error| matches!(error, NetworkError::OtherStore { .. }))
    });
    done(seed.served());
    let _lease = client.try_acquire(key_of(&seed), 1, LONG).unwrap();
    assert_eq!([seed.node().len(), stranger.node().len()], [1, 0]);
}

/// The second member's own calls are misled to itself.
#[test]
fn a_name_that_has_led_to_another_member_is_dialed_until_its_own_member_answers() {
    let store = Memory::new();
    let network = plain().patience(TIMEOUT);
    let other = join(member(store.connect()).listen(&network));
    let name = Proxy::to(other.listener().unwrap().local_address());
    let behind = network.clone().bind(ANY_PORT.parse().unwrap());
    let named = join(member(store.connect()).listen_at(&behind, &name.address));
    let client = connect(&network, other.address());
    let is_misled = |peers: Vec<Peer>| {
        let mut errors = peers.into_iter().filter_map(|peer| peer.error);
        errors.any(|error| matches!(error, NetworkError::OtherMember { .. }))
    };
    eventually("the wrong member to be found out", || {
        is_misled(client.peers()) && is_misled(other.listener().unwrap().peers())
    });
    done(other.served());
    let lease = client.try_acquire("held", 1, LONG).unwrap();

    name.lead_to(named.listener().unwrap().local_address());
    await_shards(&named);
    for caller in [client.node(), other.node()] {
        let lease = caller.try_acquire(key_of(&named), 1, LONG).unwrap();
        lease.release().unwrap();
    }
    assert_eq!(connected(&client), 2);
    lease.release().unwrap();
}

#[test]
fn a_client_never_changes_to_a_cluster_on_another_store() {
    let first = join(member(Memory::new()).listen(&plain()));
    let address = first.address().to_owned();
    let client = connect(&plain().patience(Duration::from_secs(1)), &address);
    drop(first);
    let stray = join(member(Memory::new()).listen_at(&plain(), address));
    eventually("the stray member to be found out", || {
        matches!(
            client.peers()[0].error,
            Some(NetworkError::OtherStore { .. })
        )
    });
    let refused = client.try_acquire("alice", 1, LONG);
    assert!(matches!(refused, Err(AcquireError::Unanswered)));
    assert!(stray.node().is_empty());
}

#[test]
fn a_client_is_refused_if_its_addresses_are_of_two_clusters() {
    let members = [(); 2].map(|()| join(member(Memory::new()).listen(&plain())));
    // The second handshake may come too late on a busy machine.
    eventually("the refusal", || {
        let connected = plain().discover(members.iter().map(Cluster::address));
        matches!(connected.wait(), Err(NetworkError::OtherStore { .. }))
    });
}

#[test]
fn a_client_goes_on_after_the_recovery_of_its_cluster() {
    let store = Memory::new();
    let builder = || member(store.connect()).term(Duration::from_secs(1));
    let first = join(builder().listen(&plain()));
    let address = first.address().to_owned();
    let client = connect(&plain().patience(TIMEOUT), &address);
    drop(first);
    done(builder().recover(Duration::ZERO, 100));
    let _second = join(builder().listen_at(&plain(), address));
    assert_works(&client);
}

#[test]
fn an_outage_of_the_store_within_the_ttl_ends_no_lease_of_a_client() {
    let (store, switch) = (Memory::new(), Switch::default());
    let term = Duration::from_secs(2);
    let start = || member(switch.wire(store.connect())).term(term);
    let members = [(); 3].map(|()| join(start().listen(&plain())));
    let client = connect_to_all(&members);
    let take = |key: u64| {
        client
            .acquire(key, 1, 6 * term)
            .auto_renew(Duration::MAX)
            .wait()
    };
    let leases: Vec<_> = (0..20).map(|key| take(key).unwrap()).collect();
    switch.cut_off();
    thread::sleep(3 * term);
    switch.reconnect();
    thread::sleep(4 * term);
    assert!(leases.iter().all(tenure::Lease::is_live));
}

#[test]
fn a_tool_discovers_the_options_of_a_cluster() {
    let locks = LockManager::builder().key_hash(KeyHash::Xxh3);
    let node = Node::builder("shop", Routing::Ranges)
        .locks(locks)
        .epoch_bits(16);
    let member = join(Cluster::builder(node, Memory::new(), ANY_PORT).listen(&plain()));
    let tool = plain().discover([member.address()]).wait().unwrap();
    let name = "a name that is long enough to be hashed";
    let lease = tool.try_acquire(name, 1, LONG).unwrap();
    member.node().validate(name, lease.token()).unwrap();
}

/// It would grant the keys of that shard itself, beside the member that serves them.
#[test]
fn a_client_takes_no_shard() {
    let member = join(member(Memory::new()).listen(&plain()));
    let _held = member.node().try_acquire("alice", 1, LONG).unwrap();
    let client = connect(&plain(), member.listener().unwrap().address());

    let opened = client.open(0..SLOTS, 100);
    let second = client.try_acquire("alice", 2, LONG);
    assert_matches!(second, Err(AcquireError::Held { .. }));
    assert_matches!(opened, Err(ShardError::Managed));
    assert!(LogReplica::new(&client, 1, 0..SLOTS).is_err());
    assert!(client.shards().is_empty());
}
