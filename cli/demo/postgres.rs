//! The account in PostgreSQL.

use std::error::Error;
use std::process;

use tenure::FencingToken;
use tenure::resources::postgres;
use tenure::runtime::PrivateRuntime;
use tokio_postgres::{Client, NoTls};

use super::account::{Access, Account, Answer, Failure, KEY, OPENING_BALANCE, convert, failed};
use crate::secrets::parse_postgres;

const OPEN: &str = "INSERT INTO fenced_values (key, value, fence) VALUES ($1, $2, 0)";
const PLAIN_READ: &str = "SELECT value FROM fenced_values WHERE key = $1";
const PLAIN_WRITE: &str = "UPDATE fenced_values SET value = $2 WHERE key = $1";

/// A schema for one run, so that none of the user's tables is touched.
pub(super) struct Schema {
    fenced: bool,
    server: String,
    name: String,
    connection: Connection,
}

impl Schema {
    pub(super) fn create(server: &str, fenced: bool) -> Result<Self, Failure> {
        let name = format!("tenure_demo_{}", process::id());
        let connection = Connection::begin(server, &name)?;
        connection.run(async |client| -> Result<(), tokio_postgres::Error> {
            // A demo that was killed may have left a schema, if its process had the same number.
            let new = format!("DROP SCHEMA IF EXISTS {name} CASCADE; CREATE SCHEMA {name}");
            client.batch_execute(&new).await?;
            client.batch_execute(postgres::CREATE_TABLE).await?;
            let balance = OPENING_BALANCE.to_string();
            client.execute(OPEN, &[&KEY, &balance]).await?;
            Ok(())
        })?;
        Ok(Self {
            fenced,
            server: server.to_owned(),
            name,
            connection,
        })
    }
}

impl Drop for Schema {
    fn drop(&mut self) {
        let end = format!("DROP SCHEMA {} CASCADE", self.name);
        // The server may be gone, and the story has been told: an error would help no one.
        let _ = self
            .connection
            .run(async |client| client.batch_execute(&end).await);
    }
}

impl Account for Schema {
    fn statement(&self) -> Option<&'static str> {
        Some(if self.fenced {
            postgres::WRITE
        } else {
            PLAIN_WRITE
        })
    }

    fn access(&self) -> Result<Box<dyn Access>, Failure> {
        Ok(Box::new(Row {
            fenced: self.fenced,
            connection: Connection::begin(&self.server, &self.name)?,
        }))
    }

    fn balance(&self) -> Result<u64, Failure> {
        self.connection.plain_read()
    }
}

/// A connection to the server, in that schema.
struct Connection {
    client: Client,
    runtime: PrivateRuntime,
}

impl Connection {
    fn begin(server: &str, schema: &str) -> Result<Self, Failure> {
        let config = parse_postgres(server).map_err(|cause| format!("PostgreSQL: {cause}"))?;
        let runtime = PrivateRuntime::without_threads()?;
        let client = runtime
            .block_on(async {
                let (client, connection) = config.connect(NoTls).await?;
                tokio::spawn(connection);
                let schema = format!("SET search_path = {schema}");
                client.batch_execute(&schema).await?;
                Ok::<_, tokio_postgres::Error>(client)
            })
            .map_err(|error| describe(&error))?;
        Ok(Self { client, runtime })
    }

    fn run<T>(
        &self,
        work: impl AsyncFnOnce(&Client) -> Result<T, tokio_postgres::Error>,
    ) -> Result<T, Failure> {
        let done = self.runtime.block_on(work(&self.client));
        done.map_err(|error| describe(&error))
    }

    fn plain_read(&self) -> Result<u64, Failure> {
        let row = self.run(async |client| client.query_one(PLAIN_READ, &[&KEY]).await)?;
        Ok(row.try_get::<_, String>(0)?.parse()?)
    }
}

/// The client's errors name only the step that failed. The reason is in their source.
fn describe(error: &tokio_postgres::Error) -> Failure {
    let reason = error.source().map_or_default(ToString::to_string);
    format!("PostgreSQL: {error}: {reason}").into()
}

/// The row of the account, reached by a connection of its own.
struct Row {
    fenced: bool,
    connection: Connection,
}

impl Access for Row {
    fn read(&mut self, token: FencingToken) -> Answer<u64> {
        let Connection { client, runtime } = &self.connection;
        if !self.fenced {
            return self.connection.plain_read().map_err(failed);
        }
        let balance: Option<String> = runtime
            .block_on(postgres::read(client, KEY, token))
            .map_err(|error| convert(error, |error| describe(&error)))?;
        let balance = balance.ok_or("the account is gone").map_err(failed)?;
        balance.parse().map_err(failed)
    }

    fn write(&mut self, token: FencingToken, new: u64) -> Answer<()> {
        let new = new.to_string();
        let Connection { client, runtime } = &self.connection;
        if self.fenced {
            return runtime
                .block_on(postgres::write(client, KEY, token, &new))
                .map_err(|error| convert(error, |error| describe(&error)));
        }
        self.connection
            .run(async |client| client.execute(PLAIN_WRITE, &[&KEY, &new]).await)
            .map(drop)
            .map_err(failed)
    }
}
