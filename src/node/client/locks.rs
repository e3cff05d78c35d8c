//! The locks of one holder, in the order of their steps. Those that are held come first, and then
//! those that are asked for.

use std::mem;
use std::ops::Range;

use smallvec::SmallVec;

use super::calls::Outcome;
use crate::engine::seam::coordination::Place;
use crate::error::TransactionError;
use crate::node::wire::{Found, Item, Seen};
use crate::types::{FencingToken, Key, Mode, Timestamp, Token};

/// See the head of this file.
#[derive(Default)]
pub(super) struct Locks {
    /// A range has one for each shard. One that is asked for has no token.
    items: Vec<Item>,
    /// One for each item that is held.
    held: Vec<Held>,
    /// The [`Held::grant`]s of each key, in their order.
    grants: foldhash::HashMap<Key, SmallVec<[u64; 2]>>,
    /// So many were unlocked since they were last dropped.
    unlocked: usize,
}

/// What the holder knows of a lock besides its item.
#[derive(Clone, Copy)]
pub(super) struct Held {
    /// The key that the caller has asked for.
    pub(super) key: Key,
    /// The first step of that request.
    pub(super) grant: u64,
    /// With those of the key's earlier steps.
    pub(super) mode: Mode,
    /// Its token, or that of an upgrade that was rolled back. A resource may have seen it.
    pub(super) newest: Token,
    pub(super) until: Timestamp,
    /// Calls with a higher number have begun after `until` was set.
    pub(super) noted: u64,
    /// A failover may still lose it.
    pub(super) is_provisional: bool,
    pub(super) presence: Presence,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    OnShard,
    /// An empty range excludes nothing, and no shard would take it along.
    Empty,
    /// Or a request that was divided into pieces.
    Unlocked,
}

/// A request that was granted.
#[derive(Clone, Copy)]
pub(super) struct Grant {
    pub(super) key: Key,
    pub(super) step: u64,
    pub(super) mode: Mode,
    /// The lowest of its pieces: no resource accepts it for longer than it should.
    pub(super) token: FencingToken,
}

impl Grant {
    pub(super) fn lost(self) -> TransactionError {
        TransactionError::Lost {
            key: self.key,
            token: self.token,
        }
    }
}

impl Held {
    /// Takes a later deadline, or an earlier one if the lock was shortened on its shard.
    #[inline]
    pub(super) fn note(&mut self, item: &mut Item, outcome: &Outcome, number: u64) {
        self.is_provisional &= outcome.is_provisional;
        let is_shortened = outcome.call > self.noted && outcome.at_most < self.until;
        if is_shortened || outcome.until > self.until {
            self.until = outcome.until;
            self.noted = number;
        }
        let token = match outcome.result {
            Ok(Found::Lock(_, token)) => Some(token),
            _ => item.seen.map(|seen| seen.token),
        };
        let token = token.filter(|_| !item.names_hold);
        // An upgrade that was given up may have changed it. The guard of a lease keeps its own.
        if let Some(token) = token
            && item.needs_step
            && !matches!(item.target.place, Place::Range(_))
        {
            self.newest = self.newest.max(token);
        }
        item.seen = outcome
            .node
            .zip(token)
            .map(|(node, token)| Seen { node, token });
    }
}

impl Locks {
    /// The number of keys that are held.
    pub(super) fn len(&self) -> usize {
        self.grants.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.grants.is_empty()
    }

    pub(super) fn reserve(&mut self, mut count: usize) {
        // A holder that locks its keys one by one would move all three lists again and again.
        if !self.items.is_empty() && self.items.len() + count > self.items.capacity() {
            count = count.max(10);
        } else if self.items.is_empty() {
            // A few single keys often follow a first batch.
            count += (count / 4).min(4);
        }
        self.items.reserve(count);
        self.held.reserve(count);
        self.grants.reserve(count);
    }

    /// The indexes of the pieces of a grant.
    #[inline]
    fn pieces(&self, grant: u64) -> Range<usize> {
        let first = self.held.partition_point(|held| held.grant < grant);
        first
            ..first
                + self.held[first..]
                    .iter()
                    .take_while(|held| held.grant == grant)
                    .count()
    }

    pub(super) fn grant(&self, step: u64) -> Option<Grant> {
        let pieces = &self.held[self.pieces(step)];
        let Held {
            key, mode, newest, ..
        } = *pieces
            .iter()
            .filter(|held| held.presence != Presence::Unlocked)
            .min_by_key(|held| held.newest)?;
        Some(Grant {
            key,
            step,
            mode,
            token: FencingToken::granted(newest),
        })
    }

    /// The last grant of a key.
    #[inline]
    pub(super) fn grant_of(&self, key: Key) -> Option<Grant> {
        self.grant(*self.grants.get(&key)?.last()?)
    }

    fn grant_steps(&self) -> impl DoubleEndedIterator<Item = &Held> {
        let lasts = self
            .held
            .chunk_by(|one, next| one.grant == next.grant)
            .filter_map(<[_]>::last);
        lasts.filter(|held| held.presence != Presence::Unlocked)
    }

    pub(super) fn first(&self) -> Option<Grant> {
        self.grant(self.grant_steps().next()?.grant)
    }

    pub(super) fn last(&self) -> Option<Grant> {
        self.grant(self.grant_steps().next_back()?.grant)
    }

    /// The last grant of each key, in the order in which the keys were first locked.
    pub(super) fn by_key(&self) -> impl Iterator<Item = Grant> {
        let firsts = self
            .grant_steps()
            .filter(|held| self.grants[&held.key][0] == held.grant);
        firsts.filter_map(|held| self.grant_of(held.key))
    }

    /// The locks that shards have granted.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Item, &Held)> {
        self.items
            .iter()
            .zip(&self.held)
            .filter(|(_, held)| held.presence == Presence::OnShard)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&mut Item, &mut Held)> {
        self.items
            .iter_mut()
            .zip(&mut self.held)
            .filter(|(_, held)| held.presence == Presence::OnShard)
    }

    /// The lock of a single lease that has one step.
    pub(super) fn only(&mut self) -> Option<(&mut Item, &mut Held)> {
        match (&mut self.items[..], &mut self.held[..]) {
            ([item], [held]) => Some((item, held)),
            _ => None,
        }
    }

    /// The items of those locks.
    pub(super) fn items(&self) -> Vec<Item> {
        let mut items = self.items[..self.held.len()].to_vec();
        keep_sent(&mut items, &self.held);
        items
    }

    /// One of those locks for each node, and each whose node is not known.
    pub(super) fn one_for_each_node(&self) -> Vec<Item> {
        let mut nodes = foldhash::HashSet::default();
        let items = self.iter().map(|(item, _)| item);
        let firsts = items.filter(|item| item.seen.is_none_or(|seen| nodes.insert(seen.node)));
        firsts.cloned().collect()
    }

    /// Notes requests before they are sent.
    pub(super) fn ask(&mut self, items: &[Item]) {
        let known = self.items.len();
        self.items.extend_from_slice(items);
        for item in &mut self.items[known..] {
            item.token = Token::NONE;
        }
    }

    pub(super) fn asked_mut(&mut self, step: u64) -> Option<&mut Item> {
        let asked = &mut self.items[self.held.len()..];
        let at = asked.binary_search_by_key(&step, |item| item.step).ok()?;
        Some(&mut asked[at])
    }

    /// Makes the request at that step a lock, and returns its item. Those before it were divided.
    #[inline]
    pub(super) fn hold(&mut self, step: u64, mut held: Held) -> Option<&mut Item> {
        while self.items.get(self.held.len())?.step < step {
            self.held.push(Held {
                presence: Presence::Unlocked,
                ..held
            });
            self.unlocked += 1;
        }
        let grants = self.grants.entry(held.key).or_default();
        if let Some(&last) = grants.last() {
            debug_assert!(last <= held.grant, "the steps of a key rise");
            let behind = self.held.partition_point(|own| own.grant <= last);
            let mut before = self.held[..behind]
                .iter()
                .rev()
                .filter(|own| own.presence != Presence::Unlocked);
            held.mode = before
                .next()
                .map_or(held.mode, |own| own.mode.join(held.mode));
        }
        if grants.last() != Some(&held.grant) {
            grants.push(held.grant);
        }
        self.held.push(held);
        self.items.get_mut(self.held.len() - 1)
    }

    /// Notes that a request which has named the token of a key has got this answer.
    pub(super) fn note_upgrade(&mut self, key: Key, seen: Option<Seen>) {
        for &grant in self.grants.get(&key).into_iter().flatten() {
            for at in self.pieces(grant) {
                self.items[at].seen = seen;
            }
        }
    }

    /// The index of the last step of a key that is no range.
    #[inline]
    fn last_of(&self, key: Key) -> Option<usize> {
        self.pieces(*self.grants.get(&key)?.last()?).next_back()
    }

    /// The token that this step has got. A failover may have undone a later one that was given up.
    #[inline]
    pub(super) fn token_of(&self, key: Key) -> Token {
        self.last_of(key)
            .map_or(Token::NONE, |at| self.items[at].token)
    }

    /// Notes the token of an upgrade that is given up.
    pub(super) fn note_token(&mut self, key: Key, token: Token) {
        if let Some(at) = self.last_of(key) {
            self.held[at].newest = self.held[at].newest.max(token);
        }
    }

    /// Gives up a key. Returns the first step of each of its grants, with its items.
    pub(super) fn take_key(&mut self, key: Key) -> Vec<(u64, Vec<Item>)> {
        let mut taken = vec![];
        for grant in self.grants.remove(&key).unwrap_or_default() {
            let pieces = self.pieces(grant);
            let mut items = self.items[pieces.clone()].to_vec();
            keep_sent(&mut items, &self.held[pieces.clone()]);
            taken.push((grant, items));
            self.unlocked += pieces.len();
            for held in &mut self.held[pieces] {
                held.presence = Presence::Unlocked;
            }
        }
        if 2 * self.unlocked > self.held.len() {
            let stays = |held: &Held| held.presence != Presence::Unlocked;
            let mut held = self.held.iter();
            self.items.retain(|_| held.next().is_none_or(stays));
            self.held.retain(stays);
            self.unlocked = 0;
        }
        taken
    }

    /// Gives up the steps from `first` on. Returns their items.
    pub(super) fn take_from(&mut self, first: u64) -> Vec<Item> {
        let kept = self.items.partition_point(|item| item.step < first);
        if kept == 0 {
            let Self {
                mut items, held, ..
            } = mem::take(self);
            keep_sent(&mut items, &held);
            return items;
        }
        let mut items = self.items.split_off(kept);
        let held = self.held.split_off(kept.min(self.held.len()));
        let mut rest = &items[..held.len()];
        for pieces in held.chunk_by(|one, next| one.grant == next.grant) {
            let own;
            (own, rest) = rest.split_at(pieces.len());
            if pieces
                .iter()
                .any(|held| held.presence != Presence::Unlocked)
            {
                self.unlist(own, pieces, first);
            }
        }
        keep_sent(&mut items, &held);
        items
    }

    /// Takes a grant that was given up out of the index. The key's last grant before `first`
    /// inherits its tokens.
    fn unlist(&mut self, items: &[Item], pieces: &[Held], first: u64) {
        let key = pieces[0].key;
        let Some(grants) = self.grants.get_mut(&key) else {
            return;
        };
        grants.truncate(grants.partition_point(|&step| step < first));
        let Some(&last) = grants.last() else {
            self.grants.remove(&key);
            return;
        };
        let given_up = items
            .iter()
            .zip(pieces)
            .filter(|(_, held)| held.presence == Presence::OnShard);
        let tokens: foldhash::HashMap<_, _> = given_up
            .map(|(item, held)| (item.target.key, held.newest))
            .collect();
        for at in self.pieces(last) {
            if let Some(&token) = tokens.get(&self.items[at].target.key) {
                self.held[at].newest = self.held[at].newest.max(token);
            }
        }
    }
}

/// Drops those of the first items that no shard has.
#[inline]
fn keep_sent(items: &mut Vec<Item>, held: &[Held]) {
    let mut held = held.iter();
    items.retain(|_| {
        held.next()
            .is_none_or(|held| held.presence == Presence::OnShard)
    });
}
