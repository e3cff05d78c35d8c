//! After a move or a failover, the waiters of a key come back in any order. If the key is free by
//! then, the quickest would get it. So the first one opens a *rejoin window*: for a moment, all
//! waits for that key stay outside of its queue, and then they join it in the order of their
//! numbers.
//!
//! One lock decides whether a wait is in time. Its waker runs its task, outside of that lock.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Poll, Waker};
use std::time::Duration;

use super::NodeServer;
use crate::engine::Engine;
use crate::sync::wake::wake_all;
use crate::sync::{Arc, Mutex};
use crate::types::{Key, SharedSort};

/// Enough for a few redirections within a data centre.
const LENGTH: Duration = Duration::from_millis(20);
/// That of a waiter during a move or an election (`client/calls/requests.rs`).
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// See the head of this file.
#[derive(Default)]
pub(super) struct RejoinWindows {
    /// The waits of each key, by their numbers. Two requests of one turn have the same number.
    open: Mutex<BTreeMap<Key, Vec<(u64, Waker)>>>,
    /// Their count. A request that misses a change only comes too early.
    count: AtomicUsize,
}

impl RejoinWindows {
    #[inline]
    pub(super) fn has_any(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 0
    }

    /// Resolves when the key has no rejoin window, or at the end of the present one.
    pub(super) async fn pass(&self, key: Key, number: Option<u64>) {
        let mut has_waited = false;
        poll_fn(|context| match self.open.lock().get_mut(&key) {
            Some(waits) if !has_waited => {
                has_waited = true;
                waits.push((number.unwrap_or(u64::MAX), context.waker().clone()));
                Poll::Pending
            }
            _ => Poll::Ready(()),
        })
        .await;
    }

    fn end(&self, key: Key) {
        let mut waits = self.open.lock().remove(&key).unwrap_or_default();
        self.count.fetch_sub(1, Ordering::Relaxed);
        waits.order_by_key(|&(number, _)| number);
        wake_all(
            waits
                .into_iter()
                .map(|(_, waker)| waker)
                .collect::<Vec<_>>(),
        );
    }
}

impl NodeServer {
    /// Opens a rejoin window for the key, unless it has one. Its first waiter has made that `pause`
    /// before it came back. The others were turned away for as long, so they are at most one
    /// doubling further.
    pub(super) fn gather(self: &Arc<Self>, engine: &Engine, key: Key, pause: Duration) {
        let mut open = self.rejoin_windows.open.lock();
        if open.contains_key(&key) {
            return;
        }
        open.insert(key, vec![]);
        self.rejoin_windows.count.fetch_add(1, Ordering::Relaxed);
        drop(open);
        let server = Arc::clone(self);
        let time = &engine.time;
        let due = time.after(
            time.tick_of(time.now()),
            LENGTH + (2 * pause).min(LONGEST_PAUSE),
        );
        engine
            .expiry()
            .alarm(due, move |_| server.rejoin_windows.end(key));
    }
}
