//! A dump of a reservation's table, and of fenced rows with their triggers.

use std::num::NonZeroU64;
use std::time::Duration;

use tenure::reservation::{Postgres, Reservation, ReservationError};
use tenure::resources::postgres::{self, NO_TOKEN};
use tenure_test_support::servers;
use tokio::runtime::Runtime;
use tokio_postgres::{Client, Config, NoTls};

use crate::{bytes, token};

pub(crate) async fn connect(config: &Config) -> Client {
    let (client, connection) = config.connect(NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Loads the dump into a database of its own, and calls `test` with it.
pub(crate) fn with_the_dump(file: &str, test: impl FnOnce(&Runtime, &Config)) {
    let server = servers::Postgres::shared();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unwrap();
    let all: Config = server.config().parse().unwrap();
    let name = servers::unique("released");
    let mut config = all.clone();
    config.dbname(&name);
    let dump = String::from_utf8(bytes(file)).unwrap();
    runtime.block_on(async {
        let create = format!("CREATE DATABASE {name}");
        connect(&all).await.batch_execute(&create).await.unwrap();
        connect(&config).await.batch_execute(&dump).await.unwrap();
    });
    test(&runtime, &config);
    runtime.block_on(async {
        let drop = format!("DROP DATABASE {name} WITH (FORCE)");
        connect(&all).await.batch_execute(&drop).await.unwrap();
    });
}

#[test]
fn a_reservation_in_postgresql_goes_on_above_the_old_mark() {
    with_the_dump("format-1/postgres.sql", |runtime, config| {
        // As if the old holder had died just now.
        runtime.block_on(async {
            let end = "UPDATE tenure_reservations SET expires = clock_timestamp() + interval '2 s'";
            assert_eq!(connect(config).await.execute(end, &[]).await.unwrap(), 1);
        });
        let mut shard = Postgres::options(config.clone(), "orders")
            .connect()
            .unwrap();
        let held = shard.campaign(Duration::ZERO).unwrap_err();
        let holder = "node 7".to_owned();
        assert_eq!(held, ReservationError::Held { holder });
        shard.campaign(Duration::from_secs(60)).unwrap();
        assert_eq!(shard.reserve(NonZeroU64::MIN).unwrap().first().get(), 1001);
    });
}

#[test]
fn fenced_rows_of_postgresql_are_read_and_their_triggers_hold() {
    with_the_dump("format-1/postgres.sql", |runtime, config| {
        runtime.block_on(async {
            let client = connect(config).await;
            let late = postgres::write(&client, "account/7", token(33), &"110").await;
            assert_eq!(late.unwrap_err().stale().unwrap().highest, token(34));
            let value: Option<String> = postgres::read(&client, "account/7", token(34))
                .await
                .unwrap();
            assert_eq!(value.as_deref(), Some("125"));
            // A writer without a token, and one that presents a stale one in a statement of its
            // own.
            let plain = "UPDATE fenced_values SET value = '110'";
            let refused = client.execute(plain, &[]).await.unwrap_err();
            assert_eq!(refused.code().unwrap().code(), NO_TOKEN);
            let late = "UPDATE fenced_values SET value = '110', fence = 33 WHERE key = 'account/7'";
            let refused = client.execute(late, &[]).await.unwrap_err();
            assert_eq!(postgres::stale(&refused).unwrap().highest, token(34));
            postgres::write(&client, "account/7", token(35), &"135")
                .await
                .unwrap();
            // A key that was read under a token and never written.
            let late = postgres::read::<Option<String>>(&client, "account/8", token(34)).await;
            assert!(late.unwrap_err().stale().is_some());
        });
    });
}
