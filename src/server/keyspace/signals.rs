//! Signals: how clients of python-redis-lock wait. The client that releases a lock leaves a signal under another name,
//! and one that waits takes it (`BLPOP`) and tries the lock again.
//!
//! A signal that nobody waits for is stored until its TTL ends. Both sides hold the mutex of the name's stripe, so none
//! is missed.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::sync::oneshot;

use super::error::WrongType;
use super::record::{Content, Entry};
use super::state::Keyspace;
use super::view::View;
use crate::Key;

/// The TTL of a signal that is put back because its client has disconnected.
const REQUEUED_TTL: Duration = Duration::from_secs(1);

/// A signal is for clients that have just found the lock taken, so more is of no use. They are dropped in the order in
/// which they came: a long one would keep those behind it.
const MAX_TTL: Duration = Duration::from_secs(60);

/// A client that waits for a signal.
#[derive(Debug)]
pub(crate) struct SignalWaiter<'s> {
    keyspace: &'s Keyspace,
    db: u32,
    name: &'s [u8],
    key: Key,
    signal: oneshot::Receiver<()>,
}

impl<'s> SignalWaiter<'s> {
    /// The name, if the signal has arrived. It is the caller's then, and must not be polled again.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Option<&'s [u8]> {
        // The sender stays in the queue until it is used.
        Pin::new(&mut self.signal)
            .poll(context)
            .is_ready()
            .then_some(self.name)
    }
}

impl Drop for SignalWaiter<'_> {
    fn drop(&mut self) {
        self.signal.close();
        // A signal that has just arrived goes to the next client.
        let is_unclaimed = self.signal.try_recv().is_ok();
        {
            let mut waiting = self.keyspace.waiting.lock();
            if let Some(queue) = waiting.get_mut(&self.key) {
                queue.retain(|waiter| !waiter.is_closed());
                if queue.is_empty() {
                    waiting.remove(&self.key);
                }
            }
        }
        if is_unclaimed {
            self.keyspace
                .view_one(self.db, self.name)
                .signal(self.name, REQUEUED_TTL);
        }
    }
}

impl Keyspace {
    /// Takes the signal of that name, or waits for it.
    pub(crate) fn await_signal<'s>(
        &'s self,
        db: u32,
        name: &'s [u8],
    ) -> Result<Option<SignalWaiter<'s>>, WrongType> {
        let mut view = self.view_one(db, name);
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
        Ok(Some(SignalWaiter {
            keyspace: self,
            db,
            name,
            key,
            signal,
        }))
    }
}

impl View<'_> {
    /// Gives a signal to the client that has waited longest, or stores it with that TTL.
    pub(crate) fn signal(&mut self, name: &[u8], ttl: Duration) {
        let (keyspace, key) = (self.keyspace, self.key(name));
        keyspace.watches.touch(key);
        let mut waiting = keyspace.waiting.lock();
        let queue = waiting.get_mut(&key);
        let is_taken = queue.is_some_and(|queue: &mut VecDeque<oneshot::Sender<()>>| {
            std::iter::from_fn(|| queue.pop_front()).any(|waiter| waiter.send(()).is_ok())
        });
        drop(waiting);
        if is_taken {
            return;
        }
        let until = keyspace.now().saturating_add(ttl.min(MAX_TTL));
        if let Some(entry) = self.entry(name) {
            match entry {
                Entry::Boxed(boxed) if matches!(boxed.content, Content::Signal) => {
                    boxed.deadline = Some(until);
                }
                // The name is a lock's.
                _ => return,
            }
        } else {
            let (cursor, stripe) = self.find(name);
            cursor.put_boxed(stripe, Content::Signal, Some(until));
        }
        keyspace.signals.lock().push_back((until, key));
    }

    /// The number of signals under that name: 0 or 1.
    pub(crate) fn signals(&mut self, name: &[u8]) -> Result<usize, WrongType> {
        match self.entry(name) {
            None => Ok(0),
            Some(entry) if entry.is_signal() => Ok(1),
            Some(_) => Err(WrongType),
        }
    }

    /// False if there is none.
    pub(crate) fn take_signal(&mut self, name: &[u8]) -> Result<bool, WrongType> {
        Ok(self.signals(name)? > 0 && matches!(self.remove(name, None), Ok(1)))
    }
}
