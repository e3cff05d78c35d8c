//! Writes the library's fixtures in this directory. `write.sh` builds it with commit 62ec134f.

#![allow(
    dead_code,
    unused_imports,
    reason = "it uses a part of the earlier programs"
)]

include!("d0c58f8f.rs");

use std::sync::atomic::{AtomicBool, Ordering};

use tenure::node::cluster::{Changes, SessionId, StoreError};

fn main() -> Written {
    let directory = env::args_os().nth(1).ok_or("name a directory")?;
    fs::create_dir_all(&directory)?;
    env::set_current_dir(directory)?;
    checkpoint()?;
    for (name, hash) in [("siphash", KeyHash::SipHash), ("xxh3", KeyHash::Xxh3)] {
        keys_and_groups(name, hash)?;
    }
    for setup in setups() {
        export_with_more_holders(&setup)?;
        // In format 3, by `write.sh`.
        journal_of_format_2(&setup)?;
        logs(&setup)?;
    }
    half_committed()?;
    large_move()?;
    stores_with_a_move()
}

// Keys of 16 bytes

/// Locks keys of each type, a set, a session, a re-entered lease and a prepared range. Returns the
/// rows of the file: a label, and the key, owner and token of its lock.
fn lock_keys(locks: &LockManager) -> Written<Vec<Value>> {
    let (ttl, mut rows) = (60 * SECOND, Vec::new());
    let both = *b"array and slice!";
    let session = locks.session(8, ttl)?;
    for (label, request) in [
        ("array", locks.acquire(*b"an array of 16 B", 1, ttl)),
        ("slice", locks.acquire(&b"a slice of 16 B."[..], 2, ttl)),
        (
            "u128",
            locks.acquire(0x0123_4567_89ab_cdef_fedc_ba98_7654_3210_u128, 3, ttl),
        ),
        ("both as an array", locks.acquire(both, 4, ttl)),
        ("both as a slice", locks.acquire(&both[..], 5, ttl)),
        ("array in a tuple", locks.acquire(("users", both), 6, ttl)),
        ("entries", locks.acquire("entries", 7, ttl).reentrant()),
        ("entries", locks.acquire("entries", 7, ttl).reentrant()),
        ("session", session.acquire("session")),
    ] {
        let lease = request.try_now()?;
        rows.push(json!([label, lease.key(), lease.owner(), lease.token()]));
        lease.detach();
    }
    let set = locks.acquire_all(["set/a", "set/b"], 9, ttl).wait()?;
    for name in ["set/a", "set/b"] {
        let key = locks.key(name);
        rows.push(json!([name, key, set.owner(), set.token(key)]));
    }
    let (mut work, space) = (locks.transaction(10, ttl), locks.space("index"));
    let token = work.try_lock_range(&space, 10..20, Mode::Exclusive)?;
    rows.push(json!(["range", space.key(10..20), work.owner(), token]));
    work.prepare()?;
    mem::forget((session, set, work));
    rows.dedup();
    Ok(rows)
}

/// The same locks in a checkpoint, and in the entries and the snapshot of a log.
fn keys_and_groups(name: &str, hash: KeyHash) -> Written {
    let builder = || {
        let locks = LockManager::builder().clock(ManualClock::new());
        locks.driver(false).key_hash(hash)
    };
    let locks = builder().build()?;
    store_rows(&format!("keys-{name}.checkpoint.json"), lock_keys(&locks)?)?;
    fs::write(
        format!("keys-{name}.checkpoint"),
        locks.checkpoint().to_bytes(),
    )?;

    let node = Node::builder("bank", Routing::Hashed { slots: 1024 });
    let node = node.locks(builder()).build()?;
    let replica = LogReplica::new(&node, 1, 0..1024)?;
    let (mut entries, is_over) = (Vec::new(), AtomicBool::new(false));
    replica.elected(0);
    let rows = thread::scope(|scope| {
        // A thread, since `prepare` waits for the log.
        scope.spawn(|| {
            while !is_over.load(Ordering::SeqCst) {
                if let Some(proposal) = replica.next_proposal().now() {
                    entries.push(proposal.bytes().to_vec());
                    replica
                        .apply(entries.len() as u64, proposal.bytes())
                        .unwrap();
                }
            }
        });
        replica.ready().wait().unwrap();
        let rows = lock_keys(&node);
        node.flush(0..1024).wait().unwrap();
        is_over.store(true, Ordering::SeqCst);
        rows
    })?;
    store_rows(&format!("keys-{name}.log.json"), rows)?;
    fs::write(format!("keys-{name}.snapshot"), replica.snapshot()?)?;
    store_framed(&format!("keys-{name}.entries"), &entries)
}

// The holders that d0c58f8f did not have

impl Scene {
    /// Two coordinators act, and crash. Under `Ranges`, their names are on both sides of "m".
    fn add_holders(
        &mut self,
        setup: &Setup,
        node: &Node,
        commit: impl Fn() + Send + Sync + 'static,
    ) -> Written {
        let (commit, ttl) = (Arc::new(commit), 60 * self.unit);
        let shared = commit.clone();
        self.add_holders_of_0_3(setup, node, move || shared())?;
        let connect = || -> Written<Node> {
            let locks = LockManager::builder().clock(ManualClock::new());
            let client = setup.builder(locks.driver(false)).coordinating().build()?;
            let (node, commit) = (node.clone(), commit.clone());
            client.forward_with(ttl, move |call| {
                let bytes = call.bytes().to_vec();
                node.receive_with(&bytes, move |answer| call.answer(&answer).unwrap())
                    .unwrap();
                commit();
            });
            Ok(client)
        };
        let clients = [connect()?, connect()?];
        let [first, second] = clients.each_ref().map(|it| it.shard(&setup.span));
        self.add_leases(&first, &second)?;
        self.add_groups(&first)?;
        self.add_transactions(&first)?;
        clients.iter().for_each(Node::stop_forwarding);
        Ok(())
    }

    fn keep(&mut self, label: &'static str, lease: tenure::Lease<'_>) {
        self.note(label, lease.token());
        mem::forget(lease);
    }

    fn add_leases(&mut self, first: &Shard<'_>, second: &Shard<'_>) -> Written {
        let ttl = 60 * self.unit;
        let acquire = |name, owner: u64| first.acquire(name, owner, ttl);
        for (label, request) in [
            ("crowd 101", acquire("crowd", 101).shared()),
            ("crowd 102", second.acquire("crowd", 102, ttl).shared()),
            ("pool 104", acquire("pool", 104).permit(2)),
            ("pool 105", acquire("pool", 105).permit(2)),
            ("nested", acquire("nested", 106).reentrant()),
            ("nested", acquire("nested", 106).reentrant()),
            ("both", acquire("both", 107).reentrant()),
            ("both", second.acquire("both", 107, ttl).reentrant()),
            ("handed on", acquire("handed on", 108)),
            ("replaced", acquire("replaced", 110)),
            ("revoked", acquire("revoked", 112)),
        ] {
            self.keep(label, request.try_now()?);
        }
        acquire("crowd", 103).shared().try_now()?.release()?;
        acquire("nested", 106).reentrant().try_now()?.release()?;
        second.transfer("handed on", self.token("handed on"), 109)?;
        self.keep("replaced", second.replace("replaced", 111, ttl)?);
        second.revoke("revoked")?;

        let mut lease = acquire("downgraded", 113).try_now()?;
        lease.downgrade()?;
        self.keep("downgraded", lease);
        let mut lease = acquire("raised", 114).shared().try_now()?;
        lease.upgrade(ttl).wait()?;
        self.keep("raised", lease);
        let lease = acquire("longer", 115).try_now()?;
        lease.renew(90 * self.unit)?;
        self.keep("longer", lease);
        let paused = acquire("paused", 116).min_hold(30 * self.unit);
        Ok(paused.try_now()?.release()?)
    }

    fn add_groups(&mut self, client: &Shard<'_>) -> Written {
        let ttl = 60 * self.unit;
        let names = ["a/set", "b/set", "s/set"];
        let set = client.acquire_all(names, 120, ttl).wait()?;
        set.renew(ttl)?;
        for name in names {
            self.note(name, set.token(client.key(name)).ok_or("no token")?);
        }
        let released = client.acquire_all(["a/released", "s/released"], 121, ttl);
        released.wait()?.release()?;

        let session = client.session(122, ttl)?;
        for (name, request) in [
            ("a/session", session.acquire("a/session")),
            ("s/session", session.acquire("s/session").shared()),
            ("s/entered", session.acquire("s/entered").reentrant()),
            ("s/entered", session.acquire("s/entered").reentrant()),
        ] {
            self.keep(name, request.try_now()?);
        }
        session.keep_alive()?;
        let closed = client.session(123, ttl)?;
        closed.try_acquire("a/closed")?.detach();
        closed.close()?;
        mem::forget((set, session));
        Ok(())
    }

    fn add_transactions(&mut self, client: &Shard<'_>) -> Written {
        let (ttl, space) = (60 * self.unit, client.space("prepared"));
        let mut prepared = client.transaction(130, ttl);
        prepared.try_lock("a/prepared", Mode::Shared)?;
        for name in ["a/prepared", "s/prepared"] {
            self.note(name, prepared.try_lock(name, Mode::Exclusive)?);
        }
        let range = prepared.try_lock_byte_range(&space, "k".."m", Mode::Exclusive)?;
        self.note("k..m", range);
        prepared.prepare()?;

        let mut active = client.transaction(131, ttl);
        self.note("a/active", active.try_lock("a/active", Mode::Shared)?);
        active.try_lock("a/unlocked", Mode::Exclusive)?;
        active.unlock("a/unlocked")?;
        let savepoint = active.savepoint();
        active.try_lock("s/undone", Mode::Exclusive)?;
        active.rollback_to(savepoint);
        active.keep_alive()?;

        let mut committed = client.transaction(132, ttl);
        committed.try_lock("a/committed", Mode::Exclusive)?;
        committed.try_lock("s/committed", Mode::Exclusive)?;
        committed.prepare()?;
        committed.commit()?;
        mem::forget((prepared, active));
        Ok(())
    }
}

// A move in a cluster

/// The store of a member that never gets the locks of an arriving shard.
struct Stalled<S> {
    store: S,
    has_asked: Arc<AtomicBool>,
}

macro_rules! delegate {
    ($($name:ident($($argument:ident: $type:ty),*) -> $answer:ty;)*) => {$(
        fn $name(&self, $($argument: $type),*) -> $answer {
            self.store.$name($($argument),*)
        }
    )*};
}

type Stored<T = ()> = Result<T, StoreError>;

impl<S: Store> Store for Stalled<S> {
    delegate! {
        open_session(session: SessionId, term: Duration) -> Stored;
        keep_alive(session: SessionId, term: Duration) -> Stored;
        close_session(session: SessionId) -> Stored;
        read(after: u64) -> Stored<Changes>;
        append(index: u64, entry: &[u8], keep_from: u64) -> Stored;
        put_blob(session: SessionId, number: u64, blob: &[u8]) -> Stored;
        remove_blobs(session: SessionId, below: u64) -> Stored;
        wait(after: u64, timeout: Duration) -> bool;
        keeps_journals() -> bool;
        checks_records() -> bool;
        append_record(session: SessionId, number: u64, record: &[u8], keep_from: u64) -> Stored;
        records(session: SessionId, after: u64) -> Stored<Vec<(u64, Vec<u8>)>>;
        stream_ends(streams: &[(SessionId, u64)]) -> Stored<Vec<u64>>;
        streams() -> Stored<Vec<SessionId>>;
        remove_stream(session: SessionId) -> Stored;
    }

    fn blob(&self, _: SessionId, _: u64) -> Stored<Option<Vec<u8>>> {
        self.has_asked.store(true, Ordering::SeqCst);
        Err(StoreError::unavailable("stalled"))
    }
}

/// Like `members_with_more_holders`. Both members crash when `a` has sent the shard, and `b` has
/// not adopted it.
fn members_within_a_move<S: Store>(file: &str, store: impl Fn() -> S) -> Written {
    fn member(setup: &Setup, store: impl Store, address: &str) -> Written<Cluster> {
        let builder = Cluster::builder(setup.builder(LockManager::builder()), store, address);
        let builder = builder.with_journal().spans(&setup.halves);
        Ok(builder.first_epoch(5).term(TERM).join().wait()?)
    }
    let [.., setup] = setups();
    let a = member(&setup, store(), "a")?;
    a.served().wait()?;
    for half in &setup.halves {
        a.pin(half, "a").wait()?;
    }
    let shard = a.node().shard(&setup.span);
    let mut scene = Scene::begin(&shard, 60 * SECOND)?;
    scene.lock_range(&shard)?;
    scene.go_on(&shard)?;
    scene.add_holders(&setup, a.node(), || ())?;
    a.node().flush(setup.all()).wait()?;
    scene.store(&format!("{file}-moving"), a.node())?;

    let has_asked = Arc::new(AtomicBool::new(false));
    let stalled = Stalled {
        store: store(),
        has_asked: has_asked.clone(),
    };
    let _b = member(&setup, stalled, "b")?;
    let _moved = a.pin(&setup.halves[1], "b");
    while !has_asked.load(Ordering::SeqCst) {
        thread::sleep(SECOND / 100);
    }
    let route = a.routes().find(&setup.halves[1]).ok_or("no shard")?;
    assert!(!route.is_settled);
    Ok(())
}

fn clusters_with_a_move<S: Store>(file: &str, store: impl Fn(&str) -> S) -> Written {
    all_clusters(file, &store)?;
    members_within_a_move(file, || store("moving"))?;
    // Until the members' threads have ended.
    thread::sleep(SECOND);
    Ok(())
}

fn stores_with_a_move() -> Written {
    clusters_with_a_move("store-file", |name| {
        cluster::File::new(Path::new("store-file").join(name))
    })?;

    let etcd = servers::Etcd::start();
    let store = |name: &str| cluster::Etcd::new([etcd.endpoint()], name).expect("a name");
    clusters_with_a_move("store-etcd", store)?;
    register(store("pinned").registry())?;
    dump_etcd(&etcd, "store-etcd.json")?;

    let postgres = servers::Postgres::start();
    let store = |name: &str| {
        let config = postgres.config().parse().expect("an address");
        cluster::Postgres::new(config, name).expect("a name")
    };
    clusters_with_a_move("store-postgres", store)?;
    register(store("pinned").registry())?;
    dump_postgres(&postgres, "store-postgres.sql")
}
