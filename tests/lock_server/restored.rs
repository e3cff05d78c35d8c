//! Nodes of a group whose directories were wiped, restored from an old copy, or moved. Real time.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use rustix::process::Signal;

use super::group::Group;
use super::options::flags;
use super::{Nil, Number, Server, assert_error_has, http_get, wait_until};

/// Tokens then jump only if the server suspects a restore.
const COUNTED_TOKENS: &[&str] = &["--clock-tokens=false"];
const RESTORES: &str = "tenure_failures_total{task=\"restore\"}";

/// How a backup comes back.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Backup {
    /// As new files.
    Files,
    /// As new files, where they differ from the present ones.
    ChangedFiles,
    /// Into the present files.
    InPlace,
    /// By a command of the shell, from the directory `$1` to the working directory.
    Shell(&'static str),
    /// As a snapshot of the disk does: nothing in the directory shows it.
    Snapshot,
}

/// As `rsync -rc --inplace` does.
const CHANGED_BYTES: Backup = Backup::Shell(
    r#"for file in "$1"/log/*; do cmp -s "$file" "log/${file##*/}" || cp "$file" log; done"#,
);
/// As `rsync -rc --inplace --delete` does.
const CHANGED_BYTES_AND_NAMES: Backup = Backup::Shell(
    r#"for file in log/*; do [ -e "$1/$file" ] || rm "$file"; done
    for file in "$1"/log/*; do cmp -s "$file" "log/${file##*/}" || cp "$file" log; done"#,
);
const WITH_NEW_PERMISSIONS: Backup = Backup::Shell(r#"cp -R "$1"/. . && chmod -R g+rw ."#);

/// Commands that change the status of the files in the working directory, and none of their bytes.
const STATUS_CHANGES: [&str; 6] = [
    r#"chown -R "$(id -u):$(id -g)" ."#,
    "chmod -R u+rw .",
    "touch log/*",
    "chmod u+rw log/synced",
    r#"mkdir "$1" && ln log/* "$1""#,
    // As Kubernetes does for `fsGroup`.
    "chmod -R g+rw . && chmod g+s . log",
];

fn run_in(data: &Path, script: &str, argument: &Path) {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script, "sh"]).arg(argument);
    let status = shell.current_dir(data).status();
    assert!(status.expect("a shell").success(), "{script}");
}

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.expect("cp is there").success());
}

/// Copies the directory of a node, which is paused meanwhile if it runs.
fn back_up(group: &Group, node: usize) -> PathBuf {
    let backup = group.data(node).with_extension("backup");
    let server = &group.nodes[node];
    let signal = |signal| server.as_ref().map(|server| server.signal(signal));
    signal(Signal::STOP);
    // A write that is under way ends first.
    sleep(Duration::from_millis(100));
    copy(&group.data(node), &backup);
    signal(Signal::CONT);
    backup
}

fn restore(group: &Group, node: usize, backup: &Path, kind: Backup) {
    restore_directory(&group.data(node), backup, kind);
}

fn restore_directory(data: &Path, backup: &Path, kind: Backup) {
    if let Backup::Shell(script) = kind {
        return run_in(data, script, backup);
    } else if kind == Backup::InPlace {
        if !backup.join("log/entries.db-wal").exists() {
            let _ = fs::remove_file(data.join("log/entries.db-wal"));
        }
        return copy(&backup.join("."), data);
    } else if kind == Backup::ChangedFiles {
        for file in fs::read_dir(backup.join("log")).expect("a directory") {
            let file = file.expect("an entry");
            let present = data.join("log").join(file.file_name());
            if fs::read(&present).ok() != fs::read(file.path()).ok() {
                fs::rename(file.path(), present).expect("renamed");
            }
        }
        return;
    }
    fs::remove_dir_all(data).expect("removed");
    copy(backup, data);
    if kind == Backup::Snapshot {
        let _ = fs::remove_file(data.join("log/origin"));
    }
}

/// Restarts a node as an operator does who vouches for its copied files.
fn vouch_for(group: &mut Group, node: usize, options: &[&str]) {
    group.take(node).end();
    fs::remove_file(group.data(node).join("log/origin")).expect("removed");
    group.start(node, options);
}

/// Waits until the nodes have all entries, and heartbeats have reported that to the others.
fn settle(group: &Group, nodes: &[usize]) {
    let leader = group.leader();
    for _ in 0..5 {
        let last = group.status(leader, "last_entry").parse::<u64>().ok();
        for node in nodes {
            wait_until(|| group.status(*node, "applied_entry").parse().ok() >= last);
        }
        sleep(Duration::from_millis(200));
    }
}

/// Each refusal comes after 3 s, in which an election would be over.
fn assert_no_service(group: &Group, nodes: &[usize]) {
    for node in nodes {
        group.assert_no_service(*node, "SET job b NX");
    }
}

fn lock(group: &Group, node: usize) -> i64 {
    match group.ask(node, "TENURE.LOCK job a PX 3600000") {
        Number(token) => token,
        other => panic!("{other:?}"),
    }
}

fn assert_held(group: &Group, node: usize, token: i64) {
    group.assert_reply(node, "TENURE.TOKEN job a", token);
    assert_eq!(group.ask(node, "SET job b NX"), Nil, "I1");
}

#[test]
fn nodes_that_are_wiped_in_turn_found_no_second_group() {
    let mut group = Group::founded();
    let token = lock(&group, 0);
    for node in 0..3 {
        group.take(node).end();
        fs::remove_dir_all(group.data(node)).expect("removed");
        group.start(node, &[]);
        wait_until(|| !group.status(node, "waiting").is_empty() || node == 2);
    }
    assert_no_service(&group, &[0]);
    (0..3).for_each(|node| group.take(node).kill());
    (0..3).for_each(|node| group.start(node, &[]));
    assert_no_service(&group, &[1]);
    assert!(group.status(2, "waiting").contains("--repair"));

    // No node has the tokens, so the repair has to be given them.
    (0..3).for_each(|node| group.take(node).end());
    let data = group.data(0);
    let repair = ["--data", data.to_str().expect("text"), "--repair", "1ms"];
    flags(&repair).exits(1, "--tokens-above TOKEN");
    let bound = token + 1_000_000_000_000;
    flags(&repair)
        .flags(&["--tokens-above", &bound.to_string()])
        .exits(0, "a single server now");
    let single = Server::start(&data, &[]);
    let next = single.client().token("TENURE.LOCK job b PX 100 WAIT 30000");
    assert!(next > bound, "I2");
}

/// Only the leader and the restored node have had the lock. `between` runs after the backup, and
/// stops the third node.
fn a_restored_and_a_lagging_node_elect_no_leader(
    mut group: Group,
    [leader, restored, lagging]: [usize; 3],
    kind: Backup,
    between: impl FnOnce(&mut Group),
) {
    let backup = back_up(&group, restored);
    between(&mut group);
    let token = lock(&group, leader);
    group.take(leader).kill();
    group.take(restored).kill();
    restore(&group, restored, &backup, kind);
    group.start(restored, &[]);
    group.start(lagging, &[]);
    assert_no_service(&group, &[lagging]);
    assert!(group.log(restored).contains("It has no vote"));
    assert!(group.status(restored, "waiting").contains("copy"));

    // The node stays without a vote after a restart.
    group.take(lagging).kill();
    group.take(restored).kill();
    group.start(restored, &[]);
    assert!(group.status(restored, "waiting").contains("copy"));
    group.start(lagging, &[]);
    assert_no_service(&group, &[restored]);

    group.start(leader, &[]);
    assert_held(&group, restored, token);
    (0..3).for_each(|node| group.wait_until_ready(node));
    // It votes again, also after a restart.
    group.take(restored).kill();
    group.take(leader).kill();
    group.start(restored, &[]);
    assert_held(&group, restored, token);
}

#[test]
fn a_restored_follower_has_no_vote_if_a_peer_remembers_a_later_entry_of_it() {
    let group = Group::founded();
    let roles @ [leader, restored, lagging] = group.roles();
    a_restored_and_a_lagging_node_elect_no_leader(group, roles, Backup::Snapshot, |group| {
        group.ask(leader, "SET other a");
        settle(group, &[restored, lagging]);
        group.take(lagging).kill();
    });
}

#[test]
fn a_restored_leader_has_no_vote_if_a_peer_remembers_a_later_entry_of_it() {
    let group = Group::founded();
    let [restored, other, lagging] = group.roles();
    let roles = [other, restored, lagging];
    a_restored_and_a_lagging_node_elect_no_leader(group, roles, Backup::Snapshot, |group| {
        group.ask(other, "SET other a");
        settle(group, &roles);
        group.take(lagging).kill();
    });
}

#[test]
fn a_restored_node_has_no_vote_if_a_peer_remembers_a_later_start_of_it() {
    let mut group = Group::founded();
    let roles @ [_, restored, lagging] = group.roles();
    settle(&group, &roles);
    group.take(restored).end();
    a_restored_and_a_lagging_node_elect_no_leader(group, roles, Backup::Snapshot, |group| {
        group.start(restored, &[]);
        group.wait_until_ready(restored);
        settle(group, &roles);
        group.take(lagging).kill();
    });
}

#[test]
fn a_node_with_restored_files_has_no_vote_even_if_no_peer_knows_better() {
    for kind in [Backup::Files, Backup::ChangedFiles] {
        let mut group = Group::founded();
        let roles @ [_, _, lagging] = group.roles();
        settle(&group, &roles);
        group.take(lagging).kill();
        a_restored_and_a_lagging_node_elect_no_leader(group, roles, kind, |_| ());
    }
}

#[test]
fn two_restored_nodes_of_five_that_meet_first_do_not_vouch_for_each_other() {
    let mut group = Group::founded();
    for node in [3, 4] {
        group.start(node, &[]);
        group.assert_ok(0, &group.command("ADD", node));
    }
    let all = [0, 1, 2, 3, 4];
    settle(&group, &all);
    let backups = [1, 2].map(|node| (node, back_up(&group, node)));
    group.ask(0, "SET other a");
    settle(&group, &all);
    (3..5).for_each(|node| group.take(node).kill());
    let token = lock(&group, group.leader());
    (0..3).for_each(|node| group.take(node).kill());
    for (node, backup) in backups {
        restore(&group, node, &backup, Backup::Snapshot);
        group.start(node, &[]);
    }
    assert_no_service(&group, &[1]);
    (3..5).for_each(|node| group.start(node, &[]));
    assert_no_service(&group, &[3, 4]);
    group.start(0, &[]);
    assert_held(&group, 3, token);
}

#[test]
fn a_restored_node_does_not_follow_a_leader_that_it_has_helped_to_depose() {
    let mut group = Group::founded();
    let roles @ [deposed, restored, other] = group.roles();
    settle(&group, &roles);
    let backup = back_up(&group, restored);
    group.elect(deposed);
    let paused = group.take(deposed);
    paused.signal(Signal::STOP);
    group.leader();
    wait_until(|| group.status(other, "leader") != group.addresses[deposed]);
    let token = lock(&group, group.leader());
    group.take(other).kill();
    group.take(restored).kill();
    restore(&group, restored, &backup, Backup::Files);
    group.start(restored, &[]);
    paused.signal(Signal::CONT);
    group.nodes[deposed] = Some(paused);
    assert_no_service(&group, &[restored]);
    group.start(other, &[]);
    (0..3).for_each(|node| group.wait_until_ready(node));
    assert_held(&group, deposed, token);
}

#[test]
fn a_follower_that_is_found_behind_is_logged_counted_and_refilled() {
    let mut group = Group::founded();
    let [_, restored, _] = group.roles();
    group.wait_until_ready(restored);
    let backup = back_up(&group, restored);
    if group.leader() == restored {
        group.elect((restored + 1) % 3);
    }
    let leader = group.leader();
    (0..50).for_each(|number| _ = group.ask(leader, &format!("SET lock{number} a")));
    settle(&group, &[restored]);
    let before = http_get(&group.metrics[leader], "/metrics");
    group.take(restored).kill();
    restore(&group, restored, &backup, Backup::Snapshot);
    group.start(restored, &[]);
    wait_until(|| group.metric(restored, "tenure_locks") > 49.0);
    let warning = format!("{} has lost changes", group.addresses[restored]);
    assert!(group.log(leader).contains(&warning));
    assert!(before.contains(&format!("{RESTORES} 0")));
    assert!(group.metric(leader, RESTORES) > 0.0);
    group.wait_until_ready(restored);
    group.take(leader).kill();
    group.assert_reply(restored, "DBSIZE", 50);
}

#[test]
fn a_restored_majority_does_not_go_on_from_the_log_of_the_third_node() {
    let mut group = Group::founded();
    settle(&group, &[0, 1, 2]);
    let backups = [0, 1].map(|node| back_up(&group, node));
    group.ask(2, "SET other a");
    settle(&group, &[0, 1, 2]);
    group.take(2).kill();
    lock(&group, group.leader());
    (0..2).for_each(|node| group.take(node).kill());
    for node in [0, 1] {
        restore(&group, node, &backups[node], Backup::Files);
        group.start(node, &[]);
    }
    group.start(2, &[]);
    assert_no_service(&group, &[0, 2]);
    assert!(group.status(1, "waiting").contains("--repair"));
}

#[test]
fn a_group_moves_to_new_disks_if_the_operator_vouches_for_the_copies() {
    let mut group = Group::founded();
    let token = lock(&group, 0);
    for running in [3, 2] {
        settle(&group, &[0, 1, 2]);
        (0..3).for_each(|node| group.take(node).end());
        for node in 0..running {
            let backup = back_up(&group, node);
            restore(&group, node, &backup, Backup::Files);
            fs::remove_dir_all(backup).expect("removed");
            group.start(node, &[]);
        }
        let reply = group.client(0).ask("GET job");
        assert_error_has(&reply, "delete the file log/origin");
        (0..running).for_each(|node| vouch_for(&mut group, node, &[]));
        assert_held(&group, 0, token);
        for node in 0..running {
            group.wait_until_ready(node);
            assert!(group.metric(node, RESTORES) < 1.0);
        }
    }
}

#[test]
fn a_node_that_is_restored_in_place_elects_no_leader_with_a_lagging_one() {
    let mut group = Group::founded();
    settle(&group, &[0, 1, 2]);
    let roles = group.roles();
    group.take(roles[2]).kill();
    a_restored_and_a_lagging_node_elect_no_leader(group, roles, Backup::InPlace, |_| {});
}

#[test]
fn a_node_that_is_overwritten_with_a_copy_of_its_crashed_run_has_no_vote() {
    for kind in [CHANGED_BYTES, WITH_NEW_PERMISSIONS] {
        let mut group = Group::founded();
        let roles @ [leader, restored, lagging] = group.roles();
        settle(&group, &roles);
        group.take(lagging).kill();
        let backup = back_up(&group, restored);
        let token = lock(&group, leader);
        group.take(leader).kill();
        group.take(restored).kill();
        restore(&group, restored, &backup, kind);
        group.start(restored, &[]);
        group.start(lagging, &[]);
        assert_no_service(&group, &[lagging]);
        group.start(leader, &[]);
        assert_held(&group, restored, token);
    }
}

/// I1.
#[test]
fn a_group_that_is_overwritten_with_copies_of_its_crashed_runs_grants_nothing() {
    let mut group = Group::founded();
    settle(&group, &[0, 1, 2]);
    (0..3).for_each(|node| group.server(node).signal(Signal::STOP));
    sleep(Duration::from_millis(100));
    let backups = [0, 1, 2].map(|node| group.data(node).with_extension("backup"));
    (0..3).for_each(|node| copy(&group.data(node), &backups[node]));
    (0..3).for_each(|node| group.server(node).signal(Signal::CONT));
    lock(&group, 0);
    (0..3).for_each(|node| group.take(node).kill());
    for (node, backup) in backups.iter().enumerate() {
        restore(&group, node, backup, CHANGED_BYTES);
        group.start(node, &[]);
    }
    assert_no_service(&group, &[0, 1]);
}

/// I1 and I2. In the second case, the third node has been down since before the backup.
#[test]
fn a_restored_group_waits_for_its_operator_and_repeats_no_token() {
    for (copies, kind) in [(3, Backup::Files), (2, Backup::Files), (3, Backup::InPlace)] {
        let mut group = Group::new().found_with(COUNTED_TOKENS);
        group.assert_ok(0, "SET kept me");
        settle(&group, &[0, 1, 2]);
        (0..3).for_each(|node| group.take(node).kill());
        let backups: Vec<_> = (0..copies).map(|node| back_up(&group, node)).collect();
        (0..copies).for_each(|node| group.start(node, COUNTED_TOKENS));
        let mut last = lock(&group, 0);
        for _ in 1..copies {
            (0..copies).for_each(|node| group.take(node).kill());
            for (node, backup) in backups.iter().enumerate() {
                restore(&group, node, backup, kind);
            }
            (0..3).for_each(|node| group.start(node, COUNTED_TOKENS));
            assert_no_service(&group, &[2]);
            (0..copies).for_each(|node| vouch_for(&mut group, node, COUNTED_TOKENS));
            let token = lock(&group, 2);
            assert!(
                token > last,
                "{copies} copies, {kind:?}: {token} after {last}"
            );
            last = token;
            group.assert_reply(0, "GET kept", "me");
        }
        // Later leaders skip no more.
        (0..3).for_each(|node| group.wait_until_ready(node));
        wait_until(|| (0..3).all(|node| !group.data(node).join("log/skip").exists()));
        let last = group.client(0).token("TENURE.LOCK before a PX 100");
        group.restart(group.leader(), COUNTED_TOKENS);
        group.assert_reply(0, "TENURE.LOCK after a PX 100", last + 1);
    }
}

/// I2. The leader can't tell whether the others have elected one of their own before the restore.
#[test]
fn a_leader_that_goes_on_in_its_term_with_copies_skips_tokens() {
    let mut group = Group::new().found_with(COUNTED_TOKENS);
    for _ in 0..4 {
        let [leader, followers @ ..] = group.roles();
        let last = group.client(leader).token("TENURE.LOCK before a PX 1");
        settle(&group, &[0, 1, 2]);
        for node in followers {
            group.take(node).kill();
            let backup = back_up(&group, node);
            restore(&group, node, &backup, Backup::Files);
            fs::remove_dir_all(backup).expect("removed");
        }
        wait_until(|| group.metric(leader, "tenure_shards") < 1.0);
        for node in followers {
            group.start(node, COUNTED_TOKENS);
        }
        wait_until(|| group.data(leader).join("log/skip").exists());
        for node in followers {
            vouch_for(&mut group, node, COUNTED_TOKENS);
        }
        let next = group.ask(leader, "TENURE.LOCK after a PX 1");
        assert!(
            matches!(next, Number(next) if next > last + 1_000_000),
            "{next:?} after {last}"
        );
        (0..3).for_each(|node| group.wait_until_ready(node));
    }
}

/// I2.
#[test]
fn a_group_repeats_no_token_after_a_restore_of_its_disks() {
    let mut group = Group::founded();
    settle(&group, &[0, 1, 2]);
    (0..3).for_each(|node| group.take(node).kill());
    let backups = [0, 1, 2].map(|node| back_up(&group, node));
    let mut last = 0;
    for _ in 0..3 {
        for (node, backup) in backups.iter().enumerate() {
            restore(&group, node, backup, Backup::Snapshot);
            group.start(node, &[]);
        }
        let token = lock(&group, 0);
        assert!(token > last, "{token} after {last}");
        last = token;
        (0..3).for_each(|node| group.take(node).kill());
    }
}

/// I2.
#[test]
fn a_restored_single_server_waits_for_its_operator_and_repeats_no_token() {
    let only_the_log = Backup::Shell(r#"cp "$1"/log/entries.* "$1"/log/synced log"#);
    let archive = Backup::Shell(r#"tar -cf - -C "$1" . | tar -xf -"#);
    let cases: [(_, fn(Server)); 9] = [
        (CHANGED_BYTES, Server::kill),
        (CHANGED_BYTES_AND_NAMES, Server::kill),
        (only_the_log, Server::kill),
        (only_the_log, Server::end),
        (archive, Server::kill),
        (Backup::Files, Server::kill),
        (Backup::Files, Server::end),
        (Backup::InPlace, Server::kill),
        (Backup::InPlace, Server::end),
    ];
    for (kind, stop) in cases {
        let directory = tempfile::tempdir().expect("a directory");
        let [data, backup] = ["data", "backup"].map(|name| directory.path().join(name));
        let mut server = Server::start(&data, &[]);
        server.client().assert_ok("SET kept me");
        // File times have the resolution of the kernel's tick.
        sleep(Duration::from_millis(50));
        copy(&data, &backup);
        let mut last = 0;
        for _ in 0..3 {
            let token = server.client().token("TENURE.LOCK job a PX 3600000");
            assert!(token > last, "{kind:?}: {token} after {last}");
            last = token;
            stop(server);
            restore_directory(&data, &backup, kind);
            flags(&["--data", data.to_str().expect("text")]).exits(1, "is a copy");
            fs::remove_file(data.join("log/origin")).expect("removed");
            server = Server::start(&data, &[]);
            server.client().assert_reply("GET kept", "me");
        }
    }
}

#[test]
fn the_repair_of_a_copy_skips_tokens_and_confirms_none_of_its_locks() {
    let directory = tempfile::tempdir().expect("a directory");
    let [data, backup] = ["data", "backup"].map(|name| directory.path().join(name));
    let server = Server::start(&data, &[]);
    server.client().assert_ok("SET released me");
    copy(&data, &backup);
    let last = server.client().token("TENURE.LOCK job a PX 1000");
    server.end();
    flags(&["--data", backup.to_str().expect("text"), "--repair", "1s"]).exits(0, "are copies");
    let server = Server::start(&backup, &[]);
    let mut client = server.client();
    client.assert_reply("TENURE.RENEW released me PX 1000", 0);
    assert!(
        client.token("TENURE.LOCK job b PX 1000 WAIT 30000") > last,
        "I2"
    );
}

#[test]
fn neither_a_crash_nor_new_permissions_after_a_shutdown_pass_for_a_restore() {
    let data = tempfile::tempdir().expect("a directory");
    for token in 1..=4 {
        let server = Server::start(data.path(), COUNTED_TOKENS);
        server
            .client()
            .assert_reply(&format!("TENURE.LOCK job{token} a PX 100"), token);
        if token == 2 {
            server.end();
            let changed = Command::new("chmod")
                .args(["-R", "g+r"])
                .arg(data.path())
                .status();
            assert!(changed.expect("chmod is there").success());
        } else {
            server.kill();
        }
    }
}

#[test]
fn no_change_of_the_status_of_files_after_a_crash_makes_tokens_jump() {
    let directory = tempfile::tempdir().expect("a directory");
    let [data, links] = ["data", "links"].map(|name| directory.path().join(name));
    let mut server = Server::start(&data, COUNTED_TOKENS);
    for (change, token) in STATUS_CHANGES.into_iter().zip(1..) {
        server.kill();
        run_in(&data, change, &links);
        server = Server::start(&data, COUNTED_TOKENS);
        let lock = format!("TENURE.LOCK job{token} a PX 100");
        assert_eq!(server.client().token(&lock), token, "{change}");
    }
}

#[test]
fn two_nodes_of_three_serve_after_a_crash_and_any_change_of_the_status_of_files() {
    let mut group = Group::founded();
    let token = lock(&group, 0);
    settle(&group, &[0, 1, 2]);
    group.take(2).kill();
    for change in STATUS_CHANGES {
        let node = 1 - group.leader();
        group.take(node).kill();
        run_in(&group.data(node), change, &group.data(3));
        group.start(node, &[]);
        assert!(!group.log(node).contains("It has no vote"), "{change}");
        assert_held(&group, node, token);
    }
}

#[test]
fn a_directory_that_is_renamed_is_no_copy() {
    let directory = tempfile::tempdir().expect("a directory");
    let [data, renamed] = ["data", "renamed"].map(|name| directory.path().join(name));
    Server::start(&data, &[]).end();
    fs::rename(data, &renamed).expect("renamed");
    Server::start(&renamed, &[]).client().assert_ok("SET job a");
}

#[test]
fn a_copy_from_before_the_group_has_grown_does_not_serve_by_itself() {
    let mut group = Group::new();
    let own = group.addresses[0].clone();
    let options = ["--peers", &own];
    Server::start(&group.data(0), &[])
        .client()
        .ask("SET other a");
    let single = group.data(3);
    copy(&group.data(0), &single);
    group.start(0, &options);
    group.assert_reply(0, "GET other", "a");
    let alone = back_up(&group, 0);
    for node in [1, 2] {
        group.start(node, &options);
        group.assert_ok(0, &group.command("ADD", node));
    }
    let token = lock(&group, 0);
    settle(&group, &[0, 1, 2]);

    group.take(0).kill();
    assert_held(&group, 1, token);
    restore(&group, 0, &alone, Backup::Snapshot);
    group.start(0, &options);
    assert_held(&group, 0, token);

    group.take(0).kill();
    assert_held(&group, 1, token);
    restore(&group, 0, &single, Backup::Snapshot);
    group.start(0, &options);
    assert_no_service(&group, &[0]);
    assert!(group.status(0, "waiting").contains("another group"));
}

/// As Kubernetes does for `fsGroup`.
#[test]
fn a_majority_serves_after_a_crash_although_the_permissions_of_its_files_have_changed() {
    let mut group = Group::founded();
    let token = lock(&group, 0);
    settle(&group, &[0, 1, 2]);
    (0..3).for_each(|node| group.take(node).kill());
    for node in 0..2 {
        let changed = Command::new("chmod")
            .args(["-R", "g+rw"])
            .arg(group.data(node))
            .status();
        assert!(changed.expect("chmod is there").success());
        group.start(node, &[]);
    }
    assert_held(&group, 0, token);
}
