//! Signals that are set when a lease is lost. A watched key has a queue, so that the end of its
//! lease is noticed.
//!
//! A free key may have a signal for its next grant. Its queue keeps that under [`Token::NONE`]. No
//! short path grants a key whose queue has no lease and no waiter that could go on.

use std::time::Duration;

use super::{LockedKey, LockedQueue, QueueHandler};
use crate::queue::{EndSignal, PlainRequest, QueuedLease};
use crate::sync::Arc;
use crate::table::{BY_TOKEN, GrantId, Layout, Marked, RenewalFailure};
use crate::types::{Key, Loss, Mode, OwnerId, Tick, Token};

impl<L: Layout> QueueHandler<'_, L> {
    /// Returns a signal that is set when the lease ends. It is set at once if the lease is over.
    pub(crate) fn signal(self, name: &GrantId, deadline: Tick) -> Arc<EndSignal> {
        let signal = EndSignal::new();
        self.with_key(name.key, name.hash, |locked| {
            locked.watch(name, deadline, &signal);
            // After the signal is there: an export or the end of the term sets it, or is seen here.
            if self.engine.shards().is_exported(name.key) {
                signal.set(Loss::Moved);
            } else if self.engine.terms().has_lapsed(name.key) {
                signal.set(Loss::Expired);
            }
        });
        signal
    }

    /// Returns a signal that is set when the key has a lease, or its shard leaves. The caller has
    /// pinned the key's name, and has to [`unwatch`](Self::unwatch) it.
    pub(crate) fn signal_of_grant(self, key: Key) -> Arc<EndSignal> {
        let signal = EndSignal::new();
        self.with_key(key, self.engine.table.hash(key), |locked| {
            // After the signal is there: an export sets it, or is seen here.
            if !locked.watch_for_grant(&signal) || self.engine.shards().is_exported(key) {
                signal.set(Loss::Over);
            }
        });
        signal
    }

    /// Takes out the signal of a grant, and with the last one the key's queue.
    pub(crate) fn unwatch(self, key: Key, signal: &Arc<EndSignal>) {
        self.with_key(key, self.engine.table.hash(key), |locked| {
            if let Some(queue) = locked.stripe.get(key) {
                queue.unwatch(signal);
                locked.tidy();
            }
        });
    }

    /// Has a transfer of the lease set the signal, too.
    pub(crate) fn watch_transfer(self, name: &GrantId, signal: &Arc<EndSignal>) {
        self.add_watch(name, signal, |holder| holder.watch_transfer(signal));
    }

    /// Has the key's queue hold the lease, and `add` the signal to it. If that returns false, the
    /// event has happened already, and this sets the signal.
    pub(super) fn add_watch(
        self,
        name: &GrantId,
        signal: &Arc<EndSignal>,
        add: impl FnOnce(&mut QueuedLease) -> bool,
    ) {
        self.engine.with_cold(self.engine.time.now(), |thread| {
            let watched = self.change_in_queue(thread, name, |queued| {
                Ok(queued.queue.holders.change(name.token, add))
            });
            let loss = match watched {
                Ok(Some(false)) => Loss::Revoked,
                Err(RenewalFailure::NoMemory) => Loss::Unwatched,
                _ => return,
            };
            if let Some(waker) = signal.set(loss) {
                thread.wakes.push(waker);
            }
        });
    }
}

impl<L: Layout> LockedQueue<'_, L> {
    /// Sets the signals that wait for the next grant.
    #[inline]
    pub(super) fn signal_grant(&mut self, cause: Loss) {
        self.queue
            .signal_end(Token::NONE, cause, &mut self.thread.wakes);
    }
}

impl<L: Layout> LockedKey<'_, L> {
    /// False if the key has a lease, or there is no room for its mark.
    fn watch_for_grant(&mut self, signal: &Arc<EndSignal>) -> bool {
        if self.stripe.is_closed() {
            return false;
        }
        self.serve();
        let table = &self.base.table;
        if !self.has_queue() {
            let plain = PlainRequest {
                key: self.key,
                owner: OwnerId(0),
                ttl: Duration::ZERO,
                at_least: Token::NONE,
            };
            let ask = plain.ask(self.hash, Tick::ZERO, Mode::Exclusive);
            if table.put_lone_mark(self.thread, &ask) != Marked::Ended {
                return false;
            }
        }
        // From here on, only the queue grants the key.
        let queue = self.stripe.get_or_insert(self.key);
        let is_free = queue.holders.is_empty()
            && queue.lanes.is_none()
            && table.live(self.thread, self.key, self.hash).is_err();
        if is_free {
            queue.watch(Token::NONE, BY_TOKEN, signal);
        }
        self.tidy();
        is_free
    }

    fn watch(&mut self, name: &GrantId, deadline: Tick, signal: &Arc<EndSignal>) {
        if self.stripe.is_closed() {
            signal.set(Loss::Closed);
            return;
        }
        self.serve();
        let tick = self.thread.tick;
        if let Some(queue) = self.stripe.get(self.key)
            && let Some(holder) = queue.holders.get(name.token)
        {
            if holder.is_good(name.hold, tick) {
                queue
                    .holders
                    .change(name.token, |holder| holder.watch(name.hold, signal));
            } else if holder.is_transferred(name.hold) {
                signal.set(Loss::Revoked);
            } else {
                signal.set(Loss::Expired);
            }
            return;
        }
        let marked = if self.has_queue() {
            Marked::Yes
        } else {
            self.mark()
        };
        if marked == Marked::Full {
            signal.set(Loss::Unwatched);
            return;
        }
        if let Some(queue) = self.stripe.get(self.key) {
            queue.watch(name.token, name.hold, signal);
        }
        // Checked after the mark is there: a thread that ends the lease later sees the mark, and
        // sets the signal.
        if marked == Marked::Free || self.base.table.validate(self.thread, name).is_err() {
            let expired = deadline <= self.thread.tick;
            signal.set(if self.base.shards().is_exported(self.key) {
                Loss::Moved
            } else if expired {
                Loss::Expired
            } else {
                Loss::Revoked
            });
            if let Some(queue) = self.stripe.get(self.key) {
                queue.unwatch(signal);
            }
        }
        self.serve();
    }
}
