//! A request to `PostgreSQL`: one transaction in one message of the simple protocol.
//!
//! **The server never waits for the client while it holds a lock.** In the extended protocol it
//! runs a statement at `Execute`, and commits at `Sync`. A link that goes silent between the two
//! leaves the rows locked, and no timeout before version 17 covers that time. A simple query runs
//! only when all of it has arrived, and commits by itself.
//!
//! The server does send rows before it commits, and waits when the socket is full. So a statement
//! that locks rows returns little. A long answer comes from an earlier statement of the same
//! request, which locks nothing. (If that answer leaves just too little room for the short one, the
//! locks last until TCP gives up sending.)
//!
//! **A request needs nothing of its database session, and leaves nothing in it.** Its settings end
//! with its transaction, and it prepares no statement. So a pooler may give each request another
//! session. `prepared.rs` has an exception for sessions that no pooler has.
//!
//! The simple protocol has no parameters and no binary values. So bytes take twice their length on
//! the wire.

use std::sync::Arc;
use std::time::Duration;

use tokio_postgres::{Client, Error, SimpleQueryMessage, SimpleQueryRow};

use super::literal::{LiteralParameter, substitute};

/// Sends requests over one connection. Several may be under way at once.
pub(crate) struct SqlSender {
    pub(crate) client: Arc<Client>,
    pub(super) statement_timeout: Duration,
}

impl SqlSender {
    /// Runs the statements, and returns the rows of the first one that is a query.
    pub(crate) async fn query(
        &self,
        statements: &str,
        parameters: &[LiteralParameter<'_>],
    ) -> Result<Vec<TextRow>, Error> {
        let answers = self.query_each(statements, parameters).await?;
        Ok(answers.into_iter().next().unwrap_or_default())
    }

    /// Runs the statements, and returns the rows of each one that is a query.
    pub(crate) async fn query_each(
        &self,
        statements: &str,
        parameters: &[LiteralParameter<'_>],
    ) -> Result<Vec<Vec<TextRow>>, Error> {
        // `commit.rs` has the settings that make a commit durable.
        let mut sql = format!(
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = {}; \
             SET LOCAL bytea_output = hex; ",
            self.statement_timeout.as_millis().min(i32::MAX as u128)
        );
        substitute(&mut sql, statements, parameters);
        let mut answers = Vec::<Vec<TextRow>>::new();
        for message in self.client.simple_query(&sql).await? {
            match (message, answers.last_mut()) {
                (SimpleQueryMessage::RowDescription(_), _) => answers.push(Vec::new()),
                (SimpleQueryMessage::Row(row), Some(rows)) => rows.push(TextRow(row)),
                _ => {}
            }
        }
        Ok(answers)
    }
}

pub(crate) struct TextRow(SimpleQueryRow);

impl TextRow {
    /// `None` if there is no such column, or if its value is not of that type.
    pub(crate) fn get<T: Column>(&self, index: usize) -> Option<T> {
        T::parse(self.0.try_get(index).ok()?)
    }
}

/// A value that is read from the text of a column.
pub(crate) trait Column: Sized {
    /// The text of `NULL` is `None`.
    fn parse(text: Option<&str>) -> Option<Self>;
}

impl Column for bool {
    fn parse(text: Option<&str>) -> Option<Self> {
        match text? {
            "t" => Some(true),
            "f" => Some(false),
            _ => None,
        }
    }
}

impl Column for i64 {
    fn parse(text: Option<&str>) -> Option<Self> {
        text?.parse().ok()
    }
}

impl Column for f64 {
    fn parse(text: Option<&str>) -> Option<Self> {
        text?.parse().ok()
    }
}

impl Column for String {
    fn parse(text: Option<&str>) -> Option<Self> {
        text.map(str::to_owned)
    }
}

impl Column for Vec<u8> {
    fn parse(text: Option<&str>) -> Option<Self> {
        hex::decode(text?.strip_prefix(r"\x")?).ok()
    }
}

impl<T: Column> Column for Option<T> {
    fn parse(text: Option<&str>) -> Option<Self> {
        match text {
            Some(_) => T::parse(text).map(Some),
            None => Some(None),
        }
    }
}
