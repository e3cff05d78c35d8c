//! The child and its server are both killed. Real time.
//!
//! The child is this test program, started again for the same test.

use std::io::Write;
use std::process::Command;
use std::time::Duration;
use std::{env, io, thread};

use tenure_test_support::servers::{self, Control};
use tenure_test_support::timeout::TIMEOUT;

use super::lives::{End, Ledger};
use super::{CHILD, run_child};
use crate::cli;

/// The arguments of the child, one on each line.
const ARGUMENTS: &str = "TENURE_TEST_CHILD";
const ROUNDS: u32 = 8;

/// Grants until it is killed, if this process is a child.
fn grants_as_child() -> bool {
    let Ok(arguments) = env::var(ARGUMENTS) else {
        return false;
    };
    // The test harness has not ended its line.
    io::stdout().write_all(b"\n").unwrap();
    match cli::read(["tenure", CHILD].into_iter().chain(arguments.lines())).unwrap() {
        cli::Command::CrashChild(shard) => run_child(&shard).unwrap(),
        other => panic!("{other:?}"),
    }
}

/// Moments that differ in each round, and are the same in each run.
fn moment(round: u32, longest: Duration) -> Duration {
    longest * (round * 61 % 100) / 100
}

/// Kills the child in each round, and the server in every other, while the child grants.
fn kill_both(reservation: &str, address: &str, server: &dyn Control) {
    let mut child = Command::new(env::current_exe().unwrap());
    child.args([thread::current().name().unwrap(), "--exact", "--nocapture"]);
    let arguments = format!("--reservation={reservation}\n--server={address}\n--shard=crash");
    child.env(ARGUMENTS, arguments + "\n--crowd=0");
    let mut ledger = Ledger::default();
    for round in 0..ROUNDS {
        thread::scope(|scope| {
            let mut longest = Duration::from_millis(300);
            if round % 2 == 1 {
                scope.spawn(|| {
                    thread::sleep(moment(round + 7, Duration::from_secs(1)));
                    server.kill();
                    server.restart();
                });
                // Up to and beyond the time when the server is back.
                longest *= 10;
            }
            let end = End::KillAfterGrant(moment(round, longest));
            ledger.live(&mut child, end, TIMEOUT).unwrap();
        });
    }
    let end = End::Ask(Duration::from_millis(200));
    ledger.live(&mut child, end, TIMEOUT).unwrap();
    assert!(ledger.is_clean(), "{ledger:?}");
    assert_eq!(ledger.unbegun_lives, 0, "{ledger:?}");
    assert!(ledger.grants > u64::from(ROUNDS), "{ledger:?}");
}

#[test]
fn a_manager_on_postgres_repeats_no_token_when_it_and_its_server_are_killed() {
    if !grants_as_child() {
        let server = servers::Postgres::start();
        kill_both("postgres", &server.config(), &server);
    }
}

#[cfg(feature = "etcd")]
#[test]
fn a_manager_on_etcd_repeats_no_token_when_it_and_its_server_are_killed() {
    if !grants_as_child() {
        let server = servers::Etcd::start();
        kill_both("etcd", &server.endpoint(), &server);
    }
}
