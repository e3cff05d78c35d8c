//! The difference between two rows of a key. A delta has it in place of a row with many leases.

use super::{FullRow, KeyRow};
use crate::checkpoint::Saved;
use crate::queue::Numbering;
use crate::types::{Key, SharedSort, Token};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Patch {
    pub(crate) key: Key,
    /// The leases that are over, in their order.
    pub(crate) ended: Vec<Token>,
    /// The new row, without the leases that stay as they are.
    pub(crate) changed: FullRow,
}

/// All that a row has of one lease.
#[derive(PartialEq, Eq)]
pub(super) struct RowLease<'r> {
    holds: &'r [Saved],
    was_transferred: bool,
    numbering: Option<&'r Numbering>,
}

impl RowLease<'_> {
    pub(super) fn is_plain(&self) -> bool {
        matches!(self.holds, [only] if only.is_bare())
            && !self.was_transferred
            && self.numbering.is_none()
    }
}

impl FullRow {
    pub(super) fn lease(&self, token: Token) -> RowLease<'_> {
        let numbered = self.numberings.binary_search_by_key(&token, |own| own.0);
        RowLease {
            holds: &self.leases[self.holds_of(token)],
            was_transferred: self.transferred.binary_search(&token).is_ok(),
            numbering: numbered.ok().map(|at| &self.numberings[at].1),
        }
    }

    fn tokens(&self) -> impl Iterator<Item = Token> {
        let leases = self.leases.chunk_by(Saved::is_of);
        leases.map(|holds| holds[0].token)
    }

    /// A copy without the leases.
    fn emptied(&self) -> Self {
        Self {
            kept: self.kept,
            limit: self.limit,
            name: self.name.clone(),
            ..Self::default()
        }
    }

    /// Adds a lease whose token is above all others.
    fn push(&mut self, token: Token, lease: &RowLease<'_>) {
        self.leases.extend_from_slice(lease.holds);
        if lease.was_transferred {
            self.transferred.push(token);
        }
        if let Some(numbering) = lease.numbering {
            self.numberings.push((token, numbering.clone()));
        }
    }
}

impl Patch {
    /// `None` if no lease stays as it is.
    pub(in crate::node::journal) fn between(key: Key, old: &KeyRow, new: &KeyRow) -> Option<Self> {
        if old.is_free() || new.count() < 2 {
            return None;
        }
        let old = old.to_full(key);
        let new = new.to_full(key);
        let mut changed = new.emptied();
        for token in new.tokens() {
            let lease = new.lease(token);
            if lease != old.lease(token) {
                changed.push(token, &lease);
            }
        }
        let ended = old.tokens().filter(|&own| new.holds_of(own).is_empty());
        (changed.leases.len() < new.leases.len()).then(|| Self {
            key,
            ended: ended.collect(),
            changed,
        })
    }

    pub(in crate::node::journal) fn apply(&self, old: &KeyRow) -> KeyRow {
        let old = old.to_full(self.key);
        let staying = old
            .tokens()
            .filter(|own| self.ended.binary_search(own).is_err());
        let mut tokens: Vec<_> = staying.chain(self.changed.tokens()).collect();
        tokens.order();
        tokens.dedup();
        let mut new = self.changed.emptied();
        for token in tokens {
            let is_changed = !self.changed.holds_of(token).is_empty();
            let source = if is_changed { &self.changed } else { &old };
            new.push(token, &source.lease(token));
        }
        new.into()
    }
}
