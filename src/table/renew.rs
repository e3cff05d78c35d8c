//! Rule `renew`: a renewal, one CAS on the exact state of the cell.
//!
//! A caller with a handle tries [`renew_unchanged`](Table::renew_unchanged), then
//! [`renew_fast`](Table::renew_fast); one with a token only,
//! [`renew_by_key_fast`](Table::renew_by_key_fast). All fall back to
//! [`renew_by_key`](Table::renew_by_key).
//!
//! The CAS decides between a renewal and the end of the lease. If the renewal comes first, a kill
//! fails on the old state, and finds the new deadline. If the kill comes first, the renewal fails,
//! and finds the lease over. A freeze is like a kill here: the renewal then finds the copy by key.
//!
//! The CAS does not exclude a release that unlinks the cell: the state says `HELD` until that
//! thread stores `DEAD`. A renewal by key finds the cell gone. One by handle does not load the
//! bucket, so it succeeds in between, although the key may have been granted again. So only the
//! guard releases in that way, and gives up its handle by it. Every other end is a kill.
//!
//! A renewal needs no ordering against the wheel: the deadline only moves later, and the wheel
//! reads it at its visit.

use super::cell::{Cell, CellContents, KILLED_EXPIRED};
use super::grant::FEW;
use super::layout::Layout;
use super::local::TableLocal;
use super::lookup::FoundLease;
use super::release::LeaseMiss;
use super::{GrantId, Handle, Table};
use crate::Key;
use crate::sync::failpoint::failpoint;
use crate::types::{Tick, Token};

/// Why a renewal was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RenewalFailure {
    Ended(LeaseMiss),
    /// The lease lasts as long as its session.
    InSession,
    /// The lease has to move to a later era, for which there is no memory.
    NoMemory,
}

/// The deadline that a renewal wants.
pub(crate) trait WantedDeadline {
    /// Whether a lease with that deadline is live now, and lasts long enough.
    fn is_met_by(&self, deadline: Tick) -> bool;
    /// The deadline in ticks, if a lease with that other one is live now and ends before.
    fn later_than(&self, deadline: Tick) -> Option<Tick>;
    /// The later one of both deadlines, if a lease with that other one is live now.
    fn at_least(&self, deadline: Tick) -> Option<Tick>;
    /// Now and the deadline, in ticks.
    fn ticks(&self) -> (Tick, Tick);
}

impl WantedDeadline for (Tick, Tick) {
    fn is_met_by(&self, deadline: Tick) -> bool {
        deadline > self.0 && deadline >= self.1
    }

    fn later_than(&self, deadline: Tick) -> Option<Tick> {
        (deadline > self.0 && deadline < self.1).then_some(self.1)
    }

    fn at_least(&self, deadline: Tick) -> Option<Tick> {
        (deadline > self.0).then_some(self.1.max(deadline))
    }

    fn ticks(&self) -> (Tick, Tick) {
        *self
    }
}

impl<L: Layout> Table<L> {
    /// Moves the lease's deadline to that of `wanted`, never back, and returns the resulting
    /// deadline. `None` if the lease is over, has moved, or has to move: then the caller has to
    /// look it up by key.
    ///
    /// One CAS on the cell's state, or none if the current deadline is late enough: that is so for
    /// all renewals of one TTL within one tick but the first. (The lease was live when the state
    /// was loaded, and no thread ends it before that deadline.)
    #[inline]
    pub(crate) fn renew_fast(
        &self,
        handle: Handle,
        name: &GrantId,
        wanted: &impl WantedDeadline,
    ) -> Option<(Tick, Handle)> {
        let cell = self.cell(handle.cell());
        loop {
            let state = cell.state::<L>();
            if !cell.is_named(state, handle, name) {
                return None;
            }
            let era = cell.era();
            let old = state.deadline(era);
            // The era was read after the state: it is valid only if the state is unchanged.
            if cell.state::<L>() == state && wanted.is_met_by(old) {
                return Some((old, handle.with_state(state)));
            }
            // Rule `never-shorten`, in the era that was found (rule `overflow`).
            let (tick, deadline) = wanted.ticks();
            let renewed = state.with_deadline(era, deadline.max(old))?;
            if old <= tick {
                return None;
            }
            failpoint!("renew/before");
            // Publishes the new deadline. If another renewal, a downgrade, a kill or a freeze comes
            // first, this fails, and the next round finds out which. If this comes first, an expiry
            // fails, and finds the lease live.
            if cell.change(state, renewed) {
                failpoint!("renew/after");
                return Some((deadline.max(old), handle.with_state(renewed)));
            }
        }
    }

    /// A renewal by handle with its fallback.
    #[cfg(all(test, not(tenure_shuttle)))]
    pub(crate) fn renew(
        &self,
        local: &mut TableLocal,
        handle: Handle,
        name: &GrantId,
        deadline: Tick,
    ) -> Result<(Tick, Handle), RenewalFailure> {
        match self.renew_fast(handle, name, &(local.tick, deadline)) {
            Some(renewed) => Ok(renewed),
            None => self.renew_by_key(local, name, deadline),
        }
    }

    /// Renews by key and token, if the lease is live and among the first of its bucket. Returns the
    /// resulting deadline. `None` if a slower path has to decide; then nothing has happened.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn renew_by_key_fast(
        &self,
        local: &TableLocal,
        name: &GrantId,
        wanted: &impl WantedDeadline,
    ) -> Option<Tick> {
        let candidate = self.find_fast(&local.array, name.key, name.hash, FEW)?;
        let cell = candidate.cell;
        let state = candidate.state;
        let token = cell.token();
        let era = cell.era();
        if !candidate.is_current() || token != name.token {
            return None;
        }
        let old = state.deadline(era);
        // A deadline that is late enough is written again: among many leases, a mispredicted branch
        // costs more.
        let deadline = wanted.at_least(old)?;
        let renewed = state.with_deadline(era, deadline)?;
        failpoint!("renew/before");
        // Publishes the new deadline. Races with a kill, a freeze and any other change of the
        // state. There is no retry: after a loss, the caller goes on with `renew_by_key`.
        let done = cell.change(state, renewed).then_some(deadline);
        failpoint!("renew/after");
        done
    }

    /// Renews the lease that `name` names, wherever it lives now.
    #[cold]
    pub(crate) fn renew_by_key(
        &self,
        local: &mut TableLocal,
        name: &GrantId,
        deadline: Tick,
    ) -> Result<(Tick, Handle), RenewalFailure> {
        // The cell and its life when this call first asked for a rebuild.
        let mut asked_in = None;
        loop {
            let found = match self.find_named(local, name) {
                Ok(found) => found,
                Err(gone) => return Err(RenewalFailure::Ended(gone.ended(name.token))),
            };
            let old = found.contents.deadline;
            if old <= local.tick {
                // `Expired` is returned only for a lease that is dead: no later renewal may
                // succeed. If a renewal with an earlier reading of the clock wins, or another end,
                // the next round finds that.
                if self.kill(local, name.hash, found.cell, found.state, KILLED_EXPIRED) {
                    return Err(RenewalFailure::Ended(LeaseMiss::Expired));
                }
                continue;
            }
            let cell = self.cell(found.cell);
            // The era that was found, not the cell's: that may be of a later life by now.
            match found
                .state
                .with_deadline(found.link.era(), deadline.max(old))
            {
                Some(renewed) if found.state.is_held() => {
                    failpoint!("renew/before");
                    // Publishes the new deadline. If a kill, a freeze or another renewal comes
                    // first, this fails, and the lease is looked up again: it may be over, or a
                    // copy by now.
                    if cell.change(found.state, renewed) {
                        self.note_change(local, name.key);
                        failpoint!("renew/after");
                        let handle = found.handle().with_state(renewed);
                        return Ok((deadline.max(old), handle));
                    }
                }
                Some(_) => {}
                // Rule `overflow`. The deadline is beyond the cell's era. A rebuild copies the
                // lease to a cell of a later one. A rebuild may lose to another change of the
                // bucket, so it is retried until the lease has moved. If that is not enough, the
                // deadline is out of all bounds.
                None => {
                    let here = (found.cell, found.state.life());
                    if *asked_in.get_or_insert(here) != here
                        || !self.rebuild_bucket(local, name.hash)
                    {
                        return Err(RenewalFailure::NoMemory);
                    }
                }
            }
        }
    }

    /// Whether the lease is in exactly the state that the handle saw it in, and lasts until that
    /// tick at least. Token and key are compared too, so a later lease in the same state is not
    /// mistaken for it.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_unchanged(&self, handle: Handle, key: Key, token: Token, until: Tick) -> bool {
        self.unchanged(handle, key, token)
            .is_some_and(|cell| handle.state::<L>().deadline(cell.era()) >= until)
    }

    /// The lease, if it is in exactly the state that the handle saw it in.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn unchanged_lease(
        &self,
        handle: Handle,
        key: Key,
        token: Token,
    ) -> Option<CellContents> {
        let cell = self.unchanged(handle, key, token)?;
        Some(cell.contents(handle.state::<L>()))
    }

    /// The cell of the lease, if it is in exactly the state that the handle saw it in.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn unchanged(&self, handle: Handle, key: Key, token: Token) -> Option<Cell<'_>> {
        let cell = self.cell(handle.cell());
        let same =
            cell.state::<L>() == handle.state() && cell.token() == token && cell.key() == key;
        same.then_some(cell)
    }

    /// Renews a lease to a later deadline, if it is live and in exactly the state that the handle
    /// saw it in. `None` if a slower path has to decide; then nothing has happened.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn renew_unchanged(
        &self,
        handle: Handle,
        key: Key,
        token: Token,
        wanted: &impl WantedDeadline,
    ) -> Option<(Tick, Handle)> {
        let cell = self.unchanged(handle, key, token)?;
        let era = cell.era();
        let state = handle.state::<L>();
        let deadline = wanted.later_than(state.deadline(era))?;
        let renewed = state.with_deadline(era, deadline)?;
        failpoint!("renew/before");
        // Publishes the new deadline. It expects the handle's state, so it loses to any kill,
        // freeze or renewal since the handle saw the lease. The caller then takes a slower path.
        let done = cell
            .change(state, renewed)
            .then_some((deadline, handle.with_state(renewed)));
        failpoint!("renew/after");
        done
    }

    /// The deadline of the handle's lease, if it is where the handle points. `None` if only a
    /// look-up by key can find it.
    #[inline]
    pub(crate) fn deadline_by_handle(
        &self,
        handle: Handle,
        name: &GrantId,
    ) -> Option<(Tick, Handle)> {
        let cell = self.cell(handle.cell());
        let state = cell.state::<L>();
        let named = cell.is_named(state, handle, name);
        let deadline = state.deadline(cell.era());
        let seen = handle.with_state(state);
        (named && cell.state::<L>() == state).then_some((deadline, seen))
    }

    /// The lease that `name` names, if it is live at `local.tick`.
    pub(crate) fn validate(
        &self,
        local: &mut TableLocal,
        name: &GrantId,
    ) -> Result<FoundLease<L>, LeaseMiss> {
        self.live_where(local, name.key, name.hash, |lease| name.refers_to(lease))
            .map_err(|gone| gone.ended(name.token))
    }
}
