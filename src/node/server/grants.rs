//! The verdicts on requests for locks.

use super::serve::{ServedRequest, border_in, done};
use crate::engine::Engine;
use crate::engine::seam::coordination::{Detail, TargetPlace};
use crate::error::AcquireError;
use crate::node::holder_records::{
    LockArguments, LockExtent, Queueing, ShardPiece, Sighting, sight,
};
use crate::node::wire::leases::AskOptions;
use crate::node::wire::waits::WaitTurn;
use crate::node::wire::{LockAsk, OpResult, RequestItem, ShardVerdict};
use crate::queue::LockName;
use crate::routing::ShardState;
use crate::sync::Arc;
use crate::transaction::InSpace;
use crate::types::{FencingToken, HolderId, Key, Token, Value};

impl ServedRequest<'_> {
    /// Asks for the locks of one holder. False if one has to ask a queue, in which it may wait.
    pub(super) fn lock(&mut self, pieces: &[ShardPiece<'_>], ask: &LockAsk) -> bool {
        if let Some(options) = &ask.options {
            for piece in pieces {
                note_outlasting(self.engine, piece.item, options);
                if let Some(session) = &options.session
                    && let Err(error) = self.join_session(piece, session)
                {
                    self.add(piece, refused(error), true);
                    return true;
                }
            }
        }
        let is_back = matches!(
            ask.turn,
            Some(WaitTurn {
                joined: Some(_),
                ..
            })
        );
        if ask.waits && (is_back || self.server.rejoin_windows.has_any()) {
            return false;
        }
        let engine = self.engine;
        let address = self.address(pieces[0].item.id, pieces[0].item.ttl);
        address.ask_free(
            pieces,
            |ShardPiece { item, .. }| {
                (options(item, ask).is_none() && is_key_at_place(engine, item))
                    .then(|| asked(engine, item, ask))
            },
            |piece, token, until| {
                let granted = self.safe_until(OpResult::Lock(None, token), until);
                self.add(piece, ShardVerdict::Done(granted), piece.item.is_lease());
            },
        );
        for piece in pieces {
            if let ShardVerdict::Elsewhere = self.draft.reply.verdicts[piece.index] {
                if ask.waits {
                    return false;
                }
                let asked = asked(engine, piece.item, ask);
                let key = asked.key;
                let mut queueing = Queueing {
                    options: options(piece.item, ask),
                    origin: Some(self.request.id.origin),
                    ..Queueing::default()
                };
                if let Some(turn) = &ask.turn
                    && let LockExtent::InSpace(_) = asked.target
                {
                    queueing.position = self.server.waits.lock().number_of(address.id, turn.since);
                    queueing.piece = self.server.placeholders.order_of(piece.item);
                }
                let answer = address.try_ask(&asked, &queueing);
                self.add_answer(piece, ask, key, answer);
            }
        }
        true
    }

    pub(super) fn add_answer(
        &mut self,
        piece: &ShardPiece<'_>,
        ask: &LockAsk,
        key: Key,
        answer: Result<FencingToken, AcquireError>,
    ) {
        let item = piece.item;
        let mut is_final = item.is_lease();
        let verdict = match (answer, border_in(item, &piece.shard)) {
            (Ok(token), _) if ask.options.as_deref().is_some_and(AskOptions::names_hold) => {
                return self.grant_hold(piece, ask, token.to_token());
            }
            (Ok(token), _) => {
                let is_durable = item.is_lease() && piece.shard.logged().is_some();
                self.granted(item, (key, token.to_token()), is_durable)
            }
            (Err(AcquireError::AcrossShards), Some(border)) => {
                let range = item.target.place.to_span();
                done(Ok(OpResult::Borders(self.server.borders(
                    &range,
                    border,
                    &mut self.room,
                ))))
            }
            (Err(mut error), _) => {
                is_final = true;
                // Of many refusals, the caller gets only the first.
                if let AcquireError::Held { value, .. } = &mut error {
                    let size = value.as_ref().map_or(0, Value::len);
                    value.take_if(|_| size > self.room);
                    self.room = self.room.saturating_sub(size);
                }
                refused(error)
            }
        };
        self.add(piece, verdict, is_final);
    }

    /// Adds the grant of a request that may have entered a lease, or is in a session.
    #[cold]
    fn grant_hold(&mut self, piece: &ShardPiece<'_>, ask: &LockAsk, token: Token) {
        let item = piece.item;
        let engine = self.engine;
        let reentry = piece.reentry(engine);
        let name = reentry.unwrap_or_else(|| engine.transactions().name(item.target.key, token));
        let session = ask.options.as_ref().and_then(|own| own.session);
        let id = session.map(|own| HolderId::new(item.id.owner(), own.number));
        let part = id.and_then(|id| engine.sessions.with_id(id));
        self.judge_lease(piece, |this, horizon| {
            let standing = part.and_then(|part| this.standing(&part, piece, &name, horizon));
            let lease = piece.while_served(|| sight(engine, &name))?;
            Ok(this.found_hold(name.hold, &Sighting { token, ..lease }, standing, horizon))
        });
    }

    fn granted(
        &self,
        item: &RequestItem,
        (asked, token): LockName,
        is_durable: bool,
    ) -> ShardVerdict {
        let key = self.address(item.id, item.ttl).key_of(asked, token);
        // A look at a queue is no change for its journal.
        let _recording = self.engine.record(key);
        let found = OpResult::Lock((key != item.target.key).then(|| Box::new(key)), token);
        let transactions = self.engine.transactions().in_part();
        match transactions.durable_if(is_durable).owned_until(key, token) {
            Ok(until) => ShardVerdict::Done(self.safe_until(found, until)),
            // The retry finds out why.
            Err(_) => ShardVerdict::Later,
        }
    }
}

/// Keeps the name of a key that may stay blocked or held when the record with that name is gone.
fn note_outlasting(engine: &Engine, item: &RequestItem, options: &AskOptions) {
    let conditions = &options.conditions;
    let may_block = !(conditions.min_hold.is_zero() && conditions.lock_delay.is_zero());
    if (may_block || conditions.enters.is_some())
        && let (Detail::Name(name), TargetPlace::Slot(_)) =
            (&item.target.detail, &item.target.place)
        && engine.keeps_told_names()
    {
        let names = &engine.node_state().names;
        names.lock().note_outlasting(item.target.key, name);
    }
}

/// The options of a lease, if the request is its first one and has any.
pub(super) fn options(item: &RequestItem, ask: &LockAsk) -> Option<AskOptions> {
    let options = ask.options.as_deref().cloned();
    options.filter(|_| item.token == Token::NONE)
}

/// Whether the item is a key, which this node routes to the place that the item names.
#[inline]
fn is_key_at_place(engine: &Engine, item: &RequestItem) -> bool {
    let routes = engine.node().routes;
    match (&item.target.place, &item.target.detail) {
        (_, Detail::InSpace(_)) => false,
        (TargetPlace::Key(place), Detail::Name(name)) if routes.needs_name(item.target.key) => {
            Arc::ptr_eq(place, name) || place == name
        }
        (place, _) => {
            routes.at(item.target.key, None, |position| position == place.start()) == Some(true)
        }
    }
}

#[cfg_attr(not(debug_assertions), inline(always))]
pub(super) fn asked(engine: &Engine, item: &RequestItem, ask: &LockAsk) -> LockArguments {
    let mut key = item.target.key;
    let target = match &item.target.detail {
        Detail::Name(name) if engine.shards().wants_name_of(key) => {
            LockExtent::Named(Arc::clone(name))
        }
        Detail::Name(name) if engine.keeps_told_names() => LockExtent::Told(Arc::clone(name)),
        Detail::Name(_) | Detail::None => LockExtent::Nameless,
        Detail::InSpace(bounds) => {
            let place;
            (key, place) = InSpace::of(engine, bounds);
            LockExtent::InSpace(place)
        }
    };
    LockArguments {
        key,
        target,
        mode: item.mode,
        step: item.step,
        age: ask.age,
        upgrades: FencingToken::new(item.token.0).ok(),
        kind: item.kind,
    }
}

/// The verdict on a request for a lock that has failed.
pub(super) fn refused(error: AcquireError) -> ShardVerdict {
    match error {
        AcquireError::NotServed {
            state: ShardState::Unrouted,
            ..
        } => done(Err(AcquireError::Unroutable)),
        AcquireError::NotServed { .. }
        | AcquireError::Moved { .. }
        | AcquireError::AuthorityLost
        | AcquireError::TokensNotReserved { .. }
        | AcquireError::Closed
        // The shard has split just now.
        | AcquireError::AcrossShards
        // An earlier request of the holder still waits, and its rollback is on its way.
        | AcquireError::TimedOut => ShardVerdict::Later,
        error => done(Err(error)),
    }
}
