//! The command line takes all that it took in 0.4.0, and its JSON has the same keys. Real time.

use std::process::{Command, Output};

use serde_json::Value;

fn tenure(arguments: &str) -> Output {
    let arguments = arguments.split_whitespace();
    let output = Command::new(env!("CARGO_BIN_EXE_tenure"))
        .args(arguments)
        .output();
    output.expect("the binary was built for this test")
}

/// Runs each line, which must not be refused with exit code 2. Its verdict is for other tests: 1
/// says that leases ended late, and a busy machine is enough for that.
fn accepts(lines: &str) {
    for line in lines.lines().map(str::trim) {
        let output = tenure(line);
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(
            matches!(output.status.code(), Some(0 | 1)),
            "tenure {line}: {told}"
        );
        assert!(!output.stdout.is_empty(), "tenure {line}: {told}");
    }
}

/// Runs a command that prints JSON, which must have these keys.
pub(crate) fn tells(line: &str, keys: &str) {
    let output = tenure(line);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| {
        panic!(
            "tenure {line}: {error}: {}",
            String::from_utf8_lossy(&output.stderr)
        )
    });
    for key in keys.split_whitespace() {
        assert!(
            report.get(key).is_some(),
            "tenure {line}: no {key} in {report}"
        );
    }
}

#[test]
fn help_and_version_are_told() {
    accepts(
        "--help
        -h
        --version
        -V
        help stress
        demo --help
        stress --help
        crash -h
        serve --help
        run --help
        locks --help",
    );
}

#[test]
fn the_demo_takes_its_options() {
    accepts(
        "demo --resource memory
        demo --resource sqlite
        demo --resource",
    );
}

#[test]
fn stress_takes_its_options() {
    accepts(
        "stress --threads 2 --keys 8 --seconds 1 --seed 7 --ttl 20ms --pause 100ms --json
        stress --threads 2 --seconds 1 --ttl 20ms --pause 0.1s
        stress --threads 2 --seconds 1 --ttl 1.5s --pause 300000us
        stress --threads 2 --seconds 1 --resource memory
        stress --threads 2 --seconds 1 --resource sqlite
        stress --threads 4 --keys 8 --seconds 1 --unfenced
        stress --threads 1 --seconds 1 --mode exclusive
        stress --threads 1 --seconds 1 --mode shared
        stress --threads 1 --seconds 1 --mode semaphore
        stress --threads 1 --seconds 1 --mode sessions
        stress --threads 1 --seconds 1 --mode multi
        stress --threads 1 --seconds 1 --mode transactions
        stress --threads 1 --seconds 1 --mode mixed --async
        stress --shards 8 --threads 1 --keys 16 --seconds 1 --seed 7 --ttl 20ms --pause 60ms
        stress --spike --keys 10000 --introspection",
    );
    let directory = tempfile::tempdir().unwrap();
    let plot = directory.path().join("soak.svg");
    accepts(&format!(
        "stress --soak --seconds 2 --threads 1 --plot {}",
        plot.display()
    ));
}

#[test]
fn crash_takes_its_options() {
    let directory = tempfile::tempdir().unwrap();
    let shard = directory.path().join("shard");
    accepts(&format!(
        "crash --rounds 2 --seconds 60 --seed 7 --reservation file --shard {} --block 20 --keys 4 --crowd 10 \
         --threads 2 --json",
        shard.display()
    ));
}

#[test]
fn reports_have_the_keys_that_programs_read() {
    let counted = "accepted_writes accompanied_leases async cancelled churn_s clock_lag_ms crashes early_expiries \
                   exclusion_violations expiries extra_wakes fifo_inversions fill_s ghosts grants grants_per_s keys \
                   lapsed_sections late_expiries late_releases leaked_leases lost_wakeups lost_writes manager_bytes \
                   max_expiry_lag_ms mode p50_ns p999_ns p99_ns passed pause_ms pauses peak_leases refusals releases \
                   renewals resource resurrections revocations rss_bytes_per_lease_at_rest rss_bytes_per_lease_peak \
                   seconds sections seed stale_writes_rejected threads timer_lag_ms token_regressions ttl_ms \
                   unaccounted_leases unexpected_errors unfenced violations waited_grants wakes_per_grant \
                   aborts commits deadlocks lost_locks aborts_by_handle early_unlocks phantoms position_locks \
                   range_locks";
    tells("stress --seconds 1 --threads 2 --json", counted);
    tells(
        "stress --seconds 2 --threads 1 --soak --json",
        &format!("{counted} latency memory samples soak tolerance warnings"),
    );
    tells(
        "stress --spike --keys 10000 --json",
        "cell_bytes_kept introspection keys other_bytes passed spike stages threads violations",
    );
    tells(
        "stress --shards 8 --mode transactions --threads 1 --seconds 1 --json",
        "aborts aborts_by_handle called_off_moves commits confirmed_after_a_move crashes deadlocks details \
         early_unlocks grants keys late_releases lost_locks merges mode moved_leases moves nodes passed pause_ms \
         pauses position_locks raised_epochs range_locks refusals refused_exports releases renewals restarts seconds \
         seed shards splits threads ttl_ms violations",
    );
    tells(
        "crash --rounds 2 --json",
        "block crowd crowd_taken fewest_buckets first_grant_ms_max first_grant_ms_median grants keys \
         kills_before_a_grant most_buckets passed reservation restarts rounds seconds seed threads \
         token_regressions tokens_skipped_max tokens_skipped_mean torn_lines unbegun_lives unexpected_errors \
         violations",
    );
}
