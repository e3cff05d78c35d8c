//! Leases with an automatic renewal or a lock-delay, while they are deferred (`table/deferred.rs`).

use std::time::Duration;

use super::SessionHandler;
use crate::engine::observe::FastPath;
use crate::engine::thread_state::{self, ThreadState};
use crate::engine::ticks::Timeline;
use crate::engine::{LocatedLease, lease_times};
use crate::queue::{Acquired, LeaseOptions, PlainRequest, QueuedLease};
use crate::table::{ChainGrant, Deferral, FirstRenewal, GrantAsk, Layout, SessionLease};
use crate::types::Mode;
use crate::wheel::Wheel;

/// Whether a lease in that mode and with those options may begin in the table.
#[cfg_attr(not(debug_assertions), inline(always))]
fn may_defer(mode: Mode, options: &LeaseOptions) -> bool {
    let is_plain = options.max_hold.is_none() && options.lock_delay.is_zero();
    // A minimum hold needs the queue even after a release. Only a queue notes that a request was
    // made during a panic.
    !is_plain
        && options.min_hold.is_zero()
        && !matches!(mode, Mode::Permit { .. })
        && !std::thread::panicking()
}

impl<'e, L: Layout> SessionHandler<'e, L> {
    /// Grants a lease with those options, if the word of its bucket rules out the key. If this
    /// returns `None`, [`grant_with_options`](Self::grant_with_options) may succeed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn grant_with_options_fast(
        self,
        plain: PlainRequest,
        mode: Mode,
        options: LeaseOptions,
    ) -> Option<LocatedLease<'e>> {
        let engine = self.engine;
        if !may_defer(mode, &options) {
            return None;
        }
        let mut state = engine.take_for(&plain, engine.observers.id_for(FastPath::Unlabelled))?;
        if let Some((ask, deferral)) = self.prepare(&mut state, &plain, mode, &options)
            && let ChainGrant::Granted(granted, cell) = engine
                .table
                .grant_deferred_fast(&mut state, &ask, &deferral)
        {
            let (due, bound) = state.last.due(options.max_hold.is_some());
            let deadline = state.last.stamp.deadline;
            thread_state::put_back(state);
            if !Wheel::is_within(granted.wheel, bound) {
                engine.schedule_slow(granted.handle.cell(), granted.wheel, due);
            }
            return Some((Acquired::new(&granted, deadline), cell));
        }
        let now = state.last.now;
        engine.finish_slow(state, now);
        None
    }

    /// Both ways to grant a lease with those options, in one call.
    #[inline(never)]
    pub(crate) fn poll_with_options(
        self,
        plain: &PlainRequest,
        mode: Mode,
        options: &LeaseOptions,
    ) -> Option<Acquired> {
        if !may_defer(mode, options) || self.engine.queues().seems_queued(plain.key) {
            return None;
        }
        self.poll_unqueued(plain, mode, options)
    }

    #[inline(never)]
    fn poll_unqueued(
        self,
        plain: &PlainRequest,
        mode: Mode,
        options: &LeaseOptions,
    ) -> Option<Acquired> {
        match self.grant_with_options_fast(*plain, mode, *options) {
            Some((acquired, _)) => Some(acquired),
            None => self.grant_with_options(plain, mode, options),
        }
    }

    /// Grants a lease with those options, if the key has no other lease and no queue. `None` if the
    /// case is not that simple.
    #[inline(never)]
    pub(crate) fn grant_with_options(
        self,
        plain: &PlainRequest,
        mode: Mode,
        options: &LeaseOptions,
    ) -> Option<Acquired> {
        let engine = self.engine;
        if !may_defer(mode, options) {
            return None;
        }
        self.with_stamp(plain, |thread, _| {
            engine.table.stock_for_deferral(thread);
            let (ask, deferral) = self.prepare(thread, plain, mode, options)?;
            let granted = engine.table.grant_deferred(thread, &ask, &deferral)?;
            engine.schedule(granted.handle.cell(), granted.wheel, deferral.due);
            Some(Acquired::new(&granted, thread.last.stamp.deadline))
        })
    }

    /// The arguments of a grant with the thread's stamp. `None` if the options would give the lease
    /// another deadline.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn prepare(
        self,
        thread: &mut ThreadState,
        plain: &PlainRequest,
        mode: Mode,
        options: &LeaseOptions,
    ) -> Option<(GrantAsk, Deferral)> {
        if let Some(max_hold) = options.max_hold
            && !thread.last.renewal.allows(max_hold)
            && !self.plan_renewal(thread, max_hold)
        {
            return None;
        }
        self.engine.sessions.note_use();
        let deferral = Deferral {
            owner: plain.owner,
            granted: thread.last.now,
            due: thread.last.due(options.max_hold.is_some()).0,
            ttl: plain.ttl,
            max_hold: options.max_hold.unwrap_or_default(),
            lock_delay: options.lock_delay,
        };
        let hash = self.engine.table.hash(plain.key);
        Some((plain.ask(hash, deferral.due, mode), deferral))
    }

    /// Adds the first renewal to the thread's stamp. False unless that allows `max_hold`.
    #[cold]
    #[inline(never)]
    fn plan_renewal(self, thread: &mut ThreadState, max_hold: Duration) -> bool {
        let time = &self.engine.time;
        let last = &mut thread.last;
        let deadline = last.stamp.deadline;
        if let Some(due) = lease_times::first_due(time, last.now, last.ttl(), deadline) {
            let bound = self.engine.timers.wheel().bound(due);
            last.renewal = FirstRenewal::new(time.until(deadline, last.now), due, bound);
        }
        last.renewal.allows(max_hold)
    }
}

/// A deferred lease as the key's queue would hold it.
pub(super) fn holder_of<L: Layout>(
    time: &Timeline,
    lease: &SessionLease<L>,
    deferral: &Deferral,
) -> QueuedLease {
    let options = LeaseOptions {
        lock_delay: deferral.lock_delay,
        max_hold: Some(deferral.max_hold).filter(|max_hold| !max_hold.is_zero()),
        ..LeaseOptions::default()
    };
    let tick = time.tick_of(deferral.granted);
    let mut hold = lease_times::hold_of(time, tick, deferral.ttl, &options, lease.deadline);
    hold.mode = lease.mode;
    QueuedLease::new(lease.token, deferral.owner, Some(deferral.granted), hold)
}
