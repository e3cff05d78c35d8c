//! The tests of this program once more, with a coordinating node in place of each manual manager.

use std::process::Command;

use tenure_test_support::setup::COORDINATED;

const LEFT_OUT: &str = include_str!("coordinated.txt");

/// Runs this program, which has to succeed, and returns its output.
fn run<'a>(arguments: impl IntoIterator<Item = &'a str>) -> String {
    let mut command = Command::new(std::env::current_exe().expect("a program has a path"));
    let output = command.args(arguments).env(COORDINATED, "1").output();
    let output = output.expect("it can be started");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}");
    text
}

#[test]
fn the_tests_of_a_manager_pass_on_a_coordinating_node() {
    let is_name = |line: &&str| !line.is_empty() && !line.starts_with('#');
    let left_out = LEFT_OUT.lines().filter(is_name);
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
