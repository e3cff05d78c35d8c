//! Tasks that wait until a position is served: its shard is open, and has a term.
//!
//! A task adds its waker, *then* checks the shard. A change opens the shard, *then* takes the
//! wakers. Both take the mutex in between, so the task finds the shard open, or is woken.

use std::collections::BTreeMap;
use std::task::{Poll, Waker};

use crate::node::handler::NodeHandler;
use crate::routing::Span;
use crate::sync::Mutex;
use crate::sync::wake::wake_all;

/// A position, and a number that identifies the task.
pub(crate) type Awaited = (Box<[u8]>, u64);

#[derive(Debug, Default)]
pub(crate) struct Awaiting(Mutex<BTreeMap<Awaited, Waker>>);

impl Awaiting {
    pub(crate) fn close(&self) -> Vec<Waker> {
        let all = std::mem::take(&mut *self.0.lock());
        all.into_values().collect()
    }
}

impl NodeHandler<'_> {
    fn serves(self, position: &[u8]) -> bool {
        let time = &self.engine.time;
        let now = time.now();
        let map = self.routes.map();
        let open = map.find(position).filter(|record| record.gate.is_open());
        time.has_authority(now)
            && open
                .is_some_and(|record| !time.has_shard_terms() || record.term() > time.tick_of(now))
    }

    /// Also ready once the engine is closed.
    pub(crate) fn poll_served(self, awaited: &Awaited, waker: &Waker) -> Poll<()> {
        let wakers = &self.engine.node_state().awaiting.0;
        let waker = waker.clone();
        let old = wakers.lock().insert(awaited.clone(), waker);
        drop(old);
        if self.serves(&awaited.0) || self.engine.is_closed() {
            self.stop_awaiting(awaited);
            return Poll::Ready(());
        }
        Poll::Pending
    }

    pub(crate) fn stop_awaiting(self, awaited: &Awaited) {
        let old = self.engine.node_state().awaiting.0.lock().remove(awaited);
        drop(old);
    }

    /// Wakes the tasks that wait for a position in the span, or for any.
    pub(crate) fn wake_awaiting(self, span: Option<&Span>) {
        let mut wakers = self.engine.node_state().awaiting.0.lock();
        let first: Awaited = (span.map_or(&[][..], Span::start).into(), 0);
        let mut inside = vec![];
        for (awaited, _) in wakers.range(first..) {
            if span.is_some_and(|span| !span.has(&awaited.0)) {
                break;
            }
            inside.push(awaited.clone());
        }
        let mut woken = vec![];
        for awaited in &inside {
            if let Some(waker) = wakers.remove(awaited) {
                woken.push(waker);
            }
        }
        drop(wakers);
        wake_all(woken);
    }
}
