//! The last grants of an image. Most locks by id end a few deltas after their grant, and no other
//! change concerns them. So they stay in a list as they have come, and their end takes them out.
//!
//! To *file* a grant is to make a row and a record of it. All grants are filed before any other
//! change, and before rows or records are read.
//!
//! No two recent grants have one key, and none has the key of a row. No cut has read such a key, so
//! the journal has no pin of its name.

use smallvec::SmallVec;

use super::{Image, Record};
use crate::node::ends::End;
use crate::node::journal::{Grant, Header, Holder, Home, Listing, Row};
use crate::queue::Phase;
use crate::types::{Key, Mode, Timestamp};

/// More grants are filed, since each search of the list reads all.
const FEW: usize = 64;

impl Image {
    pub(super) fn is_filed(&self) -> bool {
        self.recent.is_empty()
    }

    #[inline]
    pub(super) fn recent_on(&self, key: Key) -> Option<&Grant> {
        self.recent.iter().find(|grant| grant.lock.0 == key)
    }

    #[inline]
    pub(super) fn add_grants(&mut self, grants: &mut Vec<Grant>) {
        let known = self.recent.len();
        debug_assert!(known <= FEW, "more grants are filed");
        if known == 0 {
            std::mem::swap(&mut self.recent, grants);
        } else {
            self.recent.append(grants);
        }
        let count = self.recent.len();
        if count > FEW || !(known..count).all(|at| self.has_own_key(at)) {
            self.file_recent();
        }
    }

    /// Whether no row and no earlier grant has the key of the recent grant at that index.
    #[inline]
    fn has_own_key(&self, at: usize) -> bool {
        let key = self.recent[at].lock.0;
        !self.rows.contains_key(&key) && self.recent[..at].iter().all(|own| own.lock.0 != key)
    }

    /// Applies the end of a transaction that has only recent grants, if it frees them all.
    /// Otherwise it changes nothing.
    #[inline]
    pub(super) fn end_recent(&mut self, end: &End) -> bool {
        let holder = Holder::of_transaction(end.id);
        let mut own = self.recent.iter().filter(|grant| grant.to.id == end.id);
        if self.records.contains_key(&holder)
            || !own.all(|grant| end.stands_for_release(grant.lock))
        {
            return false;
        }
        self.recent.retain(|grant| grant.to.id != end.id);
        true
    }

    /// An empty list for the next grants. It has the memory of the last ones, if those have ended.
    pub(in crate::node::journal) fn spare_list(&mut self) -> Vec<Grant> {
        if self.recent.is_empty() {
            return std::mem::take(&mut self.recent);
        }
        vec![]
    }

    pub(in crate::node::journal) fn file_recent(&mut self) {
        for grant in std::mem::take(&mut self.recent) {
            self.file(grant);
        }
    }

    #[inline]
    fn file(&mut self, grant: Grant) {
        let Grant {
            lock,
            deadline,
            step,
            name,
            to,
        } = grant;
        let home = name.clone().map(Home::Name);
        self.rows.insert(
            lock.0,
            Row::exclusive(to.id.owner(), lock.1, deadline, name),
        );
        self.purge_by(to.kept_until);
        let holder = Holder::of_transaction(to.id);
        let record = self.records.entry(holder).or_insert_with(Record::empty);
        record.ttl = to.ttl.to_duration();
        record.kept_until = to.kept_until;
        record.header = Header::Transaction {
            age: to.age,
            phase: if to.is_prepared {
                Phase::Prepared
            } else {
                Phase::Active
            },
            renewed_until: Timestamp::ZERO,
            undone: vec![],
        };
        let steps = SmallVec::from_buf([(step, Mode::Exclusive)]);
        record.locks.insert(
            lock,
            Listing {
                kept_steps: 0,
                steps,
                earlier: vec![],
                home,
            },
        );
    }
}
