//! Statements on a caller's connection, and perhaps in the caller's transaction.
//!
//! They carry the caller's own types, so they need the extended protocol. They are never prepared
//! under a name: behind a pooler, the next transaction has another session, where that name is
//! missing or means a statement of another client. An unnamed statement has to state the types of
//! its parameters, so these are looked up first.

use tokio_postgres::types::{Kind, Type};
use tokio_postgres::{Error, GenericClient};

use super::commit::DURABLE;

/// An SQL condition that is always true. Until its transaction ends, the server closes the
/// connection when TCP has had no sign of the client's machine for 10 s.
///
/// The server holds the transaction's locks while it waits for the client, by default for over two
/// hours. A timeout would also end a transaction that is only slow.
///
/// The probes reach only the next hop, so a proxy or a pooler needs its own TCP keepalive. They
/// also wait until the server's last answer is acknowledged, which the server's `tcp_user_timeout`
/// bounds.
pub(crate) const PROBED: &str = "\
(CASE WHEN current_setting('tcp_keepalives_idle')::int > 5 THEN
    set_config('tcp_keepalives_idle', '5', true) || set_config('tcp_keepalives_interval', '1', true)
    || set_config('tcp_keepalives_count', '5', true) <> '' ELSE true END)";

/// Has a statement evaluate [`PROBED`] with the first use of a parameter, such as `$2`.
///
/// A condition would come too late: `ON CONFLICT` locks a row that it then leaves alone.
pub(crate) fn probed(statement: &str, parameter: &str) -> String {
    let expression = format!("CASE WHEN {PROBED} THEN {parameter} END");
    statement.replacen(parameter, &expression, 1)
}

/// What a call has to know before its first statement.
pub(crate) struct TableFacts<const N: usize> {
    /// The types of the parameters for its keys, and for one column of values.
    pub(crate) keys: [Type; N],
    pub(crate) value: Type,
    /// Whether commits wait for a standby.
    pub(crate) is_replicated: bool,
}

/// Fails as [`DURABLE`] does.
pub(crate) async fn describe<const N: usize>(
    client: &impl GenericClient,
    table: &str,
    keys: [&str; N],
    value: &str,
) -> Result<TableFacts<N>, Error> {
    // A field of `NULL` needs no privilege for its column.
    let field = |column: &str| format!("(NULL::{table}).{column}");
    let keys = keys.map(field).join(", ");
    let value = field(value);
    let query = format!(
        "SELECT {keys}, {value}, ARRAY[{value}], current_setting('synchronous_standby_names') <> '', {DURABLE} \
         FROM (SELECT) AS one LEFT JOIN {table} ON false"
    );
    let row = client.query_typed_one(&query, &[]).await?;
    let kind = |index: usize| row.columns()[index].type_().clone();
    // The server describes a domain by its base type, unless it is in an array. An array of arrays
    // has the type of its elements.
    let plain = kind(N);
    let array = kind(N + 1);
    let value = match array.kind() {
        Kind::Array(element) if array != plain => element.clone(),
        _ => plain,
    };
    Ok(TableFacts {
        keys: std::array::from_fn(kind),
        value,
        is_replicated: row.try_get(N + 2)?,
    })
}
