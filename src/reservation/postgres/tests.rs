use super::*;

#[test]
fn what_is_printed_names_the_shard_and_no_password() {
    let config: tokio_postgres::Config = "host=db user=me password=hunter2".parse().unwrap();
    let options = Postgres::options(config, "orders/7");
    let options = options.table("app.tokens").name("node 3");
    let postgres = Postgres {
        client: options.clone().client().unwrap(),
    };
    for printed in [format!("{options:?}"), format!("{postgres:?}")] {
        for part in ["Postgres", "tokens", "orders/7", "node 3"] {
            assert!(printed.contains(part), "{printed} does not say {part}");
        }
        assert!(!printed.contains("hunter2"), "{printed}");
    }
}

#[test]
fn the_statement_to_run_by_hand_is_the_one_that_is_run() {
    let run = ReservationSql::of(TABLE).create_table;
    assert_eq!(run, Postgres::CREATE_TABLE);
}
