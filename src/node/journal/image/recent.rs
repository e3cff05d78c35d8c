//! The last grants of an image. Most locks by id end a few deltas after their grant, and only
//! operations concern them. So they stay in a list as they have come, and their end takes them out.
//!
//! To *file* a grant is to make a row and a record of it. All grants are filed before any change
//! that the list can't take, and before rows or records are read.
//!
//! No recent grant has the key of a row, or the holder of a record. No cut has read such a key, so
//! the journal has no pin of its name.

use super::Image;
use crate::node::ends::End;
use crate::node::journal::Holder;
use crate::node::journal::operation::{Grant, Head};
use crate::queue::LockName;
use crate::types::{HolderId, Key, Timestamp};

/// More grants are filed, since each search of the list reads all.
const FEW: usize = 64;

#[derive(Clone, Debug)]
pub(super) struct Recent {
    head: Head,
    grant: Grant,
    status: Status,
}

/// A grant stays after its release, since its holder is remembered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    Held,
    Released { is_remembered: bool },
}

impl Image {
    pub(super) fn is_filed(&self) -> bool {
        self.recent.is_empty()
    }

    /// The recent grants that are held.
    pub(super) fn recent_grants(&self) -> impl Iterator<Item = &Grant> {
        let held = self.recent.iter().filter(|own| own.status == Status::Held);
        held.map(|own| &own.grant)
    }

    /// Those on one key, with their holders.
    #[inline]
    pub(super) fn recent_on(&self, key: Key) -> impl Iterator<Item = (HolderId, &Grant)> {
        let all = self.recent.iter();
        all.filter(move |own| own.grant.key == key && own.status == Status::Held)
            .map(|own| (own.head.id, &own.grant))
    }

    /// Adds a grant to the list. False if it has to be filed.
    #[inline]
    pub(super) fn grant_recent(&mut self, head: &Head, grant: &Grant) -> bool {
        let is_beside =
            |own: &Grant| own.token != grant.token && own.mode.is_compatible(grant.mode);
        let fits = self.recent.len() < FEW
            && !self.rows.contains_key(&grant.key)
            && !self.records.contains_key(&Holder::of_transaction(head.id))
            && self.recent_on(grant.key).all(|(_, own)| is_beside(own));
        if fits {
            self.recent.push(Recent {
                head: head.clone(),
                grant: grant.clone(),
                status: Status::Held,
            });
        }
        fits
    }

    /// Renews the recent grants of a holder. False if it has none, or has none any more.
    #[inline]
    pub(super) fn renew_recent(&mut self, head: &Head, until: Timestamp) -> bool {
        let mut is_found = false;
        for own in self.recent.iter_mut().filter(|own| own.head.id == head.id) {
            if !head.covers(&own.head) {
                self.file_recent();
                return false;
            }
            own.head.clone_from(head);
            own.grant.deadline = own.grant.deadline.max(until);
            is_found = true;
        }
        is_found
    }

    /// False if the lock is no recent grant.
    #[inline]
    pub(super) fn release_recent(&mut self, lock: LockName, is_remembered: bool) -> bool {
        let Some(own) = self.recent.iter_mut().rfind(|own| own.grant.lock() == lock) else {
            return false;
        };
        own.status = Status::Released { is_remembered };
        let kept_until = own.head.kept_until;
        self.purge_by(kept_until);
        true
    }

    /// Drops the recent grants of a transaction that has ended. If the end leaves one of them in
    /// force, they are filed instead.
    #[inline]
    pub(super) fn end_recent(&mut self, end: &End) {
        let mut own = self.recent.iter().filter(|own| own.head.id == end.id);
        if own.all(|own| own.status != Status::Held || end.stands_for_release(own.grant.lock())) {
            self.recent.retain(|own| own.head.id != end.id);
        } else {
            self.file_recent();
        }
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
        for own in std::mem::take(&mut self.recent) {
            match own.status {
                Status::Held => self.file(&own.head, own.grant),
                Status::Released { is_remembered } => {
                    self.purge_by(own.head.kept_until);
                    let record = super::operations::update(&mut self.records, &own.head);
                    record.unlist(own.grant.lock(), is_remembered);
                }
            }
        }
    }
}
