//! Writes the fixtures in this directory. Commit 8bd0bbba has stored them, so this program is built
//! with that commit, and not with the current one:
//!
//! ```console
//! $ git worktree add ../8bd0bbba 8bd0bbba
//! $ cp tests/data/8bd0bbba/write.rs ../8bd0bbba/examples/write.rs
//! $ cd ../8bd0bbba
//! $ cargo run --all-features --example write written
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{env, fs, mem, panic, thread};

use serde_json::{Value, json};
use tenure::node::cluster::{self, Cluster, Registry, Store};
use tenure::node::{Export, Journal, Node, NodeBuilder, RaftEpochs, Routing, Span};
use tenure::{
    Builder, FencingToken, HashSeed, HolderId, KeyHash, LockManager, ManualClock, Mode, Prevention,
    RowKey, Shard,
};
use tenure_test_support::servers;
use tokio::runtime::Runtime;

type Written<T = ()> = Result<T, Box<dyn Error>>;

const SECOND: Duration = Duration::from_secs(1);
const LONG_NAME: &str = "a name of more than fifteen bytes";

fn main() -> Written {
    let directory = env::args_os().nth(1).ok_or("name a directory")?;
    fs::create_dir_all(&directory)?;
    env::set_current_dir(directory)?;
    checkpoint()?;
    for setup in setups() {
        export(&setup)?;
        journal(&setup)?;
        forwarded(&setup)?;
    }
    stores()
}

/// Stores a JSON array with one element on each line.
fn store_rows(name: &str, rows: impl IntoIterator<Item = Value>) -> Written {
    let rows: Vec<String> = rows.into_iter().map(|row| row.to_string()).collect();
    Ok(fs::write(name, format!("[\n{}\n]\n", rows.join(",\n")))?)
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The format of a checkpoint, an export, a delta or a forwarded call.
fn format_of(bytes: &[u8]) -> u8 {
    bytes[8]
}

// A checkpoint

/// It has the locks of the checkpoint of 475c954, under the other hash.
fn checkpoint() -> Written {
    let clock = ManualClock::new();
    let seed = HashSeed::new(0x7465_6e75_7265).with_key_hash(KeyHash::Xxh3);
    let builder = LockManager::builder().clock(clock.clone());
    let locks = builder.hash_seed(seed).build()?;
    let acquire = |name, owner: u64| locks.acquire(name, owner, 60 * SECOND);
    for request in [
        acquire("plain", 1),
        acquire("12 byte name", 2),
        acquire(LONG_NAME, 3),
        acquire("readers", 4).shared(),
        acquire("readers", 5).shared(),
        acquire("permits", 6).permit(2),
        acquire("intention", 7).mode(Mode::IntentionExclusive),
        acquire("intention", 8).mode(Mode::IntentionShared),
        acquire("entries", 9).reentrant(),
        acquire("entries", 9).reentrant(),
        acquire("delayed", 10).lock_delay(30 * SECOND),
        acquire("renewed", 11).auto_renew(120 * SECOND),
        locks.acquire(17, 12, 60 * SECOND),
        locks.acquire(RowKey::new(3, 17), 13, 60 * SECOND),
        locks.acquire(("orders", 17), 14, 60 * SECOND),
    ] {
        request.try_now()?.detach();
    }
    let kept_free = acquire("kept free", 1).min_hold(30 * SECOND);
    kept_free.try_now()?.release()?;
    clock.advance(10 * SECOND);
    let space = locks.space("index");
    let mut work = locks.transaction(20, 50 * SECOND);
    work.try_lock_at(&space, 5, Mode::Exclusive)?;
    work.try_lock_range(&space, 10..20, Mode::Shared)?;
    work.try_lock_bytes(&space, LONG_NAME, Mode::Exclusive)?;
    work.try_lock_byte_range(&space, "p".."x", Mode::Shared)?;
    for _ in 0..1_000 {
        locks.try_acquire("released", 1, SECOND)?.release()?;
    }
    let released = locks.try_acquire("released", 1, SECOND)?.token();

    let checkpoint = locks.checkpoint();
    assert_eq!(format_of(&checkpoint.to_bytes()), 5);
    fs::write("manager-5.checkpoint", checkpoint.to_bytes())?;
    fs::write("manager-5.json", serde_json::to_string(&checkpoint)? + "\n")?;
    let leases = checkpoint.leases();
    let leases = leases.map(|it| json!([it.key, it.owner, it.token, it.mode, it.remaining]));
    let rows = [json!(released)].into_iter().chain(leases);
    store_rows("manager-5.leases.json", rows)
}

// Holders of each kind

/// The nodes of one cluster, and the shard that has the locks.
struct Setup {
    name: &'static str,
    routing: Routing,
    hash: KeyHash,
    span: Span,
    /// The span, with more slots or keys, in two parts.
    halves: [Span; 2],
}

fn setups() -> [Setup; 4] {
    let slots = |name, routing, hash, span| Setup {
        name,
        routing,
        hash,
        span,
        halves: [0..512, 512..1024].map(Span::slots),
    };
    let (hashed, caller) = (
        Routing::Hashed { slots: 1024 },
        Routing::Caller { slots: 1024 },
    );
    let ranges = Setup {
        name: "ranges",
        routing: Routing::Ranges,
        hash: KeyHash::default(),
        span: Span::keys("", "t"),
        halves: [Span::keys("", "m"), Span::keys("m", "")],
    };
    [
        slots("hashed", hashed, KeyHash::default(), Span::slots(0..1023)),
        slots("xxh3", hashed, KeyHash::Xxh3, Span::slots(0..1023)),
        slots("caller", caller, KeyHash::default(), Span::from(7)),
        ranges,
    ]
}

impl Setup {
    /// The hash seed is the default one, which follows from the cluster's name.
    fn builder(&self, locks: Builder) -> NodeBuilder {
        let locks = locks.key_hash(self.hash).introspection(true);
        let locks = locks.deadlock_prevention(Prevention::WoundWait);
        Node::builder("bank", self.routing).locks(locks)
    }

    fn node(&self, clock: &ManualClock) -> Written<Node> {
        let locks = LockManager::builder().clock(clock.clone()).driver(false);
        Ok(self.builder(locks).build()?)
    }

    fn all(&self) -> Span {
        match self.routing {
            Routing::Ranges => Span::keys("", ""),
            _ => Span::slots(0..1024),
        }
    }
}

/// The holders act in two stages, so that a journal has changes of what it has stored.
struct Scene {
    /// All times are multiples of it. The usual TTL is 60.
    unit: Duration,
    /// The tokens and the numbers of ids that the holders were told.
    told: BTreeMap<&'static str, u64>,
}

fn id(owner: u64) -> HolderId {
    HolderId::new(owner, 1)
}

impl Scene {
    fn note(&mut self, label: &'static str, token: FencingToken) {
        self.told.insert(label, token.get());
    }

    fn token(&self, label: &str) -> FencingToken {
        FencingToken::new(self.told[label]).expect("it was one")
    }

    fn begin(shard: &Shard<'_>, unit: Duration) -> Written<Self> {
        let told = BTreeMap::new();
        let (mut scene, ttl) = (Self { unit, told }, 60 * unit);
        let acquire = |name, owner: u64| shard.acquire(name, owner, ttl);
        for (label, request) in [
            ("plain", acquire("plain", 1)),
            ("long name", acquire(LONG_NAME, 3)),
            ("reader 4", acquire("readers", 4).shared()),
            ("reader 5", acquire("readers", 5).shared()),
            ("permits", acquire("permits", 6).permit(2)),
            (
                "intention",
                acquire("intention", 7).mode(Mode::IntentionExclusive),
            ),
            ("entries", acquire("entries", 9).reentrant()),
            ("entries", acquire("entries", 9).reentrant()),
            ("entries", acquire("entries", 9).reentrant()),
            ("entries", acquire("entries", 9).reentrant()),
            ("delayed", acquire("delayed", 10).lock_delay(30 * unit)),
            ("renewed", acquire("renewed", 11).auto_renew(120 * unit)),
            ("kept free", acquire("kept free", 1).min_hold(30 * unit)),
            ("given", acquire("given", 1)),
            ("freed", acquire("freed", 1)),
            ("prolonged", acquire("prolonged", 1)),
        ] {
            scene.note(label, request.try_now()?.detach());
        }

        let part = |owner| shard.transaction_by_id(id(owner), ttl);
        let steps = part(20).with_age(1_000);
        scene.note(
            "shared steps/1",
            steps.at_step(1).try_lock("steps/1", Mode::Shared)?,
        );
        for (name, part) in [
            ("steps/2", steps.at_step(2)),
            ("steps/1", steps.at_step(3)),
            ("steps/undone", steps.at_step(4)),
            ("prepared", part(21).with_age(2_000)),
            ("aged", part(22).with_age(500)),
            ("automatic", part(23).auto_renew(120 * unit)),
            ("loser/kept", part(24)),
            ("loser/lost", part(24)),
            ("committed", part(26)),
            ("aborted", part(27)),
            ("fought for", part(28).with_age(9_000)),
        ] {
            scene.note(name, part.try_lock(name, Mode::Exclusive)?);
        }
        let (space, ranges) = (shard.space("index"), part(25));
        scene.note("5", ranges.try_lock_range(&space, 5..=5, Mode::Exclusive)?);
        scene.note(
            "10..20",
            ranges
                .at_step(1)
                .try_lock_range(&space, 10..20, Mode::Shared)?,
        );
        let long = LONG_NAME..=LONG_NAME;
        scene.note(
            "long position",
            ranges.try_lock_byte_range(&space, long, Mode::Exclusive)?,
        );
        scene.note(
            "p..x",
            ranges.try_lock_byte_range(&space, "p".."x", Mode::Shared)?,
        );

        let mut detached = shard.transaction(30, ttl);
        scene.note(
            "detached/0",
            detached.try_lock("detached/0", Mode::Exclusive)?,
        );
        scene.told.insert("savepoint", detached.savepoint().step());
        scene.note(
            "detached/1",
            detached.try_lock("detached/1", Mode::Exclusive)?,
        );
        scene
            .told
            .insert("transaction 30", detached.detach().number());
        let mut guard = shard.transaction(31, ttl);
        scene.note("guarded", guard.try_lock("guarded", Mode::Exclusive)?);
        mem::forget(guard);

        let session = shard.session_by_id(id(40), ttl)?;
        scene.note("session/a", session.try_acquire("session/a")?.detach());
        scene.note(
            "session/b",
            session.acquire("session/b").shared().try_now()?.detach(),
        );
        for _ in 0..2 {
            let entry = session.acquire("session/entries").reentrant().try_now()?;
            scene.note("session/entries", entry.detach());
        }
        for (name, owner, ttl) in [("closed", 41, ttl), ("expired", 42, 8 * unit)] {
            let session = shard.session_by_id(id(owner), ttl)?;
            scene.note(name, session.try_acquire(name)?.detach());
        }
        let guard = shard.session(43, ttl)?;
        scene.note(
            "session/guarded",
            guard.try_acquire("session/guarded")?.detach(),
        );
        scene.told.insert("session 43", guard.id().number());
        mem::forget(guard);
        Ok(scene)
    }

    /// On a manual clock, 10 units have passed.
    fn go_on(&mut self, shard: &Shard<'_>) -> Written {
        let ttl = 60 * self.unit;
        for name in ["entries", "kept free", "freed"] {
            shard.release(name, self.token(name))?;
        }
        shard.transfer("given", self.token("given"), 12)?;
        shard.renew("prolonged", self.token("prolonged"), 90 * self.unit)?;

        let part = |owner| shard.transaction_by_id(id(owner), ttl);
        part(20).rollback(4..5).wait()?;
        self.note(
            "steps/5",
            part(20).at_step(5).try_lock("steps/5", Mode::Exclusive)?,
        );
        // Its answer would wait for the journal.
        drop(part(21).prepare([("prepared", self.token("prepared"))]));
        part(22).keep_alive().wait()?;
        shard.revoke("loser/lost")?;
        part(26)
            .commit([("committed", self.token("committed"))])
            .wait()?;
        part(27).abort().wait()?;
        let older = part(29).with_age(1).lock("fought for", Mode::Exclusive);
        self.note("fought for", older.wait()?);

        shard.session_by_id(id(40), ttl)?.keep_alive()?;
        shard.session_by_id(id(41), ttl)?.close()?;

        // Its last token is above that of every lock.
        for _ in 0..1_000 {
            self.note(
                "released",
                shard.try_acquire("released", 1, SECOND)?.token(),
            );
        }
        Ok(())
    }

    /// Stores what the holders were told, and then the locks as this version lists them.
    fn store(&self, name: &str, node: &Node) -> Written {
        let locks = node.iter();
        let locks = locks.map(|it| json!([it.key, it.owner, it.token, it.mode, it.remaining]));
        let rows = [json!(self.told)].into_iter().chain(locks);
        store_rows(&format!("{name}.holders.json"), rows)
    }
}

/// Under `Ranges`, a split divides a range, and the export has one part of it.
fn export(setup: &Setup) -> Written {
    let clock = ManualClock::new();
    let node = setup.node(&clock)?;
    let (span, is_ranges) = (&setup.span, setup.routing == Routing::Ranges);
    node.open(if is_ranges { setup.all() } else { span.clone() }, 1)?;
    let mut scene = Scene::begin(&node.shard(span), SECOND)?;
    clock.advance(10 * SECOND);
    node.advance();
    if is_ranges {
        node.split(span, Span::keys("t", ""), 2)?;
    } else {
        node.raise_epoch(span, 2)?;
    }
    scene.go_on(&node.shard(span))?;
    scene.store(&format!("{}-export", setup.name), &node)?;
    node.freeze(span)?;
    let bytes = node.export(span, 3)?.to_bytes();
    assert_eq!(format_of(&bytes), 3);
    Ok(fs::write(format!("{}.export", setup.name), bytes)?)
}

/// The log has a split, a change of the leader to a node with another clock, and a merge.
fn journal(setup: &Setup) -> Written {
    let clocks = [(); 2].map(|()| ManualClock::new());
    clocks[1].advance(1_000 * SECOND);
    let nodes = [setup.node(&clocks[0])?, setup.node(&clocks[1])?];
    let journals = nodes.each_ref().map(Journal::new);
    let file = |kind: &str| format!("{}.{kind}", setup.name);
    let mut log = Vec::new();
    let mut commit = |leader: usize| -> Written<usize> {
        while let Some(delta) = journals[leader].cut() {
            assert_eq!(format_of(&delta), 1);
            journals
                .iter()
                .try_for_each(|journal| journal.apply(&delta))?;
            log.push(delta);
        }
        Ok(log.len())
    };
    let pass = |time| {
        for (clock, node) in clocks.iter().zip(&nodes) {
            clock.advance(time);
            node.advance();
        }
    };
    let ([left, right], epochs) = (&setup.halves, RaftEpochs::default());

    journals[0].lead(setup.all(), epochs.at(1))?;
    commit(0)?;
    let mut scene = Scene::begin(&nodes[0].shard(&setup.span), SECOND)?;
    commit(0)?;
    pass(5 * SECOND);
    let epochs = epochs.reshaped();
    nodes[0].split(left, right, epochs.at(1))?;
    let compacted = commit(0)?;
    fs::write(file("early.snapshot"), journals[1].snapshot()?)?;

    journals[0].resign();
    for half in [left, right] {
        journals[1].lead(half, epochs.at(2))?;
    }
    commit(1)?;
    pass(5 * SECOND);
    scene.go_on(&nodes[1].shard(&setup.span))?;
    commit(1)?;
    for (half, kind) in [(left, "left.snapshot"), (right, "right.snapshot")] {
        fs::write(file(kind), journals[0].snapshot_of(half)?)?;
    }
    nodes[1].merge(left, right, epochs.reshaped().at(2))?;
    commit(1)?;
    fs::write(file("snapshot"), journals[0].snapshot()?)?;
    journals[0].forget(right)?;
    fs::write(file("forgotten.snapshot"), journals[0].snapshot()?)?;

    scene
        .told
        .insert("deltas in the early snapshot", compacted as u64);
    scene.store(&format!("{}-journal", setup.name), &nodes[1])?;
    // Each behind its length.
    let framed = log
        .iter()
        .flat_map(|delta| [(delta.len() as u32).to_le_bytes().to_vec(), delta.clone()]);
    Ok(fs::write(
        file("deltas"),
        framed.collect::<Vec<_>>().concat(),
    )?)
}

// Forwarded calls

/// Holders of each kind call for locks that have moved. A row has what the holder did, a call, its
/// answer, and then the locks of the new node.
fn forwarded(setup: &Setup) -> Written {
    let (clock, span, ttl) = (ManualClock::new(), &setup.span, 60 * SECOND);
    let (old, new, stranger) = (
        setup.node(&clock)?,
        setup.node(&clock)?,
        setup.node(&clock)?,
    );
    let file = |kind: &str| format!("{}-forwarded.{kind}", setup.name);
    old.open(span, 1)?;
    let shard = old.shard(span);
    let space = shard.space("index");

    let mut lease = shard.try_acquire(LONG_NAME, 1, ttl)?;
    let entry = || shard.acquire("entries", 2, ttl).reentrant().try_now();
    let (outer, inner) = (entry()?, entry()?);
    let revoked = shard.try_acquire("revoked", 3, ttl)?;
    let panicking = shard.acquire("panic", 4, ttl).lock_delay(ttl).try_now()?;
    let session = shard.session_by_id(id(5), ttl)?;
    session.try_acquire("session")?.detach();
    let panicking_session = shard.session(6, ttl)?.lock_delay(ttl);
    panicking_session.try_acquire("session/panic")?.detach();
    let mut guard = shard.transaction(7, ttl);
    guard.try_lock("guard", Mode::Shared)?;
    guard.try_lock_range(&space, 10..20, Mode::Shared)?;
    let savepoint = guard.savepoint();
    guard.try_lock("guard", Mode::Exclusive)?;
    let part = |owner| shard.transaction_by_id(id(owner), ttl).with_age(owner);
    let kept = part(8).at_step(1).try_lock("part", Mode::Exclusive)?;
    part(8)
        .at_step(2)
        .try_lock_range(&space, 30..40, Mode::Exclusive)?;
    part(9).try_lock("aborted", Mode::Exclusive)?;
    part(10).try_lock("fought for", Mode::Exclusive)?;
    let mut detached = shard.transaction(11, ttl);
    detached.try_lock("detached", Mode::Exclusive)?;

    old.freeze(span)?;
    let bytes = old.export(span, 2)?.to_bytes();
    fs::write(file("export"), &bytes)?;
    new.import(&Export::from_bytes(&bytes)?, 2)?;
    old.close(span)?;
    // The reader does the same.
    clock.advance(10 * SECOND);
    new.shard(span).revoke("revoked")?;
    let older = new.shard(span).transaction_by_id(id(12), ttl).with_age(1);
    older.lock("fought for", Mode::Exclusive).wait()?;

    let (rows, action) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Mutex::new("")));
    old.forward_with(5 * SECOND, {
        let (old, new, rows, action) = (old.clone(), new.clone(), rows.clone(), action.clone());
        move |call| {
            assert_eq!(format_of(call.bytes()), 1);
            let ask = |node: &Node| node.receive(call.bytes()).unwrap().expect("an answer");
            let (misrouted, answer) = (ask(&stranger), ask(&new));
            let mut locks: Vec<_> = new.iter().collect();
            locks.sort_by_key(|it| it.owner);
            let locks = locks
                .iter()
                .map(|it| json!([it.owner, it.mode, it.remaining.as_secs()]));
            rows.lock().unwrap().push(json!({
                "action": *action.lock().unwrap(),
                "call": hexadecimal(call.bytes()),
                "answer": hexadecimal(&answer),
                "misrouted": hexadecimal(&misrouted),
                "locks": locks.collect::<Vec<_>>(),
            }));
            old.receive(&answer).unwrap();
        }
    });
    let next = |name| *action.lock().unwrap() = name;

    next("check a lease");
    assert!(lease.is_live());
    next("renew a lease");
    lease.renew(90 * SECOND)?;
    next("wait until a lease is durable");
    assert!(lease.durable().wait().is_err());
    next("downgrade a lease");
    lease.downgrade()?;
    next("release a lease");
    lease.release()?;
    next("release an entry");
    inner.release()?;
    next("detach an entry");
    outer.detach();
    next("renew a revoked lease");
    assert!(revoked.renew(ttl).is_err());
    drop(revoked);
    next("keep a session alive");
    session.keep_alive()?;
    next("close a session");
    session.close()?;
    next("panic with a lease and a session");
    let unwound = panic::catch_unwind(panic::AssertUnwindSafe(|| {
        let _guards = (panicking, panicking_session);
        panic::resume_unwind(Box::new(()));
    }));
    assert!(unwound.is_err());
    next("keep a guard alive");
    guard.keep_alive()?;
    next("roll a guard back");
    guard.rollback_to(savepoint);
    next("prepare a guard");
    guard.prepare()?;
    next("commit a guard");
    guard.commit()?;
    next("keep a part alive");
    part(8).keep_alive().wait()?;
    next("roll a part back");
    part(8).rollback(2..3).wait()?;
    next("prepare a part");
    part(8).prepare([("part", kept)]).wait()?;
    next("commit a part");
    part(8).commit([("part", kept)]).wait()?;
    next("abort a part");
    part(9).abort().wait()?;
    next("keep a wounded part alive");
    assert!(part(10).keep_alive().wait().is_err());
    next("detach a guard");
    let _ = detached.detach();
    old.stop_forwarding();

    // It has the receipts of the releases.
    new.freeze(span)?;
    fs::write(file("later.export"), new.export(span, 3)?.to_bytes())?;
    let rows = mem::take(&mut *rows.lock().unwrap());
    store_rows(&file("json"), rows)
}

// The stores of `node::cluster`

const TERM: Duration = Duration::from_secs(4);

/// The member `a` grants all locks. Then one shard moves to `b`, to which it is pinned, and all
/// members crash.
fn members_with_journals<S: Store>(file: &str, setup: &Setup, store: impl Fn() -> S) -> Written {
    let member = |address: &str| {
        let node = setup.builder(LockManager::builder());
        let builder = Cluster::builder(node, store(), address).with_journal();
        builder.spans(&setup.halves).first_epoch(5).term(TERM)
    };
    let a = member("a").join().wait()?;
    a.served().wait()?;
    let [left, right] = &setup.halves;
    // Under `Caller`, all locks are in the left one.
    let (stays, moves) = match setup.routing {
        Routing::Caller { .. } => (right, left),
        _ => (left, right),
    };
    a.pin(stays, "a").wait()?;
    let flush = || {
        [left, right]
            .into_iter()
            .try_for_each(|half| a.node().flush(half).wait())
    };
    let shard = a.node().shard(&setup.span);
    let mut scene = Scene::begin(&shard, 60 * SECOND)?;
    flush()?;
    scene.go_on(&shard)?;
    flush()?;
    scene.store(&format!("{file}-{}", setup.name), a.node())?;

    let b = member("b").join().wait()?;
    let _proxy = member("proxy").routes_only().join().wait()?;
    b.pin(moves, "b").wait()?;
    b.served().wait()?;
    let route = b.routes().find(moves).ok_or("no shard")?;
    assert_eq!(route.address.as_deref(), Some("b"));
    // Until `a` has forgotten the shard.
    thread::sleep(SECOND);
    Ok(())
}

/// Without a journal. The last member with shards leaves, and one that only routes crashes.
fn members_with_a_pin<S: Store>(file: &str, store: impl Fn() -> S) -> Written {
    let member = |address: &str| {
        let node = Node::builder("bank", Routing::Hashed { slots: 1024 });
        Cluster::builder(node, store(), address)
            .shards(2)
            .first_epoch(5)
            .term(TERM)
    };
    let a = member("a").join().wait()?;
    let _proxy = member("proxy").routes_only().join().wait()?;
    a.pin(512..1024, "a").wait()?;
    a.served().wait()?;
    let token = a.node().try_acquire("alice", 1, SECOND)?.token();
    a.leave().wait()?;
    Ok(fs::write(
        format!("{file}-pinned.token.json"),
        format!("{}\n", token.get()),
    )?)
}

fn members<S: Store>(file: &str, store: impl Fn(&str) -> S) -> Written {
    for setup in setups().iter().filter(|setup| setup.name != "hashed") {
        members_with_journals(file, setup, || store(setup.name))?;
    }
    members_with_a_pin(file, || store("pinned"))?;
    // Until the members' threads have ended.
    thread::sleep(SECOND);
    Ok(())
}

fn register(registry: Registry) -> Written {
    Runtime::new()?.block_on(async move {
        registry
            .swap("bank/schema", None, b"\x00\xffseven", None)
            .await?;
        Ok(())
    })
}

fn stores() -> Written {
    members("store-file", |name| {
        cluster::File::new(Path::new("store-file").join(name))
    })?;

    let etcd = servers::Etcd::start();
    let store = |name: &str| cluster::Etcd::new([etcd.endpoint()], name).expect("a name");
    members("store-etcd", store)?;
    register(store("pinned").registry())?;
    dump_etcd(&etcd, "store-etcd.json")?;

    let postgres = servers::Postgres::start();
    let store = |name: &str| {
        let config = postgres.config().parse().expect("an address");
        cluster::Postgres::new(config, name).expect("a name")
    };
    members("store-postgres", store)?;
    register(store("pinned").registry())?;
    dump_postgres(&postgres, "store-postgres.sql")
}

/// Stores each key with its value in hexadecimal. Keys with a lease of etcd would be gone after a
/// term.
fn dump_etcd(server: &servers::Etcd, name: &str) -> Written {
    let keys = Runtime::new()?.block_on(async {
        let mut client = etcd_client::Client::connect([server.endpoint()], None).await?;
        let all = etcd_client::GetOptions::new().with_all_keys();
        client.get("", Some(all)).await
    })?;
    let lasting = keys.kvs().iter().filter(|pair| pair.lease() == 0);
    let rows =
        lasting.map(|pair| json!([pair.key_str().expect("text"), hexadecimal(pair.value())]));
    store_rows(name, rows)
}

/// Stores the database without the server's settings and version.
fn dump_postgres(server: &servers::Postgres, name: &str) -> Written {
    let dump = Command::new("pg_dump")
        .args(["--inserts", "--no-owner", "--no-privileges", "--dbname"])
        .arg(server.config())
        .output()?;
    assert!(dump.status.success(), "{dump:?}");
    let skipped = ["\n", "--", "\\", "SET ", "SELECT pg_catalog.set_config"];
    let dump = String::from_utf8(dump.stdout)?;
    let lines = dump.split_inclusive('\n');
    let lines = lines.filter(|line| !skipped.iter().any(|start| line.starts_with(start)));
    Ok(fs::write(name, lines.collect::<String>())?)
}
