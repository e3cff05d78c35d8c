//! The calls for leases and sessions, and their bytes.
//!
//! - further options: option of `max_hold`, flag "reentrant", flag "replaces", option of the number
//!   of the holder that it enters, option of (number of the session, time that it lasts), option of
//!   the number of permits, value
//! - call: its code in [`ByteWriter::lease_op`], and its fields in their order
//! - lease: token, owner, mode, time that it lasts, attributes
//! - hold: number, lease, option of (span of its shard, incarnation, count of departures, time that
//!   the part lasts, option of the time until the end of its `max_hold`)
//! - part: incarnation, count of departures, option of the list of departed keys
//! - news: number, list of (number of a holder; then 0 and a loss, 1 aborted, or 2 new blockers)

use std::time::Duration;

use super::{Digest, MOST_BYTES, MOST_ITEMS};
use crate::engine::seam::coordination::Conditions;
use crate::node::bytes::{ByteReader, ByteWriter};
use crate::queue::MOST_DEPARTURES;
use crate::routing::{Routing, Span};
use crate::sync::Arc;
use crate::types::{
    Amendment, Attributes, Key, Loss, Mode, Nanos, OwnerId, Timestamp, Token, Value,
};

/// The receipt of a release is kept for so long if a late copy could end a further hold (I1).
pub(crate) const RELEASE_MEMORY: std::time::Duration = std::time::Duration::from_secs(600);

/// The most bytes of a lease in a reply, without its value.
const LEASE_BYTES: usize = 48;

/// The bytes that a lease with that value counts for. A reply takes no further lease of a key once
/// they add up to [`MOST_BYTES`].
pub(crate) fn size_of_lease(value: Option<&Value>) -> usize {
    LEASE_BYTES + value.map_or(0, Value::len)
}

/// The index of each is its code.
const LOSSES: [Loss; 6] = [
    Loss::Expired,
    Loss::Revoked,
    Loss::Released,
    Loss::SessionOver,
    Loss::MaxHold,
    Loss::Unwatched,
];

/// All that a request for a lease says besides its item.
#[derive(Clone, Debug, Default)]
pub(crate) struct AskOptions {
    pub(crate) conditions: Conditions,
    pub(crate) session: Option<RequestSession>,
}

/// The session of a request. Its owner and its TTL are those of the item.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestSession {
    /// That of its id.
    pub(crate) number: u64,
    /// The time for which it lasts, from the arrival of this copy.
    pub(crate) lasts: Nanos,
    /// Its deadline on the sender's clock. It is not sent.
    pub(crate) until: Timestamp,
}

impl AskOptions {
    /// Whether the grant is a [`NamedHold`].
    pub(crate) fn names_hold(&self) -> bool {
        self.conditions.is_reentrant || self.session.is_some()
    }

    /// `None` for a plain lease.
    #[inline]
    pub(crate) fn of(
        conditions: &Conditions,
        session: Option<RequestSession>,
    ) -> Option<Arc<Self>> {
        (session.is_some() || *conditions != Conditions::default()).then(|| {
            Arc::new(Self {
                conditions: conditions.clone(),
                session,
            })
        })
    }
}

/// A call for a lease, a key or a session. The step of its item is the number of a hold.
///
/// An `order` numbers the changes of a guard's mode, so that no late copy undoes a later change.
#[derive(Clone, Debug)]
pub(crate) enum LeaseOp {
    /// To the mode of the item. It also gives up an upgrade.
    Weaken {
        order: u64,
    },
    /// To the mode of the item. The guard's token stays valid until it has adopted the new one.
    Upgrade {
        order: u64,
        ttl: Nanos,
        waits: bool,
    },
    /// The guard has got the token of the item, in place of its old one.
    Adopt,
    Detach,
    /// The release of a guard that a panic has dropped.
    Fail,
    /// Gives up a request whose reply is missing. Its grant leaves no trace.
    Withdraw,
    /// A release by token. It has the digest of the further holds whose guards are on the
    /// sender's node.
    Release(Digest),
    SetTtl(Nanos),
    Transfer(OwnerId),
    Amend(Amendment),
    SetLimit(Option<u32>),
    Revoke,
    LiftDelay,
    /// The lease that lasts longest.
    Holder,
    /// Those with a higher token than the item. A full reply may lack further ones.
    Holders,
    /// Has the feed of its shard watch the lease (`server/feeds.rs`). If the lease is over, or for
    /// a guard transferred, it has ended in this way.
    Watch(Loss),
    /// Waits for the hints of a feed after the first `seen`. Finds nothing if the feed is over.
    AwaitNews {
        feed: u64,
        seen: u64,
    },
    /// Waits until the longest lease of the key has another token than the item, another owner or
    /// another value.
    AwaitChange(OwnerId, Option<Value>),
    /// The item has the id of a group, a span, and as its step the departures that are known.
    KeepGroup(PartHeartbeat),
    /// Lets the lease enter the part of the group with that number, or else renews it.
    KeepLease(PartHeartbeat, u64),
    /// Takes the lease out of its automatic part for good.
    LeaveGroup,
    /// Like a heartbeat, it is answered with the part that it has reached.
    EndSession {
        unclean: bool,
    },
}

impl LeaseOp {
    pub(crate) fn waits(&self) -> bool {
        self.is_watch() || matches!(self, Self::Upgrade { waits: true, .. })
    }

    /// Whether it only waits for an event.
    pub(crate) fn is_watch(&self) -> bool {
        matches!(self, Self::AwaitNews { .. } | Self::AwaitChange(..))
    }

    pub(crate) fn is_for_group(&self) -> bool {
        matches!(self, Self::KeepGroup(_) | Self::EndSession { .. })
    }
}

/// The arguments of a call that keeps the part of a group (`client/groups.rs`).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PartHeartbeat {
    /// It only checks without one.
    pub(crate) ttl: Option<Duration>,
    /// Otherwise the group is a session's.
    pub(crate) is_automatic: bool,
}

/// A node's part of a group in one shard (`server/sessions.rs`).
#[derive(Clone, Debug)]
pub(crate) struct GroupPart {
    pub(crate) incarnation: u64,
    /// So many leases have left the part, although their guards have not asked for that.
    pub(crate) departures: u64,
    /// The keys of those that the request does not know of, and that may be in the shard. `None` if
    /// they are too many.
    pub(crate) departed: Option<Vec<Key>>,
}

/// A lease in the part of its group. The times count from the arrival of the request.
#[derive(Clone, Debug)]
pub(crate) struct LeaseStanding {
    pub(crate) shard: Span,
    pub(crate) incarnation: u64,
    /// It is not among these.
    pub(crate) departures: u64,
    /// For how long the part lasts.
    pub(crate) lasts: Nanos,
    /// The time until the end of its `max_hold`.
    pub(crate) cap: Option<Nanos>,
}

/// A lease with all its holds.
#[derive(Clone, Debug)]
pub(crate) struct LeaseState {
    pub(crate) token: Token,
    pub(crate) owner: OwnerId,
    pub(crate) mode: Mode,
    /// From the arrival of the request.
    pub(crate) lasts: Nanos,
    /// A guard and a renewal get the default, since they have no use for them.
    pub(crate) attributes: Attributes,
}

/// A grant whose guard has to name its hold.
#[derive(Clone, Debug)]
pub(crate) struct NamedHold {
    pub(crate) number: u64,
    pub(crate) lease: LeaseState,
    /// Set if it is in the part of a group.
    pub(crate) standing: Option<LeaseStanding>,
}

/// The next hints of a feed.
#[derive(Clone, Debug)]
pub(crate) struct FeedNews {
    /// The number of all its hints up to the last of these.
    pub(crate) seen: u64,
    pub(crate) hints: Vec<FeedHint>,
}

/// Says that a holder should ask again. No journal has confirmed it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FeedHint {
    /// The number of its id.
    pub(crate) holder: u64,
    pub(crate) event: HintEvent,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum HintEvent {
    Ended(Loss),
    Aborted,
    NewBlockers,
    /// Another coordinator has moved the deadline of a guard's lease, by its token.
    NewDeadline,
}

/// Why a call has changed nothing, although its lease may be in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseRefusal {
    InSession,
    NoMemory,
}

impl ByteWriter {
    /// Those that the operation lacks.
    pub(in crate::node) fn further_options(&mut self, options: &AskOptions) {
        let conditions = &options.conditions;
        self.option(conditions.max_hold, Self::time);
        self.put([conditions.is_reentrant.into(), conditions.replaces.into()]);
        self.option(conditions.enters, Self::number);
        self.option(options.session, |out, session| {
            out.numbers([session.number, session.lasts.0]);
        });
        self.option(conditions.permits.map(u64::from), Self::number);
        self.value(conditions.value.as_ref());
    }

    #[inline(never)]
    pub(in crate::node) fn lease_op(&mut self, op: &LeaseOp) {
        match *op {
            LeaseOp::Weaken { order } => self.numbers([0, order]),
            LeaseOp::Upgrade { order, ttl, waits } => self.numbers([1, order, ttl.0, waits.into()]),
            LeaseOp::Adopt => self.put([2]),
            LeaseOp::Detach => self.put([3]),
            LeaseOp::Fail => self.put([4]),
            LeaseOp::Withdraw => self.put([5]),
            LeaseOp::Release(guards) => self.numbers([6, guards.0]),
            LeaseOp::SetTtl(ttl) => self.numbers([7, ttl.0]),
            LeaseOp::Transfer(owner) => self.numbers([8, owner.0]),
            LeaseOp::Revoke => self.put([9]),
            LeaseOp::LiftDelay => self.put([10]),
            LeaseOp::Holders => self.put([11]),
            LeaseOp::Holder => self.put([16]),
            LeaseOp::Watch(cause) => {
                self.put([12]);
                self.loss(cause);
            }
            LeaseOp::AwaitNews { feed, seen } => self.numbers([20, feed, seen]),
            LeaseOp::AwaitChange(owner, ref value) => {
                self.numbers([13, owner.0]);
                self.value(value.as_ref());
            }
            LeaseOp::Amend(Amendment::Value(ref value)) => {
                self.put([26]);
                self.value(value.as_ref());
            }
            LeaseOp::Amend(Amendment::KeepPermits(count)) => self.numbers([27, count.into()]),
            LeaseOp::SetLimit(limit) => {
                self.put([28]);
                self.option(limit.map(u64::from), Self::number);
            }
            LeaseOp::KeepGroup(heartbeat) => {
                self.put([14]);
                self.heartbeat(heartbeat);
            }
            LeaseOp::KeepLease(heartbeat, number) => {
                self.put([24]);
                self.heartbeat(heartbeat);
                self.number(number);
            }
            LeaseOp::LeaveGroup => self.put([25]),
            LeaseOp::EndSession { unclean } => self.put([15, unclean.into()]),
        }
    }

    pub(in crate::node) fn lease_state(&mut self, lease: &LeaseState) {
        self.numbers([lease.token.0, lease.owner.0]);
        self.mode(lease.mode, 0);
        self.nanos(lease.lasts);
        self.attributes(&lease.attributes);
    }

    pub(in crate::node) fn granted_hold(&mut self, hold: &NamedHold) {
        self.number(hold.number);
        self.lease_state(&hold.lease);
        self.option(hold.standing.as_ref(), |out, standing| {
            out.any_span(&standing.shard);
            out.put(standing.incarnation.to_le_bytes());
            out.number(standing.departures);
            out.nanos(standing.lasts);
            out.option(standing.cap, Self::nanos);
        });
    }

    fn heartbeat(&mut self, heartbeat: PartHeartbeat) {
        self.option(heartbeat.ttl, Self::time);
        self.put([heartbeat.is_automatic.into()]);
    }

    pub(in crate::node) fn part(&mut self, part: &GroupPart) {
        self.put(part.incarnation.to_le_bytes());
        self.number(part.departures);
        self.option(part.departed.as_deref(), |out, keys| {
            out.list(keys, |out, &key| out.key(key));
        });
    }

    pub(in crate::node) fn news(&mut self, news: &FeedNews) {
        self.number(news.seen);
        self.list(&news.hints, |out, hint| {
            out.number(hint.holder);
            match hint.event {
                HintEvent::Ended(loss) => {
                    out.put([0]);
                    out.loss(loss);
                }
                HintEvent::Aborted => out.put([1]),
                HintEvent::NewBlockers => out.put([2]),
                HintEvent::NewDeadline => out.put([3]),
            }
        });
    }

    pub(in crate::node) fn loss(&mut self, loss: Loss) {
        let code = LOSSES.iter().position(|&own| own == loss);
        self.put([code.unwrap_or_default() as u8]);
    }
}

impl ByteReader<'_> {
    pub(in crate::node) fn further_options(&mut self, options: &mut AskOptions) -> Option<()> {
        options.conditions.max_hold = self.option(Self::time)?;
        options.conditions.is_reentrant = self.is_set()?;
        options.conditions.replaces = self.is_set()?;
        options.conditions.enters = self.option(Self::number)?;
        options.session = self.option(|reader| {
            Some(RequestSession {
                number: reader.number()?,
                lasts: reader.nanos()?,
                until: Timestamp::ZERO,
            })
        })?;
        options.conditions.permits = self.option(Self::permits)?;
        options.conditions.value = self.value()?;
        Some(())
    }

    #[inline(never)]
    pub(in crate::node) fn lease_op(&mut self) -> Option<LeaseOp> {
        Some(match self.take()? {
            [0] => LeaseOp::Weaken {
                order: self.number()?,
            },
            [1] => LeaseOp::Upgrade {
                order: self.number()?,
                ttl: self.nanos()?,
                waits: self.is_set()?,
            },
            [2] => LeaseOp::Adopt,
            [3] => LeaseOp::Detach,
            [4] => LeaseOp::Fail,
            [5] => LeaseOp::Withdraw,
            [6] => LeaseOp::Release(Digest(self.number()?)),
            [7] => LeaseOp::SetTtl(self.nanos()?),
            [8] => LeaseOp::Transfer(OwnerId(self.number()?)),
            [9] => LeaseOp::Revoke,
            [10] => LeaseOp::LiftDelay,
            [11] => LeaseOp::Holders,
            [16] => LeaseOp::Holder,
            [12] => LeaseOp::Watch(self.loss()?),
            [20] => LeaseOp::AwaitNews {
                feed: self.number()?,
                seen: self.number()?,
            },
            [13] => LeaseOp::AwaitChange(OwnerId(self.number()?), self.value()?),
            [26] => LeaseOp::Amend(Amendment::Value(self.value()?)),
            [27] => LeaseOp::Amend(Amendment::KeepPermits(self.permits()?)),
            [28] => LeaseOp::SetLimit(self.option(Self::permits)?),
            [14] => LeaseOp::KeepGroup(self.heartbeat()?),
            [24] => LeaseOp::KeepLease(self.heartbeat()?, self.number()?),
            [25] => LeaseOp::LeaveGroup,
            [15] => LeaseOp::EndSession {
                unclean: self.is_set()?,
            },
            _ => return None,
        })
    }

    fn lease_state(&mut self) -> Option<LeaseState> {
        Some(LeaseState {
            token: self.token()?,
            owner: OwnerId(self.number()?),
            mode: self.mode()?,
            lasts: self.nanos()?,
            attributes: self.attributes()?,
        })
    }

    pub(in crate::node) fn lease_states(&mut self) -> Option<Box<[LeaseState]>> {
        self.at_most(MOST_BYTES.div_ceil(LEASE_BYTES), Self::lease_state)
            .map(Into::into)
    }

    pub(in crate::node) fn granted_hold(&mut self, routing: Routing) -> Option<NamedHold> {
        Some(NamedHold {
            number: self.number()?,
            lease: self.lease_state()?,
            standing: self.option(|reader| {
                Some(LeaseStanding {
                    shard: reader.any_span(routing)?,
                    incarnation: reader.hash()?,
                    departures: reader.number()?,
                    lasts: reader.nanos()?,
                    cap: reader.option(Self::nanos)?,
                })
            })?,
        })
    }

    fn heartbeat(&mut self) -> Option<PartHeartbeat> {
        Some(PartHeartbeat {
            ttl: self.option(Self::time)?,
            is_automatic: self.is_set()?,
        })
    }

    pub(in crate::node) fn part(&mut self) -> Option<GroupPart> {
        Some(GroupPart {
            incarnation: self.hash()?,
            departures: self.number()?,
            departed: self.option(|reader| reader.at_most(MOST_DEPARTURES, Self::key))?,
        })
    }

    pub(in crate::node) fn lease_refusal(&mut self) -> Option<LeaseRefusal> {
        let [code] = self.take()?;
        let all = [LeaseRefusal::InSession, LeaseRefusal::NoMemory];
        all.into_iter().find(|&own| own as u8 == code)
    }

    pub(in crate::node) fn news(&mut self) -> Option<FeedNews> {
        let seen = self.number()?;
        let hints = self.at_most(MOST_ITEMS, |reader| {
            let holder = reader.number()?;
            let event = match reader.take()? {
                [0] => HintEvent::Ended(reader.loss()?),
                [1] => HintEvent::Aborted,
                [2] => HintEvent::NewBlockers,
                [3] => HintEvent::NewDeadline,
                _ => return None,
            };
            Some(FeedHint { holder, event })
        })?;
        Some(FeedNews { seen, hints })
    }

    pub(in crate::node) fn loss(&mut self) -> Option<Loss> {
        let [code] = self.take()?;
        LOSSES.get(usize::from(code)).copied()
    }
}
