//! Commits that a failover to a synchronous standby keeps.
//!
//! The primary commits locally, and then waits for the standby. If that wait is cut short, the
//! commit is visible to all sessions, and the standby may never get it. So a statement has to
//! follow three rules before a caller acts on its result:
//!
//! 1. It has the condition [`DURABLE`], so that its commit waits.
//! 2. Its connection is run by [`drive`], so that a commit whose wait was cancelled is not
//!    answered.
//! 3. It writes or locks a row, since a transaction that only reads waits for nothing.
//!    `FOR KEY SHARE` is enough, and blocks no update. The standby gets commits in order, so it
//!    then has all that the statement has read. A second statement would not do: a failover may
//!    come between the two.

use std::future::poll_fn;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_postgres::error::DbError;
use tokio_postgres::{AsyncMessage, Connection, Error};

/// An SQL condition that is always true, and has its transaction wait for the disk and the
/// synchronous standbys.
///
/// It sets `synchronous_commit` to `on`, unless it is `remote_apply`, and lets warnings through to
/// [`drive`]. Both hold until the transaction ends, whatever the role, a reload of the
/// configuration or a pooler does to the session.
///
/// Only a transaction that writes or locks a row waits. Add `FOR KEY SHARE` to a `SELECT` whose
/// rows must outlast a failover.
///
/// ```
/// use tenure::resources::postgres::DURABLE;
///
/// let update = "UPDATE accounts SET open = false, fence = $1 WHERE fence <= $1";
/// let close = format!("{update} AND {DURABLE}");
/// ```
pub const DURABLE: &str = "\
(set_config('synchronous_commit',
    CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, true)
|| set_config('client_min_messages', replace(current_setting('client_min_messages'), 'error', 'warning'), true) <> '')";

/// Has a `SELECT` that ends in a condition wait until a failover can't undo its rows.
pub(crate) fn confirmed(select: &str) -> String {
    format!("{select} AND {DURABLE} FOR KEY SHARE")
}

/// Runs a connection, and closes it if a commit has stopped waiting for a synchronous standby.
///
/// After a cancel request, `PostgreSQL` answers such a commit with success and a warning, which
/// only the connection sees. With this function in place of `connection.await`, the commit fails as
/// if its answer was lost.
///
/// Returns that warning, or `None` after the client was dropped. All other notices and
/// notifications go to `on_message`.
///
/// # Errors
///
/// Those of the connection.
///
/// # Cancel safety
///
/// Dropping the future closes the connection.
///
/// ```no_run
/// # async fn connect() -> Result<(), tokio_postgres::Error> {
/// let config = "host=10.0.0.1 user=app";
/// let (client, connection) = tokio_postgres::connect(config, tokio_postgres::NoTls).await?;
/// tokio::spawn(tenure::resources::postgres::drive(connection, drop));
/// # Ok(())
/// # }
/// ```
pub async fn drive<S, T>(
    mut connection: Connection<S, T>,
    mut on_message: impl FnMut(AsyncMessage),
) -> Result<Option<DbError>, Error>
where
    S: AsyncRead + AsyncWrite + Unpin,
    T: AsyncRead + AsyncWrite + Unpin,
{
    while let Some(message) = poll_fn(|context| connection.poll_message(context)).await {
        match message? {
            // The warning has no code of its own, and its text is translated. The rest of the
            // answer is still unread.
            AsyncMessage::Notice(warning) if warning.routine() == Some("SyncRepWaitForLSN") => {
                return Ok(Some(warning));
            }
            message => on_message(message),
        }
    }
    Ok(None)
}
