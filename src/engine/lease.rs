//! Renews, releases, revokes, changes and finds leases, by handle or by token, in the table or in a
//! key's queue.
//!
//! The fast paths (`fast.rs`) come first. Each operation here asks the table. If the table answers
//! that the key has a queue ([`LeaseMiss::Queued`], or `marked`), `queued/leases.rs` does the same
//! there.

mod change;
mod fast;
mod holder;
mod interventions;
mod of_session;

pub(crate) use self::change::RaiseFailure;
pub(crate) use self::holder::ReleaseFailure;
pub(crate) use self::interventions::{Interventions, KeyWatch};
use super::seen::SeenLease;
use super::thread_state::{self, ThreadState};
use super::{Engine, after_op};
use crate::queue::{AcquireRequest, Releasing};
use crate::table::{BY_TOKEN, CellContents, GrantId, Handle, Layout, LeaseMiss, RenewalFailure};
use crate::types::{Key, Tick, Timestamp, Token};

/// The operations on leases that exist, without the fast paths.
#[derive(Clone, Copy)]
pub(crate) struct LeaseHandler<'e, L: Layout> {
    engine: &'e Engine<L>,
}

impl<'e, L: Layout> LeaseHandler<'e, L> {
    #[inline]
    pub(super) fn new(engine: &'e Engine<L>) -> Self {
        Self { engine }
    }

    pub(crate) fn renew_by_key(
        self,
        name: &GrantId,
        deadline: Tick,
        now: Timestamp,
    ) -> Result<(Tick, Handle), RenewalFailure> {
        self.engine.with(now, |thread| {
            let queues = self.engine.queues();
            let renewed = queues.in_event_order(thread, name.key, name.hash, |thread| {
                let renewed = self.engine.table.renew_by_key(thread, name, deadline);
                if let Ok((deadline, _)) = renewed {
                    self.engine.events().emit_renewal(thread, name, deadline);
                }
                renewed
            });
            match renewed {
                Err(RenewalFailure::Ended(LeaseMiss::Queued)) => {
                    queues.renew(thread, name, deadline)
                }
                renewed => renewed,
            }
        })
    }

    /// Releases a lease that has expired, is held by a session or a queue, or whose bucket has
    /// changed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn release_slow(
        self,
        handle: Handle,
        key: Key,
        token: Token,
        now: Timestamp,
        dropped: bool,
    ) -> Result<(), LeaseMiss> {
        if handle.is_queued()
            && (self.engine.queues()).release_queued(handle, (key, token), now, Releasing::Any)
        {
            return Ok(());
        }
        // Of a coarse clock, the caller may have a bound only: see `Timeline::now_for`.
        let now = if self.engine.time.is_coarse() {
            self.engine.time.now()
        } else {
            now
        };
        if handle.is_in_session() && self.engine.sessions().release(handle, key, token, now) {
            return self.confirm_release(key);
        }
        let mut state = thread_state::take(self.engine);
        if self.engine.observers.is_on()
            && self
                .engine
                .queues()
                .release_observed(&mut state, handle, (key, token))
        {
            after_op::put(state);
            return self.confirm_release(key);
        }
        let name = GrantId {
            hold: handle.hold(),
            ..self.engine.name(key, token)
        };
        let mut was_in_table = false;
        let released = self.engine.with_state(state, now, |thread| {
            let queues = self.engine.queues();
            let released = queues.in_event_order(thread, key, name.hash, |thread| {
                self.engine.table.release(thread, handle, &name)
            });
            was_in_table = released.is_ok();
            self.or_queued(thread, &name, released, dropped)
        });
        if was_in_table {
            self.confirm_release(key)
        } else {
            released
        }
    }

    /// The result of a release that the table has carried out. An export may have come before it.
    #[inline]
    fn confirm_release(self, key: Key) -> Result<(), LeaseMiss> {
        if self.released_in_table(key) {
            Ok(())
        } else {
            Err(LeaseMiss::Expired)
        }
    }

    #[inline(never)]
    pub(crate) fn release_by_key(self, name: &GrantId, now: Timestamp) -> Result<(), LeaseMiss> {
        self.engine.with_cold(now, |thread| {
            let queues = self.engine.queues();
            let released = queues.in_event_order(thread, name.key, name.hash, |thread| {
                self.engine.table.release_by_key(thread, name)
            });
            self.or_queued(thread, name, released, false)
        })
    }

    /// The table's answer, or the queue's answer if the table says that the key has a queue.
    fn or_queued(
        self,
        thread: &mut ThreadState,
        name: &GrantId,
        released: Result<(), LeaseMiss>,
        dropped: bool,
    ) -> Result<(), LeaseMiss> {
        match released {
            Err(LeaseMiss::Queued) => self.engine.queues().release(thread, name, dropped),
            released => released,
        }
    }

    pub(crate) fn validate(self, name: &GrantId, now: Timestamp) -> Result<SeenLease, LeaseMiss> {
        self.engine.with(now, |thread| {
            let queues = self.engine.queues();
            let found = queues.in_event_order(thread, name.key, name.hash, |thread| {
                self.engine.table.validate(thread, name)
            });
            match found {
                Ok(found) => Ok(SeenLease::in_table(&found)),
                Err(LeaseMiss::Queued) => {
                    let seen = queues.find(thread, name);
                    seen.ok_or_else(|| self.engine.table.over(thread, name))
                }
                Err(ended) => Err(ended),
            }
        })
    }

    pub(crate) fn deadline_by_handle(
        self,
        handle: Handle,
        name: &GrantId,
    ) -> Option<(Tick, Handle)> {
        if handle.is_in_session() {
            return Some((self.engine.sessions().deadline_of(handle, name)?, handle));
        }
        if handle.is_queued() {
            let deadline = self
                .engine
                .queues()
                .plain_deadline(handle, (name.key, name.token))?;
            return name.fits_plain().then_some((deadline, handle));
        }
        self.engine.table.deadline_by_handle(handle, name)
    }

    /// Ends the leases of the key, and returns them.
    #[inline(never)]
    pub(crate) fn revoke(self, key: Key, now: Timestamp) -> Vec<SeenLease> {
        let hash = self.engine.table.hash(key);
        self.engine.with_cold(now, |thread| {
            let queues = self.engine.queues();
            let live = queues.in_event_order(thread, key, hash, |thread| {
                self.engine
                    .table
                    .revoke_exclusive(thread, key, hash, |owner| {
                        self.engine.interventions.begin(owner, key)
                    })
            });
            match live {
                Ok(Some(found)) => vec![SeenLease::in_table(&found)],
                Ok(None) => queues.lock(thread, key, hash).revoke(),
                Err(gone) if gone.marked => queues.lock(thread, key, hash).revoke(),
                Err(_) => vec![],
            }
        })
    }

    /// Ends one lease of a key, with all its holds. False if it was over.
    #[cold]
    pub(crate) fn revoke_one(self, name: &GrantId) -> bool {
        self.engine.with_cold(self.engine.time.now(), |thread| {
            let mut locked = self.engine.queues().lock(thread, name.key, name.hash);
            locked.revoke_token(name.token)
        })
    }

    /// The live lease of the key; if there are several, the one that lasts longest. Ends leases
    /// that are over.
    #[inline(never)]
    pub(crate) fn live(self, key: Key, now: Timestamp) -> Option<SeenLease> {
        let all = self.all_live(key, now);
        all.into_iter().max_by_key(|seen| seen.contents.deadline)
    }

    /// All live leases of the key, in the order of their tokens. Ends leases that are over.
    pub(crate) fn all_live(self, key: Key, now: Timestamp) -> Vec<SeenLease> {
        let hash = self.engine.table.hash(key);
        self.engine.with_cold(now, |thread| {
            let queues = self.engine.queues();
            let (found, marked, _) = queues.in_event_order(thread, key, hash, |thread| {
                self.engine.all_in_table(thread, key, hash, None)
            });
            if marked {
                queues.lock(thread, key, hash).all_live()
            } else {
                found.iter().map(SeenLease::in_table).collect()
            }
        })
    }

    /// The leases that have expired since the last call, if the manager keeps them.
    pub(crate) fn take_expired(self) -> impl Iterator<Item = SeenLease> {
        let expired = self.engine.table.expired.as_ref();
        let taken = expired.map_or_else(Vec::new, |expired| std::mem::take(&mut *expired.lock()));
        taken.into_iter().map(|(contents, attributes)| SeenLease {
            attributes,
            ..SeenLease::plain(contents)
        })
    }

    /// The lease with that key and token, if it is still there, over or not.
    #[inline(never)]
    pub(crate) fn find(self, name: &GrantId, now: Timestamp) -> Option<SeenLease> {
        self.engine.with_cold(now, |thread| {
            match self.engine.table.find_named(thread, name) {
                Ok(found) => Some(SeenLease::in_table(&found)),
                Err(gone) if gone.marked => self.engine.queues().find(thread, name),
                Err(_) => None,
            }
        })
    }

    /// A tick before which the lease, or its named hold, does not expire. `None` if it is over or
    /// was transferred.
    pub(crate) fn owned_until(self, name: &GrantId) -> Option<Tick> {
        let seen = self.validate(name, self.engine.time.now()).ok()?;
        if !seen.handle.is_queued() {
            return Some(seen.contents.deadline);
        }
        self.engine.queues().read_holder(name, |holder| {
            if holder.was_transferred {
                return None;
            }
            match name.hold {
                BY_TOKEN => Some(holder.deadline()),
                // Another hold may be left at any time, and then its deadline no longer counts.
                hold => holder.hold_deadline(hold),
            }
        })
    }

    /// Releases a lease unless it was transferred. False if it was, or was over. `dropped` means
    /// that its guard was dropped, maybe by a panic.
    #[inline(never)]
    pub(crate) fn release_if_owned(self, name: &GrantId, dropped: bool) -> bool {
        let mut was_in_table = false;
        let released = self.engine.with(self.engine.time.now(), |thread| {
            let queues = self.engine.queues();
            let released = queues.in_event_order(thread, name.key, name.hash, |thread| {
                self.engine.table.release_by_key(thread, name)
            });
            if released != Err(LeaseMiss::Queued) {
                was_in_table = released.is_ok();
                return was_in_table;
            }
            queues.release_if_owned(thread, name, dropped)
        });
        released && (!was_in_table || self.released_in_table(name.key))
    }

    /// Whether the request would enter a live lease of its owner if it were reentrant.
    pub(crate) fn enters(self, request: &AcquireRequest, now: Timestamp) -> bool {
        let plain = &request.plain;
        let key = plain.key;
        let hash = self.engine.table.hash(plain.key);
        self.engine.with_cold(now, |thread| {
            let queues = self.engine.queues();
            let live = queues.in_event_order(thread, key, hash, |thread| {
                self.engine
                    .table
                    .live_of(thread, (key, hash), |lease: &CellContents| {
                        lease.owner == plain.owner && lease.mode.get().covers(request.mode)
                    })
            });
            match live {
                Ok(_) => true,
                Err(gone) if gone.marked => queues.lock(thread, key, hash).is_entered_by(request),
                Err(_) => false,
            }
        })
    }
}
