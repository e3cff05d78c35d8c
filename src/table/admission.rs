//! The checks of a fast grant besides its bucket: the token limit (rule `token-limit`), the key's
//! gate (rule `gates`), and the limits on leases. They run between the load of the bucket and the
//! CAS.
//!
//! A grant has to compare its version with a limit in any case. A thread caches that limit as its
//! *bound*, which is zero if leases are limited. So a limit that is not set costs nothing. A stale
//! bound does no harm: see [`Array::grant_limit`](super::array::Array::grant_limit).
//!
//! Under a limit, a lease is counted before its CAS. If that fails, [`Table::withdraw`] undoes the
//! count.

use super::ask::{GateChecks, GrantAsk};
use super::layout::Layout;
use super::local::TableLocal;
use super::{Cell, Given, Table};
use crate::routing::{Gate, KeyRouter, NodeRoutes, SlotGate};
use crate::sync::hint::unlikely;
use crate::types::{Key, Token};

/// A grant that has lost its CAS pauses this often before its next attempt: for about a
/// microsecond, whatever other threads do. Otherwise threads that want one key take the cache line
/// of its bucket from each other at each step. A refusal makes no CAS, and so never pauses.
const BACKOFF: u32 = 64;

impl<L: Layout> Table<L> {
    /// Limits the number of leases: a fast grant needs a slot from its thread's loan. No thread has
    /// seen the table yet.
    pub(crate) fn with_capacity_limit(mut self, needs_slots: bool) -> Self {
        self.needs_slots = needs_slots;
        self
    }

    /// Whether the shard of a lease is open. Each fast refusal asks this *after* it has read the
    /// lease in its way, which may be a copy of one that is leaving or has yet to arrive (rule
    /// `gates`).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn is_served(&self, local: &TableLocal, key: Key, checks: GateChecks<'_>) -> bool {
        let is_known = match (checks, &*self.routes) {
            (GateChecks::Gate(gate), _) => gate.load().is_open(),
            (GateChecks::Routed(routes), _) => local.settled.still_holds(routes),
            (GateChecks::Ungated, _) | (_, None) => true,
            (_, Some(routes)) => local.settled.still_holds(routes),
        };
        is_known
            || match checks {
                GateChecks::All(given) => self.is_gate_open(local, key, given),
                _ => self.is_gate_open(local, key, Given::Nameless),
            }
    }

    /// Asks the gate of a key that has a lease. The thread's next refusal may do without.
    #[cold]
    #[inline(never)]
    pub(crate) fn is_gate_open(&self, local: &TableLocal, key: Key, given: Given<'_>) -> bool {
        self.routes.as_ref().is_none_or(|routes| {
            local.settled.refresh(routes);
            if routes.has_fast_gates {
                routes.fast_gate(key).load().is_open()
            } else {
                self.gate_by_name(routes, local, key, given).is_open()
            }
        })
    }

    /// The token for a grant that raises its bucket to that version and counter, if it may be
    /// granted.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn admit(
        &self,
        local: &TableLocal,
        ask: &GrantAsk,
        checks: GateChecks<'_>,
        version: u64,
        counter: Token,
    ) -> Option<Token> {
        let token = match (checks, &*self.routes) {
            (GateChecks::Gate(gate), _) => self.token_by_gate(local, ask, gate, counter, true)?,
            (GateChecks::Routed(routes), _) => {
                self.token_by_gate(local, ask, routes.fast_gate(ask.key), counter, true)?
            }
            (GateChecks::Ungated, _) | (_, None) => counter,
            (GateChecks::Inlined | GateChecks::Unnoted | GateChecks::Deferred, Some(routes)) => {
                let notes = matches!(checks, GateChecks::Inlined);
                self.token_by_gate(local, ask, routes.fast_gate(ask.key), counter, notes)?
            }
            (GateChecks::Recorded(_, gate), Some(routes)) => gate.get(routes)?.token(counter)?,
            (GateChecks::All(given), Some(routes)) => {
                let gate = self.gate_for(routes, local, ask.key, given, counter);
                gate.token(counter).or_else(|| match local.recorded {
                    Some(key) if key == ask.key => gate.noting().token(counter),
                    _ => self.token_by_journal_gate(local, ask, gate, counter),
                })?
            }
        };
        if token < ask.at_least {
            return None;
        }
        // Under a limit on leases the bound is zero, so this one test covers those limits too.
        if version > local.bound.get() {
            unlikely();
            return self
                .is_within_limits(local, ask.key, checks, version)
                .then_some(token);
        }
        Some(token)
    }

    /// The token by the gate of the key's slot, or else by that of its range. A journal gives one
    /// only if the grant `notes` its key.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn token_by_gate(
        &self,
        local: &TableLocal,
        ask: &GrantAsk,
        gate: SlotGate<'_>,
        counter: Token,
        notes: bool,
    ) -> Option<Token> {
        let mut gate = gate.load();
        if let token @ Some(_) = gate.token(counter) {
            return token;
        }
        unlikely();
        if !gate.is_journaled() {
            gate = self
                .routes
                .as_ref()?
                .indexed_gate_fast(&local.ranges, ask.key)?;
            if let token @ Some(_) = gate.token(counter) {
                return token;
            }
        }
        if !notes {
            return None;
        }
        self.token_by_journal_gate(local, ask, gate, counter)
    }

    /// Rule `notes`: the token by the gate of a journal, if the key could be noted.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn token_by_journal_gate(
        &self,
        local: &TableLocal,
        ask: &GrantAsk,
        gate: Gate,
        counter: Token,
    ) -> Option<Token> {
        if gate.is_journaled() && self.note_grant(local, ask) {
            gate.noting().token(counter)
        } else {
            None
        }
    }

    /// Checks a version beyond the thread's bound, and counts the lease if there is a limit.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn is_within_limits(
        &self,
        local: &TableLocal,
        key: Key,
        checks: GateChecks<'_>,
        version: u64,
    ) -> bool {
        let limit = local.array.grant_limit();
        if version > limit {
            return false;
        }
        if !local.is_limited {
            local.bound.set(limit);
            return true;
        }
        // Once the lease is counted, only the CAS may fail. If its shard is full, the thread keeps
        // the slot until `settle`.
        let is_first_attempt = matches!(
            checks,
            GateChecks::Ungated | GateChecks::Gate(_) | GateChecks::Routed(_)
        );
        let has_slot = !self.needs_slots || !is_first_attempt && local.has_slot();
        if local.free.peek().is_none() || !has_slot && !local.take_slot() {
            return false;
        }
        match (checks, &*self.routes) {
            (GateChecks::Ungated, _) | (_, None) => true,
            _ if self.needs_slots && !self.counts_leases => true,
            // Without a pin, the end of the lease would not find its shard.
            (GateChecks::All(given), Some(routes))
                if given == Given::Pinned || !routes.needs_name(key) =>
            {
                KeyRouter::new(routes, self).count(key)
            }
            (_, Some(routes)) => routes.count_fast(key),
        }
    }

    /// The token of a grant of `key` with that counter, unless its gate refuses.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn gated(&self, local: &TableLocal, key: Key, counter: Token) -> Option<Token> {
        match &*self.routes {
            None => Some(counter),
            Some(routes) => {
                unlikely();
                self.gate_for(routes, local, key, Given::Pinned, counter)
                    .token(counter)
            }
        }
    }

    /// The gate for a grant of `key` with that counter.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn gate_for(
        &self,
        routes: &NodeRoutes,
        local: &TableLocal,
        key: Key,
        given: Given<'_>,
        counter: Token,
    ) -> Gate {
        if routes.has_fast_gates {
            return routes.fast_gate(key).load();
        }
        // Before the gate is read: see `shard_index.rs`.
        self.note_key(local, key, counter);
        self.gate_by_name(routes, local, key, given)
    }

    /// The gate for a grant on a node without fast gates.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn gate_by_name(
        &self,
        routes: &NodeRoutes,
        local: &TableLocal,
        key: Key,
        given: Given<'_>,
    ) -> Gate {
        match given {
            Given::Bytes(name) if routes.needs_name(key) => routes.gate_at(&local.ranges, name),
            _ => self.gate_slow(routes, local, key, given == Given::Pinned),
        }
    }

    #[inline(never)]
    fn gate_slow(
        &self,
        routes: &NodeRoutes,
        local: &TableLocal,
        key: Key,
        is_pinned: bool,
    ) -> Gate {
        if !routes.has_ranges() {
            return routes.slow_gate(key);
        }
        let found = match key.exact_bytes(&mut [0; 16]) {
            Some(position) => Some(routes.gate_at(&local.ranges, position)),
            None if is_pinned => {
                self.with_only_name(key, |name| routes.gate_at(&local.ranges, name))
            }
            None => None,
        };
        found.unwrap_or_else(|| Gate::without_name(key))
    }

    /// Undoes a fast grant whose CAS has failed, and [backs off](BACKOFF). The thread keeps its
    /// slot until `settle`.
    #[cold]
    #[inline(never)]
    pub(super) fn withdraw(&self, local: &TableLocal) {
        self.reset_next(local);
        self.uncount(|| self.cell(local.free.top()).key());
        for _ in 0..BACKOFF {
            std::hint::spin_loop();
        }
    }

    /// Counts the end of a lease of that key, if the shards' leases are counted.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn uncount(&self, key: impl FnOnce() -> Key) {
        if self.counts_leases {
            unlikely();
            self.uncount_key(key());
        }
    }

    #[inline(never)]
    fn uncount_key(&self, key: Key) {
        if let Some(routes) = self.router() {
            routes.uncount(key);
        }
    }

    /// Ends a fast path: the thread's spare slots go back to its loan. If this returns false, the
    /// loan does not take them, and the engine has to account for them.
    #[inline]
    pub(crate) fn settle(&self, local: &TableLocal) -> bool {
        !self.needs_slots || local.return_slots()
    }

    /// Uncounts the lease that rule `word-release` has just released from that cell, as far as that
    /// needs no lock. After an error the thread has to [settle](Self::settle). The error has the
    /// key if its shard still counts the lease.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn uncount_fast(
        &self,
        local: &TableLocal,
        cell: Cell<'_>,
    ) -> Result<(), Option<Key>> {
        // The release has made the cell this thread's own, so its key can't change.
        match &*self.routes {
            Some(routes) if self.counts_leases && !routes.uncount_fast(cell.key()) => {
                Err(Some(cell.key()))
            }
            _ if self.needs_slots && !local.return_slots() => Err(None),
            _ => Ok(()),
        }
    }
}
