//! The tests of this program once more, with a coordinating node in place of each manual manager.

use std::process::Command;

use tenure_test_support::setup::COORDINATED;

const LEFT_OUT: &str = include_str!("coordinated.txt");

fn names(list: &str) -> impl Iterator<Item = &str> + Clone {
    let lines = list.lines();
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Runs this program. Returns whether it has succeeded, and its output.
fn try_run<'a>(arguments: impl IntoIterator<Item = &'a str>) -> (bool, String) {
    let mut command = Command::new(std::env::current_exe().expect("a program has a path"));
    let output = command.args(arguments).env(COORDINATED, "1").output();
    let output = output.expect("it can be started");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.success(), text)
}

fn run<'a>(arguments: impl IntoIterator<Item = &'a str>) -> String {
    let (has_succeeded, text) = try_run(arguments);
    assert!(has_succeeded, "{text}");
    text
}

#[test]
fn the_tests_of_a_manager_pass_on_a_coordinating_node() {
    let left_out = names(LEFT_OUT);
    let all = run(["--list"]);
    for name in left_out.clone() {
        assert!(all.contains(name), "no test is called {name}");
    }
    let skipped = left_out.chain(["coordinated::"]);
    let skips = skipped.flat_map(|name| ["--skip", name]);
    let output = run(skips.chain(["--show-output"]));
    let sections = output.split("\n---- ");
    let coordinated = sections.filter(|own| own.contains(COORDINATED)).count();
    assert!(coordinated >= 250, "only {coordinated} had such a node");
    println!("{coordinated} tests had such a node");
}

#[test]
fn no_test_is_left_out_for_a_difference_that_is_gone() {
    let is_numbered = |section: &&str| section.starts_with(|own: char| own.is_ascii_digit());
    let sections = LEFT_OUT.split("\n\n# ").filter(is_numbered);
    let listed: Vec<_> = sections.flat_map(|own| names(own).skip(1)).collect();
    assert!(!listed.is_empty(), "the list has its form");
    let (_, output) = try_run(listed.iter().copied().chain(["--exact"]));
    let mut passed = listed;
    passed.retain(|name| !output.contains(&format!("---- {name} stdout ----")));
    assert!(passed.is_empty(), "take these off the list: {passed:#?}");
}
