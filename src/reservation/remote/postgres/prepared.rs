//! The one statement that a connection prepares, if its database session is its own. Planning a
//! statement takes the server longer than its commit does.
//!
//! It is run by `EXECUTE` in a simple query, so the first rule of `request.rs` holds.

use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use super::PostgresConnection;
use super::literal::LiteralParameter;
use super::request::{SqlSender, TextRow};
use crate::reservation::remote::retry::Fault;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Prepared {
    /// This link has yet to try.
    NotYet,
    Yes,
    /// This link leads to a pooler.
    No,
    /// A pooler has passed for the server. Later links don't try.
    Never,
}

impl PostgresConnection {
    /// Runs a statement that is prepared under that name, or else sends it whole. A connection has
    /// to pass the same one each time. Each of its scans needs an index.
    pub(crate) async fn query_prepared(
        &mut self,
        name: &str,
        statement: &str,
        parameters: &[LiteralParameter<'_>],
    ) -> Result<Vec<TextRow>, Fault> {
        let sender = self.sender().await?;
        let rows = self.execute(&sender, name, statement, parameters).await;
        rows.map_err(|error| match error.code() {
            Some(&SqlState::INVALID_SQL_STATEMENT_NAME | &SqlState::DUPLICATE_PSTATEMENT) => {
                self.prepared = Prepared::Never;
                Fault::Transient("the session has changed under its connection".to_owned())
            }
            _ => self.fault(&error),
        })
    }

    async fn execute(
        &mut self,
        sender: &SqlSender,
        name: &str,
        statement: &str,
        parameters: &[LiteralParameter<'_>],
    ) -> Result<Vec<TextRow>, Error> {
        if self.prepared == Prepared::NotYet {
            self.prepared = if self.is_own_session(sender).await? {
                let types: Vec<_> = parameters.iter().map(|(_, kind)| kind.name()).collect();
                let prepare = format!("PREPARE {name} ({}) AS {statement}", types.join(", "));
                sender.query(&prepare, &[]).await?;
                Prepared::Yes
            } else {
                Prepared::No
            };
        }
        if self.prepared != Prepared::Yes {
            return sender.query(statement, parameters).await;
        }
        let numbers: Vec<_> = (1..=parameters.len()).map(|at| format!("${at}")).collect();
        // The plan lasts. One for a table that was nearly empty must not read all of it later.
        let settings = "SET LOCAL enable_seqscan = off";
        let execute = format!("{settings}; EXECUTE {name} ({})", numbers.join(", "));
        sender.query(&execute, parameters).await
    }
}
