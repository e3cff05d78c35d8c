//! The choice of the locks in a list.

use super::found::{Cursor, LONGEST_NAME, RowId};
use crate::types::{HolderId, OwnerId};

/// The most items of a page.
pub(super) const MOST_ROWS: usize = 1000;

/// Which locks to list. By default, the first 100 of all. A lock has to meet all conditions.
///
/// ```
/// use tenure::node::inspect::Query;
///
/// let query = Query::new().prefix("accounts/").owner(7).limit(500);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a query does nothing by itself"]
pub struct Query {
    pub(super) prefix: Vec<u8>,
    pub(super) owner: Option<OwnerId>,
    pub(super) holder: Option<HolderId>,
    pub(super) after: Option<RowId>,
    pub(super) limit: usize,
}

impl Default for Query {
    fn default() -> Self {
        Self::new()
    }
}

impl Query {
    /// Returns the query for the first 100 of all locks.
    pub fn new() -> Self {
        Self {
            prefix: vec![],
            owner: None,
            holder: None,
            after: None,
            limit: 100,
        }
    }

    /// Lists only the keys whose [names](super::KeyName#which-names-are-known) start with these
    /// bytes, of which the first 1,024 count. A number, a range or a hash counts as it prints. A
    /// name that is [cut off](super::KeyName::is_cut) also matches each prefix that starts with it.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.prefix = prefix.as_ref().iter().copied().take(LONGEST_NAME).collect();
        self
    }

    /// Lists only the locks of that owner.
    pub fn owner(mut self, owner: impl Into<OwnerId>) -> Self {
        self.owner = Some(owner.into());
        self
    }

    /// Lists only the locks of that transaction or session.
    pub fn holder(mut self, id: HolderId) -> Self {
        self.holder = Some(id);
        self
    }

    /// Begins behind an earlier page.
    pub fn after(mut self, cursor: Cursor) -> Self {
        self.after = Some(cursor.0);
        self
    }

    /// Sets the most items of a page, from 1 to 1,000. Any other number counts as the nearest.
    pub fn limit(mut self, items: usize) -> Self {
        self.limit = items.clamp(1, MOST_ROWS);
        self
    }

    /// Whether a lock of that owner may meet the conditions. A blocked key has no owner.
    pub(super) fn admits(&self, owner: Option<OwnerId>) -> bool {
        self.owner.is_none_or(|wanted| Some(wanted) == owner)
            && self
                .holder
                .is_none_or(|wanted| Some(wanted.owner()) == owner)
    }
}
