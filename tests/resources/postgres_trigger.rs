//! PostgreSQL: the trigger, for writers that do not use the crate's statements.

use tenure::resources::postgres::{
    CREATE_CHECK, CREATE_TRIGGERS, FENCE_FORGOTTEN, NO_TOKEN, STALE_TOKEN, read, stale, write,
};
use tenure::{FencingToken, StaleToken};
use tokio_postgres::Error;
use tokio_postgres::types::ToSql;

use crate::postgres::{KEY, Writer, begin};
use crate::scenarios::{Access, Number, number, resource_tests};
use crate::token;

/// Presents its token, and has no condition in its statements.
struct Presenting(Writer);

fn refusal(error: &Error) -> StaleToken {
    stale(error).unwrap_or_else(|| panic!("{error:?}"))
}

impl Number for Presenting {
    fn read(&mut self, access: Access, token: FencingToken) -> Result<u64, StaleToken> {
        if access == Access::Unfenced {
            return self.0.read(access, token);
        }
        self.0.run(async |client| {
            let raise = "INSERT INTO fenced_values (key, fence) VALUES ($1, $2)
                ON CONFLICT (key) DO UPDATE SET fence = EXCLUDED.fence RETURNING value";
            let row = client.query_one(raise, &[&KEY, &token.as_i64()]).await;
            row.map(|row| number(row.get::<_, Option<String>>(0)))
                .map_err(|error| refusal(&error))
        })
    }

    fn write(&mut self, access: Access, token: FencingToken, new: u64) -> Result<(), StaleToken> {
        if access == Access::Unfenced {
            return self.0.write(access, token, new);
        }
        self.0.run(async |client| {
            let plain = "INSERT INTO fenced_values (key, value, fence) VALUES ($1, $2, $3)
                ON CONFLICT (key) DO UPDATE SET value = EXCLUDED.value, fence = EXCLUDED.fence";
            let text = new.to_string();
            let row: [&(dyn ToSql + Sync); 3] = [&KEY, &text, &token.as_i64()];
            let written = client.execute(plain, &row).await;
            written.map(drop).map_err(|error| refusal(&error))
        })
    }
}

fn triggers() -> String {
    format!("{CREATE_CHECK};{CREATE_TRIGGERS}")
}

fn begin_presenting(access: Access) -> impl Fn() -> Presenting {
    let connect = if access == Access::Fenced {
        begin(&triggers())
    } else {
        begin("")
    };
    move || Presenting(connect())
}

resource_tests!(with_the_triggers, begin_presenting);

#[test]
fn the_triggers_refuse_every_writer_that_presents_no_token() {
    begin(&triggers())().run(async |client| {
        write(client, KEY, token(34), &"1").await.unwrap();
        for (statement, state) in [
            ("UPDATE fenced_values SET value = '2'", NO_TOKEN),
            (
                "UPDATE fenced_values SET value = '2', fence = 33",
                STALE_TOKEN,
            ),
            ("UPDATE fenced_values SET value = '2', fence = 0", NO_TOKEN),
            (
                "UPDATE fenced_values SET value = '2', fence = -35",
                NO_TOKEN,
            ),
            (
                "UPDATE fenced_values SET value = '2', fence = NULL",
                NO_TOKEN,
            ),
            ("DELETE FROM fenced_values", FENCE_FORGOTTEN),
            ("TRUNCATE fenced_values", FENCE_FORGOTTEN),
            ("INSERT INTO fenced_values VALUES ('new', '1', 0)", NO_TOKEN),
            (
                "INSERT INTO fenced_values VALUES ('new', '1', NULL)",
                NO_TOKEN,
            ),
            (
                "INSERT INTO fenced_values VALUES ('account/7', '2', 34)
                 ON CONFLICT (key) DO UPDATE SET value = EXCLUDED.value",
                NO_TOKEN,
            ),
            (
                "INSERT INTO fenced_values VALUES ('account/7', '2', 33)
                 ON CONFLICT (key) DO UPDATE SET value = EXCLUDED.value, fence = EXCLUDED.fence",
                STALE_TOKEN,
            ),
            (
                "MERGE INTO fenced_values USING (VALUES (33)) AS by (token) ON key = 'account/7'
                 WHEN MATCHED THEN UPDATE SET value = '2', fence = by.token",
                STALE_TOKEN,
            ),
        ] {
            let error = client.execute(statement, &[]).await.unwrap_err();
            let said = error.as_db_error().unwrap();
            assert_eq!(said.code().code(), state, "{statement}: {said}");
            assert!(said.hint().is_some(), "{statement}: {said}");
            assert_eq!(stale(&error).is_some(), state == STALE_TOKEN, "{statement}");
            let kept: Option<String> = read(client, KEY, token(34)).await.unwrap();
            assert_eq!(kept.as_deref(), Some("1"), "{statement}");
        }
        for statement in [
            "UPDATE fenced_values SET value = '2', fence = 34",
            "UPDATE fenced_values SET value = '3', fence = 35",
            "INSERT INTO fenced_values VALUES ('new', '1', 9223372036854775807)",
        ] {
            let changed = client.execute(statement, &[]).await;
            assert_eq!(changed.unwrap(), 1, "{statement}");
        }
        let row = client.query_one("SELECT max(fence), min(fence) FROM fenced_values", &[]);
        let row = row.await.unwrap();
        assert_eq!((row.get(0), row.get(1)), (i64::MAX, 35_i64));
    });
}

#[test]
fn the_refusal_names_both_tokens_in_words_and_for_programs() {
    begin(&triggers())().run(async |client| {
        write(client, KEY, token(34), &"1").await.unwrap();
        let late = client.execute("UPDATE fenced_values SET fence = 33", &[]);
        let error = late.await.unwrap_err();
        let refused = refusal(&error);
        assert_eq!((refused.presented, refused.highest), (token(33), token(34)));
        let said = error.as_db_error().unwrap();
        assert!(said.message().contains("33 is stale: token 34"), "{said}");
    });
}

/// The trigger function needs only the column `fence`, whatever the other columns and the key are.
#[test]
fn the_triggers_fit_any_table_with_the_column() {
    begin(&triggers())().run(async |client| {
        let triggers = CREATE_TRIGGERS.replace("fenced_values", "accounts");
        let table = "CREATE TABLE accounts (id int, owner text, fence bigint NOT NULL DEFAULT 0);
             INSERT INTO accounts VALUES (7, 'alice')";
        client.batch_execute(table).await.unwrap();
        client.batch_execute(&triggers).await.unwrap();
        let blind = client
            .execute("UPDATE accounts SET owner = 'bob'", &[])
            .await;
        assert_eq!(
            blind.unwrap_err().as_db_error().unwrap().code().code(),
            NO_TOKEN
        );
        let seeing = "UPDATE accounts SET owner = 'bob', fence = $1 WHERE id = 7";
        assert_eq!(client.execute(seeing, &[&34_i64]).await.unwrap(), 1);
        assert!(stale(&client.execute(seeing, &[&33_i64]).await.unwrap_err()).is_some());
    });
}

/// PostgreSQL moves a row by a `DELETE` and an `INSERT`, which must not look like a row that is
/// deleted.
#[test]
fn a_row_may_move_to_another_partition_under_its_token() {
    let partitioned = "
        CREATE TABLE accounts (id int, region text, fence bigint NOT NULL) PARTITION BY LIST (region);
        CREATE TABLE accounts_east PARTITION OF accounts FOR VALUES IN ('east');
        CREATE TABLE accounts_west PARTITION OF accounts FOR VALUES IN ('west')";
    begin(&triggers())().run(async |client| {
        let triggers = CREATE_TRIGGERS.replace("fenced_values", "accounts");
        client.batch_execute(partitioned).await.unwrap();
        client.batch_execute(&triggers).await.unwrap();
        let add = "INSERT INTO accounts SELECT id, 'east', 33 FROM generate_series(1, 3) AS id";
        assert_eq!(client.execute(add, &[]).await.unwrap(), 3);
        let state = async |statement: &str| match client.execute(statement, &[]).await {
            Ok(changed) => Ok(changed),
            Err(error) => {
                let said = error.as_db_error().expect("the server said it");
                Err(said.code().code().to_owned())
            }
        };
        let refused = |code: &str| Err(code.to_owned());

        let moves = "UPDATE accounts SET region = 'west', fence = 34";
        assert_eq!(state(moves).await, Ok(3));
        let late = "UPDATE accounts SET region = 'east', fence = 33";
        assert_eq!(state(late).await, refused(STALE_TOKEN));
        let blind = "UPDATE accounts SET region = 'east'";
        assert_eq!(state(blind).await, refused(NO_TOKEN));

        // A row that was changed or moved is no easier to delete, in the same transaction either.
        for begun in [
            "UPDATE accounts SET fence = 34 WHERE id = 1",
            "UPDATE accounts SET region = 'east', fence = 35 WHERE id = 1",
        ] {
            client.batch_execute("BEGIN").await.unwrap();
            assert_eq!(state(begun).await, Ok(1));
            let delete = "DELETE FROM accounts WHERE id = 1";
            assert_eq!(state(delete).await, refused(FENCE_FORGOTTEN));
            client.batch_execute("ROLLBACK").await.unwrap();
            assert_eq!(state(delete).await, refused(FENCE_FORGOTTEN));
        }
        // Nor is one whose update another trigger has dropped.
        let suppresses = "CREATE TRIGGER z_min_update BEFORE UPDATE ON accounts
            FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()";
        client.batch_execute(suppresses).await.unwrap();
        client.batch_execute("BEGIN").await.unwrap();
        let nothing = "UPDATE accounts SET fence = 34 WHERE id = 1";
        assert_eq!(state(nothing).await, Ok(0));
        let delete = "DELETE FROM accounts WHERE id = 1";
        assert_eq!(state(delete).await, refused(FENCE_FORGOTTEN));
        client.batch_execute("ROLLBACK").await.unwrap();

        let kept = "SELECT count(*), min(fence), max(fence) FROM accounts_west";
        let row = client.query_one(kept, &[]).await.unwrap();
        assert_eq!(
            (row.get(0), row.get(1), row.get(2)),
            (3_i64, 34_i64, 34_i64)
        );
    });
}
