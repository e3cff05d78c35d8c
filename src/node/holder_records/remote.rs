//! For unit tests and models: the calls that the server makes for a coordinator's transaction.

use std::ops::Range;
use std::time::Duration;

use super::{Address, Asked, Piece, Queueing, Target};
use crate::engine::Engine;
use crate::engine::seam::coordination::{self, Bounds, Detail, Place};
use crate::error::{AcquireError, TransactionError};
use crate::node::wire::{Item, Op, Request, RequestId};
use crate::routing::Span;
use crate::transaction::InSpace;
use crate::transaction::handler::moved;
use crate::types::{FencingToken, HolderId, Interval, Key, Mode, ToKey};

/// A lock as its coordinator names it.
pub(crate) type Held = (Key, FencingToken);

/// A transaction whose coordinator is the test.
#[derive(Clone, Copy)]
pub(crate) struct Remote<'a> {
    address: Address<'a>,
    step: u64,
}

impl<'a> Remote<'a> {
    pub(crate) fn new(engine: &'a Engine, id: HolderId, ttl: Duration) -> Self {
        let holders = &engine.node_state().holders;
        let address = Address {
            engine,
            holders,
            id,
            ttl,
        };
        Self { address, step: 1 }
    }

    fn asked(self, key: Key, target: Target, mode: Mode) -> Asked {
        Asked {
            key,
            target,
            mode,
            step: self.step,
            age: None,
            upgrades: None,
            is_provisional: false,
        }
    }

    fn try_ask(self, asked: &Asked) -> Result<Held, AcquireError> {
        let token = self.address.try_ask(asked, &Queueing::default())?;
        Ok((asked.key, token))
    }

    pub(crate) fn try_lock(self, key: u64, mode: Mode) -> Result<Held, AcquireError> {
        let key = key.to_key(&self.address.engine.seed);
        self.try_ask(&self.asked(key, Target::Nameless, mode))
    }

    pub(crate) fn try_lock_range(
        self,
        range: Range<u64>,
        mode: Mode,
    ) -> Result<Held, AcquireError> {
        use std::ops::Bound::{Excluded, Included};
        let engine = self.address.engine;
        let bounds = Bounds {
            space: "index".to_key(&engine.seed),
            interval: Interval::of_numbers(Included(range.start), Excluded(range.end)),
            is_numeric: true,
        };
        let (key, place) = InSpace::of(engine, &bounds);
        self.try_ask(&self.asked(key, Target::InSpace(place), mode))
    }

    pub(crate) fn prepare(self, span: &Span, lock: Held) -> Result<(), TransactionError> {
        self.call(&Op::Prepare, span, lock)
    }

    pub(crate) fn abort(self, span: &Span, lock: Held) -> Result<(), TransactionError> {
        self.call(&Op::Abort, span, lock)
    }

    /// Makes a call for the part of a lock that is in the span, which has to be in one shard.
    /// `Moved` says that the coordinator would ask again.
    fn call(self, op: &Op, span: &Span, lock: Held) -> Result<(), TransactionError> {
        let (key, token) = (lock.0, lock.1.to_token());
        let shard = self.address.holders.shard_at(span.start());
        let item = Item {
            id: self.address.id,
            ttl: self.address.ttl,
            target: coordination::Target {
                key,
                place: Place::of(span.clone()),
                detail: Detail::None,
            },
            step: self.step,
            mode: Mode::Exclusive,
            token,
            needs_step: false,
            names_hold: false,
            is_by_token: false,
            seen: None,
        };
        let request = Request {
            id: RequestId {
                origin: 0,
                call: 0,
                number: 0,
            },
            expected: None,
            asks_leader: false,
            is_retry: false,
            label: None,
            op,
            earlier: None,
            items: &[&item],
            summaries: &[],
        };
        let piece = Piece {
            item: &item,
            index: 0,
            shard: shard.ok_or(moved(key, token))?,
        };
        self.address.by_name(&request, &[piece])[0].map(drop)
    }
}
