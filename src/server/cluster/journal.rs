//! The log of one shard, in the store: format 2 of a cluster's records.
//!
//! Its records are below `CLUSTER/journal/SHARD/`:
//!
//! - `head`: a [`ShardLogHead`], in postcard.
//! - A number in 16 hexadecimal digits: a CRC-32, a byte that is 1 if the next part continues this
//!   one, and a part of a batch.
//!
//! Every write is a compare-and-swap of the head. So a node that was paused can't write after
//! another has opened the shard, and a write that arrives late or twice has no effect.
//!
//! Only a swap that the store has acknowledged counts. A head that was only read may be one that a
//! failover undoes.

use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::committer::{Committer, HeadSwap};
use crate::node::cluster::StoreError;
use crate::server::table::{BatchHeader, ServerTable};

/// The bytes of one part: etcd takes 1.5 MB.
const MAX_PART: usize = 1 << 20;
/// The parts that one request reads: etcd takes 128 operations.
const READ_BATCH: usize = 64;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShardLogHead {
    /// The random ID of the node that has opened the shard last.
    pub(super) writer: u64,
    /// That node serves the shard no more, and the log has all its locks.
    pub(super) is_sealed: bool,
    /// The first part of the last complete rewrite. `None` before the first one.
    pub(super) base: Option<u64>,
    pub(super) next: u64,
}

#[derive(Debug)]
pub(super) enum JournalError {
    /// The store did not answer. The same call may be retried.
    Store(io::Error),
    /// Another node has opened the shard.
    Replaced,
    /// The store has lost writes.
    RolledBack,
}

impl From<io::Error> for JournalError {
    fn from(error: io::Error) -> Self {
        Self::Store(error)
    }
}

impl From<StoreError> for JournalError {
    fn from(error: StoreError) -> Self {
        Self::Store(io::Error::other(error))
    }
}

pub(super) struct ShardLog {
    committer: Arc<Committer>,
    prefix: String,
    /// The head that was last read or written. `None` if the store had none.
    pub(super) head: Option<ShardLogHead>,
    /// The `next` of the last head that was written. The store never has a lower one, unless it has
    /// lost writes.
    committed: Option<u64>,
    /// Where the present rewrite has begun.
    rewrite: u64,
}

fn encode(head: ShardLogHead) -> Vec<u8> {
    postcard::to_vec(&head).expect("numbers serialize")
}

fn damaged(name: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!(
            "{name} in the store is damaged or missing, and clients may hold its locks. Stop all nodes and the clients that \
             hold locks without a TTL, wait for the longest TTL, remove the shard's head, and start the nodes with tokens-above"
        ),
    )
}

impl ShardLog {
    pub(super) fn new(committer: Arc<Committer>, cluster: &str, shard: usize) -> Self {
        Self {
            committer,
            prefix: format!("{cluster}/journal/{shard}/"),
            head: None,
            committed: None,
            rewrite: 0,
        }
    }

    fn name(&self, number: u64) -> String {
        format!("{}{number:016x}", self.prefix)
    }

    async fn stored_head(&self) -> Result<Option<ShardLogHead>, JournalError> {
        let name = format!("{}head", self.prefix);
        let bytes = self.committer.registry.get(&name).await?;
        let head: Option<ShardLogHead> = bytes
            .map(|bytes| postcard::from_bytes(&bytes).map_err(|_| damaged(&name)))
            .transpose()?;
        if head.map(|head| head.next) < self.committed {
            return Err(JournalError::RolledBack);
        }
        Ok(head)
    }

    pub(super) async fn read_head(&mut self) -> Result<ShardLogHead, JournalError> {
        self.head = self.stored_head().await?;
        Ok(self.head.unwrap_or_default())
    }

    /// Replaces the head that was last read or written.
    async fn swap(&mut self, new: ShardLogHead) -> Result<(), JournalError> {
        if self.try_swap(self.head, new, None).await? {
            return Ok(());
        }
        self.confirm(new).await
    }

    /// Handles a failed swap. If an earlier try has stored `new` without an acknowledgement, it is
    /// written again.
    async fn confirm(&mut self, new: ShardLogHead) -> Result<(), JournalError> {
        let stored = self.stored_head().await?;
        if stored != Some(new) && stored != self.head {
            return Err(JournalError::Replaced);
        }
        if stored != self.head && self.try_swap(stored, new, None).await? {
            return Ok(());
        }
        // A failover may have undone the earlier try since the swap.
        Err(io::Error::other("the shard's head has changed between two requests").into())
    }

    /// False if the store has another head than `old`. It may also write a part.
    async fn try_swap(
        &mut self,
        old: Option<ShardLogHead>,
        new: ShardLogHead,
        part: Option<(String, Vec<u8>)>,
    ) -> io::Result<bool> {
        let write = HeadSwap {
            name: format!("{}head", self.prefix),
            old: old.map(encode),
            new: encode(new),
            part,
        };
        let is_swapped = self.committer.swap(write).await?;
        if is_swapped {
            self.head = Some(new);
            self.committed = Some(new.next);
        }
        Ok(is_swapped)
    }

    /// Makes the writes of all earlier writers fail.
    pub(super) async fn fence(&mut self, writer: u64) -> Result<(), JournalError> {
        self.swap(ShardLogHead {
            writer,
            is_sealed: false,
            ..self.head.unwrap_or_default()
        })
        .await
    }

    pub(super) async fn seal(&mut self) -> Result<(), JournalError> {
        self.swap(ShardLogHead {
            is_sealed: true,
            ..self.head.unwrap_or_default()
        })
        .await
    }

    /// Applies the log to an empty table.
    pub(super) async fn load(&self, table: &mut ServerTable) -> io::Result<()> {
        let head = self.head.unwrap_or_default();
        let mut numbers = head.base.unwrap_or(head.next)..head.next;
        let mut batch = vec![];
        while !numbers.is_empty() {
            let names: Vec<_> = numbers
                .by_ref()
                .take(READ_BATCH)
                .map(|number| self.name(number))
                .collect();
            let mut parts = self
                .committer
                .registry
                .get_all(&names)
                .await
                .map_err(io::Error::other)?;
            for name in &names {
                let part = parts.remove(name).unwrap_or_default();
                let checked = part
                    .split_first_chunk()
                    .filter(|(sum, rest)| **sum == crc32fast::hash(rest).to_le_bytes());
                let Some((_, [continues, bytes @ ..])) = checked else {
                    return Err(damaged(name));
                };
                batch.extend_from_slice(bytes);
                if *continues == 0 {
                    table
                        .apply(&std::mem::take(&mut batch))
                        .map_err(|_| damaged(name))?;
                    tokio::task::consume_budget().await;
                }
            }
        }
        Ok(())
    }

    /// The batch counts once its last part is written, which moves the head.
    pub(super) async fn append(&mut self, batch: &[u8]) -> Result<(), JournalError> {
        let (header, _) = BatchHeader::read(batch).map_err(io::Error::from)?;
        let old = self.head.unwrap_or_default();
        if header.begins_rewrite {
            self.rewrite = old.next;
        }
        let next = old.next + batch.len().div_ceil(MAX_PART) as u64;
        let new = ShardLogHead {
            next,
            base: if header.ends_rewrite {
                Some(self.rewrite)
            } else {
                old.base
            },
            ..old
        };
        for (bytes, number) in batch.chunks(MAX_PART).zip(old.next..) {
            let continues = number + 1 < next;
            let mut part = [&[0, 0, 0, 0, continues.into()], bytes].concat();
            let sum = crc32fast::hash(&part[4..]).to_le_bytes();
            part[..4].copy_from_slice(&sum);
            let head = if continues { old } else { new };
            let name = self.name(number);
            if !self.try_swap(self.head, head, Some((name, part))).await? {
                return self.confirm(new).await;
            }
        }
        Ok(())
    }

    /// Removes the parts before the base. That is safe at any later time.
    pub(super) fn remove_garbage(&self) -> impl Future<Output = Result<(), StoreError>> + use<> {
        let committer = Arc::clone(&self.committer);
        let range =
            [0, self.head.and_then(|head| head.base).unwrap_or(0)].map(|number| self.name(number));
        async move { committer.remove(&range[0]..&range[1]).await }
    }
}
