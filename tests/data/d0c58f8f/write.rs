//! Writes the library's fixtures in this directory. `write.sh` builds it with commit d0c58f8f.

#![allow(dead_code, reason = "it uses a part of the earlier program")]

include!("8bd0bbba.rs");

use tenure::node::{Change, LogReplica};
use tenure::replica::Replica;

fn main() -> Written {
    let directory = env::args_os().nth(1).ok_or("name a directory")?;
    fs::create_dir_all(&directory)?;
    env::set_current_dir(directory)?;
    settings_checks()?;
    for setup in setups() {
        export_with_more_holders(&setup)?;
        journal_of_format_2(&setup)?;
        forwarded(&setup)?;
        logs(&setup)?;
    }
    half_committed()?;
    large_move()?;
    stores_with_marks()
}

/// Stores each record behind its length.
fn store_framed(name: &str, records: &[Vec<u8>]) -> Written {
    let framed = |record: &Vec<u8>| [&(record.len() as u32).to_le_bytes(), &record[..]].concat();
    Ok(fs::write(
        name,
        records.iter().flat_map(framed).collect::<Vec<_>>(),
    )?)
}

/// The first entry of a replica's log, under each hash.
fn settings_checks() -> Written {
    let mut rows = Vec::new();
    for hash in [KeyHash::SipHash, KeyHash::Xxh3] {
        let mut replica = Replica::new(HashSeed::new(7).with_key_hash(hash))?;
        let (command, now) = (replica.settings_check(), tenure::Timestamp::ZERO);
        let outcome = replica.apply(&command, now, 1)?;
        rows.push(json!({
            "index": 1,
            "now": now,
            "command": command,
            "command_postcard": hexadecimal(&postcard::to_allocvec(&command)?),
            "outcome": outcome,
            "outcome_postcard": hexadecimal(&postcard::to_allocvec(&outcome)?),
        }));
    }
    store_rows("replica.checks.json", rows)
}

// The holders that 8bd0bbba did not have

impl Scene {
    /// Under `Ranges`, a border at "m" divides it.
    fn lock_range(&mut self, shard: &Shard<'_>) -> Written {
        let part = shard.transaction_by_id(id(70), 60 * self.unit);
        let token = part.try_lock_byte_range(&shard.space("divided"), "k".."p", Mode::Exclusive)?;
        self.note("divided", token);
        Ok(())
    }

    /// Follows `go_on`. `commit` commits the node's changes.
    fn add_holders(
        &mut self,
        setup: &Setup,
        node: &Node,
        commit: impl Fn() + Send + Sync + 'static,
    ) -> Written {
        let (shard, ttl) = (node.shard(&setup.span), 60 * self.unit);
        let part = |owner| shard.transaction_by_id(id(owner), ttl);
        for (name, owner) in [("passed on", 50), ("lost at commit", 52)] {
            self.note(name, part(owner).try_lock(name, Mode::Exclusive)?);
        }
        commit();
        self.note(
            "passed on",
            part(51).take_over("passed on", Mode::Exclusive, self.token("passed on"))?,
        );
        shard.revoke("lost at commit")?;
        let lost = part(52).commit([("lost at commit", self.token("lost at commit"))]);
        assert!(lost.wait().is_err());
        // One delta has all that these two have done.
        self.note("brief", part(53).try_lock("brief", Mode::Exclusive)?);
        part(53).commit([("brief", self.token("brief"))]).wait()?;
        self.note("quick", part(54).try_lock("quick", Mode::Exclusive)?);
        drop(part(54).prepare([("quick", self.token("quick"))]));
        // These ends have overtaken the first requests.
        part(55).within(&setup.span).abort().wait()?;
        let _ = shard
            .session_by_id(id(56), ttl)?
            .within(&setup.span)
            .close();
        // The number of this entry is one of the present leader.
        shard
            .acquire("entries", 9, ttl)
            .reentrant()
            .try_now()?
            .detach();
        shard.release("entries", self.token("entries"))?;
        commit();

        let locks = LockManager::builder()
            .clock(ManualClock::new())
            .driver(false);
        let client = setup.builder(locks).coordinating().build()?;
        let node = node.clone();
        client.forward_with(ttl, move |call| {
            let bytes = call.bytes().to_vec();
            node.receive_with(&bytes, move |answer| call.answer(&answer).unwrap())
                .unwrap();
            commit();
        });
        self.add_coordinated(&client.shard(&setup.span))?;
        client.stop_forwarding();
        Ok(())
    }

    /// The coordinator crashes afterwards.
    fn add_coordinated(&mut self, client: &Shard<'_>) -> Written {
        let ttl = 60 * self.unit;
        self.note(
            "remote/lease",
            client.try_acquire("remote/lease", 60, ttl)?.detach(),
        );
        client
            .acquire("remote/delayed", 61, ttl)
            .lock_delay(30 * self.unit)
            .try_now()?
            .detach();

        let enter = |name, owner: u64| client.acquire(name, owner, ttl).reentrant().try_now();
        for entry in [(); 3].map(|()| enter("remote/entries", 62)) {
            self.note("remote/entries", entry?.detach());
        }
        client.release("remote/entries", self.token("remote/entries"))?;
        mem::forget(enter("remote/guarded", 63)?);
        self.note("remote/guarded", enter("remote/guarded", 63)?.detach());

        let session = client.session(64, ttl)?;
        session.try_acquire("remote/session")?.detach();
        session.keep_alive()?;
        let mut work = client.transaction(71, ttl);
        work.try_lock("remote/row", Mode::Exclusive)?;
        work.try_lock_byte_range(&client.space("remote"), "k".."p", Mode::Exclusive)?;
        work.prepare()?;
        mem::forget((session, work));
        Ok(())
    }
}

/// Like `export`. Under `Ranges`, the shard has had a border at "m".
fn export_with_more_holders(setup: &Setup) -> Written {
    let clock = ManualClock::new();
    let node = setup.node(&clock)?;
    let (span, is_ranges) = (&setup.span, setup.routing == Routing::Ranges);
    node.open(if is_ranges { setup.all() } else { span.clone() }, 1)?;
    let mut scene = Scene::begin(&node.shard(span), SECOND)?;
    scene.lock_range(&node.shard(span))?;
    clock.advance(10 * SECOND);
    node.advance();
    if is_ranges {
        node.split(span, Span::keys("t", ""), 2)?;
        node.split(Span::keys("", "m"), Span::keys("m", "t"), 3)?;
    }
    scene.go_on(&node.shard(span))?;
    scene.add_holders(setup, &node, || ())?;
    if is_ranges {
        node.merge(Span::keys("", "m"), Span::keys("m", "t"), 4)?;
    } else {
        node.raise_epoch(span, 4)?;
    }
    scene.store(&format!("{}-export", setup.name), &node)?;
    node.freeze(span)?;
    Ok(fs::write(
        format!("{}.export", setup.name),
        node.export(span, 5)?.to_bytes(),
    )?)
}

/// Two nodes whose clocks differ.
struct Pair {
    clocks: [ManualClock; 2],
    nodes: [Node; 2],
}

impl Pair {
    fn new(setup: &Setup) -> Written<Self> {
        let clocks = [(); 2].map(|()| ManualClock::new());
        clocks[1].advance(1_000 * SECOND);
        let nodes = [setup.node(&clocks[0])?, setup.node(&clocks[1])?];
        Ok(Self { clocks, nodes })
    }

    fn pass(&self, time: Duration) {
        for (clock, node) in self.clocks.iter().zip(&self.nodes) {
            clock.advance(time);
            node.advance();
        }
    }
}

/// Like `journal`. The log "hashed" begins in format 1, and its second leader raises that.
fn journal_of_format_2(setup: &Setup) -> Written {
    let pair = Pair::new(setup)?;
    let nodes = &pair.nodes;
    let journals = Arc::new(nodes.each_ref().map(Journal::new));
    let file = |kind: &str| format!("{}.{kind}", setup.name);
    let log = Arc::new(Mutex::new(Vec::new()));
    let commit = {
        let (journals, log) = (journals.clone(), log.clone());
        move || {
            while let Some(delta) = journals.iter().find_map(Journal::cut) {
                log.lock().unwrap().push(delta.clone());
                journals.iter().for_each(|it| it.apply(&delta).unwrap());
            }
        }
    };
    let [left, right] = &setup.halves;
    if setup.name == "hashed" {
        journals[0].set_format(1)?;
    }
    journals[0].lead(setup.all(), 1)?;
    commit();
    let mut scene = Scene::begin(&nodes[0].shard(&setup.span), SECOND)?;
    scene.lock_range(&nodes[0].shard(&setup.span))?;
    commit();
    pair.pass(5 * SECOND);
    nodes[0].split(left, right, 2)?;
    commit();
    scene.told.insert(
        "deltas in the early snapshot",
        log.lock().unwrap().len() as u64,
    );
    fs::write(file("early.snapshot"), journals[1].snapshot()?)?;

    journals[0].resign();
    journals[1].set_format(2)?;
    for half in [left, right] {
        journals[1].lead(half, 3)?;
    }
    commit();
    pair.pass(5 * SECOND);
    scene.go_on(&nodes[1].shard(&setup.span))?;
    scene.add_holders(setup, &nodes[1], commit.clone())?;
    for (half, kind) in [(left, "left.snapshot"), (right, "right.snapshot")] {
        fs::write(file(kind), journals[0].snapshot_of(half)?)?;
    }
    nodes[1].merge(left, right, 4)?;
    commit();
    assert_eq!(format_of(&journals[0].snapshot()?), 2);
    fs::write(file("snapshot"), journals[0].snapshot()?)?;
    journals[0].forget(right)?;
    fs::write(file("forgotten.snapshot"), journals[0].snapshot()?)?;
    scene.store(&format!("{}-journal", setup.name), &nodes[1])?;
    store_framed(&file("deltas"), &log.lock().unwrap())
}

/// A range lies on both sides of "m". The right side leaves, and the left one commits.
fn half_committed() -> Written {
    let [.., setup] = setups();
    let ([left, right], node) = (&setup.halves, setup.node(&ManualClock::new())?);
    let (journal, mut deltas) = (Journal::new(&node), Vec::new());
    let mut commit = || {
        while let Some(delta) = journal.cut() {
            journal.apply(&delta).unwrap();
            deltas.push(delta);
        }
    };
    journal.lead(setup.all(), 1)?;
    let (part, space) = (
        node.transaction_by_id(id(1), 60 * SECOND),
        node.space("index"),
    );
    let token = part.try_lock_byte_range(&space, "k".."p", Mode::Exclusive)?;
    node.split(left, right, 2)?;
    commit();
    node.close(right)?;
    part.within(left)
        .commit([(space.byte_key("k".."p"), token)])
        .wait()?;
    commit();
    fs::write("half-committed.token.json", format!("{}\n", token.get()))?;
    fs::write("half-committed.snapshot", journal.snapshot()?)?;
    store_framed("half-committed.deltas", &deltas)
}

// `LogReplica`

/// The logs 1 and 2, each with a replica on both nodes. Log 1 begins with all keys.
struct Logs {
    replicas: [[LogReplica; 2]; 2],
    /// `E` for an entry or `S` for a snapshot, the id of the log, and the bytes.
    records: Mutex<Vec<Vec<u8>>>,
}

impl Logs {
    fn new(setup: &Setup, pair: &Pair) -> Arc<Self> {
        let of_log = |log, spans: &[Span]| {
            pair.nodes.each_ref().map(|node| {
                LogReplica::builder(node, log)
                    .shards(spans)
                    .above_epoch(4)
                    .build()
                    .unwrap()
            })
        };
        Arc::new(Self {
            replicas: [of_log(1, &[setup.all()]), of_log(2, &[])],
            records: Mutex::default(),
        })
    }

    fn append(&self, log: u64, bytes: &[u8]) {
        self.records
            .lock()
            .unwrap()
            .push([&[b'E', log as u8], bytes].concat());
        for replica in &self.replicas[log as usize - 1] {
            replica.apply(replica.applied() + 1, bytes).unwrap();
        }
    }

    fn snapshot(&self, log: u64) {
        let bytes = self.replicas[log as usize - 1][1].snapshot().unwrap();
        assert_eq!(format_of(&bytes), 101);
        self.records
            .lock()
            .unwrap()
            .push([&[b'S', log as u8], &bytes[..]].concat());
    }

    /// Commits one proposal, and returns its log.
    fn step(&self) -> Option<u64> {
        let proposal = self
            .replicas
            .iter()
            .flatten()
            .find_map(|it| it.next_proposal().now())?;
        self.append(proposal.log(), proposal.bytes());
        Some(proposal.log())
    }

    fn commit(&self) {
        while self.step().is_some() {}
    }

    fn finish(&self, change: Change) -> Written {
        self.commit();
        Ok(change.now().ok_or("it still waits")??)
    }

    /// The record `M` says that the move begins. A snapshot follows each of its entries.
    fn move_and_store(&self, span: &Span, name: &str) -> Written {
        self.replicas[1][1].elected(1);
        self.commit();
        self.records.lock().unwrap().push(vec![b'M', 1]);
        let moved = self.replicas[0][0].move_to(span, 2);
        while let Some(log) = self.step() {
            self.snapshot(log);
        }
        self.finish(moved)?;
        store_framed(name, &self.records.lock().unwrap())
    }
}

/// The half that stays, and the one that moves. Under `Caller`, all locks are in the left one.
fn staying_and_moving(setup: &Setup) -> (&Span, &Span) {
    let [left, right] = &setup.halves;
    match setup.routing {
        Routing::Caller { .. } => (right, left),
        _ => (left, right),
    }
}

/// Entries of each kind. The last ones move one half into log 2.
fn logs(setup: &Setup) -> Written {
    let pair = Pair::new(setup)?;
    let logs = Logs::new(setup, &pair);
    let ([a, b], [left, right]) = (&logs.replicas[0], &setup.halves);
    let shards = pair.nodes.each_ref().map(|node| node.shard(&setup.span));
    let wait = |seconds| {
        for _ in 0..seconds {
            pair.pass(SECOND);
            logs.commit();
        }
    };

    // A delta of a deposed leader has no effect. That replica stands by, and probes.
    a.elected(0);
    logs.commit();
    shards[0]
        .try_acquire("never durable", 1, 600 * SECOND)?
        .detach();
    let late = a.next_proposal().now().ok_or("no delta")?;
    b.elected(1);
    logs.commit();
    logs.append(1, late.bytes());
    wait(2);
    a.deposed();
    // A hand-over without a successor is taken back.
    logs.finish(b.hand_over())?;
    wait(4);

    let mut scene = Scene::begin(&shards[1], SECOND)?;
    scene.lock_range(&shards[1])?;
    let repeated = b.next_proposal().now().ok_or("no delta")?;
    // In between is an entry of the application.
    for bytes in [repeated.bytes(), &[], repeated.bytes()] {
        logs.append(1, bytes);
    }
    wait(5);
    logs.finish(b.split(left, right))?;
    logs.finish(b.hand_over())?;
    logs.snapshot(1);
    b.deposed();
    a.elected(0);
    logs.commit();
    wait(5);
    scene.go_on(&shards[0])?;
    let committer = logs.clone();
    scene.add_holders(setup, &pair.nodes[0], move || committer.commit())?;
    logs.finish(a.merge(left, right))?;
    scene.store(&format!("{}-logs", setup.name), &pair.nodes[0])?;
    logs.move_and_store(staying_and_moving(setup).1, &format!("{}.logs", setup.name))
}

/// These names take two pieces. They compress well.
fn large_move() -> Written {
    let [.., setup] = setups();
    let pair = Pair::new(&setup)?;
    let logs = Logs::new(&setup, &pair);
    logs.replicas[0][0].elected(0);
    logs.commit();
    let mut tokens = Vec::new();
    for owner in 0..130_u64 {
        let name = format!("n{owner}{}{owner}", "-".repeat(4_000));
        tokens.push(
            pair.nodes[0]
                .try_acquire(name, owner, 60 * SECOND)?
                .detach(),
        );
    }
    fs::write("large.tokens.json", json!(tokens).to_string() + "\n")?;
    logs.move_and_store(&setup.halves[1], "large.logs")?;
    let options = "--format=ustar --owner=0 --group=0 --numeric-owner --mtime=@0 -czf large.tar.gz large.logs";
    assert!(
        Command::new("tar")
            .args(options.split(' '))
            .status()?
            .success()
    );
    Ok(fs::remove_file("large.logs")?)
}

// The stores of `node::cluster`

/// Like `members_with_journals`.
fn members_with_more_holders<S: Store>(
    file: &str,
    setup: &Setup,
    store: impl Fn() -> S,
) -> Written {
    let member = |address: &str| {
        let builder = Cluster::builder(setup.builder(LockManager::builder()), store(), address);
        builder
            .with_journal()
            .spans(&setup.halves)
            .first_epoch(5)
            .term(TERM)
    };
    let a = member("a").join().wait()?;
    a.served().wait()?;
    let (stays, moves) = staying_and_moving(setup);
    a.pin(stays, "a").wait()?;
    let flush = || a.node().flush(setup.all()).wait();
    let shard = a.node().shard(&setup.span);
    let mut scene = Scene::begin(&shard, 60 * SECOND)?;
    scene.lock_range(&shard)?;
    flush()?;
    scene.go_on(&shard)?;
    scene.add_holders(setup, a.node(), || ())?;
    flush()?;
    scene.store(&format!("{file}-{}", setup.name), a.node())?;

    let b = member("b").join().wait()?;
    let _proxy = member("proxy").routes_only().join().wait()?;
    b.pin(moves, "b").wait()?;
    b.served().wait()?;
    // Until `a` has forgotten the shard.
    thread::sleep(SECOND);
    Ok(())
}

/// A recovery has skipped 1,000 epochs in both clusters. In "marked", a second one was given up.
fn recoveries<S: Store>(store: impl Fn(&str) -> S) -> Written {
    let builder = |name| {
        Cluster::builder(Node::builder("bank", Routing::Ranges), store(name), "a").term(TERM)
    };
    for name in ["recovered", "marked"] {
        let member = builder(name).join().wait()?;
        member.served().wait()?;
        member.leave().wait()?;
        builder(name).recover(Duration::ZERO, 1_000).wait()?;
    }
    assert!(
        builder("marked")
            .recover(3_600 * SECOND, 0)
            .wait_timeout(2 * SECOND)
            .is_err()
    );
    Ok(())
}

fn all_clusters<S: Store>(file: &str, store: impl Fn(&str) -> S) -> Written {
    recoveries(&store)?;
    for setup in setups().iter().filter(|setup| setup.name != "hashed") {
        members_with_more_holders(file, setup, || store(setup.name))?;
    }
    members_with_a_pin(file, || store("pinned"))?;
    // Until the members' threads have ended.
    thread::sleep(SECOND);
    Ok(())
}

fn stores_with_marks() -> Written {
    all_clusters("store-file", |name| {
        cluster::File::new(Path::new("store-file").join(name))
    })?;

    let etcd = servers::Etcd::start();
    let store = |name: &str| cluster::Etcd::new([etcd.endpoint()], name).expect("a name");
    all_clusters("store-etcd", store)?;
    register(store("pinned").registry())?;
    dump_etcd(&etcd, "store-etcd.json")?;

    let postgres = servers::Postgres::start();
    let store = |name: &str| {
        let config = postgres.config().parse().expect("an address");
        cluster::Postgres::new(config, name).expect("a name")
    };
    all_clusters("store-postgres", store)?;
    register(store("pinned").registry())?;
    dump_postgres(&postgres, "store-postgres.sql")
}
