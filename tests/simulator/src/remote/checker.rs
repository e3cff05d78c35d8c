//! Judges a run by the requests that callers have sent, and the replies that they have got.
//!
//! Each grant is a *claim*, in the mode that the caller has asked for. A claim is *promised* once a
//! reply says that it is durable or prepared. It then holds from its grant up to the promised time,
//! or until its holder sends the request that gives it up.
//!
//! 1. No two promised claims exclude each other at any time (I1).
//! 2. A promised claim has a higher token than each grant before it (I2).
//! 3. A transaction that writes has read the present balance of each of its accounts.
//! 4. No answer shows a lock whose end was acknowledged before.
//! 5. No answer misleads (`remedies.rs`), and a query lists each claim that holds.
//!
//! Under wound-wait, a claim that is not prepared holds only up to its last heartbeat.

mod guards;
mod remedies;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::hash::{DefaultHasher, Hash, Hasher};

use tenure::{FencingToken, Key, Prevention};

pub(super) use self::guards::GuardEvent;
use super::plan::Setting;
use super::wire::{
    Answer, Call, Holder, Kind, Listed, Lock, POSITIONS, Reply, Request, Target, Tick,
};
use crate::Notes;
use tenure_test_support::lock_modes::{covers, may_be_beside};

/// A request for a lock, with its fate.
#[derive(Debug)]
struct Ask {
    number: u64,
    lock: Lock,
    sent: Tick,
    /// No copy of it is left then.
    expires: Tick,
    claim: Option<Claim>,
    /// When the holder has first sent a request that takes it back.
    given_up: Option<Tick>,
    /// By position: when its end was acknowledged.
    ends: [Option<Tick>; POSITIONS],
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
    /// The library's coordinator sends its requests.
    is_guard: bool,
    asks: Vec<Ask>,
    /// A rollback without a span has given it a record in each log of a node.
    is_in_other_logs: bool,
    /// By position: the end of the whole holder.
    closes: [Option<Tick>; POSITIONS],
    /// The locks that its commits have called lost. Each was judged once.
    losses: BTreeSet<(Key, FencingToken)>,
}

enum Event {
    Sent(Request, usize),
    Replied(u64, Reply),
    Cluster(String),
}

pub(super) struct Checker {
    setting: Setting,
    /// By owner.
    holders: BTreeMap<u64, Record>,
    /// The balance of each account, and its last writer.
    bank: [(u64, u64); 2 * POSITIONS],
    history: Vec<(Tick, Event)>,
    /// When a node has last begun to lead a log.
    last_takeover: Tick,
    pub(super) notes: Notes,
}

impl Record {
    fn new(holder: Holder) -> Self {
        Self {
            holder,
            is_guard: false,
            asks: vec![],
            is_in_other_logs: false,
            closes: Default::default(),
            losses: BTreeSet::new(),
        }
    }
}

impl Ask {
    fn new(number: u64, lock: Lock, sent: Tick, expires: Tick) -> Self {
        Self {
            number,
            lock,
            sent,
            expires,
            claim: None,
            given_up: None,
            ends: Default::default(),
        }
    }

    fn token(&self) -> Option<FencingToken> {
        Some(self.claim?.token)
    }

    fn excludes(&self, other: &Self) -> bool {
        self.lock.target.overlaps(other.lock.target)
            && !may_be_beside(self.lock.mode, other.lock.mode)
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
            last_takeover: 0,
            notes: Notes::new(),
        }
    }

    /// Keeps an event of the cluster for the report of a failure. No rule reads it.
    pub(super) fn mention(&mut self, now: Tick, event: String) {
        self.history.push((now, Event::Cluster(event)));
    }

    pub(super) fn note_takeover(&mut self, now: Tick) {
        self.last_takeover = now;
    }

    /// Fails the run, and prints the history of these owners.
    #[track_caller]
    pub(super) fn fail(&self, owners: &[u64], fault: &str) -> ! {
        let mut lines = String::new();
        let shows_all = owners.is_empty() || owners.iter().any(|&owner| self.is_guard(owner));
        for (tick, event) in &self.history {
            let line = match event {
                Event::Sent(
                    Request {
                        number,
                        holder,
                        call,
                        ..
                    },
                    to,
                ) if owners.contains(&holder.owner) => {
                    format!(
                        "{:?} {} asks node {to} #{number}: {call:?}",
                        holder.kind, holder.owner
                    )
                }
                Event::Replied(
                    owner,
                    Reply {
                        number,
                        node,
                        began,
                        answer,
                        ..
                    },
                ) if owners.contains(owner) => {
                    format!("    node {node} replies to #{number} of tick {began}: {answer:?}")
                }
                Event::Cluster(event) if !lines.is_empty() || shows_all => event.clone(),
                _ => continue,
            };
            writeln!(lines, "{tick:6} {line}").unwrap();
        }
        panic!("{fault}\n{lines}");
    }

    /// A hash of the times and nodes of all messages, and of the tokens that were granted.
    pub(super) fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for (tick, event) in &self.history {
            match event {
                Event::Sent(request, to) => (tick, request.number, to).hash(&mut hasher),
                Event::Replied(_, reply) => (tick, reply.number, reply.node).hash(&mut hasher),
                Event::Cluster(_) => {}
            }
        }
        self.asks()
            .for_each(|(_, ask)| ask.token().hash(&mut hasher));
        hasher.finish()
    }

    fn note_if(&mut self, has_happened: bool, event: &'static str) {
        if has_happened {
            self.notes.insert(event);
        }
    }

    /// The owners that have sent a request since that tick.
    pub(super) fn active_since(&self, tick: Tick) -> Vec<u64> {
        let owner = |(at, event): &(Tick, Event)| match event {
            Event::Sent(request, _) if *at >= tick => Some(request.holder.owner),
            _ => None,
        };
        self.history.iter().filter_map(owner).collect()
    }

    pub(super) fn sent(&mut self, request: &Request, to: usize, now: Tick) {
        self.history.push((now, Event::Sent(request.clone(), to)));
        let holder = request.holder;
        let record = self
            .holders
            .entry(holder.owner)
            .or_insert(Record::new(holder));
        record.is_in_other_logs |= matches!(request.call, Call::Rollback(..))
            && !self.setting.names_spans
            && self.setting.groups > 1;
        let Call::Lock(lock) = request.call else {
            for ask in record
                .asks
                .iter_mut()
                .filter(|ask| takes_back(&request.call, ask))
            {
                ask.given_up.get_or_insert(now);
            }
            return;
        };
        match record
            .asks
            .last_mut()
            .filter(|ask| ask.number == request.number)
        {
            Some(ask) => ask.expires = ask.expires.max(request.expires),
            None => record
                .asks
                .push(Ask::new(request.number, lock, now, request.expires)),
        }
    }

    /// Judges the reply to a request that was first sent at the tick `asked`.
    pub(super) fn replied(&mut self, request: &Request, asked: Tick, reply: &Reply, now: Tick) {
        let owner = request.holder.owner;
        self.history
            .push((now, Event::Replied(owner, reply.clone())));
        match (&reply.answer, &request.call) {
            (&Answer::Granted(token, until), _) => self.granted(request, token, until, reply.sent),
            (&Answer::InForce(until), call) => self.in_force(owner, call, until, reply.began),
            (Answer::Ended(error), call) => {
                if let (Some(error), Call::Commit(..)) = (error, call) {
                    self.check_commit(request, error, reply);
                }
                self.ended(owner, call, now);
            }
            (Answer::Holders(listed), &Call::Holders(target)) => {
                self.listed(target, listed, asked, reply);
            }
            (Answer::Refused(error), _) => self.check_refusal(request, error, asked, reply),
            _ => {}
        }
    }

    fn asks_mut(&mut self, owner: u64) -> &mut [Ask] {
        &mut self
            .holders
            .get_mut(&owner)
            .expect("it has sent a request")
            .asks
    }

    /// All requests for locks, each with its holder.
    fn asks(&self) -> impl Iterator<Item = (Holder, &Ask)> {
        self.holders
            .values()
            .flat_map(|record| record.asks.iter().map(|ask| (record.holder, ask)))
    }

    fn granted(&mut self, request: &Request, token: FencingToken, until: Option<Tick>, at: Tick) {
        let owner = request.holder.owner;
        let asks = self.asks_mut(owner);
        let (ask, earlier) = asks.split_last_mut().expect("it has asked");
        ask.claim = Some(Claim {
            token,
            granted: at,
            until,
            checked: ask.sent,
            is_prepared: false,
        });
        let target = ask.lock.target;
        let is_upgrade = earlier
            .iter()
            .any(|own| own.lock.target == target && own.given_up.is_none());
        if target.accounts().is_empty() {
            self.fail(
                &[owner],
                "a range that is written backwards gets a token, which excludes no lock",
            );
        }
        self.note_if(is_upgrade, "upgrade");
        self.note_if(matches!(target, Target::Range(..)), "range");
        self.note_if(request.holder.kind == Kind::Session, "lease in a session");
        self.check_claims(owner);
    }

    fn in_force(&mut self, owner: u64, call: &Call, until: Option<Tick>, began: Tick) {
        for ask in self.asks_mut(owner) {
            let Some(claim) = &mut ask.claim else {
                continue;
            };
            match call {
                Call::Heartbeat(target, token)
                    if *target == ask.lock.target && *token == Some(claim.token) =>
                {
                    claim.checked = claim.checked.max(began);
                    claim.until = claim.until.max(until);
                }
                Call::Prepare(target, tokens)
                    if *target == ask.lock.target && tokens.contains(&claim.token) =>
                {
                    claim.is_prepared = true;
                    claim.until = claim.until.max(until).max(Some(claim.granted + 1));
                }
                _ => {}
            }
        }
        self.check_claims(owner);
    }

    fn ended(&mut self, owner: u64, call: &Call, end: Tick) {
        let position = call.positions(self.setting).start;
        let record = self.holders.get_mut(&owner).expect("it has sent a request");
        for ask in record.asks.iter_mut().filter(|ask| takes_back(call, ask)) {
            ask.ends[position].get_or_insert(end);
        }
        if let Call::Abort(_) = call {
            record.closes[position] = Some(end);
        }
        self.note_if(matches!(call, Call::Rollback(..)), "rollback");
    }

    fn may_be_wounded(&self, holder: Holder, claim: Claim) -> bool {
        self.setting.prevention == Some(Prevention::WoundWait)
            && holder.kind == Kind::Transaction
            && !claim.is_prepared
    }

    /// The ticks during which a promised claim holds.
    fn tenure_of(&self, holder: Holder, ask: &Ask) -> Option<std::ops::Range<Tick>> {
        let claim = ask.claim?;
        let mut end = claim.until?.min(ask.given_up.unwrap_or(Tick::MAX));
        if self.may_be_wounded(holder, claim) {
            end = end.min(claim.checked);
        }
        Some(claim.granted..end)
    }

    /// Rules 1 and 2, for the promised claims of an owner.
    fn check_claims(&self, owner: u64) {
        let Record { holder, asks, .. } = &self.holders[&owner];
        for ask in asks {
            let Some(own) = self.tenure_of(*holder, ask) else {
                continue;
            };
            // A retry or a further request may get the token of an earlier one.
            let same = asks
                .iter()
                .filter(|earlier| earlier.lock.target == ask.lock.target);
            let first_sent = same.map(|earlier| earlier.sent).min().unwrap_or(ask.sent);
            let is_rival = |(rival, other): &(Holder, &Ask)| {
                rival.owner != owner && other.lock.target.overlaps(ask.lock.target)
            };
            for (rival, other) in self.asks().filter(is_rival) {
                let Some(claim) = other.claim else {
                    continue;
                };
                let mut is_earlier = claim.granted < first_sent;
                if let Some(theirs) = self.tenure_of(rival, other).filter(|_| ask.excludes(other)) {
                    if own.start.max(theirs.start) < own.end.min(theirs.end) {
                        let fault = format!(
                            "two holders (I1): {ask:?} during {own:?}, and {other:?} during {theirs:?}"
                        );
                        self.fail(&[owner, rival.owner], &fault);
                    }
                    is_earlier |= !theirs.is_empty() && !own.is_empty() && theirs.start < own.start;
                }
                if is_earlier && other.token() >= ask.token() {
                    self.fail(
                        &[owner, rival.owner],
                        &format!("a token falls (I2): {other:?}, then {ask:?}"),
                    );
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
        holder: Holder,
        read: &BTreeMap<usize, u64>,
        written: &BTreeSet<usize>,
        now: Tick,
    ) {
        for (&account, &balance) in read {
            let (present, writer) = self.bank[account];
            if balance != present {
                let fault = format!(
                    "an update of account {account} is lost at tick {now}: {balance} was read, and it has {present}"
                );
                self.fail(&[holder.owner, writer], &fault);
            }
        }
        let is_guard = self.is_guard(holder.owner);
        for &account in written {
            let (balance, writer) = self.bank[account];
            self.note_if(
                balance > 0 && self.is_guard(writer) != is_guard,
                "guard and caller by id write one account",
            );
            self.bank[account] = (read[&account] + 1, holder.owner);
        }
        self.note_if(written.len() > 1 && !is_guard, "write of several accounts");
    }

    /// Rule 4, for a lock on a part of `target` that a request of that tick has found.
    fn check_not_ended(&mut self, target: Target, found: Listed, asked: Tick) {
        let Some(record) = self.holders.get(&found.owner) else {
            self.fail(&[], &format!("no caller has asked for {found:?}"));
        };
        let mut ends = vec![];
        let is_same = |ask: &&Ask| ask.lock.target == target && ask.token() == Some(found.token);
        let lease = record
            .asks
            .iter()
            .find(is_same)
            .filter(|_| record.holder.kind != Kind::Transaction);
        let may_be_it =
            |ask: &&Ask| ask.lock.target.overlaps(target) && covers(ask.lock.mode, found.mode);
        for ask in record.asks.iter().filter(may_be_it) {
            let positions = self.setting.positions_of(ask.lock.target);
            ends.extend(positions.map(|position| match (record.holder.kind, lease) {
                (Kind::Transaction, _) => ask.ends[position],
                (_, Some(lease)) => lease.ends[position],
                // A retry has got a lease of its own, which only a close ends.
                (_, None) => record.closes[position],
            }));
        }
        if ends.iter().all(|end| end.is_some_and(|end| end < asked)) {
            let fault = format!(
                "a lock outlasts its end: {found:?} of {target:?} is found after tick {asked}"
            );
            self.fail(&[found.owner], &fault);
        }
    }

    fn listed(&mut self, target: Target, listed: &[Listed], asked: Tick, reply: &Reply) {
        for &found in listed {
            self.check_not_ended(target, found, asked);
        }
        for (holder, ask) in self.asks().filter(|(_, ask)| ask.lock.target == target) {
            // A query is for exact bounds, and the coordinator chooses those of its pieces.
            if matches!(target, Target::Range(..)) && self.is_guard(holder.owner) {
                continue;
            }
            let is_listed =
                |found: &Listed| found.owner == holder.owner && covers(found.mode, ask.lock.mode);
            let holds = ask.claim.is_some_and(|claim| claim.granted < asked)
                && ask.is_promised_at(reply.sent);
            if holds && !listed.iter().any(is_listed) && !self.may_have_lost_by_wound(holder, ask) {
                self.fail(
                    &[holder.owner],
                    &format!("a query of tick {} misses {ask:?}", reply.began),
                );
            }
        }
        self.note_if(!listed.is_empty(), "query with holders");
    }
}

/// Whether the call gives up what a request has asked for.
fn takes_back(call: &Call, ask: &Ask) -> bool {
    match *call {
        Call::Rollback(lock, _) => lock.step == ask.lock.step,
        Call::Release(target, token) => target == ask.lock.target && ask.token() == Some(token),
        Call::Commit(..) | Call::Abort(_) => true,
        _ => false,
    }
}
