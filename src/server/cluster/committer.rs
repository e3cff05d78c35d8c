//! Commits the writes of all shards of a node together.
//!
//! `PostgreSQL` runs the statements of a connection in turn. With a commit for each shard, the last
//! of many would time out. So swaps wait in a queue while the store is busy, and the next request
//! takes all of them. The timeout covers only the request. The node's authority lease is renewed
//! over another connection, and waits for none of this.
//!
//! - A *queued* swap is sent, or fails without effect when a request fails. If its caller is
//!   dropped, it is not sent.
//! - A *sent* swap is answered, or fails. After a failure, or if its caller is dropped, it may
//!   still take effect.
//!
//! A journal awaits one swap at a time. So a request that leaves out the dropped ones has no name
//! twice. Requests may overtake each other, since each write depends on the head before it.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::JoinSet;

use crate::node::cluster::{Registry, StoreError, Swap};

/// A request takes no more swaps once it has this many, or `MAX_BYTES`.
const MAX_SWAPS: usize = 512;
const MAX_BYTES: usize = 1 << 20;

/// A swap of a shard's head, which may also write a part of its log.
pub(super) struct HeadSwap {
    pub(super) name: String,
    pub(super) old: Option<Vec<u8>>,
    pub(super) new: Vec<u8>,
    pub(super) part: Option<(String, Vec<u8>)>,
}

type QueuedSwap = (HeadSwap, oneshot::Sender<io::Result<bool>>);

pub(super) struct Committer {
    pub(super) registry: Arc<Registry>,
    /// Holds at most one swap of each shard, apart from those whose callers were dropped.
    queue: mpsc::UnboundedSender<QueuedSwap>,
    /// Each removal is a commit too, so only one may be ahead of the swaps.
    removal: Mutex<()>,
    _task: JoinSet<()>,
}

impl Committer {
    /// The store gets up to `concurrency` requests at once.
    pub(super) fn new(registry: Arc<Registry>, concurrency: usize) -> Self {
        let (queue, queued) = mpsc::unbounded_channel();
        let mut task = JoinSet::new();
        task.spawn(run(Arc::clone(&registry), queued, concurrency));
        Self {
            registry,
            queue,
            removal: Mutex::default(),
            _task: task,
        }
    }

    /// As [`Registry::swap`].
    pub(super) async fn swap(&self, write: HeadSwap) -> io::Result<bool> {
        let (sender, outcome) = oneshot::channel();
        let _ = self.queue.send((write, sender));
        outcome.await.map_err(io::Error::other)?
    }

    pub(super) async fn remove(&self, names: Range<&str>) -> Result<(), StoreError> {
        let _turn = self.removal.lock().await;
        self.registry.remove(names).await
    }
}

async fn run(
    registry: Arc<Registry>,
    mut queue: mpsc::UnboundedReceiver<QueuedSwap>,
    concurrency: usize,
) {
    let mut requests = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(first) = queue.recv(), if requests.len() < concurrency => {
                requests.push(commit(&registry, gather(first, &mut queue)));
            }
            Some(committed) = requests.next() => {
                // The shards have to learn of an outage now, and not after one timeout for each
                // earlier request.
                while let Err(error) = &committed && let Ok((_, sender)) = queue.try_recv() {
                    let _ = sender.send(Err(io::Error::other(Arc::clone(error))));
                }
            }
            else => return,
        }
    }
}

/// The swaps of the next request.
fn gather(first: QueuedSwap, queue: &mut mpsc::UnboundedReceiver<QueuedSwap>) -> Vec<QueuedSwap> {
    let size = |(write, _): &QueuedSwap| write.part.as_ref().map_or(0, |(_, bytes)| bytes.len());
    let mut bytes = size(&first);
    let mut all = vec![first];
    while all.len() < MAX_SWAPS
        && bytes < MAX_BYTES
        && let Ok(next) = queue.try_recv()
    {
        bytes += size(&next);
        all.push(next);
    }
    all.retain(|(_, sender)| !sender.is_closed());
    // Two nodes that write the same heads should lock their rows in the same order.
    all.sort_unstable_by(|a, b| a.0.name.cmp(&b.0.name));
    all
}

async fn commit(registry: &Registry, all: Vec<QueuedSwap>) -> Result<(), Arc<StoreError>> {
    let swaps = all.iter().map(|(write, _)| Swap {
        name: &write.name,
        old: write.old.as_deref(),
        new: &write.new,
        other: write.part.as_ref().map(|(name, bytes)| (&**name, &**bytes)),
    });
    let swaps: Vec<_> = swaps.collect();
    let swapped = registry.swap_all(&swaps).await.map_err(Arc::new);
    for (write, sender) in all {
        let _ = sender.send(match &swapped {
            Ok(names) => Ok(names.contains(&write.name)),
            Err(error) => Err(io::Error::other(Arc::clone(error))),
        });
    }
    swapped.map(drop)
}
