//! The locks of one holder, in the order of their steps. Those that are held come first, and then
//! those that are asked for. A *grant* is what one request has got for one key: a range has a lock
//! for each of its shards.

mod lock;

use std::ops::Range;
use std::{mem, slice};

use smallvec::SmallVec;

use self::lock::Presence;
pub(super) use self::lock::{ItemHead, StepLock};
use crate::error::TransactionError;
use crate::node::wire::{LastAnswer, RequestItem};
use crate::types::{FencingToken, Key, Mode, Token};

/// Among so many locks, a scan finds a key faster than an index would.
const MOST_SCANNED: usize = 16;

/// The [`StepLock::grant`]s of one key, in their order.
type KeyGrants = SmallVec<u64, 2>;

/// See the head of this file.
#[derive(Default)]
pub(super) enum HolderLocks {
    #[default]
    None,
    One(StepLock),
    Many(Box<ManyLocks>),
}

#[derive(Default)]
pub(super) struct ManyLocks {
    all: Vec<StepLock>,
    /// So many of them are no longer asked for.
    held: usize,
    /// The number of keys that are held.
    keys: usize,
    /// So many were unlocked since they were last dropped.
    unlocked: usize,
    /// Set once more than [`MOST_SCANNED`] were held.
    index: Option<foldhash::HashMap<Key, KeyGrants>>,
}

/// A request that was granted.
#[derive(Clone, Copy)]
pub(super) struct GrantedStep {
    pub(super) key: Key,
    pub(super) step: u64,
    pub(super) mode: Mode,
    /// The lowest of its pieces: no resource accepts it for longer than it should.
    pub(super) token: FencingToken,
}

impl GrantedStep {
    pub(super) fn lost(self) -> TransactionError {
        TransactionError::Lost {
            key: self.key,
            token: self.token,
        }
    }
}

impl StepLock {
    /// Whether it is part of a grant.
    fn counts(&self) -> bool {
        matches!(self.presence, Presence::OnShard | Presence::Empty)
    }

    /// Whether a shard has it, or may grant it yet.
    fn is_sent(&self) -> bool {
        matches!(self.presence, Presence::OnShard | Presence::Asked)
    }
}

impl HolderLocks {
    /// The lock of a lease that only its token names.
    pub(super) fn by_token(item: &RequestItem) -> Self {
        let mut lock = StepLock::asked(item);
        lock.grant = 0;
        lock.token = item.token;
        lock.newest = item.token;
        lock.presence = Presence::OnShard;
        lock.is_first = true;
        Self::One(lock)
    }

    /// All of them, also those that are asked for or unlocked.
    #[inline]
    pub(super) fn all(&self) -> &[StepLock] {
        match self {
            Self::None => &[],
            Self::One(lock) => slice::from_ref(lock),
            Self::Many(many) => &many.all,
        }
    }

    #[inline]
    fn all_mut(&mut self) -> &mut [StepLock] {
        match self {
            Self::None => &mut [],
            Self::One(lock) => slice::from_mut(lock),
            Self::Many(many) => &mut many.all,
        }
    }

    /// Those that are no longer asked for.
    #[inline]
    fn held(&self) -> &[StepLock] {
        match self {
            Self::One(lock) if lock.presence != Presence::Asked => slice::from_ref(lock),
            Self::None | Self::One(_) => &[],
            Self::Many(many) => &many.all[..many.held],
        }
    }

    #[inline]
    fn index(&self) -> Option<&foldhash::HashMap<Key, KeyGrants>> {
        match self {
            Self::Many(many) => many.index.as_ref(),
            _ => None,
        }
    }

    /// The number of keys that are held.
    #[inline]
    pub(super) fn len(&self) -> usize {
        match self {
            Self::None => 0,
            Self::One(lock) => lock.counts().into(),
            Self::Many(many) => many.keys,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Makes room for so many further locks. Returns the list, unless a single lock needs none.
    pub(super) fn reserve(&mut self, count: usize) -> Option<&mut ManyLocks> {
        if matches!(self, Self::One(lock) if lock.presence == Presence::Unlocked) {
            *self = Self::None;
        }
        if !matches!(self, Self::Many(_)) && self.all().len() + count > 1 {
            let mut many = Box::new(ManyLocks {
                // A few single keys often follow.
                all: Vec::with_capacity((count + (count / 4).min(4)).max(MOST_SCANNED / 2)),
                held: self.held().len(),
                keys: self.len(),
                ..ManyLocks::default()
            });
            if let Self::One(lock) = mem::take(self) {
                many.all.push(lock);
            }
            *self = Self::Many(many);
        }
        let Self::Many(many) = self else { return None };
        many.all.reserve(count);
        Some(many)
    }

    /// The indexes of the pieces of a grant.
    #[inline]
    fn pieces(&self, grant: u64) -> Range<usize> {
        let held = self.held();
        let first = held.partition_point(|lock| lock.grant < grant);
        let same = held[first..].iter().take_while(|lock| lock.grant == grant);
        first..first + same.count()
    }

    /// The index of the last lock of a key.
    #[inline]
    fn last_of(&self, key: Key) -> Option<usize> {
        match self.index() {
            Some(index) => {
                let grant = *index.get(&key)?.last()?;
                (self.held().partition_point(|lock| lock.grant <= grant)).checked_sub(1)
            }
            None => (self.held().iter()).rposition(|lock| lock.key() == key && lock.counts()),
        }
    }

    fn grants_of(&self, key: Key) -> KeyGrants {
        if let Some(index) = self.index() {
            return index.get(&key).cloned().unwrap_or_default();
        }
        let lasts = self.last_pieces().filter(|lock| lock.key() == key);
        lasts.map(|lock| lock.grant).collect()
    }

    /// The grant whose last piece has that index.
    #[inline]
    fn grant_up_to(&self, last: usize) -> Option<GrantedStep> {
        let held = &self.held()[..=last];
        let step = held[last].grant;
        let pieces = held.iter().rev().take_while(|lock| lock.grant == step);
        let lowest = (pieces.filter(|lock| lock.counts())).min_by_key(|lock| lock.newest)?;
        Some(GrantedStep {
            key: lowest.key(),
            step,
            mode: lowest.mode,
            token: FencingToken::granted(lowest.newest),
        })
    }

    pub(super) fn grant(&self, step: u64) -> Option<GrantedStep> {
        self.grant_up_to(self.pieces(step).next_back()?)
    }

    /// The last grant of a key.
    #[inline]
    pub(super) fn grant_of(&self, key: Key) -> Option<GrantedStep> {
        self.grant_up_to(self.last_of(key)?)
    }

    /// The last piece of each grant.
    fn last_pieces(&self) -> impl Iterator<Item = &StepLock> {
        let grants = self.held().chunk_by(|one, next| one.grant == next.grant);
        grants.filter_map(<[_]>::last).filter(|lock| lock.counts())
    }

    pub(super) fn first(&self) -> Option<GrantedStep> {
        self.grant(self.last_pieces().next()?.grant)
    }

    pub(super) fn last(&self) -> Option<GrantedStep> {
        self.grant_up_to(self.held().iter().rposition(StepLock::counts)?)
    }

    /// The last grant of each key, in the order in which the keys were first locked.
    pub(super) fn by_key(&self) -> impl Iterator<Item = GrantedStep> {
        let firsts = self.last_pieces().filter(|lock| lock.is_first);
        firsts.filter_map(|lock| self.grant_of(lock.key()))
    }

    /// The locks that shards have granted.
    pub(super) fn iter(&self) -> impl Iterator<Item = &StepLock> {
        (self.held().iter()).filter(|lock| lock.presence == Presence::OnShard)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut StepLock> {
        (self.all_mut().iter_mut()).filter(|lock| lock.presence == Presence::OnShard)
    }

    /// The lock of a single lease that has one step.
    pub(super) fn only(&mut self) -> Option<&mut StepLock> {
        match self.all_mut() {
            [lock] if lock.counts() => Some(lock),
            _ => None,
        }
    }

    /// The items of the locks that shards have granted.
    pub(super) fn items(&self, head: ItemHead) -> Vec<RequestItem> {
        items_of(self.held(), head)
    }

    /// One of those for each node, and each whose node is not known.
    pub(super) fn one_for_each_node(&self, head: ItemHead) -> Vec<RequestItem> {
        let mut nodes = foldhash::HashSet::default();
        let is_first = |lock: &&StepLock| lock.seen().is_none_or(|seen| nodes.insert(seen.node));
        let firsts = self.iter().filter(is_first);
        firsts.map(|lock| lock.item(head)).collect()
    }

    /// Notes requests before they are sent.
    #[inline]
    pub(super) fn ask(&mut self, items: &[RequestItem]) {
        if let Some(many) = self.reserve(items.len()) {
            many.all.extend(items.iter().map(StepLock::asked));
        } else if let [item] = items {
            *self = Self::One(StepLock::asked(item));
        }
    }

    pub(super) fn asked_mut(&mut self, step: u64) -> Option<&mut StepLock> {
        let held = self.held().len();
        let asked = &mut self.all_mut()[held..];
        let at = asked.binary_search_by_key(&step, |lock| lock.step).ok()?;
        Some(&mut asked[at])
    }

    /// Makes the request at that step a piece of that grant. Those before it were divided.
    #[inline]
    pub(super) fn hold(&mut self, step: u64, grant: u64) -> Option<&mut StepLock> {
        let first = self.held().len();
        let divided = (self.all()[first..].iter()).position(|lock| lock.step >= step)?;
        let at = first + divided;
        let key = self.all()[at].key();
        let before = self.last_of(key).map(|last| &self.all()[last]);
        debug_assert!(
            before.is_none_or(|before| before.grant <= grant),
            "the steps of a key rise"
        );
        let is_new_key = before.is_none();
        let is_new_grant = before.is_none_or(|before| before.grant != grant);
        let is_first = before.is_none_or(|before| before.is_first && !is_new_grant);
        let mode_before = before.map(|before| before.mode);
        for lock in &mut self.all_mut()[first..=at] {
            lock.grant = grant;
            lock.presence = Presence::Unlocked;
        }
        let lock = &mut self.all_mut()[at];
        lock.presence = Presence::OnShard;
        lock.is_first = is_first;
        lock.mode = mode_before.map_or(lock.mode, |before| before.join(lock.mode));
        if let Self::Many(many) = self {
            many.held = at + 1;
            many.keys += usize::from(is_new_key);
            many.unlocked += divided;
            match &mut many.index {
                Some(index) if is_new_grant => index.entry(key).or_default().push(grant),
                None if many.held > MOST_SCANNED => self.build_index(),
                _ => {}
            }
        }
        Some(&mut self.all_mut()[at])
    }

    /// The same, for an empty range.
    pub(super) fn hold_empty(&mut self, step: u64) {
        if let Some(lock) = self.hold(step, step) {
            lock.presence = Presence::Empty;
            lock.newest = FencingToken::MIN.to_token();
        }
    }

    #[cold]
    fn build_index(&mut self) {
        let mut index = foldhash::HashMap::<Key, KeyGrants>::default();
        index.reserve(self.all().len());
        for lock in self.last_pieces() {
            index.entry(lock.key()).or_default().push(lock.grant);
        }
        if let Self::Many(many) = self {
            many.index = Some(index);
        }
    }

    /// Notes that a request which has named the token of a key has got this answer.
    pub(super) fn note_upgrade(&mut self, key: Key, seen: Option<LastAnswer>) {
        for grant in self.grants_of(key) {
            for at in self.pieces(grant) {
                self.all_mut()[at].set_seen(seen);
            }
        }
    }

    /// The token that the last step of a key has got, which is no range. A failover may have undone
    /// a later one that was given up.
    #[inline]
    pub(super) fn token_of(&self, key: Key) -> Token {
        (self.last_of(key)).map_or(Token::NONE, |at| self.all()[at].token)
    }

    /// Notes the token of an upgrade that is given up.
    pub(super) fn note_token(&mut self, key: Key, token: Token) {
        if let Some(at) = self.last_of(key) {
            let lock = &mut self.all_mut()[at];
            lock.newest = lock.newest.max(token);
        }
    }

    /// The items of one key.
    pub(super) fn items_of(&self, key: Key, head: ItemHead) -> Vec<RequestItem> {
        let of_grant = |grant| items_of(&self.all()[self.pieces(grant)], head);
        self.grants_of(key).into_iter().flat_map(of_grant).collect()
    }

    /// Gives up a key. Returns the first step of each of its grants, with its items.
    pub(super) fn take_key(&mut self, key: Key, head: ItemHead) -> Vec<(u64, Vec<RequestItem>)> {
        let mut taken = vec![];
        let mut unlocked = 0;
        for grant in self.grants_of(key) {
            let pieces = self.pieces(grant);
            unlocked += pieces.len();
            let pieces = &mut self.all_mut()[pieces];
            taken.push((grant, items_of(pieces, head)));
            for lock in pieces {
                lock.presence = Presence::Unlocked;
            }
        }
        if let Self::Many(many) = self
            && unlocked > 0
        {
            many.keys -= 1;
            many.unlocked += unlocked;
            if let Some(index) = &mut many.index {
                index.remove(&key);
            }
            if 2 * many.unlocked > many.held {
                let asked = many.all.len() - many.held;
                many.all.retain(|lock| lock.presence != Presence::Unlocked);
                many.held = many.all.len() - asked;
                many.unlocked = 0;
            }
        }
        taken
    }

    /// Gives up the steps from `first` on. Returns their items. A single lock that was held stays
    /// among [`all`](Self::all), since calls by key still need the place of an ended lease.
    pub(super) fn take_from(&mut self, first: u64, head: ItemHead) -> Vec<RequestItem> {
        let kept = self.all().partition_point(|lock| lock.step < first);
        let items = items_of(&self.all()[kept..], head);
        match self {
            Self::One(lock) if kept == 0 && lock.counts() => lock.presence = Presence::Unlocked,
            Self::One(lock) if kept == 0 && lock.presence == Presence::Unlocked => {}
            _ if kept == 0 => *self = Self::None,
            Self::Many(many) => {
                let mut given_up = many.all.split_off(kept);
                given_up.truncate(many.held.saturating_sub(kept));
                many.held = many.held.min(kept);
                for pieces in given_up.chunk_by(|one, next| one.grant == next.grant) {
                    self.unlist(pieces, first);
                }
            }
            _ => {}
        }
        items
    }

    /// Forgets a grant that was given up. The key's last grant before `first` inherits its tokens.
    fn unlist(&mut self, pieces: &[StepLock], first: u64) {
        let (Some(piece), Self::Many(many)) = (pieces.iter().find(|own| own.counts()), &mut *self)
        else {
            return;
        };
        let key = piece.key();
        many.keys -= usize::from(piece.is_first && piece.grant >= first);
        if let Some(index) = &mut many.index
            && let Some(grants) = index.get_mut(&key)
        {
            grants.truncate(grants.partition_point(|&step| step < first));
            if grants.is_empty() {
                index.remove(&key);
            }
        }
        let Some(last) = self.last_of(key) else {
            return;
        };
        let given_up = (pieces.iter()).filter(|lock| lock.presence == Presence::OnShard);
        let tokens: foldhash::HashMap<_, _> = given_up
            .map(|lock| (lock.key_on_shard(), lock.newest))
            .collect();
        for at in self.pieces(self.all()[last].grant) {
            let lock = &mut self.all_mut()[at];
            if let Some(&token) = tokens.get(&lock.key_on_shard()) {
                lock.newest = lock.newest.max(token);
            }
        }
    }
}

/// The items of those locks that a shard has, or may grant yet.
fn items_of(locks: &[StepLock], head: ItemHead) -> Vec<RequestItem> {
    let mut items = Vec::with_capacity(locks.len());
    for lock in locks.iter().filter(|lock| lock.is_sent()) {
        items.push(lock.item(head));
    }
    items
}
