//! The size of the answers in which a store returns the records of a stream.

use tenure::node::cluster::{Etcd, MAX_VALUE, Postgres, SessionId, Store};
use tenure_test_support::servers::{self, unique};
use tenure_test_support::stores::LONG;

const ME: SessionId = SessionId::new(1).unwrap();

/// A stream has them in this order when a base follows some deltas.
fn long_records_after_short_ones_come_in_small_pages(store: &impl Store) {
    store.open_session(ME, LONG).unwrap();
    let length = |number| if number <= 9 { 1 } else { MAX_VALUE };
    for number in 1..=24 {
        let record = vec![number as u8; length(number)];
        store.append_record(ME, number, &record, 0).unwrap();
    }
    let mut last = 0;
    while last < 24 {
        let page = store.records(ME, last).unwrap();
        let bytes: usize = page.iter().map(|(_, record)| record.len()).sum();
        assert!((1..=8 << 20).contains(&bytes), "{bytes} after {last}");
        for (number, record) in page {
            last += 1;
            assert_eq!(number, last);
            assert!(record == vec![number as u8; length(number)]);
        }
    }
    assert!(store.records(ME, last).unwrap().is_empty());
    store.close_session(ME).unwrap();
    store.remove_stream(ME).unwrap();
}

#[test]
fn a_page_of_etcd_has_8_mib_at_most() {
    let server = servers::Etcd::start();
    let store = Etcd::new([server.endpoint()], "orders").unwrap();
    long_records_after_short_ones_come_in_small_pages(&store.timeout(LONG));
}

#[test]
fn a_page_of_postgres_has_8_mib_at_most() {
    let server = servers::Postgres::shared();
    let store = Postgres::new(server.config().parse().unwrap(), &unique("pages")).unwrap();
    long_records_after_short_ones_come_in_small_pages(&store.timeout(LONG));
}
