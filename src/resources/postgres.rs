//! PostgreSQL: a conditional statement, or a trigger that holds every writer to it.
//!
//! The constants name a table `fenced_values`; put your own names in. Their parameters are always
//! in the same order: `$1` the key, `$2` the token, `$3` the new value.
//!
//! The table and its triggers are format 1, which all later versions use.
//!
//! # Why it is safe
//!
//! A statement that changes a row locks it, until its transaction ends. A second statement waits.
//! At the default isolation level (read committed) it then compares its token with the row as the
//! first one left it. At the higher levels it fails with SQLSTATE 40001 instead and has to begin
//! again. Neither loses a write.
//!
//! So a transaction may also change many rows under one lease: let its first statement be [`READ`]
//! or [`WRITE`] of one row that stands for all of them, and no other holder gets past that row
//! before the commit.
//!
//! # The statement or the trigger
//!
//! The statements protect against paused holders, as long as all writers use them. The trigger
//! ([`CREATE_CHECK`], [`CREATE_TRIGGERS`]) also checks writers that don't: the old release, the
//! script, the administrator. It refuses every `INSERT` and `UPDATE` that does not set the fence,
//! or sets it lower, and every `DELETE` and `TRUNCATE`, which would forget it. With the trigger,
//! any statement will do that says `SET …, fence = <my token>`. Both can be used together.
//!
//! # Writes that PostgreSQL drops
//!
//! Some writes are accepted and not done: a policy of row-level security hides the row from the
//! `UPDATE`, or a trigger returns `NULL`. The functions here then return
//! [`WriteIgnored`](super::ResourceError::WriteIgnored). To a role that may not even see a row,
//! `update` says that there is none; `read` and `write` fail with SQLSTATE 42501.
//!
//! # Failover
//!
//! The functions here wait for the disk and for the synchronous standbys, whatever
//! `synchronous_commit` is. That holds for the whole transaction that they run in. A statement of
//! your own does so with the condition `DURABLE`.
//!
//! If that wait is cancelled, PostgreSQL reports success, and warns only the connection. With
//! `drive`, the call fails instead. So if the server has synchronous standbys, the functions refuse
//! a connection that `drive` does not run. That check costs a round trip.
//!
//! # Servers without `fsync`
//!
//! With `fsync = off`, a crash of the machine forgets fences. So the functions here refuse such a
//! server, and so do `DURABLE`, `Once`, reservations and clusters.
//!
//! A hosted server may be durable in a way of its own, and a test needs no durability. For those,
//! run `ALTER DATABASE … SET tenure.allow_fsync_off = on`.
//!
//! # Poolers and lost clients
//!
//! The functions here leave nothing in the database session, so they work behind a pooler. A column
//! whose type is not built in is the exception: `tokio-postgres` prepares a statement to look it
//! up.
//!
//! A row stays locked until the client's next message has arrived. So these functions have the
//! server probe the connection with TCP until their transaction ends, and give it up after 10 s
//! without an answer.
//!
//! # Partitioned tables
//!
//! The statements need a unique index on `key` alone, so partition the table by `key`. The trigger
//! has no such need: rows may also move between partitions, in an `UPDATE` that presents a token.
//! Before PostgreSQL 13, put the triggers on each partition.
//!
//! An ordinary client needs nothing else than these statements:
//!
//! ```sql
//! -- a holder with token 34
//! UPDATE fenced_values SET fence = 34, value = '125' WHERE key = 'account/7' AND fence <= 34;
//! -- "UPDATE 1": done. "UPDATE 0": ask why.
//! SELECT fence FROM fenced_values WHERE key = 'account/7';
//! -- above 34: our lease is over. No row: there was nothing to update.
//! ```

#[cfg(feature = "postgres")]
use tokio_postgres::types::{FromSqlOwned, ToSql, Type};
#[cfg(feature = "postgres")]
use tokio_postgres::{Error, GenericClient, Row};

#[cfg(feature = "postgres")]
use super::{ATTEMPTS, NotDurable, ResourceError, Unchanged, judge};
#[cfg(feature = "postgres")]
use crate::reservation::remote::postgres::borrowed::{TableFacts, describe, probed};
#[cfg(feature = "postgres")]
pub use crate::reservation::remote::postgres::commit::{DURABLE, drive};
#[cfg(feature = "postgres")]
use crate::reservation::remote::postgres::commit::{confirmed, is_driven, is_fsync_off};
#[cfg(feature = "postgres")]
use crate::{FencingToken, StaleToken};

/// A table of values with their fence; a value that is `NULL` has not been written, or is deleted.
///
/// To a table that is there already, add the column:
/// `ALTER TABLE … ADD COLUMN fence bigint NOT NULL DEFAULT 0`.
pub const CREATE_TABLE: &str = "\
CREATE TABLE IF NOT EXISTS fenced_values (
    key   text   PRIMARY KEY,
    value text,
    fence bigint NOT NULL
)";

/// Reads a value and raises its fence, in one step: `$1` the key, `$2` the token.
///
/// No row comes back if the token is stale, and only then: a key that was not there is, after this.
pub const READ: &str = "\
INSERT INTO fenced_values (key, fence) VALUES ($1, $2)
ON CONFLICT (key) DO UPDATE SET fence = EXCLUDED.fence
    WHERE fenced_values.fence <= EXCLUDED.fence
RETURNING value";

/// Inserts or updates a value: `$1` the key, `$2` the token, `$3` the value.
///
/// No row is affected if the token is stale, and only then.
pub const WRITE: &str = "\
INSERT INTO fenced_values (key, fence, value) VALUES ($1, $2, $3)
ON CONFLICT (key) DO UPDATE SET fence = EXCLUDED.fence, value = EXCLUDED.value
    WHERE fenced_values.fence <= EXCLUDED.fence";

/// Updates a value: `$1` the key, `$2` the token, `$3` the value.
///
/// No row is affected if the token is stale, or if there is no such key: [`HIGHEST`] shows which.
pub const UPDATE: &str = "\
UPDATE fenced_values SET fence = $2, value = $3
WHERE key = $1 AND fence <= $2";

/// The highest token that a key has seen: `$1` the key.
///
/// Asked after a statement that affected no row. The fence only rises, so a token that is below it
/// now was stale then, or has become so since; it is over in any case.
pub const HIGHEST: &str = "SELECT fence FROM fenced_values WHERE key = $1";

/// Reads a value that has the token as its fence already: `$1` the key, `$2` the token.
#[cfg(feature = "postgres")]
const READ_SAME: &str = "SELECT value FROM fenced_values WHERE key = $1 AND fence = $2";

/// Finds a value that is stored under the token already: `$1` the key, `$2` the token, `$3` the
/// value.
///
/// The texts are compared, since not every type has an `=`.
#[cfg(feature = "postgres")]
const FIND_SAME: &str = "\
SELECT 1 FROM fenced_values WHERE key = $1 AND fence = $2
    AND value::text IS NOT DISTINCT FROM $3::text";

/// The trigger's function, for all tables with a column `fence`; needs PostgreSQL 11.
///
/// It is called twice for an `UPDATE` that sets the column: there is no other way to distinguish a
/// writer that sets it to what it is from one that does not know of it. The first call turns the
/// sign, which the second undoes.
///
/// PostgreSQL moves a row to another partition by a `DELETE` and an `INSERT`. The function lets
/// that `DELETE` pass: the `UPDATE` has noted the row in the setting `tenure.checked` just before.
///
/// Execute this statement again to replace the function. The triggers can stay.
pub const CREATE_CHECK: &str = "\
CREATE OR REPLACE FUNCTION tenure_check_fence() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'DELETE' THEN
        IF format('%s %s %s', OLD.tableoid, OLD.ctid, statement_timestamp())
            = current_setting('tenure.checked', true) THEN
            RETURN OLD;
        END IF;
    END IF;
    IF TG_OP IN ('DELETE', 'TRUNCATE') THEN
        RAISE EXCEPTION 'a % on \"%\" would forget the fence', TG_OP, TG_TABLE_NAME
            USING ERRCODE = 'TN003',
                  HINT = 'Set the other columns to NULL, and fence to your token.';
    END IF;
    IF TG_NARGS > 0 THEN
        NEW.fence := -NEW.fence;
        RETURN NEW;
    END IF;
    IF TG_OP = 'UPDATE' THEN
        NEW.fence := CASE WHEN NEW.fence < 0 THEN -NEW.fence END;
    END IF;
    IF NEW.fence IS NULL OR NEW.fence <= 0 THEN
        RAISE EXCEPTION 'no fencing token was presented to \"%\"', TG_TABLE_NAME
            USING ERRCODE = 'TN002',
                  HINT = 'Acquire the lease, and set the column fence to its token in every statement.';
    END IF;
    IF TG_OP = 'UPDATE' AND NEW.fence < OLD.fence THEN
        RAISE EXCEPTION 'fencing token % is stale: token % was seen before it', NEW.fence, OLD.fence
            USING ERRCODE = 'TN001',
                  DETAIL = format('presented %s, highest %s', NEW.fence, OLD.fence),
                  HINT = 'The lease is over. Roll back, acquire it again and start from what is stored now.';
    END IF;
    IF TG_OP = 'UPDATE' THEN
        PERFORM set_config('tenure.checked',
            format('%s %s %s', OLD.tableoid, OLD.ctid, statement_timestamp()), true);
    END IF;
    RETURN NEW;
END
$$";

/// Puts the triggers on a table; [`CREATE_CHECK`] comes first. Three statements.
///
/// Triggers of the same moment fire in the order of their names. Don't rename them so that it
/// changes.
///
/// A statement that changes a row's key takes its fence with it: don't.
pub const CREATE_TRIGGERS: &str = "\
CREATE TRIGGER tenure_fence_1_presented BEFORE UPDATE OF fence ON fenced_values
    FOR EACH ROW EXECUTE FUNCTION tenure_check_fence('presented');
CREATE TRIGGER tenure_fence_2_checked BEFORE INSERT OR UPDATE OR DELETE ON fenced_values
    FOR EACH ROW EXECUTE FUNCTION tenure_check_fence();
CREATE TRIGGER tenure_fence_kept BEFORE TRUNCATE ON fenced_values
    FOR EACH STATEMENT EXECUTE FUNCTION tenure_check_fence()";

/// SQLSTATE of the trigger: the token is below the row's.
pub const STALE_TOKEN: &str = "TN001";
/// SQLSTATE of the trigger: the statement sets no fence, or none that is a token.
pub const NO_TOKEN: &str = "TN002";
/// SQLSTATE of the trigger: the statement would delete the fence with the row.
///
/// If the statement is an `UPDATE` that moves a row to another partition, the trigger's function is
/// an old one: execute [`CREATE_CHECK`] again.
pub const FENCE_FORGOTTEN: &str = "TN003";

/// Reads a value under a token, with [`READ`]: `None` if it was never written.
///
/// From then on lower tokens are refused. Costs a write of the row, and two round trips of which
/// one asks for the types of the columns. Cancelled, it may or may not have raised the fence, which
/// does not harm the holder of a live lease.
///
/// # Errors
///
/// [`NotDurable`](ResourceError::NotDurable) if the server or the connection may lose a commit;
/// [`Stale`](ResourceError::Stale) if a higher token was seen;
/// [`WriteIgnored`](ResourceError::WriteIgnored) if the database drops the write that raises the
/// fence; [`Failed`](ResourceError::Failed) for every other error of the database.
///
/// ```no_run
/// # async fn transfer(client: &tokio_postgres::Client, lease: &tenure::Lease<'_>)
/// # -> Result<(), Box<dyn std::error::Error>> {
/// use tenure::resources::postgres;
///
/// let balance: Option<String> = postgres::read(client, "account/7", lease.token()).await?;
/// let balance: u64 = balance.as_deref().unwrap_or("0").parse()?;
/// let more = (balance + 25).to_string();
/// postgres::write(client, "account/7", lease.token(), &more).await?;
/// # Ok(())
/// # }
/// ```
#[cfg(feature = "postgres")]
pub async fn read<V: FromSqlOwned>(
    client: &impl GenericClient,
    key: &str,
    token: FencingToken,
) -> Result<Option<V>, ResourceError<Error>> {
    let statement = format!("{}, {DURABLE}", probed(READ, "$2"));
    let same = confirmed(&probed(READ_SAME, "$2"));
    let (key_type, _) = types(client).await?;
    let parameters: [TypedParameter<'_>; 2] = [(&key, key_type), (&token.as_i64(), Type::INT8)];
    // Again, here and below, because of a row that is deleted between the two statements.
    for attempt in 0..ATTEMPTS {
        back_off(client, attempt).await?;
        let row = client.query_typed_opt(&statement, &parameters).await;
        if let Some(row) = row.map_err(refused)? {
            return row.try_get(0).map_err(ResourceError::Failed);
        }
        // The fence need not be raised, and some triggers drop updates that change nothing.
        if check_fence(client, &parameters, token).await? == Unchanged::Same {
            let row = client.query_typed_opt(&same, &parameters).await;
            if let Some(row) = row.map_err(ResourceError::Failed)? {
                return row.try_get(0).map_err(ResourceError::Failed);
            }
        }
    }
    Err(ResourceError::WriteIgnored)
}

/// Writes a value under a token, with [`WRITE`].
///
/// Costs two round trips, of which one asks for the types of the columns. Cancelled, it may or may
/// not have written.
///
/// # Errors
///
/// [`NotDurable`](ResourceError::NotDurable) if the server or the connection may lose a commit;
/// [`Stale`](ResourceError::Stale) if a higher token was seen: nothing was written;
/// [`WriteIgnored`](ResourceError::WriteIgnored) if row-level security or a trigger drops the
/// write; [`Failed`](ResourceError::Failed) for every other error of the database.
///
/// See [`read`] for an example.
#[cfg(feature = "postgres")]
pub async fn write<V: ToSql + Sync>(
    client: &impl GenericClient,
    key: &str,
    token: FencingToken,
    value: &V,
) -> Result<(), ResourceError<Error>> {
    let statement = format!("{} RETURNING {DURABLE}", probed(WRITE, "$2"));
    let (key_type, value_type) = types(client).await?;
    let parameters: [TypedParameter<'_>; 3] = [
        (&key, key_type),
        (&token.as_i64(), Type::INT8),
        (value, value_type),
    ];
    for attempt in 0..ATTEMPTS {
        back_off(client, attempt).await?;
        if client
            .execute_typed(&statement, &parameters)
            .await
            .map_err(refused)?
            > 0
        {
            return Ok(());
        }
        if check_fence(client, &parameters, token).await? == Unchanged::Same {
            // Not a second time: a trigger may have written the row in its own way, and would do so
            // again.
            return if is_stored(client, &parameters).await? {
                Ok(())
            } else {
                Err(ResourceError::WriteIgnored)
            };
        }
    }
    Err(ResourceError::WriteIgnored)
}

/// Updates a value that is there, with [`UPDATE`]; `false` if the key is not.
///
/// Row-level security can hide a row from this role altogether. Then the answer is `false` too.
///
/// Costs as much as [`write()`].
///
/// # Errors
///
/// [`NotDurable`](ResourceError::NotDurable) if the server or the connection may lose a commit;
/// [`Stale`](ResourceError::Stale) if a higher token was seen: nothing was written;
/// [`WriteIgnored`](ResourceError::WriteIgnored) if row-level security or a trigger drops the
/// write; [`Failed`](ResourceError::Failed) for every other error of the database.
///
/// ```no_run
/// # async fn close(client: &tokio_postgres::Client, lease: &tenure::Lease<'_>)
/// # -> Result<(), Box<dyn std::error::Error>> {
/// let emptied = None::<String>;
/// tenure::resources::postgres::update(client, "account/7", lease.token(), &emptied).await?;
/// # Ok(())
/// # }
/// ```
#[cfg(feature = "postgres")]
pub async fn update<V: ToSql + Sync>(
    client: &impl GenericClient,
    key: &str,
    token: FencingToken,
    value: &V,
) -> Result<bool, ResourceError<Error>> {
    let statement = format!("{} AND {DURABLE}", probed(UPDATE, "$2"));
    let (key_type, value_type) = types(client).await?;
    let parameters: [TypedParameter<'_>; 3] = [
        (&key, key_type),
        (&token.as_i64(), Type::INT8),
        (value, value_type),
    ];
    for attempt in 0..ATTEMPTS {
        back_off(client, attempt).await?;
        if client
            .execute_typed(&statement, &parameters)
            .await
            .map_err(refused)?
            > 0
        {
            return Ok(true);
        }
        match check_fence(client, &parameters, token).await? {
            Unchanged::Missing => return Ok(false),
            Unchanged::Same if is_stored(client, &parameters).await? => return Ok(true),
            Unchanged::Same | Unchanged::Lower => {}
        }
    }
    Err(ResourceError::WriteIgnored)
}

/// The trigger's refusal in an error of any statement, if it is one.
///
/// ```no_run
/// # async fn close(client: &tokio_postgres::Client, lease: &tenure::Lease<'_>)
/// # -> Result<(), tokio_postgres::Error> {
/// let closing = "UPDATE accounts SET open = false, fence = $1 WHERE owner = 'alice'";
/// match client.execute(closing, &[&lease.token().as_i64()]).await {
///     Err(error) if tenure::resources::postgres::stale(&error).is_some() => {
///         // The lease is over: start from the beginning.
///         Ok(())
///     }
///     other => other.map(drop),
/// }
/// # }
/// ```
#[cfg(feature = "postgres")]
#[must_use]
pub fn stale(error: &Error) -> Option<StaleToken> {
    let error = error.as_db_error()?;
    if error.code().code() != STALE_TOKEN {
        return None;
    }
    let tokens = error.detail()?.strip_prefix("presented ")?;
    let (presented, highest) = tokens.split_once(", highest ")?;
    Some(StaleToken {
        presented: presented.parse().ok()?,
        highest: highest.parse().ok()?,
    })
}

#[cfg(feature = "postgres")]
type TypedParameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// The types of the key and the value.
#[cfg(feature = "postgres")]
async fn types(client: &impl GenericClient) -> Result<(Type, Type), ResourceError<Error>> {
    let table = durable_table(client, "fenced_values", ["key"], "value").await;
    let table = table
        .map_err(ResourceError::Failed)?
        .map_err(ResourceError::NotDurable)?;
    let [key] = table.keys;
    Ok((key, table.value))
}

/// Describes a table, unless its server or this connection may lose a commit that was answered.
#[cfg(feature = "postgres")]
pub(crate) async fn durable_table<const N: usize>(
    client: &impl GenericClient,
    name: &str,
    keys: [&str; N],
    value: &str,
) -> Result<Result<TableFacts<N>, NotDurable>, Error> {
    let table = match describe(client, name, keys, value).await {
        Err(error) if is_fsync_off(&error) => return Ok(Err(NotDurable::FsyncOff)),
        table => table?,
    };
    if table.is_replicated && !is_driven(client).await? {
        return Ok(Err(NotDurable::NotDriven));
    }
    Ok(Ok(table))
}

#[cfg(feature = "postgres")]
fn refused(error: Error) -> ResourceError<Error> {
    if is_fsync_off(&error) {
        return ResourceError::NotDurable(NotDurable::FsyncOff);
    }
    stale(&error).map_or(ResourceError::Failed(error), ResourceError::Stale)
}

/// Waits a little before the later attempts. A client that inserts and deletes the row without a
/// pause may make each statement wait for its own, and then always be one statement ahead.
#[cfg(feature = "postgres")]
async fn back_off(client: &impl GenericClient, attempt: u32) -> Result<(), ResourceError<Error>> {
    if attempt < 3 {
        return Ok(());
    }
    let pause = client.batch_execute("SELECT pg_sleep(0.01 * random())");
    pause.await.map_err(ResourceError::Failed)
}

/// Whether a value is there that a statement did not write: one that changes nothing is dropped by
/// some triggers.
#[cfg(feature = "postgres")]
async fn is_stored(
    client: &impl GenericClient,
    parameters: &[TypedParameter<'_>; 3],
) -> Result<bool, ResourceError<Error>> {
    let row = client
        .query_typed_opt(&confirmed(&probed(FIND_SAME, "$2")), parameters)
        .await;
    row.map(|row| row.is_some()).map_err(ResourceError::Failed)
}

/// Why a statement affected no row: an error if it was for the token.
#[cfg(feature = "postgres")]
async fn check_fence(
    client: &impl GenericClient,
    parameters: &[TypedParameter<'_>],
    token: FencingToken,
) -> Result<Unchanged, ResourceError<Error>> {
    let row = client.query_typed_opt(HIGHEST, &parameters[..1]).await;
    let fence = row
        .and_then(|row| row.as_ref().map(|row: &Row| row.try_get(0)).transpose())
        .map_err(ResourceError::Failed)?;
    judge(fence, token)
}
