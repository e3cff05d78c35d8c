//! `tenure cluster` as a process, against two listeners on loopback; in real time.

use std::process::{Command, Output};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use tenure::node::cluster::{Cluster, Memory};
use tenure::node::network::{Client, Listener, Network, Security};
use tenure::node::{Node, NodeBuilder, Routing, Span};
use tenure::{AcquireError, Mode, TransactionError};
use tenure_test_support::secured::Certificates;
use tenure_test_support::timeout::eventually;

use crate::world::HASHED;

const TTL: Duration = Duration::from_secs(600);
const SECRET: &str = "a secret of this test alone";
const ALICE: &str = "accounts/alice/balance";
const ZOE: &str = "users/zoe/last-login";

/// One server has the keys before `m`, and one the others.
struct Service {
    network: Network,
    servers: [Node; 2],
    listeners: Vec<Listener>,
}

fn node(label: &str) -> NodeBuilder {
    Node::builder("bank", Routing::Ranges).label(label)
}

impl Service {
    fn new(security: Security) -> Self {
        let network = Network::new(security).patience(TTL);
        let shards = [
            ("server-1", Span::keys("", "m")),
            ("server-2", Span::keys("m", "")),
        ];
        let servers = shards.map(|(label, span)| {
            let server = node(label).build().unwrap();
            server.open(span, 1).unwrap();
            server
        });
        let second = network.listen(&servers[1], "127.0.0.1:0", [""; 0]).unwrap();
        let first = network
            .listen(&servers[0], "127.0.0.1:0", [second.address()])
            .unwrap();
        Self {
            network,
            servers,
            listeners: vec![first, second],
        }
    }

    /// One server has all slots.
    fn with_slots() -> Self {
        let network = Network::new(Security::secret(SECRET).unwrap()).patience(TTL);
        let servers = [(); 2].map(|()| Node::new("bank", HASHED).unwrap());
        servers[0].open(0..48, 1).unwrap();
        let listener = network.listen(&servers[0], "127.0.0.1:0", [""; 0]).unwrap();
        Self {
            network,
            servers,
            listeners: vec![listener],
        }
    }

    fn with_secret() -> Self {
        Self::new(Security::secret(SECRET).unwrap())
    }

    fn client(&self, label: &str) -> Client {
        let connecting = self
            .network
            .connect(node(label), [self.listeners[0].address()]);
        connecting.wait().unwrap()
    }

    fn command(&self, arguments: &str) -> Command {
        command(self.listeners[0].address(), arguments)
    }

    fn run(&self, arguments: &str) -> Output {
        self.command(arguments)
            .env("TENURE_NETWORK_SECRET", SECRET)
            .output()
            .unwrap()
    }

    fn json(&self, arguments: &str) -> Value {
        let output = self.run(&format!("{arguments} --json"));
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// The words of each line.
    fn table(&self, arguments: &str) -> Vec<Vec<String>> {
        let output = self.run(arguments);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        println!("$ tenure cluster {arguments}\n{text}");
        let words = |line: &str| line.split_whitespace().map(str::to_owned).collect();
        text.lines().map(words).collect()
    }

    fn await_waiters(&self, server: usize) {
        eventually("a waiter", || !self.servers[server].waits_for().is_empty());
    }
}

/// The command without a secret. Its timeout is long, unless the arguments have one.
fn command(address: &str, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tenure"));
    command.env_clear().env("TENURE_NODES", address);
    command.arg("cluster").args(arguments.split(' '));
    if !arguments.contains("--timeout") {
        command.args(["--timeout", "10m"]);
    }
    command
}

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn an_operator_finds_and_ends_the_transaction_that_blocks_another() {
    let service = Service::with_secret();
    let (billing, shop) = (service.client("billing"), service.client("shop"));
    let mut stuck = billing.transaction(7, TTL);
    let wanted = [(ALICE, Mode::Exclusive), (ZOE, Mode::Shared)];
    let old = stuck.lock_all(wanted).wait().unwrap();
    stuck.prepare().unwrap();
    let blocked = thread::spawn(move || shop.transaction(8, TTL).lock(ALICE, Mode::Shared).wait());
    service.await_waiters(0);

    let waits = service.table("waits");
    assert_eq!(
        [&waits[1][0], &waits[1][2], &waits[1][6], &waits[1][7]],
        [ALICE, "shop", "billing", "prepared"]
    );
    let id = &waits[1][5];
    let wait = &service.json("waits accounts/ --owner 8")["waits"][0];
    assert_eq!(wait["blockers"][0]["holder"], json!(id));
    assert_eq!(wait["blockers"][0]["token"], json!(old[0].to_string()));
    assert_eq!(
        (&wait["waiter"]["state"], &wait["waiter"]["token"]),
        (&json!("waiting"), &Value::Null)
    );
    assert_eq!(service.table("hot")[1][..2], [ALICE, "1"]);
    assert_eq!(service.json("hot --limit 1")["keys"][0]["node"], "server-1");
    let locks = service.table(&format!("locks --holder {id}"));
    assert_eq!(locks.len(), 3);
    assert_eq!(
        locks[2][..6],
        [ZOE, "prepared", "shared", "7", id, "billing"]
    );

    let refused = service.run(&format!("end {id}"));
    assert_eq!(refused.status.code(), Some(1));
    assert!(errors(&refused).contains("--force"));
    stuck.keep_alive().unwrap();
    assert_eq!(
        service.table(&format!("end {id} --force"))[1],
        [id, "2", "0", "yes"]
    );
    assert!(blocked.join().unwrap().unwrap() > old[0]);
    assert_eq!(stuck.commit(), Err(TransactionError::Aborted { by: None }));
    let retried = service.json(&format!("end {id}"));
    assert_eq!(
        (&retried["locks"], &retried["complete"]),
        (&json!(0), &json!(true))
    );
}

#[test]
fn a_deadlock_is_listed_with_its_victim() {
    let service = Service::with_secret();
    let client = service.client("shop");
    let (mut first, mut second) = (client.transaction(1, TTL), client.transaction(2, TTL));
    first.lock(ALICE, Mode::Exclusive).wait().unwrap();
    second.lock(ZOE, Mode::Exclusive).wait().unwrap();
    let results = thread::scope(|scope| {
        let first = scope.spawn(move || first.lock(ZOE, Mode::Exclusive).wait());
        service.await_waiters(1);
        let second = scope.spawn(move || second.lock(ALICE, Mode::Exclusive).wait());
        [first, second].map(|thread| thread.join().unwrap())
    });
    let victim = results
        .iter()
        .position(|own| matches!(own, Err(AcquireError::Deadlock { .. })));
    let (owner, key) = [("1", ZOE), ("2", ALICE)][victim.unwrap()];
    eventually("the report of the deadlock", || {
        service
            .servers
            .iter()
            .any(|server| !server.deadlocks().is_empty())
    });
    assert_eq!(service.table("deadlocks")[1][2..5], [owner, key, "yes"]);
    let first = &service.json("deadlocks")["deadlocks"][0]["waits"][0];
    assert_eq!(*first, json!({"key": key, "owner": owner, "victim": true}));
}

#[test]
fn hostile_names_stay_one_word_and_a_list_goes_on_behind_its_cursor() {
    let service = Service::with_secret();
    let client = service.client("two words\n\x1b[2J");
    for name in [&b"a\n\x1b[2J\"quoted\""[..], b"z\xff, which is no UTF-8"] {
        client.try_acquire(name, 1, TTL).unwrap().detach();
    }
    let text = String::from_utf8(service.run("locks").stdout).unwrap();
    assert_eq!((text.lines().count(), text.contains('\x1b')), (3, false));
    let locks = &service.json("locks")["locks"];
    assert_eq!(locks[0]["key"], "a\n\x1b[2J\"quoted\"");
    assert_eq!(locks[0]["client"], "two words\n\x1b[2J");
    assert!(locks[1]["key_hex"].as_str().unwrap().starts_with("7aff"));

    for number in 0..1500_u64 {
        service.servers[0]
            .try_acquire(number, 2, TTL)
            .unwrap()
            .detach();
    }
    let first = service.json("locks --owner 2 --limit 1200");
    let rest = service.json(&format!(
        "locks --owner 2 --after {}",
        first["next"].as_str().unwrap()
    ));
    let counts = [&first, &rest].map(|page| page["locks"].as_array().unwrap().len());
    assert_eq!((counts, &rest["next"]), ([1200, 300], &Value::Null));
}

#[test]
fn a_partial_answer_is_said_and_has_its_own_exit_code() {
    let mut service = Service::with_secret();
    drop(service.listeners.pop());
    let _lease = service.servers[0].try_acquire(ALICE, 1, TTL).unwrap();
    for (arguments, field) in [("locks", "unanswered"), ("end 1/1 --force", "unconfirmed")] {
        // A run may be too slow to hear the first server either.
        eventually("the answer of the first server", || {
            let output = service.run(&format!("{arguments} --json --timeout 1s"));
            let Ok(printed) = serde_json::from_slice::<Value>(&output.stdout) else {
                return false;
            };
            assert_eq!(
                (output.status.code(), &printed["complete"]),
                (Some(3), &json!(false))
            );
            printed[field] == json!([r#"keys "m".."#]) && errors(&output).contains(r#"keys "m".."#)
        });
    }
}

#[test]
fn an_end_without_force_ends_nothing_while_a_shard_is_silent() {
    let mut service = Service::with_secret();
    let client = service.client("billing");
    let mut transfer = client.transaction(7, TTL);
    transfer.lock(ALICE, Mode::Exclusive).wait().unwrap();
    let id = service.table("locks")[1][4].clone();
    drop(service.listeners.pop());

    eventually("the answer of the first server", || {
        let refused = service.run(&format!("end {id} --timeout 1s"));
        assert!(refused.stdout.is_empty(), "{refused:?}");
        refused.status.code() == Some(3) && errors(&refused).contains("nothing was ended")
    });
    transfer.keep_alive().unwrap();

    eventually("the end on the first server", || {
        let forced = service.run(&format!("end {id} --force --timeout 1s"));
        let table = String::from_utf8(forced.stdout).unwrap();
        assert!(matches!(table.split_whitespace().last(), None | Some("-")));
        !table.is_empty() && service.servers[0].is_empty()
    });
}

#[test]
fn an_end_says_if_it_has_found_nothing() {
    let service = Service::with_secret();
    let output = service.run("end 1/1");
    assert!(output.status.success(), "{output:?}");
    assert!(errors(&output).contains("no lock and no wait was found under the id 1/1"));
    assert_eq!(service.json("end 1/1")["was_prepared"], Value::Null);

    let client = service.client("billing");
    let mut transfer = client.transaction(7, TTL);
    transfer.lock(ALICE, Mode::Exclusive).wait().unwrap();
    let id = &service.table("locks")[1][4];
    assert_eq!(service.table(&format!("end {id}"))[1], [id, "1", "0", "no"]);
}

#[test]
fn the_command_reads_the_same_secret_from_a_file_as_the_library() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for content in [
        format!("\u{feff}{SECRET} \r\n").as_bytes(),
        b" \x9f\x03\xc1\x77\xe0\x15\xb2\x48\xfa\x6d\x81\x2c\xd9\x5e\n",
    ] {
        std::fs::write(&file, content).unwrap();
        let service = Service::new(Security::secret(content).unwrap());
        let mut command = service.command("hot");
        command.arg("--secret-file").arg(file.path());
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
fn the_command_needs_the_secret_or_a_certificate() {
    let service = Service::with_secret();
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("secret"), format!("{SECRET}\n")).unwrap();
    let run = |command: &mut Command| command.current_dir(&directory).output().unwrap();
    assert!(
        run(&mut service.command("hot --secret-file secret"))
            .status
            .success()
    );
    assert!(
        run(service
            .command("hot")
            .env("TENURE_NETWORK_SECRET_FILE", "secret"))
        .status
        .success()
    );
    let wrong = run(service
        .command("hot")
        .env("TENURE_NETWORK_SECRET", "wrong-password, of some length"));
    assert_eq!((wrong.status.code(), wrong.stdout.len()), (Some(1), 0));
    assert!(!errors(&wrong).contains("wrong-password"));
    let without = errors(&run(service
        .command("hot")
        .env_remove("TENURE_NETWORK_SECRET")));
    assert!(without.contains("expects a secret"), "{without}");
    assert!(without.contains("give --secret-file"), "{without}");
    for (arguments, code, advice) in [
        ("hot --secret-file absent", 1, "--secret-file: can't read"),
        ("hot --ca-file secret", 1, "all of --ca-file"),
        ("hot --nodes=", 1, "name a node"),
        ("hot --nodes user:password@127.0.0.1:1", 1, "without a user"),
        ("end 7", 2, "an id is an owner and a number"),
        ("locks --after 7", 2, "no cursor"),
        ("locks --timeout 0", 2, "more than 0"),
    ] {
        let output = run(&mut service.command(arguments));
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(errors(&output).contains(advice), "{output:?}");
    }

    let files = Certificates::new();
    let [authority, certificate, key] =
        ["ca.pem", "server.pem", "server.key"].map(|name| files.read(name));
    let service = Service::new(Security::tls(authority, certificate, key).unwrap());
    let mut command =
        service.command("hot --ca-file ca.pem --cert-file client.pem --key-file client.key");
    let output = command.current_dir(files.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_list_by_prefix_says_how_many_names_are_unknown() {
    let service = Service::with_slots();
    let _lease = service.servers[0].try_acquire(ALICE, 1, TTL).unwrap();
    let output = service.run("locks accounts/ --json");
    let list: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(
        (&list["unnamed"], &list["complete"]),
        (&1.into(), &false.into())
    );
    assert_eq!(output.status.code(), Some(3));
    assert!(errors(&service.run("locks accounts/")).contains("names are unknown: 1"));
    assert_eq!(errors(&service.run("locks")), "");
}

#[test]
fn a_name_that_is_cut_off_is_marked() {
    let service = Service::with_secret();
    let name = "a".repeat(2000);
    let _lease = service.servers[0].try_acquire(&name, 1, TTL).unwrap();
    assert!(service.table("locks")[1][0].starts_with(&format!("{}...0x", &name[..1024])));
    assert_eq!(service.json("locks")["locks"][0]["key_is_cut"], true);
}

#[test]
fn nodes_and_their_shards_are_listed() {
    let service = Service::with_secret();
    let _lease = service.servers[0].try_acquire(ALICE, 1, TTL).unwrap();
    assert_eq!(
        service.table("members")[1],
        ["-", "serving", "1", "1", "-", "server-1"]
    );
    assert_eq!(
        service.table("shards")[2],
        ["m..", "server-2", "1", "served", "-"]
    );
    assert_eq!(service.json("members")["members"][1]["locks"], 0);
    assert_eq!(service.json("shards")["shards"][0]["owner"], "server-1");
}

#[test]
fn the_command_names_a_dead_member() {
    let (store, network) = (Memory::new(), Network::new(Security::none()));
    let member = |store: Memory| {
        let builder = Cluster::builder(Node::builder("bank", HASHED), store, "127.0.0.1:0");
        builder
            .term(Duration::from_secs(2))
            .shards(1)
            .listen(&network)
    };
    let link = store.connect();
    let dead = member(link.clone()).join().wait().unwrap();
    dead.served().wait().unwrap();
    let router = member(store.connect()).routes_only().join().wait().unwrap();
    link.cut_off();
    let run = |arguments: &str| {
        let arguments = format!("{arguments} --timeout 500ms");
        command(router.address(), &arguments).output().unwrap()
    };
    let json =
        |arguments: &str| serde_json::from_slice(&run(arguments).stdout).unwrap_or(Value::Null);
    eventually("the orphan", || {
        let shard = &json("shards --json")["shards"][0];
        shard["state"] == "orphaned" && shard["owner"] == dead.address()
    });
    eventually("the member's row", || {
        let output = run("members");
        let table = String::from_utf8(output.stdout).unwrap();
        let is_its_row = |line: &str| {
            line.split_whitespace()
                .take(3)
                .eq([dead.address(), "gone", "1"])
        };
        output.status.code() == Some(3) && table.lines().any(is_its_row)
    });
    eventually("its name in a partial list", || {
        let silent = json!([{"address": dead.address(), "spans": ["slots 0..48"]}]);
        json("locks --json")["silent_members"] == silent
            && errors(&run("locks"))
                .contains(&format!("the member {} has slots 0..48", dead.address()))
    });
}

#[test]
fn a_blocked_key_is_listed_and_named_by_its_waiter() {
    let service = Service::with_secret();
    let client = service.client("cron");
    let job = client.acquire(ALICE, 1, TTL).min_hold(TTL).wait().unwrap();
    job.release().unwrap();
    assert_eq!(
        service.table("locks accounts/")[1][..3],
        [ALICE, "blocked", "-"]
    );
    let blocked = &service.json("locks")["blocked"][0];
    assert!(blocked["key"] == ALICE && blocked["left_ms"].as_u64().unwrap() > 0);
    thread::scope(|scope| {
        let waiter = scope.spawn(|| client.acquire(ALICE, 2, TTL).wait());
        eventually("the waiter", || service.table("waits").len() == 2);
        assert_eq!(service.table("waits")[1][7], "blocked");
        assert!(service.json("waits")["waits"][0]["blocked_ms"].is_u64());
        client.lift_delay(ALICE).unwrap();
        drop(waiter.join().unwrap().unwrap());
    });
}

#[test]
fn an_operator_ends_a_dead_client_and_spares_its_restart() {
    let service = Service::with_secret();
    let old = service.client("billing");
    let mut transfer = old.transaction(7, TTL);
    transfer.lock(ALICE, Mode::Exclusive).wait().unwrap();
    transfer.prepare().unwrap();
    let spared = service.run("end-client billing");
    assert!(spared.status.code() == Some(1) && errors(&spared).contains("--force"));
    let process = service.table("clients")[1][1].clone();

    let new = service.client("billing");
    let _lease = new.try_acquire(ZOE, 7, TTL).unwrap();
    let refused = service.run("end-client billing --force --json");
    assert!(refused.status.code() == Some(1) && errors(&refused).contains("--process"));
    let printed: Value = serde_json::from_slice(&refused.stdout).unwrap();
    assert_eq!(printed["ambiguous"], true);
    assert_eq!(printed["found"].as_array().unwrap().len(), 2);

    let ended = service.table(&format!("end-client --process {process} --force"));
    assert_eq!(ended[1], [&process, "1", "0", "yes"]);
    assert_eq!(service.servers.each_ref().map(|own| own.len()), [0, 1]);
    assert_eq!(service.json("clients")["clients"][0]["client"], "billing");
    assert!(errors(&service.run("end-client nobody")).contains("no lock and no wait"));
    assert_eq!(service.run("end-client").status.code(), Some(2));
}

#[test]
#[cfg(target_os = "linux")]
fn the_lookup_of_a_name_does_not_count_against_the_timeout() {
    tenure_test_support::names::NameServer::run(|names| {
        let service = Service::with_secret();
        let address = service.listeners[0]
            .address()
            .replace("127.0.0.1", "node.test");
        names.answer(6, "127.0.0.1");
        let mut command = service.command(&format!("hot --timeout 5s --nodes {address}"));
        names.serve(command.env("TENURE_NETWORK_SECRET", SECRET));
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    });
}

#[test]
fn locks_are_listed_with_their_permits_and_values() {
    let service = Service::with_secret();
    let client = service.client("shop");
    let _plain = client.try_acquire(ZOE, 1, TTL).unwrap();
    assert_eq!(service.table("locks")[0].last().unwrap(), "NODE");

    let request = client.acquire(ALICE, 2, TTL).permits(3, 8);
    let lease = request.value("Zürich:7000").try_now().unwrap();
    client.set_limit(ALICE, 16).unwrap();
    let table = service.table("locks");
    let column = |at: usize| table.iter().map(|row| &*row[at]).collect::<Vec<_>>();
    assert_eq!(column(2), ["MODE", "3-permits-of-16", "exclusive"]);
    assert_eq!(column(10), ["VALUE", "Zürich:7000", "-"]);

    lease.set_value(b"two\nlines \xff").unwrap();
    assert_eq!(
        service.table("locks")[1][10..].join(" "),
        r#""two\nlines \xff""#
    );
    let listed = &service.json("locks accounts/")["locks"][0];
    assert_eq!(listed["permits"], json!(3));
    assert_eq!(listed["value"], json!("two\nlines \u{fffd}"));
    assert_eq!(listed["value_hex"], json!("74776f0a6c696e657320ff"));
}
