//! The last grants of an image. Most recorded locks end a few deltas after their grant, and only
//! operations concern them. So they stay in a list as they have come, and take no allocation.
//!
//! To *file* a grant is to make a row and a record of it. All grants are filed before any change
//! that the list can't take, and before rows or records are read.
//!
//! No recent grant has the key of a row, or the holder of a record. No cut has read such a key, so
//! the journal has no pin of its name.

use super::Image;
use crate::node::journal::delta::operation::{Grant, Head, Names};
use crate::queue::LockName;
use crate::types::{HolderId, Key, Timestamp};

/// More grants are filed, since each search of the list reads all.
const FEW: usize = 64;

#[derive(Clone, Debug, Default)]
pub(super) struct Recent {
    /// In their order. The last one has not ended.
    items: Vec<Item>,
    names: Names,
}

#[derive(Clone, Debug)]
struct Item {
    head: Head,
    grant: Grant,
    status: Status,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Held,
    /// It stays for its head.
    Released,
    /// The same, and it counts among the holder's released locks.
    Remembered,
    /// Its holder has ended. It stays until its room is needed.
    Ended,
}

impl Recent {
    /// The grants that are held, with their holders.
    pub(super) fn held(&self) -> impl Iterator<Item = (HolderId, &Grant)> {
        let held = self.items.iter().filter(|own| own.status == Status::Held);
        held.map(|own| (own.head.id, &own.grant))
    }

    /// Those on one key.
    #[inline]
    pub(super) fn on(&self, key: Key) -> impl Iterator<Item = (HolderId, &Grant)> {
        let all = self.items.iter();
        all.filter(move |own| own.grant.key == key && own.status == Status::Held)
            .map(|own| (own.head.id, &own.grant))
    }

    /// Adds a grant whose name is among these. False if it has to be filed.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn add(&mut self, head: &Head, grant: &Grant, names: &Names) -> bool {
        for (_, own) in self.on(grant.key) {
            if own.token == grant.token || !own.mode.is_compatible(grant.mode) {
                return false;
            }
        }
        if self.items.len() == self.items.capacity() && !self.make_room() {
            return false;
        }
        let name = self.names.add(names.get(grant.name));
        self.items.push(Item {
            head: head.clone(),
            grant: Grant { name, ..*grant },
            status: Status::Held,
        });
        true
    }

    #[cold]
    fn make_room(&mut self) -> bool {
        let before = self.items.len();
        self.items.retain(|own| own.status != Status::Ended);
        let count = self.items.len();
        if count < before {
            let names = self.items.iter_mut().map(|own| &mut own.grant.name);
            self.names.keep_only(names);
        }
        if count < FEW {
            self.items.reserve_exact(count.max(4));
        }
        count < FEW
    }

    /// Renews the grants of a holder, and returns whether it has any. `None` if they have to be
    /// filed.
    #[inline]
    pub(super) fn renew(&mut self, head: &Head, until: Timestamp) -> Option<bool> {
        let mut is_found = false;
        for own in &mut self.items {
            if own.head.id == head.id && own.status != Status::Ended {
                if !head.covers(&own.head) {
                    return None;
                }
                own.head.clone_from(head);
                own.grant.deadline = own.grant.deadline.max(until);
                is_found = true;
            }
        }
        Some(is_found)
    }

    /// Releases a grant, if it is here, and returns until when its holder is remembered.
    pub(super) fn release(&mut self, lock: LockName, is_remembered: bool) -> Option<Timestamp> {
        let mut all = self.items.iter_mut();
        let own = all.find(|own| own.grant.lock() == lock && own.status == Status::Held)?;
        own.status = if is_remembered {
            Status::Remembered
        } else {
            Status::Released
        };
        Some(own.head.kept_until)
    }

    /// Drops the grants of a holder, if its end `frees` all that are held. Otherwise this changes
    /// nothing, and returns false.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn end(&mut self, id: HolderId, frees: impl Fn(LockName) -> bool) -> bool {
        let mut found = 0..0;
        for (at, own) in self.items.iter().enumerate() {
            if own.head.id == id {
                if own.status == Status::Held && !frees(own.grant.lock()) {
                    return false;
                }
                found = if found.end == 0 { at } else { found.start }..at + 1;
            }
        }
        for own in &mut self.items[found] {
            if own.head.id == id {
                own.status = Status::Ended;
            }
        }
        while let Some(last) = self.items.last().filter(|own| own.status == Status::Ended) {
            self.names.truncate(last.grant.name);
            self.items.pop();
        }
        true
    }

    /// Gives back its memory if it has no grant.
    pub(super) fn shrink(&mut self) {
        if self.items.is_empty() {
            *self = Self::default();
        }
    }
}

impl Image {
    #[inline]
    pub(super) fn is_filed(&self) -> bool {
        self.recent.items.is_empty()
    }

    #[inline]
    pub(in crate::node::journal) fn file_recent(&mut self) {
        if !self.is_filed() {
            self.file_recent_slow();
        }
    }

    /// In their order, so that the last head of each holder counts.
    #[inline(never)]
    fn file_recent_slow(&mut self) {
        let Recent { items, names } = std::mem::take(&mut self.recent);
        for own in &items {
            match own.status {
                Status::Held => self.file(&own.head, &own.grant, &names),
                Status::Released | Status::Remembered => {
                    self.purge_by(own.head.kept_until);
                    let record = super::operations::update(&mut self.records, &own.head);
                    record.unlist(own.grant.lock(), own.status == Status::Remembered);
                }
                Status::Ended => {}
            }
        }
    }
}
