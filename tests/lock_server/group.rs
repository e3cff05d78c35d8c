//! A replicated group, as clients and operators use it. Real time. `tests/lock_server_faults` has
//! the faults of networks and disks.

use std::fs;
use std::io::BufRead;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use super::operators::{page, scan};
use super::options::flags;
use super::scripts::{FILL, contents, eval, load};
use super::transactions::transact;
use super::{
    Array, Client, Nil, Number, PROGRAM, Reply, Server, Text, assert_error_has, eventually,
    http_get, is_error, metric, own_address, text, wait_until,
};

pub(super) const SECRET: &str = "0123456789abcdef";

/// With these options, no node gives up on its clients because the machine is busy.
pub(super) const LONG_LEADER_TIMEOUT: &[&str] = &["--leader-timeout", "10m"];

/// The first three nodes found it.
pub(super) struct Group {
    directory: TempDir,
    pub(super) addresses: Vec<String>,
    pub(super) metrics: Vec<String>,
    pub(super) nodes: Vec<Option<Server>>,
    /// For each node, the command line that runs `tenure`.
    pub(super) programs: Vec<Vec<String>>,
}

impl Group {
    pub(super) fn new() -> Self {
        let addresses = || (0..5).map(|_| own_address()).collect();
        Self {
            directory: tempfile::tempdir().expect("a directory"),
            addresses: addresses(),
            metrics: addresses(),
            nodes: (0..5).map(|_| None).collect(),
            programs: vec![vec![PROGRAM.to_owned()]; 5],
        }
    }

    pub(super) fn founded() -> Self {
        Self::new().found()
    }

    pub(super) fn found(self) -> Self {
        self.found_with(&[])
    }

    pub(super) fn found_with(mut self, options: &[&str]) -> Self {
        (0..3).for_each(|node| self.start(node, options));
        self.leader();
        self
    }

    pub(super) fn data(&self, node: usize) -> PathBuf {
        self.directory.path().join(node.to_string())
    }

    pub(super) fn start(&mut self, node: usize, more: &[&str]) {
        let peers = self.addresses[..3].join(",");
        let mut options = vec!["--group", "test", "--listen", &self.addresses[node]];
        options.extend(["--metrics", &self.metrics[node]]);
        for (name, value) in [("--peers", &*peers), ("--group-secret", SECRET)] {
            options.extend([name, value].into_iter().filter(|_| !more.contains(&name)));
        }
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.data(node).with_extension("log"));
        let mut program = Command::new(&self.programs[node][0]);
        program
            .args(&self.programs[node][1..])
            .stderr(log.expect("a file"));
        let options = [&options, more].concat();
        self.nodes[node] = Some(Server::start_by(program, &self.data(node), &options));
    }

    /// The node's log, over all its runs.
    pub(super) fn log(&self, node: usize) -> String {
        fs::read_to_string(self.data(node).with_extension("log")).unwrap_or_default()
    }

    pub(super) fn take(&mut self, node: usize) -> Server {
        self.nodes[node].take().expect("it runs")
    }

    /// Shuts the node down, and starts it with these options.
    pub(super) fn restart(&mut self, node: usize, more: &[&str]) {
        self.take(node).end();
        self.start(node, more);
    }

    pub(super) fn server(&self, node: usize) -> &Server {
        self.nodes[node].as_ref().expect("it runs")
    }

    pub(super) fn client(&self, node: usize) -> Client {
        self.server(node).client()
    }

    pub(super) fn metric(&self, node: usize, name: &str) -> f64 {
        metric(&self.metrics[node], name)
    }

    /// A field of the status that is the index of an entry.
    fn entry(&self, node: usize, field: &str) -> u64 {
        self.status(node, field).parse().expect("a number")
    }

    pub(super) fn status(&self, node: usize, field: &str) -> String {
        self.client(node).field("TENURE.GROUP STATUS", field)
    }

    pub(super) fn leader(&self) -> usize {
        let serves =
            |node: &usize| self.nodes[*node].is_some() && self.metric(*node, "tenure_shards") > 0.0;
        eventually(|| (0..5).find(serves))
    }

    /// Pauses the leader until one of the other founders serves, and returns that one. `meanwhile`
    /// runs first.
    pub(super) fn depose(&mut self, leader: usize, meanwhile: impl FnOnce(&mut Self)) -> usize {
        let paused = self.take(leader);
        paused.signal(Signal::STOP);
        meanwhile(self);
        let successor = self.leader();
        paused.signal(Signal::CONT);
        self.nodes[leader] = Some(paused);
        wait_until(|| self.status(leader, "role") == "follower");
        successor
    }

    /// The leader, and the other two founders.
    pub(super) fn roles(&self) -> [usize; 3] {
        let leader = self.leader();
        [leader, (leader + 1) % 3, (leader + 2) % 3]
    }

    pub(super) fn wait_until_ready(&self, node: usize) {
        wait_until(|| http_get(&self.metrics[node], "/readyz").contains("200 OK"));
    }

    /// Waits until the node has applied what the leader has logged so far.
    pub(super) fn wait_until_applied(&self, node: usize) {
        let last = self.entry(self.leader(), "last_entry");
        wait_until(|| self.status(node, "applied_entry").parse().ok() >= Some(last));
    }

    /// The node refuses the command for want of a leader, and is not ready.
    #[track_caller]
    pub(super) fn assert_no_service(&self, node: usize, command: &str) {
        self.client(node).assert_error(command, "CLUSTERDOWN");
        assert!(http_get(&self.metrics[node], "/readyz").contains("503"));
    }

    /// The reply once there is a leader.
    pub(super) fn ask(&self, node: usize, command: &str) -> Reply {
        eventually(|| {
            Some(self.client(node).ask(command)).filter(|reply| !is_error(reply, "CLUSTERDOWN"))
        })
    }

    #[track_caller]
    pub(super) fn assert_reply(&self, node: usize, command: &str, expected: impl Into<Reply>) {
        assert_eq!(self.ask(node, command), expected.into(), "{command}");
    }

    #[track_caller]
    pub(super) fn assert_ok(&self, node: usize, command: &str) {
        self.assert_reply(node, command, "OK");
    }

    /// The command `TENURE.GROUP`, with that verb and the node's address.
    pub(super) fn command(&self, verb: &str, node: usize) -> String {
        format!("TENURE.GROUP {verb} {}", self.addresses[node])
    }

    /// Makes the node the leader, by graceful restarts of the others.
    pub(super) fn elect(&mut self, node: usize) {
        while self.leader() != node {
            let leader = self.leader();
            self.wait_until_applied(node);
            // Then the node is the only one that the leader can hand over to.
            let third = 3 - leader - node;
            self.take(third).end();
            self.ask(node, "SET elected x PX 1");
            self.take(leader).end();
            self.start(leader, &[]);
            self.start(third, &[]);
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        if std::thread::panicking() {
            (0..5).for_each(|node| eprintln!("node {node}:\n{}", self.log(node)));
        }
    }
}

#[test]
fn a_lock_survives_its_leader_and_then_all_nodes() {
    let mut group = Group::founded();
    let [leader, one, other] = group.roles();
    let mut holder = group.client(one);
    holder.assert_ok("SET report me NX PX 30000");
    let token = holder.token("TENURE.TOKEN report me");
    let renewal = format!("TENURE.RENEW report me PX 30000 TOKEN {token}");
    group.take(leader).kill();
    group.assert_reply(other, "SET report you NX PX 30000", Nil);
    assert_eq!(holder.ask(&renewal), Number(1), "on the same connection");
    holder.assert_reply(&format!("{renewal}0"), 0);

    group.take(one).kill();
    group.take(other).kill();
    group.start(other, &[]);
    group.assert_no_service(other, "SET report you NX");
    group.start(leader, &[]);
    group.assert_reply(leader, &renewal, 1);
    group.wait_until_ready(leader);
    assert!(
        matches!(group.ask(other, "TENURE.LOCK new a PX 100"), Number(next) if next > token),
        "I2"
    );
}

#[test]
fn a_follower_keeps_the_order_and_the_state_of_a_connection() {
    let group = Group::founded();
    let [leader, follower, _] = group.roles();
    let (mut client, mut direct) = (group.client(follower), group.client(leader));
    let commands = [
        "SET a 0", "PING", "SELECT 2", "SET a 2", "NO-SUCH", "GET 'a'", "MULTI", "SELECT 0",
        "GET a", "EXEC", "GET a", "ECHO x", "DBSIZE",
    ];
    let replies = client.pipeline(commands.repeat(100));
    let expected = direct.pipeline(commands);
    assert_eq!(
        expected[9..11],
        [Array(vec![text("OK"), text("0")]), text("0")]
    );
    assert_eq!(replies, vec![expected; 100].concat());

    for (is_changed, is_unwatched, expected) in [
        (true, false, Nil),
        (false, false, Array(vec![text("1")])),
        (true, true, Array(vec![text("1")])),
    ] {
        client.ask("WATCH a");
        if is_changed {
            direct.ask("SET a 1");
        }
        if is_unwatched {
            client.ask("UNWATCH");
        }
        assert_eq!(transact(&mut client, &["GET a"]), expected);
    }
}

#[test]
fn waiters_and_connections_go_on_when_the_leader_shuts_down_and_watches_fail() {
    let mut group = Group::founded();
    let [leader, one, other] = group.roles();
    let (mut holder, mut waiter, mut watcher) =
        (group.client(one), group.client(other), group.client(other));
    let token = holder.token("TENURE.LOCK job a PX 600000");
    watcher.ask("WATCH job");
    waiter.send("TENURE.LOCK job b PX 600000 WAIT 25000");
    wait_until(|| group.metric(leader, "tenure_waiting") > 0.0);
    group.take(leader).end();
    // The third node may not have heard of the successor yet.
    assert!(
        group.status(one, "leader") != group.addresses[leader]
            || group.status(other, "leader") != group.addresses[leader],
        "without an election timeout"
    );
    assert_eq!(transact(&mut watcher, &["DEL job"]), Nil);
    holder.assert_reply("TENURE.UNLOCK job a", 1);
    assert!(matches!(waiter.read(), Number(next) if next > token));
}

#[test]
fn a_leader_without_a_majority_answers_nothing_and_forgets_what_did_not_commit() {
    let mut group = Group::founded();
    let [leader, one, other] = group.roles();
    let (mut writer, mut reader) = (group.client(leader), group.client(leader));
    writer.ask("SET kept a");
    group.take(one).kill();
    group.take(other).kill();
    let last = group.entry(leader, "last_entry");
    writer
        .write("SET doubtful a\r\nGET kept\r\n")
        .expect("it is connected");
    wait_until(|| group.entry(leader, "last_entry") > last);
    // A command after the batch that is in doubt has surely not run.
    reader.assert_error("GET kept", "CLUSTERDOWN");
    assert!(writer.is_closed() && reader.is_closed());

    let paused = group.take(leader);
    paused.signal(Signal::STOP);
    group.start(one, &[]);
    group.start(other, &[]);
    group.assert_ok(one, "SET doubtful b NX");
    paused.signal(Signal::CONT);
    group.nodes[leader] = Some(paused);
    group.elect(leader);
    group.assert_reply(
        leader,
        "MGET kept doubtful",
        Array(vec![text("a"), text("b")]),
    );
    group.assert_reply(leader, "TENURE.UNLOCK doubtful a", 0);
}

#[test]
fn a_node_that_has_missed_a_compaction_gets_all_locks_and_no_released_one() {
    let mut group = Group::founded();
    let [leader, behind, _] = group.roles();
    let (mut client, value) = (group.client(leader), "v".repeat(20_000));
    client.ask("SET released a");
    client.ask("SET kept a");
    wait_until(|| group.metric(behind, "tenure_locks") > 1.0);
    group.take(behind).kill();
    client.ask("DEL released");
    while group.metric(leader, "tenure_compactions_total") < 2.0 {
        (0..50).for_each(|number| {
            client.token(&format!("TENURE.LOCK lock{number} {value} PX 600000"));
        });
    }
    group.start(behind, &[]);
    group.wait_until_ready(behind);
    assert!(
        group.metric(behind, "tenure_memory_bytes") > 1e6,
        "it is ready without the locks"
    );
    group.elect(behind);
    group.assert_reply(behind, "MGET released kept", Array(vec![Nil, text("a")]));
    group.assert_reply(behind, "DBSIZE", 51);
    group.take(behind).kill();
    group.start(behind, &[]);
    group.elect(behind);
    group.assert_reply(behind, "DBSIZE", 51);
}

#[test]
fn a_node_with_a_wiped_disk_has_no_vote_until_it_is_replaced() {
    let mut group = Group::founded();
    let [leader, wiped, behind] = group.roles();
    group.take(behind).kill();
    group.assert_ok(leader, "SET job a NX");
    group.take(leader).kill();
    group.take(wiped).kill();
    fs::remove_dir_all(group.data(wiped)).expect("removed");
    group.start(wiped, &[]);
    group.start(behind, &[]);
    // These two would be a majority without the lock.
    group
        .client(behind)
        .assert_error("SET job b NX", "CLUSTERDOWN");
    assert_eq!(group.status(wiped, "role"), "outsider");

    group.start(leader, &[]);
    assert_error_has(&group.ask(behind, &group.command("ADD", wiped)), "REPLACE");
    group.assert_ok(behind, &group.command("REPLACE", wiped));
    group.take(leader).kill();
    group.assert_reply(wiped, "GET job", "a");
}

#[test]
fn a_group_grows_to_five_and_loses_its_founders() {
    let mut group = Group::founded();
    group.assert_ok(0, "SET job a NX");
    let change = |group: &Group, at, verb: &str, node| group.ask(at, &group.command(verb, node));
    assert_error_has(&change(&group, 0, "ADD", 3), "start the new node first");
    for node in [3, 4] {
        group.start(node, &[]);
        assert_eq!(change(&group, 0, "ADD", node), text("OK"));
    }
    // The new node lists the others once it has connected to them.
    eventually(|| {
        let Array(slots) = group.ask(4, "CLUSTER SLOTS") else {
            panic!("no array")
        };
        matches!(&slots[..], [Array(range)] if range.len() == 2 + 5).then_some(())
    });
    let replace = format!("REPLACE {}", group.addresses[0]);
    assert_error_has(&change(&group, 0, &replace, 4), "a member already");
    for node in 0..3 {
        assert_eq!(change(&group, 4, "REMOVE", node), text("OK"));
        group.take(node).end();
    }
    assert_eq!(change(&group, 3, &replace, 4), text("OK"), "as if repeated");
    group.assert_reply(3, "GET job", "a");
    assert_eq!(change(&group, 4, "REMOVE", 3), text("OK"));
    assert_error_has(&change(&group, 4, "REMOVE", 4), "no majority");
}

/// Release 0.4.0 has the version 2.
#[test]
fn a_node_of_another_version_is_refused_and_the_log_says_what_to_do() {
    use std::io::{Read, Write};

    let group = Group::founded();
    for _ in 0..3 {
        let mut socket = std::net::TcpStream::connect(&group.addresses[0]).expect("it listens");
        socket.write_all(&[0xf7, 2]).expect("it reads");
        assert_eq!(socket.read(&mut [0]).expect("it is closed"), 0);
    }
    let advice = "stop all nodes, and then start them all with one version";
    assert_eq!(group.log(0).matches(advice).count(), 1);
}

#[test]
fn a_node_with_another_secret_group_or_setting_is_refused() {
    let mut group = Group::founded();
    let own = group.addresses[3].clone();
    for (options, cause) in [
        (
            &["--group-secret", "another secret than theirs"][..],
            "name and secret",
        ),
        (&["--password", "secret"], "whether they require passwords"),
        (&["--token-suffix", ":fence"], "token-suffix"),
        (&["--peers", &own], "another group"),
    ] {
        if options[0] == "--peers" {
            fs::remove_dir_all(group.data(3)).expect("removed");
            Server::start(&group.data(3), &[]).end();
        }
        group.start(3, options);
        if options[0] == "--peers" {
            group.assert_ok(3, "SET own a");
        }
        let reply = group.ask(0, &format!("TENURE.GROUP ADD {own}"));
        assert_error_has(&reply, cause);
        group.take(3).kill();
    }
    let data = group.data(3);
    let data = ["--data", data.to_str().expect("text")];
    flags(&data).exits(1, "is of a node of the group \"test\"");
    flags(&data)
        .flags(&["--group", "other", "--group-secret", SECRET])
        .exits(1, "is of the group \"test\"");
    flags(&["--group", "test", "--group-secret", "hunter2"]).exits(2, "16 characters");
    flags(&["--group", "test"]).exits(2, "--group-secret is required");
}

#[test]
fn the_secret_is_rotated_by_rolling_restarts() {
    let (mut group, new) = (Group::founded(), "fedcba9876543210");
    group.assert_ok(0, "SET job a NX");
    for secrets in [
        format!("{SECRET},{new}"),
        format!("{new},{SECRET}"),
        new.to_owned(),
    ] {
        for node in 0..3 {
            group.restart(node, &["--group-secret", &secrets]);
            group.assert_reply(node, "GET job", "a");
        }
    }
}

#[test]
fn a_single_server_becomes_a_group_and_a_last_node_a_single_server() {
    let mut group = Group::new();
    let single = Server::start(&group.data(0), &[]);
    let token = single.client().token("TENURE.LOCK job a PX 600000");
    single.end();
    let data = group.data(0);
    let data = ["--data", data.to_str().expect("text")];
    let all = group.addresses[..3].join(",");
    flags(&data)
        .flags(&["--group", "test", "--group-secret", SECRET, "--peers", &all])
        .exits(1, "give only its own address");
    let own = group.addresses[0].clone();
    for node in 0..3 {
        group.start(node, &["--peers", &own]);
        group.assert_ok(0, &group.command("ADD", node));
    }
    group.take(0).kill();
    group.assert_reply(1, "TENURE.TOKEN job a", token);

    // With its old command and a new disk, the first node must not found the group again.
    let old = group.directory.path().join("old");
    fs::rename(group.data(0), &old).expect("renamed");
    group.start(0, &["--peers", &own]);
    group.client(0).assert_error("SET job b NX", "CLUSTERDOWN");

    group.nodes.clear();
    fs::remove_dir_all(group.data(0))
        .and_then(|()| fs::rename(old, group.data(0)))
        .expect("put back");
    flags(&data)
        .flags(&["--repair", "1ms"])
        .exits(0, "This is a single server now");
    let single = Server::start(&group.data(0), &[]);
    let next = single
        .client()
        .token("TENURE.LOCK other a PX 100 WAIT 30000");
    assert!(next > token, "I2");
    assert!(
        matches!(single.client().ask("INFO"), Text(info) if info.contains("tenure_unconfirmed:1"))
    );
}

#[test]
fn a_member_moves_to_another_address_with_its_directory() {
    let mut group = Group::founded();
    let [leader, moved, _] = group.roles();
    group.take(moved).end();
    fs::rename(group.data(moved), group.data(3)).expect("renamed");
    group.start(3, &[]);
    let replace = group.command(&format!("REPLACE {}", group.addresses[moved]), 3);
    group.assert_ok(leader, &replace);
    group.assert_ok(3, "SET job a NX");
}

#[test]
fn a_new_node_has_all_locks_before_it_votes() {
    let mut group = Group::founded();
    let (leader, value) = (group.leader(), "v".repeat(60_000));
    // Few entries with many bytes.
    let locks = (0..200).map(|number| format!("SET lock{number} {value}"));
    assert_eq!(group.client(leader).pipeline(locks), vec![text("OK"); 200]);
    let last = group.entry(leader, "last_entry");
    group.start(3, &[]);
    group.assert_ok(leader, &group.command("ADD", 3));
    assert!(group.entry(3, "last_entry") > last);
}

#[test]
fn collections_scripts_and_scans_survive_the_leader() {
    let mut group = Group::founded();
    let [leader, one, other] = group.roles();
    let mut client = group.client(one);
    client.pipeline(FILL);
    let before = contents(&mut client);
    let sha = load(&mut client, "return redis.call('incr', KEYS[1])");
    client.ask("SELECT 2");
    client.pipeline((0..300).map(|number| format!("SET lock{number} x")));
    let (cursor, _) = page(&mut client, "SCAN 0 COUNT 150");
    wait_until(|| group.client(other).field("INFO", "db2") == "keys=300,expires=0,avg_ttl=0");

    group.take(leader).kill();
    group.ask(one, "DBSIZE");
    for node in [one, other] {
        eventually(|| match group.ask(node, "CLUSTER NODES") {
            Text(nodes) => nodes
                .lines()
                .all(|line| line.contains(",fail ") == line.contains(&group.addresses[leader]))
                .then_some(()),
            other => panic!("{other:?}"),
        });
    }
    assert_eq!(
        scan(&mut client, cursor, |_| ()).len(),
        300,
        "it begins again"
    );
    assert_eq!(contents(&mut client), before);
    group.assert_reply(other, &format!("EVALSHA {sha} 1 {{k}}counter"), 8);
}

#[test]
fn subscribers_at_all_nodes_are_counted_and_stay_subscribed_through_a_failover() {
    let mut group = Group::founded();
    let nodes @ [leader, one, other] = group.roles();
    // After a slow founding, a follower may still be disconnecting its clients.
    for node in nodes {
        group.wait_until_ready(node);
    }
    let mut subscribers = nodes.map(|node| group.client(node));
    for subscriber in &mut subscribers {
        subscriber.ask("SUBSCRIBE news");
    }
    let counted = |count| Array(vec![text("news"), Number(count)]);
    let message = |body| Array(["message", "news", body].map(text).into());
    for node in nodes {
        group.assert_reply(node, "PUBSUB NUMSUB news", counted(3));
        group.assert_reply(node, "PUBLISH news before", 3);
        assert_eq!(
            subscribers.each_mut().map(Client::read),
            ["before"; 3].map(message)
        );
    }
    assert!(
        matches!(transact(&mut group.client(one), &["SUBSCRIBE news"]), Array(replies) if is_error(&replies[0], "ERR"))
    );

    group.take(leader).kill();
    assert_eq!(
        group.ask(one, "PUBSUB NUMSUB news"),
        counted(2),
        "also without a leader"
    );
    group.ask(other, "DBSIZE");
    group.ask(other, &eval("redis.call('publish', 'news', 'after')", "0"));
    for subscriber in &mut subscribers[1..] {
        assert_eq!(subscriber.read(), message("after"));
    }
}

#[test]
fn a_subscriber_is_disconnected_if_its_node_has_missed_messages() {
    let group = Group::founded();
    let [leader, follower, _] = group.roles();
    let (mut subscriber, mut client) = (group.client(follower), group.client(leader));
    subscriber.ask("SUBSCRIBE news");
    let paused = group.server(follower);
    let value = "v".repeat(60_000);
    let compactions = || group.metric(leader, "tenure_compactions_total");
    let compact = |client: &mut Client, times: f64| {
        let end = compactions() + times;
        while compactions() < end {
            client.pipeline((0..20).map(|number| format!("SET large {number}{value}")));
        }
    };
    // The leader keeps the entries until its call to the follower has timed out. After a shorter
    // pause, nothing is missed.
    for pause in [6, 12, 24] {
        paused.signal(Signal::STOP);
        compact(&mut client, 1.0);
        client.ask(&eval("redis.call('publish', 'news', 'meanwhile')", "0"));
        std::thread::sleep(Duration::from_secs(pause));
        compact(&mut client, 4.0);
        paused.signal(Signal::CONT);
        let input = subscriber.replies.fill_buf();
        if input.expect("the message or the end").is_empty() {
            return;
        }
        assert_eq!(
            subscriber.read(),
            Array(["message", "news", "meanwhile"].map(text).into())
        );
    }
    panic!("the leader has kept all entries for the follower");
}

#[test]
fn a_member_is_found_by_another_name_of_its_address() {
    let mut group = Group::new();
    let port = own_address().rsplit_once(':').expect("a port").1.to_owned();
    group.addresses[2] = format!("127.0.0.1:{port}");
    let mut group = group.found();
    group.take(2).end();
    fs::remove_dir_all(group.data(2)).expect("removed");
    group.start(2, &[]);
    let ask = |words: String| group.ask(0, &format!("TENURE.GROUP {words}"));
    assert_error_has(&ask(format!("ADD localhost:{port}")), "has lost its data");
    assert_error_has(
        &ask(format!("REPLACE 127.0.0.1:1 127.0.0.1:{port}")),
        "no member has",
    );
    wait_until(|| ask(format!("REPLACE localhost:{port} 127.0.0.1:{port}")) == text("OK"));
    group.wait_until_ready(2);
    wait_until(|| ask(format!("TRANSFER localhost:{port}")) == text("OK"));
}

#[test]
fn tokens_rise_when_all_nodes_start_on_empty_directories() {
    let first_token = || match Group::founded().ask(0, "TENURE.LOCK job a PX 600000") {
        Number(token) => token,
        other => panic!("{other:?}"),
    };
    let (before, after) = (first_token(), first_token());
    assert!(after > before, "I2: {after} after {before}");
}
