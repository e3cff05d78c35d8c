//! Signals: how clients of python-redis-lock wait. The client that releases a lock leaves a signal under another name, and one
//! that waits takes it (`BLPOP`) and tries the lock again.
//!
//! A signal that nobody waits for stands under its name for a while. Both sides hold the lock of the name's shard, so none
//! is missed.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tenure::Key;
use tokio::sync::oneshot;

use super::record::{Content, Entry};
use super::{Store, View, WrongType};

/// How long a signal lasts that was taken by a client which has gone.
const AGAIN: Duration = Duration::from_secs(1);

/// A signal is for clients that have just found the lock taken, so more is of no use. They are dropped in the order in
/// which they came: a long one would keep those behind it.
const LONGEST: Duration = Duration::from_secs(60);

/// A client that waits for a signal.
#[derive(Debug)]
pub(in crate::serve) struct Awaited<'s> {
    store: &'s Store,
    db: u32,
    name: &'s [u8],
    key: Key,
    signal: oneshot::Receiver<()>,
}

impl<'s> Awaited<'s> {
    /// The name, if the signal is there. It is the caller's then, and must not be polled again.
    pub(in crate::serve) fn poll(&mut self, context: &mut Context<'_>) -> Option<&'s [u8]> {
        // The sender stays in the queue until it is used.
        Pin::new(&mut self.signal)
            .poll(context)
            .is_ready()
            .then_some(self.name)
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        self.signal.close();
        // If it came in this moment, it is another's.
        let is_left = self.signal.try_recv().is_ok();
        {
            let mut waiting = self.store.waiting.lock();
            if let Some(queue) = waiting.get_mut(&self.key) {
                queue.retain(|waiter| !waiter.is_closed());
                if queue.is_empty() {
                    waiting.remove(&self.key);
                }
            }
        }
        if is_left {
            self.store
                .at_one(self.db, self.name)
                .signal(self.name, AGAIN);
        }
    }
}

impl Store {
    /// Drops signals that nobody has taken in time. To be called now and then.
    pub(super) fn forget_signals(&self) {
        loop {
            let now = self.now();
            let next = {
                let mut left = self.signals.lock();
                let is_over = left.front().is_some_and(|(until, _)| *until <= now);
                if is_over { left.pop_front() } else { None }
            };
            let Some((_, key)) = next else {
                return;
            };
            let hash = self.hash(key);
            let mut shard = self.shards[Self::shard_of(hash)].lock();
            let found = shard.find_entry(hash, |entry| {
                let (db, name) = entry.name();
                is_signal(entry) && self.key(db, name) == key
            });
            if let Ok(found) = found
                && !self.is_there(found.get())
            {
                found.remove();
            }
        }
    }

    /// Takes the signal of that name, or waits for it.
    pub(in crate::serve) fn await_signal<'s>(
        &'s self,
        db: u32,
        name: &'s [u8],
    ) -> Result<Option<Awaited<'s>>, WrongType> {
        let mut view = self.at_one(db, name);
        if view.take_signal(name)? {
            return Ok(None);
        }
        let key = view.key(name);
        let (sender, signal) = oneshot::channel();
        self.waiting
            .lock()
            .entry(key)
            .or_default()
            .push_back(sender);
        Ok(Some(Awaited {
            store: self,
            db,
            name,
            key,
            signal,
        }))
    }
}

impl View<'_> {
    /// Gives a signal to the client that has waited longest, or leaves it for so long.
    pub(in crate::serve) fn signal(&mut self, name: &[u8], lasts: Duration) {
        let (store, key) = (self.store, self.key(name));
        store.watches.touch(key);
        let mut waiting = store.waiting.lock();
        let queue = waiting.get_mut(&key);
        let is_taken = queue.is_some_and(|queue: &mut VecDeque<oneshot::Sender<()>>| {
            std::iter::from_fn(|| queue.pop_front()).any(|waiter| waiter.send(()).is_ok())
        });
        drop(waiting);
        if is_taken {
            return;
        }
        let until = store.now().saturating_add(lasts.min(LONGEST));
        if let Some(entry) = self.entry(name) {
            match entry {
                Entry::Rare(rare) if matches!(rare.content, Content::Signal) => {
                    rare.ends = Some(until);
                }
                // The name is a lock's.
                _ => return,
            }
        } else {
            let (place, shard) = self.find(name);
            place.put_rare(shard, Content::Signal, Some(until));
        }
        store.signals.lock().push_back((until, key));
    }

    /// The number of signals under that name: 0 or 1.
    pub(in crate::serve) fn signals(&mut self, name: &[u8]) -> Result<usize, WrongType> {
        match self.entry(name) {
            None => Ok(0),
            Some(entry) if is_signal(entry) => Ok(1),
            Some(_) => Err(WrongType),
        }
    }

    /// False if there is none.
    pub(in crate::serve) fn take_signal(&mut self, name: &[u8]) -> Result<bool, WrongType> {
        Ok(self.signals(name)? > 0 && matches!(self.remove(name, None), Ok(1)))
    }
}

fn is_signal(entry: &Entry) -> bool {
    matches!(entry, Entry::Rare(rare) if matches!(rare.content, Content::Signal))
}
