//! A commit that the primary shows and its synchronous standby lacks: no call acts on it, so a
//! failover loses nothing.

use std::thread;
use std::time::Duration;

use tenure::node::cluster::{self, SessionId, Store};
use tenure::recipes::{Once, once};
use tenure::reservation::{self, Reservation, ReservationError};
use tenure::resources::postgres as resource;
use tenure::{FencingToken, LockManager};
use tenure_test_support::servers::{Bypass, Replicated};
use tenure_test_support::stores::{
    LONG, SLOTS, TIMEOUT, assert_held, done, eventually, found, member, take,
};
use tokio::runtime::Runtime;
use tokio_postgres::{Client, Error, NoTls};

use crate::authority::{assert_corrupt, tokens};

/// No keep-alive is due during a test.
const TERM: Duration = Duration::from_secs(3600);

fn candidate(servers: &Replicated) -> reservation::Postgres {
    let options = reservation::Postgres::options(servers.url().parse().unwrap(), "orders");
    options.term(TERM).timeout(TIMEOUT).connect().unwrap()
}

fn holder(servers: &Replicated) -> reservation::Postgres {
    let mut holder = candidate(servers);
    holder.campaign(Duration::ZERO).unwrap();
    holder
}

fn store(servers: &Replicated) -> cluster::Postgres {
    let store = cluster::Postgres::new(servers.url().parse().unwrap(), "orders");
    store.unwrap().timeout(TIMEOUT)
}

/// I2.
fn blocks_rise(bypass: Bypass) {
    let servers = Replicated::start();
    let mut first = holder(&servers);
    let block = servers.fail_over_during(Some(bypass), || first.reserve(tokens(10)).unwrap());
    first.resign();
    assert!(holder(&servers).reserve(tokens(1)).unwrap().first() > block.last());
}

#[test]
fn blocks_rise_if_the_wait_for_the_standby_is_cancelled() {
    blocks_rise(Bypass::Cancel);
}

#[test]
fn blocks_rise_if_synchronous_commit_is_lowered_under_a_session() {
    blocks_rise(Bypass::Reload);
}

/// I1.
#[test]
fn a_shard_has_one_holder_if_the_wait_of_a_campaign_is_cancelled() {
    let servers = Replicated::start();
    holder(&servers).resign();
    let mut first = candidate(&servers);
    let won = servers.fail_over_during(Some(Bypass::Cancel), || first.campaign(Duration::ZERO));
    won.unwrap();
    let second = candidate(&servers).campaign(Duration::ZERO);
    assert!(
        matches!(second, Err(ReservationError::Held { .. })),
        "{second:?}"
    );
}

#[test]
fn a_candidate_reports_the_loss_of_a_mark_only_if_the_standby_had_it() {
    let servers = Replicated::start();
    holder(&servers).resign();
    servers.commit_without_standby("UPDATE tenure_reservations SET mark = 100");
    let mut first = candidate(&servers);
    servers.fail_over();
    first.campaign(Duration::ZERO).unwrap();
    first.reserve(tokens(10)).unwrap();

    let mut second = candidate(&servers);
    second.campaign(Duration::ZERO).unwrap_err();
    let lose = "UPDATE tenure_reservations SET mark = 9";
    servers.standby.psql(&[lose]);
    assert_corrupt(&second.campaign(Duration::ZERO));
}

/// Else the promoted standby would end the session while its member still grants (I1).
#[test]
fn a_keep_alive_whose_wait_is_cancelled_is_not_lost() {
    let servers = Replicated::start();
    let (store, session) = (store(&servers), SessionId::new(7).unwrap());
    store.open_session(session, TERM).unwrap();
    let renewed = ["SELECT renewed FROM tenure_cluster_sessions"];
    let before = servers.primary.psql(&renewed);
    servers.fail_over_during(Some(Bypass::Cancel), || {
        store.keep_alive(session, TERM).unwrap();
    });
    assert_ne!(servers.standby.psql(&renewed), before);
}

#[test]
fn a_read_returns_no_entry_that_the_standby_lacks() {
    let servers = Replicated::start();
    let store = store(&servers);
    store.append(1, b"entry", 0).unwrap();
    servers.commit_without_standby(
        "UPDATE tenure_clusters SET last_index = 2; INSERT INTO tenure_cluster_log VALUES ('orders', 2, 'lost')",
    );
    let changes = servers.fail_over_during(None, || store.read(1).unwrap());
    assert_eq!((changes.last, changes.entries), (1, vec![]));
}

/// A split raises the epoch. If the store forgot that, the next owner would grant the same tokens
/// (I2).
fn a_member_keeps_its_epochs(bypass: Bypass) {
    let servers = Replicated::start();
    found(store(&servers));
    let member = done(
        member(store(&servers), "a")
            .lose_locks_on_crash()
            .shards(1)
            .term(TERM)
            .join(),
    );
    done(member.served());
    let (tokens, version) = (take(&[&member], 4), member.routes().version());
    let (split, seen) = servers.fail_over_during(Some(bypass), || {
        let split = member.split(0..SLOTS / 2, SLOTS / 2..SLOTS);
        let newer = || Some(member.routes().version()).filter(|current| *current > version);
        (split, eventually(newer))
    });
    assert!(store(&servers).read(0).unwrap().last >= seen);
    done(split);
    assert_held(&[&member], &tokens);
}

#[test]
fn a_member_keeps_its_epochs_if_the_primary_restarts_during_an_append() {
    a_member_keeps_its_epochs(Bypass::Restart);
}

#[test]
fn a_member_keeps_its_epochs_if_synchronous_commit_is_lowered() {
    a_member_keeps_its_epochs(Bypass::Reload);
}

/// Makes the call until it succeeds, each time on a new connection.
fn retry<T, E>(servers: &Replicated, mut call: impl AsyncFnMut(&mut Client) -> Result<T, E>) -> T {
    let runtime = Runtime::new().unwrap();
    let url = servers.url() + "?target_session_attrs=read-write";
    eventually(|| {
        runtime.block_on(async {
            let (mut client, connection) = tokio_postgres::connect(&url, NoTls).await.ok()?;
            tokio::spawn(resource::drive(connection, drop));
            call(&mut client).await.ok()
        })
    })
}

/// Pays from a process of its own until it has a receipt.
fn pay(servers: &Replicated, receipt: &str) -> String {
    let once = Once::new(&LockManager::new(), "payments", LONG);
    retry(servers, async |client| {
        let paid = once.run_in_postgres(client, "order", async |_, _| {
            Ok::<_, Error>(receipt.to_owned())
        });
        paid.await
    })
}

fn an_outcome_is_kept(bypass: Bypass) {
    let servers = Replicated::start();
    servers.primary.psql(&[once::postgres::CREATE_TABLE]);
    let receipt = servers.fail_over_during(Some(bypass), || pay(&servers, "first"));
    assert_eq!(pay(&servers, "second"), receipt);
}

#[test]
fn a_caller_that_waited_for_another_process_gets_no_outcome_that_the_standby_lacks() {
    let servers = Replicated::start();
    servers.primary.psql(&[once::postgres::CREATE_TABLE]);
    let sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    // It commits without the standby, as soon as another caller waits for its row.
    let other = "DO $$ BEGIN
        INSERT INTO once_outcomes (name, key, token, outcome) VALUES ('payments', 'order', 1, 'lost');
        WHILE NOT EXISTS (SELECT FROM pg_locks WHERE NOT granted) LOOP PERFORM pg_sleep(0.01); END LOOP;
    END $$";
    let receipt = thread::scope(|scope| {
        let other = scope.spawn(|| servers.commit_without_standby(other));
        eventually(|| (servers.primary.psql(&[sleeping]) == "1").then_some(()));
        let caller = scope.spawn(|| pay(&servers, "first"));
        other.join().unwrap();
        servers.fail_over_during(None, || caller.join().unwrap())
    });
    assert_eq!(pay(&servers, "second"), receipt);
}

#[test]
fn a_retry_gets_no_outcome_that_the_standby_lacks() {
    an_outcome_is_kept(Bypass::Terminate);
}

#[test]
fn an_outcome_is_kept_if_synchronous_commit_is_lowered() {
    an_outcome_is_kept(Bypass::Reload);
}

/// The call presents the token 34 to a row that has seen 33, on a connection that `retry` drives
/// (I6).
fn a_fence_is_kept(bypass: Bypass, call: impl AsyncFn(&Client, FencingToken) -> bool + Sync) {
    let servers = Replicated::start();
    let row = "INSERT INTO fenced_values VALUES ('key', '1', 33)";
    servers.primary.psql(&[resource::CREATE_TABLE, row]);
    let token = FencingToken::new(34).unwrap();
    servers.fail_over_during(Some(bypass), || {
        retry(&servers, async |client| {
            call(client, token).await.then_some(()).ok_or(())
        });
    });
    let fence = servers.standby.psql(&["SELECT fence FROM fenced_values"]);
    assert_eq!(fence, "34");
}

#[test]
fn the_fence_of_a_read_is_kept_if_synchronous_commit_is_lowered() {
    a_fence_is_kept(Bypass::Reload, async |client, token| {
        resource::read::<String>(client, "key", token).await.is_ok()
    });
}

#[test]
fn the_fence_of_a_write_is_kept_if_synchronous_commit_is_lowered() {
    a_fence_is_kept(Bypass::Reload, async |client, token| {
        resource::write(client, "key", token, &"2").await.is_ok()
    });
}

#[test]
fn the_fence_of_an_update_is_kept_if_synchronous_commit_is_lowered() {
    a_fence_is_kept(Bypass::Reload, async |client, token| {
        resource::update(client, "key", token, &"2").await.is_ok()
    });
}

#[test]
fn the_fence_of_a_write_is_kept_if_the_wait_for_the_standby_is_cancelled() {
    a_fence_is_kept(Bypass::Cancel, async |client, token| {
        resource::write(client, "key", token, &"2").await.is_ok()
    });
}

/// The retried write changes nothing, so a trigger drops it, and the value is read back.
#[test]
fn a_write_that_is_stored_already_waits_for_the_standby() {
    let servers = Replicated::start();
    let trigger = "CREATE TRIGGER suppress BEFORE UPDATE ON fenced_values
        FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()";
    servers.primary.psql(&[resource::CREATE_TABLE, trigger]);
    servers.commit_without_standby("INSERT INTO fenced_values VALUES ('key', '2', 34)");
    let token = FencingToken::new(34).unwrap();
    servers.fail_over_during(Some(Bypass::Reload), || {
        retry(&servers, async |client| {
            resource::write(client, "key", token, &"2").await
        });
    });
    let fence = servers.standby.psql(&["SELECT fence FROM fenced_values"]);
    assert_eq!(fence, "34");
}

fn a_record_outlasts_a_failover(bypass: Bypass) {
    let servers = Replicated::start();
    let (writer, session) = (store(&servers), SessionId::new(7).unwrap());
    writer.open_session(session, TERM).unwrap();
    writer.append_record(session, 1, b"first", 0).unwrap();
    servers.fail_over_during(Some(bypass), || {
        writer.append_record(session, 2, b"second", 0).unwrap();
    });
    assert_eq!(store(&servers).records(session, 0).unwrap().len(), 2);
}

#[test]
fn a_record_outlasts_a_failover_if_the_wait_for_the_standby_is_cancelled() {
    a_record_outlasts_a_failover(Bypass::Cancel);
}

#[test]
fn a_record_outlasts_a_failover_if_synchronous_commit_is_lowered() {
    a_record_outlasts_a_failover(Bypass::Reload);
}

#[test]
fn no_record_is_read_that_the_standby_lacks() {
    let servers = Replicated::start();
    let (reader, session) = (store(&servers), SessionId::new(7).unwrap());
    reader.read(0).unwrap();
    servers.commit_without_standby(
        "INSERT INTO tenure_cluster_records VALUES ('orders', 7, 1, 'lost')",
    );
    assert_eq!(
        servers.fail_over_during(None, || reader.records(session, 0).unwrap()),
        []
    );
}
