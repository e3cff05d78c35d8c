//! The system's own clocks, in a process whose `Instant` can be stopped (`monotonic.c`). Real time.

use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use tenure::LockManager;
#[cfg(feature = "node")]
use tenure::node::{Node, Routing};
use tenure::recipes::{Quorum, QuorumError};
use tenure_test_support::setup::{HOUR, SECOND};

const PRELOADED: &str = "TENURE_TEST_PRELOADED";

/// Runs `body` in a process of its own, in which [`suspend`] works.
fn on_a_machine_that_sleeps(test: &str, body: fn()) {
    if env::var_os(PRELOADED).is_some() {
        return body();
    }
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let [source, library] = ["monotonic.c", "monotonic.so"].map(|name| directory.path().join(name));
    fs::write(&source, include_str!("monotonic.c")).unwrap();
    let mut compiler = Command::new("cc");
    compiler
        .args(["-shared", "-fPIC", "-o"])
        .args([&library, &source]);
    assert!(compiler.status().unwrap().success());
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", &format!("suspend::system::{test}")])
        .env("LD_PRELOAD", library)
        .env(PRELOADED, "1")
        .output();
    let report = String::from_utf8(output.unwrap().stdout).unwrap();
    assert!(report.contains("1 passed"), "{report}");
}

fn suspend(seconds: u64) {
    thread::sleep(Duration::new(seconds, 777));
}

/// The next leader ends a durable lock by its own clock, and so does the shard of a client's lock.
#[test]
#[cfg(feature = "node")]
fn each_node_counts_a_suspension() {
    on_a_machine_that_sleeps("each_node_counts_a_suspension", || {
        let builder = || Node::builder("test", Routing::Ranges);
        let builders = [builder().with_term(), builder().coordinating(), builder()];
        assert_counted(builders.map(|builder| builder.build().unwrap()));
    });
}

#[test]
#[cfg(all(feature = "node", feature = "tokio"))]
fn a_node_in_tokio_counts_a_suspension() {
    use tokio::runtime::Builder;

    on_a_machine_that_sleeps("a_node_in_tokio_counts_a_suspension", || {
        let flavors = [Builder::new_current_thread(), Builder::new_multi_thread()];
        assert_counted(flavors.map(|mut runtime| {
            let runtime = runtime.enable_time().build().unwrap();
            let _entered = runtime.enter();
            let builder = Node::builder("test", Routing::Ranges);
            builder.tokio_time().build().unwrap()
        }));
    });
}

#[cfg(feature = "node")]
fn assert_counted<const N: usize>(nodes: [Node; N]) {
    let before = nodes.each_ref().map(Node::precise_now);
    suspend(1);
    for (at, node) in nodes.into_iter().enumerate() {
        let counted = node.precise_now().saturating_duration_since(before[at]);
        assert!(counted > SECOND / 2, "node {at}: {counted:?}");
    }
}

#[test]
fn the_lease_of_a_quorum_counts_a_suspension() {
    on_a_machine_that_sleeps("the_lease_of_a_quorum_counts_a_suspension", || {
        let quorum = Quorum::new(vec![LockManager::new()]);
        let mut long = quorum.try_acquire("long", HOUR).wait().unwrap();
        let before = long.deadline();
        let mut attempts = (0..60).map(|_| quorum.try_acquire("short", SECOND).wait());
        let mut short = attempts.find_map(Result::ok).unwrap();
        suspend(2);
        assert!(!short.is_live() && short.deadline() <= Instant::now());
        assert_eq!(short.renew().wait(), Err(QuorumError::Lost));
        assert!(long.is_live() && long.deadline() + SECOND < before);
        long.renew().wait().unwrap();
        assert!(long.deadline() + SECOND > before);
    });
}
