//! The state of one key, in a delta or an image. Times are as in `delta.rs`.

use std::sync::Arc;

use crate::checkpoint::{Renewal, Saved};
use crate::queue::Numbering;
use crate::types::{Key, Mode, Nanos, OwnerId, Timestamp, Token};

/// A key's leases in their shortest form. So equal rows compare equal, and most need no memory
/// except for their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Row {
    #[default]
    Free,
    Plain(PlainRow),
    Full(Box<FullRow>),
}

/// One lease without options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlainRow {
    owner: OwnerId,
    token: Token,
    deadline: Timestamp,
    mode: Mode,
    name: Option<Arc<[u8]>>,
}

/// The form that fits any row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FullRow {
    /// The entries of its leases, sorted by token.
    pub(crate) leases: Vec<Saved>,
    /// The end of its lock-delay.
    pub(crate) kept: Option<Timestamp>,
    /// Its bytes, if routing or introspection needs them.
    pub(crate) name: Option<Arc<[u8]>>,
    /// The tokens of the leases that were transferred.
    pub(crate) transferred: Vec<Token>,
    pub(crate) numberings: Vec<(Token, Numbering)>,
}

impl PlainRow {
    pub(crate) fn entry(&self, key: Key) -> Saved {
        Saved {
            key,
            owner: self.owner,
            token: self.token,
            mode: self.mode,
            entries: 1,
            remaining: self.deadline.since_origin(),
            terms: None,
        }
    }
}

impl From<FullRow> for Row {
    fn from(row: FullRow) -> Self {
        let is_simple = row.transferred.is_empty() && row.numberings.is_empty();
        match (&row.leases[..], row.kept) {
            ([], None) => Self::Free,
            ([only], None) if is_simple => Self::of_entry(only, row.name),
            _ => Self::Full(Box::new(row)),
        }
    }
}

impl Row {
    /// The row of a key that has nothing but this entry.
    pub(crate) fn of_entry(entry: &Saved, name: Option<Arc<[u8]>>) -> Self {
        if entry.entries != 1 || entry.terms.is_some() {
            return Self::Full(Box::new(FullRow {
                leases: vec![*entry],
                name,
                ..FullRow::default()
            }));
        }
        Self::Plain(PlainRow {
            owner: entry.owner,
            token: entry.token,
            deadline: entry.remaining.after_origin(),
            mode: entry.mode,
            name,
        })
    }

    /// The row of a key with nothing but an exclusive lease without options.
    #[inline]
    pub(super) fn exclusive(
        owner: OwnerId,
        token: Token,
        deadline: Timestamp,
        name: Option<Arc<[u8]>>,
    ) -> Self {
        Self::Plain(PlainRow {
            owner,
            token,
            deadline,
            mode: Mode::Exclusive,
            name,
        })
    }

    pub(crate) fn to_full(&self, key: Key) -> FullRow {
        match self {
            Self::Free => FullRow::default(),
            Self::Plain(row) => FullRow {
                leases: vec![row.entry(key)],
                name: row.name.clone(),
                ..FullRow::default()
            },
            Self::Full(row) => FullRow::clone(row),
        }
    }

    /// The token of its lease, if it has nothing but one without options.
    pub(crate) fn only_token(&self) -> Option<Token> {
        match self {
            Self::Plain(row) => Some(row.token),
            Self::Free | Self::Full(_) => None,
        }
    }

    pub(super) fn is_free(&self) -> bool {
        matches!(self, Self::Free)
    }

    pub(crate) fn name(&self) -> Option<&[u8]> {
        self.shared_name().map(|name| &**name)
    }

    pub(super) fn shared_name(&self) -> Option<&Arc<[u8]>> {
        match self {
            Self::Free => None,
            Self::Plain(row) => row.name.as_ref(),
            Self::Full(row) => row.name.as_ref(),
        }
    }

    /// The latest deadline of its leases, or 0.
    pub(super) fn last_deadline(&self) -> Timestamp {
        match self {
            Self::Free => Timestamp::ZERO,
            Self::Plain(row) => row.deadline,
            Self::Full(row) => row
                .leases
                .iter()
                .map(|entry| entry.remaining.after_origin())
                .max()
                .unwrap_or(Timestamp::ZERO),
        }
    }

    /// Visits the ends of its entries, lock-delays and minimum holds.
    pub(super) fn each_deadline(&self, visit: &mut dyn FnMut(Timestamp)) {
        match self {
            Self::Free => {}
            Self::Plain(row) => visit(row.deadline),
            Self::Full(row) => {
                for entry in &row.leases {
                    let deadline = entry.remaining.after_origin();
                    visit(deadline);
                    if let Some(terms) = &entry.terms {
                        visit(deadline.saturating_plus(terms.lock_delay));
                        visit(terms.min_hold.after_origin());
                    }
                }
                if let Some(kept) = row.kept {
                    visit(kept);
                }
            }
        }
    }

    /// The number of its leases.
    pub(super) fn count(&self) -> usize {
        match self {
            Self::Free => 0,
            Self::Plain(_) => 1,
            Self::Full(row) => row.leases.chunk_by(Saved::is_of).count(),
        }
    }

    /// The deadline of the lease with that token.
    pub(super) fn deadline(&self, token: Token) -> Option<Timestamp> {
        match self {
            Self::Free => None,
            Self::Plain(row) => (row.token == token).then_some(row.deadline),
            Self::Full(row) => {
                let entries = &row.leases[row.entries_of(token)];
                entries
                    .iter()
                    .map(|entry| entry.remaining.after_origin())
                    .max()
            }
        }
    }

    /// Makes the lease with that token last until then, as far as its maximum hold allows.
    pub(super) fn prolong(&mut self, token: Token, until: Timestamp) {
        match self {
            Self::Plain(row) if row.token == token => row.deadline = row.deadline.max(until),
            Self::Free | Self::Plain(_) => {}
            Self::Full(row) => {
                let own = row.entries_of(token);
                for entry in &mut row.leases[own] {
                    let most = entry.terms.and_then(|terms| terms.max_hold);
                    entry.remaining = entry
                        .remaining
                        .max(until.since_origin().min(most.unwrap_or(Nanos::MAX)));
                }
            }
        }
    }

    pub(super) fn convert_times(&mut self, convert: impl Fn(Timestamp) -> Timestamp) {
        match self {
            Self::Free => {}
            Self::Plain(row) => row.deadline = convert(row.deadline),
            Self::Full(row) => {
                for entry in &mut row.leases {
                    convert_times(entry, |time| convert(time.after_origin()).since_origin());
                }
                row.kept = row.kept.map(convert);
            }
        }
    }

    /// About the number of its bytes in a delta.
    pub(super) fn size(&self) -> usize {
        let entries = match self {
            Self::Full(row) => row.leases.len(),
            _ => self.count(),
        };
        40 + self.name().map_or(0, <[u8]>::len) + 100 * entries
    }
}

impl FullRow {
    /// The indices of the entries with that token.
    fn entries_of(&self, token: Token) -> std::ops::Range<usize> {
        let first = self.leases.partition_point(|entry| entry.token < token);
        first..self.leases.partition_point(|entry| entry.token <= token)
    }
}

/// Changes each time of an entry.
pub(super) fn convert_times(entry: &mut Saved, convert: impl Fn(Nanos) -> Nanos) {
    entry.remaining = convert(entry.remaining);
    if let Some(terms) = &mut entry.terms {
        if terms.min_hold > Nanos::ZERO {
            terms.min_hold = convert(terms.min_hold);
        }
        terms.max_hold = terms.max_hold.map(&convert);
        if let Some(renewal) = &mut terms.renewal
            && renewal.due != Renewal::UNTAKEN
        {
            renewal.due = convert(renewal.due);
        }
    }
}
