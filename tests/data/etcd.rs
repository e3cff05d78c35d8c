//! A shard's keys in etcd.

use std::num::NonZeroU64;
use std::time::Duration;

use etcd_client::{Client, PutOptions};
use tenure::reservation::{Etcd, Reservation, ReservationError};
use tenure_test_support::servers;

use crate::json;

#[test]
fn a_reservation_in_etcd_goes_on_above_the_old_mark() {
    // A separate server: the keys have to keep their names.
    let server = servers::Etcd::start();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let mut client = Client::connect([server.endpoint()], None).await.unwrap();
        // The old holder died just now: its key is still there, until its lease ends.
        let lease = client.lease_grant(2, None).await.unwrap().id();
        for (key, value) in json("format-1/etcd.json").as_object().unwrap() {
            let leader = key.ends_with("leader");
            let options = leader.then(|| PutOptions::new().with_lease(lease));
            client
                .put(key.as_str(), value.as_str().unwrap(), options)
                .await
                .unwrap();
        }
    });
    let mut shard = Etcd::options([server.endpoint()], "orders")
        .connect()
        .unwrap();
    let held = shard.campaign(Duration::ZERO).unwrap_err();
    let holder = "node 7".to_owned();
    assert_eq!(held, ReservationError::Held { holder });
    shard.campaign(Duration::from_secs(60)).unwrap();
    assert_eq!(shard.reserve(NonZeroU64::MIN).unwrap().first().get(), 1001);
}
