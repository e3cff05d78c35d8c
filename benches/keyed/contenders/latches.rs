//! Latches in the manner of `TiKV`'s: a fixed array of slots, each with a mutex and a FIFO queue.
//!
//! The first request for a hash in its slot's queue holds that hash. Other hashes in the slot do
//! not wait for it. A caller takes its hashes in ascending order, so there is no deadlock.
//!
//! There is no fencing token, a wait can't be cancelled, queues never shrink, and a task ignores
//! Tokio's budget. All of this is in their favour. The lack of a shared mode is not.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::task::{Context, Poll, Waker};

use crossbeam_utils::CachePadded;
use parking_lot::Mutex;

use super::KeyedLock;
use crate::script::Key;

/// Enough that two threads rarely meet, and few enough to stay in the cache.
const SLOTS: usize = 2048;

type Slot = Mutex<VecDeque<Request>>;

struct Request {
    hash: u64,
    owner: u64,
    /// Only a waiter has one.
    waker: Option<Waker>,
}

pub(crate) struct Latches {
    slots: Box<[CachePadded<Slot>]>,
    hasher: RandomState,
}

impl Default for Latches {
    fn default() -> Self {
        Self {
            slots: (0..SLOTS).map(|_| CachePadded::default()).collect(),
            hasher: RandomState::new(),
        }
    }
}

impl Latches {
    fn slot(&self, hash: u64) -> &Slot {
        &self.slots[hash as usize % SLOTS]
    }

    async fn acquire<const N: usize>(&self, keys: [&impl Key; N], owner: u64) -> Guard<'_, N> {
        let mut hashes = keys.map(|key| self.hasher.hash_one(key));
        hashes.sort_unstable();
        let mut guard = Guard {
            latches: self,
            hashes: [0; N],
            len: 0,
        };
        for hash in hashes {
            if guard.held().last() == Some(&hash) {
                continue;
            }
            let mut is_queued = false;
            poll_fn(|context| {
                if mem::replace(&mut is_queued, true) {
                    self.poll_queued(hash, owner, context)
                } else {
                    self.enqueue(hash, owner, context)
                }
            })
            .await;
            guard.hashes[guard.len] = hash;
            guard.len += 1;
        }
        guard
    }

    fn enqueue(&self, hash: u64, owner: u64, context: &Context<'_>) -> Poll<()> {
        let mut queue = self.slot(hash).lock();
        let is_held = queue.iter().any(|request| request.hash == hash);
        let waker = is_held.then(|| context.waker().clone());
        queue.push_back(Request { hash, owner, waker });
        if is_held {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    }

    fn poll_queued(&self, hash: u64, owner: u64, context: &Context<'_>) -> Poll<()> {
        let mut queue = self.slot(hash).lock();
        let own = queue
            .iter_mut()
            .find(|request| request.hash == hash && request.owner == owner);
        let Some(waker) = &mut own.expect("a queued request").waker else {
            return Poll::Ready(());
        };
        waker.clone_from(context.waker());
        Poll::Pending
    }

    fn release(&self, hash: u64) {
        let mut queue = self.slot(hash).lock();
        let holder = queue.iter().position(|request| request.hash == hash);
        queue.remove(holder.expect("a held hash"));
        let next = queue.iter_mut().find(|request| request.hash == hash);
        let waker = next.and_then(|request| request.waker.take());
        drop(queue);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<K: Key> KeyedLock<K> for Latches {
    fn write(&self, key: &K, owner: u64) -> impl Future<Output = impl Send> + Send {
        self.acquire([key], owner)
    }

    fn write_all(&self, keys: [&K; 4], owner: u64) -> impl Future<Output = impl Send> + Send {
        self.acquire(keys, owner)
    }

    fn is_tidy(&self) -> bool {
        self.slots.iter().all(|slot| slot.lock().is_empty())
    }
}

struct Guard<'l, const N: usize> {
    latches: &'l Latches,
    hashes: [u64; N],
    len: usize,
}

impl<const N: usize> Guard<'_, N> {
    fn held(&self) -> &[u64] {
        &self.hashes[..self.len]
    }
}

impl<const N: usize> Drop for Guard<'_, N> {
    fn drop(&mut self) {
        for &hash in self.held() {
            self.latches.release(hash);
        }
    }
}
