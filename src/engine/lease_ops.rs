//! Renews, releases, revokes and finds leases, by handle or by token, in the table or in a key's queue.
//!
//! Each operation asks the table first. If the table answers that the key has a queue ([`Ended::Queued`], or
//! `marked`), the function in `queued_leases.rs` does the same there.

use super::Engine;
use super::restore::nanos;
use super::thread_state::{self, ThreadState};
use crate::queue::Holder;
use crate::sync::hint::unlikely;
use crate::table::{
    Cell, Contents, Ended, FEW, FIRST_ENTRY, Found, Handle, Layout, Name, Table, Unrenewed, Wanted,
};
use crate::types::{Key, Mode};

/// A lease as it was seen, in the table or in a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    pub(crate) contents: Contents,
    pub(crate) handle: Handle,
    pub(crate) mode: Mode,
}

impl Seen {
    pub(super) fn in_table<L: Layout>(found: &Found<L>) -> Self {
        Self {
            handle: found.handle(),
            ..Self::plain(found.contents)
        }
    }

    /// A lease with these contents, for a caller that does not need to know where it stands.
    pub(crate) fn plain(contents: Contents) -> Self {
        Self {
            contents,
            handle: Handle::queued(contents.mode.get().code(), FIRST_ENTRY),
            mode: contents.mode.get(),
        }
    }

    /// A lease that a queue holds, with that deadline, for the guard of its first entry.
    pub(super) fn queued(key: Key, holder: &Holder, deadline: u64) -> Self {
        Self {
            contents: Contents {
                key,
                token: holder.token,
                owner: holder.owner,
                deadline,
                mode: holder.mode.into(),
            },
            handle: Handle::queued(holder.mode.code(), FIRST_ENTRY),
            mode: holder.mode,
        }
    }
}

impl<L: Layout> Engine<L> {
    /// The deadline that other callers are told. It differs from the lease's own in two cases. If the lease's
    /// session has been closed since the lease was found live, it is the deadline that the session had. If
    /// the lease is one of an unfinished `acquire_all`, its time begins with the last key, so it is told as
    /// if that were granted now.
    pub(super) fn told_deadline(&self, holder: &Holder) -> u64 {
        let deadline = holder.deadline();
        match &holder.session {
            Some(session) if deadline >= self.time.last_tick() => {
                let (now, ttl) = (self.time.now(), session.ttl);
                let from_now = self.time.deadline(now, ttl).ok();
                // Without an authority there is no deadline to compute. The session is granted no more keys
                // for now, so the TTL counts as it would with one.
                let from_now = from_now.or_else(|| self.time.resumed(now, nanos(ttl)));
                from_now.unwrap_or(deadline)
            }
            _ => deadline,
        }
    }

    /// The lease, with the deadline that other callers are told.
    pub(super) fn told(&self, key: Key, holder: &Holder) -> Seen {
        Seen::queued(key, holder, self.told_deadline(holder))
    }

    /// Whether the lease is still in the state in which the handle saw it, and lasts until that tick at least.
    #[inline(always)]
    pub(crate) fn is_unchanged(&self, handle: Handle, key: Key, token: u64, until: u64) -> bool {
        self.table.is_unchanged(handle, key, token, until)
    }

    /// Renews a lease that is still in that state, to a later deadline.
    #[inline(always)]
    pub(crate) fn renew_unchanged(
        &self,
        handle: Handle,
        key: Key,
        token: u64,
        wanted: &impl Wanted,
    ) -> Option<(u64, Handle)> {
        self.table.renew_unchanged(handle, key, token, wanted)
    }

    /// Renews through a handle, if the lease still stands in the cell that the handle names. Needs no thread
    /// state. If this returns `None`, [`renew_by_key`](Self::renew_by_key) decides.
    #[inline]
    pub(crate) fn renew_fast(
        &self,
        handle: Handle,
        name: &Name,
        wanted: &impl Wanted,
    ) -> Option<(u64, Handle)> {
        self.table.renew_fast(handle, name, wanted)
    }

    /// Renews by token, if that is simple, and returns the new deadline. If this returns `None`,
    /// [`renew_by_key`](Self::renew_by_key) decides.
    #[inline(always)]
    pub(crate) fn renew_by_key_fast(&self, name: &Name, wanted: &impl Wanted) -> Option<u64> {
        self.with_fast(
            #[inline(always)]
            |thread| self.table.renew_by_key_fast(thread, name, wanted),
        )
    }

    /// Releases by token, if that is simple. If this returns false, [`release_by_key`](Self::release_by_key)
    /// decides.
    #[inline(always)]
    pub(crate) fn release_by_key_fast(&self, name: &Name, now: u64) -> bool {
        let is_live = |deadline| self.time.is_before(now, deadline);
        self.with_fast(
            #[inline(always)]
            |thread| {
                let released = self.table.release_by_key_fast(thread, name, is_live);
                released.then_some(())
            },
        )
        .is_some()
    }

    /// The lease of the key that is live at the clock reading `now`, if it is found simply. If this returns
    /// `None`, [`live`](Self::live) decides.
    #[inline(always)]
    pub(crate) fn live_fast(&self, key: Key, hash: u64, now: u64) -> Option<Contents> {
        let is_live = |deadline| self.time.is_before(now, deadline);
        self.with_fast(
            #[inline(always)]
            |thread| self.table.live_fast(thread, (key, hash), FEW, is_live),
        )
    }

    /// Runs `f` on this thread's state, if that is in the slot and the engine has fast paths. `f` must leave
    /// nothing to do after the operation.
    #[inline(always)]
    pub(super) fn with_fast<R>(&self, f: impl FnOnce(&mut ThreadState) -> Option<R>) -> Option<R> {
        let mut state = self.take_fast()?;
        let result = f(&mut state);
        thread_state::put_back(state);
        result
    }

    pub(crate) fn renew_by_key(
        &self,
        name: &Name,
        deadline: u64,
        now: u64,
    ) -> Result<(u64, Handle), Unrenewed> {
        self.with(now, |thread| {
            let renewed = self.guarded(thread, (name.key, name.hash), |thread| {
                let renewed = self.table.renew_by_key(thread, name, deadline);
                if let Ok((deadline, _)) = renewed {
                    self.tell_renewal(thread, name, deadline);
                }
                renewed
            });
            match renewed {
                Err(Unrenewed::Ended(Ended::Queued)) => self.renew_queued(thread, name, deadline),
                renewed => renewed,
            }
        })
    }

    /// Releases through a handle. The caller knows that the lease lasts until `deadline` or longer, unless it
    /// was ended. It may know the cell that the lease was granted in.
    #[inline(always)]
    pub(crate) fn release(
        &self,
        (handle, cell): (Handle, Option<Cell<'_>>),
        deadline: u64,
        key: Key,
        token: u64,
    ) -> Result<(), Ended> {
        let now = self.time.now_for(deadline);
        if self.release_fast(now, (handle, cell), deadline, token) {
            return Ok(());
        }
        self.release_slow(handle, key, token, now, false)
    }

    /// The same for a guard that is dropped. If a panic drops it, its entry has ended uncleanly.
    #[inline(always)]
    pub(crate) fn release_dropped(
        &self,
        (handle, cell): (Handle, Option<Cell<'_>>),
        deadline: u64,
        key: Key,
        token: u64,
    ) {
        let now = self.time.now_for(deadline);
        if !self.release_fast(now, (handle, cell), deadline, token) {
            // An error says that the lease has expired, which is as good.
            let _ = self.release_slow(handle, key, token, now, true);
        }
    }

    /// Releases if that is simple, at a time that is not after `now`. If this returns false, nothing has happened.
    #[inline(always)]
    pub(crate) fn release_fast(
        &self,
        now: u64,
        (handle, cell): (Handle, Option<Cell<'_>>),
        deadline: u64,
        token: u64,
    ) -> bool {
        if self.time.is_before(now, deadline)
            && let Some(mut state) = self.take_fast()
        {
            let cell = cell.unwrap_or_else(
                #[inline(always)]
                || self.table.cell(handle.cell()),
            );
            if Table::<L>::release_by_grant_word(&mut state, handle, token, cell) {
                thread_state::put_back(state);
                return true;
            }
            unlikely();
            thread_state::put_back(state);
        }
        false
    }

    /// Releases a lease that has expired, is held by a session or a queue, or whose bucket has changed.
    #[cold]
    #[inline(never)]
    pub(super) fn release_slow(
        &self,
        handle: Handle,
        key: Key,
        token: u64,
        now: u64,
        dropped: bool,
    ) -> Result<(), Ended> {
        // Of a coarse clock, the caller may have a bound only: see `Timeline::now_for`.
        let now = if self.time.is_coarse() {
            self.time.now()
        } else {
            now
        };
        if handle.is_in_session() && self.release_in_session(handle, (key, token), now) {
            return Ok(());
        }
        let mut state = thread_state::take(self);
        if self.is_observed() && self.release_observed(&mut state, handle, (key, token)) {
            Self::put_observed(state);
            return Ok(());
        }
        let name = Name {
            entry: handle.entry(),
            ..self.name(key, token)
        };
        self.with_state(state, now, |thread| {
            let released = self.guarded(thread, (key, name.hash), |thread| {
                self.table.release(thread, handle, &name)
            });
            self.or_queued(thread, &name, released, dropped)
        })
    }

    pub(crate) fn release_by_key(&self, name: &Name, now: u64) -> Result<(), Ended> {
        self.with(now, |thread| {
            let released = self.guarded(thread, (name.key, name.hash), |thread| {
                self.table.release_by_key(thread, name)
            });
            self.or_queued(thread, name, released, false)
        })
    }

    /// The table's answer, or the queue's answer if the table says that the key has a queue.
    fn or_queued(
        &self,
        thread: &mut ThreadState,
        name: &Name,
        released: Result<(), Ended>,
        dropped: bool,
    ) -> Result<(), Ended> {
        match released {
            Err(Ended::Queued) => self.release_queued(thread, name, dropped),
            released => released,
        }
    }

    pub(crate) fn validate(&self, name: &Name, now: u64) -> Result<Seen, Ended> {
        self.with(now, |thread| {
            let found = self.guarded(thread, (name.key, name.hash), |thread| {
                self.table.validate(thread, name)
            });
            match found {
                Ok(found) => Ok(Seen::in_table(&found)),
                Err(Ended::Queued) => {
                    let seen = self.seen_queued(thread, name);
                    seen.ok_or_else(|| self.table.over(thread, name))
                }
                Err(ended) => Err(ended),
            }
        })
    }

    pub(crate) fn deadline_by_handle(&self, handle: Handle, name: &Name) -> Option<(u64, Handle)> {
        if handle.is_in_session() {
            return Some((self.session_deadline(handle, name)?, handle));
        }
        self.table.deadline_by_handle(handle, name)
    }

    /// Ends the leases of the key, and returns them.
    pub(crate) fn revoke(&self, key: Key, now: u64) -> Vec<Seen> {
        let hash = self.table.hash(key);
        self.with(now, |thread| {
            let live = self.guarded(thread, (key, hash), |thread| {
                let announce = |owner| self.interventions.begin(owner, key);
                self.table.revoke_exclusive(thread, (key, hash), announce)
            });
            match live {
                Ok(Some(found)) => vec![Seen::in_table(&found)],
                Ok(None) => self.revoke_queued(thread, key, hash),
                Err(gone) if gone.marked => self.revoke_queued(thread, key, hash),
                Err(_) => vec![],
            }
        })
    }

    /// The live lease of the key; if there are several, the one that lasts longest. Ends leases that are
    /// over.
    pub(crate) fn live(&self, key: Key, now: u64) -> Option<Seen> {
        let all = self.all_live(key, now);
        all.into_iter().max_by_key(|seen| seen.contents.deadline)
    }

    /// All live leases of the key, in the order of their tokens. Ends leases that are over.
    pub(crate) fn all_live(&self, key: Key, now: u64) -> Vec<Seen> {
        let hash = self.table.hash(key);
        self.with(now, |thread| self.all_at(thread, key, hash))
    }

    fn all_at(&self, thread: &mut ThreadState, key: Key, hash: u64) -> Vec<Seen> {
        let (found, marked, _) = self.guarded(thread, (key, hash), |thread| {
            self.all_in_table(thread, (key, hash), None)
        });
        if marked {
            self.all_queued(thread, key, hash)
        } else {
            found.iter().map(Seen::in_table).collect()
        }
    }

    /// The leases that have expired since the last call, if the manager keeps them.
    pub(crate) fn take_expired(&self) -> Vec<Contents> {
        let expired = self.table.expired.as_ref();
        expired.map_or_else(Vec::new, |expired| std::mem::take(&mut *expired.lock()))
    }

    /// The lease with that key and token, if it is still there, over or not.
    pub(crate) fn find(&self, name: &Name, now: u64) -> Option<Seen> {
        self.with(now, |thread| match self.table.find_named(thread, name) {
            Ok(found) => Some(Seen::in_table(&found)),
            Err(gone) if gone.marked => self.seen_queued(thread, name),
            Err(_) => None,
        })
    }
}
