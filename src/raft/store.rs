//! The log, as `openraft` uses it. The latest entries are in memory too, so that replication need
//! not wait for the disk.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{LogState, RaftLogReader};
use parking_lot::Mutex;

use super::log::{LogPosition, LogWrite, RaftEntry, RaftLog};
use super::types::{Types, from_stored, from_vote, log_id, position, to_stored, to_vote};

const CACHE_SIZE: usize = 8 << 20;
/// The bytes of entries in one request to a follower, at most.
pub(crate) const READ_SIZE: usize = 1 << 20;

#[derive(Clone, Debug)]
pub(crate) struct RaftStore {
    pub(crate) log: Arc<RaftLog>,
    cache: Arc<Mutex<Cache>>,
}

#[derive(Debug, Default)]
struct Cache {
    /// The latest entries of the log, up to the last one.
    entries: VecDeque<RaftEntry>,
    size: usize,
    last: Option<LogPosition>,
    is_saving_vote: bool,
}

impl Cache {
    fn drop_first_while(&mut self, is_dropped: impl Fn(&RaftEntry, usize) -> bool) {
        while let Some(first) = self
            .entries
            .front()
            .filter(|entry| is_dropped(entry, self.size))
        {
            self.size -= first.size();
            self.entries.pop_front();
        }
    }
}

impl RaftStore {
    pub(super) fn new(log: Arc<RaftLog>, last: Option<LogPosition>) -> Self {
        Self {
            log,
            cache: Arc::new(Mutex::new(Cache {
                last,
                ..Cache::default()
            })),
        }
    }

    /// The position of the last entry, which may not be synced yet.
    pub(crate) fn last(&self) -> Option<LogPosition> {
        self.cache.lock().last
    }

    pub(super) fn is_saving_vote(&self) -> bool {
        self.cache.lock().is_saving_vote
    }

    /// The first entries of the range, up to about `size` bytes.
    pub(crate) async fn read(&self, range: Range<u64>, size: usize) -> io::Result<Vec<RaftEntry>> {
        let from_disk = {
            let cache = self.cache.lock();
            if let Some(skipped) = cache
                .entries
                .front()
                .and_then(|first| range.start.checked_sub(first.position.index))
            {
                let entries = cache
                    .entries
                    .range(cache.entries.len().min(skipped as usize)..);
                let mut sum = 0;
                let fits = |entry: &&RaftEntry| {
                    let fits = sum < size && entry.position.index < range.end;
                    sum += entry.size();
                    fits
                };
                return Ok(entries.take_while(fits).cloned().collect());
            }
            self.log.read(range, size)
        };
        from_disk.await
    }
}

impl RaftLogReader<Types> for RaftStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<EntryOf<Types>>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start..end, usize::MAX)
            .await?
            .into_iter()
            .map(from_stored)
            .collect()
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        self.read(start..end, READ_SIZE)
            .await?
            .into_iter()
            .map(from_stored)
            .collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.log.state().vote.map(from_vote))
    }
}

impl RaftLogStorage<Types> for RaftStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState {
            last_purged_log_id: self.log.state().purged.map(log_id),
            last_log_id: self.last().map(log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        let vote = to_vote(vote);
        let before = self.log.state().vote;
        let saved = self.log.update(|state| state.vote = Some(vote));
        // The same vote, now committed: it adds no promise, and is synced before the winner's
        // entries.
        if before.is_some_and(|before| (before.term, before.node) == (vote.term, vote.node)) {
            return Ok(());
        }
        self.cache.lock().is_saving_vote = true;
        let saved = saved.await;
        self.cache.lock().is_saving_vote = false;
        saved
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
    {
        let entries: Vec<_> = entries.into_iter().map(to_stored).collect();
        let mut cache = self.cache.lock();
        cache.last = entries.last().map(|entry| entry.position).or(cache.last);
        cache.size += entries.iter().map(RaftEntry::size).sum::<usize>();
        cache.entries.extend(entries.iter().cloned());
        cache.drop_first_while(|_, size| size > CACHE_SIZE);
        self.log.submit(LogWrite::Append(entries), |result| {
            callback.io_completed(result);
        });
        Ok(())
    }

    /// The next append reports a failure, and is not durable before this is.
    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let mut cache = self.cache.lock();
        let last = last.map(position);
        let index = |position: Option<LogPosition>| position.map(|position| position.index);
        if index(last) < index(cache.last) {
            cache
                .entries
                .retain(|entry| Some(entry.position.index) <= index(last));
            cache.size = cache.entries.iter().map(RaftEntry::size).sum();
            cache.last = last;
            drop(self.log.write(LogWrite::TruncateAfter(last)));
        }
        Ok(())
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        let mut cache = self.cache.lock();
        let last = position(last);
        cache.drop_first_while(|entry, _| entry.position.index <= last.index);
        cache.last = cache
            .last
            .filter(|cached| cached.index > last.index)
            .or(Some(last));
        drop(self.log.update(|state| state.purged = Some(last)));
        Ok(())
    }
}
