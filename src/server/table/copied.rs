//! The records that an unfinished rewrite has in the log already.
//!
//! The next keyspace goes on with that rewrite. A new one would need space for all records again,
//! which a full disk lacks.

use std::collections::HashSet;
use std::hash::{BuildHasher, Hasher, RandomState};

use siphasher::sip128::{Hasher128, SipHasher13};

use super::record::NameRecord;

/// A record is known by 128 bits of a keyed hash: a collision would leave it out of the log.
#[derive(Debug)]
pub(crate) struct Copied {
    hasher: SipHasher13,
    records: HashSet<u128, foldhash::fast::RandomState>,
}

impl Copied {
    pub(super) fn new() -> Self {
        let random = RandomState::new();
        Self {
            hasher: SipHasher13::new_with_keys(random.hash_one(0_u8), random.hash_one(1_u8)),
            records: HashSet::default(),
        }
    }

    fn identity(&self, db: u64, record: &NameRecord) -> u128 {
        let mut hasher = self.hasher;
        hasher.write_u64(db);
        hasher.write_u64(record.token());
        hasher.write(record.name());
        hasher.finish128().as_u128()
    }

    pub(super) fn insert(&mut self, db: u64, record: &NameRecord) {
        self.records.insert(self.identity(db, record));
    }

    /// If so, the log also has every later change of the record.
    pub(super) fn contains(&self, db: u64, record: &NameRecord) -> bool {
        self.records.contains(&self.identity(db, record))
    }
}
