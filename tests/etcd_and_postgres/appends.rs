//! The usual append to a stream writes its record, and nothing else.

use tenure::node::cluster::{Etcd, Postgres, SessionId, Store};
use tenure_test_support::servers;
use tenure_test_support::stores::LONG;

use crate::block_on;

const ME: SessionId = SessionId::new(1).unwrap();

/// Appends 20 records that compress well. Only the eleventh makes earlier ones obsolete.
fn append_around_a_base(store: &impl Store) {
    store.open_session(ME, LONG).unwrap();
    for number in 1..=20 {
        let keep_from = if number < 11 { 1 } else { 11 };
        let appended = store.append_record(ME, number, &vec![7; 20_000], keep_from);
        appended.unwrap();
    }
    let records = store.records(ME, 0).unwrap();
    let numbers: Vec<_> = records.iter().map(|(number, _)| *number).collect();
    assert_eq!(numbers, (11..=20).collect::<Vec<_>>());
}

#[test]
fn etcd_writes_the_start_of_a_stream_only_when_that_changes() {
    let server = servers::Etcd::start();
    let store = Etcd::new([server.endpoint()], "orders").unwrap();
    append_around_a_base(&store.timeout(LONG));
    let streams = block_on(async {
        let client = etcd_client::Client::connect([server.endpoint()], None).await;
        let all = Some(etcd_client::GetOptions::new().with_prefix());
        let prefix = "tenure-cluster/orders/streams/";
        client.unwrap().get(prefix, all).await.unwrap()
    });
    assert_eq!(streams.kvs()[0].version(), 2);
}

#[test]
fn postgres_compresses_no_record_and_deletes_only_for_a_base() {
    let server = servers::Postgres::start();
    server.psql(&[
        Postgres::CREATE_TABLES,
        // It leaves the tables alone.
        Postgres::CREATE_TABLES,
        "CREATE SEQUENCE deletes",
        "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
         PERFORM nextval('deletes'); RETURN NULL; END $$",
        "CREATE TRIGGER note BEFORE DELETE ON tenure_cluster_records EXECUTE FUNCTION note()",
    ]);
    let store = Postgres::new(server.config().parse().unwrap(), "orders").unwrap();
    append_around_a_base(&store.timeout(LONG));
    // The first record, and the base.
    assert_eq!(server.psql(&["SELECT nextval('deletes') - 1"]), "2");
    let shortest = "SELECT min(pg_column_size(record)) FROM tenure_cluster_records";
    assert_eq!(server.psql(&[shortest]), "20000");
}
