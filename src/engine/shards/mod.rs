//! The shards of a node: they open, close, split, merge and move.
//!
//! | state | grants and changes of leases | next state |
//! |---|---|---|
//! | closed | refused; it has no leases | open, by `open` or `import` at a higher epoch |
//! | open | served | open at a higher epoch, by `raise_epoch`, `split` or `merge`; frozen; closed |
//! | frozen | refused; its leases are in their queues, and still expire | open, by `thaw`; closed |
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | what operations on leases ask: the gate, the limit, the name of a key |
//! | `epochs.rs` | changes that only rewrite gates: open, split, merge |
//! | `moves.rs` | changes that touch leases: freeze, thaw, export, import, close |
//! | `names.rs` | the names of keys in a move |
//! | `scan.rs` | finds the keys of some shards in the table |
//! | `trim.rs` | drops the names and the entries in the index of keys that are no longer in use |
//!
//! A freeze has three steps. It closes the gate. It sweeps the table, after which no grant succeeds, and scans it for
//! the keys of the shard (`table/sweep.rs`). Then it moves their leases into their queues, after which no renewal or release
//! succeeds (`queued/frozen.rs`).
//!
//! One thread at a time changes shards, under a lock that comes before all others. No operation on a lease takes it.
//! Wakers run after it is free again (I10).

mod epochs;
mod moves;
mod names;
mod scan;
mod trim;

use std::collections::BTreeMap;

pub(crate) use self::moves::Exported;
use self::moves::Frozen;
pub(crate) use self::scan::ShardCounts;
use super::Engine;
use super::thread_state::{self, ThreadState};
use crate::error::AcquireError;
use crate::routing::{NoToken, NotServed, Routes, Routing, ShardState, Span};
use crate::sync::wake::postpone;
use crate::sync::{Arc, Mutex};
use crate::table::{Ask, Layout, Refused};
use crate::types::{Key, ToKey};

/// What an engine keeps of its shards, beside their [`Routes`].
#[derive(Debug)]
pub(super) struct Shards {
    frozen: Mutex<BTreeMap<Span, Frozen>>,
    /// Requests carry the names of their keys: for people, or to route them.
    wants_names: bool,
}

impl Shards {
    pub(super) fn new(routes: Option<&Routes>, introspection: bool) -> Self {
        Self {
            frozen: Mutex::new(BTreeMap::new()),
            wants_names: introspection || routes.is_some_and(|it| it.routing == Routing::Ranges),
        }
    }
}

/// What operations on leases ask about shards. On a plain manager every key is served.
#[derive(Clone, Copy)]
pub(crate) struct ShardHandler<'e, L: Layout> {
    engine: &'e Engine<L>,
}

/// The changes of a node's shards.
#[derive(Clone, Copy)]
pub(crate) struct NodeHandler<'e, L: Layout> {
    engine: &'e Engine<L>,
    pub(crate) routes: &'e Routes,
}

impl<L: Layout> NodeHandler<'_, L> {
    /// Runs a change of shards; see the head of this file.
    fn change<R>(self, change: impl FnOnce(&mut BTreeMap<Span, Frozen>) -> R) -> R {
        let _postponed = postpone();
        let mut frozen = self.engine.shards.frozen.lock();
        change(&mut frozen)
    }
}

impl<'e, L: Layout> ShardHandler<'e, L> {
    #[inline(always)]
    pub(super) fn new(engine: &'e Engine<L>) -> Self {
        Self { engine }
    }

    /// `None` on a plain manager.
    #[inline(always)]
    pub(crate) fn node(self) -> Option<NodeHandler<'e, L>> {
        let (engine, routes) = (self.engine, self.engine.table.routes.as_ref()?);
        Some(NodeHandler { engine, routes })
    }

    #[inline(always)]
    pub(crate) fn is_node(self) -> bool {
        self.engine.table.routes.is_some()
    }

    /// Fails unless the key's shard is open.
    #[inline]
    pub(crate) fn check(self, key: Key) -> Result<(), NotServed> {
        self.node().map_or(Ok(()), |node| check(node.routes, key))
    }

    /// Fails if the shard is above its limit, so that the end of one lease would make no room for another.
    pub(super) fn check_replace(self, key: Key) -> Result<(), AcquireError> {
        let Some((routes, limit)) = self.limit() else {
            return Ok(());
        };
        if routes.count_over(key, 1) {
            routes.uncount(key);
            return Ok(());
        }
        self.check(key)?;
        Err(AcquireError::ShardFull { limit })
    }

    fn limit(self) -> Option<(&'e Routes, usize)> {
        let routes = self.node()?.routes;
        Some((routes, routes.limit?))
    }

    /// Why a lease of the key was not found, if its shard is the reason.
    pub(crate) fn refusal(self, key: Key) -> Option<NotServed> {
        // A key whose name was dropped has had no lease for some time.
        let is_forgotten = |it: &NotServed| {
            it.state == ShardState::Unrouted
                && self.node().is_some_and(|it| it.routes.needs_name(key))
        };
        self.check(key).err().filter(|it| !is_forgotten(it))
    }

    /// Whether the key's leases here are only copies of exported ones, which another node may have ended.
    ///
    /// An export marks its shard under the lock of the map, *then* reads the leases. A guard reads the mark, *then* its
    /// lease. So a guard that finds no mark and a live lease has had it before any other node could.
    #[inline]
    pub(crate) fn is_exported(self, key: Key) -> bool {
        self.node().is_some_and(|it| it.routes.is_exported(key))
    }

    /// Runs an operation on the leases of a key, which changes nothing if it fails. It fails for want of a lease, too,
    /// while the shard is frozen or closed. So its error counts only if the shard has been open throughout.
    #[inline]
    pub(crate) fn in_shard<T, E: From<NotServed>>(
        self,
        key: Key,
        operation: impl Fn() -> Result<T, E>,
    ) -> Result<T, E> {
        let openings = || self.node().map(|node| node.routes.openings());
        loop {
            let before = openings();
            if before.is_some() {
                self.refusal(key).map_or(Ok(()), Err)?;
            }
            let result = operation();
            if before.is_none() || result.is_ok() {
                return result;
            }
            self.refusal(key).map_or(Ok(()), Err)?;
            if openings() == before {
                return result;
            }
        }
    }

    /// Runs a grant, if the key's shard has room for one more lease.
    #[inline(always)]
    pub(super) fn within_limit<T>(
        self,
        thread: &mut ThreadState,
        ask: &Ask,
        grant: impl FnOnce(&mut ThreadState) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        let table = &self.engine.table;
        if table.counts_leases {
            return self.grant_counted(thread, ask, grant);
        }
        grant(thread)
    }

    #[cold]
    #[inline(never)]
    fn grant_counted<T>(
        self,
        thread: &mut ThreadState,
        ask: &Ask,
        grant: impl FnOnce(&mut ThreadState) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        self.count(thread, ask)?;
        grant(thread).inspect_err(|_| self.engine.table.uncount(|| ask.key))
    }

    fn count(self, thread: &mut ThreadState, ask: &Ask) -> Result<(), Refused> {
        let table = &self.engine.table;
        let Some((routes, limit)) = self.limit() else {
            return Ok(());
        };
        if routes.count(ask.key) {
            return Ok(());
        }
        // A caller that would not get the key anyway is told that, or waits. This also ends the key's expired leases.
        table.check_room(thread, ask)?;
        if let Err(refusal) = routes.gate(ask.key).check() {
            return Err(Refused::Gate(NoToken::NotServed(refusal)));
        }
        let counted = routes.count(ask.key).then_some(());
        counted.ok_or(Refused::ShardFull(limit))
    }

    /// Whether [`name_of`](Self::name_of) may return a name.
    #[inline(always)]
    pub(crate) fn wants_names(self) -> bool {
        self.engine.shards.wants_names
    }

    /// The name that a request for this key has to carry, if any.
    #[inline(always)]
    pub(crate) fn name_of(self, key: Key, named: &impl ToKey) -> Option<Arc<str>> {
        if self.wants_names() {
            self.name_of_slow(key, named)
        } else {
            None
        }
    }

    #[cold]
    #[inline(never)]
    fn name_of_slow(self, key: Key, named: &impl ToKey) -> Option<Arc<str>> {
        let for_people = || self.engine.observers.keeps_names().then(|| named.name())?;
        self.pin_slow(key, named.key_bytes()).or_else(for_people)
    }

    /// Lets the key be routed as long as the result lives (`routing/names.rs`). Costs nothing for an integer.
    #[inline(always)]
    pub(crate) fn pin(self, key: Key, named: &impl ToKey) -> Option<Arc<str>> {
        self.may_pin(named)
            .then(|| self.pin_slow(key, named.key_bytes()))?
    }

    /// The same for a call by token. Without its name, this node can't tell whether another one has the key's lease.
    #[inline(always)]
    pub(crate) fn pin_or_refuse(
        self,
        key: Key,
        named: &impl ToKey,
    ) -> Result<Option<Arc<str>>, NotServed> {
        let pin = self.pin(key, named);
        if pin.is_none() && self.wants_names() {
            self.check(key)?;
        }
        Ok(pin)
    }

    #[inline(always)]
    pub(crate) fn may_pin(self, named: &impl ToKey) -> bool {
        (named.key_bytes().is_some() || named.is_key_identity()) && self.wants_names()
    }

    #[inline(never)]
    fn pin_slow(self, key: Key, bytes: Option<&[u8]>) -> Option<Arc<str>> {
        let (engine, routes) = (self.engine, self.node()?.routes);
        let now = routes.needs_name(key).then(|| engine.time.now())?;
        let state = thread_state::take(engine);
        let pin = routes.names.pin(
            key,
            bytes,
            (engine.time.tick_of(now), engine.observers.keeps_names()),
            |key| engine.table.may_have(&state, key),
        );
        thread_state::put(state);
        pin
    }

    /// On a node, a token that no lease is above.
    pub(super) fn highest_token(self) -> Option<u64> {
        let routes = self.node()?.routes;
        let epoch = routes.map().iter().map(|it| it.gate.epoch()).max();
        Some(epoch.map_or(0, |epoch| routes.last_token(epoch)))
    }
}

#[cold]
#[inline(never)]
fn check(routes: &Routes, key: Key) -> Result<(), NotServed> {
    routes.gate(key).check()
}
