//! The plain leases of an image that only operations concern. Each takes one item of a list, in
//! place of a row and a record.
//!
//! To *file* a grant is to make a row and a record of it. That comes before any change that the
//! list can't take, and before its row or its record is looked up. A purge *packs* the record of a
//! plain lease into the list again. Neither changes what the image says, so replicas may differ in
//! that. A snapshot or a takeover reads all rows and records, and files none (`in_order.rs`).
//!
//! No grant has the key of a row, or the holder of a record. The grants of one holder have the same
//! head.

use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::Arc;

use foldhash::fast::RandomState;
use hashbrown::HashTable;
use smallvec::SmallVec;

use super::{Image, ImageRecord, record_of};
use crate::engine::ticks::nanos;
use crate::node::ended_transactions::{ShardEnds, TransactionEnd};
use crate::node::journal::delta::operation::{OperationHead, Operations, PlainGrant};
use crate::node::journal::delta::shifted;
use crate::node::journal::row::{PlainLease, PlainRow};
use crate::node::journal::{HolderHeader, Home, KeyRow, LockSteps, RecordName};
use crate::node::label::ClientRun;
use crate::node::stored_record::{HolderKind, LockDetails, RecordRole};
use crate::queue::{LockName, TransactionPhase};
use crate::sync::shrink::shrinks;
use crate::types::{HolderId, Key, Mode, Nanos, Timestamp, Token};

/// A longer list has an index.
const FEW: usize = 16;
/// Further grants of one key or one holder are filed, since a search reads all of those.
const MOST_ALIKE: usize = 64;
/// So many bytes of names may be unused in any list.
const SPARE_BYTES: usize = 1024;

/// See the head of this file.
#[derive(Clone, Debug, Default)]
pub(super) struct ImageGrants {
    items: Vec<ImageGrant>,
    names: Vec<u8>,
    /// The bytes among these that no item uses.
    unused: usize,
    index: Option<Box<GrantIndex>>,
}

/// The position of each item, twice.
#[derive(Clone, Debug, Default)]
struct GrantIndex {
    by_key: HashTable<u32>,
    by_holder: HashTable<u32>,
    hasher: RandomState,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum GrantLookup {
    Key(Key),
    Holder(HolderId),
}

/// A grant with the head of its holder.
#[derive(Clone, Debug)]
pub(super) struct ImageGrant {
    pub(super) key: Key,
    pub(super) id: HolderId,
    pub(super) token: Token,
    pub(super) deadline: Timestamp,
    step: u64,
    pub(super) mode: Mode,
    /// Its place among the names.
    name: Range<u32>,
    naming: NameUse,
    /// Zero if it is unknown.
    granted_at: Nanos,
    client: Option<Arc<ClientRun>>,
    /// It has had a row or was taken over, so the journal may have a pin of its name.
    may_be_pinned: bool,
    kind: HolderKind,
    is_prepared: bool,
    ttl: Nanos,
    kept_until: Timestamp,
    /// The whole head, if that has an age, an automatic renewal or a rollback.
    rare: Option<Box<OperationHead>>,
}

/// What the name of an item is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NameUse {
    None,
    /// It is that of its row.
    Routing,
    /// It is one of its details.
    Told,
}

impl NameUse {
    #[inline]
    fn of(has_name: bool, is_told: bool) -> Self {
        match (has_name, is_told) {
            (false, _) => Self::None,
            (true, false) => Self::Routing,
            (true, true) => Self::Told,
        }
    }
}

impl ImageGrant {
    #[inline]
    pub(super) fn new(head: &OperationHead, grant: &PlainGrant, all: &Operations) -> Self {
        Self {
            key: grant.key,
            id: head.id,
            token: grant.token,
            deadline: grant.deadline,
            step: grant.step,
            mode: grant.mode,
            name: 0..0,
            naming: NameUse::of(all.names.get(grant.name).is_some(), grant.is_name_told),
            granted_at: all.date.unwrap_or(Nanos::ZERO),
            client: ClientRun::position(&all.clients, head.id)
                .map(|at| Arc::clone(&all.clients[at])),
            may_be_pinned: false,
            kind: head.kind,
            is_prepared: head.is_prepared,
            ttl: head.ttl,
            kept_until: head.kept_until,
            rare: (!head.is_plain()).then(|| Box::new(head.clone())),
        }
    }

    #[inline]
    fn lock(&self) -> LockName {
        (self.key, self.token)
    }

    #[inline]
    fn is(&self, lookup: GrantLookup) -> bool {
        match lookup {
            GrantLookup::Key(key) => self.key == key,
            GrantLookup::Holder(id) => self.id == id,
        }
    }

    #[inline]
    fn set_head(&mut self, head: &OperationHead) {
        self.kind = self.kind.max(head.kind);
        self.is_prepared = head.is_prepared;
        self.ttl = head.ttl;
        self.kept_until = head.kept_until;
        self.rare = (!head.is_plain()).then(|| Box::new(head.clone()));
    }

    fn head(&self) -> OperationHead {
        // No purge has prolonged its record while its lease lasted.
        let kept_until = self.kept_until.max(self.deadline);
        let plain = OperationHead::plain(self.id, self.kind, self.ttl, kept_until);
        OperationHead {
            kind: self.kind,
            kept_until,
            is_prepared: self.is_prepared,
            ..self.rare.as_deref().cloned().unwrap_or(plain)
        }
    }

    /// Adds it to the row of its key. `name` is its [own](ImageGrants::name_of).
    #[inline]
    pub(super) fn add_to_row(&self, row: &mut KeyRow, name: Option<Arc<[u8]>>) {
        let new = PlainRow {
            token: self.token,
            lease: PlainLease {
                owner: self.id.owner(),
                deadline: self.deadline,
                mode: self.mode,
            },
            name: name.filter(|_| self.naming == NameUse::Routing),
        };
        row.insert(self.key, new);
    }

    /// The same for the record of its holder.
    #[inline]
    pub(super) fn add_to_record(&self, record: &mut ImageRecord, mut name: Option<Arc<[u8]>>) {
        let details = LockDetails {
            name: name.take_if(|_| self.naming == NameUse::Told),
            granted_at: Some(self.granted_at).filter(|&date| date > Nanos::ZERO),
            client: self.client.clone(),
        };
        let listing = LockSteps {
            details: details.boxed(),
            steps: SmallVec::inline([(self.step, self.mode)]),
            home: name.map(Home::Name),
            ..LockSteps::default()
        };
        record.take_head(&self.head());
        record.locks.insert(self.lock(), listing);
    }

    fn name_in<'n>(&self, names: &'n [u8]) -> &'n [u8] {
        &names[self.name.start as usize..self.name.end as usize]
    }

    /// Appends its name. Its end fits into a `u32`.
    #[inline]
    fn put_name(&mut self, names: &mut Vec<u8>, name: &[u8]) {
        let start = names.len() as u32;
        names.extend_from_slice(name);
        self.name = start..names.len() as u32;
    }
}

impl GrantIndex {
    fn insert(&mut self, items: &[ImageGrant], at: usize) {
        let of_key = |at: &u32| self.hasher.hash_one(items[*at as usize].key);
        let of_holder = |at: &u32| self.hasher.hash_one(items[*at as usize].id);
        let at = at as u32;
        self.by_key.insert_unique(of_key(&at), at, of_key);
        self.by_holder.insert_unique(of_holder(&at), at, of_holder);
    }

    /// Notes that an item goes `to` another position, or leaves.
    fn shift(&mut self, item: &ImageGrant, from: usize, to: Option<usize>) {
        for (table, hash) in [
            (&mut self.by_key, self.hasher.hash_one(item.key)),
            (&mut self.by_holder, self.hasher.hash_one(item.id)),
        ] {
            let entry = table.find_entry(hash, |at| *at as usize == from);
            debug_assert!(entry.is_ok(), "the index has each item");
            match (entry, to) {
                (Ok(entry), Some(to)) => *entry.into_mut() = to as u32,
                (Ok(entry), None) => _ = entry.remove(),
                (Err(_), _) => {}
            }
        }
    }

    #[inline(never)]
    fn positions(&self, items: &[ImageGrant], lookup: GrantLookup) -> SmallVec<u32, 4> {
        let candidates = match lookup {
            GrantLookup::Key(key) => self.by_key.iter_hash(self.hasher.hash_one(key)),
            GrantLookup::Holder(id) => self.by_holder.iter_hash(self.hasher.hash_one(id)),
        };
        let mut positions = SmallVec::new();
        for &at in candidates {
            if items[at as usize].is(lookup) {
                positions.push(at);
            }
        }
        positions
    }
}

impl ImageGrants {
    pub(super) fn all(&self) -> &[ImageGrant] {
        &self.items
    }

    /// The position of the first such item that `is_wanted`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn position(
        &self,
        lookup: GrantLookup,
        mut is_wanted: impl FnMut(&ImageGrant) -> bool,
    ) -> Option<usize> {
        let Some(index) = &self.index else {
            let mut items = self.items.iter();
            return items.position(|own| own.is(lookup) && is_wanted(own));
        };
        let positions = index.positions(&self.items, lookup);
        let mut positions = positions.iter().map(|&at| at as usize);
        positions.find(|&at| is_wanted(&self.items[at]))
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn find(
        &self,
        lookup: GrantLookup,
        is_wanted: impl FnMut(&ImageGrant) -> bool,
    ) -> Option<&ImageGrant> {
        Some(&self.items[self.position(lookup, is_wanted)?])
    }

    #[inline]
    pub(super) fn has(&self, lookup: GrantLookup) -> bool {
        self.position(lookup, |_| true).is_some()
    }

    #[inline]
    pub(super) fn count(&self, lookup: GrantLookup) -> usize {
        let mut count = 0;
        self.position(lookup, |_| {
            count += 1;
            false
        });
        count
    }

    /// Adds a grant. False if it has to be filed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn add(
        &mut self,
        head: &OperationHead,
        grant: &PlainGrant,
        all: &Operations,
    ) -> bool {
        let mut sharers = 0;
        let rival = self.position(GrantLookup::Key(grant.key), |own| {
            sharers += 1;
            own.token == grant.token || !own.mode.is_compatible(grant.mode) || sharers == MOST_ALIKE
        });
        rival.is_none()
            && (self.renew(head, Timestamp::ZERO)).is_some_and(|count| count < MOST_ALIKE)
            && self.push(ImageGrant::new(head, grant, all), all.names.get(grant.name))
    }

    /// False if the list is full.
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn push(&mut self, mut item: ImageGrant, name: Option<&[u8]>) -> bool {
        let at = self.items.len();
        if u32::try_from(at.max(self.names.len() + name.map_or(0, <[u8]>::len))).is_err() {
            return false;
        }
        if let Some(name) = name {
            item.put_name(&mut self.names, name);
        }
        if at == self.items.capacity() {
            // Twice the room would be most of a lease's memory.
            self.items.reserve_exact(4 + at / 4);
        }
        self.items.push(item);
        match &mut self.index {
            Some(index) => index.insert(&self.items, at),
            None if at == FEW => self.make_index(),
            None => {}
        }
        true
    }

    #[cold]
    fn make_index(&mut self) {
        self.index = (self.items.len() > FEW).then(Box::default);
        if let Some(index) = &mut self.index {
            for at in 0..self.items.len() {
                index.insert(&self.items, at);
            }
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn remove(&mut self, at: usize) -> ImageGrant {
        if let Some(index) = &mut self.index {
            let last = self.items.len() - 1;
            index.shift(&self.items[at], at, None);
            if at < last {
                index.shift(&self.items[last], last, Some(at));
            }
        }
        let item = self.items.swap_remove(at);
        self.unused += item.name.len();
        if self.items.is_empty() && self.index.is_none() {
            self.names.clear();
            self.unused = 0;
        } else if self.unused > SPARE_BYTES.max(self.names.len() / 2)
            || shrinks(self.items.len(), self.items.capacity()).is_some()
            || self.index.is_some() && self.items.len() < FEW / 2
        {
            self.compact();
        }
        item
    }

    /// Gives back the memory of the items that have gone.
    #[cold]
    fn compact(&mut self) {
        let room = self.names.len() - std::mem::take(&mut self.unused);
        let old = std::mem::replace(&mut self.names, Vec::with_capacity(room));
        for item in &mut self.items {
            item.put_name(&mut self.names, item.name_in(&old));
        }
        if let Some(capacity) = shrinks(self.items.len(), self.items.capacity()) {
            self.items.shrink_to(capacity);
            self.make_index();
        } else if self.items.len() <= FEW {
            self.index = None;
        }
    }

    /// Renews the grants of a holder, and returns their number. `None` if they have to be filed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn renew(&mut self, head: &OperationHead, until: Timestamp) -> Option<usize> {
        let mut count = 0;
        let mut renew = |own: &mut ImageGrant| {
            let is_covered = own.rare.as_ref().is_none_or(|rare| head.covers(rare));
            is_covered.then(|| {
                own.set_head(head);
                own.deadline = own.deadline.max(until);
                count += 1;
            })
        };
        if let Some(index) = &self.index {
            for at in index.positions(&self.items, GrantLookup::Holder(head.id)) {
                renew(&mut self.items[at as usize])?;
            }
        } else {
            for own in self.items.iter_mut().filter(|own| own.id == head.id) {
                renew(own)?;
            }
        }
        Some(count)
    }

    /// Drops the grants of a holder, if its end has released all of them. False if it has dropped
    /// none. The keys whose pins can go are added to `freed`.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn end(
        &mut self,
        id: HolderId,
        is_released: impl Fn(LockName) -> bool,
        freed: &mut Vec<Key>,
    ) -> bool {
        let lookup = GrantLookup::Holder(id);
        let mut count = 0;
        let staying = self.position(lookup, |own| {
            count += 1;
            !is_released(own.lock())
        });
        if staying.is_some() {
            return false;
        }
        for _ in 0..count {
            if let Some(at) = self.position(lookup, |_| true) {
                let item = self.remove(at);
                let needs_pin = |own: &ImageGrant| own.may_be_pinned;
                if item.may_be_pinned && self.find(GrantLookup::Key(item.key), needs_pin).is_none()
                {
                    freed.push(item.key);
                }
            }
        }
        count > 0
    }

    /// Gives back its memory if it has no grant.
    pub(super) fn shrink(&mut self) {
        if self.items.is_empty() {
            *self = Self::default();
        }
    }

    /// Changes all its times by `shift`.
    pub(super) fn shift(&mut self, shift: i128) {
        for item in &mut self.items {
            item.deadline = shifted(item.deadline, shift);
            item.kept_until = shifted(item.kept_until, shift);
            if let Some(head) = &mut item.rare {
                head.renewed_until = shifted(head.renewed_until, shift);
            }
        }
    }

    pub(super) fn name_of(&self, item: &ImageGrant) -> Option<Arc<[u8]>> {
        (item.naming != NameUse::None).then(|| item.name_in(&self.names).into())
    }
}

/// Adds ends in their short form to the others.
pub(super) fn file_commits(commits: &ShardEnds<(HolderId, u64)>, ends: &mut ShardEnds) {
    for (until, &(id, lock)) in commits.iter() {
        ends.push(until, Arc::new(TransactionEnd::of_one(id, lock)));
    }
}

impl Image {
    /// Whether it has all its locks in rows and records, and all its ends in one list.
    #[inline]
    pub(super) fn is_filed(&self) -> bool {
        self.grants.items.is_empty() && self.commits.is_empty()
    }

    pub(in crate::node::journal) fn file_all(&mut self) {
        let grants = std::mem::take(&mut self.grants);
        for item in &grants.items {
            self.file(item, grants.name_of(item));
        }
        file_commits(&std::mem::take(&mut self.commits), &mut self.ends);
    }

    /// Notes that the journal has a pin of each key that needs one.
    pub(in crate::node::journal) fn note_pinned(&mut self) {
        for item in &mut self.grants.items {
            item.may_be_pinned = true;
        }
    }

    #[inline]
    pub(in crate::node::journal) fn file_key(&mut self, key: Key) {
        if self.grants.has(GrantLookup::Key(key)) {
            self.file_linked(GrantLookup::Key(key));
        }
    }

    #[inline]
    pub(in crate::node::journal) fn file_holder(
        &mut self,
        RecordName { id, is_session }: RecordName,
    ) {
        if !is_session && self.grants.has(GrantLookup::Holder(id)) {
            self.file_linked(GrantLookup::Holder(id));
        }
    }

    /// Files these grants, and all that share a key or a holder with one that is filed.
    #[inline(never)]
    fn file_linked(&mut self, first: GrantLookup) {
        let mut left: SmallVec<_, 4> = SmallVec::inline([first]);
        while let Some(lookup) = left.pop() {
            while let Some(at) = self.grants.position(lookup, |_| true) {
                let name = self.grants.name_of(&self.grants.items[at]);
                let item = self.grants.remove(at);
                left.extend([GrantLookup::Key(item.key), GrantLookup::Holder(item.id)]);
                self.file(&item, name);
            }
        }
    }

    /// Adds a grant to the row of its key and to the record of its holder.
    #[inline(never)]
    pub(super) fn file(&mut self, item: &ImageGrant, name: Option<Arc<[u8]>>) {
        let record = record_of(&mut self.records, item.id);
        item.add_to_record(record, name.clone());
        let kept_until = record.kept_until;
        self.purge_by(kept_until);
        item.add_to_row(self.rows.entry(item.key).or_default(), name);
    }

    /// Takes the row of a record's lease into the list, if a grant can stand for both. Then the
    /// caller drops the record.
    pub(super) fn pack(&mut self, id: HolderId, record: &ImageRecord) -> bool {
        let HolderHeader::Caller {
            role: RecordRole::Lease(None),
            age: None,
            phase: TransactionPhase::Active,
            renewed_until: Timestamp::ZERO,
            undone,
        } = &record.header
        else {
            return false;
        };
        let Some((&(key, token), listing)) = record.locks.iter().next() else {
            return false;
        };
        let (Some(KeyRow::Plain(row)), &[(step, mode)]) = (self.rows.get(&key), &listing.steps[..])
        else {
            return false;
        };
        let details = listing.details.as_deref();
        let told = details.and_then(|own| own.name.as_deref());
        let name = row.name.as_deref().or(told);
        let is_plain = undone.is_empty()
            && record.released.is_none()
            && record.locks.len() == 1
            && listing.earlier.is_empty()
            && (told.is_none() || row.name.is_none())
            && listing.home == row.name.clone().map(Home::Name)
            && (row.token, row.lease.owner, row.lease.mode) == (token, id.owner(), mode)
            // A session prolongs the rows of its leases.
            && !self.has_holders_of(key);
        let item = ImageGrant {
            key,
            id,
            token,
            deadline: row.lease.deadline,
            step,
            mode,
            name: 0..0,
            naming: NameUse::of(name.is_some(), told.is_some()),
            granted_at: (details.and_then(|own| own.granted_at)).unwrap_or(Nanos::ZERO),
            client: details.and_then(|own| own.client.clone()),
            may_be_pinned: true,
            kind: HolderKind::Lease,
            is_prepared: false,
            ttl: nanos(record.ttl),
            kept_until: record.kept_until,
            rare: None,
        };
        is_plain && self.grants.push(item, name) && self.rows.remove(&key).is_some()
    }
}
