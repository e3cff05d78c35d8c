//! The queues of one stripe, by their keys.

use std::collections::HashMap;

use foldhash::fast::RandomState;

use super::KeyQueue;
use crate::sync::shrink::shrink;
use crate::types::{Key, SharedSort};

/// Most stripes have one queue at most, which is found without hashing.
#[derive(Debug, Default)]
pub(crate) struct QueueMap {
    /// The key of `first`. Without one, `first` is empty, and waits for the next key: its lists
    /// keep their memory.
    first_key: Option<Key>,
    first: Option<Box<KeyQueue>>,
    others: HashMap<Key, Box<KeyQueue>, RandomState>,
    /// An emptied queue of `others`.
    spare: Option<Box<KeyQueue>>,
}

impl QueueMap {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn get(&mut self, key: Key) -> Option<&mut KeyQueue> {
        if self.first_key == Some(key) {
            self.first.as_deref_mut()
        } else if self.others.is_empty() {
            None
        } else {
            self.get_slow(key)
        }
    }

    #[inline(never)]
    fn get_slow(&mut self, key: Key) -> Option<&mut KeyQueue> {
        self.others.get_mut(&key).map(|queue| &mut **queue)
    }

    #[inline]
    pub(crate) fn has(&self, key: Key) -> bool {
        self.first_key == Some(key) || self.others.contains_key(&key)
    }

    pub(super) fn get_or_insert(&mut self, key: Key) -> &mut KeyQueue {
        if self.first_key.is_none() && !self.others.contains_key(&key) {
            self.first_key = Some(key);
        }
        if self.first_key == Some(key) {
            return self.first.get_or_insert_default();
        }
        let queue = self.others.entry(key);
        queue.or_insert_with(|| self.spare.take().unwrap_or_default())
    }

    /// Drops the queue of a key, which is empty.
    pub(super) fn remove(&mut self, key: Key) {
        let kept = if self.first_key == Some(key) {
            self.first_key = None;
            &mut self.first
        } else if let Some(queue) = self.others.remove(&key) {
            shrink(&mut self.others);
            self.spare = Some(queue);
            &mut self.spare
        } else {
            return;
        };
        if let Some(queue) = kept {
            queue.reset();
        }
    }

    /// In any order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Key, &KeyQueue)> {
        let others = self.others.iter().map(|(&key, queue)| (key, &**queue));
        let first = self.first_key.zip(self.first.as_deref());
        first.into_iter().chain(others)
    }

    /// Takes out all queues, in the order of their keys.
    pub(super) fn take_all(&mut self) -> Vec<(Key, Box<KeyQueue>)> {
        let mut all: Vec<_> = self.others.drain().collect();
        all.extend(self.first_key.take().zip(self.first.take()));
        all.order_by_key(|(key, _)| *key);
        all
    }

    #[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
    pub(crate) fn capacity(&self) -> usize {
        self.others.capacity()
    }
}
