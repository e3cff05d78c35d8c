//! The clients that wait for a lock or for an item of a list, in FIFO order for each name.
//!
//! The command that frees a name grants it to the next waiter, in the same batch. A request that
//! repeats the value of a waiting one joins it: both get the same grant, so a client can retry on a
//! new connection. For the same reason a grant is never taken back when its client turns out to be
//! gone.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::error::LockError;
use super::receipts::Receipts;
use super::ticket::CommitTicket;
use crate::server::resp::Replies;
use crate::server::table::{Db, RecordKind};

/// The lock or item that a client waits for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Want {
    Lock {
        value: Vec<u8>,
        kind: RecordKind,
    },
    /// With the list and the end to which it moves, if any.
    Item(ListEnd, Option<(Vec<u8>, ListEnd)>),
}

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ListEnd {
    Left,
    Right,
}

/// The result of a successful wait.
#[derive(Clone, Debug)]
pub(crate) enum WaitGrant {
    Token(u64),
    Moved(Vec<u8>),
    Item { list: Vec<u8>, item: Vec<u8> },
}

impl WaitGrant {
    pub(crate) fn write(&self, replies: &mut Replies) {
        match self {
            Self::Item { list, item } => replies.bulks([list, item].iter()),
            Self::Moved(item) => replies.bulk(item),
            Self::Token(token) => replies.number(token.cast_signed()),
        }
    }
}

/// The end of a wait, for the client.
#[derive(Debug)]
pub(crate) struct ServedWait {
    pub(crate) outcome: Result<WaitGrant, LockError>,
    pub(crate) ticket: Option<CommitTicket>,
}

/// A client's side of a wait. The channel closes without a value if the keyspace closes: nothing
/// was granted then.
#[derive(Debug)]
pub(crate) struct ClientWait {
    pub(crate) served: oneshot::Receiver<ServedWait>,
    /// The writer ID of the keyspace, and the positions in its queues.
    pub(super) writer: u64,
    pub(super) positions: Vec<(QueueKey, u64)>,
    pub(super) sender: Weak<Mutex<Option<Recipient>>>,
}

impl ClientWait {
    /// For a client of another node, with the state of its connection: the grant commits with a
    /// receipt. Call it before the command ends.
    pub(crate) fn log_grant(&self, receipts: &Receipts, db: u32, is_resp3: bool) {
        if let Some(sender) = self.sender.upgrade()
            && let Some(recipient) = &mut *sender.lock()
        {
            recipient.remote = Some(Box::new((receipts.clone(), db, is_resp3)));
        }
    }
}

/// The queue's side of a wait.
#[derive(Debug)]
pub(super) struct Recipient {
    pub(super) served: oneshot::Sender<ServedWait>,
    pub(super) remote: Option<Box<(Receipts, u32, bool)>>,
}

impl Recipient {
    fn is_waiting(&self) -> bool {
        !self.served.is_closed() && self.remote.as_ref().is_none_or(|remote| remote.0.is_open())
    }

    /// For a client of another node: its receipts, with the reply for that grant.
    pub(super) fn receipts(&self, grant: &WaitGrant) -> Option<Receipts> {
        let (receipts, db, is_resp3) = self.remote.as_deref()?;
        Some(receipts.with(*db, *is_resp3, |replies| grant.write(replies)))
    }
}

/// The database, the name, and whether the queue is that for items.
pub(super) type QueueKey = (Db, Vec<u8>, bool);

/// A client that waits for several names has the same sender in each queue.
pub(super) type WaitSender = Arc<Mutex<Option<Recipient>>>;

#[derive(Debug)]
pub(super) struct QueuedClient {
    pub(super) want: Want,
    pub(super) ttl: Duration,
    senders: Vec<WaitSender>,
}

impl QueuedClient {
    /// Drops the clients that are gone or served. False if none is left.
    fn has_clients(&mut self) -> bool {
        self.senders
            .retain(|sender| sender.lock().as_ref().is_some_and(Recipient::is_waiting));
        !self.senders.is_empty()
    }

    pub(super) fn recipients(self) -> impl Iterator<Item = Recipient> {
        self.senders
            .into_iter()
            .filter_map(|sender| sender.lock().take())
    }
}

#[derive(Debug, Default)]
struct NameQueue {
    waiters: BTreeMap<u64, QueuedClient>,
    /// The positions of the waiters for a lock, by their requests.
    positions: HashMap<Want, u64>,
}

#[derive(Debug, Default)]
pub(super) struct NameQueues {
    queues: HashMap<QueueKey, NameQueue>,
    next_position: u64,
}

impl NameQueues {
    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(super) fn has(&self, key: &QueueKey) -> bool {
        self.queues.contains_key(key)
    }

    pub(super) fn count(&self, key: &QueueKey) -> usize {
        self.queues.get(key).map_or(0, |queue| queue.waiters.len())
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &QueueKey> {
        self.queues.keys()
    }

    /// Returns the waiter's position.
    pub(super) fn push(
        &mut self,
        key: QueueKey,
        want: &Want,
        ttl: Duration,
        sender: &WaitSender,
    ) -> u64 {
        let queue = self.queues.entry(key).or_default();
        self.next_position += 1;
        let position = match want {
            Want::Item(..) => self.next_position,
            Want::Lock { .. } => *queue
                .positions
                .entry(want.clone())
                .or_insert(self.next_position),
        };
        let new = || QueuedClient {
            want: want.clone(),
            ttl,
            senders: vec![],
        };
        let waiter = queue.waiters.entry(position).or_insert_with(new);
        waiter.ttl = waiter.ttl.max(ttl);
        waiter.senders.push(Arc::clone(sender));
        position
    }

    /// The first waiter that still has a client, and its position.
    pub(super) fn first(&mut self, key: &QueueKey) -> Option<(u64, Want)> {
        loop {
            let (&position, waiter) = self.queues.get_mut(key)?.waiters.iter_mut().next()?;
            if waiter.has_clients() {
                return Some((position, waiter.want.clone()));
            }
            self.remove(key, position);
        }
    }

    pub(super) fn remove(&mut self, key: &QueueKey, position: u64) -> Option<QueuedClient> {
        let queue = self.queues.get_mut(key)?;
        let waiter = queue.waiters.remove(&position)?;
        queue.positions.remove(&waiter.want);
        if queue.waiters.is_empty() {
            self.queues.remove(key);
        }
        Some(waiter)
    }

    /// Removes the waiter at that position, if all its clients are gone.
    pub(super) fn prune(&mut self, key: &QueueKey, position: u64) {
        let waiter = self
            .queues
            .get_mut(key)
            .and_then(|queue| queue.waiters.get_mut(&position));
        if waiter.is_some_and(|waiter| !waiter.has_clients()) {
            self.remove(key, position);
        }
    }
}
