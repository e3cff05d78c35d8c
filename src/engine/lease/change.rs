//! Changes of a live lease other than a renewal: its mode, an earlier deadline, and its key's token
//! counter.
//!
//! In the table a downgrade is one compare-and-swap on the lease's state. An upgrade and an earlier
//! deadline take a copy of the bucket.

use super::LeaseHandler;
use crate::engine::MAX_AT_LEAST;
use crate::error::{AcquireError, RenewError};
use crate::queue::{AcquireRequest, Acquired};
use crate::table::{GrantId, Handle, Layout, LeaseMiss, RaiseRefusal as Refused, RenewalFailure};
use crate::types::{FencingToken, Key, Mode, Tick, Token, token_of_now};

/// Why a counter was not raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RaiseFailure {
    Ended(LeaseMiss),
    Other(RenewError),
}

impl<L: Layout> LeaseHandler<'_, L> {
    /// Gives a lease a weaker mode, with the same token and deadline. If its mode does not cover
    /// that one, it stays as it is. No other owner has held the key in between.
    pub(crate) fn weaken(self, name: &GrantId, mode: Mode) -> Result<Handle, RenewalFailure> {
        self.engine.with(self.engine.time.now(), |thread| {
            let queues = self.engine.queues();
            let weaker = queues.in_event_order(thread, name.key, name.hash, |thread| {
                let weaker = self.engine.table.weaken(thread, name, mode);
                if let Ok((found, true)) = &weaker {
                    self.engine
                        .events()
                        .emit_renewal(thread, name, found.contents.deadline);
                }
                weaker
            });
            match weaker {
                Ok((found, _)) => Ok(found.handle()),
                Err(LeaseMiss::Queued) => queues.weaken(thread, name, mode),
                Err(ended) => Err(RenewalFailure::Ended(ended)),
            }
        })
    }

    /// Upgrades a lease that the table holds, if the key has no queue and no other lease is in the
    /// way, by a copy of its bucket. `None` if the case is not that simple; then the lease is as it
    /// was.
    pub(crate) fn upgrade_in_table(self, request: &AcquireRequest) -> Option<Acquired> {
        let plain = &request.plain;
        let token = request.upgrade?;
        let now = self.engine.time.now();
        let deadline = self
            .engine
            .terms()
            .deadline(plain.key, now, plain.ttl)
            .ok()?;
        let name = GrantId {
            hold: request.hold,
            ..self.engine.name(plain.key, token)
        };
        if self.engine.observers.is_on() || !name.fits_plain() || request.is_remote {
            return None;
        }
        self.engine.with(now, |thread| {
            let wanted = (request.mode, deadline);
            let (lease, handle) = self
                .engine
                .table
                .upgrade(thread, &name, wanted, || self.engine.time.current_tick())?;
            self.engine.table.note_change(thread, plain.key);
            Some(Acquired {
                handle,
                token: lease.token,
                deadline: lease.deadline,
            })
        })
    }

    /// Gives a live lease another deadline, and returns it. Its token stays.
    pub(crate) fn set_deadline(
        self,
        name: &GrantId,
        deadline: Tick,
    ) -> Result<Tick, RenewalFailure> {
        let engine = self.engine;
        let _intervention = self.intervene(name);
        engine.with_cold(engine.time.now(), |thread| {
            let queues = engine.queues();
            let changed = queues.in_event_order(thread, name.key, name.hash, |thread| {
                let changed = engine
                    .table
                    .set_deadline(thread, name, deadline, || engine.time.current_tick());
                if changed.is_some() {
                    engine.table.note_change(thread, name.key);
                    engine.events().emit_renewal(thread, name, deadline);
                }
                changed
            });
            if changed.is_some() {
                return Ok(deadline);
            }
            // The queue holds it, its bucket is too long, or other threads keep changing the
            // bucket.
            queues.set_deadline(thread, name, deadline)
        })
    }

    /// Makes `next` the key's next counter, unless that would skip more than `most`.
    pub(crate) fn raise_counter(self, key: Key, next: Token, most: u64) {
        let table = &self.engine.table;
        let last = Token(next.0.saturating_sub(1));
        self.engine.with_cold(self.engine.time.now(), |thread| {
            // The grant reports a token that is too low.
            let _ = table.raise(thread, table.hash(key), last, most);
        });
    }

    /// Gives all later grants of the key a higher token than `to`, if the lease is live. It may
    /// have ended by the time that this returns: only a renewal afterwards shows that it lasted so
    /// long.
    pub(crate) fn raise(self, name: &GrantId, to: Token) -> Result<(), RaiseFailure> {
        let now = self.engine.time.now();
        // A caller without a lease must not use up tokens.
        self.validate(name, now).map_err(RaiseFailure::Ended)?;
        if self.engine.shards().is_node() {
            // A renewal raises no counter of a node: that would use up the epochs of other shards.
            let wanted = FencingToken::granted(to);
            let too_far = RaiseFailure::Other(RenewError::RaiseTooFar { wanted, most: 0 });
            return if to <= name.token {
                Ok(())
            } else {
                Err(too_far)
            };
        }
        let most = if to > MAX_AT_LEAST {
            0
        } else if self.engine.begins_at_date {
            // A manager that has started later has tokens that are higher by that time.
            let behind = token_of_now().count_above(self.engine.table.base());
            self.engine.max_raise.saturating_add(behind)
        } else {
            self.engine.max_raise
        };
        let raised = self.engine.with_cold(now, |thread| {
            self.engine.table.raise(thread, name.hash, to, most)
        });
        raised.map_err(|refused| {
            let wanted = FencingToken::granted(to);
            RaiseFailure::Other(match refused {
                Refused::TooFar => RenewError::RaiseTooFar {
                    wanted,
                    most: self.engine.max_raise,
                },
                Refused::NotReserved => match self.engine.terms().shut_error(to, now) {
                    AcquireError::AuthorityLost => RenewError::AuthorityLost,
                    _ => RenewError::TokensNotReserved { wanted },
                },
            })
        })
    }
}
