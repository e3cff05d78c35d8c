//! The state of one key, in a delta or an image. Times are as in `delta.rs`.

mod patch;
mod shared;

use std::sync::Arc;

pub(crate) use self::patch::Patch;
use self::shared::SharedRow;
use crate::checkpoint::{Renewal, Saved};
use crate::queue::Numbering;
use crate::types::{Key, Mode, Nanos, OwnerId, Timestamp, Token};

/// A key's leases in their shortest form. So equal rows compare equal, and most need no memory
/// except for their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum KeyRow {
    #[default]
    Free,
    Plain(PlainRow),
    Shared(Box<SharedRow>),
    Full(Box<FullRow>),
}

/// One lease without options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlainRow {
    pub(super) token: Token,
    pub(super) lease: PlainLease,
    pub(super) name: Option<Arc<[u8]>>,
}

/// A lease with one hold and no options, without its key and token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PlainLease {
    pub(super) owner: OwnerId,
    pub(super) deadline: Timestamp,
    pub(super) mode: Mode,
}

/// The form that fits any row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FullRow {
    /// The holds of its leases, sorted by token.
    pub(crate) leases: Vec<Saved>,
    /// The end of its lock-delay.
    pub(crate) kept: Option<Timestamp>,
    /// The limit that a call has set.
    pub(crate) limit: Option<u32>,
    /// Its bytes, if routing or introspection needs them.
    pub(crate) name: Option<Arc<[u8]>>,
    /// The tokens of the leases that were transferred.
    pub(crate) transferred: Vec<Token>,
    pub(crate) numberings: Vec<(Token, Numbering)>,
}

impl PlainRow {
    pub(crate) fn saved_hold(&self, key: Key) -> Saved {
        self.lease.saved_hold(key, self.token)
    }
}

impl PlainLease {
    fn of(hold: &Saved) -> Self {
        Self {
            owner: hold.owner,
            deadline: hold.remaining.after_origin(),
            mode: hold.mode,
        }
    }

    fn saved_hold(&self, key: Key, token: Token) -> Saved {
        Saved {
            key,
            owner: self.owner,
            token,
            mode: self.mode,
            entries: 1,
            remaining: self.deadline.since_origin(),
            options: None,
            attributes: None,
        }
    }
}

impl From<FullRow> for KeyRow {
    fn from(row: FullRow) -> Self {
        let is_simple = row.transferred.is_empty() && row.numberings.is_empty();
        match (&row.leases[..], row.kept) {
            _ if row.limit.is_some() => Self::Full(Box::new(row)),
            ([], None) => Self::Free,
            ([only], None) if is_simple => Self::of_hold(only, row.name),
            (all, None)
                if is_simple
                    && all.iter().all(Saved::is_bare)
                    && all.is_sorted_by(|one, next| one.token < next.token) =>
            {
                let leases = all.iter().map(|hold| (hold.token, PlainLease::of(hold)));
                Self::Shared(Box::new(SharedRow::new(leases, row.name)))
            }
            _ => Self::Full(Box::new(row)),
        }
    }
}

impl KeyRow {
    /// The row of a key that has nothing but this hold.
    pub(crate) fn of_hold(hold: &Saved, name: Option<Arc<[u8]>>) -> Self {
        if !hold.is_bare() {
            return Self::Full(Box::new(FullRow {
                leases: vec![hold.clone()],
                name,
                ..FullRow::default()
            }));
        }
        Self::Plain(PlainRow {
            token: hold.token,
            lease: PlainLease::of(hold),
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
            token,
            lease: PlainLease {
                owner,
                deadline,
                mode: Mode::Exclusive,
            },
            name,
        })
    }

    pub(crate) fn to_full(&self, key: Key) -> FullRow {
        match self {
            Self::Free => FullRow::default(),
            Self::Plain(row) => FullRow {
                leases: vec![row.saved_hold(key)],
                name: row.name.clone(),
                ..FullRow::default()
            },
            Self::Shared(row) => FullRow {
                leases: row
                    .leases
                    .iter()
                    .map(|(&token, lease)| lease.saved_hold(key, token))
                    .collect(),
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
            Self::Free | Self::Shared(_) | Self::Full(_) => None,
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
            Self::Shared(row) => row.name.as_ref(),
            Self::Full(row) => row.name.as_ref(),
        }
    }

    /// The latest deadline of its leases, or 0.
    pub(super) fn last_deadline(&self) -> Timestamp {
        match self {
            Self::Free => Timestamp::ZERO,
            Self::Plain(row) => row.lease.deadline,
            Self::Shared(row) => {
                let deadlines = row.leases.values().map(|lease| lease.deadline);
                deadlines.max().unwrap_or(Timestamp::ZERO)
            }
            Self::Full(row) => row
                .leases
                .iter()
                .map(|hold| hold.remaining.after_origin())
                .max()
                .unwrap_or(Timestamp::ZERO),
        }
    }

    /// Visits the ends of its holds, lock-delays and minimum holds.
    pub(super) fn each_deadline(&self, visit: &mut dyn FnMut(Timestamp)) {
        match self {
            Self::Free => {}
            Self::Plain(row) => visit(row.lease.deadline),
            Self::Shared(row) => row.leases.values().for_each(|lease| visit(lease.deadline)),
            Self::Full(row) => {
                for hold in &row.leases {
                    let deadline = hold.remaining.after_origin();
                    visit(deadline);
                    if let Some(options) = &hold.options {
                        visit(deadline.saturating_plus(options.lock_delay));
                        visit(options.min_hold.after_origin());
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
            Self::Shared(row) => row.leases.len(),
            Self::Full(row) => row.leases.chunk_by(Saved::is_of).count(),
        }
    }

    /// The deadline of the lease with that token.
    pub(super) fn deadline(&self, token: Token) -> Option<Timestamp> {
        match self {
            Self::Free => None,
            Self::Plain(row) => (row.token == token).then_some(row.lease.deadline),
            Self::Shared(row) => Some(row.leases.get(&token)?.deadline),
            Self::Full(row) => {
                let holds = &row.leases[row.holds_of(token)];
                holds.iter().map(|hold| hold.remaining.after_origin()).max()
            }
        }
    }

    /// Whether [`prolong`](Self::prolong) would change it.
    pub(super) fn is_prolonged_by(&self, token: Token, until: Timestamp) -> bool {
        let Self::Full(row) = self else {
            return self.deadline(token).is_some_and(|own| own < until);
        };
        let mut holds = row.leases[row.holds_of(token)].iter();
        holds.any(|hold| hold.remaining < within_max_hold(hold, until))
    }

    /// Makes the lease with that token last until then, as far as its maximum hold allows.
    pub(super) fn prolong(&mut self, token: Token, until: Timestamp) {
        match self {
            Self::Plain(row) if row.token == token => {
                row.lease.deadline = row.lease.deadline.max(until);
            }
            Self::Free | Self::Plain(_) => {}
            Self::Shared(row) => {
                if let Some(lease) = row.leases.get_mut(&token) {
                    lease.deadline = lease.deadline.max(until);
                }
            }
            Self::Full(row) => {
                let own = row.holds_of(token);
                for hold in &mut row.leases[own] {
                    hold.remaining = hold.remaining.max(within_max_hold(hold, until));
                }
            }
        }
    }

    pub(super) fn convert_times(&mut self, convert: impl Fn(Timestamp) -> Timestamp) {
        match self {
            Self::Free => {}
            Self::Plain(row) => row.lease.deadline = convert(row.lease.deadline),
            Self::Shared(row) => {
                for lease in row.leases.values_mut() {
                    lease.deadline = convert(lease.deadline);
                }
            }
            Self::Full(row) => {
                for hold in &mut row.leases {
                    convert_times(hold, |time| convert(time.after_origin()).since_origin());
                }
                row.kept = row.kept.map(convert);
            }
        }
    }

    /// About the number of its bytes in a delta.
    pub(super) fn size(&self) -> usize {
        let size_of_hold =
            |hold: &Saved| 100 + hold.attributes.as_ref().map_or(0, |own| own.size());
        let holds = match self {
            Self::Full(row) => row.leases.iter().map(size_of_hold).sum(),
            _ => 100 * self.count(),
        };
        40 + self.name().map_or(0, <[u8]>::len) + holds
    }
}

impl FullRow {
    /// The indices of the holds with that token.
    fn holds_of(&self, token: Token) -> std::ops::Range<usize> {
        let first = self.leases.partition_point(|hold| hold.token < token);
        first..self.leases.partition_point(|hold| hold.token <= token)
    }
}

fn within_max_hold(hold: &Saved, until: Timestamp) -> Nanos {
    let most = hold.options.and_then(|options| options.max_hold);
    until.since_origin().min(most.unwrap_or(Nanos::MAX))
}

/// Changes each time of a hold.
pub(super) fn convert_times(hold: &mut Saved, convert: impl Fn(Nanos) -> Nanos) {
    hold.remaining = convert(hold.remaining);
    if let Some(options) = &mut hold.options {
        if options.min_hold > Nanos::ZERO {
            options.min_hold = convert(options.min_hold);
        }
        options.max_hold = options.max_hold.map(&convert);
        if let Some(renewal) = &mut options.renewal
            && renewal.due != Renewal::UNTAKEN
        {
            renewal.due = convert(renewal.due);
        }
    }
}
