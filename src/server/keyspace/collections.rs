//! The operations on hashes, sets, sorted sets and lists.
//!
//! An element gets a token when it appears, and keeps it while its value or score changes. So a
//! holder of a reentrant lock or of a semaphore has one token from its grant to its release,
//! however long the key lives.

use std::collections::HashSet;

use super::error::{LockError, WrongType};
use super::state::Keyspace;
use super::view::{COUNTER_SIZE, DbView};
use super::waiters::ListEnd;
use crate::server::table::{Db, Element, NameEntry, NameRecord, RecordKind, rank_of};

/// The bytes of a record beside its name and value, as far as the limits count them.
const RECORD_HEAD: usize = 24;

/// The bytes that these elements take in the log. Each repeats the name, so they can be far more
/// than those of the request.
fn size_of_records(name: &[u8], elements: &[Element<'_>]) -> usize {
    let sizes = elements
        .iter()
        .map(|element| RECORD_HEAD + name.len() + element.size());
    sizes.fold(0, usize::saturating_add)
}

impl ListEnd {
    fn of(self, list: &NameEntry) -> Option<&NameRecord> {
        match self {
            Self::Left => list.ordered().next(),
            Self::Right => list.ordered().next_back(),
        }
    }
}

impl Keyspace {
    /// Removing the last element also deletes the name and its TTL.
    fn remove_element(&mut self, db: Db, name: &[u8], token: u64) {
        if self
            .table
            .get(db, name)
            .is_some_and(|entry| entry.count() == 1)
        {
            self.delete(db, name);
        } else {
            self.remove(db, name, token);
        }
    }

    /// A new score or count is accepted even at the limits of memory and disk, since that is how
    /// holders renew and release.
    fn store(&mut self, db: Db, name: &[u8], elements: &[Element<'_>]) -> Result<usize, LockError> {
        self.admit_changes(size_of_records(name, elements))?;
        let entry = self.entry(db, name);
        let growth = |element: &Element<'_>| match entry
            .and_then(|entry| entry.with_member(element.member()))
        {
            Some(old)
                if element.size()
                    <= old.value().len().max(4 + old.member().len() + COUNTER_SIZE) =>
            {
                0
            }
            Some(old) => element.size() - old.value().len(),
            None => RECORD_HEAD + name.len() + element.size(),
        };
        let growths = elements.iter().map(growth).filter(|growth| *growth > 0);
        let (growth, count) =
            growths.fold((0, 0), |(sum, count), growth| (sum + growth, count + 1));
        let is_new = entry.is_none();
        if growth > 0 {
            if is_new && self.is_blocked(db, name) {
                return Err(LockError::Recovering);
            }
            self.admit_to(db, name, growth, count)?;
        }
        let mut added = 0;
        for element in elements {
            let old = self
                .table
                .get(db, name)
                .and_then(|entry| entry.with_member(element.member()));
            let record = match old.map(|old| (old, element.record(name, old.token()))) {
                Some((old, new)) if *old == new => {
                    self.touch(db, name);
                    continue;
                }
                Some((_, new)) => new,
                None => {
                    added += 1;
                    element.record(name, self.next_token())
                }
            };
            self.put(db, record);
        }
        Ok(added)
    }

    fn push(
        &mut self,
        db: Db,
        name: &[u8],
        end: ListEnd,
        items: &[&[u8]],
    ) -> Result<(), LockError> {
        let last = self.entry(db, name).and_then(|list| end.of(list));
        let first = last.map_or(rank_of(0.0), NameRecord::rank);
        let rank = |step| match end {
            ListEnd::Left => first.wrapping_sub(step),
            ListEnd::Right => first.wrapping_add(step),
        };
        let items: Vec<_> = items
            .iter()
            .zip(1..)
            .map(|(item, step)| Element::Item(item, rank(step)))
            .collect();
        self.store(db, name, &items).map(drop)
    }

    /// The source must be a list, or not exist.
    pub(super) fn shift(
        &mut self,
        db: Db,
        (source, from): (&[u8], ListEnd),
        (destination, to): (&[u8], ListEnd),
    ) -> Result<Option<Vec<u8>>, LockError> {
        let first = self.entry(db, source).and_then(|list| from.of(list));
        let Some((item, token)) = first.map(|record| (record.member().to_vec(), record.token()))
        else {
            return Ok(None);
        };
        if self
            .entry(db, destination)
            .is_some_and(|entry| entry.kind() != RecordKind::Item)
        {
            return Err(LockError::WrongType);
        }
        // In this order, a refusal loses no item.
        self.push(db, destination, to, &[&item])?;
        self.remove_element(db, source, token);
        Ok(Some(item))
    }

    /// The name must be a list, or not exist.
    pub(super) fn pop(&mut self, db: Db, name: &[u8], end: ListEnd) -> Option<Vec<u8>> {
        let record = end.of(self.entry(db, name)?)?;
        let item = record.member().to_vec();
        let token = record.token();
        self.remove_element(db, name, token);
        Some(item)
    }
}

impl DbView<'_> {
    /// The collection whose elements are of that kind, if the name exists. The methods below rely
    /// on this check.
    pub(crate) fn collection(
        &mut self,
        name: &[u8],
        kind: RecordKind,
    ) -> Result<Option<&NameEntry>, WrongType> {
        match self.entry(name) {
            Some(entry) if entry.kind() != kind => Err(WrongType),
            entry => Ok(entry),
        }
    }

    pub(crate) fn element(
        &mut self,
        name: &[u8],
        kind: RecordKind,
        member: &[u8],
    ) -> Result<Option<&NameRecord>, WrongType> {
        Ok(self
            .collection(name, kind)?
            .and_then(|entry| entry.with_member(member)))
    }

    /// Adds or changes all these elements, or none. Returns how many are new.
    pub(crate) fn store(
        &mut self,
        name: &[u8],
        elements: &[Element<'_>],
    ) -> Result<usize, LockError> {
        self.keyspace.store(self.db, name, elements)
    }

    /// Makes the name a collection of these elements, without a TTL. Those that it has already keep
    /// their tokens.
    pub(crate) fn assign(
        &mut self,
        name: &[u8],
        kind: RecordKind,
        elements: &[Element<'_>],
    ) -> Result<(), LockError> {
        if elements.is_empty() {
            self.remove(name, None);
            return Ok(());
        } else if self.collection(name, kind).is_err() {
            self.keyspace
                .admit_many(size_of_records(name, elements), elements.len())?;
            self.remove(name, None);
        }
        self.store(name, elements)?;
        let kept: HashSet<_> = elements.iter().map(|element| element.member()).collect();
        let all = self.entry(name).into_iter().flat_map(NameEntry::holders);
        let others: Vec<_> = all
            .filter(|record| !kept.contains(record.member()))
            .map(NameRecord::token)
            .collect();
        self.remove_elements(name, &others);
        self.set_ttl_of_all(name, None);
        Ok(())
    }

    /// Returns how many of the members were there.
    pub(crate) fn remove_members(&mut self, name: &[u8], members: &[&[u8]]) -> usize {
        let mut remove = |member: &[u8]| {
            let token = self.entry(name)?.with_member(member)?.token();
            self.keyspace.remove_element(self.db, name, token);
            Some(())
        };
        members.iter().filter_map(|member| remove(member)).count()
    }

    /// The tokens must be those of distinct elements.
    pub(crate) fn remove_elements(&mut self, name: &[u8], tokens: &[u64]) {
        if self
            .entry(name)
            .is_some_and(|entry| entry.count() == tokens.len())
        {
            return self.keyspace.delete(self.db, name);
        }
        for token in tokens {
            self.keyspace.remove(self.db, name, *token);
        }
    }

    /// Adds all these items to a list, or none.
    pub(crate) fn push(
        &mut self,
        name: &[u8],
        end: ListEnd,
        items: &[&[u8]],
    ) -> Result<(), LockError> {
        self.keyspace.push(self.db, name, end, items)
    }

    pub(crate) fn pop(&mut self, name: &[u8], end: ListEnd) -> Option<Vec<u8>> {
        self.keyspace.pop(self.db, name, end)
    }

    /// Moves an item from the end of one list to that of another, and returns it.
    pub(crate) fn shift(
        &mut self,
        source: (&[u8], ListEnd),
        destination: (&[u8], ListEnd),
    ) -> Result<Option<Vec<u8>>, LockError> {
        self.keyspace.shift(self.db, source, destination)
    }
}
