//! The effect of each command.
//!
//! Every result must be the same on all replicas. So it must not depend on the history of this
//! replica: on the manager's internal counts, on when it was built, on the cell of a lease, or on
//! which of two errors is found first.

use std::time::Duration;

use super::{Command, Outcome, Refusal, Replica};
use crate::engine::{Denied, SeenLease};
use crate::error::AcquireError;
use crate::queue::{AcquireRequest, Acquired, PlainRequest};
use crate::table::RenewalFailure;
use crate::types::{FencingToken, Key, MAX_PERMITS, Mode, Timestamp, Token};

/// The reason why a command did not do what it asks for.
pub(super) enum Failed {
    Refused(Refusal),
    NotHeld,
    OutOfMemory,
}

impl From<Refusal> for Failed {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl Replica {
    pub(super) fn run(&self, command: &Command, log_index: u64) -> Result<Outcome, Failed> {
        match *command {
            Command::Acquire { .. } => self.acquire(command, log_index),
            Command::Renew { key, token, ttl } => self.renew(key, token, ttl),
            Command::Release { key, token } => {
                let name = self.engine().name(key, token.to_token());
                let released = self.engine().leases().release_by_key(&name, self.now);
                released.map_err(|_| Failed::NotHeld)?;
                Ok(Outcome::Released)
            }
            Command::Revoke { key } => {
                let revoked = self.engine().leases().revoke(key, self.now);
                if revoked.is_empty() {
                    return Err(Failed::NotHeld);
                }
                let mut leases = Vec::with_capacity(revoked.len());
                for seen in &revoked {
                    let token = FencingToken::granted(seen.contents.token);
                    leases.push((seen.contents.owner, token));
                }
                Ok(Outcome::Revoked { leases })
            }
            Command::Upgrade { key, token, ttl } => self.upgrade(key, token, ttl, log_index),
            Command::Downgrade { key, token } => self.downgrade(key, token),
            Command::Advance | Command::CheckSettings { .. } => Ok(Outcome::Advanced),
            Command::LiftDelay { key } => Ok(match self.engine().queues().lift_delay(key) {
                Some(remaining) => Outcome::DelayLifted { remaining },
                None => Outcome::NotDelayed,
            }),
        }
    }

    fn acquire(&self, command: &Command, log_index: u64) -> Result<Outcome, Failed> {
        let Command::Acquire {
            key,
            owner,
            ttl,
            mode,
            reentrant,
            lock_delay,
            min_hold,
        } = *command
        else {
            return Err(Failed::NotHeld);
        };
        self.check_ttl(ttl)?;
        for length in [lock_delay, min_hold] {
            if length > self.max_ttl {
                let max = self.max_ttl;
                return Err(Refusal::TermTooLong { length, max }.into());
            }
        }
        if let Mode::Permit { of } = mode
            && !(1..=MAX_PERMITS).contains(&of)
        {
            return Err(Refusal::Permits { of }.into());
        }
        let mut request = AcquireRequest::plain(PlainRequest {
            key,
            owner,
            ttl,
            at_least: Token::NONE,
        });
        request.mode = mode;
        request.unguarded = true;
        request.unwinding = false;
        let enters = reentrant && self.engine().leases().enters(&request, self.now);
        request.reentrant = enters;
        if !enters {
            // Entering a lease is not a grant, and needs no token.
            request.plain.at_least = Token(log_index);
        }
        request.options.lock_delay = lock_delay;
        request.options.min_hold = min_hold;
        let acquired = self.engine().requests().enter_now(&request);
        if enters && matches!(acquired, Err(Denied::Held { .. })) {
            return Err(Failed::OutOfMemory);
        }
        let acquired = acquired.map_err(|denied| self.failed(denied))?;
        let (token, deadline) = self.granted(&acquired);
        Ok(if enters {
            Outcome::Entered { token, deadline }
        } else {
            Outcome::Granted { token, deadline }
        })
    }

    fn renew(&self, key: Key, token: FencingToken, ttl: Duration) -> Result<Outcome, Failed> {
        self.check_ttl(ttl)?;
        let engine = self.engine();
        let now = self.now;
        let deadline = engine.time.deadline(now, ttl);
        let deadline = deadline.map_err(|_| Failed::OutOfMemory)?;
        match engine
            .leases()
            .renew_by_key(&engine.name(key, token.to_token()), deadline, now)
        {
            Ok((deadline, _)) => Ok(Outcome::Renewed {
                deadline: engine.time.start_of(deadline),
            }),
            Err(RenewalFailure::NoMemory) => Err(Failed::OutOfMemory),
            Err(RenewalFailure::Ended(_) | RenewalFailure::InSession) => Err(Failed::NotHeld),
        }
    }

    fn upgrade(
        &self,
        key: Key,
        token: FencingToken,
        ttl: Duration,
        log_index: u64,
    ) -> Result<Outcome, Failed> {
        self.check_ttl(ttl)?;
        let lease = self.seen(key, token)?;
        if lease.mode != Mode::Shared {
            return Err(Refusal::Mode { mode: lease.mode }.into());
        }
        let mut request = AcquireRequest::plain(PlainRequest {
            key,
            owner: lease.contents.owner,
            ttl,
            at_least: Token(log_index),
        });
        request.upgrade = Some(token.to_token());
        let upgraded = self.engine().queues().upgrade_now(&request);
        let acquired = upgraded.map_err(|denied| self.failed(denied))?;
        let (token, deadline) = self.granted(&acquired);
        Ok(Outcome::Granted { token, deadline })
    }

    fn downgrade(&self, key: Key, token: FencingToken) -> Result<Outcome, Failed> {
        let lease = self.seen(key, token)?;
        if let Mode::Permit { .. } = lease.mode {
            return Err(Refusal::Mode { mode: lease.mode }.into());
        }
        let name = self.engine().name(key, token.to_token());
        // The lease exists, so there is no error.
        let shared = self.engine().leases().weaken(&name, Mode::Shared);
        shared.map_err(|_| Failed::NotHeld)?;
        Ok(Outcome::Downgraded)
    }

    fn seen(&self, key: Key, token: FencingToken) -> Result<SeenLease, Failed> {
        let name = self.engine().name(key, token.to_token());
        let seen = self.engine().leases().validate(&name, self.now);
        seen.map_err(|_| Failed::NotHeld)
    }

    /// Checks the replica's own limits. Those of the manager depend on when it was built.
    fn check_ttl(&self, ttl: Duration) -> Result<(), Failed> {
        let min = Duration::from_nanos(1);
        if ttl < min {
            return Err(Refusal::TtlTooShort { ttl, min }.into());
        }
        if ttl > self.max_ttl {
            let max = self.max_ttl;
            return Err(Refusal::TtlTooLong { ttl, max }.into());
        }
        match self.now.checked_add(ttl) {
            Some(deadline) if deadline <= self.end => Ok(()),
            _ => Err(Refusal::EndOfTime { end: self.end }.into()),
        }
    }

    fn failed(&self, denied: Denied) -> Failed {
        let refusal = match denied.into() {
            AcquireError::Held {
                owner,
                token,
                remaining,
                ..
            } => Refusal::Held {
                owner,
                token,
                remaining,
            },
            AcquireError::Delayed { remaining } => Refusal::Delayed { remaining },
            // This value is never the limit on leases, which is lower.
            AcquireError::CapacityExceeded { capacity } if capacity == u32::MAX as usize => {
                Refusal::TooManyEntries { most: u32::MAX }
            }
            AcquireError::CapacityExceeded { .. } if self.engine().capacity.is_full() => {
                Refusal::CapacityExceeded {
                    capacity: self.max_leases as u64,
                }
            }
            // All other errors were excluded before, such as a missing lease to upgrade, or are
            // about waiting.
            _ => return Failed::OutOfMemory,
        };
        refusal.into()
    }

    fn granted(&self, acquired: &Acquired) -> (FencingToken, Timestamp) {
        let deadline = self.engine().time.start_of(acquired.deadline);
        (FencingToken::granted(acquired.token), deadline)
    }
}
