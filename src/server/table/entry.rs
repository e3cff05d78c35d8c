//! The holders of one name.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::record::Record;

/// Has at least one record.
#[derive(Debug)]
pub(crate) enum Entry {
    One(Record),
    Many(Box<Many>),
}

// The second kind takes no more room than the first.
const _: () = assert!(size_of::<Entry>() == size_of::<Record>());

/// Each operation takes logarithmic time: thousands of readers may share a name.
#[derive(Debug, Default)]
pub(crate) struct Many {
    by_token: BTreeMap<u64, Record>,
    by_value: HashMap<Box<[u8]>, u64>,
    /// Deadlines and tokens.
    by_deadline: BTreeSet<(u64, u64)>,
    size: usize,
}

impl Many {
    fn put(&mut self, record: Record) -> Option<Record> {
        let token = record.token();
        let old = self.remove(token);
        self.by_value.insert(record.value().into(), token);
        self.by_deadline.insert((record.deadline(), token));
        self.size += record.bytes().len();
        self.by_token.insert(token, record);
        old
    }

    pub(super) fn remove(&mut self, token: u64) -> Option<Record> {
        let old = self.by_token.remove(&token)?;
        if self.by_value.get(old.value()) == Some(&token) {
            self.by_value.remove(old.value());
        }
        self.by_deadline.remove(&(old.deadline(), token));
        self.size -= old.bytes().len();
        Some(old)
    }

    fn at(&self, end: Option<&(u64, u64)>) -> &Record {
        &self.by_token[&end.expect("an entry is not empty").1]
    }
}

impl Entry {
    /// The holder that has had the name longest.
    pub(crate) fn first(&self) -> &Record {
        self.iter().next().expect("an entry is not empty")
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Record> {
        let (one, many) = match self {
            Self::One(record) => (Some(record), None),
            Self::Many(many) => (None, Some(many.by_token.values())),
        };
        one.into_iter().chain(many.into_iter().flatten())
    }

    pub(crate) fn count(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Many(many) => many.by_token.len(),
        }
    }

    /// The bytes of its records.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::One(record) => record.bytes().len(),
            Self::Many(many) => many.size,
        }
    }

    pub(crate) fn with_value(&self, value: &[u8]) -> Option<&Record> {
        match self {
            Self::One(record) => (record.value() == value).then_some(record),
            Self::Many(many) => many.by_token.get(many.by_value.get(value)?),
        }
    }

    /// The holder whose deadline comes first.
    pub(crate) fn earliest(&self) -> &Record {
        match self {
            Self::One(record) => record,
            Self::Many(many) => many.at(many.by_deadline.first()),
        }
    }

    /// The holder whose deadline comes last.
    pub(crate) fn latest(&self) -> &Record {
        match self {
            Self::One(record) => record,
            Self::Many(many) => many.at(many.by_deadline.last()),
        }
    }

    /// Adds a holder, or replaces the one with the same token and returns that.
    pub(super) fn put(&mut self, record: Record) -> Option<Record> {
        match self {
            Self::One(old) if old.token() == record.token() => Some(std::mem::replace(old, record)),
            Self::One(first) => {
                let mut many = Many::default();
                many.put(first.clone());
                many.put(record);
                *self = Self::Many(Box::new(many));
                None
            }
            Self::Many(many) => many.put(record),
        }
    }
}
