//! For unit tests and models: the calls that the server makes for a coordinator's transaction.

#[cfg(tenure_shuttle)]
mod modelled;

use std::ops::Bound::{Excluded, Included};
use std::ops::Range;
use std::time::Duration;

use super::{Addressee, LockArguments, LockExtent, Queueing, ShardPiece};
use crate::engine::Engine;
use crate::engine::seam::coordination::{self, Detail, RangeInSpace, TargetPlace};
use crate::error::{AcquireError, TransactionError};
use crate::node::stored_record::HolderKind;
use crate::node::wire::{LinkRequest, LinkRequestId, RequestItem, RequestOp};
use crate::routing::Span;
use crate::transaction::InSpace;
use crate::transaction::handler::moved;
use crate::types::{FencingToken, HolderId, Interval, Key, Mode, ToKey};

/// A lock as its coordinator names it.
pub(crate) type RemoteLock = (Key, FencingToken);

/// A transaction whose coordinator is the test.
#[derive(Clone, Copy)]
pub(crate) struct ModelledTransaction<'a> {
    address: Addressee<'a>,
    step: u64,
}

impl<'a> ModelledTransaction<'a> {
    pub(crate) fn new(engine: &'a Engine, id: HolderId, ttl: Duration) -> Self {
        let holders = &engine.node_state().holders;
        let address = Addressee {
            engine,
            holders,
            id,
            ttl,
        };
        Self { address, step: 1 }
    }

    fn asked(self, key: Key, target: LockExtent, mode: Mode) -> LockArguments {
        LockArguments {
            key,
            target,
            mode,
            step: self.step,
            age: None,
            upgrades: None,
            // Unlike that of a transaction, its grant is in the next delta.
            kind: HolderKind::Set,
        }
    }

    fn try_ask(self, asked: &LockArguments) -> Result<RemoteLock, AcquireError> {
        let token = self.address.try_ask(asked, &Queueing::default())?;
        Ok((asked.key, token))
    }

    pub(crate) fn try_lock(self, key: u64, mode: Mode) -> Result<RemoteLock, AcquireError> {
        let key = key.to_key(&self.address.engine.seed);
        self.try_ask(&self.asked(key, LockExtent::Nameless, mode))
    }

    pub(crate) fn try_lock_range(
        self,
        range: Range<u64>,
        mode: Mode,
    ) -> Result<RemoteLock, AcquireError> {
        let engine = self.address.engine;
        let bounds = RangeInSpace {
            space: "index".to_key(&engine.seed),
            interval: Interval::of_numbers(Included(range.start), Excluded(range.end)),
            is_numeric: true,
            is_position: false,
        };
        let (key, place) = InSpace::of(engine, &bounds);
        self.try_ask(&self.asked(key, LockExtent::InSpace(place), mode))
    }

    #[cfg(not(tenure_shuttle))]
    pub(crate) fn prepare(self, locks: &[(&Span, RemoteLock)]) -> Result<(), TransactionError> {
        self.call(&RequestOp::Prepare, locks)
    }

    pub(crate) fn abort(self, locks: &[(&Span, RemoteLock)]) -> Result<(), TransactionError> {
        self.call(&RequestOp::Abort, locks)
    }

    fn item(self, span: &Span, (key, token): RemoteLock) -> RequestItem {
        RequestItem {
            id: self.address.id,
            kind: HolderKind::Transaction,
            ttl: self.address.ttl,
            target: coordination::CoordinatedTarget {
                key,
                place: TargetPlace::of(span.clone()),
                detail: Detail::None,
            },
            step: self.step,
            mode: Mode::Exclusive,
            token: token.to_token(),
            needs_step: false,
            names_hold: false,
            is_by_token: false,
            seen: None,
        }
    }

    /// Makes a call for the part of each lock that is in its span, which has to be in one shard.
    /// `Moved` says that the coordinator would ask again.
    fn call(self, op: &RequestOp, locks: &[(&Span, RemoteLock)]) -> Result<(), TransactionError> {
        let items: Vec<_> = locks
            .iter()
            .map(|&(span, lock)| self.item(span, lock))
            .collect();
        let request = LinkRequest {
            id: LinkRequestId::default(),
            expected: None,
            op,
            earlier: None,
            items: &items.iter().collect::<Vec<_>>(),
            summaries: &[],
        };
        let mut pieces = vec![];
        let mut routed = Ok(());
        for (index, item) in items.iter().enumerate() {
            match self.address.holders.shard_at(item.target.place.start()) {
                Some(shard) => pieces.push(ShardPiece { item, index, shard }),
                None => routed = Err(moved(item.target.key, item.token)),
            }
        }
        if !pieces.is_empty() {
            for finding in self.address.by_name(&request, &pieces) {
                finding?;
            }
        }
        routed
    }
}
