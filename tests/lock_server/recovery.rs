//! Recovery from the data directory: after a crash, with damaged files, and from a release. In real
//! time.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::options::flags;
use super::scripts::eval;
use super::transactions::transact;
use super::{
    Array, Client, Nil, Number, PROGRAM, Reply, Server, eventually, is_error, metric, own_address,
    text,
};

/// The files of a directory, recursively.
fn files(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").path());
    entries
        .flat_map(|entry| {
            if entry.is_dir() {
                files(&entry)
            } else {
                vec![entry]
            }
        })
        .collect()
}

fn name_of(file: &Path) -> &str {
    file.file_name()
        .and_then(|name| name.to_str())
        .expect("text")
}

/// A copy that passes for the original.
fn copy(path: &Path) -> TempDir {
    let copy = tempfile::tempdir().expect("a directory");
    for file in files(path) {
        let to = copy
            .path()
            .join(file.strip_prefix(path).expect("it is in there"));
        fs::create_dir_all(to.parent().expect("a folder"))
            .and_then(|()| fs::copy(&file, &to))
            .expect("copied");
    }
    // Earlier formats have no such file.
    let _ = fs::write(copy.path().join("log/origin"), "");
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
    let launch = flags(&["--data", data.to_str().expect("text")]);
    match launch.flags(options).run() {
        Ok(_) => panic!("it has started with {:?}", files(data)),
        Err((Some(0), _)) => Ok(()),
        Err((_, why)) => Err(why),
    }
}

/// The reply of a server that is started for this command alone.
fn ask_once(data: &TempDir, command: &str) -> Reply {
    Server::start(data.path(), &[]).client().ask(command)
}

/// Returns a new token, when the recovery wait is over.
fn await_service(client: &mut Client) -> i64 {
    client.token(&format!(
        "TENURE.LOCK {} v PX 100 WAIT 30000",
        fastrand::u64(..)
    ))
}

/// No reply confirms a lock to the client `a`, and no other client gets the name.
fn assert_unconfirmed(client: &mut Client, name: &str) {
    for (command, expected) in [
        ("MGET @ @:token", Array(vec![Nil, Nil])),
        ("TENURE.TOKEN @ a", Nil),
        ("TENURE.RENEW @ a PX 100", Number(0)),
        (
            &eval(
                "return redis.call('get', KEYS[1]) and redis.call('pexpire', KEYS[1], 100)",
                "1 @",
            ),
            Nil,
        ),
        ("PEXPIRE @ 100", Number(0)),
        ("PERSIST @", Number(0)),
        ("SET @ a XX PX 100", Nil),
        ("SET @ a IFEQ a PX 100", Nil),
    ] {
        client.assert_reply(&command.replace('@', name), expected);
    }
    client.ask(&format!("WATCH {name}"));
    assert!(is_error(&transact(client, &["PING"]), "LOADING"));
    // Nil would say that another client holds it; after `NX GET`, that this one does.
    for command in [
        "SET @ a PX 100",
        "SET @ c NX",
        "SET @ a NX GET",
        "TENURE.LOCK @ a PX 100",
        "SETNX @ c",
        "INCR @",
        "HINCRBY @ c 1",
        "ZADD @ 1 c",
        &eval("return redis.pcall('set', KEYS[1], 'c', 'nx') and 1", "1 @"),
        &eval(
            "if redis.call('exists', KEYS[1]) == 0 then redis.call('set', 'reader', 'c') end",
            "1 @",
        ),
        "TENURE.LOCK @ c PX 100 WAIT 10",
    ] {
        client.assert_error(&command.replace('@', name), "LOADING");
    }
}

#[test]
fn after_any_restart_held_locks_keep_their_tokens_and_all_others_are_granted_at_once() {
    let data = tempfile::tempdir().expect("a directory");
    let mut server = Server::start(data.path(), &[]);
    let mut client = server.client();
    let first = client.token("TENURE.LOCK job a PX 50");
    let mut held = vec![(
        "job b",
        client.token("TENURE.LOCK job b PX 3600000 WAIT 30000"),
    )];
    for (holder, mode) in [
        ("pool a", "PERMITS 2"),
        ("pool b", "PERMITS 2"),
        ("read a", "SHARED"),
        ("read b", "SHARED"),
    ] {
        held.push((
            holder,
            client.token(&format!("TENURE.LOCK {holder} PX 600000 {mode}")),
        ));
    }
    client.ask("SET endless a NX");
    held.push(("endless a", client.token("TENURE.TOKEN endless a")));
    let mut last = first;
    for stop in [Server::kill, Server::end, Server::kill] {
        let token = server.client().token("TENURE.LOCK released a PX 3600000");
        assert!(token > last, "I2");
        last = token;
        server.client().assert_reply("TENURE.UNLOCK released a", 1);
        stop(server);
        server = Server::start(data.path(), &[]);
        let mut client = server.client();
        client.assert_reply("GET released", Nil);
        client.assert_reply(
            &format!("TENURE.RENEW job a PX 9000 TOKEN {first} ATLEAST 1"),
            0,
        );
        client.assert_reply("TTL endless", -1);
        client.assert_reply("TENURE.LOCK pool c PX 9000 PERMITS 2", Nil);
        for (holder, token) in &held {
            assert_eq!(client.token(&format!("TENURE.TOKEN {holder}")), *token);
        }
        let renewal = format!(
            "TENURE.RENEW job b PX 3600000 TOKEN {} ATLEAST 1",
            held[0].1
        );
        client.assert_reply(&renewal, 1);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn the_time_for_which_a_server_is_down_counts_and_no_lock_ends_early() {
    let data = tempfile::tempdir().expect("a directory");
    let (server, sent) = (Server::start(data.path(), &[]), Instant::now());
    server.client().token("TENURE.LOCK short a PX 1000");
    server.client().token("TENURE.LOCK long a PX 2500");
    server.kill();
    thread::sleep(Duration::from_millis(1100));
    let server = Server::start(data.path(), &[]);
    server.client().assert_reply("GET short", Nil);
    server
        .client()
        .token("TENURE.LOCK long b PX 100 WAIT 30000");
    assert!(sent.elapsed() >= Duration::from_millis(2500), "I1");
}

#[test]
fn a_log_is_compacted_while_clients_go_on_and_survives_a_kill_at_that_time() {
    let data = tempfile::tempdir().expect("a directory");
    let metrics = own_address();
    let value = "v".repeat(2000);
    let mut first = None;
    for run_number in 0..3 {
        let server = Server::start(data.path(), &["--metrics", &metrics]);
        let mut client = server.client();
        client.assert_reply("DBSIZE", Number(if run_number == 0 { 0 } else { 500 }));
        while metric(&metrics, "tenure_compactions_total") < 2.0 {
            let tokens = client.pipeline(
                (0..500).map(|number| format!("TENURE.LOCK lock{number} {value} PX 600000")),
            );
            let first =
                *first.get_or_insert_with(|| client.token(&format!("TENURE.TOKEN lock0 {value}")));
            assert!(tokens.into_iter().eq((first..first + 500).map(Number)));
        }
        server.kill();
    }
    // More than 54 MB were written.
    let size = fs::metadata(data.path().join("log/entries.db"))
        .expect("it is there")
        .len();
    assert!(size < 30_000_000, "{size}");
}

/// A directory with 100 locks, and its highest token.
fn used_directory(stop: fn(Server)) -> (TempDir, i64) {
    let data = tempfile::tempdir().expect("a directory");
    let server = Server::start(data.path(), &[]);
    let mut client = server.client();
    for number in 0..100 {
        client.assert_ok(&format!("SET lock{number:02} a NX"));
    }
    let token = client.token("TENURE.TOKEN lock99 a");
    stop(server);
    (data, token)
}

fn flip(file: &Path, at: impl FnOnce(&[u8]) -> usize) {
    let mut bytes = fs::read(file).expect("it is there");
    let at = at(&bytes);
    bytes[at] ^= 1;
    fs::write(file, bytes).expect("written");
}

#[test]
fn one_bad_bit_stops_the_start_with_its_offset_and_the_repair_keeps_the_other_locks_blocked() {
    for (stop, name, kept) in [
        (Server::kill as fn(_), "log/entries.db-wal", 10),
        (Server::end, "log/entries.db", 100),
    ] {
        let ((data, token), mut bit) = (used_directory(stop), 0);
        let file = data.path().join(name);
        flip(&file, |bytes| {
            // The log has the record in each later frame too. The database may have a stale copy
            // before it.
            let mut copies = bytes
                .windows(6)
                .enumerate()
                .filter(|(_, window)| window == b"lock10");
            bit = if kept == 10 {
                copies.next()
            } else {
                copies.next_back()
            }
            .expect("its record")
            .0;
            bit
        });
        let why = run(data.path(), &[]).expect_err("it is damaged");
        let fault = why
            .lines()
            .find(|line| line.contains(&format!("{} is damaged", file.display())));
        let offset = fault.and_then(|line| line.split_once("at offset ")?.1.split(' ').next());
        let offset = offset.and_then(|number| number.parse::<usize>().ok());
        assert!(
            offset.is_some_and(|offset| (offset..offset + 10_000).contains(&bit)),
            "{bit}: {why}"
        );
        assert!(
            why.contains("Stop all clients that hold locks without a TTL"),
            "{why}"
        );
        run(data.path(), &["--repair", "1s"]).expect("as advised");
        let server = Server::start(data.path(), &[]);
        let mut client = server.client();
        assert!(await_service(&mut client) > token, "I2");
        for number in (0..kept).filter(|number| *number != 10) {
            client.assert_error(&format!("SET lock{number:02} b NX"), "LOADING");
        }
        assert_unconfirmed(&mut client, "lock09");
        client.assert_reply("DEL lock09", 0);
        server.kill();
        let granted = ask_once(&data, "TENURE.LOCK lock09 b PX 100");
        assert!(matches!(granted, Number(_)), "{granted:?}");
    }
}

#[test]
fn a_log_that_is_missing_cut_off_or_old_stops_the_start_until_it_is_repaired() {
    let (used, token) = used_directory(Server::kill);
    let damages: [fn(&Path); 3] = [
        |file| fs::remove_file(file).expect("removed"),
        |file| fs::write(file, "").expect("written"),
        |file| {
            let bytes = fs::read(file).expect("it is there");
            fs::write(file, &bytes[..bytes.len() / 2]).expect("written");
        },
    ];
    let cases = [
        ("entries.db", &damages[..2]),
        ("entries.db-wal", &damages),
        ("synced", &damages),
    ];
    for (name, damage) in cases
        .into_iter()
        .flat_map(|(name, damages)| damages.iter().map(move |damage| (name, damage)))
    {
        let data = copy(used.path());
        damage(&data.path().join("log").join(name));
        for _ in 0..2 {
            let why = run(data.path(), &[]).expect_err(name);
            assert!(
                why.contains(&format!("/{name} is ")) && why.contains("--repair"),
                "{why}"
            );
            assert_eq!(why.contains("--tokens-above"), name == "synced", "{why}");
        }
        if let Err(why) = run(data.path(), &["--repair", "100ms"]) {
            assert_eq!(name, "synced", "{why}");
            run(data.path(), &["--repair", "100ms", "--tokens-above", "1"])
                .expect("the log has a better bound");
        }
        assert!(
            await_service(&mut Server::start(data.path(), &[]).client()) > token,
            "I2"
        );
    }
}

#[test]
fn a_flipped_bit_anywhere_is_refused_or_costs_no_lock() {
    let mut random = fastrand::Rng::with_seed(7);
    for stop in [Server::kill as fn(_), Server::end] {
        let (used, _) = used_directory(stop);
        let logs: Vec<_> = files(used.path())
            .into_iter()
            .filter(|file| name_of(file).starts_with("entries"))
            .collect();
        for _ in 0..20 {
            let data = copy(used.path());
            let file = data
                .path()
                .join("log")
                .join(name_of(&logs[random.usize(..logs.len())]));
            flip(&file, |bytes| random.usize(..bytes.len()));
            let options = ["--data", data.path().to_str().expect("text")];
            match flags(&options).run() {
                Ok(server) => {
                    let values = server
                        .client()
                        .pipeline((0..100).map(|number| format!("GET lock{number:02}")));
                    assert_eq!(values, vec![text("a"); 100]);
                }
                Err((code, why)) => assert!(code == Some(1) && why.contains("entries.db"), "{why}"),
            }
        }
    }
}

/// A power failure can tear a write that was not synced.
#[test]
fn a_torn_end_is_no_damage() {
    let (data, token) = used_directory(Server::kill);
    let log = data.path().join("log/entries.db-wal");
    let bytes = fs::read(&log).expect("it is there");
    fs::write(
        &log,
        [&bytes, &bytes[bytes.len() - 4120..][..3000]].concat(),
    )
    .expect("written");
    flip(&data.path().join("log/synced"), |_| 9);
    assert_eq!(ask_once(&data, "TENURE.TOKEN lock99 a"), Number(token));
}

#[test]
fn tokens_of_a_released_server_do_not_restart_when_their_files_are_removed() {
    let data = released("terminated");
    for name in ["tokens", "tokens.lock"] {
        fs::remove_file(data.path().join(name)).expect("removed");
    }
    for options in [&[][..], &["--repair", "1s"]] {
        let why = run(data.path(), options).expect_err("the tokens are lost");
        assert!(why.contains("--tokens-above"), "{why}");
    }
    run(
        data.path(),
        &["--repair", "1s", "--tokens-above", "5000000000"],
    )
    .expect("as advised");
    let token = ask_once(&data, "TENURE.TOKEN endless a");
    assert!(matches!(token, Number(5_000_000_001..)), "I2");
}

#[test]
fn a_migration_that_was_interrupted_is_finished_or_repeated() {
    let migrated = released("terminated");
    Server::start(migrated.path(), &[]).end();
    for is_marked in [false, true] {
        let (data, source) = (released("terminated"), copy(migrated.path()));
        fs::rename(source.path().join("log"), data.path().join("log.new")).expect("renamed");
        if is_marked {
            fs::rename(source.path().join("tokens"), data.path().join("tokens")).expect("renamed");
        }
        assert_eq!(ask_once(&data, "GET endless"), text("a"));
        assert!(!data.path().join("locks").exists());
    }
}

#[test]
fn a_directory_in_use_is_neither_served_twice_nor_repaired() {
    let data = tempfile::tempdir().expect("a directory");
    let _server = Server::start(data.path(), &[]);
    for options in [&[][..], &["--repair", "1s"]] {
        let why = run(data.path(), options).expect_err("it is in use");
        assert!(why.contains("another server"), "{why}");
    }
}

#[test]
fn data_files_are_private() {
    let parent = tempfile::tempdir().expect("a directory");
    let old = released("terminated");
    let new = parent.path().join("data");
    let mode = |path: &Path| fs::metadata(path).expect("it is there").mode() & 0o777;
    for data in [&*new, old.path()] {
        Server::start(data, &[])
            .client()
            .token("TENURE.LOCK job a PX 60000");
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
        client.assert_reply("DBSIZE", 4);
        for lock in ["hour a", "endless a", "shared a", "shared b", "pool a"] {
            assert!(
                client.token(&format!("TENURE.TOKEN {lock}")) > 1 << 30,
                "I2"
            );
        }
        assert!(matches!(client.ask("TTL hour"), Number(3_000..=3_600)));
        client.assert_reply("TTL endless", -1);
        client.token("TENURE.LOCK pool b PX 600000 PERMITS 2");
        client.assert_reply("TENURE.LOCK pool c PX 100 PERMITS 2", Nil);
        client.ask("SELECT 3");
        client.assert_reply("GET other", "a");
        server.end();
    }
}

#[test]
fn a_released_server_that_was_killed_has_left_its_locks_and_its_wait() {
    let data = released("killed");
    let server = Server::start(data.path(), &[]);
    let mut client = server.client();
    assert!(await_service(&mut client) > 2 << 30, "I2");
    client.assert_reply("GET endless", "b");
    for name in ["hour", "shared", "pool"] {
        assert_unconfirmed(&mut client, name);
    }

    let data = released("killed-early");
    let server = Server::start(data.path(), &[]);
    server
        .client()
        .assert_reply("MGET endless released", Array(vec![text("a"), Nil]));
    assert_unconfirmed(&mut server.client(), "hour");
    server.end();
    run(data.path(), &["--repair", "1s"]).expect("it shortens the wait");
    let server = Server::start(data.path(), &[]);
    await_service(&mut server.client());
    server.client().assert_reply("GET endless", "a");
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

#[cfg(target_os = "linux")]
#[test]
fn a_write_that_fails_stops_the_server_and_is_not_acknowledged() {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let data = tempfile::tempdir().expect("a directory");
    let mut server = Server::start(data.path(), &[]);
    let mut client = server.client();
    client.ask("SET kept a");
    let none = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    prlimit(
        Some(Pid::from_child(&server.process)),
        Resource::Fsize,
        none,
    )
    .expect("it is a child");
    let queued = client.pipeline(["MULTI", "SET lost a", "DEL kept"]);
    assert_eq!(queued[2], text("QUEUED"));
    client.send("EXEC");
    assert!(client.is_closed());
    assert_eq!(
        eventually(|| server.process.try_wait().expect("it is a child")).code(),
        Some(1)
    );
    assert_eq!(
        ask_once(&data, "MGET kept lost"),
        Array(vec![text("a"), Nil])
    );
}

#[test]
fn the_advised_repair_runs_in_a_shell() {
    let parent = tempfile::tempdir().expect("a directory");
    let data = parent.path().join("Ann's data");
    Server::start(&data, &[]).end();
    fs::remove_file(data.join("log/entries.db")).expect("it is there");
    let advice = run(&data, &[]).expect_err("a file is missing");
    let command = advice
        .lines()
        .find_map(|line| line.strip_prefix("  tenure "));
    let command = command.expect("a command").replace("LONGEST_TTL", "1s");
    let script = format!("\"$0\" {command}");
    let arguments = ["-c", &script, PROGRAM];
    let output = Command::new("sh").args(arguments).output();
    assert!(output.expect("a shell").status.success());
    Server::start(&data, &[]).end();
}
