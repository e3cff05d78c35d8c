//! Checks an operation against the term of its key. `lapse.rs` has the effect of a term on a lease.

use std::time::Duration;

use super::AuthorityState;
use crate::engine::ticks::{BadTtl, Timeline};
use crate::error::AcquireError;
use crate::routing::{Gate, NotServed};
use crate::sync::Ordering;
use crate::table::{Layout, Table};
use crate::types::{Key, Tick, Timestamp, Token};

/// Reads the terms of an engine and of its shards. It takes no lock.
#[derive(Clone, Copy)]
pub(crate) struct TermHandler<'e, L: Layout> {
    authority: &'e AuthorityState,
    table: &'e Table<L>,
    time: &'e Timeline,
}

impl<'e, L: Layout> TermHandler<'e, L> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::engine) fn new(
        authority: &'e AuthorityState,
        table: &'e Table<L>,
        time: &'e Timeline,
    ) -> Self {
        Self {
            authority,
            table,
            time,
        }
    }

    /// The deadline of a grant or renewal of that key, at the clock reading `now`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn deadline(self, key: Key, now: Timestamp, ttl: Duration) -> Result<Tick, BadTtl> {
        if self.time.has_shard_terms() {
            return self.deadline_within(self.shard_term(key), now, ttl);
        }
        self.time.deadline(now, ttl)
    }

    /// The deadline of a grant or renewal in a shard whose own term ends at the tick `end`.
    #[inline(never)]
    pub(crate) fn deadline_within(
        self,
        end: Tick,
        now: Timestamp,
        ttl: Duration,
    ) -> Result<Tick, BadTtl> {
        let time = self.time;
        let deadline = time.deadline_of(now, ttl)?;
        if time.has_authority(now) && time.tick_of(now) < end {
            Ok(deadline)
        } else {
            Err(BadTtl::NoAuthority)
        }
    }

    /// The tick at which the own term of the key's shard ends. A shard that is not here has none:
    /// its gate refuses.
    #[inline(never)]
    pub(super) fn shard_term(self, key: Key) -> Tick {
        let routes = self.table.router();
        routes
            .and_then(|routes| routes.term_of(key))
            .unwrap_or(Tick::ENDLESS)
    }

    /// The tick at which the own term of the key's shard ends, if shards have terms.
    #[inline]
    pub(super) fn own_term(self, key: Key) -> Tick {
        if self.time.has_shard_terms() {
            self.shard_term(key)
        } else {
            Tick::ENDLESS
        }
    }

    /// Whether the term of the engine, or a shard's own term with that end, is over at `tick`.
    pub(in crate::engine) fn is_over_at(self, own_term: Tick, tick: Tick) -> bool {
        own_term.min(self.time.safe_tick()) <= tick
    }

    /// How much of a deadline a holder may count on in that term. `None` if the term has lapsed.
    pub(crate) fn confirm_within(self, term_end: Tick, deadline: Tick) -> Option<Tick> {
        let time = self.time;
        let stands = term_end == Tick::ENDLESS || time.current_tick() < term_end;
        stands.then_some(deadline.min(term_end))
    }

    /// Whether the key's term has lapsed. The caller may hold the lock of its queue.
    pub(in crate::engine) fn has_lapsed(self, key: Key) -> bool {
        let end = self.own_term(key).min(self.time.safe_tick());
        self.confirm_within(end, Tick::ENDLESS).is_none()
    }

    /// Fails unless this node knows the holders of a key: its shard is open, and has a term.
    pub(crate) fn check_known(self, key: Key) -> Result<(), NotServed> {
        match self.table.router() {
            Some(routes) => self.check_read(routes.gate(key), self.own_term(key)),
            None => Ok(()),
        }
    }

    /// Fails unless this node knows the holders in a shard with that gate, whose own term ends at
    /// the tick `end`.
    pub(in crate::engine) fn check_read(self, gate: Gate, end: Tick) -> Result<(), NotServed> {
        gate.check()?;
        match self.confirm_within(end.min(self.time.safe_tick()), Tick::ENDLESS) {
            Some(_) => Ok(()),
            None => Err(gate.refusal()),
        }
    }

    /// Why a table that is shut does not grant the token `wanted`.
    pub(in crate::engine) fn shut_error(self, wanted: Token, now: Timestamp) -> AcquireError {
        if self.time.authority(now) == Some(Duration::ZERO) {
            return AcquireError::AuthorityLost;
        }
        // The block is being changed. This is read first: if the table is still shut after it, the
        // value is that of the previous block.
        let before = Token(self.authority.last_token.load(Ordering::Acquire));
        let (wanted, last) = match self.table.last_allowed() {
            Token::NONE => (wanted.max(before + 1), before),
            last => (wanted, last),
        };
        AcquireError::TokensNotReserved {
            wanted: wanted.0,
            last: last.0,
        }
    }

    /// Whether the authority may come back, so that waiters keep their positions without it.
    pub(in crate::engine) fn may_return(self) -> bool {
        self.authority.campaigns() || self.table.routes.is_some()
    }
}
