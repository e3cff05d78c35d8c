//! PostgreSQL: writes that the database accepts and does not do.

use tenure::resources::ResourceError;
use tenure::resources::postgres::{read, update, write};
use tenure_test_support::servers::unique;
use tokio_postgres::types::private::BytesMut;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};
use tokio_postgres::{Client, Error};

use crate::postgres::{KEY, begin};
use crate::scenarios::stale;
use crate::token;

const RETURNS_NULL: &str = "
    CREATE FUNCTION drops() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'";

#[track_caller]
fn assert_ignored<T>(answer: Result<T, ResourceError<Error>>) {
    let error = answer.map(drop).expect_err("nothing was written");
    let text = error.to_string();
    assert!(
        text.contains("row-level security") && text.contains("trigger"),
        "{text}"
    );
    assert_eq!(error.stale(), None);
}

#[test]
fn a_write_that_a_trigger_drops_is_an_error_that_names_triggers() {
    begin(RETURNS_NULL)().run(async |client| {
        write(client, KEY, token(33), &"1").await.unwrap();
        let trigger = "CREATE TRIGGER drops BEFORE INSERT OR UPDATE ON fenced_values
            FOR EACH ROW EXECUTE FUNCTION drops()";
        client.batch_execute(trigger).await.unwrap();
        assert_ignored(update(client, KEY, token(34), &"2").await);
        assert_ignored(write(client, KEY, token(34), &"2").await);
        assert_ignored(read::<String>(client, KEY, token(34)).await);
        assert_ignored(write(client, "new", token(34), &"2").await);
        // A stale token is still called stale, and a missing row missing.
        let late = write(client, KEY, token(32), &"2").await;
        assert_eq!(stale(late).unwrap_err().highest, token(33));
        let missing = update(client, "new", token(34), &"2").await;
        assert!(!missing.unwrap());
    });
}

#[test]
fn an_update_that_a_rule_drops_is_an_error() {
    begin("")().run(async |client| {
        write(client, KEY, token(33), &"1").await.unwrap();
        let rule = "CREATE RULE closed AS ON UPDATE TO fenced_values DO INSTEAD NOTHING";
        client.batch_execute(rule).await.unwrap();
        assert_ignored(update(client, KEY, token(34), &"2").await);
    });
}

/// Tables that were partitioned by hand have such triggers: the row is written, and none is
/// counted.
#[test]
fn a_trigger_that_writes_the_row_elsewhere_does_so_once() {
    let partitions = "
        CREATE TABLE part (CHECK (key LIKE 'account%')) INHERITS (fenced_values);
        CREATE FUNCTION redirects() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN INSERT INTO part VALUES (NEW.*); RETURN NULL; END';
        CREATE TRIGGER redirects BEFORE INSERT ON fenced_values
            FOR EACH ROW EXECUTE FUNCTION redirects()";
    begin(partitions)().run(async |client| {
        write(client, KEY, token(34), &"1").await.unwrap();
        let rows = client.query("SELECT fence FROM part", &[]).await.unwrap();
        assert_eq!(rows.len(), 1);
    });
}

/// PostgreSQL has such a trigger itself. It drops only writes of the stored value.
#[test]
fn a_write_that_changes_nothing_is_done_though_a_trigger_drops_it() {
    for kind in ["text", "json", "jsonb"] {
        let suppresses = format!(
            "ALTER TABLE fenced_values ALTER value TYPE {kind} USING value::{kind};
             CREATE TRIGGER z_min_update BEFORE UPDATE ON fenced_values
                FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()"
        );
        begin(&suppresses)().run(async |client| {
            // As parameters of these types are sent, without a crate for JSON.
            let set = "INSERT INTO fenced_values (key, value, fence) VALUES ($1, '1', 33)";
            client.execute(set, &[&KEY]).await.unwrap();
            for _ in 0..2 {
                let seen = read::<Raw>(client, KEY, token(34)).await;
                let value = seen.unwrap().expect("it was written");
                write(client, KEY, token(34), &value).await.unwrap();
                assert!(update(client, KEY, token(34), &value).await.unwrap());
                let emptied = None::<Raw>;
                write(client, "new", token(34), &emptied).await.unwrap();
            }
            let late = write(client, KEY, token(33), &None::<Raw>).await;
            assert_eq!(stale(late).unwrap_err().highest, token(34));
        });
    }
}

/// A value of any type, as it goes over the wire.
#[derive(Debug)]
struct Raw(Vec<u8>);

impl<'a> FromSql<'a> for Raw {
    fn from_sql(_: &Type, raw: &'a [u8]) -> Result<Self, Box<dyn std::error::Error + Sync + Send>> {
        Ok(Self(raw.to_vec()))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

impl ToSql for Raw {
    fn to_sql(
        &self,
        _: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        out.extend_from_slice(&self.0);
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}

/// A role of the test's own: the servers' first user bypasses all policies.
async fn become_a_plain_role(client: &Client) -> String {
    let row = client.query_one("SELECT current_schema()::text", &[]);
    let schema: String = row.await.unwrap().get(0);
    let role = unique("plain");
    let statements = format!(
        "ALTER TABLE fenced_values ENABLE ROW LEVEL SECURITY;
         CREATE ROLE {role};
         GRANT USAGE ON SCHEMA {schema} TO {role};
         GRANT SELECT, INSERT, UPDATE ON fenced_values TO {role};
         SET ROLE {role}"
    );
    client.batch_execute(&statements).await.unwrap();
    role
}

async fn drop_role(client: &Client, role: &str) {
    let statements = format!("RESET ROLE; DROP OWNED BY {role}; DROP ROLE {role}");
    client.batch_execute(&statements).await.unwrap();
}

/// `write` and `read` insert, so PostgreSQL itself reports the missing privilege.
async fn assert_upserts_are_denied(client: &Client) {
    for refused in [
        write(client, KEY, token(34), &"2").await,
        read::<String>(client, KEY, token(34)).await.map(drop),
    ] {
        let text = format!("{:?}", refused.unwrap_err());
        assert!(text.contains("42501"), "{text}");
    }
}

#[test]
fn a_row_that_a_role_may_see_and_not_change_is_an_error_that_names_row_level_security() {
    let policies = "
        CREATE POLICY reads ON fenced_values FOR SELECT USING (true);
        CREATE POLICY adds ON fenced_values FOR INSERT WITH CHECK (true);
        CREATE POLICY changes ON fenced_values FOR UPDATE USING (key <> 'account/7')";
    begin(policies)().run(async |client| {
        write(client, KEY, token(33), &"1").await.unwrap();
        let role = become_a_plain_role(client).await;
        assert_ignored(update(client, KEY, token(34), &"2").await);
        assert_upserts_are_denied(client).await;
        let late = update(client, KEY, token(32), &"2").await;
        assert_eq!(stale(late).unwrap_err().highest, token(33));
        write(client, "account/8", token(34), &"1").await.unwrap();
        assert!(update(client, "account/8", token(34), &"2").await.unwrap());
        drop_role(client, &role).await;
        let kept: Option<String> = read(client, KEY, token(33)).await.unwrap();
        assert_eq!(kept.as_deref(), Some("1"));
    });
}

#[test]
fn a_row_that_a_role_may_not_see_is_missing_to_an_update_and_an_error_to_a_write() {
    let policies = "
        CREATE POLICY owns ON fenced_values USING (key <> 'account/7') WITH CHECK (true)";
    begin(policies)().run(async |client| {
        write(client, KEY, token(33), &"1").await.unwrap();
        let role = become_a_plain_role(client).await;
        assert!(!update(client, KEY, token(34), &"2").await.unwrap());
        assert_upserts_are_denied(client).await;
        drop_role(client, &role).await;
    });
}

#[test]
fn a_partitioned_table_is_like_any_other() {
    let partitioned = "
        DROP TABLE fenced_values;
        CREATE TABLE fenced_values (key text PRIMARY KEY, value text, fence bigint NOT NULL)
            PARTITION BY HASH (key);
        CREATE TABLE part_0 PARTITION OF fenced_values FOR VALUES WITH (MODULUS 2, REMAINDER 0);
        CREATE TABLE part_1 PARTITION OF fenced_values FOR VALUES WITH (MODULUS 2, REMAINDER 1);";
    begin(&format!("{partitioned} {RETURNS_NULL}"))().run(async |client| {
        for key in ["a", "b", "c", "d", "e"] {
            assert!(!update(client, key, token(34), &"1").await.unwrap());
            write(client, key, token(34), &"1").await.unwrap();
            assert!(update(client, key, token(34), &"2").await.unwrap());
            let late = write(client, key, token(33), &"3").await;
            assert_eq!(stale(late).unwrap_err().highest, token(34));
            let kept: Option<String> = read(client, key, token(35)).await.unwrap();
            assert_eq!(kept.as_deref(), Some("2"));
        }
        // A trigger of one partition alone.
        let row = client.query_one("SELECT key FROM part_1 LIMIT 1", &[]);
        let key: String = row.await.unwrap().get(0);
        let trigger = "CREATE TRIGGER drops BEFORE INSERT OR UPDATE ON part_1
            FOR EACH ROW EXECUTE FUNCTION drops()";
        client.batch_execute(trigger).await.unwrap();
        assert_ignored(update(client, &key, token(36), &"4").await);
        assert_ignored(write(client, &key, token(36), &"4").await);
    });
}

/// Rows that come and go are no reason to call a write ignored.
#[test]
fn a_row_that_is_deleted_between_the_statements_is_written_all_the_same() {
    let connect = begin("");
    let (writer, other) = (connect(), connect());
    std::thread::scope(|scope| {
        let comes_and_goes = scope.spawn(move || {
            other.run(async |client| {
                for _ in 0..500 {
                    let change = "INSERT INTO fenced_values VALUES ('account/7', 'x', 40)
                        ON CONFLICT (key) DO UPDATE SET fence = 40";
                    client.execute(change, &[]).await.unwrap();
                    let deleted = client.execute("DELETE FROM fenced_values", &[]);
                    deleted.await.unwrap();
                }
            });
        });
        writer.run(async |client| {
            while !comes_and_goes.is_finished() {
                let answer = write(client, KEY, token(34), &"1").await;
                if let Err(error) = answer {
                    assert!(error.stale().is_some(), "{error}");
                }
            }
        });
    });
}
