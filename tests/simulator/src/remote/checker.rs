//! Judges a run by what its holders have asked for, and were told.
//!
//! Each grant is a *claim*, in the mode that the caller has asked for. A range counts as one for
//! each position, as its tokens do. A claim is *promised* by the grant of a lease, a heartbeat or a
//! `prepare`. It then holds from its grant up to the promised time, or until its holder gives it
//! up.
//!
//! 1. No two promised claims exclude each other at any time (I1).
//! 2. A promised claim has a higher token than each grant before it (I2).
//! 3. A transaction that writes has read the present balance of each of its accounts.
//! 4. No answer shows a lock whose end was acknowledged before (`answers.rs`).
//! 5. No wound or loss is false, and a query lists each claim that holds (`answers.rs`).
//!
//! Under wound-wait, a claim that is not prepared holds only up to its last heartbeat.

mod answers;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use tenure::{FencingToken, Mode, Prevention};

pub(super) use self::answers::Found;
use super::holders::{Holder, Kind, POSITIONS, Tick};
use super::plan::Setting;
use crate::Notes;
use tenure_test_support::lock_modes::may_be_beside;

/// A change in what a holder has asked for, or counts on.
#[derive(Clone, Copy)]
pub(super) enum GuardEvent {
    Asked {
        account: usize,
        mode: Mode,
        step: u64,
    },
    Granted {
        account: usize,
        token: FencingToken,
    },
    /// Its last request was answered or cancelled. No node has a copy of it after that tick.
    StoppedAsking {
        last_copy: Tick,
    },
    /// A transaction's heartbeat of the tick `began` has succeeded.
    KeptAlive {
        began: Tick,
        until: Tick,
    },
    /// Its grants of that account are durable, and no wound can end them.
    Promised {
        account: usize,
        until: Tick,
    },
    RolledBack {
        step: u64,
    },
    /// The release of that step's lease was acknowledged.
    Released {
        step: u64,
    },
    Withdrawn,
    /// Its commit, close or release was acknowledged.
    Ended,
}

/// A request for the lock of one account, with its fate.
#[derive(Debug)]
struct Ask {
    account: usize,
    mode: Mode,
    step: u64,
    sent: Tick,
    /// No copy of it is left then.
    expires: Tick,
    claim: Option<Claim>,
    given_up: Option<Tick>,
    /// When its end was acknowledged.
    ended: Option<Tick>,
}

#[derive(Clone, Copy, Debug)]
struct Claim {
    token: FencingToken,
    granted: Tick,
    /// It is promised up to this tick, or not at all.
    until: Option<Tick>,
    /// A leader has found it in force at this tick.
    checked: Tick,
    is_prepared: bool,
}

/// All that one holder has asked for, and was told.
#[derive(Debug)]
struct Record {
    holder: Holder,
    asks: Vec<Ask>,
}

pub(super) struct Checker {
    setting: Setting,
    /// By owner.
    holders: BTreeMap<u64, Record>,
    /// The balance of each account, and its last writer.
    bank: [(u64, u64); 2 * POSITIONS],
    history: Vec<(Tick, String)>,
    messages: DefaultHasher,
    pub(super) notes: Notes,
}

impl Ask {
    fn token(&self) -> Option<FencingToken> {
        Some(self.claim?.token)
    }

    /// Whether it is promised beyond that tick, and not given up by then.
    fn is_promised_at(&self, tick: Tick) -> bool {
        let until = self.claim.and_then(|claim| claim.until);
        until.is_some_and(|until| tick < until) && self.given_up.is_none_or(|at| tick < at)
    }
}

impl Checker {
    pub(super) fn new(setting: Setting) -> Self {
        Self {
            setting,
            holders: BTreeMap::new(),
            bank: Default::default(),
            history: vec![],
            messages: DefaultHasher::new(),
            notes: Notes::new(),
        }
    }

    /// Keeps an event for the report of a failure. No rule reads it.
    pub(super) fn mention(&mut self, now: Tick, event: String) {
        self.history.push((now, event));
    }

    pub(super) fn note_message(&mut self, now: Tick, from: usize, to: usize) {
        (now, from, to).hash(&mut self.messages);
    }

    /// Fails the run, and prints its history.
    #[track_caller]
    pub(super) fn fail(&self, fault: &str) -> ! {
        let mut lines = String::new();
        for (tick, event) in &self.history {
            writeln!(lines, "{tick:6} {event}").unwrap();
        }
        panic!("{fault}\n{lines}");
    }

    /// A hash of the times and nodes of all messages, and of the tokens that were granted.
    pub(super) fn digest(&self) -> u64 {
        let mut hasher = self.messages.clone();
        self.asks()
            .for_each(|(_, ask)| ask.token().hash(&mut hasher));
        hasher.finish()
    }

    fn note_if(&mut self, has_happened: bool, event: &'static str) {
        if has_happened {
            self.notes.insert(event);
        }
    }

    pub(super) fn admit(&mut self, holder: Holder) {
        let asks = vec![];
        self.holders.insert(holder.owner, Record { holder, asks });
    }

    pub(super) fn enter(&mut self, owner: u64, event: GuardEvent, now: Tick) {
        let asks = &mut self.holders.get_mut(&owner).expect("it is admitted").asks;
        match event {
            GuardEvent::Asked {
                account,
                mode,
                step,
            } => asks.push(Ask {
                account,
                mode,
                step,
                sent: now,
                expires: Tick::MAX,
                claim: None,
                given_up: None,
                ended: None,
            }),
            GuardEvent::Granted { account, token } => {
                let ask = asks.iter_mut().rfind(|ask| ask.account == account);
                let ask = ask.expect("it has asked");
                ask.claim = Some(Claim {
                    token,
                    granted: now,
                    until: None,
                    checked: ask.sent,
                    is_prepared: false,
                });
            }
            GuardEvent::StoppedAsking { last_copy } => {
                for ask in asks {
                    ask.expires = ask.expires.min(last_copy);
                }
            }
            GuardEvent::KeptAlive { began, until } => {
                let kept = asks.iter_mut().filter(|ask| ask.given_up.is_none());
                for claim in kept.filter_map(|ask| ask.claim.as_mut()) {
                    claim.until = claim.until.max(Some(until));
                    claim.checked = began;
                }
                self.check_claims(owner);
            }
            GuardEvent::Promised { account, until } => {
                let kept = asks
                    .iter_mut()
                    .filter(|ask| ask.account == account && ask.given_up.is_none());
                for claim in kept.filter_map(|ask| ask.claim.as_mut()) {
                    claim.until = claim.until.max(Some(until));
                    claim.is_prepared = true;
                }
                self.check_claims(owner);
            }
            GuardEvent::RolledBack { step } => {
                for ask in asks.iter_mut().filter(|ask| ask.step == step) {
                    ask.given_up = Some(now);
                }
            }
            GuardEvent::Released { step } => {
                for ask in asks.iter_mut().filter(|ask| ask.step == step) {
                    ask.ended = Some(now);
                }
            }
            GuardEvent::Withdrawn => {
                for ask in asks {
                    ask.given_up.get_or_insert(now);
                }
            }
            // The other requests are taken back in the background.
            GuardEvent::Ended => {
                let is_kept = |ask: &&mut Ask| ask.claim.is_some_and(|claim| claim.is_prepared);
                for ask in asks.iter_mut().filter(is_kept) {
                    ask.ended.get_or_insert(now);
                }
            }
        }
    }

    /// All requests for locks, each with its holder.
    fn asks(&self) -> impl Iterator<Item = (Holder, &Ask)> {
        self.holders
            .values()
            .flat_map(|record| record.asks.iter().map(|ask| (record.holder, ask)))
    }

    fn may_be_wounded(&self, holder: Holder, claim: Claim) -> bool {
        self.setting.prevention == Some(Prevention::WoundWait)
            && holder.kind == Kind::Transaction
            && !claim.is_prepared
    }

    /// The ticks during which a promised claim holds.
    fn tenure_of(&self, holder: Holder, ask: &Ask) -> Option<Range<Tick>> {
        let claim = ask.claim?;
        let mut end = claim.until?.min(ask.given_up.unwrap_or(Tick::MAX));
        if self.may_be_wounded(holder, claim) {
            end = end.min(claim.checked);
        }
        Some(claim.granted..end)
    }

    /// Rules 1 and 2, for the promised claims of an owner.
    fn check_claims(&self, owner: u64) {
        let Record { holder, asks } = &self.holders[&owner];
        for ask in asks {
            let Some(own) = self.tenure_of(*holder, ask) else {
                continue;
            };
            // A further request may get the token of an earlier one.
            let same = asks.iter().filter(|earlier| earlier.account == ask.account);
            let first_sent = same.map(|earlier| earlier.sent).min().unwrap_or(ask.sent);
            let is_rival = |(rival, other): &(Holder, &Ask)| {
                rival.owner != owner && other.account == ask.account
            };
            for (rival, other) in self.asks().filter(is_rival) {
                let Some(claim) = other.claim else {
                    continue;
                };
                let mut is_earlier = claim.granted < first_sent;
                let excludes = !may_be_beside(ask.mode, other.mode);
                if let Some(theirs) = self.tenure_of(rival, other).filter(|_| excludes) {
                    if own.start.max(theirs.start) < own.end.min(theirs.end) {
                        self.fail(&format!(
                            "two holders (I1): {owner} by {ask:?}, and {rival:?} by {other:?}"
                        ));
                    }
                    is_earlier |= !theirs.is_empty() && !own.is_empty() && theirs.start < own.start;
                }
                if is_earlier && other.token() >= ask.token() {
                    self.fail(&format!(
                        "a token falls (I2): {other:?} of {rival:?}, then {ask:?} of {owner}"
                    ));
                }
            }
        }
    }

    pub(super) fn balance(&self, account: usize) -> u64 {
        self.bank[account].0
    }

    /// Rule 3. The transaction adds 1 to each balance of the `written` accounts.
    pub(super) fn write(
        &mut self,
        owner: u64,
        read: &BTreeMap<usize, u64>,
        written: &BTreeSet<usize>,
    ) {
        for (&account, &balance) in read {
            let (present, writer) = self.bank[account];
            if balance != present {
                self.fail(&format!(
                    "an update of account {account} by {writer} is lost: {owner} has read {balance}"
                ));
            }
        }
        for &account in written {
            self.bank[account] = (read[&account] + 1, owner);
        }
    }
}
