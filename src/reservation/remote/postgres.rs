//! A connection to the primary among several `PostgreSQL` servers.

pub(crate) mod borrowed;
pub(crate) mod commit;
mod dial;
pub(crate) mod literal;
mod prepared;
pub(crate) mod request;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

use self::commit::{DURABLE, is_fsync_off};
pub(crate) use self::dial::PostgresServers;
use self::dial::{Cause, PostgresLink};
use self::literal::{Literal, LiteralParameter};
use self::prepared::Prepared;
use self::request::{SqlSender, TextRow};
use super::rest::{has_rested, replacement};
use super::retry::{Fault, Reconnect, unavailable, with_causes};
use super::{ConnectError, check_name};
use crate::reservation::ReservationError;

/// The channel of all notifications. Their payload is a topic.
pub(crate) const CHANNEL: &str = "tenure";

/// Returns a row if the session began with this connection, whose `application_name` is `$1`. A
/// pooler logs in by itself, and then changes the name for each client, or ignores it.
const IS_OWN_SESSION: &str = "
    SELECT true FROM pg_settings
    WHERE name = 'application_name' AND source = 'client' AND setting = left($1, 63)";

/// `PostgreSQL` cuts longer names off, so that two of them could be one.
const LONGEST_IDENTIFIER: usize = 63;

/// The use of a connection.
pub(crate) struct ConnectionPurpose {
    /// The name of its table, or a pattern for several. Errors show it.
    pub(crate) table: String,
    /// The remedy if it is missing, or the role lacks a privilege.
    pub(crate) advice: &'static str,
    /// The payload of the notifications that concern it.
    pub(crate) topic: String,
    /// Whether a standby will do while there is no primary. Its answers may be out of date.
    pub(crate) allows_standby: bool,
}

impl ConnectionPurpose {
    /// Classifies an error as transient or final.
    pub(crate) fn fault(&self, error: &Error) -> Fault {
        let ConnectionPurpose { table, advice, .. } = self;
        match error.as_db_error() {
            Some(_) if is_fsync_off(error) => Fault::Final(ReservationError::Storage {
                reason: "PostgreSQL does not sync its writes: set `fsync = on`".to_owned(),
            }),
            Some(cause) => classify(table, advice, cause.code(), cause.message()),
            None => Fault::Transient(with_causes(format!("PostgreSQL: {error}"), error)),
        }
    }
}

pub(crate) struct PostgresConnection {
    servers: PostgresServers,
    pub(crate) purpose: ConnectionPurpose,
    pub(crate) timeout: Duration,
    /// The first timeout: the connection outlives the call that has made it.
    statement_timeout: Duration,
    link: Option<PostgresLink>,
    last_used: Instant,
    /// `None` until [`listen`](Self::listen) is called on this link.
    notifications: Option<Notifications>,
    prepared: Prepared,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Notifications {
    Sent,
    /// Behind a pooler, `LISTEN` would stay in a session that other clients get.
    Unavailable,
}

impl Reconnect for PostgresConnection {
    fn timeout(&self) -> Duration {
        self.timeout
    }

    fn hosts_to_dial(&self) -> Option<Vec<String>> {
        self.link.is_none().then(|| self.servers.hosts())
    }

    fn disconnect(&mut self) {
        self.link = None;
        self.notifications = None;
        if self.prepared != Prepared::Never {
            self.prepared = Prepared::NotYet;
        }
    }
}

impl PostgresConnection {
    /// Connects to nothing yet.
    pub(crate) fn new(
        servers: PostgresServers,
        purpose: ConnectionPurpose,
        timeout: Duration,
    ) -> Self {
        Self {
            servers,
            purpose,
            timeout,
            statement_timeout: timeout,
            link: None,
            last_used: Instant::now(),
            notifications: None,
            prepared: Prepared::NotYet,
        }
    }

    /// Connects unless there is a connection that works.
    pub(crate) async fn sender(&mut self) -> Result<SqlSender, Fault> {
        let open = self.link.as_ref().filter(|link| !link.client.is_closed());
        // A ping would wait behind a request that is under way, which a new link would end.
        let is_in_use = open.is_some_and(|link| Arc::strong_count(&link.client) > 1);
        let client = match open.map(|link| Arc::clone(&link.client)) {
            Some(client) if is_in_use || !has_rested(self.last_used) => client,
            Some(client) => {
                let ping = async { client.batch_execute("").await.is_ok() };
                let new = Box::pin(replacement(ping, self.dial())).await?;
                new.map_or(client, |link| self.use_link(link))
            }
            None => {
                let link = self.dial().await?;
                self.use_link(link)
            }
        };
        self.last_used = Instant::now();
        Ok(SqlSender {
            client,
            statement_timeout: self.statement_timeout,
        })
    }

    fn use_link(&mut self, link: PostgresLink) -> Arc<Client> {
        self.disconnect();
        Arc::clone(&self.link.insert(link).client)
    }

    async fn dial(&self) -> Result<PostgresLink, Fault> {
        let ConnectionPurpose {
            topic,
            allows_standby,
            ..
        } = &self.purpose;
        let dialed = self.servers.dial(topic, *allows_standby, self.timeout);
        dialed.await.map_err(|failures| self.no_server(failures))
    }

    /// As [`SqlSender::query`].
    pub(crate) async fn query(
        &mut self,
        statements: &str,
        parameters: &[LiteralParameter<'_>],
    ) -> Result<Vec<TextRow>, Fault> {
        let rows = self.sender().await?.query(statements, parameters).await;
        rows.map_err(|error| self.fault(&error))
    }

    /// If no server has accepted the login and one has refused it, another attempt fails as well.
    fn no_server(&self, failures: Vec<dial::DialFailure>) -> Fault {
        let mut reasons = Vec::new();
        let mut last = None;
        for (server, cause) in failures {
            let fault = match cause {
                Cause::Silent => Fault::Transient("no answer".to_owned()),
                Cause::Client(error) => self.fault(&error),
                Cause::Own(fault) => fault,
            };
            match fault {
                Fault::Final(error) => last = Some(error),
                Fault::Transient(reason) => reasons.push(format!("{server}: {reason}")),
            }
        }
        last.map_or_else(|| Fault::Transient(reasons.join("; ")), Fault::Final)
    }

    /// Fails now if each write would.
    pub(crate) async fn require_fsync(&mut self) -> Result<(), Fault> {
        self.query(&format!("SELECT {DURABLE}"), &[])
            .await
            .map(drop)
    }

    pub(crate) async fn has_table(&mut self, table: &str) -> Result<bool, Fault> {
        let exists = "SELECT true WHERE to_regclass($1) IS NOT NULL";
        Ok(!self.query(exists, &[text(&table)]).await?.is_empty())
    }

    /// Runs the statement unless the table is there.
    pub(crate) async fn create_table(&mut self, table: &str, statement: &str) -> Result<(), Fault> {
        // Creating is not tried if there is one: it needs a privilege that is needed for nothing
        // else.
        if self.has_table(table).await? {
            return Ok(());
        }
        let created = self.sender().await?.query(statement, &[]).await;
        created.map(drop).map_err(|error| match error.code() {
            // Another client creates it at this moment, which `IF NOT EXISTS` doesn't cover: its
            // row type, or a line in the catalog, is there already.
            Some(
                &SqlState::UNIQUE_VIOLATION
                | &SqlState::DUPLICATE_OBJECT
                | &SqlState::DUPLICATE_TABLE,
            ) => Fault::Transient(format!("the table is being created: {error}")),
            _ => self.fault(&error),
        })
    }

    /// Whether [`listen`](Self::listen) was called on this connection.
    pub(crate) fn listens(&self) -> bool {
        self.notifications.is_some()
    }

    /// Whether the caller has to poll, since no notification will come.
    pub(crate) fn is_behind_pooler(&self) -> bool {
        self.notifications == Some(Notifications::Unavailable)
    }

    async fn is_own_session(&self, sender: &SqlSender) -> Result<bool, Error> {
        let name = self.servers.application_name();
        Ok(!sender
            .query(IS_OWN_SESSION, &[text(&name)])
            .await?
            .is_empty())
    }

    /// Asks for notifications, unless there is a pooler.
    pub(crate) async fn listen(&mut self) -> Result<(), Fault> {
        let sender = self.sender().await?;
        let is_own = self.is_own_session(&sender).await;
        self.notifications = Some(if is_own.map_err(|error| self.fault(&error))? {
            let listening = sender.query(&format!("LISTEN {CHANNEL}"), &[]).await;
            listening.map_err(|error| self.fault(&error))?;
            Notifications::Sent
        } else {
            Notifications::Unavailable
        });
        Ok(())
    }

    /// Waits for a notification, or for the end of the connection.
    pub(crate) async fn notified(&self) {
        if let Some(link) = &self.link {
            link.notify.notified().await;
        }
    }

    pub(crate) fn fault(&self, error: &Error) -> Fault {
        self.purpose.fault(error)
    }
}

/// Classifies an error of the server as transient or final.
fn classify(table: &str, advice: &str, code: &SqlState, message: &str) -> Fault {
    let reason = format!("PostgreSQL: {message} ({})", code.code());
    if *code == SqlState::READ_ONLY_SQL_TRANSACTION {
        // After a failover, another of the configured hosts may be the one that can be written to.
        return Fault::Transient(format!(
            "{reason}; this server is a standby, or set to be read only: connect to its primary"
        ));
    }
    if *code == SqlState::UNDEFINED_TABLE || *code == SqlState::INSUFFICIENT_PRIVILEGE {
        return Fault::Final(ReservationError::Storage {
            reason: format!("{reason}; {advice}"),
        });
    }
    match code.code().get(..2).unwrap_or_default() {
        // Columns that don't exist or have other types, and numbers out of their range.
        "42" | "22" | "23" => Fault::Final(ReservationError::Corrupt {
            reason: format!(
                "the table {table} has an unexpected schema: {reason}; fix it, or name another"
            ),
        }),
        "53" if *code != SqlState::TOO_MANY_CONNECTIONS => {
            Fault::Final(ReservationError::Storage { reason })
        }
        // The user, the password or the database is wrong: another attempt fails as well.
        "28" | "3D" => Fault::Final(unavailable(reason)),
        _ => Fault::Transient(reason),
    }
}

/// The table's name, and its schema's, as identifiers that mean nothing else.
pub(crate) fn quoted(table: &str) -> Result<String, ConnectError> {
    let mut parts = Vec::new();
    for part in table.split('.') {
        check_name("table", part)?;
        if part.len() > LONGEST_IDENTIFIER {
            return Err(ConnectError::Name {
                what: "table",
                name: table.to_owned(),
                reason: "it is longer than 63 bytes".to_owned(),
            });
        }
        parts.push(format!("\"{}\"", part.replace('"', "\"\"")));
    }
    if parts.len() > 2 {
        return Err(ConnectError::Name {
            what: "table",
            name: table.to_owned(),
            reason: "give `table` or `schema.table`".to_owned(),
        });
    }
    Ok(parts.join("."))
}

pub(crate) fn text(value: &impl Literal) -> LiteralParameter<'_> {
    (value, Type::TEXT)
}

#[cfg(test)]
mod tests;
