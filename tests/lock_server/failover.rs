//! A cluster on a `PostgreSQL` primary that shows commits which its synchronous standby lacks. Real
//! time.

use tenure_test_support::servers::{Bypass, Postgres, Replicated};

use super::cluster::{ask, found, postgres_url};
use super::options::{Launch, flags};
use super::{Nil, text, wait_until};

/// No keep-alive is due during a test, and a lock of an hour is still written.
const TERM: &str = "600s";

fn node(store: &str, term: &str) -> Launch {
    flags(&["--cluster", "test", "--shards", "1"]).flags(&["--store", store, "--term", term])
}

/// I1.
fn a_lock_outlasts_a_failover(bypass: Bypass) {
    let servers = Replicated::start();
    found("test", &servers.url(), "");
    let first = node(&servers.url(), TERM).start();
    let mut client = first.client();
    ask(&mut client, "SET earlier a");
    let granted = servers.fail_over_during(Some(bypass), || client.ask("SET job a NX PX 3600000"));
    assert_eq!(granted, text("OK"));

    let second = node(&servers.url(), TERM).start();
    first.end();
    assert_eq!(ask(&mut second.client(), "SET job b NX"), Nil);
}

#[test]
fn a_lock_outlasts_a_failover_if_the_primary_restarts_during_its_commit() {
    a_lock_outlasts_a_failover(Bypass::Restart);
}

#[test]
fn a_lock_outlasts_a_failover_if_the_backend_of_its_commit_is_terminated() {
    a_lock_outlasts_a_failover(Bypass::Terminate);
}

#[test]
fn a_lock_outlasts_a_failover_if_the_wait_for_the_standby_is_cancelled() {
    a_lock_outlasts_a_failover(Bypass::Cancel);
}

#[test]
fn a_lock_outlasts_a_failover_if_synchronous_commit_is_lowered() {
    a_lock_outlasts_a_failover(Bypass::Reload);
}

/// Nodes with different suffixes would grant a lock in two shards (I1).
#[test]
fn a_node_does_not_rely_on_settings_that_the_standby_lacks() {
    let servers = Replicated::start();
    servers.primary.psql(&[
        "CREATE TABLE tenure_cluster (name text PRIMARY KEY, value bytea NOT NULL)",
        tenure::node::cluster::Postgres::CREATE_TABLES,
    ]);
    found("test", &servers.url(), "");
    servers.commit_without_standby(
        "INSERT INTO tenure_cluster VALUES
            ('test/token-suffix', ':token'), ('test/shards', '1 shards, format 2'), ('test/access', 'without')",
    );
    let node = || node(&servers.url(), TERM);
    // A start may fail while the store does.
    let first = servers.fail_over_during(None, || node().run());
    let _first = first.unwrap_or_else(|_| node().start());
    node()
        .flags(&["--token-suffix", ":fence"])
        .exits(1, "has the token suffix");
}

/// The last owner's final commit is unanswered. The next one reads its head, and can't commit until
/// a failover undoes it.
#[test]
fn the_loss_of_a_head_that_was_only_read_does_not_stop_a_node() {
    let server = Postgres::start();
    found("test", &postgres_url(&server), "");
    let first = node(&postgres_url(&server), "2s").start();
    assert_eq!(ask(&mut first.client(), "SET job a NX"), text("OK"));
    first.kill();
    // The head ends in the number of the next part.
    let move_head = |by: i32| {
        format!(
            "UPDATE tenure_cluster SET value = set_byte(value, length(value) - 1, get_byte(value, length(value) - 1) + {by})
            WHERE name = 'test/journal/0/head'"
        )
    };
    let refuse =
        "ALTER TABLE tenure_cluster ADD CONSTRAINT away CHECK (name NOT LIKE '%/head') NOT VALID";
    server.psql(&[&move_head(1), refuse]);
    let mut launch = node(&postgres_url(&server), "2s");
    let second = launch.start();
    wait_until(|| launch.log().contains("can't be opened"));
    let allow = "ALTER TABLE tenure_cluster DROP CONSTRAINT away";
    server.psql(&["BEGIN", allow, &move_head(-1), "COMMIT"]);
    assert_eq!(ask(&mut second.client(), "SET job b NX"), Nil);
}
