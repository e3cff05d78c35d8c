//! The requests to etcd, and its keys.
//!
//! | key below `tenure-cluster/<cluster>/` | value | lease |
//! |---|---|---|
//! | `last` | the index of the log's last entry | |
//! | `log/<index>` | an entry | |
//! | `sessions/<session>` | empty | the session's |
//! | `blobs/<session>/<number>` | a blob | the session's |
//! | `streams/<session>` | a number below which the stream has no records | |
//! | `records/<session>/<number>` | a record | |
//!
//! All numbers have 16 hexadecimal digits, so keys sort by them. A session's id is also the id of
//! its lease. The session lives while its key is there.
//!
//! An append is one transaction that compares `last`, so it fails if it arrives late or twice. All
//! reads are linearizable.

mod streams;

use std::time::Duration;

use etcd_client::{
    Compare, CompareOp, DeleteOptions, Error, GetOptions, GetResponse, KeyValue, LeaseGrantOptions,
    PutOptions, Txn, TxnOp, TxnOpResponse, WatchOptions,
};

use crate::node::cluster::store::{Changes, SessionId};
use crate::node::cluster::stores::pool::{PooledConnection, Removed, foreign};
use crate::reservation::remote::etcd::{EtcdConnection, EtcdServers, is_not_found, missing_header};
use crate::reservation::remote::retry::{Fault, Reconnect, Retrying, unavailable};

pub(super) struct EtcdRequests {
    connection: EtcdConnection,
    /// The beginning of all keys.
    root: String,
    /// The last index that the connection's watch has reported.
    watched: u64,
    has_checked_versions: bool,
    removed: Removed,
}

impl Retrying for EtcdRequests {
    fn connection(&mut self) -> &mut impl Reconnect {
        &mut self.connection
    }
}

impl PooledConnection for EtcdRequests {
    fn set_timeout(&mut self, timeout: Duration) {
        self.connection.timeout = timeout;
    }

    async fn watch(&mut self, after: u64) -> Result<(), Fault> {
        let watched = self.follow_last(after).await;
        if watched.is_err() {
            self.connection.watch = None;
        }
        watched
    }
}

impl EtcdRequests {
    pub(super) fn new(servers: EtcdServers, cluster: &str, timeout: Duration) -> Self {
        Self {
            connection: EtcdConnection::new(servers, timeout),
            root: format!("tenure-cluster/{cluster}/"),
            watched: 0,
            has_checked_versions: false,
            removed: Removed::default(),
        }
    }

    pub(super) async fn grant(&mut self, session: SessionId, term: Duration) -> Result<(), Fault> {
        // A journal does not make an early end harmless: not every grant waits for it.
        if !self.has_checked_versions {
            if let Some(error) = self.connection.old_server().await? {
                return Err(unavailable(error.to_string()).into());
            }
            self.has_checked_versions = true;
        }
        let seconds = i64::try_from(term.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX);
        let named = LeaseGrantOptions::new().with_id(lease(session));
        match self
            .connection
            .client()
            .await?
            .lease_grant(seconds, Some(named))
            .await
        {
            // The answer to an earlier attempt was lost.
            Err(Error::GRpcStatus(status)) if status.message().contains("already exists") => Ok(()),
            granted => Ok(granted.map(drop)?),
        }
    }

    pub(super) async fn publish(&mut self, session: SessionId) -> Result<(), Fault> {
        let stored = self.put(self.session_key(session), b"", session).await?;
        stored
            .then_some(())
            .ok_or_else(|| Fault::Transient("the lease ended before its use".to_owned()))
    }

    /// Whether the session lives.
    pub(super) async fn keep_alive(&mut self, session: SessionId) -> Result<bool, Fault> {
        if self
            .connection
            .extend_lease(lease(session))
            .await?
            .is_none()
        {
            return Ok(false);
        }
        // A live lease is not enough: an operator may have deleted the key, or a former leader may
        // have answered.
        Ok(self.get(self.session_key(session)).await?.count() > 0)
    }

    pub(super) async fn close(&mut self, session: SessionId) -> Result<(), Fault> {
        self.connection.revoke_lease(lease(session)).await
    }

    pub(super) async fn read(&mut self, after: u64) -> Result<Changes, Fault> {
        let log = self.key("log/");
        let sessions = self.key("sessions/");
        // A zero byte makes the next key, and `0` is the character after the slash.
        let above = GetOptions::new().with_range(self.key("log0"));
        let all = Txn::new().and_then([
            TxnOp::get(self.key("last"), None),
            TxnOp::get(self.entry_key(after) + "\0", Some(above)),
            TxnOp::get(sessions.as_str(), Some(GetOptions::new().with_prefix())),
        ]);
        let answers = self.connection.kv().await?.txn(all).await?.op_responses();
        let [
            TxnOpResponse::Get(last),
            TxnOpResponse::Get(entries),
            TxnOpResponse::Get(live),
        ] = &answers[..]
        else {
            return Err(incomplete());
        };
        let entry = |stored: &KeyValue| Ok((number_after(&log, stored)?, stored.value().to_vec()));
        let session = |stored| {
            SessionId::new(number_after(&sessions, stored)?).ok_or_else(|| foreign_key(stored))
        };
        Ok(Changes {
            last: last.kvs().first().map_or(Ok(0), index_in)?,
            entries: entries
                .kvs()
                .iter()
                .map(entry)
                .collect::<Result<_, Fault>>()?,
            sessions: live.kvs().iter().map(session).collect::<Result<_, _>>()?,
        })
    }

    /// Whether the entry was appended.
    pub(super) async fn append(
        &mut self,
        index: u64,
        entry: &[u8],
        keep_from: u64,
    ) -> Result<bool, Fault> {
        let last = self.key("last");
        let is_next = match index {
            0 => return Ok(false),
            1 => Compare::create_revision(last.as_str(), CompareOp::Equal, 0),
            _ => Compare::value(last.as_str(), CompareOp::Equal, digits(index - 1)),
        };
        let old = DeleteOptions::new().with_range(self.entry_key(keep_from.min(index)));
        let append = Txn::new().when([is_next]).and_then([
            TxnOp::put(last, digits(index), None),
            TxnOp::put(self.entry_key(index), entry, None),
            TxnOp::delete(self.key("log/"), Some(old)),
        ]);
        let mut writer = self.connection.writer(entry.len()).await?;
        Ok(writer.txn(append).await?.succeeded())
    }

    /// Whether the session lives.
    pub(super) async fn put_blob(
        &mut self,
        session: SessionId,
        number: u64,
        blob: &[u8],
    ) -> Result<bool, Fault> {
        self.put(self.blobs_key(session) + &digits(number), blob, session)
            .await
    }

    pub(super) async fn blob(
        &mut self,
        session: SessionId,
        number: u64,
    ) -> Result<Option<Vec<u8>>, Fault> {
        let got = self.get(self.blobs_key(session) + &digits(number)).await?;
        Ok(got.kvs().first().map(|stored| stored.value().to_vec()))
    }

    pub(super) async fn remove_blobs(
        &mut self,
        session: SessionId,
        below: u64,
    ) -> Result<(), Fault> {
        let blobs = self.blobs_key(session);
        let range = DeleteOptions::new().with_range(blobs.clone() + &digits(below));
        self.connection
            .kv()
            .await?
            .delete(blobs, Some(range))
            .await?;
        Ok(())
    }

    /// The watch stays open between calls, so that waiting at rest costs no request.
    async fn follow_last(&mut self, after: u64) -> Result<(), Fault> {
        if self.connection.watch.is_none() {
            let got = self.get(self.key("last")).await?;
            self.watched = got.kvs().first().map_or(Ok(0), index_in)?;
            let revision = got.header().ok_or_else(missing_header)?.revision();
            let since = WatchOptions::new().with_start_revision(revision + 1);
            let mut client = self.connection.client().await?;
            self.connection.watch = Some(client.watch(self.key("last"), Some(since)).await?);
        }
        while self.watched <= after {
            let ended = || Fault::Transient("etcd ended the watch".to_owned());
            let response = self
                .connection
                .watch
                .as_mut()
                .ok_or_else(ended)?
                .message()
                .await?;
            let response = response
                .filter(|response| !response.canceled())
                .ok_or_else(ended)?;
            if let Some(last) = response.events().last().and_then(|event| event.kv()) {
                self.watched = index_in(last)?;
            }
        }
        Ok(())
    }

    async fn get(&mut self, key: String) -> Result<GetResponse, Fault> {
        Ok(self.connection.kv().await?.get(key, None).await?)
    }

    /// Whether the session's lease lives, and has the key now.
    async fn put(&mut self, key: String, value: &[u8], session: SessionId) -> Result<bool, Fault> {
        let under = PutOptions::new().with_lease(lease(session));
        match self
            .connection
            .writer(value.len())
            .await?
            .put(key, value, Some(under))
            .await
        {
            Ok(_) => Ok(true),
            Err(error) if is_not_found(&error) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn key(&self, end: &str) -> String {
        format!("{}{end}", self.root)
    }

    fn entry_key(&self, index: u64) -> String {
        self.key("log/") + &digits(index)
    }

    fn session_key(&self, session: SessionId) -> String {
        self.key("sessions/") + &digits(session.get())
    }

    fn blobs_key(&self, session: SessionId) -> String {
        self.key("blobs/") + &digits(session.get()) + "/"
    }
}

fn lease(session: SessionId) -> i64 {
    session.get().cast_signed()
}

fn digits(number: u64) -> String {
    format!("{number:016x}")
}

/// Reads digits as this file writes them.
fn parse(text: &[u8]) -> Option<u64> {
    let number = u64::from_str_radix(std::str::from_utf8(text).ok()?, 16).ok()?;
    (digits(number).as_bytes() == text).then_some(number)
}

fn index_in(last: &KeyValue) -> Result<u64, Fault> {
    parse(last.value()).ok_or_else(|| foreign_key(last))
}

fn number_after(prefix: &str, stored: &KeyValue) -> Result<u64, Fault> {
    let end = stored.key().strip_prefix(prefix.as_bytes());
    end.and_then(parse).ok_or_else(|| foreign_key(stored))
}

fn incomplete() -> Fault {
    Fault::Transient("etcd did not answer all requests of a transaction".to_owned())
}

fn foreign_key(stored: &KeyValue) -> Fault {
    foreign(&format!("etcd: the key {}", stored.key().escape_ascii()))
}
