//! The statements of a registry to `PostgreSQL`. A name is a row of `tenure_cluster`, and each
//! request is one statement.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio_postgres::Client;
use tokio_postgres::types::Type;

use crate::node::cluster::stores::pool::foreign;
use crate::node::cluster::stores::registry::{
    self, MOST_TIMEOUTS, RegistryAttempt, RegistryRequest, RegistrySender, Values,
};
use crate::reservation::remote::postgres::commit::DURABLE;
use crate::reservation::remote::postgres::literal::LiteralParameter;
use crate::reservation::remote::postgres::request::{SqlSender, TextRow};
use crate::reservation::remote::postgres::{
    ConnectionPurpose, PostgresConnection, PostgresServers, text,
};
use crate::reservation::remote::retry::Reconnect;

const TABLE: &str = "tenure_cluster";
const CREATE_TABLE: &str =
    "CREATE TABLE IF NOT EXISTS tenure_cluster (name text PRIMARY KEY, value bytea NOT NULL)";

const GET: &str = "SELECT name, value FROM tenure_cluster WHERE name = ANY ($1)";

const LIST: &str = "SELECT name, value FROM tenure_cluster WHERE starts_with(name, $1)";

/// Each array has an element for each swap: `$1` the name, `$2` its old value or NULL, `$3` its new
/// one; `$4` and `$5` another name or NULL, and its value.
const SWAP: &str = "
    WITH swaps (name, old_value, new_value, other_name, other_value) AS (SELECT * FROM unnest($1, $2, $3, $4, $5)),
    inserted AS (
        INSERT INTO tenure_cluster SELECT name, new_value FROM swaps WHERE old_value IS NULL
        ON CONFLICT DO NOTHING RETURNING name),
    updated AS (
        UPDATE tenure_cluster AS stored SET value = new_value FROM swaps
        WHERE stored.name = ANY ($1) AND stored.name = swaps.name AND value = old_value RETURNING stored.name),
    swapped AS (TABLE inserted UNION ALL TABLE updated),
    other AS (
        INSERT INTO tenure_cluster SELECT other_name, other_value FROM swaps JOIN swapped USING (name)
        WHERE other_name IS NOT NULL ON CONFLICT (name) DO UPDATE SET value = excluded.value)
    SELECT name, ''::bytea FROM swapped";

const REMOVE: &str =
    r#"DELETE FROM tenure_cluster WHERE name COLLATE "C" >= $1 AND name COLLATE "C" < $2"#;

pub(super) struct RegistryTable {
    connection: PostgresConnection,
    /// The client that has found or created the table. A server may come back without it.
    prepared: Weak<Client>,
}

impl RegistryTable {
    pub(super) fn new(servers: PostgresServers, timeout: Duration) -> Self {
        let mut connection = PostgresConnection::new(servers, purpose(), timeout * MOST_TIMEOUTS);
        // Only the server's limit for a statement has to cover the longest request.
        connection.timeout = timeout;
        Self {
            connection,
            prepared: Weak::new(),
        }
    }
}

fn purpose() -> ConnectionPurpose {
    ConnectionPurpose {
        table: TABLE.to_owned(),
        advice: "start once with a role that may create tables, and grant SELECT, INSERT, UPDATE and DELETE on them",
        topic: String::new(),
        allows_standby: false,
    }
}

impl registry::RegistryConnection for RegistryTable {
    fn reconnect(&mut self) -> &mut dyn Reconnect {
        &mut self.connection
    }

    fn handle(&mut self) -> RegistryAttempt<'_, Box<dyn RegistrySender>> {
        Box::pin(async {
            let sender = self.connection.sender().await?;
            if !self.prepared.ptr_eq(&Arc::downgrade(&sender.client)) {
                self.connection.create_table(TABLE, CREATE_TABLE).await?;
                self.prepared = Arc::downgrade(&sender.client);
            }
            Ok(Box::new(sender) as Box<dyn RegistrySender>)
        })
    }
}

impl RegistrySender for SqlSender {
    fn send(self: Box<Self>, request: RegistryRequest<'_>) -> RegistryAttempt<'_, Values> {
        Box::pin(async move {
            let rows = match request {
                RegistryRequest::Get(names) => {
                    let names: Vec<_> = names.iter().collect();
                    self.query(GET, &[(&names, Type::TEXT_ARRAY)]).await
                }
                RegistryRequest::List(prefix) => self.query(LIST, &[text(&prefix)]).await,
                RegistryRequest::Swap(swaps) => {
                    let names: Vec<_> = swaps.iter().map(|swap| swap.name).collect();
                    let (old, new): (Vec<_>, Vec<_>) =
                        swaps.iter().map(|swap| (swap.old, swap.new)).unzip();
                    let (other_names, other_values): (Vec<_>, Vec<_>) =
                        swaps.iter().map(|swap| swap.other.unzip()).unzip();
                    let parameters: [LiteralParameter<'_>; 5] = [
                        (&names, Type::TEXT_ARRAY),
                        (&old, Type::BYTEA_ARRAY),
                        (&new, Type::BYTEA_ARRAY),
                        (&other_names, Type::TEXT_ARRAY),
                        (&other_values, Type::BYTEA_ARRAY),
                    ];
                    self.query(&format!("{SWAP} WHERE {DURABLE}"), &parameters)
                        .await
                }
                RegistryRequest::Remove { first, end } => {
                    self.query(REMOVE, &[text(&first), text(&end)]).await
                }
            };
            let rows = rows.map_err(|error| purpose().fault(&error))?;
            let named = |row: &TextRow| Some((row.get(0)?, row.get(1)?));
            let values: Option<Values> = rows.iter().map(named).collect();
            values.ok_or_else(|| foreign("PostgreSQL: a row of `tenure_cluster`"))
        })
    }
}
