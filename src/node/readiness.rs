//! A future that waits until a key is served.

pub(super) mod awaiting;

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use self::awaiting::Awaited;
use super::Node;
use crate::engine::Engine;
use crate::engine::block_on::block_on;
use crate::sync::Arc;
use crate::types::ToKey;

impl Node {
    /// Waits until this node serves `key`: its shard is open, and has a term. Call it after an
    /// error whose [remedy](crate::Remedy) is to try again, or on the node that a shard is moving
    /// to.
    ///
    /// Returns a [`Served`]: `.await` it, or block with [`Served::wait_timeout`]. It stays pending
    /// while the shard is closed here, so bound the wait. It is ready at once for a key that
    /// belongs to no shard: the next call says so.
    ///
    /// ```
    /// use std::time::Duration;
    /// use tenure::node::{Node, Routing};
    ///
    /// let node = Node::new("bank", Routing::Hashed { slots: 16 })?;
    /// assert!(!node.served("alice").wait_timeout(Duration::ZERO));
    /// std::thread::scope(|scope| {
    ///     scope.spawn(|| node.open(0..16, 1));
    ///     node.served("alice").wait();
    /// });
    /// let _lease = node.try_acquire("alice", 1, Duration::from_secs(30))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn served(&self, key: impl ToKey) -> Served {
        let engine = self.locks.engine();
        let routes = self.handler().routes;
        let position = routes.at(self.key(&key), key.key_bytes(), |at| Box::from(at));
        Served {
            awaited: position.map(|position| (position, engine.queues().take_number())),
            engine: engine.share(),
        }
    }
}

/// A future that resolves when a node serves a key, made by [`Node::served`]. It also resolves when
/// the node is dropped.
///
/// # Cancel safety
///
/// May be dropped at any time.
#[must_use = "it does nothing until it is awaited or waited for"]
pub struct Served {
    engine: Arc<Engine>,
    awaited: Option<Awaited>,
}

impl Served {
    /// Blocks the thread until the key is served.
    pub fn wait(self) {
        let engine = Arc::clone(&self.engine);
        block_on(self, None, Some(&engine));
    }

    /// Blocks the thread for `timeout` of real time at most, and returns whether the key is served.
    #[must_use]
    pub fn wait_timeout(self, timeout: Duration) -> bool {
        let engine = Arc::clone(&self.engine);
        block_on(self, Instant::now().checked_add(timeout), Some(&engine)).is_some()
    }
}

impl Future for Served {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match &self.awaited {
            Some(awaited) => self.engine.node().poll_served(awaited, context.waker()),
            None => Poll::Ready(()),
        }
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        if let Some(awaited) = &self.awaited {
            self.engine.node().stop_awaiting(awaited);
        }
    }
}

impl fmt::Debug for Served {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Served").finish_non_exhaustive()
    }
}
