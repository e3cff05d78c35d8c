//! The effect of a term on a lease. A *term* is the time for which a manager has the authority to
//! grant; a *lapse* is the time from its end until its renewal.
//!
//! - *The key's term is valid.* Grants, renewals and waiters are served. The lease is live, and its
//!   holder gets the earlier of its deadline and the end of the term.
//! - *It has lapsed.* Grants and renewals fail with `AuthorityLost`, and waiters wait. The lease is
//!   not live, and `lost` resolves. It still expires, unless a renewal on a node or an automatic
//!   one prolongs it.
//! - *It is renewed late.* All are served again, the waiters in their order. The lease is live
//!   again, unless it has expired.
//! - *It is lost for good.* Grants and renewals fail with `AuthorityLost`, and waiters wait for the
//!   next term. The lease has expired at the end of the term.
//!
//! A term is lost for good if a reservation's backend says so, or if a shard skips an epoch during
//! a lapse. Then another manager may have granted the keys.
//!
//! Each operation compares the time with the term by itself. An alarm at the end of the term only
//! notifies the watchers.
//!
//! - *A watcher* against *the alarm*. The watcher adds its signal, *then* reads the time. The alarm
//!   reads the time, *then* the signals, under the same locks. So one of them sets the signal.
//! - *A waiter* against *a late renewal*. The waiter reads the time and the term under the lock of
//!   its queue. The renewal stores the term, *then* reads the time, and serves the queues if the
//!   old term is over by then.
//! - *The end of all leases* against *the next term* of a reservation. Both hold
//!   `AuthorityState::ending`.

use super::AuthorityHandler;
use crate::engine::observe::Scanned;
use crate::queue::{LockName, SessionCore};
use crate::routing::Span;
use crate::sync::Ordering;
use crate::sync::wake::postpone;
use crate::table::Layout;
use crate::types::{Key, Loss, Tick, Token};

impl<L: Layout> AuthorityHandler<'_, L> {
    /// The tick until which no other manager grants the key or range of that lock. The caller holds
    /// no lock of a space.
    pub(crate) fn term_end(self, key: Key, token: Token) -> Tick {
        let time = &self.engine.time;
        let spaces = self.engine.spaces();
        if !time.has_shard_terms() {
            return time.safe_tick();
        }
        time.safe_tick().min(match spaces.of(key) {
            Some(space) => spaces.term_of(&space, (key, token)),
            None => self.engine.terms().shard_term(key),
        })
    }

    /// The tick until which no other manager grants any key of a session. Takes time in the number
    /// of its keys if shards have terms.
    pub(crate) fn term_end_of(self, session: &SessionCore) -> Tick {
        let time = &self.engine.time;
        if !time.has_shard_terms() {
            return time.safe_tick();
        }
        let keys = session.book.lock().keys();
        let mut end = time.safe_tick();
        for key in keys {
            if !self.engine.shards().is_exported(key) {
                end = end.min(self.engine.terms().shard_term(key));
            }
        }
        end
    }

    /// How much of a deadline the holder of that lock may count on. `None` if its term has lapsed.
    pub(crate) fn confirm(self, lock: LockName, deadline: Tick) -> Option<Tick> {
        let (key, token) = lock;
        let term_end = self.term_end(key, token);
        self.engine.terms().confirm_within(term_end, deadline)
    }

    /// Makes sure that an alarm fires by that tick, at which a term ends.
    #[inline(never)]
    pub(crate) fn watch_term(self, end: Tick) {
        let alarm = &self.engine.authority.alarm;
        if end != Tick::ENDLESS && Tick(alarm.fetch_min(end.0, Ordering::SeqCst)) > end {
            self.engine.expiry().alarm(end, move |engine| {
                // If an earlier alarm was set after this one, it has set its own successor.
                let alarm = &engine.authority.alarm;
                let _ = alarm.compare_exchange(
                    end.0,
                    Tick::ENDLESS.0,
                    Ordering::SeqCst,
                    Ordering::SeqCst,
                );
                engine.authority().check_terms();
            });
        }
    }

    /// Notifies the watchers of the leases whose terms have lapsed, and sets the next alarm.
    fn check_terms(self) {
        let engine = self.engine;
        let time = &engine.time;
        let tick = time.tick_of(time.precise_now());
        let safe = time.safe_tick();
        let (has_lapsed, next) = match engine.host() {
            Some(host) if time.has_shard_terms() => host.stop_lapsed(engine, tick),
            _ => (false, Tick::ENDLESS),
        };
        self.end_if_lost();
        if has_lapsed || safe <= tick {
            self.signal_lapse();
        }
        self.watch_term(next.min(if safe > tick { safe } else { Tick::ENDLESS }));
    }

    /// Sets the signals of all leases and sessions without a term. Takes time in the number of
    /// queues, sessions and spaces.
    pub(in crate::engine) fn signal_lapse(self) {
        let engine = self.engine;
        // So that the coarse clock, which the checks below read, is not behind the wheel.
        let tick = engine.time.tick_of(engine.time.precise_now());
        let terms = engine.terms();
        engine.queues().signal_all(
            |key| terms.is_over_at(terms.own_term(key), tick),
            Loss::Expired,
        );
        engine.spaces().signal_lapsed(tick);
        for session in engine.sessions.all() {
            let is_watched = !session.book.lock().watches.is_empty();
            if is_watched && terms.is_over_at(self.term_end_of(&session), tick) {
                session.signal(session.loss());
            }
        }
    }

    /// Ends all leases and sessions, if the reservation is lost and its last term is over.
    pub(super) fn end_if_lost(self) {
        let engine = self.engine;
        let time = &engine.time;
        if !engine.authority.exists.load(Ordering::Acquire) {
            return;
        }
        let _postponed = postpone();
        let _ending = engine.authority.ending.lock();
        let end = time.safe_tick();
        if engine.authority.state.lock().is_open || time.tick_of(time.precise_now()) < end {
            return;
        }
        let mut keys = vec![];
        engine.scan().all(&mut |part, _| match part {
            Scanned::Lease(lease) => keys.push(lease.key),
            Scanned::Queue(key, _) => keys.push(key),
        });
        engine.sessions().expire_all();
        self.expire(&keys, None, end);
    }

    /// Lets the leases of these keys expire at that tick, and the locks of spaces in the span, or
    /// in all spaces.
    pub(crate) fn expire(self, keys: &[Key], span: Option<&Span>, end: Tick) {
        let engine = self.engine;
        for &key in keys {
            let hash = engine.table.hash(key);
            engine
                .queues()
                .with_key(key, hash, |locked| locked.expire(end));
        }
        engine.spaces().expire(span, end);
    }
}
