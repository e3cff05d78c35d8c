//! `tenure crash` from outside: its output and its exit codes. Real time.
#![cfg(feature = "cli")]

use std::fs;
use std::process::{Command, Output};

use serde_json::Value;

fn crash(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_tenure"))
        .arg("crash")
        .args(arguments)
        .output()
        .expect("the binary was built for this test")
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("the output is UTF-8")
}

#[track_caller]
fn report(output: &Output, code: i32) -> Value {
    let stdout = text(&output.stdout);
    assert_eq!(
        output.status.code(),
        Some(code),
        "{stdout}{}",
        text(&output.stderr)
    );
    serde_json::from_str(stdout).expect("one JSON object")
}

#[test]
fn a_killed_and_restarted_manager_repeats_no_token() {
    let output = crash(&["--rounds", "20", "--seed", "7", "--crowd", "0", "--json"]);
    let report = report(&output, 0);
    assert!(output.stderr.is_empty(), "{}", text(&output.stderr));
    assert_eq!(report["restarts"], 20, "{report}");
    assert_eq!(report["token_regressions"], 0, "{report}");
    assert_eq!(report["seed"], 7, "{report}");
    assert!(report["grants"].as_u64() > Some(100), "{report}");
    // A life usually leaves the rest of a block unused, and the next one.
    let (block, threads) = (50_u32, 4);
    let mean = report["tokens_skipped_mean"].as_f64().unwrap();
    assert!(mean <= f64::from(2 * block), "{report}");
    // At worst, another block has been asked for already, and each thread was delayed while it
    // asked for one more. A life that is killed before its first grant adds its block to the gap.
    let barren = report["kills_before_a_grant"].as_u64().unwrap();
    let most = report["tokens_skipped_max"].as_u64().unwrap();
    assert!(
        most <= (3 + threads + barren) * u64::from(block),
        "{report}"
    );
    assert_eq!(report["passed"], true, "{report}");
}

#[test]
fn a_killed_manager_whose_table_grows_and_shrinks_repeats_no_token() {
    // A debug build is too slow to take more leases before it is killed.
    let crowd = if cfg!(debug_assertions) { 1000 } else { 3000 };
    let arguments = ["--rounds", "20", "--json", "--crowd", &crowd.to_string()];
    let report = report(&crash(&arguments), 0);
    assert_eq!(report["token_regressions"], 0, "{report}");
    let number = |name: &str| report[name].as_u64().unwrap();
    assert!(number("crowd_taken") > crowd * 2 / 3, "{report}");
    assert!(
        number("most_buckets") > 2 * number("fewest_buckets"),
        "{report}"
    );
    assert_eq!(report["passed"], true, "{report}");
}

#[test]
fn the_figures_are_printed_as_text_too() {
    let output = crash(&["--rounds", "2", "--block", "1000", "--crowd", "300"]);
    let printed = text(&output.stdout);
    assert!(output.status.success(), "{printed}");
    for words in [
        "blocks of 1000",
        "killed, and started again",
        "Nothing was violated.",
    ] {
        assert!(printed.contains(words), "{printed}");
    }
}

#[test]
fn a_child_that_cannot_grant_fails_the_run() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("tokens");
    fs::write(&path, "not a mark").unwrap();
    let output = crash(&["--rounds", "2", "--json", "--shard", path.to_str().unwrap()]);
    let report = report(&output, 1);
    assert!(
        text(&output.stderr).contains("is no reservation"),
        "{report}"
    );
    assert_eq!(report["passed"], false, "{report}");
    assert_eq!(fs::read_to_string(&path).unwrap(), "not a mark");
}

#[test]
fn a_reservation_that_is_not_there_is_a_bad_argument_that_says_what_to_do() {
    let refused = |arguments: &[&str], words: &str| {
        let output = crash(arguments);
        let printed = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{printed}");
        assert!(printed.contains(words), "{printed}");
    };
    refused(&["--reservation", "postgres"], "say where PostgreSQL is");
    refused(&["--server", "x"], "a file has none");
    if cfg!(feature = "etcd") {
        refused(&["--reservation", "etcd"], "say where etcd is");
    } else {
        refused(
            &["--reservation", "etcd", "--server", "x"],
            "--features cli,etcd",
        );
    }
}
