//! The store of a cluster: sessions that expire, one short log, blobs, and streams.

use std::error::Error;
use std::fmt;
use std::thread;
use std::time::Duration;

use super::Memory;

/// The most bytes in one entry of the log, one blob, or one record of a stream: 1 MiB.
pub const MAX_VALUE: usize = 1 << 20;

/// The shared, durable state of one [`Cluster`](super::Cluster).
///
/// A store keeps four things, and never interprets their bytes:
///
/// - **Sessions.** Each member has one. It ends when it is not kept alive for a term.
/// - **A log** of entries with the indexes 1, 2, 3, and so on. It has the members, the shards,
///   their owners and their epochs. One entry can change any number of shards. Members remove old
///   entries, so the log stays short.
/// - **Blobs**, which carry the leases of a shard from one member to the next, and the addresses of
///   listeners. They end with their session.
/// - **Streams** of records, which are the journals of the members' locks. A stream belongs to one
///   session, is durable, and outlives the session. A store without
///   [them](Self::keeps_journals) serves only a cluster that
///   [loses locks in a crash](super::ClusterBuilder::lose_locks_on_crash).
///
/// # Rules for an implementation
///
/// 1. Every call is linearizable. No call is answered from a replica that may be behind.
/// 2. Every call blocks, and returns within a bounded time. After [`StoreError::Unavailable`] the
///    call may have taken effect, or may take effect later. Members cope with both, and try again.
///    A store may also retry any call itself.
/// 3. A member calls from two threads of its own, and never from an async runtime. It also drops
///    the store there. [`keep_alive`](Self::keep_alive) must not wait behind a slow call of the
///    other thread. A store should start no thread, and should connect at its first call, so that
///    its constructor does not block. A member with a journal has a third thread for
///    [`append_record`](Self::append_record). That call and the others must not wait behind each
///    other.
/// 4. At rest a member calls only `keep_alive`, [`wait`](Self::wait), [`read`](Self::read) from the
///    last entry on, and [`stream_ends`](Self::stream_ends). One that listens also calls
///    [`blob`](Self::blob) once in a term. These calls must not make the store grow.
/// 5. Members act on each entry that [`read`](Self::read) returns, also if its append has failed.
///    So `read` returns only entries that a crash or a failover can't undo. If the store shows a
///    write before it is durable, `read` has to sync it, or wait for its replication.
pub trait Store: Send + Sync + 'static {
    /// Begins a session, which lasts for at least `term` from the start of this call.
    ///
    /// The member draws the id at random, and calls this once for each id. A store may round the
    /// term up.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unavailable`] or [`StoreError::Refused`], as for all calls.
    fn open_session(&self, session: SessionId, term: Duration) -> Result<(), StoreError>;

    /// Makes the session last for at least `term` from the start of this call. The term is that of
    /// `open_session`.
    ///
    /// The call should give up after about a quarter of the term, so that there is time for another
    /// try. Both threads of a member may be in this call at once.
    ///
    /// # Errors
    ///
    /// [`StoreError::SessionEnded`] if it has ended. Once any [`read`](Self::read) has missed a
    /// session, this call must never succeed for it.
    fn keep_alive(&self, session: SessionId, term: Duration) -> Result<(), StoreError>;

    /// Ends a session now, and removes its blobs. It is no error if the session has ended already.
    ///
    /// Any member may close the session of any other, also while that one appends a record.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unavailable`] or [`StoreError::Refused`], as for all calls.
    fn close_session(&self, session: SessionId) -> Result<(), StoreError>;

    /// Reads the entries whose index is above `after`, and lists the sessions.
    ///
    /// The entries and the last index are of one moment. The sessions are of the same moment or a
    /// later one.
    ///
    /// **A session is listed until its term has surely passed**, or until `close_session`. A broken
    /// connection or a restart of the store must not end it earlier: other members take its shards
    /// as soon as it is missing. It should be missing soon after its term. A store without a timer
    /// of its own ends expired sessions in this call.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unavailable`] or [`StoreError::Refused`], as for all calls.
    fn read(&self, after: u64) -> Result<Changes, StoreError>;

    /// Adds an entry durably at `index`, if the last index is `index - 1`. In the same atomic step,
    /// it removes all entries whose index is below `keep_from`.
    ///
    /// `keep_from` is at most `index`, so the last entry always stays. The entry has 1 to
    /// [`MAX_VALUE`] bytes.
    ///
    /// # Errors
    ///
    /// [`StoreError::Conflict`] if the last index is any other, higher or lower. A store that
    /// retries may report a conflict with its own first try.
    fn append(&self, index: u64, entry: &[u8], keep_from: u64) -> Result<(), StoreError>;

    /// Stores a blob of 1 to [`MAX_VALUE`] bytes until it is removed or its session ends. It need
    /// not be durable.
    ///
    /// A session never uses a number for two different contents. Numbers are below 2^63, and come
    /// in any order. One may be lower than those that were removed before.
    ///
    /// # Errors
    ///
    /// [`StoreError::SessionEnded`] if the session has ended.
    fn put_blob(&self, session: SessionId, number: u64, blob: &[u8]) -> Result<(), StoreError>;

    /// Reads a blob of any session. `None` if it was removed, or was never stored.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unavailable`] or [`StoreError::Refused`], as for all calls.
    fn blob(&self, session: SessionId, number: u64) -> Result<Option<Vec<u8>>, StoreError>;

    /// Removes all blobs of the session whose number is below `below`. It is no error if there are
    /// none.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unavailable`] or [`StoreError::Refused`], as for all calls.
    fn remove_blobs(&self, session: SessionId, below: u64) -> Result<(), StoreError>;

    /// Blocks until the log may have an entry above `after`, and returns `true`; or until the
    /// timeout, and returns `false`.
    ///
    /// It is only a hint, which shortens the time for which a moving shard is frozen: members also
    /// poll. The thread that keeps the session alive spends its idle time here, so this call must
    /// not overrun the timeout. The default sleeps.
    fn wait(&self, after: u64, timeout: Duration) -> bool {
        let _ = after;
        thread::sleep(timeout);
        false
    }

    /// Whether a member joins only after [`Cluster::found`](super::Cluster::found). The default is
    /// `true`.
    ///
    /// Return `false` only if the store ends with the process, so that an empty one can't be the
    /// wrong one. This call must not block.
    fn needs_founding(&self) -> bool {
        true
    }

    /// The [`Memory`] by which members call each other within this process, so that they need no
    /// listener. The default is `None`.
    ///
    /// A store that wraps a `Memory` passes this on. Another store whose members are all in one
    /// process may give each a connection to one `Memory`, which stores nothing then. This call
    /// must not block.
    fn in_process(&self) -> Option<Memory> {
        None
    }

    /// Whether the store has streams, and so implements [`append_record`](Self::append_record),
    /// [`records`](Self::records), [`streams`](Self::streams) and
    /// [`remove_stream`](Self::remove_stream). The default is `false`.
    ///
    /// It must not block. A store that wraps another one has to pass on these five methods, and
    /// should pass on `checks_records` and `stream_ends`.
    fn keeps_journals(&self) -> bool {
        false
    }

    /// Whether [`append_record`](Self::append_record) refuses a record that does not fit the
    /// stream. The default is `false`.
    ///
    /// Without that, a member reads each record back with the one before it, on the thread that has
    /// appended it. So a durable lock takes another round trip. This call must not block.
    fn checks_records(&self) -> bool {
        false
    }

    /// Adds a record of 1 to [`MAX_VALUE`] bytes durably to the stream of a session, if that
    /// session lives.
    ///
    /// The holder of a durable lock waits for this call, so it should take one round trip and one
    /// sync.
    ///
    /// - **The check of the session and the write are one atomic step.** Once any
    ///   [`read`](Self::read) has missed a session, its stream never gains a record. Other members
    ///   rely on that when they take over its locks.
    /// - **Numbers** are 1, 2, 3, and so on, below 2^63. A member sends a record only after the one
    ///   before it has succeeded, and through the same store. It never uses a number for two
    ///   different contents.
    /// - **A retry** is no error. It succeeds only when the record is durable.
    /// - **Records below `keep_from`** are removed in the same step or later, and never before this
    ///   record is durable. `keep_from` is at most `number`, so the last record always stays. If a
    ///   late retry brings back a removed record, a later record has to remove it again.
    ///
    /// # Errors
    ///
    /// - [`StoreError::SessionEnded`] if the session has ended. The record may have been stored
    ///   just before that, as after [`StoreError::Unavailable`].
    /// - [`StoreError::RolledBack`], from a store that [checks records](Self::checks_records), if
    ///   the stream ends below `number - 1`, or has other content at `number`. The check is part of
    ///   the atomic step.
    /// - The default returns [`StoreError::Refused`].
    fn append_record(
        &self,
        session: SessionId,
        number: u64,
        record: &[u8],
        keep_from: u64,
    ) -> Result<(), StoreError> {
        let _ = (session, number, record, keep_from);
        Err(no_streams())
    }

    /// Reads the records above `after` that the stream of any session still has, each with its
    /// number, in rising order.
    ///
    /// It may stop after some MiB, so call it again until the answer is empty. It returns only
    /// records that a crash or a failover can't undo. Records below the last `keep_from` may still
    /// be there, also with gaps.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unavailable`] or [`StoreError::Refused`], as for all calls. The default
    /// returns `Refused`.
    fn records(&self, session: SessionId, after: u64) -> Result<Vec<(u64, Vec<u8>)>, StoreError> {
        let _ = (session, after);
        Err(no_streams())
    }

    /// Returns the number of the last record of each of these streams, or 0 if it has none. Each
    /// comes with a number that the caller has seen there, or 0.
    ///
    /// Members ask four times a term, to notice lost records. Like [`records`](Self::records), it
    /// counts only records that a crash or a failover can't undo. Of a stream that has the given
    /// number or a later one, any number from there to the last will do.
    ///
    /// The default reads the records from the given number on. Replace it to save that traffic.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unavailable`] or [`StoreError::Refused`], as for all calls.
    /// [`StoreError::RolledBack`] if the store itself can tell that it has lost records.
    fn stream_ends(&self, streams: &[(SessionId, u64)]) -> Result<Vec<u64>, StoreError> {
        read_stream_ends(self, streams)
    }

    /// Lists the sessions that have a stream, in any order, whether they have ended or not.
    ///
    /// A stream whose first append has failed may be listed, and have no records.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unavailable`] or [`StoreError::Refused`], as for all calls. The default
    /// returns `Refused`.
    fn streams(&self) -> Result<Vec<SessionId>, StoreError> {
        Err(no_streams())
    }

    /// Removes the stream of a session that has ended, in one atomic step. It is no error if there
    /// is none.
    ///
    /// # Errors
    ///
    /// [`StoreError::Unavailable`] or [`StoreError::Refused`], as for all calls. The default
    /// returns `Refused`.
    fn remove_stream(&self, session: SessionId) -> Result<(), StoreError> {
        let _ = session;
        Err(no_streams())
    }
}

/// Finds the ends of streams by their records.
pub(super) fn read_stream_ends(
    store: &(impl Store + ?Sized),
    streams: &[(SessionId, u64)],
) -> Result<Vec<u64>, StoreError> {
    let mut ends = Vec::new();
    for &(stream, known) in streams {
        ends.push(read_stream_end(store, stream, known)?);
    }
    Ok(ends)
}

/// Reads on from the record `known`. If the stream lacks that, returns the end of its first page.
fn read_stream_end(
    store: &(impl Store + ?Sized),
    stream: SessionId,
    known: u64,
) -> Result<u64, StoreError> {
    /// A busy stream may never give an empty page.
    const PAGES: u32 = 16;
    let Some(mut end) = end_of_page(store, stream, known.saturating_sub(1))? else {
        return Ok(end_of_page(store, stream, 0)?.unwrap_or(0));
    };
    for _ in 1..PAGES {
        match end_of_page(store, stream, end)? {
            Some(later) => end = later,
            None => break,
        }
    }
    Ok(end)
}

/// The number of the last record that one read after `after` returns.
fn end_of_page(
    store: &(impl Store + ?Sized),
    stream: SessionId,
    after: u64,
) -> Result<Option<u64>, StoreError> {
    let page = store.records(stream, after)?;
    Ok(page.last().map(|(number, _)| *number))
}

fn no_streams() -> StoreError {
    StoreError::refused(
        "it keeps no journals: implement `Store::keeps_journals` and the methods for streams",
    )
}

/// The name of a session: a random number from 1 to 2^63 - 1, so that it is also a positive `i64`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId(u64);

impl SessionId {
    /// The id with that number, or `None` if the number is out of range.
    #[must_use]
    pub const fn new(number: u64) -> Option<Self> {
        if number == 0 || number >> 63 != 0 {
            None
        } else {
            Some(Self(number))
        }
    }

    /// Its number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

/// Sixteen hexadecimal digits.
impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The answer of [`Store::read`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The index of the log's last entry, even if it is not above `after`. It is 0 if the log is
    /// empty.
    pub last: u64,
    /// The entries above `after` that the log still has, each with its index, in rising order.
    pub entries: Vec<(u64, Vec<u8>)>,
    /// All sessions that have not ended, in any order.
    pub sessions: Vec<SessionId>,
}

/// Why a call of a [`Store`] failed.
#[derive(Debug)]
#[non_exhaustive]
pub enum StoreError {
    /// The entry was not appended at that index. Read the log, and decide again.
    Conflict,
    /// The session has ended. Open another one.
    SessionEnded,
    /// The store did not answer, or failed. The call may still take effect. Try again.
    Unavailable(Box<dyn Error + Send + Sync>),
    /// Another try will not help until an operator acts: a wrong password, a missing permission, or
    /// foreign data.
    ///
    /// A member that is joining gives up at once. A member that has joined treats it like
    /// `Unavailable`.
    Refused(Box<dyn Error + Send + Sync>),
    /// The store has lost data that it had confirmed. The member stops with
    /// [`ClusterError::RolledBack`](super::ClusterError::RolledBack).
    RolledBack,
}

impl StoreError {
    /// [`Unavailable`](Self::Unavailable), from an error or a text.
    pub fn unavailable(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Unavailable(cause.into())
    }

    /// [`Refused`](Self::Refused), from an error or a text.
    pub fn refused(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Refused(cause.into())
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Conflict => f.write_str("the log has changed; read it again"),
            Self::SessionEnded => f.write_str("the session has ended; open another one"),
            Self::Unavailable(cause) => write!(f, "the store is unavailable: {cause}"),
            Self::Refused(cause) => write!(f, "the store refuses this member: {cause}"),
            Self::RolledBack => f.write_str(
                "the store has lost data that it had confirmed: call `ClusterBuilder::recover`",
            ),
        }
    }
}

impl Error for StoreError {}
