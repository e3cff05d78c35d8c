//! Commits that a failover to a synchronous standby keeps.
//!
//! The primary commits locally, and then waits for the standby. If that wait is cut short, the
//! commit is visible to all sessions, and the standby may never get it. So a statement has to
//! follow three rules before a caller acts on its result:
//!
//! 1. It has the condition [`DURABLE`], so that its commit waits.
//! 2. Its connection is run by [`drive`], so that a commit whose wait was cancelled is not
//!    answered. [`is_driven`] checks that for a caller's connection.
//! 3. It writes or locks a row, since a transaction that only reads waits for nothing.
//!    `FOR KEY SHARE` is enough, and blocks no update. The standby gets commits in order, so it
//!    then has all that the statement has read. A second statement would not do: a failover may
//!    come between the two.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_postgres::error::DbError;
use tokio_postgres::{AsyncMessage, Connection, Error, GenericClient};

/// An SQL condition that has its transaction wait for the disk and the synchronous standbys.
///
/// It is never false. On a server [without
/// `fsync`](crate::resources::postgres#servers-without-fsync) it fails the statement.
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
|| set_config('client_min_messages', replace(current_setting('client_min_messages'), 'error', 'warning'), true) <> ''
AND CASE WHEN nullif(current_setting('tenure.allow_fsync_off', true), '')::boolean THEN true
    ELSE replace(current_setting('fsync'), 'off', 'tenure needs fsync = on')::boolean END)";

/// Whether [`DURABLE`] has failed the statement. Plain SQL can't raise an error, so it casts a text
/// that is no boolean. Each translation of the message quotes that text.
pub(crate) fn is_fsync_off(error: &Error) -> bool {
    let message = error.as_db_error().map(DbError::message);
    message.is_some_and(|message| message.contains("tenure needs fsync = on"))
}

/// Has a `SELECT` that ends in a condition wait until a failover can't undo its rows.
pub(crate) fn confirmed(select: &str) -> String {
    format!("{select} AND {DURABLE} FOR KEY SHARE")
}

/// The beginning of a notice that asks for [`drive`]. A number follows.
const PROBE: &str = "tenure: is this connection run by `drive`? ";

/// The numbers of the probes that are under way, and that no [`drive`] has seen.
static UNSEEN: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());

struct Probe(u64);

impl Drop for Probe {
    fn drop(&mut self) {
        UNSEEN.lock().remove(&self.0);
    }
}

/// Whether [`drive`] runs the client's connection. A client can't tell, so it has the server send a
/// notice. `drive` handles that before the client gets the rest of the answer.
pub(crate) async fn is_driven(client: &impl GenericClient) -> Result<bool, Error> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let probe = Probe(NEXT.fetch_add(1, Ordering::Relaxed));
    UNSEEN.lock().insert(probe.0);
    // No setting holds back a notice of that level, and the server does not log it by default.
    let raise = format!("DO $$ BEGIN RAISE INFO '{PROBE}{}'; END $$", probe.0);
    client.batch_execute(&raise).await?;
    Ok(!UNSEEN.lock().contains(&probe.0))
}

/// Whether the notice is a probe, which then counts as seen.
fn take_probe(notice: &DbError) -> bool {
    let number = notice.message().strip_prefix(PROBE);
    let number = number.and_then(|number| number.parse().ok());
    if let Some(number) = number {
        UNSEEN.lock().remove(&number);
    }
    number.is_some()
}

/// Runs a connection, and closes it if a commit has stopped waiting for a synchronous standby.
///
/// After a cancel request, `PostgreSQL` answers such a commit with success and a warning, which
/// only the connection sees. With this function in place of `connection.await`, the commit fails as
/// if its answer was lost. If the server has synchronous standbys, fenced reads and writes and
/// `Once` refuse a connection that is run in another way.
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
            AsyncMessage::Notice(notice) if take_probe(&notice) => {}
            message => on_message(message),
        }
    }
    Ok(None)
}
