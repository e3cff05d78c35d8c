//! What a server takes over from its data directory: after a crash, with damaged files, and from a release. In real time.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use super::transactions::transact;
use super::{Array, Client, Error, Nil, Number, Server, text};

/// The script with which redis-py renews a lock.
const RENEW: &str = "1cac51482acf5858da00f6d685d68f886cd6b6b2";

fn files(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).expect("a directory");
    entries
        .map(|entry| entry.expect("an entry").path())
        .collect()
}

fn name_of(file: &Path) -> &str {
    file.file_name()
        .and_then(|name| name.to_str())
        .expect("text")
}

fn copy(path: &Path) -> TempDir {
    let copy = tempfile::tempdir().expect("a directory");
    for file in files(path) {
        fs::copy(&file, copy.path().join(name_of(&file))).expect("copied");
    }
    copy
}

fn released(name: &str) -> TempDir {
    copy(
        &Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/data/e1a60a7/server")
            .join(name),
    )
}

/// Runs a command that has to end by itself. The error is its message.
fn run(data: &Path, options: &[&str]) -> Result<(), String> {
    let mut process = Command::new(env!("CARGO_BIN_EXE_tenure"))
        .args(["serve", "--listen", "127.0.0.1:0", "--data"])
        .arg(data)
        .args(options)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program is there");
    let mut lines = BufReader::new(process.stdout.take().expect("it is piped")).lines();
    let serves = lines.any(|line| line.expect("text").starts_with("listening"));
    if serves {
        process.kill().expect("it runs");
    }
    let output = process.wait_with_output().expect("it has ended");
    assert!(!serves, "it has started with {:?}", files(data));
    let why = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() {
        Ok(())
    } else {
        Err(why)
    }
}

/// Returns a new token, when the wait after a crash is over.
fn await_service(client: &mut Client) -> i64 {
    client.token(&format!(
        "TENURE.LOCK {} v PX 100 WAIT 30000",
        fastrand::u64(..)
    ))
}

/// The client `a` is told nothing that sounds like a lock, and no other client gets the name.
fn assert_unconfirmed(client: &mut Client, name: &str) {
    for (command, expected) in [
        ("MGET @ @:token", Array(vec![Nil, Nil])),
        ("TENURE.TOKEN @ a", Nil),
        ("TENURE.RENEW @ a PX 100", Number(0)),
        ("TENURE.LOCK @ a PX 100", Nil),
        (&format!("EVALSHA {RENEW} 1 @ a 100"), Number(0)),
        ("PEXPIRE @ 100", Number(0)),
        ("PERSIST @", Number(0)),
        ("SET @ a XX PX 100", Nil),
        ("SET @ a IFEQ a PX 100", Nil),
        ("SET @ c NX PX 100", Nil),
        ("TENURE.LOCK @ c PX 100 WAIT 10", Nil),
    ] {
        assert_eq!(
            client.ask(&command.replace('@', name)),
            expected,
            "{command}"
        );
    }
    client.ask(&format!("WATCH {name}"));
    assert!(matches!(transact(client, &["PING"]), Error(why) if why.starts_with("LOADING")));
    for options in ["", " GET", " NX GET"] {
        let reply = client.ask(&format!("SET {name} a PX 100{options}"));
        assert!(
            matches!(&reply, Error(why) if why.starts_with("LOADING")),
            "{reply:?}"
        );
    }
}

/// A server whose snapshot has the lock `job` of the client `a`.
fn with_saved_lock(data: &Path, ttl: u64) -> Server {
    let server = Server::start(data, &[]);
    server
        .client()
        .token(&format!("TENURE.LOCK job a PX {ttl}"));
    server.end();
    Server::start(data, &[])
}

#[test]
fn a_holder_that_expired_before_a_crash_is_never_confirmed_renewed_or_given_a_token() {
    let data = tempfile::tempdir().expect("a directory");
    let mut server = with_saved_lock(data.path(), 3_600_000);
    assert_eq!(server.client().ask("PEXPIRE job 1"), Number(1));
    let second = server.client().token("TENURE.LOCK job b PX 300 WAIT 30000");
    for stop in [Server::kill, Server::end, Server::kill] {
        stop(server);
        server = Server::start(data.path(), &[]);
        let mut client = server.client();
        assert_unconfirmed(&mut client, "job");
        await_service(&mut client);
        assert_unconfirmed(&mut client, "job");
    }
    let mut client = server.client();
    assert_eq!(client.ask("TENURE.UNLOCK job b"), Number(0));
    assert_unconfirmed(&mut client, "job");
    assert_eq!(client.ask("TENURE.UNLOCK job a"), Number(0));
    assert!(client.token("TENURE.LOCK job c PX 100") > second, "I2");
}

#[test]
fn a_lock_that_was_deleted_before_a_crash_is_not_confirmed_and_ends_at_its_deadline() {
    let data = tempfile::tempdir().expect("a directory");
    let server = with_saved_lock(data.path(), 3_000);
    server.client().ask("DEL job");
    server.kill();
    let server = Server::start(data.path(), &[]);
    assert_eq!(server.client().ask("GET job"), Nil);
    server.client().token("TENURE.LOCK job b PX 100 WAIT 30000");
}

/// Nil would say that the name was free, and is the client's now.
#[test]
fn set_nx_get_does_not_answer_nil_for_a_lock_that_it_has_not_granted() {
    let data = released("killed-early");
    let server = Server::start(data.path(), &[]);
    assert_unconfirmed(&mut server.client(), "hour");
}

/// The directory of a killed server with 100 locks in its journal, and its highest token.
fn used_directory() -> (TempDir, i64) {
    let data = tempfile::tempdir().expect("a directory");
    with_saved_lock(data.path(), 3_600_000).end();
    let server = Server::start(data.path(), &["--snapshot-every", "3600"]);
    let mut client = server.client();
    for number in 0..100 {
        assert_eq!(client.ask(&format!("SET lock{number:02} a NX")), text("OK"));
    }
    let token = client.token("TENURE.TOKEN lock99 a");
    server.kill();
    (data, token)
}

fn flip(file: &Path, at: impl FnOnce(&[u8]) -> usize) {
    let mut bytes = fs::read(file).expect("it is there");
    let at = at(&bytes);
    bytes[at] ^= 1;
    fs::write(file, bytes).expect("written");
}

#[test]
fn one_bad_bit_in_the_journal_stops_the_start_and_the_repair_keeps_the_other_locks_blocked() {
    let (data, _) = used_directory();
    let journals = files(data.path())
        .into_iter()
        .filter(|it| name_of(it).starts_with("endless"));
    let journal = journals.max().expect("a journal");
    flip(&journal, |bytes| {
        bytes
            .windows(6)
            .position(|it| it == b"lock10")
            .expect("its record")
    });
    let why = run(data.path(), &[]).expect_err("it is damaged");
    // The header, and ten records of 27 bytes.
    assert!(
        why.contains(&format!("{} is damaged at offset 287\n", journal.display())),
        "{why}"
    );
    assert!(
        why.contains("Stop all clients that hold locks without a TTL"),
        "{why}"
    );
    run(data.path(), &["--repair", "1"]).expect("as advised");
    let server = Server::start(data.path(), &[]);
    let mut client = server.client();
    await_service(&mut client);
    for number in (0..100).filter(|number| *number != 10) {
        assert_eq!(client.ask(&format!("SET lock{number:02} b NX")), Nil);
    }
    assert_unconfirmed(&mut client, "lock11");
    client.ask("DEL lock11");
    server.kill();
    let server = Server::start(data.path(), &[]);
    server
        .client()
        .token("TENURE.LOCK lock11 b PX 100 WAIT 20000");
}

#[test]
fn any_damaged_or_missing_file_stops_the_start_until_it_is_repaired() {
    let (used, token) = used_directory();
    let harms: [fn(&Path); 5] = [
        |file| fs::remove_file(file).expect("removed"),
        |file| fs::write(file, "").expect("written"),
        |file| flip(file, |_| 0),
        |file| flip(file, |bytes| bytes.len() - 2),
        |file| {
            let bytes = fs::read(file).expect("it is there");
            fs::write(file, &bytes[..bytes.len() / 2]).expect("written");
        },
    ];
    let all = files(used.path());
    assert!(all.len() >= 5, "{all:?}");
    for name in all.iter().map(|file| name_of(file)) {
        // The content of the lock file does not matter.
        for harm in &harms[..if name == "tokens.lock" {
            1
        } else {
            harms.len()
        }] {
            let data = copy(used.path());
            harm(&data.path().join(name));
            for _ in 0..2 {
                let why = run(data.path(), &[]).expect_err(name);
                assert!(
                    why.contains(&format!("/{name} is ")) && why.contains("--repair"),
                    "{why}"
                );
                assert_eq!(why.contains("--tokens-above"), name == "tokens", "{why}");
            }
            if let Err(why) = run(data.path(), &["--repair", "3600"]) {
                assert_eq!(name, "tokens", "{why}");
                run(
                    data.path(),
                    &["--repair", "3600", "--tokens-above", &token.to_string()],
                )
                .expect("as advised");
            }
            let server = Server::start(data.path(), &[]);
            assert_unconfirmed(&mut server.client(), "job");
            assert_eq!(server.client().ask("SET any b NX PX 100"), Nil);
        }
    }
}

#[test]
fn tokens_do_not_restart_when_their_files_are_removed_or_old() {
    let (removed, token) = used_directory();
    let (old, first) = (copy(removed.path()), released("terminated"));
    fs::copy(first.path().join("tokens"), old.path().join("tokens")).expect("copied");
    for name in ["tokens", "tokens.lock"] {
        fs::remove_file(removed.path().join(name)).expect("removed");
    }
    for data in [removed, old] {
        for options in [&[][..], &["--repair", "1"]] {
            let why = run(data.path(), options).expect_err("the tokens are lost");
            assert!(why.contains("--tokens-above"), "{why}");
        }
        run(data.path(), &["--repair", "1", "--tokens-above", "1"])
            .expect("the snapshot has a better bound");
        let server = Server::start(data.path(), &[]);
        assert!(server.client().token("TENURE.TOKEN lock99 a") > token, "I2");
    }
}

#[test]
fn a_directory_in_use_is_neither_served_twice_nor_repaired() {
    let data = tempfile::tempdir().expect("a directory");
    let _server = Server::start(data.path(), &[]);
    fs::remove_file(data.path().join("tokens.lock")).expect("removed");
    for options in [&[][..], &["--repair", "1"]] {
        let why = run(data.path(), options).expect_err("it is in use");
        assert!(why.contains("another server"), "{why}");
    }
}

#[test]
fn data_files_are_private() {
    let (parent, old) = (
        tempfile::tempdir().expect("a directory"),
        released("terminated"),
    );
    let new = parent.path().join("data");
    let mode = |path: &Path| {
        fs::metadata(path)
            .expect("it is there")
            .permissions()
            .mode()
            & 0o777
    };
    for data in [&*new, old.path()] {
        with_saved_lock(data, 60_000).kill();
        for file in files(data) {
            assert_eq!(mode(&file), 0o600, "{file:?}");
        }
    }
    assert_eq!(mode(&new), 0o700);
}

#[test]
fn a_released_server_that_was_shut_down_has_left_all_its_locks() {
    let data = released("terminated");
    for _ in 0..2 {
        let server = Server::start(data.path(), &[]);
        let mut client = server.client();
        assert_eq!(client.ask("DBSIZE"), Number(4));
        for lock in ["hour a", "endless a", "shared a", "shared b", "pool a"] {
            assert!(
                client.token(&format!("TENURE.TOKEN {lock}")) > 1 << 30,
                "I2"
            );
        }
        assert!(matches!(client.ask("TTL hour"), Number(3_000..=3_600)));
        assert_eq!(client.ask("TTL endless"), Number(-1));
        client.token("TENURE.LOCK pool b PX 600000 PERMITS 2");
        assert_eq!(client.ask("TENURE.LOCK pool c PX 100 PERMITS 2"), Nil);
        client.ask("SELECT 3");
        assert_eq!(client.ask("GET other"), text("a"));
        server.end();
    }
}

#[test]
fn a_released_server_that_was_killed_has_left_its_locks_and_its_wait() {
    let data = released("killed");
    let server = Server::start(data.path(), &[]);
    let mut client = server.client();
    assert!(await_service(&mut client) > 2 << 30, "I2");
    assert_eq!(client.ask("GET endless"), text("b"));
    for name in ["hour", "shared", "pool"] {
        assert_unconfirmed(&mut client, name);
    }

    let data = released("killed-early");
    let server = Server::start(data.path(), &[]);
    assert_eq!(
        server.client().ask("MGET endless released"),
        Array(vec![text("a"), Nil])
    );
    assert_eq!(server.client().ask("SET hour b NX PX 100"), Nil);
    server.end();
    run(data.path(), &["--repair", "1"]).expect("it shortens the wait");
    let server = Server::start(data.path(), &[]);
    await_service(&mut server.client());
    assert_eq!(server.client().ask("GET endless"), text("a"));
}

#[test]
fn a_missing_file_of_a_released_server_stops_the_start() {
    for file in files(released("terminated").path()) {
        let data = released("terminated");
        fs::remove_file(data.path().join(name_of(&file))).expect("removed");
        let why = run(data.path(), &[]).expect_err("a file is missing");
        assert!(
            why.contains(&format!("/{} is missing", name_of(&file))),
            "{why}"
        );
    }
}

#[test]
fn a_repair_does_not_take_a_missing_file_for_a_graceful_shutdown() {
    let data = released("terminated");
    fs::remove_file(data.path().join("longest")).expect("removed");
    run(data.path(), &["--repair", "1h"]).expect("as advised");
    assert_unconfirmed(&mut Server::start(data.path(), &[]).client(), "hour");
}

#[test]
fn holders_that_differ_in_the_number_of_permits_all_survive_a_restart() {
    let data = tempfile::tempdir().expect("a directory");
    let server = Server::start(data.path(), &[]);
    for holder in ["a PX 500000 PERMITS 1", "b PX 600000 PERMITS 2"] {
        server.client().token(&format!("TENURE.LOCK pool {holder}"));
    }
    server.end();
    Server::start(data.path(), &[]).kill();
    let server = Server::start(data.path(), &[]);
    let mut client = server.client();
    assert_eq!(client.ask("TENURE.LOCK pool c PX 600000 PERMITS 2"), Nil);
    client.token("TENURE.LOCK pool c PX 600000 PERMITS 3");
    server.end();
    // The last holder is restored first.
    let server = Server::start(data.path(), &[]);
    assert_eq!(
        server.client().ask("TENURE.LOCK pool d PX 100 PERMITS 3"),
        Nil
    );
}

#[cfg(target_os = "linux")]
#[test]
fn a_command_that_can_not_be_stored_has_no_effect() {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let data = tempfile::tempdir().expect("a directory");
    let server = Server::start(data.path(), &["--snapshot-every", "3600"]);
    let mut client = server.client();
    for number in 0..20 {
        client.ask(&format!("SET short{number} a PX 600000"));
    }
    client.ask("SET endless a");
    let full = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    prlimit(
        Some(Pid::from_child(&server.process)),
        Resource::Fsize,
        full,
    )
    .expect("it is a child");
    let is_refused = |reply: &_| matches!(reply, Error(why) if why.starts_with("MISCONF"));
    for command in [
        "DEL short0 endless",
        "FLUSHALL",
        "SET new a",
        "PERSIST short0",
    ] {
        assert!(is_refused(&client.ask(command)), "{command}");
        assert!(matches!(transact(&mut client, &[command]), Array(all) if is_refused(&all[0])));
        assert_eq!(client.ask("DBSIZE"), Number(21), "{command}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_disk_that_fills_up_changes_all_holders_of_a_lock_or_none() {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let data = tempfile::tempdir().expect("a directory");
    let server = Server::start(data.path(), &["--snapshot-every", "3600"]);
    let mut client = server.client();
    for holder in ["a", "b", "c"] {
        client.token(&format!("TENURE.LOCK table {holder} PX 600000 SHARED"));
    }
    for size in (0..1000).step_by(5) {
        let limit = Rlimit {
            current: Some(size),
            maximum: None,
        };
        let pid = Pid::from_child(&server.process);
        prlimit(Some(pid), Resource::Fsize, limit).expect("it is a child");
        let is_stored = client.ask("PERSIST table") == Number(1);
        assert_eq!(client.ask("PTTL table") == Number(-1), is_stored, "{size}");
        if is_stored {
            return;
        }
    }
    panic!("it was never stored");
}

/// As python-redis-lock does: it waits for a signal after a refusal, and no release will give one.
#[test]
fn a_client_that_waits_for_a_signal_after_a_crash_is_woken_when_locks_are_granted_again() {
    let data = tempfile::tempdir().expect("a directory");
    let server = Server::start(data.path(), &[]);
    server.client().ask("SET other a NX PX 2000");
    server.kill();
    let server = Server::start(data.path(), &[]);
    let mut client = server.client();
    while client.ask("SET lock:job a NX") == Nil {
        assert!(matches!(client.ask("BLPOP lock-signal:job 0"), Array(_)));
    }
    assert_eq!(client.ask("GET lock:job"), text("a"));
}

#[test]
fn the_advised_repair_runs_in_a_shell() {
    let parent = tempfile::tempdir().expect("a directory");
    let data = parent.path().join("Ann's data");
    Server::start(&data, &[]).end();
    fs::remove_file(data.join("locks")).expect("it is there");
    let advice = run(&data, &[]).expect_err("a file is missing");
    let command = advice.lines().find_map(|it| it.strip_prefix("  tenure "));
    let command = command.expect("a command").replace("LONGEST_TTL", "1s");
    let script = format!("\"$0\" {command}");
    let arguments = ["-c", &script, env!("CARGO_BIN_EXE_tenure")];
    let output = Command::new("sh").args(arguments).output();
    assert!(output.expect("a shell").status.success());
    Server::start(&data, &[]).end();
}
