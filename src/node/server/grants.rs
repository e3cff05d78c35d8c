//! The verdicts on requests for locks.

use super::serve::{Serving, border_in, done};
use crate::engine::Engine;
use crate::engine::seam::coordination::{Conditions, Detail, Place};
use crate::error::AcquireError;
use crate::node::holders::{Asked, Piece, Queueing, Target};
use crate::node::lock::PartLock;
use crate::node::wire::waits::Turn;
use crate::node::wire::{Ask, Found, Item, Verdict};
use crate::routing::ShardState;
use crate::sync::Arc;
use crate::transaction::InSpace;
use crate::types::{FencingToken, Key, Token};

impl Serving<'_> {
    /// Asks for the locks of one holder. False if one has to ask a queue, in which it may wait.
    pub(super) fn lock(&mut self, pieces: &[Piece<'_>], ask: &Ask) -> bool {
        let is_back = matches!(
            ask.turn,
            Some(Turn {
                joined: Some(_),
                ..
            })
        );
        if ask.waits && (is_back || self.server.gatherings.has_any()) {
            return false;
        }
        let engine = self.engine;
        let address = self.address(pieces[0].item.id, pieces[0].item.ttl);
        address.ask_free(
            pieces,
            |Piece { item, .. }| {
                (conditions(item, ask).is_none() && is_key_at_place(engine, item))
                    .then(|| asked(engine, item, ask))
            },
            |piece, token, until| {
                let granted = self.safe_until(Found::Lock(None, token), until);
                self.add(piece, Verdict::Done(granted), ask.lease.is_some());
            },
        );
        for piece in pieces {
            if let Verdict::Elsewhere = self.draft.reply.verdicts[piece.index] {
                if ask.waits {
                    return false;
                }
                let asked = asked(engine, piece.item, ask);
                let key = asked.key;
                let mut queueing = Queueing {
                    conditions: conditions(piece.item, ask),
                    ..Queueing::default()
                };
                if let Some(turn) = &ask.turn
                    && let Target::InSpace(_) = asked.target
                {
                    queueing.position = self.server.waits.lock().number_of(address.id, turn.since);
                    queueing.piece = self.server.placeholders.order_of(piece.item);
                }
                let answer = PartLock::new(address, asked).try_slow(Some(&queueing));
                self.add_answer(piece, ask, key, answer);
            }
        }
        true
    }

    pub(super) fn add_answer(
        &mut self,
        piece: &Piece<'_>,
        ask: &Ask,
        key: Key,
        answer: Result<FencingToken, AcquireError>,
    ) {
        let item = piece.item;
        let mut is_final = ask.lease.is_some();
        let verdict = match (answer, border_in(item, &piece.shard)) {
            (Ok(token), _) => self.granted(item, key, token.to_token()),
            (Err(AcquireError::AcrossShards), Some(border)) => {
                let range = item.target.place.to_span();
                done(Ok(Found::Borders(self.server.borders(
                    &range,
                    border,
                    &mut self.room,
                ))))
            }
            (Err(error), _) => {
                is_final = true;
                refused(error)
            }
        };
        self.add(piece, verdict, is_final);
    }

    fn granted(&self, item: &Item, asked: Key, token: Token) -> Verdict {
        let key = self.address(item.id, item.ttl).key_of(asked, token);
        // A look at a queue is no change for its journal.
        let _recording = self.engine.record(key);
        let found = Found::Lock((key != item.target.key).then(|| Box::new(key)), token);
        match self.engine.transactions().in_part().owned_until(key, token) {
            Ok(until) => Verdict::Done(self.safe_until(found, until)),
            // The repeat finds out why.
            Err(_) => Verdict::Later,
        }
    }
}

/// The options of a lease, if the request is its first one and has any.
pub(super) fn conditions(item: &Item, ask: &Ask) -> Option<Conditions> {
    ask.lease
        .filter(|own| *own != Conditions::default() && item.token == Token::NONE)
}

/// Whether the item is a key, which this node routes to the place that the item names.
#[inline]
fn is_key_at_place(engine: &Engine, item: &Item) -> bool {
    let routes = engine.node().routes;
    match (&item.target.place, &item.target.detail) {
        (_, Detail::InSpace(_)) => false,
        (Place::Key(place), Detail::Name(name)) if routes.needs_name(item.target.key) => {
            Arc::ptr_eq(place, name) || place == name
        }
        (place, _) => {
            routes.at(item.target.key, None, |position| position == place.start()) == Some(true)
        }
    }
}

#[inline]
pub(super) fn asked(engine: &Engine, item: &Item, ask: &Ask) -> Asked {
    let mut key = item.target.key;
    let target = match &item.target.detail {
        Detail::Name(name) if engine.shards().wants_name_of(key) => {
            Target::Shared(Arc::clone(name))
        }
        Detail::Name(_) | Detail::None => Target::Nameless,
        Detail::InSpace(bounds) => {
            let place;
            (key, place) = InSpace::of(engine, bounds);
            Target::InSpace(place)
        }
    };
    Asked {
        key,
        target,
        mode: item.mode,
        step: item.step,
        age: ask.age,
        max_hold: None,
        upgrades: FencingToken::new(item.token.0).ok(),
        succeeds: None,
        is_provisional: ask.lease.is_none(),
    }
}

/// The verdict on a request for a lock that has failed.
fn refused(error: AcquireError) -> Verdict {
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
        | AcquireError::TimedOut => Verdict::Later,
        error => done(Err(error)),
    }
}
