//! The command line from outside: its output and its exit codes. Real time.
//!
//! The feature `demo` builds the demo alone, so its tests come first. The others need the feature
//! `cli`.
#![cfg(feature = "demo")]

use std::process::{Command, Output};

fn tenure(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_tenure"))
        .args(arguments)
        .output()
        .expect("the binary was built for this test")
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("the output is UTF-8")
}

#[test]
fn the_demo_is_the_default_and_tells_both_endings() {
    both_endings(&tenure(&[]));
}

/// The story with a write that is lost, and the one with a write that is rejected.
fn both_endings(printed: &Output) -> (&str, &str) {
    let story = text(&printed.stdout);
    assert!(printed.status.success(), "{story}{}", text(&printed.stderr));
    let (unfenced, fenced) = story
        .split_once("2. With fencing")
        .expect("both tellings are there");
    assert!(
        unfenced.contains("balance 110, should be 135"),
        "B's write was not lost: {story}"
    );
    assert!(
        fenced.contains("balance 135, should be 135"),
        "something was lost in spite of the fence: {story}"
    );
    let rejection = fenced
        .lines()
        .find(|line| line.contains("REJECTED"))
        .expect("A's late write was rejected");
    let tokens: Vec<u64> = rejection
        .split_whitespace()
        .filter_map(|word| word.parse().ok())
        .collect();
    let [.., presented, highest] = tokens[..] else {
        panic!("the rejection names no tokens: {rejection}");
    };
    assert!(presented < highest, "{rejection}");
    (unfenced, fenced)
}

#[test]
fn a_pipe_gets_no_colour() {
    let printed = tenure(&["demo"]);
    assert!(printed.status.success());
    assert!(!printed.stdout.contains(&0x1b), "{}", text(&printed.stdout));
}

#[test]
#[cfg(not(feature = "cli"))]
fn the_demo_alone_says_how_to_get_the_other_commands() {
    let build = "cargo run --release --features cli";
    for arguments in [&["--help"][..], &["demo", "--help"]] {
        let output = tenure(arguments);
        assert!(output.status.success(), "{arguments:?}");
        assert!(text(&output.stdout).contains(build), "{arguments:?}");
    }
    for arguments in [&["stress"][..], &["demo", "--resource", "sqlite"]] {
        let output = tenure(arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
        assert!(text(&output.stderr).contains(build), "{arguments:?}");
    }
}

#[cfg(feature = "cli")]
mod all_commands {
    use serde_json::Value;

    use super::*;

    /// Runs `stress --json` and checks its exit code.
    fn stress(arguments: &[&str], code: i32) -> Value {
        let all = [&["stress", "--json"], arguments].concat();
        let output = tenure(&all);
        let stdout = text(&output.stdout);
        assert_eq!(
            output.status.code(),
            Some(code),
            "{stdout}{}",
            text(&output.stderr)
        );
        assert!(output.stderr.is_empty(), "{}", text(&output.stderr));
        serde_json::from_str(stdout).expect("one JSON object")
    }

    fn number(report: &Value, field: &str) -> f64 {
        report[field]
            .as_f64()
            .unwrap_or_else(|| panic!("no number {field} in {report}"))
    }

    #[track_caller]
    fn assert_zero(report: &Value, fields: &[&str]) {
        for field in fields {
            assert!(
                number(report, field).abs() < f64::EPSILON,
                "{field} in {report}"
            );
        }
    }

    /// Runs something for longer and longer, until enough has happened: the last report.
    fn until_enough(
        seconds: &[&str],
        run: impl Fn(&str) -> Value,
        enough: impl Fn(&Value) -> bool,
    ) -> Value {
        let (longest, shorter) = seconds.split_last().expect("a length");
        for seconds in shorter {
            let report = run(seconds);
            if enough(&report) {
                return report;
            }
        }
        run(longest)
    }

    const VIOLATIONS: [&str; 12] = [
        "phantoms",
        "exclusion_violations",
        "token_regressions",
        "early_expiries",
        "resurrections",
        "fifo_inversions",
        "lost_wakeups",
        "extra_wakes",
        "ghosts",
        "unexpected_errors",
        "unaccounted_leases",
        "leaked_leases",
    ];

    #[test]
    fn the_demo_tells_the_same_of_a_database_file() {
        // Without a value it is SQLite too.
        for arguments in [
            &["demo", "--resource", "sqlite"][..],
            &["demo", "--resource"],
        ] {
            let printed = tenure(arguments);
            let (unfenced, fenced) = both_endings(&printed);
            assert!(unfenced.contains("UPDATE fenced_values SET value = ?2 WHERE key = ?1"));
            assert!(fenced.contains("fenced_values.fence <= excluded.fence"));
        }
    }

    #[test]
    fn the_demo_tells_the_same_of_a_database_server_and_leaves_nothing_there() {
        let server = tenure_test_support::servers::Postgres::shared();
        let config = server.config();
        let printed = tenure(&["demo", "--resource", "postgres", "--postgres", &config]);
        let (unfenced, fenced) = both_endings(&printed);
        assert!(unfenced.contains("UPDATE fenced_values SET value = $2 WHERE key = $1"));
        assert!(fenced.contains("fenced_values.fence <= EXCLUDED.fence"));

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let left: i64 = runtime.block_on(async {
            let (client, connection) = tokio_postgres::connect(&config, tokio_postgres::NoTls)
                .await
                .unwrap();
            tokio::spawn(connection);
            let schemas = "SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'tenure\\_demo%'";
            client.query_one(schemas, &[]).await.unwrap().get(0)
        });
        assert_eq!(left, 0, "schemas of the demo");
    }

    #[test]
    fn a_demo_that_has_no_database_says_what_to_pass() {
        let binary = env!("CARGO_BIN_EXE_tenure");
        let mut command = Command::new(binary);
        command.args(["demo", "--resource", "postgres"]);
        let output = command.env_remove("TENURE_POSTGRES").output().unwrap();
        assert_eq!(output.status.code(), Some(2));
        let stderr = text(&output.stderr);
        assert!(
            stderr.contains("--postgres") && stderr.contains("TENURE_POSTGRES"),
            "{stderr}"
        );

        // The variable names a server that is not there: no process listens at this port.
        let no_server = "host=127.0.0.1 port=1 user=postgres";
        let output = command.env("TENURE_POSTGRES", no_server).output().unwrap();
        assert_eq!(output.status.code(), Some(1));
        let stderr = text(&output.stderr);
        assert!(
            stderr.contains("PostgreSQL") && stderr.contains("refused"),
            "{stderr}"
        );

        let output = tenure(&["demo", "--postgres", no_server]);
        assert_eq!(output.status.code(), Some(2), "{}", text(&output.stderr));
    }

    #[test]
    fn a_short_stress_run_violates_nothing_and_reports_every_figure() {
        let report = stress(&["--seconds", "1", "--seed", "1"], 0);
        assert_zero(&report, &VIOLATIONS);
        assert_zero(&report, &["lost_writes"]);
        for field in [
            "grants",
            "renewals",
            "expiries",
            "stale_writes_rejected",
            "sections",
            "pauses",
            "crashes",
            "grants_per_s",
            "p50_ns",
            "p99_ns",
            "p999_ns",
        ] {
            assert!(number(&report, field) > 0.0, "{field} in {report}");
        }
        assert!(number(&report, "max_expiry_lag_ms") >= 0.0);
        assert_eq!(report["seed"], 1);
        assert_eq!(report["passed"], true);
    }

    /// Runs a mode for a second, or longer on a slow machine, and makes the checks that all modes
    /// have in common.
    fn short_run(mode: &str, options: &[&str]) -> Value {
        const FIELDS: [&str; 6] = [
            "grants",
            "cancelled",
            "waited_grants",
            "pauses",
            "crashes",
            "revocations",
        ];
        let arguments = ["--mode", mode, "--threads", "2", "--keys", "12"];
        let run = |seconds: &str| {
            let options = [options, &["--seconds", seconds]].concat();
            stress(&[&arguments, &options[..]].concat(), 0)
        };
        let enough = |report: &Value| FIELDS.iter().all(|field| number(report, field) > 0.0);
        let report = until_enough(&["1", "4", "16"], run, enough);
        assert_zero(&report, &VIOLATIONS);
        assert_zero(&report, &["lost_writes"]);
        assert_eq!(report["mode"], mode);
        assert_eq!(report["passed"], true);
        for field in FIELDS {
            assert!(number(&report, field) > 0.0, "{field} in {report}");
        }
        let wakes = number(&report, "wakes_per_grant");
        assert!(wakes > 0.0 && wakes <= 1.0, "{report}");
        report
    }

    #[test]
    fn workers_that_wait_for_exclusive_leases_see_nothing_wrong() {
        let report = short_run("exclusive", &[]);
        assert_eq!(report["async"], false);
        assert!(number(&report, "sections") > 0.0, "{report}");
        assert_zero(&report, &["accompanied_leases"]);
    }

    #[test]
    fn leases_of_the_modes_that_allow_it_are_seen_beside_each_other() {
        for mode in ["shared", "semaphore"] {
            let report = short_run(mode, &[]);
            assert!(number(&report, "accompanied_leases") > 0.0, "{report}");
        }
    }

    #[test]
    fn sets_of_leases_see_nothing_wrong() {
        for mode in ["sessions", "multi"] {
            let report = short_run(mode, &[]);
            assert_zero(&report, &["accompanied_leases"]);
        }
    }

    #[test]
    fn all_modes_at_once_see_nothing_wrong() {
        let report = short_run("mixed", &[]);
        assert!(number(&report, "accompanied_leases") > 0.0, "{report}");
        assert!(number(&report, "accepted_writes") > 0.0, "{report}");
    }

    #[test]
    fn transactions_see_nothing_wrong_and_no_deadlock_stays() {
        let report = short_run("transactions", &[]);
        for field in [
            "commits",
            "aborts",
            "deadlocks",
            "accepted_writes",
            "range_locks",
        ] {
            assert!(number(&report, field) > 0.0, "{field} in {report}");
        }
    }

    /// Runs transactions until each of these counts, and each of their own, is above zero.
    fn run_transactions(options: &[&str], counts: &[&str]) {
        let own = [
            "range_locks",
            "position_locks",
            "early_unlocks",
            "aborts_by_handle",
            "restarts",
        ];
        let run = |seconds: &str| {
            let arguments = [
                "--mode",
                "transactions",
                "--threads",
                "2",
                "--seconds",
                seconds,
            ];
            stress(&[&arguments, options].concat(), 0)
        };
        let is_enough = |report: &Value| {
            own.iter()
                .chain(counts)
                .all(|count| number(report, count) > 0.0)
        };
        let report = until_enough(&["1", "4", "16"], run, is_enough);
        assert!(is_enough(&report), "{report}");
        assert_eq!(report["passed"], true);
    }

    #[test]
    fn transactions_over_ranges_see_nothing_wrong_on_one_manager() {
        // This seed chooses wound-wait.
        run_transactions(&["--keys", "12", "--seed", "4"], &["deadlocks"]);
    }

    #[test]
    fn transactions_follow_their_locks_across_nodes_under_wait_die_and_wound_wait() {
        for seed in ["0", "1"] {
            let counts = [
                "confirmed_after_a_move",
                "deadlocks",
                "splits",
                "merges",
                "crashes",
            ];
            run_transactions(&["--shards", "4", "--keys", "24", "--seed", seed], &counts);
        }
    }

    #[test]
    fn tasks_of_two_runtimes_share_one_manager() {
        for mode in ["exclusive", "mixed"] {
            let report = short_run(mode, &["--async"]);
            assert_eq!(report["async"], true);
        }
    }

    #[test]
    fn without_a_mode_no_worker_waits() {
        let report = stress(&["--seconds", "1"], 0);
        assert!(report["mode"].is_null(), "{report}");
        assert_zero(&report, &["waited_grants", "cancelled", "wakes_per_grant"]);
    }

    #[test]
    fn without_fencing_writes_are_lost_and_nothing_else_is_wrong() {
        let report = stress(
            &[
                "--threads",
                "4",
                "--keys",
                "8",
                "--seconds",
                "1",
                "--unfenced",
            ],
            0,
        );
        assert!(number(&report, "lost_writes") > 0.0, "{report}");
        assert_zero(&report, &VIOLATIONS);
        assert_zero(&report, &["stale_writes_rejected"]);
    }

    #[test]
    fn a_stress_run_on_a_database_file_loses_writes_only_without_fencing() {
        let run = [
            "--threads",
            "4",
            "--keys",
            "8",
            "--seconds",
            "2",
            "--resource",
        ];
        let report = stress(&run, 0);
        assert_eq!(report["resource"], "sqlite");
        assert_zero(&report, &VIOLATIONS);
        assert_zero(&report, &["lost_writes"]);
        for field in ["accepted_writes", "stale_writes_rejected", "expiries"] {
            assert!(number(&report, field) > 0.0, "{field} in {report}");
        }

        let report = stress(&[&run[..], &["sqlite", "--unfenced"]].concat(), 0);
        assert!(number(&report, "lost_writes") > 0.0, "{report}");
        assert_zero(&report, &VIOLATIONS);
        assert_zero(&report, &["stale_writes_rejected"]);
    }

    #[test]
    fn many_keys_are_all_held_at_once() {
        let report = stress(&["--threads", "2", "--keys", "200000", "--seconds", "2"], 0);
        assert_zero(&report, &VIOLATIONS);
        assert!(number(&report, "peak_leases") >= 200_000.0, "{report}");
        assert!(number(&report, "expiries") > 0.0, "{report}");
        if cfg!(target_os = "linux") {
            assert!(
                number(&report, "rss_bytes_per_lease_at_rest") > 0.0,
                "{report}"
            );
            assert!(
                number(&report, "rss_bytes_per_lease_peak")
                    >= number(&report, "rss_bytes_per_lease_at_rest"),
                "{report}"
            );
        }
    }

    #[test]
    fn a_short_soak_samples_each_second_and_draws_the_samples() {
        let directory = tempfile::tempdir().unwrap();
        let plot = directory.path().join("soak.svg");
        let kinds = [
            "try_acquire",
            "renew",
            "release",
            "exclusive",
            "shared",
            "semaphore",
            "sessions",
            "multi",
            "mingled",
        ];
        let run = |seconds: &str| {
            let arguments = ["--soak", "--threads", "3", "--seconds", seconds];
            stress(
                &[&arguments, &["--plot", plot.to_str().unwrap()][..]].concat(),
                0,
            )
        };
        let of = |report: &Value, kind: &str| number(&report["latency"][kind], "count");
        let samples = |report: &Value| report["samples"].as_array().map_or(0, Vec::len);
        let report = until_enough(&["5", "20", "80"], run, |report| {
            samples(report) > 1 && kinds.iter().all(|kind| of(report, kind) > 0.0)
        });
        assert_zero(&report, &VIOLATIONS);
        assert_zero(&report, &["lost_writes"]);
        assert_eq!(report["mode"], "mixed");
        assert_eq!(report["memory"]["judged"], false, "{report}");
        let samples = report["samples"].as_array().unwrap();
        assert!((2..=80).contains(&samples.len()), "{report}");
        for kind in kinds {
            let printed = &report["latency"][kind];
            let figures =
                ["p50_ns", "p99_ns", "p999_ns", "max_ns"].map(|name| number(printed, name));
            assert!(number(printed, "count") > 0.0, "{kind}: {printed}");
            assert!(figures[0] > 0.0 && figures.is_sorted(), "{kind}: {printed}");
            let counted: f64 = samples
                .iter()
                .filter_map(|sample| sample["latency"][kind]["count"].as_f64())
                .sum();
            assert!((counted - number(printed, "count")).abs() < 0.5, "{kind}");
        }
        for sample in samples {
            for field in ["heap_bytes", "manager_bytes", "buckets", "grants_per_s"] {
                assert!(number(sample, field) > 0.0, "{field} in {sample}");
            }
            assert!(number(sample, "heap_bytes") >= number(sample, "manager_bytes"));
            if cfg!(target_os = "linux") {
                assert!(number(sample, "resident_bytes") > number(sample, "heap_bytes"));
            }
        }
        let drawn = std::fs::read_to_string(plot).unwrap();
        assert!(drawn.starts_with("<svg") && drawn.trim_end().ends_with("</svg>"));
        for kind in kinds {
            assert!(drawn.contains(&format!("{kind}, µs")), "{kind}");
        }
        assert!(drawn.contains("<polyline"), "lines");
    }

    #[test]
    fn after_a_spike_buckets_go_and_a_second_one_takes_no_more() {
        let report = stress(&["--spike", "--keys", "20000", "--introspection"], 0);
        let stages = report["stages"].as_array().unwrap();
        let leases: Vec<f64> = stages.iter().map(|stage| number(stage, "leases")).collect();
        assert_eq!(leases, [0.0, 2e4, 1e3, 1e3, 2e4, 1e3, 1e3], "{report}");
        for stage in stages {
            let (buckets, leases) = (number(stage, "buckets"), number(stage, "leases"));
            assert!(buckets >= 2.0 * leases, "{stage}");
            assert!(buckets <= 32.0 * (leases + 400.0), "{stage}");
            assert!((number(stage, "names") - leases).abs() < 0.5, "{stage}");
        }
        for stage in &stages[1..] {
            assert!(number(stage, "cells") >= 20_000.0, "{stage}");
        }
        assert_eq!(report["passed"], true);

        let output = tenure(&["stress", "--spike", "--keys", "20000"]);
        let stdout = text(&output.stdout);
        assert!(output.status.success(), "{stdout}");
        assert!(stdout.contains("second spike"), "{stdout}");
        let verdict = "Nothing was violated.";
        assert!(stdout.trim_end().ends_with(verdict), "{stdout}");
    }

    #[test]
    fn leases_survive_shards_that_move_split_and_merge_and_nodes_that_crash() {
        let report = until_enough(
            &["1", "4", "16"],
            |seconds| stress(&["--shards", "64", "--seconds", seconds], 0),
            |report| number(report, "confirmed_after_a_move") > 0.0,
        );
        assert_zero(&report, &["violations"]);
        for field in [
            "moves",
            "splits",
            "merges",
            "crashes",
            "moved_leases",
            "confirmed_after_a_move",
        ] {
            assert!(number(&report, field) > 0.0, "{field} in {report}");
        }
    }

    #[test]
    fn a_plot_that_cannot_be_written_fails_before_the_run() {
        let begun = std::time::Instant::now();
        let output = tenure(&["stress", "--soak", "--plot", "/no such directory/soak.svg"]);
        assert_eq!(output.status.code(), Some(1));
        let stderr = text(&output.stderr);
        assert!(stderr.contains("--plot"), "{stderr}");
        // A soak takes twenty minutes.
        assert!(begun.elapsed() < std::time::Duration::from_secs(600));
    }

    #[test]
    fn the_table_ends_with_a_verdict() {
        let output = tenure(&["stress", "--seconds", "1", "--threads", "2"]);
        let stdout = text(&output.stdout);
        assert!(output.status.success(), "{stdout}");
        assert!(stdout.contains("leases granted"), "{stdout}");
        assert!(
            stdout.trim_end().ends_with("Nothing was violated."),
            "{stdout}"
        );
    }

    #[test]
    fn bad_arguments_exit_with_2_and_say_which_one() {
        let cases: [(&[&str], &str); 29] = [
            (&["--threads", "0"], "--threads"),
            (&["--keys", "0"], "--keys"),
            (&["--seconds", "0"], "--seconds"),
            (&["--ttl", "10us"], "--ttl"),
            (&["--ttl", "soon"], "--ttl"),
            (&["--pause", "an hour"], "--pause"),
            (&["--seed", "x"], "--seed"),
            (&["--mode", "friendly"], "--mode"),
            (&["--async"], "--mode"),
            (&["--mode", "shared", "--unfenced"], "--unfenced"),
            (&["--resource", "postgres"], "--resource"),
            (&["--mode", "shared", "--resource", "sqlite"], "--resource"),
            (&["--mode", "shared", "--keys", "100000"], "--keys"),
            (&["--mode", "mixed", "--keys", "5"], "--keys"),
            (&["--soak", "--keys", "5"], "--keys"),
            (&["--soak", "--mode", "shared"], "--mode"),
            (&["--soak", "--resource", "sqlite"], "--resource"),
            (&["--soak", "--seconds", "0"], "--seconds"),
            (&["--plot", "soak.svg"], "--soak"),
            (&["--spike", "--soak"], "--soak"),
            (&["--spike", "--keys", "5000"], "--keys"),
            (&["--spike", "--keys", "20000000"], "--keys"),
            (&["--introspection"], "--spike"),
            (&["--shards", "0"], "--shards"),
            (&["--shards", "4", "--mode", "shared"], "--mode"),
            (&["--shards", "4", "--async"], "--async"),
            (&["--shards", "4", "--resource", "sqlite"], "--resource"),
            (&["--shards", "4", "--unfenced"], "--unfenced"),
            (&["--shards", "4", "--keys", "100000"], "--keys"),
        ];
        for (arguments, named) in cases {
            let output = tenure(&[&["stress"], arguments].concat());
            assert_eq!(output.status.code(), Some(2), "{arguments:?}");
            assert!(output.stdout.is_empty(), "{arguments:?}");
            let stderr = text(&output.stderr);
            assert!(stderr.contains(named), "{arguments:?}: {stderr}");
        }
        assert_eq!(tenure(&["banana"]).status.code(), Some(2));
    }

    #[test]
    fn durations_have_all_units_and_the_error_of_a_bad_one_shows_some() {
        // Hours are read, and then too long for a run that waits for its last lease.
        for (option, value, printed) in [
            ("--ttl", "1h", "at most 60s"),
            ("--pause", "1d", "at most 3600s"),
            ("--ttl", "1 fortnight", "500ms, 30s, 5m or 1h"),
            ("--pause", "soon", "500ms, 30s, 5m or 1h"),
        ] {
            let output = tenure(&["stress", option, value]);
            let stderr = text(&output.stderr);
            assert_eq!(output.status.code(), Some(2), "{option} {value}: {stderr}");
            // The help breaks lines where it likes.
            let stderr = stderr.split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(stderr.contains(printed), "{option} {value}: {stderr}");
        }
        let output = tenure(&["stress", "--seconds", "1", "--pause", "0.01m"]);
        assert!(output.status.success(), "{}", text(&output.stderr));
    }

    #[test]
    fn the_error_of_a_bad_mode_lists_all_modes() {
        let output = tenure(&["stress", "--mode", "friendly"]);
        let stderr = text(&output.stderr);
        for mode in [
            "exclusive",
            "shared",
            "semaphore",
            "sessions",
            "multi",
            "mixed",
            "transactions",
        ] {
            assert!(stderr.contains(mode), "{mode}: {stderr}");
        }
    }
}

#[cfg(feature = "cli")]
mod remote {
    use std::io::{BufRead, BufReader, Write};
    use std::net::{SocketAddr, TcpListener, TcpStream};
    use std::thread;

    use super::{tenure, text};

    /// Acknowledges each `SET`, and has forgotten it by the next command.
    fn forget(mut stream: &TcpStream) {
        for line in BufReader::new(stream).lines().map_while(Result::ok) {
            let reply = match line.as_str() {
                "SET" => "+OK\r\n",
                "GET" => "$-1\r\n",
                "EVAL" | "EXISTS" => ":0\r\n",
                _ => continue,
            };
            if stream.write_all(reply.as_bytes()).is_err() {
                return;
            }
        }
    }

    fn forgetful_server() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("it is bound");
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                thread::spawn(move || forget(&stream));
            }
        });
        address
    }

    /// I3.
    #[test]
    fn a_lost_lock_fails_the_run_with_one_server_and_with_several() {
        let (one, other) = (forgetful_server(), forgetful_server());
        for servers in [format!("{one},{other}"), one.to_string()] {
            let line = format!(
                "stress --server {servers} --threads 1 --seconds 2 --ttl 60s --pause 1ms --json"
            );
            let output = tenure(&line.split(' ').collect::<Vec<_>>());
            let printed = text(&output.stdout);
            assert_eq!(output.status.code(), Some(1), "{printed}");
            let report: serde_json::Value = serde_json::from_str(printed).expect("JSON");
            assert!(report["lost_locks"].as_u64() > Some(0), "{printed}");
            let violation = report["violations"][0].as_str().unwrap_or_default();
            assert!(violation.contains("before its end"), "{printed}");
        }
    }
}
