//! All rows, records and ends of an image, for a snapshot or a takeover.
//!
//! A grant (`grants.rs`) gets its row or its record only for the time in which that is read. To
//! file a million of them would take seconds, and four times their memory.

use std::borrow::Cow;
use std::iter;

use super::grants::{ImageGrant, file_commits};
use super::{Image, ImageRecord};
use crate::node::ended_transactions::ShardEnds;
use crate::node::journal::{KeyRow, RecordName};
use crate::types::Key;

/// A row or a record, or one of the grants that stand for it.
enum RowOrGrant<'i, T> {
    Filed(&'i T),
    Grant(&'i ImageGrant),
}

/// Sorts them. The grants with the same `K` are added to one `new` value.
fn in_order<'i, K: Copy + Ord, T: Clone + 'i>(
    filed: impl Iterator<Item = (K, &'i T)>,
    grants: impl Iterator<Item = (K, &'i ImageGrant)>,
    new: fn() -> T,
    add: impl Fn(&ImageGrant, &mut T),
) -> impl Iterator<Item = (K, Cow<'i, T>)> {
    let filed = filed.map(|(id, value)| (id, RowOrGrant::Filed(value)));
    let grants = grants.map(|(id, item)| (id, RowOrGrant::Grant(item)));
    let mut all: Vec<_> = filed.chain(grants).collect();
    all.sort_by_key(|(id, _)| *id);
    let mut all = all.into_iter().peekable();
    iter::from_fn(move || {
        let id = all.peek()?.0;
        let mut value = new();
        while let Some((_, stored)) = all.next_if(|(own, _)| *own == id) {
            match stored {
                RowOrGrant::Filed(filed) => return Some((id, Cow::Borrowed(filed))),
                RowOrGrant::Grant(item) => add(item, &mut value),
            }
        }
        Some((id, Cow::Owned(value)))
    })
}

impl Image {
    /// In the order of their keys.
    pub(in crate::node::journal) fn rows(&self) -> impl Iterator<Item = (Key, Cow<'_, KeyRow>)> {
        debug_assert!(
            !self.rows.values().any(KeyRow::is_free),
            "a free key has no row"
        );
        let filed = self.rows.iter().map(|(&key, row)| (key, row));
        let grants = self.grants.all().iter().map(|item| (item.key, item));
        let add =
            |item: &ImageGrant, row: &mut KeyRow| item.add_to_row(row, self.grants.name_of(item));
        in_order(filed, grants, KeyRow::default, add).map(|(key, row)| match row {
            Cow::Borrowed(filed) => (key, self.with_heartbeats(key, filed)),
            of_grants @ Cow::Owned(_) => (key, of_grants),
        })
    }

    /// In the order of their holders.
    pub(in crate::node::journal) fn sorted_records(
        &self,
    ) -> impl Iterator<Item = (RecordName, Cow<'_, ImageRecord>)> {
        let filed = self.records.iter().map(|(&holder, own)| (holder, &**own));
        let grants = self.grants.all().iter();
        let grants = grants.map(|item| (RecordName::of_caller(item.id), item));
        in_order(filed, grants, ImageRecord::empty, |item, record| {
            item.add_to_record(record, self.grants.name_of(item));
        })
    }

    pub(in crate::node::journal) fn all_ends(&self) -> ShardEnds {
        let mut ends = self.ends.clone();
        file_commits(&self.commits, &mut ends);
        ends
    }
}
