//! `tenure group`, with a process for each member on loopback; in real time. The full disk needs
//! root, or user namespaces.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Output};
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusBuilder;
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};
use serde_json::Value;
use tempfile::TempDir;
use tenure::node::network::{Client, Network, Security};
use tenure::node::{Node, NodeBuilder, Routing};
use tenure::{AcquireError, FencingToken, HashSeed, KeyHash, LockManager};
use tenure_test_support::secured::{self, Certificates};
use tenure_test_support::task::Task;
use tenure_test_support::timeout::{TIMEOUT, eventually};

const TTL: Duration = Duration::from_secs(600);
const SECRET: &str = "a secret of this test alone";

/// The addresses and the working directory of some members. Member `n` has the directory `n`.
struct World {
    home: TempDir,
    addresses: Vec<String>,
    /// They keep other programs from being given these ports.
    _ports: Vec<tokio::net::TcpSocket>,
}

impl World {
    fn new(members: usize) -> Self {
        let reserve = |_| {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.set_reuseaddr(true).unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            socket
        };
        let ports: Vec<_> = (0..members).map(reserve).collect();
        let addresses = ports.iter().map(|port| port.local_addr().unwrap());
        Self {
            home: tempfile::tempdir().unwrap(),
            addresses: addresses.map(|address| address.to_string()).collect(),
            _ports: ports,
        }
    }

    fn program(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.home.path());
        command.env("TENURE_NETWORK_SECRET", SECRET);
        command.env_remove("TENURE_NETWORK_SECRET_FILE");
        command.env("TENURE_NODES", self.addresses.join(","));
        command
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = self.program(env!("CARGO_BIN_EXE_tenure"));
        command.args(arguments.split_whitespace());
        command
    }

    fn run(&self, arguments: &str) -> Output {
        self.command(arguments).output().unwrap()
    }

    #[track_caller]
    fn succeed(&self, arguments: &str) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Expects that exit code, and that text on the standard error.
    #[track_caller]
    fn expect(&self, arguments: &str, code: i32, reason: &str) {
        let output = self.run(arguments);
        assert_eq!(output.status.code(), Some(code), "{arguments}: {output:?}");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(errors.contains(reason), "{arguments}: {errors}");
    }

    /// Changes the members. On a busy machine, a change may meet an election.
    #[track_caller]
    fn change(&self, arguments: &str) {
        eventually(arguments, || {
            let output = self.run(&format!("group {arguments}"));
            println!("{arguments}: {output:?}");
            output.status.success()
        });
    }

    fn options(&self, number: usize) -> String {
        let address = &self.addresses[number];
        format!("bank --directory {number} --address {address}")
    }

    fn start(&self, number: usize, more: &str) -> Member {
        self.start_by(env!("CARGO_BIN_EXE_tenure"), &[], number, more)
    }

    /// Starts a member by a program that gets the arguments of `tenure` after its own.
    fn start_by(&self, program: &str, own: &[&str], number: usize, more: &str) -> Member {
        let log = self.home.path().join(format!("{number}.log"));
        let options = self.options(number);
        let arguments = format!("group serve {options} --metrics 127.0.0.1:0 {more}");
        let mut command = self.program(program);
        command.args(own).args(arguments.split_whitespace());
        let process = command.stderr(File::create(&log).unwrap()).spawn().unwrap();
        Member { process, log }
    }

    /// Founds a group of the first three.
    fn three(&self) -> (String, [Member; 3]) {
        let peers = format!("--peers {}", self.addresses[..3].join(","));
        self.succeed("group found 0");
        let members = [0, 1, 2].map(|number| self.start(number, &peers));
        members.iter().for_each(Member::await_ready);
        (peers, members)
    }

    /// The status of a leader.
    fn status(&self) -> Value {
        let mut status = Value::Null;
        eventually("a leader", || {
            let output = self.run("group status --json");
            status = serde_json::from_slice(&output.stdout).unwrap_or_default();
            output.status.success() && status["role"] == "leader"
        });
        status
    }

    fn number(&self, address: &Value) -> usize {
        let mut addresses = self.addresses.iter();
        addresses.position(|own| address == own).unwrap()
    }

    fn leader(&self) -> usize {
        self.number(&self.status()["leader"])
    }

    fn voters(&self) -> Vec<usize> {
        let status = self.status();
        let members = status["members"].as_array().unwrap().iter();
        let voters = members.filter(|member| member["is_voter"] == true);
        let mut voters: Vec<_> = voters.map(|own| self.number(&own["address"])).collect();
        voters.sort_unstable();
        voters
    }

    fn client(&self) -> Client {
        let node = Node::builder("bank", Routing::Hashed { slots: 1024 }).label("shop");
        self.connect(node, Security::secret(SECRET).unwrap())
    }

    fn connect(&self, node: NodeBuilder, security: Security) -> Client {
        let network = Network::new(security).connect_timeout(TIMEOUT);
        let client = network.patience(TIMEOUT).connect(node, &self.addresses);
        client.wait().unwrap()
    }
}

/// A member's process. Dropping it kills that.
struct Member {
    process: Child,
    log: PathBuf,
}

impl Member {
    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    #[track_caller]
    fn await_log(&self, text: &str) {
        eventually(text, || self.log().contains(text));
    }

    /// The status code and the body.
    fn get(&self, path: &str) -> (u16, String) {
        self.await_log("/metrics");
        let log = self.log();
        let (_, rest) = log.split_once("http://").unwrap();
        let mut stream = TcpStream::connect(rest.split_once('/').unwrap().0).unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\n\r\n");
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head[9..12].parse().unwrap(), body.to_owned())
    }

    #[track_caller]
    fn await_readiness(&self, code: u16, word: &str) {
        eventually(word, || self.get("/readyz") == (code, format!("{word}\n")));
    }

    fn await_ready(&self) {
        self.await_readiness(200, "ok");
    }

    #[track_caller]
    fn await_exit(&mut self) -> Option<i32> {
        eventually("the exit", || self.process.try_wait().unwrap().is_some());
        self.process.wait().unwrap().code()
    }

    #[track_caller]
    fn stop(&mut self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
        assert_eq!(self.await_exit(), Some(0));
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
        println!("{}", fs::read_to_string(&self.log).unwrap_or_default());
    }
}

fn take(client: &Client, key: &str) -> FencingToken {
    let lease = client.node().acquire(key, 1, TTL).wait().unwrap();
    let token = lease.token();
    lease.detach();
    token
}

#[track_caller]
fn assert_held(client: &Client, key: &str, held: FencingToken) {
    let refused = client.node().try_acquire(key, 2, TTL).unwrap_err();
    let is_held = matches!(refused, AcquireError::Held { token, .. } if token == held);
    assert!(is_held, "{refused:?}");
}

#[test]
fn members_wait_for_their_founding_and_say_so() {
    let world = World::new(2);
    let peers = format!("--peers {}", world.addresses.join(","));
    let mut members = [0, 1].map(|number| world.start(number, &peers));
    members[0].await_log("`tenure group found`");
    members[0].await_readiness(503, "joining");
    assert_eq!(members[0].get("/livez").0, 200);
    assert_eq!(members[0].get("/other").0, 404);
    eventually("the reason in the status", || {
        let output = world.run("group status");
        assert_eq!(output.status.code(), Some(1));
        String::from_utf8_lossy(&output.stderr).contains("`tenure group found`")
    });

    members[1].stop(Signal::TERM);
    members[1] = world.start(1, &format!("{peers} --log json"));
    world.succeed("group found 1");
    members.iter().for_each(Member::await_ready);
    assert_eq!(world.voters(), [0, 1]);
    let log = members[1].log();
    serde_json::from_str::<Value>(log.lines().next().unwrap()).unwrap();
    eventually("the refusal of a second founding", || {
        world.run("group found 0").status.code() == Some(1)
    });
}

#[test]
fn a_lock_outlasts_a_rolling_restart_and_a_wiped_disk() {
    let world = World::new(3);
    let (peers, mut members) = world.three();
    let client = world.client();
    let token = take(&client, "report");
    for (number, signal) in [Signal::TERM, Signal::INT, Signal::TERM]
        .into_iter()
        .enumerate()
    {
        members[number].stop(signal);
        if number == 2 {
            fs::remove_dir_all(world.home.path().join("2")).unwrap();
        }
        members[number] = world.start(number, &peers);
        members[number].await_ready();
        assert_held(&client, "report", token);
    }
    eventually("three voters", || world.voters() == [0, 1, 2]);

    for member in &mut members[1..] {
        member.stop(Signal::TERM);
    }
    members[0].await_readiness(503, "no-leader");
    let address = &world.addresses[0];
    let reason = format!("{address} has the longest log\ntenure: the group has no leader");
    // Raft's leader may keep its role for a moment after it has ceased to be ready.
    eventually("no leader", || !world.run("group status").status.success());
    world.expect("group status --timeout 1m", 1, &reason);
    let gauge = format!("\ntenure_group_voters_online{{node=\"{address}\"}} 1\n");
    eventually(&gauge, || members[0].get("/metrics").1.contains(&gauge));
}

#[test]
fn members_are_added_replaced_and_removed_while_a_lock_is_held() {
    let world = World::new(5);
    let (peers, _members) = world.three();
    let client = world.client();
    let token = take(&client, "report");
    let address = &world.addresses;

    let new = [3, 4].map(|number| world.start(number, &peers));
    new[0].await_log("`tenure group add`");
    world.change(&format!("add {}", address[3]));
    new[0].await_ready();
    assert_eq!(world.voters(), [0, 1, 2, 3]);
    world.change(&format!("replace {} {}", address[0], address[4]));
    assert_eq!(world.voters(), [1, 2, 3, 4]);
    world.change(&format!("remove {}", address[1]));
    assert_eq!(world.voters(), [2, 3, 4]);

    eventually("the chosen leader", || {
        world.run(&format!("group hand-over {}", address[4]));
        world.leader() == 4
    });
    world.change("hand-over");
    eventually("another leader", || world.leader() != 4);
    assert_held(&client, "report", token);
    world.expect("group add nonsense", 1, "one host and its port");
}

#[test]
fn the_lists_show_the_members_and_the_locks_of_a_group() {
    let world = World::new(3);
    let (_, mut members) = world.three();
    let client = world.client();
    take(&client, "report");
    let gone = (world.leader() + 1) % 3;
    members[gone].stop(Signal::TERM);
    let rows = |table: String| -> Vec<Vec<String>> {
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect();
        table.lines().map(words).collect()
    };
    eventually("a leader, a voter, and one that is offline", || {
        let table = rows(String::from_utf8(world.run("group status").stdout).unwrap());
        let has = |start: [&str; 2]| table.iter().any(|row| row[1..3] == start);
        let offline = [&world.addresses[gone], "voter", "offline"];
        has(["leader", "online"])
            && has(["voter", "online"])
            && table.iter().any(|row| row[..3] == offline)
    });

    let locks = rows(world.succeed("cluster locks --timeout 1m"));
    assert_eq!([&locks[1][0], &locks[1][5]], ["report", "shop"]);
    let shards = world.succeed("cluster shards --timeout 1m");
    assert!(
        shards.contains("0..1024") && shards.contains("served"),
        "{shards}"
    );
    world.expect("cluster members --timeout 1m", 0, "`tenure group status`");
    world.succeed(&format!("cluster end {} --timeout 1m", locks[1][4]));
    client
        .node()
        .try_acquire("report", 2, TTL)
        .unwrap()
        .detach();
}

#[test]
fn a_recovery_ends_all_locks_and_raises_the_tokens() {
    let world = World::new(1);
    let recover = format!("group recover {} --longest-ttl 10ms", world.options(0));
    world.succeed("group found 0");
    let mut member = world.start(0, "");
    member.await_ready();
    let mut last = take(&world.client(), "report");
    world.expect(&recover, 1, "stop all members");

    for has_lost_its_disk in [false, true] {
        member.stop(Signal::TERM);
        if has_lost_its_disk {
            fs::remove_dir_all(world.home.path().join("0")).unwrap();
            world.expect(&recover, 1, "--tokens-above");
            world.succeed(&format!("{recover} --tokens-above {last}"));
        } else {
            world.succeed(&recover);
        }
        member = world.start(0, "");
        member.await_ready();
        let client = world.client();
        let lease = client.node().try_acquire("report", 2, TTL).unwrap();
        assert!(lease.token() > last, "I2");
        last = lease.token();
        lease.detach();
    }
}

#[test]
fn a_member_with_certificates_serves_the_clients_that_have_its_settings() {
    let (world, certificates) = (World::new(1), Certificates::new());
    let files = ["ca.pem", "server.pem", "server.key"].map(|name| certificates.path().join(name));
    let [authorities, certificate, key] = files.each_ref().map(|path| path.display());
    let tls = format!("--ca-file {authorities} --cert-file {certificate} --key-file {key}");
    fs::write(world.home.path().join("seed"), format!("{:032x}\n", 77)).unwrap();
    let settings =
        "--routing caller --slots 8 --epoch-bits 16 --key-hash xxh3 --hash-seed-file seed";
    world.succeed("group found 0");
    let member = world.start(0, &format!("{tls} {settings}"));
    member.await_ready();

    let locks = LockManager::builder().hash_seed(HashSeed::new(77));
    let node = Node::builder("bank", Routing::Caller { slots: 8 }).epoch_bits(16);
    let node = node.locks(locks.key_hash(KeyHash::Xxh3));
    let security = Security::tls_files(&files[0], &files[1], &files[2]).unwrap();
    world.connect(node, security);
    world.succeed(&format!("group status --timeout 1m {tls}"));
    world.expect("group status --timeout 1m", 1, "handshake");
}

#[test]
fn a_member_accepts_each_of_its_secrets() {
    let world = World::new(1);
    for name in ["old", "new", "other"] {
        fs::write(world.home.path().join(name), format!("{name} {SECRET}")).unwrap();
    }
    world.succeed("group found 0");
    let member = world.start(0, "--secret-file old --secret-file new");
    member.await_ready();
    world.succeed("group status --timeout 1m --secret-file old");
    world.succeed("group status --timeout 1m --secret-file new --secret-file old");
    world.expect(
        "group status --timeout 1m --secret-file other --secret-file old",
        1,
        "handshake",
    );
}

#[test]
fn a_member_that_can_not_start_names_the_flag_to_change() {
    let world = World::new(1);
    let serve = format!("group serve {}", world.options(0));
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let metrics = format!("--metrics {}", taken.local_addr().unwrap());
    fs::write(world.home.path().join("seed"), "77").unwrap();
    for (more, code, reason) in [
        ("", 1, "`tenure group found`"),
        ("--election-timeout 5", 2, "needs its unit"),
        ("--election-timeout 5ms", 1, "--election-timeout"),
        ("--routing ranges --slots 4", 2, "leave --slots out"),
        ("--slots 0", 1, "slots"),
        ("--hash-seed-file seed", 1, "32 hexadecimal digits"),
        (
            "--peers me:word@127.0.0.1:1",
            1,
            "without a user or a password",
        ),
        (&metrics, 1, "--metrics"),
    ] {
        world.expect(&format!("{serve} {more}"), code, reason);
    }

    let mut open = world.command(&format!("{serve} --bind 0.0.0.0:0"));
    let output = open.env_remove("TENURE_NETWORK_SECRET").output().unwrap();
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("give --secret-file"),
        "{output:?}"
    );
    let (_socket, port) = secured::closed();
    let status = format!("group status --nodes 127.0.0.1:{port}");
    world.expect(&status, 1, &port.to_string());
}

#[test]
fn a_member_whose_disk_fails_exits_with_the_cause() {
    const LIMIT: Option<u64> = Some(4096);
    let world = World::new(1);
    world.succeed("group found 0");
    let mut member = world.start(0, "");
    member.await_ready();
    let client = world.client();
    // The log of the process fits, and a further page of the database does not.
    let limit = Rlimit {
        current: LIMIT,
        maximum: LIMIT,
    };
    prlimit(
        Some(Pid::from_child(&member.process)),
        Resource::Fsize,
        limit,
    )
    .unwrap();
    let _request = Task::pending(client.node().acquire("report", 1, TTL));
    assert_eq!(member.await_exit(), Some(1));
    member.await_log("\ntenure: the member has stopped: check its disk");
}

#[test]
fn a_member_with_other_settings_than_its_log_exits() {
    let world = World::new(1);
    world.succeed("group found 0");
    let mut member = world.start(0, "");
    member.await_ready();
    take(&world.client(), "report");
    member.stop(Signal::TERM);
    let mut member = world.start(0, "--slots 4");
    assert_eq!(member.await_exit(), Some(1));
    member.await_log("routing");
}

#[test]
fn a_full_disk_shows_in_the_probe_and_in_the_metrics_of_member_and_client() {
    let world = World::new(1);
    // The disk has less room than a member reserves. No other process sees it.
    let script =
        r#"mkdir 0 && mount -t tmpfs -o size=3m tmpfs 0 && touch 0/found && exec "$0" "$@""#;
    let tenure = env!("CARGO_BIN_EXE_tenure");
    let arguments = ["--map-root-user", "--mount", "sh", "-c", script, tenure];
    let member = world.start_by("unshare", &arguments, 0, "");
    member.await_readiness(503, "disk-full");
    let address = &world.addresses[0];
    let gauge = format!("\ntenure_group_disk_low{{node=\"{address}\"}} 1\n");
    eventually(&gauge, || member.get("/metrics").1.contains(&gauge));

    let recorder = PrometheusBuilder::new().build_recorder();
    let client = metrics::with_local_recorder(&recorder, || world.client());
    eventually("a refusal", || {
        let lease = client.node().try_acquire("report", 1, TTL);
        matches!(lease, Err(AcquireError::DiskFull))
    });
    let counter = r#"tenure_client_failures_total{node="shop",error="disk_full"} 1"#;
    let rendered = recorder.handle().render();
    assert!(rendered.lines().any(|line| line == counter), "{rendered}");
}
