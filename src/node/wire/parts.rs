//! The parts of a coordinator's messages. `bytes.rs` has the compact forms. No string shares bytes
//! with the one before. A flag is a byte, 0 or 1.
//!
//! - operation: 0 lock, flag "waits", option of age, option of (least token, lock-delay, minimum
//!   hold); 1 confirm, option of TTL; 2 prepare; 3 commit; 4 abort; 5 roll back, two steps; 10 a
//!   search (`waits.rs`); 12 keep a place, step, flag "waits"; 13 a call for a lease (`leases.rs`)
//! - detail: 0; 1 and a name; 2, the name of a space as a key, start, option of end, flag "numeric"
//! - routes: list of spans, list of (span, leader `u64`)
//! - result: 0; 1 a lock; 4 a feed; 5 its news; 6 a token in eight bytes; 7 a list of borders; 8 a
//!   graph; 9 a hold; 10 a list of leases; 11 a refusal; 12 a loss; 13 a digest in eight bytes; or
//!   from 16 on an error with its fields, see [`ByteWriter::refusal`]
//! - span: 0 and two slots as `u64`; 1 and one key; 2 and two keys

use std::ops::Bound;

use super::leases::AskOptions;
use super::{AnnouncedRoutes, Borders, LockAsk, MOST_ITEMS, OpResult, RequestOp};
use crate::engine::seam::coordination::{Conditions, Detail, RangeInSpace};
use crate::error::AcquireError;
use crate::node::bytes::{ByteReader, ByteWriter};
use crate::routing::{Routing, Span};
use crate::sync::Arc;
use crate::types::{FencingToken, Interval, OwnerId, Token};

/// A list gets room for so many items before they are read. Its stated length may be false.
const MOST_RESERVED: usize = 64;

impl ByteWriter {
    #[inline]
    pub(in crate::node) fn numbers<const N: usize>(&mut self, numbers: [u64; N]) {
        for number in numbers {
            self.number(number);
        }
    }

    pub(in crate::node) fn any_span(&mut self, span: &Span) {
        if let Some(slots) = span.as_slots() {
            return self.numbers([0, slots.start.into(), slots.end.into()]);
        }
        let is_one_key = span.end().strip_prefix(span.start()) == Some(&[0]);
        self.put([if is_one_key { 1 } else { 2 }]);
        self.whole_string(span.start());
        if !is_one_key {
            self.whole_string(span.end());
        }
    }

    pub(in crate::node) fn operation(&mut self, op: &RequestOp) {
        match op {
            RequestOp::Lock(ask) => {
                self.put([0, ask.waits.into()]);
                self.option(ask.age, Self::number);
                let conditions = ask.options.as_ref().map(|options| &options.conditions);
                self.option(conditions, |out, conditions| {
                    out.token(conditions.at_least);
                    out.time(conditions.lock_delay);
                    out.time(conditions.min_hold);
                });
            }
            RequestOp::Confirm(ttl) => {
                self.put([1]);
                self.option(*ttl, Self::time);
            }
            RequestOp::Prepare => self.put([2]),
            RequestOp::Commit => self.put([3]),
            RequestOp::UnawaitedCommit => self.put([6]),
            RequestOp::Abort => self.put([4]),
            RequestOp::Rollback(steps) => self.numbers([5, steps.start, steps.end]),
            RequestOp::Search(search) => {
                self.put([10]);
                self.search(search);
            }
            RequestOp::Lease(op) => {
                self.put([13]);
                self.lease_op(op);
            }
            RequestOp::KeepPlace { since, waits } => self.numbers([12, *since, (*waits).into()]),
        }
    }

    #[cold]
    fn refusal(&mut self, error: &AcquireError) {
        use crate::engine::ticks::nanos;
        match *error {
            AcquireError::Held {
                owner,
                token,
                remaining,
                ref value,
            } => {
                self.numbers([16, owner.0, token.get(), nanos(remaining).0]);
                self.value(value.as_ref());
            }
            AcquireError::PermitCount { count, of } => self.numbers([36, count.into(), of.into()]),
            AcquireError::Delayed { remaining } => self.numbers([17, nanos(remaining).0]),
            AcquireError::Lapsed { token } => self.numbers([18, token.get()]),
            AcquireError::Aborted { by } => {
                self.put([19]);
                self.owner(by);
            }
            AcquireError::TooYoung { older } => self.numbers([20, older.0]),
            AcquireError::Deadlock { ref cycle } => {
                self.put([21]);
                self.cycle(cycle);
            }
            AcquireError::TtlTooShort { ttl, min } => {
                self.numbers([22, nanos(ttl).0, nanos(min).0]);
            }
            AcquireError::TtlTooLong { ttl, max } => self.numbers([23, nanos(ttl).0, nanos(max).0]),
            AcquireError::CapacityExceeded { capacity } => self.numbers([24, capacity as u64]),
            AcquireError::QueueFull { limit } => self.numbers([25, limit as u64]),
            AcquireError::ShardFull { limit } => self.numbers([26, limit as u64]),
            AcquireError::TokensExhausted { wanted } => self.numbers([27, wanted]),
            AcquireError::EpochExhausted { epoch } => self.numbers([28, epoch]),
            AcquireError::NotInSpace => self.put([29]),
            AcquireError::Prepared => self.put([30]),
            AcquireError::Unroutable => self.put([31]),
            AcquireError::Overloaded => self.put([33]),
            AcquireError::SessionOver => self.put([34]),
            AcquireError::DiskFull => self.put([35]),
            // The coordinator finds the other errors itself, or is told to try later.
            _ => self.put([32]),
        }
    }

    pub(in crate::node) fn detail(&mut self, detail: &Detail) {
        match detail {
            Detail::None => self.put([0]),
            Detail::Name(name) => {
                self.put([1]);
                self.whole_string(name);
            }
            Detail::InSpace(bounds) => {
                self.put([2]);
                self.key(bounds.space);
                self.whole_string(
                    bounds
                        .interval
                        .start
                        .bytes(&mut [0; 16])
                        .unwrap_or_default(),
                );
                self.option(bounds.interval.end.bytes(&mut [0; 16]), Self::whole_string);
                self.put([bounds.is_numeric.into()]);
            }
        }
    }

    pub(in crate::node) fn routes(&mut self, routes: &AnnouncedRoutes) {
        debug_assert!(
            routes.serves.len().max(routes.leaders.len()) <= MOST_ITEMS,
            "a receiver accepts that many spans"
        );
        self.list(&routes.serves, Self::any_span);
        self.list(&routes.leaders, |out, (span, leader)| {
            out.any_span(span);
            out.number(*leader);
        });
    }

    pub(in crate::node) fn borders(&mut self, borders: &Borders) {
        self.list(borders, |out, border| out.whole_string(border));
    }

    pub(in crate::node) fn result(&mut self, result: &Result<OpResult, Box<AcquireError>>) {
        match result {
            Ok(OpResult::Nothing) => self.put([0]),
            Ok(OpResult::Lock(Some(key), token)) => {
                self.put([1]);
                self.lock((**key, *token));
            }
            Ok(OpResult::Lock(None, token)) => {
                self.put([6]);
                self.put(token.0.to_le_bytes());
            }
            Ok(OpResult::Borders(borders)) => {
                self.put([7]);
                self.borders(borders);
            }
            Ok(OpResult::Graph(graph)) => {
                self.put([8]);
                self.graph(graph);
            }
            Ok(OpResult::Hold(hold)) => {
                self.put([9]);
                self.granted_hold(hold);
            }
            Ok(OpResult::Leases(leases)) => {
                self.put([10]);
                self.list(leases, Self::lease_state);
            }
            Ok(OpResult::Refused(refusal)) => self.put([11, *refusal as u8]),
            Ok(OpResult::Loss(loss)) => {
                self.put([12]);
                self.loss(*loss);
            }
            Ok(OpResult::Feed(feed)) => self.numbers([4, *feed]),
            Ok(OpResult::News(news)) => {
                self.put([5]);
                self.news(news);
            }
            Ok(OpResult::Part(part)) => {
                self.put([13]);
                self.part(part);
            }
            Err(error) => self.refusal(error),
        }
    }
}

impl ByteReader<'_> {
    pub(in crate::node) fn is_set(&mut self) -> Option<bool> {
        Some(self.option(|_| Some(()))?.is_some())
    }

    fn size(&mut self) -> Option<usize> {
        Some(self.number()?.try_into().unwrap_or(usize::MAX))
    }

    pub(in crate::node) fn at_most<T>(
        &mut self,
        most: usize,
        mut read: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        let count = self.count(most)?;
        let mut list = Vec::with_capacity(count.min(MOST_RESERVED));
        for _ in 0..count {
            list.push(read(self)?);
        }
        Some(list)
    }

    pub(in crate::node) fn any_span(&mut self, routing: Routing) -> Option<Span> {
        let span = match self.take()? {
            [0] => Span::slots(self.number()?.try_into().ok()?..self.number()?.try_into().ok()?),
            [1] => Routing::Ranges.span_at(self.whole_string()?),
            [2] => Span::keys(self.whole_string()?, self.whole_string()?),
            _ => return None,
        };
        routing.check(&span).is_ok().then_some(span)
    }

    #[inline]
    fn ask(&mut self) -> Option<LockAsk> {
        let waits = self.is_set()?;
        let age = self.option(Self::number)?;
        let conditions = self.option(|reader| {
            Some(Conditions {
                at_least: Token(reader.number()?),
                lock_delay: reader.time()?,
                min_hold: reader.time()?,
                ..Conditions::default()
            })
        })?;
        Some(LockAsk {
            waits,
            age,
            options: conditions.and_then(|conditions| AskOptions::of(&conditions, None)),
            turn: None,
        })
    }

    pub(in crate::node) fn operation(&mut self, routing: Routing) -> Option<RequestOp> {
        Some(match self.take()? {
            [0] => RequestOp::Lock(self.ask()?),
            [1] => RequestOp::Confirm(self.option(Self::time)?),
            [2] => RequestOp::Prepare,
            [3] => RequestOp::Commit,
            [6] => RequestOp::UnawaitedCommit,
            [4] => RequestOp::Abort,
            [5] => RequestOp::Rollback(self.number()?..self.number()?),
            [10] => RequestOp::Search(Arc::new(self.search(routing)?)),
            [12] => RequestOp::KeepPlace {
                since: self.number()?,
                waits: self.is_set()?,
            },
            [13] => RequestOp::Lease(self.lease_op()?),
            _ => return None,
        })
    }

    pub(in crate::node) fn detail(&mut self) -> Option<Detail> {
        Some(match self.take()? {
            [0] => Detail::None,
            [1] => Detail::Name(self.whole_string()?.into()),
            [2] => {
                let space = self.key()?;
                let start = Bound::Included(self.whole_string()?);
                let end = self
                    .option(Self::whole_string)?
                    .map_or(Bound::Unbounded, Bound::Excluded);
                let interval = Interval::of_bytes(start, end);
                let is_numeric = self.is_set()?;
                let is_valid =
                    !interval.is_empty() && (!is_numeric || interval.as_numbers().is_some());
                if !is_valid {
                    return None;
                }
                Detail::InSpace(Arc::new(RangeInSpace {
                    space,
                    interval,
                    is_numeric,
                    is_position: false,
                }))
            }
            _ => return None,
        })
    }

    #[cold]
    fn refusal(&mut self, code: u8) -> Option<AcquireError> {
        Some(match code {
            16 => AcquireError::Held {
                owner: OwnerId(self.number()?),
                token: FencingToken::granted(self.token()?),
                remaining: self.time()?,
                value: self.value()?,
            },
            17 => AcquireError::Delayed {
                remaining: self.time()?,
            },
            18 => AcquireError::Lapsed {
                token: FencingToken::granted(self.token()?),
            },
            19 => AcquireError::Aborted { by: self.owner()? },
            20 => AcquireError::TooYoung {
                older: OwnerId(self.number()?),
            },
            21 => AcquireError::Deadlock {
                cycle: Box::new(self.cycle()?),
            },
            22 => AcquireError::TtlTooShort {
                ttl: self.time()?,
                min: self.time()?,
            },
            23 => AcquireError::TtlTooLong {
                ttl: self.time()?,
                max: self.time()?,
            },
            24 => AcquireError::CapacityExceeded {
                capacity: self.size()?,
            },
            25 => AcquireError::QueueFull {
                limit: self.size()?,
            },
            26 => AcquireError::ShardFull {
                limit: self.size()?,
            },
            27 => AcquireError::TokensExhausted {
                wanted: self.number()?,
            },
            28 => AcquireError::EpochExhausted {
                epoch: self.number()?,
            },
            29 => AcquireError::NotInSpace,
            30 => AcquireError::Prepared,
            31 => AcquireError::Unroutable,
            32 => AcquireError::Unanswered,
            33 => AcquireError::Overloaded,
            34 => AcquireError::SessionOver,
            35 => AcquireError::DiskFull,
            36 => AcquireError::PermitCount {
                count: self.permits()?,
                of: self.permits()?,
            },
            _ => return None,
        })
    }

    pub(in crate::node) fn routes(&mut self, routing: Routing) -> Option<Box<AnnouncedRoutes>> {
        Some(Box::new(AnnouncedRoutes {
            wants_names: false,
            serves: self.at_most(MOST_ITEMS, |reader| reader.any_span(routing))?,
            leaders: self.at_most(MOST_ITEMS, |reader| {
                Some((reader.any_span(routing)?, reader.number()?))
            })?,
        }))
    }

    /// The length of a list.
    #[inline]
    pub(in crate::node) fn count(&mut self, most: usize) -> Option<usize> {
        self.size().filter(|&count| count <= most)
    }

    /// A key, or the four bytes of a slot.
    fn border(&mut self, routing: Routing) -> Option<Box<[u8]>> {
        let border = self.whole_string()?;
        (routing == Routing::Ranges || border.len() == size_of::<u32>()).then(|| border.into())
    }

    pub(in crate::node) fn borders(&mut self, routing: Routing) -> Option<Borders> {
        self.at_most(MOST_ITEMS, |reader| reader.border(routing))
            .map(Into::into)
    }

    pub(in crate::node) fn token_or_none(&mut self) -> Option<Token> {
        self.number()
            .filter(|&token| token <= FencingToken::MAX.get())
            .map(Token)
    }

    #[inline]
    pub(in crate::node) fn result(
        &mut self,
        routing: Routing,
    ) -> Option<Result<OpResult, Box<AcquireError>>> {
        Some(match self.take()? {
            [0] => Ok(OpResult::Nothing),
            [1] => Ok(OpResult::Lock(Some(Box::new(self.key()?)), self.token()?)),
            [6] => Ok(OpResult::Lock(
                None,
                FencingToken::new(self.hash()?).ok()?.to_token(),
            )),
            [4] => Ok(OpResult::Feed(self.number()?)),
            [5] => Ok(OpResult::News(Box::new(self.news()?))),
            [7] => Ok(OpResult::Borders(self.borders(routing)?)),
            [8] => Ok(OpResult::Graph(Box::new(self.graph(routing)?))),
            [9] => Ok(OpResult::Hold(Box::new(self.granted_hold(routing)?))),
            [10] => Ok(OpResult::Leases(self.lease_states()?)),
            [11] => Ok(OpResult::Refused(self.lease_refusal()?)),
            [12] => Ok(OpResult::Loss(self.loss()?)),
            [13] => Ok(OpResult::Part(Box::new(self.part()?))),
            [code] => Err(Box::new(self.refusal(code)?)),
        })
    }
}
