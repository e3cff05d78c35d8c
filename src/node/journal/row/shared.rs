//! The row of a key with several plain leases, and how a lease joins or leaves any row.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{FullRow, KeyRow, PlainLease, PlainRow};
use crate::types::{KINDS, Key, Mode, Token, are_compatible};

/// Two or more leases without options. No change of one visits the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SharedRow {
    pub(super) leases: BTreeMap<Token, PlainLease>,
    /// The number of leases for each kind of mode.
    kinds: [usize; KINDS],
    pub(super) name: Option<Arc<[u8]>>,
}

impl SharedRow {
    pub(super) fn new(
        leases: impl Iterator<Item = (Token, PlainLease)>,
        name: Option<Arc<[u8]>>,
    ) -> Self {
        let leases: BTreeMap<_, _> = leases.collect();
        let mut kinds = [0; KINDS];
        for lease in leases.values() {
            kinds[lease.mode.kind() as usize] += 1;
        }
        Self {
            leases,
            kinds,
            name,
        }
    }

    fn insert(&mut self, token: Token, lease: PlainLease) {
        self.kinds[lease.mode.kind() as usize] += 1;
        if let Some(old) = self.leases.insert(token, lease) {
            self.kinds[old.mode.kind() as usize] -= 1;
        }
    }
}

impl KeyRow {
    /// Whether a lease in that mode can be beside all of its own.
    pub(in crate::node::journal) fn admits(&self, mode: Mode) -> bool {
        match self {
            Self::Free => true,
            Self::Plain(row) => mode.is_compatible(row.lease.mode),
            Self::Shared(row) => {
                let mut kinds = (0..).zip(row.kinds);
                kinds.all(|(kind, count)| count == 0 || are_compatible(mode.kind(), kind))
            }
            Self::Full(row) => {
                row.kept.is_none() && row.leases.iter().all(|own| mode.is_compatible(own.mode))
            }
        }
    }

    /// Whether it has the lease with that token, with one hold and no options.
    #[inline]
    pub(in crate::node::journal) fn has_plain(&self, token: Token) -> bool {
        match self {
            Self::Free => false,
            Self::Plain(row) => row.token == token,
            Self::Shared(row) => row.leases.contains_key(&token),
            Self::Full(row) => row.lease(token).is_plain(),
        }
    }

    /// Adds a lease. An exclusive one replaces all others.
    #[inline]
    pub(in crate::node::journal) fn insert(&mut self, key: Key, new: PlainRow) {
        match self {
            Self::Full(row) if new.lease.mode == Mode::Exclusive && row.limit.is_some() => {
                **row = FullRow {
                    leases: vec![new.saved_hold(key)],
                    limit: row.limit,
                    name: new.name.or(row.name.take()),
                    ..FullRow::default()
                };
            }
            _ if new.lease.mode == Mode::Exclusive => *self = Self::Plain(new),
            Self::Plain(old) if old.token != new.token => {
                let both = [(old.token, old.lease), (new.token, new.lease)];
                *self = Self::Shared(Box::new(SharedRow::new(both.into_iter(), new.name)));
            }
            Self::Free | Self::Plain(_) => *self = Self::Plain(new),
            Self::Shared(row) => row.insert(new.token, new.lease),
            Self::Full(row) => {
                let own = row.holds_of(new.token);
                row.leases.splice(own, [new.saved_hold(key)]);
            }
        }
    }

    /// Takes out the lease with that token, if it is plain. Returns whether it was.
    #[inline]
    pub(in crate::node::journal) fn remove_plain(&mut self, token: Token) -> bool {
        match self {
            Self::Plain(row) if row.token == token => *self = Self::Free,
            Self::Shared(row) => {
                let Some(old) = row.leases.remove(&token) else {
                    return false;
                };
                row.kinds[old.mode.kind() as usize] -= 1;
                if row.leases.len() == 1
                    && let Some((token, lease)) = row.leases.pop_first()
                {
                    let name = row.name.take();
                    *self = Self::Plain(PlainRow { token, lease, name });
                }
            }
            // The row keeps its form, since the reason for that form stays.
            Self::Full(row) if row.lease(token).is_plain() => {
                row.leases.drain(row.holds_of(token));
                if row.leases.is_empty() {
                    *self = std::mem::take::<FullRow>(row).into();
                }
            }
            _ => return false,
        }
        true
    }
}
