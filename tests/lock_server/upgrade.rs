//! Nodes and directories of the releases beside those of this version, with each release's own
//! program. A test's name has its release, as in `of_0_3`. Real time.

use std::env;
use std::process::Command;
use std::sync::Mutex;

use super::group::Group;
use super::options::flags;
use super::{Nil, Number, PROGRAM, Server, metric, text};

/// The first release with groups.
pub(super) const V0_1: &str = "475c954";
pub(super) const V0_2: &str = "8bd0bbba";
pub(super) const V0_3: &str = "d0c58f8f";

/// The path of `tenure` of a release. It is in the directory `TENURE_TEST_RELEASED`, or else is
/// built from the history.
pub(super) fn released(commit: &str) -> String {
    static BUILDING: Mutex<()> = Mutex::new(());
    let directory = env::var("TENURE_TEST_RELEASED").unwrap_or_else(|_| {
        let _alone = BUILDING.lock();
        let directory = concat!(env!("CARGO_TARGET_TMPDIR"), "/released");
        let built = Command::new("bash")
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/.ci/released-server"))
            .args([directory, commit])
            .output()
            .expect("bash is there");
        assert!(
            built.status.success(),
            "{}",
            String::from_utf8_lossy(&built.stderr)
        );
        directory.to_owned()
    });
    format!("{directory}/tenure-{commit}")
}

fn released_group(commit: &str) -> Group {
    let mut group = Group::new();
    group.programs.fill(vec![released(commit)]);
    group
}

#[test]
fn a_group_of_0_1_upgrades_one_node_at_a_time_and_back_with_leaders_of_both_versions() {
    upgrade_and_go_back(V0_1);
}

#[test]
fn a_group_of_0_2_upgrades_one_node_at_a_time_and_back_with_leaders_of_both_versions() {
    upgrade_and_go_back(V0_2);
}

#[test]
fn a_group_of_0_3_upgrades_one_node_at_a_time_and_back_with_leaders_of_both_versions() {
    upgrade_and_go_back(V0_3);
}

fn upgrade_and_go_back(commit: &str) {
    let mut group = released_group(commit).found();
    let mut held = vec![];
    let steps = [PROGRAM.to_owned(), released(commit)]
        .into_iter()
        .flat_map(|program| (0..3).map(move |node| (node, program.clone())));
    for (step, (node, program)) in steps.enumerate() {
        group.take(node).end();
        group.programs[node] = vec![program];
        group.start(node, &[]);
        // In the first two steps, each version leads the other, and takes its forwarded clients.
        for leader in [node, (node + 1) % 3]
            .into_iter()
            .take(if step < 2 { 2 } else { 0 })
        {
            group.elect(leader);
            lock_at_each_node(&group, &mut held);
        }
        lock_at_each_node(&group, &mut held);
    }
    for node in 0..3 {
        assert!(
            !group.log(node).contains("old copy"),
            "an upgrade is no restore"
        );
    }
}

/// Checks the locks that are held, and takes one more.
fn lock_at_each_node(group: &Group, held: &mut Vec<i64>) {
    (0..3).for_each(|node| group.wait_until_ready(node));
    for node in 0..3 {
        let lock = format!("TENURE.LOCK lock{} a PX 3600000", held.len());
        let Number(token) = group.ask(node, &lock) else {
            panic!("{lock}")
        };
        assert!(held.last() < Some(&token), "I2");
        held.push(token);
    }
    for (number, token) in held.iter().enumerate() {
        let node = number % 3;
        assert_eq!(
            group.ask(node, &format!("TENURE.TOKEN lock{number} a")),
            Number(*token)
        );
        assert_eq!(
            group.ask(node, &format!("SET lock{number} b NX")),
            Nil,
            "I1"
        );
    }
}

#[test]
fn a_follower_of_0_1_takes_the_compacted_log_of_a_new_leader_and_then_leads() {
    follow_and_lead(V0_1);
}

#[test]
fn a_follower_of_0_2_takes_the_compacted_log_of_a_new_leader_and_then_leads() {
    follow_and_lead(V0_2);
}

#[test]
fn a_follower_of_0_3_takes_the_compacted_log_of_a_new_leader_and_then_leads() {
    follow_and_lead(V0_3);
}

fn follow_and_lead(commit: &str) {
    let mut group = Group::new();
    group.programs[2] = vec![released(commit)];
    let mut group = group.found();
    group.elect(0);
    assert_eq!(group.ask(2, "SET kept a"), text("OK"));
    group.take(2).kill();
    let value = "v".repeat(60_000);
    let compactions = |node: usize| metric(&group.metrics[node], "tenure_compactions_total");
    while compactions(0) + compactions(1) < 2.0 {
        (0..50).for_each(|number| _ = group.ask(0, &format!("SET large {number}{value}")));
    }
    group.start(2, &[]);
    group.elect(2);
    assert_eq!(group.ask(2, "GET kept"), text("a"));
}

/// The directories in `tests/data` are copies. This one has the release's own `origin` and `run`.
#[test]
fn a_single_server_of_0_3_upgrades_in_its_directory() {
    for stop in [Server::end, Server::kill] {
        let data = tempfile::tempdir().expect("a directory");
        let old = Server::start_by(Command::new(released(V0_3)), data.path(), &[]);
        let token = old.client().token("TENURE.LOCK job a PX 3600000");
        stop(old);
        let new = Server::start(data.path(), &[]);
        let mut client = new.client();
        client.assert_reply("TENURE.TOKEN job a", token);
        client.assert_reply("TENURE.UNLOCK job a", 1);
        assert!(client.token("TENURE.LOCK job b PX 3600000") > token, "I2");
    }
}

#[test]
fn the_sample_secret_founds_no_group_but_one_of_0_1_that_has_it_starts_and_is_warned() {
    let sample = ["--group-secret", "16 or more random characters"];
    let mut group = released_group(V0_1);
    (0..3).for_each(|node| group.start(node, &sample));
    assert_eq!(group.ask(0, "SET job a NX"), text("OK"));
    group.take(0).end();
    group.programs[0] = vec![PROGRAM.to_owned()];
    group.start(0, &sample);
    assert_eq!(group.ask(0, "GET job"), text("a"));
    assert!(group.log(0).contains("the manual's sample"));

    let data = group.data(3);
    flags(&["--group", "test", "--data", data.to_str().expect("text")])
        .flags(&sample)
        .exits(1, "the manual's sample");
}

#[test]
fn the_manuals_configuration_does_not_start_before_its_secrets_are_filled_in() {
    let page = include_str!("../../docs/operators/server/groups.md");
    let sample = page
        .split("```toml\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next());
    let directory = tempfile::tempdir().expect("a directory");
    let (file, data) = (
        directory.path().join("tenure.toml"),
        directory.path().join("data"),
    );
    let options = [("--config", &file), ("--data", &data)]
        .map(|(flag, path)| [flag, path.to_str().expect("text")]);
    let mut sample = sample.expect("it has one").to_owned();
    for placeholder in ["${GROUP_SECRET}", "${PASSWORD}"] {
        std::fs::write(&file, &sample).expect("written");
        flags(options.as_flattened()).exits(2, "placeholder");
        sample = sample.replace(placeholder, "5f0c1d9e7b3a48c2a6e1");
    }
    assert!(!sample.contains("${"));
}
