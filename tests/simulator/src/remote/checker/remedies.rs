//! Whether an error misleads its caller. The node has confirmed that it leads the shards of the
//! request, and has served them throughout.
//!
//! | remedy | it misleads if |
//! |---|---|
//! | `Elsewhere` | it is for a lock of the request, which no other node has |
//! | `Retry` | it names a lock that has ended, or the transaction's own one |
//! | `Over` | its lock is promised beyond that time; no rival can have caused the wound |
//! | `Fix` | the request was in order |
//!
//! A loss also misleads if the lock was rolled back before, or a retry of its request has replaced
//! it for good.

use tenure::{
    AcquireError, DurableError, FencingToken, Mode, OwnerId, Prevention, Remedy, RenewError,
    TransactionError,
};

use super::{Ask, Checker};
use crate::remote::wire::{
    Call, Error, Holder, Kind, Listed, Lock, POSITIONS, Reply, Request, Target, Tick,
};

/// The statement of an error whose remedy is `Over`.
enum Loss {
    /// The lock with that token is over.
    Lock(FencingToken),
    Wound(OwnerId),
    /// The transaction has to give way, and keeps its locks.
    Conflict,
    /// The holder has ended, or is unknown.
    Holder,
}

impl Error {
    fn loss(&self) -> Loss {
        match *self {
            Self::Acquire(AcquireError::Lapsed { token })
            | Self::Durable(DurableError::Lost { token, .. })
            | Self::Renew(RenewError::Expired { token })
            | Self::Transaction(TransactionError::Lost { token, .. }) => Loss::Lock(token),
            Self::Acquire(AcquireError::Aborted { by: Some(by) })
            | Self::Transaction(TransactionError::Aborted { by: Some(by) }) => Loss::Wound(by),
            Self::Acquire(AcquireError::Deadlock { .. } | AcquireError::TooYoung { .. }) => {
                Loss::Conflict
            }
            _ => Loss::Holder,
        }
    }
}

impl Checker {
    pub(super) fn check_refusal(
        &mut self,
        request: &Request,
        error: &Error,
        asked: Tick,
        reply: &Reply,
    ) {
        let holder = request.holder;
        let is_true = match (error.remedy(), error, &request.call) {
            (_, &Error::Acquire(AcquireError::Held { owner, token, .. }), Call::Lock(lock)) => {
                // The answer does not say in which mode it is held.
                let found = Listed {
                    owner: owner.0,
                    token,
                    mode: Mode::Shared,
                };
                // A range may be refused for the lock that an earlier waiter waits for.
                let within = match lock.target {
                    Target::Range(..) => Target::Range(0, POSITIONS),
                    row @ Target::Row(_) => row,
                };
                self.check_not_ended(within, found, asked);
                self.notes.insert("held");
                self.note_if(self.is_guard(owner.0), "held by a guard");
                owner.0 != holder.owner || holder.kind != Kind::Transaction
            }
            (Remedy::Retry, ..) => true,
            (Remedy::Over, ..) => self.may_be_over(request, error, reply),
            (Remedy::Fix, Error::Acquire(error), Call::Lock(lock)) => match lock.target {
                Target::Range(first, end) if *error == AcquireError::AcrossShards => {
                    end > first + 1
                }
                target => *error == AcquireError::BackwardsRange && target.accounts().is_empty(),
            },
            _ => false,
        };
        match error.remedy() {
            _ if is_true => {}
            Remedy::Over => self.fail(
                &[holder.owner],
                &format!("a holder is wrongly told to stop: {error:?}"),
            ),
            remedy => self.fail(
                &[holder.owner],
                &format!("the remedy {remedy:?} misleads: {error:?}"),
            ),
        }
        self.note_if(matches!(request.call, Call::Prepare(..)), "prepare fails");
    }

    /// A commit has released the locks, and says that one was not in force.
    pub(super) fn check_commit(&mut self, request: &Request, error: &Error, reply: &Reply) {
        // Each further commit in that shard gets the same answer.
        if let Error::Transaction(TransactionError::Lost { key, token }) = *error
            && let Some(record) = self.holders.get_mut(&request.holder.owner)
            && !record.losses.insert((key, token))
        {
            return;
        }
        if !self.may_be_over(request, error, reply) && !self.may_be_forgotten(request, reply) {
            self.fail(
                &[request.holder.owner],
                &format!("a commit misleads: {error:?}"),
            );
        }
    }

    /// A commit without a span is forwarded to the transaction's other shards. One that has
    /// committed over a TTL ago may have forgotten that, and then says `Lost`.
    fn may_be_forgotten(&self, request: &Request, reply: &Reply) -> bool {
        let asks = &self.holders[&request.holder.owner].asks;
        let first_sent = asks.iter().filter_map(|ask| ask.given_up).max();
        self.setting.forwards
            && !self.setting.names_spans
            && first_sent.is_some_and(|at| at + self.setting.ttl < reply.sent)
    }

    fn may_be_over(&mut self, request: &Request, error: &Error, reply: &Reply) -> bool {
        let holder = request.holder;
        let now = reply.sent;
        let asks = &self.holders[&holder.owner].asks;
        // The end that this very call asks for excuses nothing.
        let is_commit = matches!(request.call, Call::Commit(..));
        let last_end = asks
            .iter()
            .filter_map(|ask| ask.given_up)
            .max()
            .filter(|_| is_commit);
        let is_wanted = |ask: &Ask| {
            ask.given_up
                .is_none_or(|at| now < at || Some(at) == last_end)
        };
        let is_safe = |ask: &Ask| {
            let until = ask.claim.and_then(|claim| claim.until);
            is_wanted(ask)
                && until.is_some_and(|until| now < until)
                && !self.may_have_lost_by_wound(holder, ask)
        };
        let positions = request.call.positions(self.setting);
        let is_here = |ask: &Ask| {
            self.setting
                .positions_of(ask.lock.target)
                .any(|own| positions.contains(&own))
        };
        match error.loss() {
            Loss::Conflict => true,
            Loss::Wound(by) => {
                let is_explained = self.wounders(holder).any(|rival| rival.owner == by.0);
                self.notes.insert("wound");
                self.note_if(self.is_guard(by.0), "wound by a guard");
                is_explained
            }
            Loss::Lock(token) => {
                // Locks in different shards may have the same token.
                let target = match (error, &request.call) {
                    (Error::Durable(_), &Call::Lock(Lock { target, .. })) => Some(target),
                    _ => reply.named,
                };
                let named: Vec<_> = asks
                    .iter()
                    .filter(|ask| ask.token() == Some(token))
                    .filter(|ask| target.is_none_or(|target| target == ask.lock.target))
                    .collect();
                if matches!(error, Error::Transaction(_) | Error::Acquire(_))
                    && !asks
                        .iter()
                        .any(|ask| self.may_have_got(ask, (target, token), &named, reply))
                {
                    return false;
                }
                let is_true = named.is_empty() || named.iter().any(|ask| !is_safe(ask));
                self.notes.insert("holder told of a loss");
                is_true
            }
            Loss::Holder => {
                let was_granted =
                    |ask: &Ask| ask.claim.is_some_and(|claim| claim.granted < reply.began);
                !asks
                    .iter()
                    .any(|ask| was_granted(ask) && is_here(ask) && is_safe(ask))
            }
        }
    }

    /// Whether a lock that a reply calls lost may be that of this request, and the node may not
    /// know of its end. The `named` requests were granted that token.
    fn may_have_got(
        &self,
        ask: &Ask,
        (target, token): (Option<Target>, FencingToken),
        named: &[&Ask],
        reply: &Reply,
    ) -> bool {
        let own = ask.lock.target;
        let mut ends = self.setting.positions_of(own).map(|at| ask.ends[at]);
        let has_ended = ends.all(|end| end.is_some_and(|end| end < reply.began));
        let is_same_lock = if named.is_empty() {
            // A retry that got a later token before this call has replaced the first grant.
            let was_granted = ask.claim.is_some_and(|claim| claim.granted < reply.began);
            // Unless that is durable, a failover may bring the first one back.
            let has_lasted = ask.claim.is_some_and(|claim| claim.until.is_some())
                || self.last_takeover < ask.sent;
            let is_replaced = was_granted && has_lasted && ask.token() >= Some(token);
            target.is_none_or(|target| target == own) && !is_replaced
        } else {
            named.iter().any(|named| named.lock.target == own)
        };
        is_same_lock && !has_ended
    }

    pub(super) fn may_have_lost_by_wound(&self, holder: Holder, ask: &Ask) -> bool {
        let is_exposed = ask
            .claim
            .is_some_and(|claim| self.may_be_wounded(holder, claim));
        is_exposed && self.wounders(holder).next().is_some()
    }

    /// The older transactions that may have wounded that one. Each has had a request for the same
    /// target under way since leaders last found all its locks in force. The modes don't matter: a
    /// waiter also wounds a younger one before it.
    ///
    /// A node that forwards passes a wound on, and that message may arrive at any later time. So
    /// may a wound in a log that has none of its locks, since no heartbeat is sent there.
    fn wounders(&self, victim: Holder) -> impl Iterator<Item = Holder> {
        let record = &self.holders[&victim.owner];
        let asks = &record.asks;
        let checked = |ask: &Ask| {
            let same = asks
                .iter()
                .filter(|later| later.number >= ask.number && later.lock.target == ask.lock.target);
            // The grant of an upgrade confirms nothing: it may be that of a deposed leader.
            let times = same.filter_map(|own| Some(own.claim?.checked).filter(|&at| at > own.sent));
            times.max().unwrap_or(ask.sent)
        };
        let sound_since = asks
            .iter()
            .map(checked)
            .min()
            .filter(|_| !self.setting.forwards && !record.is_in_other_logs);
        let wounds = self.setting.prevention == Some(Prevention::WoundWait);
        self.asks().filter_map(move |(rival, theirs)| {
            let is_older = rival.kind == Kind::Transaction
                && (rival.age, rival.owner) < (victim.age, victim.owner);
            let conflicts = asks.iter().any(|own| {
                own.lock.target.overlaps(theirs.lock.target) && theirs.expires >= own.sent
            });
            (wounds && is_older && conflicts && theirs.expires >= sound_since.unwrap_or(0))
                .then_some(rival)
        })
    }
}
