//! The programs of docs/contributors/benchmarks.md, as a user runs them.

use std::process::{Command, Output};

use serde_json::Value;

fn run(arguments: &[&str]) -> Output {
    let output = Command::new(env!("CARGO_BIN_EXE_my-table"))
        .args(arguments)
        .output();
    output.expect("the program starts")
}

#[test]
fn the_page_has_the_code_that_is_compiled() {
    let blocks = include_str!("../../../docs/contributors/benchmarks.md")
        .split("```rust,ignore\n")
        .skip(1);
    let blocks: Vec<_> = blocks.filter_map(|rest| rest.split("```").next()).collect();
    let [program] = blocks[..] else {
        panic!("the page has {} blocks of Rust", blocks.len());
    };
    assert_eq!(program, include_str!("../my_table.rs"));
}

#[test]
fn the_reference_has_the_attempt_that_is_compiled() {
    let reference = include_str!("../src/contender.rs").replace("    /// ", "    ");
    let (_, rest) = reference.split_once("```ignore\n").expect("an example");
    let (attempt, _) = rest.split_once("    ```").expect("its end");
    assert!(attempt.contains("async fn attempt"));
    assert!(include_str!("../src/subjects.rs").contains(attempt));
}

#[test]
fn rows_are_measured_or_name_the_method_that_is_missing() {
    let output = run(&["--test", "--json"]);
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).expect("text");
    let parse = |line| serde_json::from_str(line).expect("JSON");
    let rows: Vec<Value> = text.lines().map(parse).collect();
    let count = |has: &dyn Fn(&Value) -> bool| rows.iter().filter(|row| has(row)).count();
    // On one thread and on two: four calls under three routings, and three with SipHash.
    assert_eq!(
        count(&|row| row["figures"]["my table, ns"].as_f64() > Some(0.0)),
        30
    );
    assert_eq!(count(&|row| row["skipped"] == "it has no `transaction`"), 8);
    assert_eq!(count(&|row| row["skipped"] == "it has no `attempt`"), 2);
}

#[test]
fn words_pick_rows_and_bad_arguments_are_errors() {
    let listed = run(&["--list", "Caller", "refusal", "1 thread"]).stdout;
    assert_eq!(listed, b"real node, 1 thread: Caller, refusal\n");
    for (argument, error) in [("Hushed", "no row has"), ("--quack", "'--quick'")] {
        let output = run(&[argument]);
        assert_eq!(output.status.code(), Some(2));
        assert!(
            String::from_utf8_lossy(&output.stderr).contains(error),
            "{output:?}"
        );
    }
}

#[cfg(all(unix, feature = "plot"))]
#[test]
fn server_processes_yield_all_rows_and_a_plot() {
    let plot = concat!(env!("CARGO_TARGET_TMPDIR"), "/contention.svg");
    _ = std::fs::remove_file(plot);
    let output = Command::new(env!("CARGO_BIN_EXE_processes"))
        .args(["--test", "--json", "--plot", plot])
        .output()
        .expect("the program starts");
    assert!(output.status.success(), "{output:?}");
    // Five curves of five points, and two stalls. A point is drawn for its rate and for its p99.
    assert_eq!(String::from_utf8_lossy(&output.stdout).lines().count(), 27);
    let plot = std::fs::read_to_string(plot).expect("a plot");
    assert_eq!(plot.matches("<circle").count(), 50);
}
