//! The checks of an operation against the shard of its key: the gate, the limit, and the mark of an
//! export. They only read what the node has written to the [routes](crate::routing::NodeRoutes),
//! and so need no call into it. `names.rs` brings the name of a key from its caller to the table.

mod names;

use std::cell::Cell;

use crate::engine::thread_state::ThreadState;
use crate::engine::ticks::BadTtl;
use crate::error::AcquireError;
use crate::queue::PlainRequest;
use crate::routing::{Gate, KeyRouter, NotServed, ShardState};
use crate::sync::wake::postpone;
use crate::sync::{AtomicBool, Ordering, facade};
use crate::table::{GrantAsk, GrantRefusal, Layout, Table};
use crate::types::{Epoch, Key, ToKey, Token};

facade::thread_local! {
    /// The thread is in [`ShardHandler::calling`].
    static IS_CALLING: Cell<bool> = const { Cell::new(false) };
}

/// An engine's state for its shards, besides their [`NodeRoutes`](crate::routing::NodeRoutes).
#[derive(Debug)]
pub(crate) struct EngineShards {
    /// Set before the first shard is marked as exported. Until then no holder has to look for a
    /// mark.
    pub(crate) has_exported: AtomicBool,
}

impl EngineShards {
    pub(crate) fn new() -> Self {
        Self {
            has_exported: AtomicBool::new(false),
        }
    }
}

/// The checks of operations on leases against shards. On a manager without a node every key is
/// served.
#[derive(Clone, Copy)]
pub(crate) struct ShardHandler<'e, L: Layout> {
    shards: &'e EngineShards,
    pub(crate) table: &'e Table<L>,
}

impl<'e, L: Layout> ShardHandler<'e, L> {
    #[inline]
    pub(crate) fn new(shards: &'e EngineShards, table: &'e Table<L>) -> Self {
        Self { shards, table }
    }

    /// `None` on a manager without a node.
    #[inline]
    pub(crate) fn routes(self) -> Option<KeyRouter<'e>> {
        self.table.router()
    }

    /// The epoch of the key's shard, if that has a journal.
    pub(crate) fn led_epoch(self, key: Key) -> Option<Epoch> {
        let routes = self.routes()?;
        if !self.table.has_journals() {
            return None;
        }
        routes.record_of(key, |record| {
            record.journal.is_some().then(|| record.gate.epoch())
        })?
    }

    #[inline]
    pub(crate) fn is_node(self) -> bool {
        self.table.routes.is_some()
    }

    /// Fails unless the key's shard is open.
    #[inline]
    pub(crate) fn check(self, key: Key) -> Result<(), NotServed> {
        self.routes().map_or(Ok(()), |routes| check(routes, key))
    }

    /// Fails with the error of a grant unless the key's shard is open.
    #[inline]
    pub(crate) fn check_grant(self, key: Key) -> Result<(), AcquireError> {
        match self.check(key) {
            Err(refusal) if self.is_nameless(key, refusal) => Err(AcquireError::Unroutable),
            checked => Ok(checked?),
        }
    }

    /// The error of a request that is refused before its key is read. A caller that should ask
    /// another node gets that error, whatever the term of this node is.
    #[cold]
    #[inline(never)]
    pub(crate) fn refuse(self, plain: &PlainRequest, bad: Option<BadTtl>) -> AcquireError {
        match (bad, self.check(plain.key)) {
            (Some(BadTtl::NoAuthority), Err(refusal)) if refusal.state == ShardState::Closed => {
                refusal.into()
            }
            _ => plain.refused(bad),
        }
    }

    /// Whether the key needs a name, and that has ended with its last lease.
    #[inline(never)]
    pub(crate) fn has_forgotten(self, key: Key) -> bool {
        self.check(key)
            .is_err_and(|refusal| self.is_nameless(key, refusal))
    }

    fn is_nameless(self, key: Key, refusal: NotServed) -> bool {
        refusal.state == ShardState::Unrouted
            && self.routes().is_some_and(|routes| routes.needs_name(key))
    }

    /// Fails if the shard is above its limit, so that the end of one lease would not allow another.
    pub(crate) fn check_replace(self, key: Key) -> Result<(), AcquireError> {
        let Some((routes, limit)) = self.limit() else {
            return Ok(());
        };
        if routes.count_over(key, 1) {
            routes.uncount(key);
            return Ok(());
        }
        self.check_grant(key)?;
        Err(AcquireError::ShardFull { limit })
    }

    fn limit(self) -> Option<(KeyRouter<'e>, usize)> {
        let routes = self.routes()?;
        Some((routes, routes.limit?))
    }

    /// Why a lease of the key was not found, if its shard is the reason.
    pub(crate) fn refusal(self, key: Key) -> Option<NotServed> {
        // A key whose name was dropped has had no lease for some time.
        self.check(key)
            .err()
            .filter(|refusal| !self.is_nameless(key, *refusal))
    }

    /// Fails if the token is of a later leader of the key's journal. This node knows nothing of
    /// that lease.
    #[cold]
    pub(crate) fn check_leader(
        self,
        named: &impl ToKey,
        key: Key,
        token: Token,
    ) -> Result<(), NotServed> {
        if !self.table.has_journals() || key.space_of_lock().is_some() {
            return Ok(());
        }
        let Some(routes) = self.routes() else {
            return Ok(());
        };
        let _pin = self.pin(key, named);
        match self.led_epoch(key) {
            Some(epoch) if token > routes.last_token(epoch) => Err(NotServed {
                state: ShardState::Closed,
                epoch: epoch.0,
            }),
            _ => Ok(()),
        }
    }

    /// For a lock in a space that this node does not have. Under `Ranges`, its key does not tell
    /// its shard. But that shard has the token's epoch or a later one, so it is elsewhere if no
    /// shard here has.
    #[cold]
    pub(crate) fn check_token(self, token: Token) -> Result<(), NotServed> {
        let Some(routes) = self.routes().filter(|routes| routes.has_ranges()) else {
            return Ok(());
        };
        let may_be_here = routes.map().iter().any(|record| {
            let gate = record.gate;
            gate.state() != ShardState::Closed && token <= routes.last_token(gate.epoch())
        });
        if may_be_here || routes.serves_all_keys() {
            return Ok(());
        }
        let epoch = highest_epoch(routes);
        Err(NotServed {
            state: ShardState::Closed,
            epoch: epoch.unwrap_or(Epoch::NONE).0,
        })
    }

    /// Whether the key's leases here are only copies of exported ones, or have left
    /// (`lease/holder.rs`).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn is_exported(self, key: Key) -> bool {
        self.has_exported() && self.routes().is_some_and(|routes| routes.is_exported(key))
    }

    #[inline]
    pub(crate) fn has_exported(self) -> bool {
        self.shards.has_exported.load(Ordering::SeqCst)
    }

    /// The error for the holder of an exported lease whose call is not answered.
    #[inline(never)]
    pub(crate) fn departure(self, key: Key) -> NotServed {
        let state = ShardState::Frozen;
        // The shard may have thawed just now.
        self.check(key)
            .err()
            .unwrap_or(NotServed { state, epoch: 0 })
    }

    /// The error for a call at that position whose shard is not served. It may have opened just
    /// now.
    pub(crate) fn refusal_at(self, position: &[u8]) -> NotServed {
        let (state, epoch) = match self.gate_at(position) {
            Some(gate) if gate.is_open() => (ShardState::Frozen, 0),
            Some(gate) => (gate.state(), gate.epoch().0),
            None => (ShardState::Closed, 0),
        };
        NotServed { state, epoch }
    }

    /// Whether no shard at that position is open or frozen here.
    pub(crate) fn is_closed_at(self, position: &[u8]) -> bool {
        self.gate_at(position)
            .is_none_or(|gate| gate.state() == ShardState::Closed)
    }

    #[inline(never)]
    fn gate_at(self, position: &[u8]) -> Option<Gate> {
        Some(self.routes()?.map().find(position)?.gate)
    }

    /// Whether the shard at that position has a journal.
    pub(crate) fn has_journal_at(self, position: &[u8]) -> bool {
        let Some(routes) = self.routes() else {
            return false;
        };
        let map = routes.map();
        map.find(position)
            .is_some_and(|record| record.journal.is_some())
    }

    /// A number that is the same only as long as no shard has changed.
    #[inline]
    pub(crate) fn generation(self) -> u64 {
        self.routes().map_or(0, |routes| routes.generation())
    }

    /// Runs a holder's operation, which may be retried. `None` if the key's shard is exported:
    /// then only its copy has changed.
    #[inline]
    pub(crate) fn for_holder<T>(self, key: Key, operation: impl Fn() -> T) -> Option<T> {
        loop {
            let before = self.generation();
            let result = operation();
            if self.is_exported(key) {
                return None;
            }
            if self.generation() == before {
                return Some(result);
            }
        }
    }

    /// Runs operations on leases so that no export comes between them. An export waits for them
    /// after it has marked its shard.
    pub(crate) fn calling<T>(self, operations: impl FnOnce() -> T) -> T {
        let _call = self.begin_call_cold();
        operations()
    }

    /// Keeps exports waiting until the result is dropped, like [`calling`](Self::calling).
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn begin_call(self) -> Option<impl Sized + use<'e, L>> {
        let router = self.routes()?;
        if IS_CALLING.with(Cell::get) {
            return None;
        }
        let postponed = postpone();
        let entered = router.routes.enter();
        IS_CALLING.with(|is_calling| is_calling.set(true));
        let calling =
            scopeguard::guard((), |()| IS_CALLING.with(|is_calling| is_calling.set(false)));
        // They are dropped in this order.
        Some((calling, entered, postponed))
    }

    #[inline(never)]
    fn begin_call_cold(self) -> Option<impl Sized + use<'e, L>> {
        self.begin_call()
    }

    /// Runs a call by token, if the key's shard is open. It changes nothing if it fails.
    #[inline]
    pub(crate) fn in_shard<T, E: From<NotServed>>(
        self,
        key: Key,
        operation: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let _call;
        if self.is_node() {
            _call = self.begin_call_cold();
            if let Some(refusal) = self.refusal(key) {
                return Err(refusal.into());
            }
        }
        operation()
    }

    /// Runs a call by token that may be retried. Its result counts only if the key's shard has
    /// been open throughout.
    #[inline]
    pub(crate) fn while_open<T, E: From<NotServed>>(
        self,
        key: Key,
        named: &impl ToKey,
        operation: impl Fn() -> Result<T, E>,
    ) -> Result<T, E> {
        loop {
            let before = self.generation();
            let result = operation();
            // A lease that was found keeps its name.
            let _pin = match result {
                Ok(_) => None,
                Err(_) => self.pin_or_refuse(key, named)?,
            };
            if let Some(refusal) = self.refusal(key) {
                return Err(refusal.into());
            }
            if self.generation() == before {
                return result;
            }
        }
    }

    /// Runs a grant, if the key's shard has capacity for one more lease.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn within_limit<T>(
        self,
        thread: &mut ThreadState,
        ask: &GrantAsk,
        grant: impl FnOnce(&mut ThreadState) -> Result<T, GrantRefusal>,
    ) -> Result<T, GrantRefusal> {
        if self.table.counts_leases {
            return self.grant_counted(thread, ask, grant);
        }
        grant(thread)
    }

    #[cold]
    #[inline(never)]
    fn grant_counted<T>(
        self,
        thread: &mut ThreadState,
        ask: &GrantAsk,
        grant: impl FnOnce(&mut ThreadState) -> Result<T, GrantRefusal>,
    ) -> Result<T, GrantRefusal> {
        self.count(thread, ask)?;
        grant(thread).inspect_err(|_| self.table.uncount(|| ask.key))
    }

    fn count(self, thread: &mut ThreadState, ask: &GrantAsk) -> Result<(), GrantRefusal> {
        let Some((routes, limit)) = self.limit() else {
            return Ok(());
        };
        if routes.count(ask.key) {
            return Ok(());
        }
        // A caller that would not get the key anyway gets that refusal, or waits. This also ends
        // the key's expired leases.
        self.table.check_admissible(thread, ask)?;
        let gate = routes.gate(ask.key);
        if !gate.is_open() {
            return Err(GrantRefusal::Gate(gate.no_token()));
        }
        if !routes.count(ask.key) {
            return Err(GrantRefusal::ShardFull(limit));
        }
        Ok(())
    }

    /// On a node, a token that no lease is above.
    pub(crate) fn highest_token(self) -> Option<Token> {
        let routes = self.routes()?;
        let epoch = highest_epoch(routes);
        Some(epoch.map_or(Token::NONE, |epoch| routes.last_token(epoch)))
    }
}

#[cold]
#[inline(never)]
fn check(routes: KeyRouter<'_>, key: Key) -> Result<(), NotServed> {
    routes.gate(key).check()
}

/// The highest epoch of the shards that this node knows.
#[inline(never)]
fn highest_epoch(routes: KeyRouter<'_>) -> Option<Epoch> {
    routes.map().iter().map(|record| record.gate.epoch()).max()
}
