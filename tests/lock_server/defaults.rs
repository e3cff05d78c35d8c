//! What the default settings prevent: second holders, repeated tokens and open ports. Real time.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use tenure::server::{ErrorKind, GroupOptions, Server as Embedded, Storage};

use super::group::Group;
use super::options::{Launch, command_line, flags};
use super::{Nil, PROGRAM, Server, assert_error_has, is_error};

const LOCK: &str = "TENURE.LOCK job a PX 3600000";
const RANDOM: &str = "5c1e0b97d4a3f8626e19";

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.expect("cp is there").success());
}

fn text_of(path: &Path) -> &str {
    path.to_str().expect("text")
}

/// The exit code and the standard error of `tenure` with these words.
fn tenure(line: &str) -> (Option<i32>, String) {
    let output = Command::new(PROGRAM).args(line.split(' ')).output();
    let Output { status, stderr, .. } = output.expect("it starts");
    (status.code(), String::from_utf8_lossy(&stderr).into_owned())
}

/// I1.
#[test]
fn a_restart_from_another_working_directory_is_refused() {
    for options in [&[][..], &["--data", "locks"], &["--data", "./a/locks/"]] {
        let mut first = flags(options);
        let server = first.start();
        let token = server.client().token(LOCK);
        server.kill();
        let elsewhere = || flags(options).variable("HOME", first.path("home"));
        let original = first.path("").canonicalize().expect("it exists");
        elsewhere().exits(2, text_of(&original));
        elsewhere().flags(&["--check"]).exits(2, "--data");
        let server = first.start();
        server.client().assert_reply("TENURE.TOKEN job a", token);
    }
}

#[test]
fn a_used_directory_is_found_and_remembered_without_an_earlier_record() {
    let mut first = flags(&[]);
    let server = Server::start(&first.path("tenure-data"), &[]);
    server.client().token(LOCK);
    server.end();
    first.start().client().assert_reply("SET job b NX", Nil);
    let elsewhere = flags(&[]).variable("HOME", first.path("home"));
    elsewhere.exits(2, "tenure-data");
}

#[test]
fn a_relative_directory_that_cant_be_remembered_is_not_created() {
    flags(&[]).with("home", "").exits(2, "absolute");
    let builder = Embedded::builder(Storage::directory("no/such/locks"));
    assert_eq!(builder.check().unwrap_err().option(), Some("data"));
}

/// I2.
#[test]
fn a_server_without_data_repeats_no_token() {
    let mut last = 0;
    for options in [&[][..], &[], &["--in-memory"], &["--in-memory"]] {
        let token = Server::temporary(options).client().token(LOCK);
        assert!(token > last, "{options:?}: {token} after {last}");
        assert!(token < 1 << 53, "a double holds it");
        last = token;
    }
}

/// I1.
#[test]
fn a_restored_server_grants_nothing_before_it_is_told_the_longest_ttl() {
    let directory = tempfile::tempdir().expect("a directory");
    let [data, backup] = ["data", "backup"].map(|name| directory.path().join(name));
    Server::start(&data, &[]).end();
    copy(&data, &backup);
    Server::start(&data, &[]).client().token(LOCK);
    let restored = || flags(&["--data", text_of(&backup)]);
    for _ in 0..2 {
        restored().exits(1, "--repair LONGEST_TTL");
    }
    restored().flags(&["--repair", "1h"]).exits(0, "no lock");
    let server = Server::start(&backup, &[]);
    server.client().assert_error("SET job b NX", "LOADING");
}

#[test]
fn a_moved_server_keeps_its_locks_if_the_operator_vouches_for_the_copy() {
    let directory = tempfile::tempdir().expect("a directory");
    let [data, moved] = ["data", "moved"].map(|name| directory.path().join(name));
    let server = Server::start(&data, &[]);
    let token = server.client().token(LOCK);
    server.end();
    copy(&data, &moved);
    flags(&["--data", text_of(&moved)]).exits(1, "log/origin");
    fs::remove_file(moved.join("log/origin")).expect("removed");
    let server = Server::start(&moved, &[]);
    server.client().assert_reply("TENURE.TOKEN job a", token);
}

/// I1.
#[test]
fn a_group_that_is_restored_as_a_whole_grants_nothing() {
    let mut group = Group::founded();
    (0..3).for_each(|node| group.wait_until_ready(node));
    (0..3).for_each(|node| group.take(node).kill());
    let backups = [0, 1, 2].map(|node| group.data(node).with_extension("backup"));
    for (node, backup) in backups.iter().enumerate() {
        copy(&group.data(node), backup);
        group.start(node, &[]);
    }
    group.leader();
    group.ask(0, LOCK);
    (0..3).for_each(|node| group.take(node).kill());
    for (node, backup) in backups.iter().enumerate() {
        fs::remove_dir_all(group.data(node)).expect("removed");
        fs::rename(backup, group.data(node)).expect("renamed");
        group.start(node, &[]);
    }
    // Each refusal comes after 3 s, in which an election would be over.
    (0..3).for_each(|node| group.assert_no_service(node, "SET job b NX"));
    assert!(group.status(0, "waiting").contains("--repair"));
}

fn assert_refused(list: &str) {
    for (command, code) in [
        ("run job --server {} -- true", 69),
        ("locks --server {}", 1),
    ] {
        let (found, error) = tenure(&command.replace("{}", list));
        assert_eq!(found, Some(code), "{command}: {error}");
        assert!(error.contains("one group or cluster"), "{error}");
    }
}

/// I1.
#[cfg(feature = "cluster")]
#[test]
fn a_list_of_nodes_of_two_clusters_is_refused() {
    use super::cluster::{founded, node};

    let etcd = tenure_test_support::servers::Etcd::shared();
    let store = etcd.endpoint();
    let names = ["one", "other"].map(|prefix| founded(prefix, &store));
    let [a, b, other] = [0, 0, 1].map(|name| node(&names[name], &store, "--shards 2").start());
    assert_refused(&format!("{},{}", a.address, other.address));
    let (code, error) = tenure(&format!(
        "run job --server {},{} -- true",
        a.address, b.address
    ));
    assert_eq!(code, Some(0), "{error}");
}

/// I1.
#[test]
fn a_list_of_independent_servers_is_refused() {
    let [a, b] = [(); 2].map(|()| Server::in_memory());
    assert_refused(&format!("{},{}", a.address, b.address));
    let down = a.address;
    a.kill();
    assert_refused(&format!("{down},{}", b.address));

    let [one, other] = [(); 2].map(|()| Group::founded());
    one.wait_until_ready(0);
    other.wait_until_ready(0);
    assert_refused(&format!("{},{}", one.addresses[0], other.addresses[0]));
    assert_refused(&format!("{},{}", one.addresses[0], b.address));
    for list in [one.addresses[..3].join(","), format!("{0},{0}", b.address)] {
        let (code, error) = tenure(&format!("run job --server {list} -- true"));
        assert_eq!(code, Some(0), "{error}");
    }
}

/// Runs one of the scripts of Redisson's `RSemaphore`, which are the same from 3.17 to 4.8.
fn semaphore(server: &Server, script: &str) -> super::Reply {
    let mut client = server.client();
    let request = format!("EVAL \"{script}\" 2 pool channel 1 publish\r\n");
    client.write(&request).expect("it is connected");
    client.read()
}

const ACQUIRE: &str = "local value = redis.call('get', KEYS[1]); if (value ~= false and tonumber(value) >= \
    tonumber(ARGV[1])) then local val = redis.call('decrby', KEYS[1], ARGV[1]); return 1; end; return 0;";
const DRAIN: &str = "local value = redis.call('get', KEYS[1]); if (value == false) then return 0; end; \
    redis.call('set', KEYS[1], 0); return value;";
const RELEASE: &str =
    "local value = redis.call('incrby', KEYS[1], ARGV[1]); redis.call(ARGV[2], KEYS[2], value); ";

/// I1. A permit from before the server's start can still be released.
#[test]
fn a_repeated_release_gives_redissons_semaphore_no_second_holder() {
    let mut launch = flags(&[]);
    let server = launch.start();
    server.client().assert_ok("SET pool 0");
    for _ in 0..2 {
        assert_eq!(semaphore(&server, RELEASE), Nil);
    }
    let holders = [ACQUIRE, ACQUIRE, DRAIN].map(|script| semaphore(&server, script));
    assert!(
        holders.iter().all(|reply| is_error(reply, "ERR")),
        "{holders:?}"
    );
    assert_error_has(&holders[0], "RPermitExpirableSemaphore");
    assert!(launch.log().contains("redisson-semaphores"));
}

#[test]
fn redissons_semaphore_is_served_if_it_is_asked_for_by_name() {
    let server = Server::temporary(&["--redisson-semaphores"]);
    server.client().assert_ok("SET pool 1");
    assert_eq!(semaphore(&server, ACQUIRE), 1.into());
    assert_eq!(semaphore(&server, ACQUIRE), 0.into());
}

/// A check binds nothing.
fn check_on_all_interfaces(options: &str) -> Launch {
    command_line(&format!("--check --listen=:0 {options}"))
}

#[test]
fn a_server_beyond_loopback_needs_a_password_or_to_be_opened_by_name() {
    for options in [
        String::new(),
        format!("--operator-password={RANDOM}"),
        format!("--group=name --group-secret={RANDOM}"),
        #[cfg(feature = "cluster")]
        "--cluster=name --store=etcd://127.0.0.1:1 --announce=name".to_owned(),
    ] {
        check_on_all_interfaces(&options).exits(2, "open-to-anyone");
    }
    for options in [
        "--open-to-anyone".to_owned(),
        format!("--password={RANDOM}"),
        format!("--password={RANDOM} --password-optional"),
    ] {
        check_on_all_interfaces(&options).exits(0, "is valid");
    }
}

#[tokio::test]
async fn an_embedded_server_beyond_loopback_needs_a_password() {
    // No machine has this address, so it could not be bound.
    let builder = Embedded::builder(Storage::in_memory()).listen(([192, 0, 2, 1], 0));
    let error = builder.start().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidOption, "{error}");
}

#[test]
fn an_empty_file_of_options_is_refused() {
    for content in ["", "\u{feff}\r\n", "# password = 'a'\n"] {
        let launch = flags(&["--config", "tenure.toml"]).with("tenure.toml", content);
        launch.exits(2, "sets no option");
    }
}

#[test]
fn a_secret_that_anyone_can_guess_is_refused_beyond_loopback() {
    let directory = tempfile::tempdir().expect("a directory");
    for secret in [
        "0000000000000000",
        "0123456789abcdef",
        "changemechangeme",
        "16 or more random characters",
    ] {
        let memory = || Embedded::builder(Storage::in_memory());
        let group = |secret| Storage::group(directory.path(), GroupOptions::new("name", secret));
        for (builder, option) in [
            (memory().password(secret), "password"),
            (memory().users([("a", RANDOM), ("b", secret)]), "user"),
            (
                memory().password(RANDOM).operator_password(secret),
                "operator-password",
            ),
            (
                Embedded::builder(group(format!("{RANDOM},{secret}"))).password(RANDOM),
                "group-secret",
            ),
        ] {
            let refused = builder.clone().listen(([0, 0, 0, 0], 0)).check();
            assert_eq!(refused.expect_err(secret).option(), Some(option));
            builder.check().expect("loopback is for trials");
        }
    }
    let sample = Embedded::builder(Storage::in_memory()).password("a long password");
    assert!(sample.listen(([0, 0, 0, 0], 0)).check().is_err());
}

#[test]
fn a_duration_needs_its_unit() {
    let group = format!("--check --group=name --group-secret={RANDOM}");
    command_line(&format!("{group} --election-timeout 500")).exits(2, "500ms");
    let variable = flags(&["--check"]).variable("TENURE_IDLE_TIMEOUT", "30");
    variable.exits(2, "unit");
    let file = flags(&["--check", "--config", "file"]).with("file", "script-time-limit = 200");
    file.exits(2, "unit");
    flags(&["--repair", "30"]).exits(2, "unit");
    flags(&["--check", "--idle-timeout", "0"]).exits(0, "is valid");
    let server = Server::in_memory();
    let run = |option| format!("run job --server {} {option} -- true", server.address);
    for line in [
        run("--ttl 30000"),
        run("--wait 5"),
        run("--min-hold 5"),
        run("--grace .5"),
        "cluster hot --timeout 5".to_owned(),
        #[cfg(feature = "cli")]
        "stress --seconds 1 --ttl 20".to_owned(),
    ] {
        let (code, error) = tenure(&line);
        assert!(code == Some(2) && error.contains("unit"), "{line}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_library_and_the_commands_read_one_password_from_a_file() {
    for content in ["pw \t\n", "\u{feff}pw\r\n", "\r\n pw\r\n\r\n", "pw\u{a0}"] {
        let mut launch = flags(&["--password-file", "secret"]).with("secret", content);
        let server = launch.start();
        server.client().assert_ok("AUTH pw");
        let builder = Embedded::builder(Storage::in_memory()).listen(([127, 0, 0, 1], 0));
        let embedded = builder.password(content).start().await.expect(content);
        super::Client::connect(embedded.local_addr()).assert_ok("AUTH pw");
        let file = launch.path("secret");
        let (at, file) = (server.address, file.display());
        let (code, error) = tenure(&format!("locks --server {at} --password-file {file}"));
        assert_eq!(code, Some(0), "{content:?}: {error}");
    }
    // Another client may send the file as it is.
    let mut launch = flags(&["--users-file", "users"]).with("users", "\u{feff}ann:pw \r\n");
    let server = launch.start();
    server.client().assert_ok("AUTH ann pw\r\n");
}
