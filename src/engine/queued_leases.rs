//! Leases that a key's queue holds: how they are renewed, and how they end.
//!
//! [`Engine::sweep`] ends those that are over and renews those that the manager renews. It runs each time
//! that a queue is served (`hand_over.rs`). The other functions find a lease by its token, for a caller in
//! `lease_ops.rs` to which the table has answered that the key has a queue.

use std::collections::BTreeMap;
use std::sync::Weak;

use scopeguard::{ScopeGuard, guard};

use super::entries::KEPT_TICKS;
use super::observe::{Change, kind_of};
use super::thread_state::ThreadState;
use super::{Engine, Seen};
use crate::engine::ticks::BadTtl;
use crate::events::EventKind;
use crate::queue::{AutoRenewal, Entry, Holder, KeyQueue, LeaveOutcome, Signal, Stripe, delayed};
use crate::sync::Arc;
use crate::sync::failpoint::failpoint;
use crate::table::{BY_TOKEN, Contents, Ended, Handle, Layout, Marked, Name, Unrenewed};
use crate::types::{Key, Loss};

impl<L: Layout> Engine<L> {
    /// Ends the queue's leases that are over, and renews those that the manager renews.
    pub(super) fn sweep(&self, thread: &mut ThreadState, queue: &mut KeyQueue, key: Key, now: u64) {
        for (token, loss) in queue.holders.over(thread.now) {
            failpoint!("queue/sweeping");
            self.end_holder(thread, queue, key, token, loss);
        }
        for token in queue.holders.to_tend(thread.now) {
            self.tend_holder(thread, queue, key, token, now);
        }
        if queue.quarantine.is_some_and(|until| until <= thread.now) {
            queue.quarantine = None;
            self.count_kept(thread, -1);
        }
    }

    /// Renews the entries that the manager renews, and updates the lease's mode and deadline after entries
    /// have lapsed.
    fn tend_holder(
        &self,
        thread: &mut ThreadState,
        queue: &mut KeyQueue,
        key: Key,
        token: u64,
        now: u64,
    ) {
        let tick = thread.now;
        let renew = |entry: &mut Entry| {
            let Some(AutoRenewal { ttl, .. }) = entry.auto_renewal else {
                return;
            };
            let deadline = match self.time.deadline(now, ttl) {
                Ok(deadline) => deadline.max(tick + KEPT_TICKS),
                // The authority may come back in time, so the entry is not given up. (`limit_tick` below must
                // not decide this: it may have risen since.)
                Err(BadTtl::NoAuthority) => entry.deadline,
                Err(_) => u64::MAX,
            };
            entry.extend(deadline.min(self.time.limit_tick()));
            entry.renew_next(tick, self.time.part(tick, ttl, 3));
            if entry.deadline >= entry.cap {
                entry.auto_renewal = None;
            }
        };
        let given_up = self.change_holder(thread, queue, (key, token), false, |holder| {
            let kept = holder.is_auto_renewed();
            holder.tend(tick, renew);
            let given_up = Change::of_holder(EventKind::GivenUp, key, holder);
            (kept && !holder.is_auto_renewed()).then_some(given_up)
        });
        if let Some(Some(given_up)) = given_up {
            self.metrics.auto_renewal_ended(thread, key, token);
            self.tell(thread, &given_up);
        }
    }

    /// Sets the signals of the guards that watch for a lease's end.
    pub(super) fn tell_loss<'a>(
        thread: &mut ThreadState,
        watches: impl IntoIterator<Item = &'a Weak<Signal>>,
        loss: Loss,
    ) {
        let signals = watches.into_iter().filter_map(Weak::upgrade);
        thread
            .wakes
            .extend(signals.filter_map(|signal| signal.set(loss)));
    }

    /// Ends a lease that the queue holds: counts it, sets the signals, and keeps the key free for a while if
    /// the lease's terms say so.
    pub(super) fn end_holder(
        &self,
        thread: &mut ThreadState,
        queue: &mut KeyQueue,
        key: Key,
        token: u64,
        loss: Loss,
    ) {
        let Some(holder) = queue.holders.remove(token) else {
            return;
        };
        thread.counters.add_end();
        thread.vacated += 1;
        let clean = is_clean(&holder, loss);
        // One without a deadline of its own belongs to a caller that never got it: it waits for other keys.
        if !clean && loss != Loss::Revoked && holder.deadline() < self.time.last_tick() {
            let seen = Seen::queued(key, &holder, holder.deadline());
            self.table.keep_expired(&seen.contents);
        }

        // For a revoked lease this does not count: it was not late.
        let over_since = holder.deadline().min(thread.now);
        match loss {
            Loss::Expired | Loss::MaxHold => {
                thread.counters.add_expired(thread.now - over_since);
            }
            Loss::SessionOver if !clean => {
                thread.counters.add_expired(thread.now - over_since);
            }
            Loss::Revoked => thread.counters.add_revoked(),
            _ => {}
        }
        if let Some(until) = self.kept_until(&holder, loss, thread.now) {
            self.keep_until(thread, queue, until);
        }
        Self::tell_loss(thread, holder.watches(), loss);
        if let Some(session) = &holder.session {
            let watches = session.book.lock().lose_lease(key, holder.token, loss);
            Self::tell_loss(thread, &watches, loss);
        }
        let kind = if clean {
            EventKind::Released
        } else {
            kind_of(loss)
        };
        self.tell(thread, &Change::of_holder(kind, key, &holder));
        queue.last = thread.last_end.take();
    }

    /// The tick until which the key is kept free after a lease that has ended in that way.
    pub(super) fn kept_until(&self, holder: &Holder, loss: Loss, now: u64) -> Option<u64> {
        let end = match loss {
            _ if is_clean(holder, loss) => None,
            // The lease ended in the middle of this tick.
            Loss::Revoked => Some(now + 1),
            // Not this thread's time: the clock of the thread that found the session over may be ahead.
            _ => Some(holder.deadline()),
        };
        let by_entry = |entry: &Entry| {
            let lapsed = (entry.deadline <= now).then_some(entry.deadline);
            let after = |tick, length| self.time.after(tick, length);
            let delayed = lapsed.or(end).map(|end| delayed(entry, end, after));
            delayed.unwrap_or(0).max(entry.min_until)
        };
        let until = holder.taken().map(by_entry).chain([holder.kept_until]);
        until.max().filter(|&until| until > now)
    }

    /// The queue's leases that are over at that tick, swept or not, and the tick until which the key is kept
    /// free.
    pub(super) fn over_and_kept(
        &self,
        queue: &KeyQueue,
        tick: u64,
    ) -> (BTreeMap<u64, Loss>, Option<u64>) {
        let over: BTreeMap<u64, Loss> = queue.holders.over(tick).into_iter().collect();
        let left_by = |(&token, &loss)| {
            let holder = queue.holders.get(token)?;
            self.kept_until(holder, loss, tick)
        };
        // A lease that is not swept yet keeps the key free as it will when it is swept.
        let kept = over.iter().filter_map(left_by).chain(queue.quarantine);
        let kept = kept.filter(|&until| until > tick).max();
        (over, kept)
    }

    fn keep_until(&self, thread: &mut ThreadState, queue: &mut KeyQueue, tick: u64) {
        if queue.keep_until(tick) {
            self.count_kept(thread, 1);
        }
    }

    /// Runs `f` on a live lease that the queue holds, and then serves the queue. `None` if the lease is not
    /// there, or is over.
    pub(super) fn with_holder<R>(
        &self,
        thread: &mut ThreadState,
        name: &Name,
        f: impl FnOnce(&Self, &mut ThreadState, &mut KeyQueue) -> R,
    ) -> Option<R> {
        let mut stripe = self.queues.lock(name.hash);
        self.serve(thread, &mut stripe, name.key, name.hash);
        let queue = stripe.get(name.key)?;
        queue.holders.get(name.token)?;
        let result = f(self, thread, queue);
        self.serve(thread, &mut stripe, name.key, name.hash);
        Some(result)
    }

    /// Leaves one entry of a lease. Leaving the last one frees the key.
    pub(super) fn release_queued(
        &self,
        thread: &mut ThreadState,
        name: &Name,
        dropped: bool,
    ) -> Result<(), Ended> {
        let left = self.with_holder(thread, name, |engine, thread, queue| {
            engine.leave_entry(thread, queue, name, dropped)
        });
        match left {
            Some(LeaveOutcome::StillHeld | LeaveOutcome::Last) => Ok(()),
            Some(LeaveOutcome::Lapsed) => Err(Ended::Expired),
            None => Err(self.table.over(thread, name)),
        }
    }

    pub(super) fn renew_queued(
        &self,
        thread: &mut ThreadState,
        name: &Name,
        deadline: u64,
    ) -> Result<(u64, Handle), Unrenewed> {
        let renewed = self.with_holder(thread, name, |engine, thread, queue| {
            let tick = thread.now;
            let holder = queue.holders.get(name.token);
            if holder.is_some_and(|holder| holder.session.is_some()) {
                return Err(Unrenewed::InSession);
            }
            let good = holder.is_some_and(|holder| holder.is_good(name.entry, tick));
            let lease = (name.key, name.token);
            let renewed = engine.change_holder(thread, queue, lease, good, |holder| {
                let until = holder.renew(name.entry, deadline, tick)?;
                Some((until, Handle::queued(holder.mode.code(), name.entry)))
            });
            renewed.flatten().ok_or(Unrenewed::Ended(Ended::Expired))
        });
        renewed.unwrap_or_else(|| Err(Unrenewed::Ended(self.table.over(thread, name))))
    }

    /// The queue's lease with that token.
    pub(super) fn seen_queued(&self, thread: &mut ThreadState, name: &Name) -> Option<Seen> {
        let mut stripe = self.queues.lock(name.hash);
        self.serve(thread, &mut stripe, name.key, name.hash);
        let queue = stripe.get(name.key)?;
        let holder = queue.holders.get(name.token)?;
        if !holder.is_good(name.entry, thread.now) {
            return None;
        }
        let seen = self.told(name.key, holder);
        Some(match name.entry {
            BY_TOKEN => seen,
            // The guard that asks gets the number of its own entry back.
            entry => Seen {
                handle: Handle::queued(holder.mode.code(), entry),
                ..seen
            },
        })
    }

    /// The live leases of a key that has a queue, in the order of their tokens: those in the queue and those in
    /// the table. The caller holds the queue's lock, so there are no others.
    fn all_locked(
        &self,
        thread: &mut ThreadState,
        stripe: &mut Stripe,
        key: Key,
        hash: u64,
    ) -> Vec<Seen> {
        let found = loop {
            let queue = stripe.get(key).map(|queue| &*queue);
            let (found, ..) = self.all_in_table(thread, (key, hash), queue);
            self.tell_ends(thread);
            if queue.is_none_or(|queue| queue.holders.over(thread.now).is_empty()) {
                break found;
            }
            self.serve(thread, stripe, key, hash);
        };
        let mut seen: Vec<Seen> = found.iter().map(Seen::in_table).collect();
        if let Some(queue) = stripe.get(key) {
            seen.extend(queue.holders.iter().map(|holder| self.told(key, holder)));
            seen.sort_unstable_by_key(|seen| seen.contents.token);
        }
        seen
    }

    /// The live leases of a key that has a queue, in the order of their tokens.
    pub(super) fn all_queued(&self, thread: &mut ThreadState, key: Key, hash: u64) -> Vec<Seen> {
        let mut stripe = self.queues.lock(hash);
        self.serve(thread, &mut stripe, key, hash);
        self.all_locked(thread, &mut stripe, key, hash)
    }

    /// Ends all leases of a key that has a queue, or that several may share, and returns them.
    ///
    /// All end at one moment: meanwhile the key has a mark, so that none of them is upgraded, and no other one
    /// comes. (Without memory for a mark, a lease may come or be upgraded in between, and stay.)
    pub(super) fn revoke_queued(&self, thread: &mut ThreadState, key: Key, hash: u64) -> Vec<Seen> {
        let mut stripe = self.queues.lock(hash);
        self.serve(thread, &mut stripe, key, hash);
        let seen = self.end_all(thread, &mut stripe, key, hash);
        self.serve(thread, &mut stripe, key, hash);
        seen
    }

    /// The same for a caller that holds the lock of the queue, and serves it afterwards.
    pub(super) fn end_all(
        &self,
        thread: &mut ThreadState,
        stripe: &mut Stripe,
        key: Key,
        hash: u64,
    ) -> Vec<Seen> {
        if stripe.get(key).is_none() && !stripe.is_closed() {
            let marked = self.table.put_mark(thread, key, hash);
            if matches!(marked, Marked::Yes | Marked::Ended) {
                stripe.get_or_insert(key);
            }
        }
        let mut seen = self.all_locked(thread, stripe, key, hash);

        seen.retain(|lease| {
            let token = lease.contents.token;
            let _intervention = self.interventions.begin(lease.contents.owner, key);
            let queue = stripe.get(key);
            match queue.filter(|queue| queue.holders.get(token).is_some()) {
                Some(queue) => {
                    self.end_holder(thread, queue, key, token, Loss::Revoked);
                    true
                }
                // Its holder may have been faster.
                None => self.table.revoke(thread, (key, hash), token).is_ok(),
            }
        });
        seen
    }

    /// Moves the key's live leases that are `meant` from the table into its queue. Token, owner, mode and
    /// deadline stay the same, and no other caller can be granted the key in between. False if there is no
    /// memory for it.
    pub(super) fn take_over(
        &self,
        thread: &mut ThreadState,
        stripe: &mut Stripe,
        (key, hash): (Key, u64),
        meant: impl Fn(&Contents) -> bool,
    ) -> bool {
        if self.table.live_of(thread, (key, hash), &meant).is_err() {
            return true;
        }
        let mut unserved = Self::unserved(thread, key, hash);
        let thread = &mut **unserved;
        if stripe.get(key).is_none() {
            let marked = self.table.put_mark(thread, key, hash);
            match marked {
                Marked::Yes | Marked::Ended => _ = stripe.get_or_insert(key),
                Marked::Free | Marked::Full => {
                    ScopeGuard::into_inner(unserved);
                    return marked == Marked::Free;
                }
            }
        }
        let queue = stripe.get_or_insert(key);
        let taken = self.take_over_into(thread, queue, (key, hash), meant);
        self.tidy(thread, stripe, key, hash);
        ScopeGuard::into_inner(unserved);
        taken
    }

    /// The same for a key that has a queue.
    pub(super) fn take_over_into(
        &self,
        thread: &mut ThreadState,
        queue: &mut KeyQueue,
        (key, hash): (Key, u64),
        meant: impl Fn(&Contents) -> bool,
    ) -> bool {
        while let Ok(found) = self.table.live_of(thread, (key, hash), &meant) {
            // The wheel has to look at the lease here too.
            if self.need_timer(thread, queue, key, hash).is_err() {
                return false;
            }
            let Contents {
                token,
                owner,
                deadline,
                mode,
                ..
            } = found.contents;
            let entry = Entry {
                mode: mode.get(),
                ..Entry::plain(deadline)
            };
            let mut holder = Holder::new(token, owner, self.granted_at(key, token), entry);
            holder.adopt(queue.take_watches(token));
            // The lease goes into the queue first, because it must never be in neither place. A thread that
            // looks for it in between finds the mark, and waits for the queue's lock.
            queue.holders.insert(holder);
            let take_back = |queue: &mut KeyQueue| {
                if let Some(holder) = queue.holders.remove(token) {
                    queue.return_watches(token, holder.into_watches());
                }
            };
            let untaken = guard(&mut *queue, take_back);
            failpoint!("queue/inflating");
            ScopeGuard::into_inner(untaken);
            if self.table.take_out(thread, hash, &found) {
                failpoint!("queue/inflated");
            } else {
                // The lease has been renewed, or is over: look again.
                take_back(queue);
            }
        }
        true
    }

    /// Returns a signal that is set when the lease ends. It is set at once if the lease is over.
    pub(crate) fn signal(&self, name: &Name, deadline: u64) -> Arc<Signal> {
        let signal = Signal::new();
        self.with(self.time.now(), |thread| {
            let (key, hash) = (name.key, name.hash);
            let mut stripe = self.queues.lock(hash);
            if stripe.is_closed() {
                signal.set(Loss::Closed);
                return;
            }
            self.serve(thread, &mut stripe, key, hash);
            let tick = thread.now;
            let watch = |queue: &mut KeyQueue| {
                queue.holders.change(name.token, |holder| {
                    let good = holder.is_good(name.entry, tick);
                    if good {
                        holder.watch(name.entry, &signal);
                    }
                    good
                })
            };
            if let Some(good) = stripe.get(key).and_then(watch) {
                if !good {
                    signal.set(Loss::Expired);
                }
                return;
            }
            let marked = match stripe.get(key) {
                Some(_) => Marked::Yes,
                None => self.table.put_mark(thread, key, hash),
            };
            if marked == Marked::Full {
                signal.set(Loss::Unwatched);
                return;
            }
            if marked != Marked::Free {
                stripe.get_or_insert(key).watch(name.token, &signal);
            }
            // Checked after the mark is there: a thread that ends the lease later sees the mark, and sets the
            // signal.
            if marked == Marked::Free || self.table.validate(thread, name).is_err() {
                let expired = deadline <= thread.now;
                signal.set(if expired {
                    Loss::Expired
                } else {
                    Loss::Revoked
                });
                if let Some(queue) = stripe.get(key) {
                    queue.unwatch(&signal);
                }
            }
            self.serve(thread, &mut stripe, key, hash);
        });
        signal
    }
}

/// Whether the holder has ended the lease itself, by a release or by closing its session.
fn is_clean(holder: &Holder, loss: Loss) -> bool {
    let closed = holder.session.as_ref().is_some_and(|it| it.was_closed());
    loss == Loss::Released || loss == Loss::SessionOver && closed
}
