//! The checker: it judges the answers of any subject about a lease.
//!
//! A thread can be stopped anywhere, for longer than its lease. So no check may rest on "I was
//! granted the key, therefore I have it now". A worker reads the clocks and the key's [`Log`]
//! before a call, which makes a [`Request`]. A grant turns that into a [`Claim`]. Each argument
//! below uses only readings from before and after a call, so a slow thread can hide a violation,
//! and never make one up.
//!
//! # Exclusion (I1)
//!
//! Each key has a counter of *stamps*. The *interval* of a lease begins at a stamp taken after its
//! grant has returned. It ends at a stamp taken before a question to which the subject has answered
//! "live". If two intervals overlap, each grant had returned before the other's question. So both
//! leases were in force at once, and their modes must allow it.
//!
//! An exclusive lease needs no answer about the other one. If a greater token was recorded, or the
//! resource has rejected the lease's token, a later lease was granted. If the answer after that is
//! "live", it was granted beside this one. Likewise a row that another transaction has written
//! since the grant is a *phantom*.
//!
//! # Tokens rise (I2)
//!
//! A token is recorded after its grant has returned. So a grant that is requested after that must
//! have a greater one, and a refusal must not name a smaller one as the key's exclusive holder.
//!
//! # Never early (I3, I5)
//!
//! A lease lasts for its TTL from a time before the call that granted or renewed it, and up to each
//! deadline that the subject has named: see [`Lifetime`]. The subject may not name an earlier
//! deadline. If that time has not come even after an answer "over", the lease has ended early.
//!
//! The holder may never ask, so an exclusive lease also leaves its earliest end in the log as a
//! *promise*. The holder withdraws that before it ends the lease. A later grant that returns while
//! the promise stands has come early.
//!
//! The only excuse is an *interruption* of the key since the request: a revocation, or the crash of
//! its node. Both are recorded before they take effect. A crash does not excuse the deadline that a
//! node has named, which is within the node's authority lease.
//!
//! # Never live again (I4)
//!
//! A call that begins when the manager's clock has reached the deadline, and still succeeds, has
//! brought a lease back. So has an answer "live" about a lease whose end the subject has confirmed.

mod lifetime;
mod log;
pub(super) mod modes;
pub(super) mod resource;

use std::fmt::{self, Display};
use std::time::Instant;

use parking_lot::Mutex;
use tenure::{
    FencingToken, Holder, Mode, OwnerId, ReleaseError, RenewError, Timestamp, ValidateError,
};

use self::lifetime::Checked;
pub(super) use self::lifetime::{Clock, Lifetime};
use self::log::{Interruptions, Interval, Log, Overlap, Promise};
use self::resource::{Refusal, Resource};
use super::tally::{Count, Tally, Violation};

/// A key with its history. Padded, so that keys don't share cache lines.
#[derive(Debug)]
#[repr(align(64))]
pub(super) struct CheckedKey {
    /// "key" or "position", for messages.
    kind: &'static str,
    pub(super) number: u32,
    resource: Option<Resource>,
    log: Mutex<Log>,
}

/// Makes so many keys. The first ones protect the `resources`.
pub(super) fn keys(
    kind: &'static str,
    count: u32,
    resources: Vec<Resource>,
) -> &'static [CheckedKey] {
    let mut resources = resources.into_iter();
    let key = |number| CheckedKey {
        kind,
        number,
        resource: resources.next(),
        log: Mutex::new(Log::new()),
    };
    (0..count).map(key).collect::<Vec<_>>().leak()
}

/// Counts the accepted writes that the resources no longer have. All workers have ended.
pub(super) fn count_lost_writes(keys: &[CheckedKey], tally: &mut Tally) {
    let mut kept = 0;
    for key in keys {
        match key.resource.as_ref().map_or(Ok(0), Resource::value) {
            Ok(value) => kept += value,
            Err(error) => tally.unexpected(key, error),
        }
    }
    tally[Count::LostWrites] = tally[Count::AcceptedWrites].abs_diff(kept);
}

/// Checks the token of a grant against the highest one that was recorded before the request.
pub(super) fn check_grant(key: impl Display, token: FencingToken, highest: u64, tally: &mut Tally) {
    if token.get() <= highest {
        let detail = format!("{key}: granted {token} after {highest}");
        tally.violate(Violation::TokenRegression, detail);
    }
}

/// The same for the token of the exclusive holder that a refusal or a revocation names.
pub(super) fn check_holder(
    key: impl Display,
    token: FencingToken,
    highest: u64,
    tally: &mut Tally,
) {
    if token.get() < highest {
        let detail = format!("{key}: held with {token} after {highest} was granted");
        tally.violate(Violation::TokenRegression, detail);
    }
}

/// Counts the violation that a [`Lifetime`] has found, if any.
pub(super) fn report(about: impl Display, checked: Checked, tally: &mut Tally) {
    if let Err((violation, fault)) = checked {
        tally.violate(violation, format!("{about}: {fault}"));
    }
}

impl CheckedKey {
    /// Reads the log, before the key is asked for.
    pub(super) fn request(
        &'static self,
        owner: OwnerId,
        mode: Mode,
        lifetime: Lifetime,
    ) -> Request {
        let log = self.log.lock();
        Request {
            key: self,
            owner,
            mode,
            lifetime,
            highest: log.highest.0,
            transaction: None,
            stamp: log.stamp,
            interruptions: log.interruptions,
        }
    }

    /// The greatest token of the grants that have returned.
    pub(super) fn highest(&self) -> u64 {
        self.log.lock().highest.0
    }

    /// Starts the key's history at this token.
    pub(super) fn set_highest(&self, token: u64) {
        self.log.lock().highest = (token, None);
    }

    /// Makes a call that may end the key's leases before their time.
    pub(super) fn interrupt<T>(&self, call: impl FnOnce() -> T) -> T {
        self.log.lock().interruptions.begun += 1;
        let answer = call();
        self.log.lock().interruptions.ended += 1;
        answer
    }
}

impl Display for CheckedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.number)
    }
}

/// The readings from before an acquisition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) key: &'static CheckedKey,
    pub(super) owner: OwnerId,
    pub(super) mode: Mode,
    pub(super) lifetime: Lifetime,
    pub(super) highest: u64,
    transaction: Option<OwnerId>,
    stamp: u64,
    interruptions: Interruptions,
}

impl Request {
    /// The locks of one transaction don't exclude each other. They make no promise, since others
    /// may abort them.
    pub(super) fn in_transaction(mut self) -> Self {
        self.transaction = Some(self.owner);
        self
    }

    /// The number of interruptions that may have ended a lease of this request.
    pub(super) fn interruptions(&self) -> u64 {
        self.key.log.lock().interruptions.since(self.interruptions)
    }

    /// Whether a lease of this request may have ended by itself.
    pub(super) fn may_be_over(&self) -> bool {
        self.lifetime.left().is_zero() || self.interruptions() > 0
    }

    /// Checks a grant that has returned.
    pub(super) fn granted(self, token: FencingToken, tally: &mut Tally) -> Claim {
        let mut claim = self.granted_without_token(tally);
        claim.set_token(token, tally);
        claim
    }

    /// The same for a subject that tells the token later, or has none.
    pub(super) fn granted_without_token(self, tally: &mut Tally) -> Claim {
        tally.clock_lag = tally.clock_lag.max(self.lifetime.lag);
        let mut claim = Claim {
            request: self,
            token: FencingToken::MIN,
            interval: None,
            seen: None,
            is_stale: false,
        };
        let mut log = self.key.log.lock();
        if let Some(promise) = log.promise {
            let now = Instant::now();
            let stands = |until, before| now < until && log.interruptions.since(before) == 0;
            // A promise from after the request may be that of a later lease, unless this one can't
            // be over yet.
            let is_earlier =
                promise.begin <= self.stamp || stands(self.lifetime.real_end, self.interruptions);
            if is_earlier && stands(promise.until, promise.interruptions) {
                let left = promise.until - now;
                let detail = format!("{}: granted {left:?} before another lease's end", self.key);
                tally.violate(Violation::EarlyExpiry, detail);
            }
        }
        claim.interval = Some(log.enter(self.mode, self.transaction));
        claim.promise(&mut log);
        claim
    }
}

/// An answer of the subject about a lease.
#[derive(Clone, Debug)]
pub(super) enum Answer {
    /// It was in force. The deadline is on the clock of its [`Lifetime`].
    Live(Option<Timestamp>),
    Over,
    /// The subject can't tell now, as it may while shards move or servers fail.
    Unknown,
    Unexpected(String),
}

impl From<bool> for Answer {
    fn from(is_live: bool) -> Self {
        if is_live {
            Self::Live(None)
        } else {
            Self::Over
        }
    }
}

impl From<Result<Timestamp, RenewError>> for Answer {
    fn from(answer: Result<Timestamp, RenewError>) -> Self {
        match answer {
            Ok(deadline) => Self::Live(Some(deadline)),
            Err(RenewError::Expired { .. }) => Self::Over,
            Err(error) => Self::Unexpected(error.to_string()),
        }
    }
}

impl From<Result<(), ReleaseError>> for Answer {
    fn from(answer: Result<(), ReleaseError>) -> Self {
        match answer {
            Ok(()) => Self::Live(None),
            Err(ReleaseError::Expired { .. }) => Self::Over,
            Err(error) => Self::Unexpected(error.to_string()),
        }
    }
}

/// The readings from before the subject is asked whether a lease is live.
#[derive(Clone, Copy, Debug)]
pub(super) struct Question {
    begun: Option<Timestamp>,
    stamp: u64,
    /// The lease is exclusive, and another holder has a greater token.
    is_superseded: bool,
    is_overwritten: bool,
}

/// A holder's knowledge of one lease.
#[derive(Debug)]
pub(super) struct Claim {
    pub(super) request: Request,
    pub(super) token: FencingToken,
    /// `None` while the holder changes the mode, or ends the lease.
    interval: Option<Interval>,
    /// The number that was read under this token, and is to be written back with one added.
    seen: Option<u64>,
    /// The resource has seen a later token.
    pub(super) is_stale: bool,
}

impl Claim {
    /// The number of its key.
    pub(super) fn key(&self) -> u32 {
        self.request.key.number
    }

    /// Checks and records the token of the grant.
    pub(super) fn set_token(&mut self, token: FencingToken, tally: &mut Tally) {
        self.token = token;
        check_grant(self.request.key, token, self.request.highest, tally);
        let mut log = self.request.key.log.lock();
        log.highest = log.highest.max((token.get(), self.request.transaction));
    }

    /// Checks the deadline of the grant. If it is fixed, only the holder's renewals move it.
    pub(super) fn set_deadline(&mut self, deadline: Timestamp, is_fixed: bool, tally: &mut Tally) {
        let checked = self.request.lifetime.set_deadline(deadline, is_fixed);
        self.report("granted", checked, tally);
    }

    /// Asks whether the lease is live, and checks the answer. Returns false if it is over.
    pub(super) fn confirm(&mut self, tally: &mut Tally, ask: impl FnOnce(&Self) -> Answer) -> bool {
        let question = self.question();
        let answer = ask(self);
        self.answered(question, &answer, tally)
    }

    /// The first half of [`confirm`](Self::confirm), for a call that is about several leases.
    pub(super) fn question(&self) -> Question {
        let begun = self.request.lifetime.clock.now();
        let mut log = self.request.key.log.lock();
        let (highest, transaction) = log.highest;
        let is_own = transaction.is_some() && transaction == self.request.transaction;
        let is_exclusive = self.request.mode == Mode::Exclusive;
        Question {
            begun,
            stamp: log.next_stamp(),
            is_superseded: is_exclusive && highest > self.token.get() && !is_own,
            is_overwritten: self.interval.is_some_and(|own| log.is_overwritten(&own)),
        }
    }

    /// The second half.
    pub(super) fn answered(
        &mut self,
        question: Question,
        answer: &Answer,
        tally: &mut Tally,
    ) -> bool {
        self.judge("asked", question.begun, answer, tally);
        if let Answer::Live(_) = answer {
            if let Some(interval) = &mut self.interval {
                interval.end = question.stamp;
            }
            if question.is_superseded || self.is_stale {
                self.violate(Violation::Exclusion, "live after a later grant", tally);
            }
            if question.is_overwritten {
                self.violate(Violation::Phantom, "live after another's write", tally);
            }
        }
        matches!(answer, Answer::Live(_) | Answer::Unknown)
    }

    /// The meaning of an answer of `validate`. It must name this grant (I6).
    pub(super) fn validated(&self, answer: Result<Holder, ValidateError>) -> Answer {
        let expected = (self.token, self.request.owner, self.request.mode);
        match answer {
            Ok(holder) if (holder.token, holder.owner, holder.mode) == expected => {
                Answer::Live(Some(holder.deadline))
            }
            Ok(holder) => Answer::Unexpected(format!("confirmed as {holder:?}")),
            Err(ValidateError::Expired { .. }) => Answer::Over,
            Err(error) => Answer::Unexpected(error.to_string()),
        }
    }

    /// Checks the answer to a renewal. `renewal` was read before the call. Returns whether it has
    /// succeeded.
    pub(super) fn renewed(
        &mut self,
        renewal: Lifetime,
        answer: &Answer,
        tally: &mut Tally,
    ) -> bool {
        let Answer::Live(deadline) = *answer else {
            self.judge("renewed", None, answer, tally);
            return false;
        };
        tally.clock_lag = tally.clock_lag.max(renewal.lag);
        let checked = self.request.lifetime.renew(renewal, deadline);
        self.report("renewed", checked, tally);
        self.promise(&mut self.request.key.log.lock());
        true
    }

    /// Releases the lease, and checks and counts the answer. Returns whether it has succeeded.
    pub(super) fn release(
        &mut self,
        tally: &mut Tally,
        release: impl FnOnce(&Self) -> Answer,
    ) -> bool {
        self.suspend(tally);
        let begun = self.request.lifetime.clock.now();
        let answer = release(self);
        self.judge("released", begun, &answer, tally);
        let is_released = matches!(answer, Answer::Live(_));
        tally[Count::Releases] += u64::from(is_released);
        tally[Count::LateReleases] += u64::from(matches!(answer, Answer::Over));
        is_released
    }

    /// The subject has said that the lease is over, though its holder has not ended it.
    pub(super) fn lost(&mut self, call: &str, tally: &mut Tally) {
        self.judge(call, None, &Answer::Over, tally);
    }

    /// Records a deadline that a node has named, as a real time that is not after it.
    pub(super) fn set_safe_until(&mut self, time: Instant) {
        let safe_until = &mut self.request.lifetime.safe_until;
        *safe_until = time.max(*safe_until);
    }

    /// A node has said that the lease ends at that time or before.
    pub(super) fn ends_by(&mut self, end: Instant, tally: &mut Tally) {
        let checked = self.request.lifetime.ends_by(end);
        self.report("asked", checked, tally);
    }

    /// Counts a violation that is about this lease.
    pub(super) fn violate(&self, violation: Violation, detail: &str, tally: &mut Tally) {
        tally.violate(violation, format!("{self}: {detail}"));
    }

    /// Withdraws the promise and ends the interval, before the holder changes the mode or ends the
    /// lease.
    pub(super) fn suspend(&mut self, tally: &mut Tally) {
        self.leave(true, tally);
    }

    /// Ends the interval of a lease that is left to expire.
    pub(super) fn abandon(&mut self, tally: &mut Tally) {
        self.leave(false, tally);
    }

    /// The lease goes on in that mode, after [`suspend`](Self::suspend).
    pub(super) fn resume(&mut self, mode: Mode) {
        self.request.mode = mode;
        self.seen = self.seen.filter(|_| mode == Mode::Exclusive);
        let mut log = self.request.key.log.lock();
        self.interval = Some(log.enter(mode, self.request.transaction));
        self.promise(&mut log);
    }

    /// Reads the resource if the lease is exclusive. The holders of other modes would use their
    /// tokens in any order.
    pub(super) fn read(&mut self, tally: &mut Tally) {
        if let Some(resource) = &self.request.key.resource
            && self.request.mode == Mode::Exclusive
            && self.seen.is_none()
            && !self.is_stale
        {
            match resource.read(self.token) {
                Ok(seen) => self.seen = Some(seen),
                Err(refusal) => self.rejected(&refusal, tally),
            }
        }
    }

    /// Writes back the number that was read, with one added. Returns whether there was one.
    pub(super) fn write(&mut self, tally: &mut Tally) -> bool {
        let (Some(resource), Some(seen)) = (&self.request.key.resource, self.seen.take()) else {
            return false;
        };
        match resource.write(self.token, seen + 1) {
            Ok(()) => tally[Count::AcceptedWrites] += 1,
            Err(refusal) => self.rejected(&refusal, tally),
        }
        true
    }

    /// Writes the row under a transaction's exclusive lock. A row rejects the write after a later
    /// grant in any mode, so a late writer is no excuse for a phantom.
    pub(super) fn write_row(&mut self) {
        if self.request.mode == Mode::Exclusive {
            self.is_stale |= !self.request.key.log.lock().write(self.request.transaction);
        }
    }

    fn rejected(&mut self, refusal: &Refusal, tally: &mut Tally) {
        if refusal.stale().is_none() {
            return tally.unexpected(&self, refusal);
        }
        tally[Count::RejectedWrites] += 1;
        self.is_stale = true;
    }

    fn promise(&self, log: &mut Log) {
        let request = &self.request;
        if let Some(interval) = self.interval
            && request.mode == Mode::Exclusive
            && request.transaction.is_none()
        {
            log.promise = Some(Promise {
                begin: interval.begin,
                until: request.lifetime.real_end,
                interruptions: request.interruptions,
            });
        }
    }

    fn leave(&mut self, withdraws: bool, tally: &mut Tally) {
        let Some(interval) = self.interval.take() else {
            return;
        };
        let mut log = self.request.key.log.lock();
        log.promise
            .take_if(|promise| withdraws && promise.begin == interval.begin);
        match log.leave(interval) {
            Overlap::Alone => {}
            Overlap::Allowed => tally[Count::Accompanied] += 1,
            Overlap::Forbidden(how) => self.violate(Violation::Exclusion, &how, tally),
        }
    }

    /// Checks the time of an answer to a call that has begun at `begun`.
    fn judge(&mut self, call: &str, begun: Option<Timestamp>, answer: &Answer, tally: &mut Tally) {
        let checked = match answer {
            Answer::Live(deadline) => self.request.lifetime.was_live(begun, *deadline),
            Answer::Over => {
                let request = self.request;
                self.request
                    .lifetime
                    .is_over(|| request.interruptions() > 0)
            }
            Answer::Unknown => Ok(()),
            Answer::Unexpected(error) => Err((Violation::UnexpectedError, error.clone())),
        };
        self.report(call, checked, tally);
    }

    fn report(&self, call: &str, checked: Checked, tally: &mut Tally) {
        report(format_args!("{self}, {call}"), checked, tally);
    }
}

impl Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Request { key, mode, .. } = self.request;
        write!(f, "{key}, {mode:?} with token {}", self.token)
    }
}

#[cfg(test)]
mod tests;
