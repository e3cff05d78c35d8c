//! One step of a holder on one shard. A holder may have millions, and keeps them for long. So this
//! has only what differs among them, and makes a [`RequestItem`] for each call.

use std::time::Duration;

use crate::engine::seam::coordination::{CoordinatedTarget, Detail, RangeInSpace, TargetPlace};
use crate::node::client::calls::ItemOutcome;
use crate::node::stored_record::HolderKind;
use crate::node::wire::{LastAnswer, OpResult, RequestItem};
use crate::sync::Arc;
use crate::types::{HolderId, Key, Mode, Timestamp, Token};

/// What all items of a holder have in common.
#[derive(Clone, Copy)]
pub(crate) struct ItemHead {
    pub(crate) id: HolderId,
    pub(crate) ttl: Duration,
    pub(crate) kind: HolderKind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    /// It has no answer yet, and no token.
    Asked,
    OnShard,
    /// An empty range excludes nothing, and no shard would take it along.
    Empty,
    /// Or a request that was divided into pieces.
    Unlocked,
}

/// A key without its alignment, which would pad a lock and all that has one.
#[derive(Clone, Copy)]
#[repr(C, packed(8))]
struct PackedKey(Key);

/// A [`CoordinatedTarget`] without the key of its lock.
enum Site {
    /// With the name, if the node is to know that.
    Slot([u8; 4], Option<Arc<[u8]>>),
    Key {
        position: Arc<[u8]>,
        is_name: bool,
    },
    /// In a space. A shard may give a range another key than the caller's.
    Other(Box<CoordinatedTarget>),
}

impl Site {
    fn of(target: &CoordinatedTarget) -> Self {
        match (&target.place, &target.detail) {
            (TargetPlace::Slot(slot), Detail::None) => Self::Slot(*slot, None),
            (TargetPlace::Slot(slot), Detail::Name(name)) => {
                Self::Slot(*slot, Some(Arc::clone(name)))
            }
            (TargetPlace::Key(position), Detail::None) => Self::Key {
                position: Arc::clone(position),
                is_name: false,
            },
            (TargetPlace::Key(position), Detail::Name(name))
                if Arc::ptr_eq(position, name) || position == name =>
            {
                Self::Key {
                    position: Arc::clone(position),
                    is_name: true,
                }
            }
            _ => Self::Other(Box::new(target.clone())),
        }
    }
}

/// See the head of this file.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct StepLock {
    key: PackedKey,
    site: Site,
    /// Or the number of a hold, if it `names_hold`.
    pub(crate) step: u64,
    /// The first step of its request.
    pub(crate) grant: u64,
    /// The mode of this step.
    pub(crate) asked_mode: Mode,
    /// With those of the key's earlier steps.
    pub(crate) mode: Mode,
    /// The token that this step has got.
    pub(crate) token: Token,
    /// That token, or the one of an upgrade that was rolled back. A resource may have seen it.
    pub(crate) newest: Token,
    pub(crate) until: Timestamp,
    /// Calls with a higher number have begun after `until` was set.
    noted: u64,
    /// It has no token if no summary can stand for the lock.
    seen: LastAnswer,
    pub(super) presence: Presence,
    /// It belongs to the first grant of its key.
    pub(super) is_first: bool,
    /// A failover may still lose it.
    pub(crate) is_provisional: bool,
    /// These two are those of its item.
    pub(crate) names_hold: bool,
    pub(crate) is_by_token: bool,
}

const UNSEEN: LastAnswer = LastAnswer {
    node: 0,
    token: Token::NONE,
};

impl StepLock {
    /// The note of a request that is about to be sent.
    #[inline]
    pub(super) fn asked(item: &RequestItem) -> Self {
        Self {
            key: PackedKey(item.target.key),
            site: Site::of(&item.target),
            step: item.step,
            grant: item.step,
            asked_mode: item.mode,
            mode: item.mode,
            token: Token::NONE,
            newest: Token::NONE,
            until: crate::node::client::NEVER,
            noted: 0,
            seen: UNSEEN,
            presence: Presence::Asked,
            is_first: false,
            is_provisional: false,
            names_hold: item.names_hold,
            is_by_token: item.is_by_token,
        }
    }

    /// The key that the caller has asked for.
    #[inline]
    pub(crate) fn key(&self) -> Key {
        self.key.0
    }

    /// The key under which its shard has it.
    pub(super) fn key_on_shard(&self) -> Key {
        match &self.site {
            Site::Other(target) => target.key,
            _ => self.key(),
        }
    }

    pub(crate) fn place(&self) -> TargetPlace {
        match &self.site {
            Site::Slot(slot, _) => TargetPlace::Slot(*slot),
            Site::Key { position, .. } => TargetPlace::Key(Arc::clone(position)),
            Site::Other(target) => target.place.clone(),
        }
    }

    /// Its positions, if it is in a space.
    pub(crate) fn bounds(&self) -> Option<&RangeInSpace> {
        let Site::Other(target) = &self.site else {
            return None;
        };
        match &target.detail {
            Detail::InSpace(bounds) => Some(bounds),
            _ => None,
        }
    }

    #[inline]
    pub(crate) fn target(&self) -> CoordinatedTarget {
        let name = match &self.site {
            Site::Slot(_, name) => name.as_ref(),
            Site::Key { position, is_name } => is_name.then_some(position),
            Site::Other(target) => return CoordinatedTarget::clone(target),
        };
        CoordinatedTarget {
            key: self.key(),
            place: self.place(),
            detail: name.cloned().map_or(Detail::None, Detail::Name),
        }
    }

    #[cold]
    pub(crate) fn set_target(&mut self, target: CoordinatedTarget) {
        self.site = Site::Other(Box::new(target));
    }

    #[inline]
    pub(crate) fn seen(&self) -> Option<LastAnswer> {
        (self.seen.token != Token::NONE).then_some(self.seen)
    }

    #[inline]
    pub(crate) fn set_seen(&mut self, seen: Option<LastAnswer>) {
        self.seen = seen.unwrap_or(UNSEEN);
    }

    #[inline]
    pub(crate) fn item(&self, head: ItemHead) -> RequestItem {
        RequestItem {
            id: head.id,
            kind: head.kind,
            ttl: head.ttl,
            target: self.target(),
            step: self.step,
            mode: self.asked_mode,
            token: self.token,
            // The step of a lease is durable.
            needs_step: head.kind == HolderKind::Transaction && self.presence != Presence::Asked,
            names_hold: self.names_hold,
            is_by_token: self.is_by_token,
            seen: self.seen(),
        }
    }

    /// Takes the reply that has granted it with that token.
    #[inline]
    pub(crate) fn note_grant(&mut self, token: Token, outcome: &ItemOutcome) {
        self.token = token;
        self.newest = token;
        self.until = outcome.until;
        self.noted = outcome.call;
        self.is_provisional = outcome.is_provisional;
        self.set_seen(outcome.node.map(|node| LastAnswer { node, token }));
    }

    /// Takes a later deadline, or an earlier one if the lock was shortened on its shard.
    #[inline]
    pub(crate) fn note(&mut self, outcome: &ItemOutcome, number: u64, is_transaction: bool) {
        self.is_provisional &= outcome.is_provisional;
        let is_shortened = outcome.call > self.noted && outcome.at_most < self.until;
        if is_shortened || outcome.until > self.until {
            self.until = outcome.until;
            self.noted = number;
        }
        let token = match outcome.result {
            Ok(OpResult::Lock(_, token)) => Some(token),
            _ => self.seen().map(|seen| seen.token),
        };
        let token = token.filter(|_| !self.names_hold);
        let is_range =
            matches!(&self.site, Site::Other(own) if matches!(own.place, TargetPlace::Range(_)));
        // An upgrade that was given up may have changed it. The guard of a lease keeps its own.
        if let Some(token) = token.filter(|_| is_transaction && !is_range) {
            self.newest = self.newest.max(token);
        }
        let seen = outcome.node.zip(token);
        self.set_seen(seen.map(|(node, token)| LastAnswer { node, token }));
    }
}
