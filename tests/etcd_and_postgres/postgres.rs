//! `reservation::Postgres` against a real `PostgreSQL`, which each test starts itself.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tenure::reservation::conformance::{self, Failure, Options};
use tenure::reservation::{ConnectError, Postgres, PostgresOptions, Reservation, ReservationError};
use tenure_test_support::servers::{self, Control};
use tokio::runtime::Runtime;
use tokio_postgres::{Client, Config};

use crate::authority::{
    self, Backend, SLACK, TERM, TIMEOUT, assert_corrupt, assert_unavailable, backend_error, tokens,
    winner,
};

/// One shard, in a table of its own.
struct Shard {
    server: Arc<servers::Postgres>,
    table: String,
}

impl Shard {
    fn of(server: Arc<servers::Postgres>) -> Self {
        let table = servers::unique("Tokens");
        Self { server, table }
    }

    fn config(&self) -> Config {
        self.server.config().parse().unwrap()
    }

    fn options(&self) -> PostgresOptions {
        self.options_through(self.config())
    }

    fn options_through(&self, config: Config) -> PostgresOptions {
        Postgres::options(config, "the shard")
            .table(&self.table)
            .term(TERM)
            .timeout(TIMEOUT)
    }

    fn raw_client(&self) -> RawClient {
        let runtime = Runtime::new().unwrap();
        let client = runtime.block_on(crate::connect(&self.server.config()));
        RawClient { runtime, client }
    }

    /// Updates the row, bypassing the backend.
    fn set(&self, what: &str) {
        let statement = format!("UPDATE \"{}\" SET {what}", self.table);
        self.raw_client().run(&statement);
    }

    fn mark(&self) -> i64 {
        let statement = format!("SELECT mark FROM \"{}\"", self.table);
        let RawClient { runtime, client } = self.raw_client();
        let row = runtime.block_on(client.query_one(&statement, &[])).unwrap();
        row.get(0)
    }
}

/// A shard on the shared server, which no test kills or pauses.
fn shared() -> Shard {
    Shard::of(servers::Postgres::shared())
}

fn own() -> Shard {
    Shard::of(Arc::new(servers::Postgres::start()))
}

impl Backend for Shard {
    type Client = Postgres;

    fn open(&self, name: &str) -> Result<Postgres, ReservationError> {
        self.options().name(name).connect().map_err(backend_error)
    }

    fn open_through(&self, port: u16) -> Postgres {
        let config = format!("host=127.0.0.1 port={port} user=postgres dbname=postgres");
        let options = self.options_through(config.parse().unwrap());
        options.term(Duration::from_secs(20)).connect().unwrap()
    }

    fn port(&self) -> u16 {
        self.server.port()
    }

    fn server(&self) -> &dyn Control {
        &*self.server
    }
}

/// A client that bypasses the backend.
struct RawClient {
    runtime: Runtime,
    client: Client,
}

impl RawClient {
    /// The text that a query returns.
    fn ask(&self, query: &str) -> String {
        let row = self.runtime.block_on(self.client.query_one(query, &[]));
        row.unwrap().get(0)
    }

    fn run(&self, statements: &str) {
        self.runtime
            .block_on(self.client.batch_execute(statements))
            .unwrap();
    }
}

authority::backend_tests!();

#[test]
fn all_that_every_reservation_promises_is_kept() -> Result<(), Failure> {
    let shard = shared();
    let term = Duration::from_millis(1500);
    conformance::run(&Options::elected(term).slack(SLACK).rounds(8), || {
        let options = shard.options().term(term);
        options.connect().map_err(backend_error)
    })
}

#[test]
fn a_waiting_candidate_sends_few_requests() {
    authority::a_waiting_candidate_sends_few_requests(&shared());
}

#[test]
fn a_row_that_looks_free_and_cannot_be_taken_is_reported() {
    let shard = shared();
    winner(&shard, "first").resign();
    let table = &shard.table;
    shard.raw_client().run(&format!(
        "CREATE FUNCTION \"{table}_f\"() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$; \
         CREATE TRIGGER t BEFORE UPDATE ON \"{table}\" FOR EACH ROW EXECUTE FUNCTION \"{table}_f\"()"
    ));
    let mut client = shard.open("second").unwrap();
    let reason = assert_unavailable(client.campaign(Duration::from_secs(60)));
    assert!(reason.contains("trigger"), "{reason}");
}

#[test]
fn a_holder_that_has_lost_its_row_gets_an_error() {
    let shard = shared();
    let takeovers = [
        // Another candidate took it over, or the time is over and none did.
        "incarnation = 'robber', expires = clock_timestamp() + interval '1 minute'",
        "expires = clock_timestamp()",
    ];
    for call in 0..2 {
        for takeover in takeovers {
            let mut holder = winner(&shard, "holder");
            holder.reserve(tokens(1)).unwrap();
            let mark = shard.mark();
            shard.set(takeover);
            let result = match call {
                0 => holder.keep_alive().map(drop),
                _ => holder.reserve(tokens(1)).map(drop),
            };
            assert_eq!(result, Err(ReservationError::Lost), "{takeover}");
            assert_eq!(shard.mark(), mark);
            // Its resignation does not affect another holder.
            holder.resign();
            let timeout = Duration::ZERO;
            let next = shard.open("next").unwrap().campaign(timeout);
            assert_eq!(next.is_err(), takeover.contains("robber"), "{next:?}");
            shard.set("expires = clock_timestamp()");
        }
    }
}

#[test]
fn a_mark_that_makes_no_sense_is_corrupt_and_left_as_it_is() {
    let shard = shared();
    let mut holder = winner(&shard, "holder");
    let last = holder.reserve(tokens(100)).unwrap().last();
    // It fell: a client that has seen it reports that.
    shard.set("mark = 99");
    assert_corrupt(&holder.reserve(tokens(1)));
    holder.resign();
    assert_corrupt(&holder.campaign(Duration::ZERO));
    assert_eq!(shard.mark(), 99);

    let table = &shard.table;
    let unchecked = format!("ALTER TABLE \"{table}\" DROP CONSTRAINT \"{table}_mark_check\"");
    shard.raw_client().run(&unchecked);
    shard.set("mark = -5");
    assert_corrupt(&shard.open("another"));
    assert_eq!(shard.mark(), -5);

    // The holder continues once the high-water mark is repaired by hand, above all tokens so far.
    shard.set("mark = 200");
    holder.campaign(Duration::ZERO).unwrap();
    assert!(holder.reserve(tokens(1)).unwrap().first() > last);
    // A client that has seen a row does not create it again when it is gone.
    shard.raw_client().run(&format!("DELETE FROM \"{table}\""));
    assert_eq!(holder.reserve(tokens(1)), Err(ReservationError::Lost));
    assert_corrupt(&holder.campaign(Duration::ZERO));
    let count = format!("SELECT count(*)::text FROM \"{table}\"");
    assert_eq!(shard.raw_client().ask(&count), "0");
}

#[test]
fn a_table_of_somebody_elses_is_corrupt() {
    let _server = servers::Postgres::shared();
    for columns in [
        "shard text PRIMARY KEY, value text",
        "shard text PRIMARY KEY, mark text, holder text, incarnation text, expires timestamptz",
        "shard text, mark bigint, holder text, incarnation text, expires timestamptz",
    ] {
        let shard = shared();
        shard
            .raw_client()
            .run(&format!("CREATE TABLE \"{}\" ({columns})", shard.table));
        let mut opened = shard.open("holder");
        // The last lacks only what is needed for making a row.
        if let Ok(client) = &mut opened {
            assert_corrupt(&client.campaign(Duration::ZERO));
        } else {
            assert_corrupt(&opened);
        }
    }
}

#[test]
fn the_statement_to_run_by_hand_makes_a_table_that_will_do() {
    let shard = shared();
    let by_hand =
        Postgres::CREATE_TABLE.replace("tenure_reservations", &format!("\"{}\"", shard.table));
    shard.raw_client().run(&by_hand);
    let mut holder = winner(&shard, "holder");
    assert_eq!(holder.reserve(tokens(2)).unwrap().first().get(), 1);
    holder.resign();
}

#[test]
fn many_at_once_may_make_the_table() {
    let shard = shared();
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| shard.open("one of many").unwrap());
        }
    });
}

/// A trigger puts a setting of the session into the holder's name, where others see it.
#[test]
fn commits_are_durable_even_where_the_default_is_otherwise() {
    let _server = servers::Postgres::shared();
    for (default, kept) in [
        ("off", "on"),
        ("local", "on"),
        ("remote_apply", "remote_apply"),
    ] {
        let shard = shared();
        let mut config = shard.config();
        config.options(format!("-c synchronous_commit={default}"));
        let mut holder = shard.options_through(config).connect().unwrap();
        let table = &shard.table;
        shard.raw_client().run(&format!(
            "CREATE FUNCTION \"{table}_f\"() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
             NEW.holder := current_setting('synchronous_commit'); RETURN NEW; END $$; \
             CREATE TRIGGER t BEFORE UPDATE ON \"{table}\" FOR EACH ROW EXECUTE FUNCTION \"{table}_f\"()"
        ));
        holder.campaign(Duration::ZERO).unwrap();
        let held = shard.open("another").unwrap().campaign(Duration::ZERO);
        let holder = kept.to_owned();
        assert_eq!(held, Err(ReservationError::Held { holder }));
    }
}

#[test]
fn a_server_that_is_read_only_says_where_to_go() {
    let shard = shared();
    winner(&shard, "first").resign();
    let mut config = shard.config();
    config.options("-c default_transaction_read_only=on");
    let mut standby = shard.options_through(config).connect().unwrap();
    let reason = assert_unavailable(standby.campaign(Duration::ZERO));
    assert!(reason.contains("primary"), "{reason}");
}

/// The client connects to the first host that answers, and a standby does.
#[test]
fn the_server_that_can_be_written_to_is_found_behind_a_standby_and_after_a_failover() {
    let primary = own();
    let standby = primary.server.standby();
    let ports = [standby.port(), primary.port()];
    let hosts = format!(
        "host=127.0.0.1,127.0.0.1 port={},{} user=postgres dbname=postgres",
        ports[0], ports[1]
    );
    let open = || primary.options_through(hosts.parse().unwrap()).connect();
    let mut first = open().unwrap();
    first.campaign(Duration::ZERO).unwrap();
    let last = first.reserve(tokens(10)).unwrap().last();
    // Replication is asynchronous.
    let copy = Shard {
        server: Arc::new(standby),
        table: primary.table.clone(),
    };
    let began = Instant::now();
    let written = primary
        .raw_client()
        .ask("SELECT pg_current_wal_lsn()::text");
    let follower = copy.raw_client();
    while follower.ask("SELECT pg_last_wal_replay_lsn()::text") < written {
        assert!(began.elapsed() < SLACK, "the standby does not follow");
        std::thread::sleep(Duration::from_millis(5));
    }

    primary.server.kill();
    // A program that starts in the middle of the failover opens its shard all the same.
    let mut second = open().unwrap();
    let reason = assert_unavailable(second.campaign(Duration::ZERO));
    assert!(reason.contains("primary"), "{reason}");
    copy.server.promote();
    second.campaign(TERM + SLACK).unwrap();
    assert!(second.reserve(tokens(1)).unwrap().first() > last);
    assert_eq!(first.keep_alive(), Err(ReservationError::Lost));
    second.resign();
}

#[test]
fn the_error_of_a_role_that_may_not_use_the_table_names_the_grant() {
    let shard = shared();
    winner(&shard, "first").resign();
    let role = servers::unique("role").to_lowercase();
    let table = &shard.table;
    let raw_client = shard.raw_client();
    raw_client.run(&format!(
        "CREATE ROLE {role} LOGIN; GRANT SELECT ON \"{table}\" TO {role}"
    ));
    let mut config = shard.config();
    config.user(&role);
    let mut client = shard.options_through(config).connect().unwrap();
    match client.campaign(Duration::ZERO) {
        Err(ReservationError::Storage { reason }) => assert!(reason.contains("grant"), "{reason}"),
        other => panic!("{other:?}"),
    }
    // It needs no more than that, and may not create tables.
    raw_client.run(&format!("GRANT INSERT, UPDATE ON \"{table}\" TO {role}"));
    client.campaign(Duration::ZERO).unwrap();
    client.reserve(tokens(1)).unwrap();
    client.resign();
}

#[test]
fn a_row_that_is_locked_does_not_keep_a_call_for_longer_than_its_limit() {
    let shard = shared();
    let mut holder = shard.open("holder").unwrap();
    holder.campaign(Duration::ZERO).unwrap();
    let other = shard.raw_client();
    let lock = format!("BEGIN; SELECT 1 FROM \"{}\" FOR UPDATE", shard.table);
    other.run(&lock);
    authority::assert_unavailable_in_time(|| holder.reserve(tokens(1)));
    other.run("ROLLBACK");
    // Within its term still, if this machine is not too slow for that.
    match holder.reserve(tokens(1)) {
        Ok(_) | Err(ReservationError::Lost) => {}
        other => panic!("{other:?}"),
    }
}

#[test]
fn options_that_cannot_work_are_refused_before_anything_is_asked() {
    let nowhere = || -> Config { "host=127.0.0.1 port=9 user=app".parse().unwrap() };
    let options = || Postgres::options(nowhere(), "shard");
    for microseconds in [0, 99_000, 1_000_500, 90_000_000_000] {
        let refused = options()
            .term(Duration::from_micros(microseconds))
            .connect();
        assert!(
            matches!(refused, Err(ConnectError::Term { .. })),
            "{microseconds}"
        );
    }
    let refused = options().timeout(Duration::from_secs(10)).connect();
    assert!(matches!(refused, Err(ConnectError::Timeout { .. })));
    for refused in [
        options().name("").connect(),
        options().table("a.b.c").connect(),
        Postgres::options(nowhere(), "").connect(),
    ] {
        assert!(
            matches!(refused, Err(ConnectError::Name { .. })),
            "{refused:?}"
        );
    }
    let nobody = options().timeout(Duration::from_millis(200)).connect();
    assert_unavailable(nobody.map_err(backend_error));
}

#[test]
fn it_prints_no_password() {
    let mut config = shared().config();
    config.password("opensesame");
    let options = Postgres::options(config, "shard");
    assert!(!format!("{options:?}").contains("opensesame"));
}
