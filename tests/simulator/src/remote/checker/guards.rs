//! Enters the calls of guards into the checker's records, so that its rules hold between all
//! callers that share keys. A range counts as one request for each position, as its tokens do.
//!
//! Calls for an owner that was not [admitted](Checker::admit) are ignored.

use std::collections::{BTreeMap, BTreeSet};

use tenure::{FencingToken, Mode};

use super::{Ask, Checker, Claim, Record};
use crate::remote::ambush::LONGEST_DELAY;
use crate::remote::wire::{Holder, Lock, POSITIONS, Target, Tick};

/// The manual's six seconds, within which the waiter of a silent coordinator leaves its queue.
const LONGEST_STAY: Tick = 24;

/// A change in what a guard has asked for, or counts on.
#[derive(Clone, Copy)]
pub(in crate::remote) enum GuardEvent {
    Asked {
        account: usize,
        mode: Mode,
        step: u64,
    },
    Granted {
        account: usize,
        token: FencingToken,
    },
    /// Its last request was answered or cancelled.
    StoppedAsking,
    /// Its grants of that account are durable.
    Promised {
        account: usize,
        until: Tick,
    },
    RolledBack {
        step: u64,
    },
    Withdrawn,
    /// Its commit or release was acknowledged.
    Ended,
}

impl Checker {
    pub(in crate::remote) fn admit(&mut self, holder: Holder) {
        let record = Record {
            is_guard: true,
            ..Record::new(holder)
        };
        self.holders.insert(holder.owner, record);
    }

    pub(in crate::remote) fn enter(&mut self, owner: u64, event: GuardEvent, now: Tick) {
        let Some(Record { asks, .. }) = self.holders.get_mut(&owner) else {
            return;
        };
        let is_for = |ask: &Ask, account| ask.lock.target == Target::of_account(account);
        match event {
            GuardEvent::Asked {
                account,
                mode,
                step,
            } => {
                let lock = Lock {
                    target: Target::of_account(account),
                    mode,
                    step,
                    waits: true,
                    upgrades: None,
                    is_durable: false,
                };
                asks.push(Ask::new(asks.len() as u64, lock, now, Tick::MAX));
            }
            GuardEvent::Granted { account, token } => {
                let ask = asks.iter_mut().rfind(|ask| is_for(ask, account));
                ask.expect("it has asked").claim = Some(Claim {
                    token,
                    granted: now,
                    until: None,
                    checked: now,
                    is_prepared: false,
                });
            }
            GuardEvent::StoppedAsking => {
                let last_copy = now + self.setting.ttl / 2 + LONGEST_DELAY;
                for ask in asks {
                    ask.expires = ask.expires.min(last_copy + LONGEST_STAY);
                }
            }
            GuardEvent::Promised { account, until } => {
                let kept = asks
                    .iter_mut()
                    .filter(|ask| is_for(ask, account) && ask.given_up.is_none());
                for claim in kept.filter_map(|ask| ask.claim.as_mut()) {
                    claim.until = claim.until.max(Some(until));
                    claim.is_prepared = true;
                }
                self.check_claims(owner);
            }
            GuardEvent::RolledBack { step } => {
                for ask in asks.iter_mut().filter(|ask| ask.lock.step == step) {
                    ask.given_up = Some(now);
                }
            }
            GuardEvent::Withdrawn => {
                for ask in asks {
                    ask.given_up.get_or_insert(now);
                }
            }
            // The other requests are taken back in the background.
            GuardEvent::Ended => {
                for ask in asks
                    .iter_mut()
                    .filter(|ask| ask.claim.is_some_and(|claim| claim.is_prepared))
                {
                    ask.ends = [Some(now); POSITIONS];
                }
            }
        }
    }

    /// Rule 3, for a guard.
    pub(in crate::remote) fn write_by_guard(
        &mut self,
        owner: u64,
        read: &BTreeMap<usize, u64>,
        written: &BTreeSet<usize>,
        now: Tick,
    ) {
        if let Some(record) = self.holders.get(&owner) {
            self.write(record.holder, read, written, now);
        }
    }

    pub(super) fn is_guard(&self, owner: u64) -> bool {
        self.holders
            .get(&owner)
            .is_some_and(|record| record.is_guard)
    }
}
