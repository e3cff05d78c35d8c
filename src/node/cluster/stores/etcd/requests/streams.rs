//! The requests for streams.
//!
//! An append is one transaction that compares the session's key. The end of a lease deletes that
//! key through the same log, so the two have an order. It also demands that the stream has the
//! record before its number, and not yet that one. So it leaves no hole, and a retry changes
//! nothing. Most appends write only their record, and compare no range.
//!
//! etcd keeps deleted keys in its index until a compaction, and a request for a range walks over
//! them. So a request that is retried often covers few of the records that were removed: the key
//! `streams/<session>` says where the others begin.
//!
//! etcd limits an answer only by its number of keys, and doesn't tell their sizes beforehand. So a
//! read asks for as many records as fit its page if each is of the greatest length, and asks again
//! while they turn out to be short.

use std::time::Instant;

use etcd_client::{Compare, CompareOp, DeleteOptions, GetOptions, Txn, TxnOp, TxnOpResponse};

use super::{EtcdRequests, digits, foreign_key, incomplete, index_in, number_after};
use crate::node::cluster::store::{MAX_VALUE, SessionId, StoreError};
use crate::node::cluster::stores::pool::Removed;
use crate::reservation::remote::retry::Fault;

/// The most bytes in a page of records.
const PAGE_BYTES: usize = 8 << 20;
/// The records of a page's first request. A page ends when no more than that would fit.
const FIRST_RECORDS: usize = 4;
/// The requests for one page. A distant server gets fewer, so that the call ends in time.
const MOST_REQUESTS: usize = 16;

/// A transaction has 128 requests at most by default, and each stream takes two.
const STREAMS_PER_TRANSACTION: usize = 64;

impl EtcdRequests {
    /// The inner error is an answer, which needs no other attempt.
    pub(in super::super) async fn append_record(
        &mut self,
        session: SessionId,
        number: u64,
        record: &[u8],
        keep_from: u64,
    ) -> Result<Result<(), StoreError>, Fault> {
        let removed = self.removed.below(session);
        let old = removed.unwrap_or(0);
        let first = old.max(keep_from.min(number));
        let key = self.record_key(session, number);
        let mut writes = vec![TxnOp::put(key.as_str(), record, None)];
        if removed != Some(first) {
            writes.push(TxnOp::put(self.stream_key(session), digits(first), None));
        }
        if first > old {
            let below = DeleteOptions::new().with_range(self.record_key(session, first));
            writes.push(TxnOp::delete(self.record_key(session, old), Some(below)));
        }
        let lives = Compare::create_revision(self.session_key(session), CompareOp::Greater, 0);
        let is_new = Compare::create_revision(key.as_str(), CompareOp::Equal, 0);
        let conditions = if number > 1 {
            let previous = self.record_key(session, number - 1);
            let follows = Compare::create_revision(previous, CompareOp::Greater, 0);
            vec![lives, is_new, follows]
        } else {
            vec![lives, is_new.with_range(self.records_end(session))]
        };
        let append = Txn::new().when(conditions).and_then(writes).or_else([
            TxnOp::get(self.session_key(session), None),
            TxnOp::get(key, None),
            self.count_records(session, number),
        ]);
        let mut client = self.connection.writer(record.len()).await?;
        let answer = client.txn(append).await?;
        if answer.succeeded() {
            self.removed = Removed::new(session, first);
            return Ok(Ok(()));
        }
        let [
            TxnOpResponse::Get(live),
            TxnOpResponse::Get(same),
            TxnOpResponse::Get(from_here),
        ] = &answer.op_responses()[..]
        else {
            return Err(incomplete());
        };
        let differs = same.kvs().iter().any(|stored| stored.value() != record);
        Ok(if live.count() == 0 {
            Err(StoreError::SessionEnded)
        } else if differs || from_here.count() == 0 {
            Err(StoreError::RolledBack)
        } else {
            Ok(())
        })
    }

    pub(in super::super) async fn stream_ends(
        &mut self,
        streams: &[(SessionId, u64)],
    ) -> Result<Vec<u64>, Fault> {
        let mut ends = Vec::new();
        for streams in streams.chunks(STREAMS_PER_TRANSACTION) {
            ends.extend(self.ends_from(streams).await?);
        }
        for (end, &(stream, known)) in ends.iter_mut().zip(streams) {
            if *end == 0 && known > 1 {
                *end = self.ends_from(&[(stream, 1)]).await?.pop().unwrap_or(0);
            }
        }
        Ok(ends)
    }

    /// The end of each stream, or 0 if that is below the given number. A stream's numbers have no
    /// gaps, so a count gives it, and no record is read.
    async fn ends_from(&mut self, streams: &[(SessionId, u64)]) -> Result<Vec<u64>, Fault> {
        let requests = streams.iter().flat_map(|&(stream, from)| {
            let first = TxnOp::get(self.stream_key(stream), None);
            [first, self.count_records(stream, from)]
        });
        let all = Txn::new().and_then(requests.collect::<Vec<_>>());
        let answers = self.connection.kv().await?.txn(all).await?.op_responses();
        let end_of = |(position, &(_, from)): (usize, &(SessionId, u64))| {
            let Some([TxnOpResponse::Get(first), TxnOpResponse::Get(counted), ..]) =
                answers.get(2 * position..)
            else {
                return Err(incomplete());
            };
            let first = first.kvs().first().map_or(Ok(0), index_in)?;
            Ok(match counted.count().cast_unsigned() {
                0 => 0,
                count => first.max(from).max(1).saturating_add(count - 1),
            })
        };
        streams.iter().enumerate().map(end_of).collect()
    }

    /// Counts the records from that number on.
    fn count_records(&self, session: SessionId, from: u64) -> TxnOp {
        let rest = GetOptions::new().with_range(self.records_end(session));
        TxnOp::get(self.record_key(session, from), Some(rest.with_count_only()))
    }

    pub(in super::super) async fn records(
        &mut self,
        session: SessionId,
        after: u64,
    ) -> Result<Vec<(u64, Vec<u8>)>, Fault> {
        let (Some(first), Some(next)) = (self.first_record(session).await?, after.checked_add(1))
        else {
            return Ok(Vec::new());
        };
        let prefix = self.records_key(session);
        let began = Instant::now();
        let mut page = Vec::new();
        let mut bytes = 0;
        let mut next = first.max(next);
        let mut count = FIRST_RECORDS;
        let mut range = GetOptions::new().with_range(self.records_end(session));
        for _ in 0..MOST_REQUESTS {
            let limited = Some(range.with_limit((count as u64).cast_signed()));
            let mut client = self.connection.kv().await?;
            let mut answer = client.get(self.record_key(session, next), limited).await?;
            let is_last = answer.kvs().len() < count;
            for stored in answer.take_kvs() {
                let number = number_after(&prefix, &stored)?;
                next = number.saturating_add(1);
                bytes += stored.value().len();
                page.push((number, stored.into_key_value().1));
            }
            count = PAGE_BYTES.saturating_sub(bytes) / MAX_VALUE;
            let is_late = began.elapsed() >= self.connection.timeout / 8;
            if is_last || is_late || count <= FIRST_RECORDS {
                break;
            }
            // etcd counts all keys of a range, whatever its limit is. Records never change, so an
            // answer without the leader's consent can only end the page early.
            let end = self.record_key(session, next.saturating_add(count as u64));
            range = GetOptions::new().with_range(end).with_serializable();
        }
        Ok(page)
    }

    pub(in super::super) async fn streams(&mut self) -> Result<Vec<SessionId>, Fault> {
        let prefix = self.key("streams/");
        let all = GetOptions::new().with_prefix();
        let answer = self
            .connection
            .kv()
            .await?
            .get(prefix.as_str(), Some(all))
            .await?;
        let session = |stored| {
            SessionId::new(number_after(&prefix, stored)?).ok_or_else(|| foreign_key(stored))
        };
        answer.kvs().iter().map(session).collect()
    }

    pub(in super::super) async fn remove_stream(
        &mut self,
        session: SessionId,
    ) -> Result<(), Fault> {
        let Some(first) = self.first_record(session).await? else {
            return Ok(());
        };
        let rest = DeleteOptions::new().with_range(self.records_end(session));
        let remove = Txn::new().and_then([
            TxnOp::delete(self.stream_key(session), None),
            TxnOp::delete(self.record_key(session, first), Some(rest)),
        ]);
        self.connection.kv().await?.txn(remove).await?;
        Ok(())
    }

    /// The stream has no record below that number. `None` if there is no stream.
    async fn first_record(&mut self, session: SessionId) -> Result<Option<u64>, Fault> {
        let answer = self.get(self.stream_key(session)).await?;
        answer.kvs().first().map(index_in).transpose()
    }

    fn stream_key(&self, session: SessionId) -> String {
        self.key("streams/") + &digits(session.get())
    }

    fn records_key(&self, session: SessionId) -> String {
        self.key("records/") + &digits(session.get()) + "/"
    }

    fn record_key(&self, session: SessionId, number: u64) -> String {
        self.records_key(session) + &digits(number)
    }

    /// A key after all records of the session: `g` sorts after the digits.
    fn records_end(&self, session: SessionId) -> String {
        self.records_key(session) + "g"
    }
}
