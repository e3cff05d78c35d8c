//! The short forms of the changes of records. Each names one holder, and one lease at most. So it
//! costs the same however many holders the key has, and however many locks the holder has.
//!
//! They are for *plain* leases, which have one hold and no options. Any other change is shipped as
//! rows and holders (`delta.rs`).

use std::ops::Range;
use std::sync::Arc;

use super::{HolderHeader, Section};
use crate::node::ended_transactions::TransactionEnd;
use crate::node::label::ClientRun;
use crate::node::stored_record::HolderKind;
use crate::queue::{LockName, TransactionPhase};
use crate::types::{HolderId, Key, Mode, Nanos, Timestamp, Token};

/// The operations of all sections of a delta.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Operations {
    /// An operation names its head by the index here.
    pub(in crate::node) heads: Vec<OperationHead>,
    pub(in crate::node) list: Vec<DeltaOperation>,
    pub(in crate::node) names: GrantNames,
    /// The time of day of the cut, which stands for that of each grant.
    pub(in crate::node) date: Option<Nanos>,
    /// Those of the grants, in the order of their origins.
    pub(in crate::node) clients: Vec<Arc<ClientRun>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(in crate::node) enum DeltaOperation {
    /// The holder has a new lock. An exclusive one replaces all that its key had.
    Grant { head: usize, grant: PlainGrant },
    /// The holder has this head now, and all its locks last until then, or longer.
    Renew { head: usize, until: Timestamp },
    /// The lease is over, and the holder no longer lists it.
    Release {
        id: HolderId,
        lock: LockName,
        /// It counts among the holder's released locks.
        is_remembered: bool,
    },
    /// Frees plain leases, and takes the locks that are over out of the holder's record. The end is
    /// remembered until then.
    End {
        frees: Frees,
        until: Timestamp,
        end: Arc<TransactionEnd>,
    },
    /// The short form of an end that [has released one lock](TransactionEnd::of_one), and frees
    /// that.
    Commit {
        id: HolderId,
        lock: u64,
        until: Timestamp,
    },
}

/// The leases that an end frees, among those that the image lists for its holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum Frees {
    /// Those for whose release it [stands](TransactionEnd::stands_for_release).
    Named,
    /// All that a coordinator has taken, and its ranges too.
    All,
    /// The same, and the image adds them to the end's released locks.
    AllAsReleased,
}

/// The names of some grants, in one allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::node) struct GrantNames(Vec<u8>);

/// The place of a name in its [`GrantNames`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) struct NameRange {
    start: usize,
    /// `usize::MAX` if the key has no name.
    end: usize,
}

/// A plain lease that has answered one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) struct PlainGrant {
    pub(in crate::node) key: Key,
    pub(in crate::node) token: Token,
    pub(in crate::node) deadline: Timestamp,
    pub(in crate::node) step: u64,
    /// No permit.
    pub(in crate::node) mode: Mode,
    /// As in a row, unless it is told.
    pub(in crate::node) name: NameRange,
    /// The name is only for operators.
    pub(in crate::node) is_name_told: bool,
}

/// The state of a holder besides its locks; see [`HolderChange`](super::HolderChange). Facts and
/// receipts need such a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OperationHead {
    pub(crate) id: HolderId,
    pub(crate) kind: HolderKind,
    pub(crate) ttl: Nanos,
    pub(crate) kept_until: Timestamp,
    pub(crate) age: Option<u64>,
    pub(crate) renewed_until: Timestamp,
    /// Steps that were rolled back, besides those that the image knows. `0..0` if there are none.
    pub(crate) undone: Range<u64>,
    pub(crate) is_prepared: bool,
}

impl Operations {
    /// Whether both are equal but for heads and names that no operation uses.
    pub(in crate::node) fn is_like(&self, other: &Self) -> bool {
        let mut pairs = self.list.iter().zip(&other.list);
        self.list.len() == other.list.len()
            && (self.date, &self.clients) == (other.date, &other.clients)
            && pairs.all(|pair| match pair {
                (
                    DeltaOperation::Grant { head, grant },
                    DeltaOperation::Grant {
                        head: at,
                        grant: same,
                    },
                ) => {
                    PlainGrant {
                        name: same.name,
                        ..*grant
                    } == *same
                        && self.names.get(grant.name) == other.names.get(same.name)
                        && self.heads[*head] == other.heads[*at]
                }
                (own @ DeltaOperation::Renew { head, .. }, same) => {
                    own == same && self.heads[*head] == other.heads[*head]
                }
                (own, same) => own == same,
            })
    }

    /// The name that the key of a grant needs to be routed.
    #[inline]
    pub(in crate::node) fn routing_name(&self, grant: &PlainGrant) -> Option<&[u8]> {
        self.names.get(grant.name).filter(|_| !grant.is_name_told)
    }

    #[inline]
    pub(in crate::node) fn of(&self, section: &Section) -> &[DeltaOperation] {
        &self.list[section.operations.clone()]
    }
}

impl GrantNames {
    pub(in crate::node) fn reserve(&mut self, bytes: usize) {
        self.0.reserve(bytes);
    }

    pub(in crate::node) fn len(&self) -> usize {
        self.0.len()
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(in crate::node) fn add(&mut self, name: Option<&[u8]>) -> NameRange {
        let start = self.0.len();
        let mut end = usize::MAX;
        if let Some(name) = name {
            self.0.extend_from_slice(name);
            end = self.0.len();
        }
        NameRange { start, end }
    }

    #[inline]
    pub(in crate::node) fn get(&self, name: NameRange) -> Option<&[u8]> {
        self.0.get(name.start..name.end)
    }
}

impl OperationHead {
    /// That of an active holder without an age, an automatic renewal or a rollback.
    #[inline]
    pub(in crate::node) fn plain(
        id: HolderId,
        kind: HolderKind,
        ttl: Nanos,
        kept_until: Timestamp,
    ) -> Self {
        Self {
            id,
            kind,
            ttl,
            kept_until,
            age: None,
            renewed_until: Timestamp::ZERO,
            undone: 0..0,
            is_prepared: false,
        }
    }

    /// Whether it is a [`plain`](Self::plain) one, or a prepared one that is otherwise the same.
    #[inline]
    pub(in crate::node) fn is_plain(&self) -> bool {
        self.age.is_none() && self.renewed_until == Timestamp::ZERO && self.undone.is_empty()
    }

    #[inline]
    pub(in crate::node) fn header(&self) -> HolderHeader {
        let mut undone = vec![];
        if !self.undone.is_empty() {
            undone.push(self.undone.clone());
        }
        HolderHeader::Caller {
            role: self.kind.into(),
            age: self.age,
            phase: if self.is_prepared {
                TransactionPhase::Prepared
            } else {
                TransactionPhase::Active
            },
            renewed_until: self.renewed_until,
            undone,
        }
    }

    /// Whether it has all rollbacks of an earlier head, and so can take its place.
    #[inline]
    pub(in crate::node) fn covers(&self, earlier: &Self) -> bool {
        earlier.undone.is_empty()
            || self.undone.start <= earlier.undone.start && earlier.undone.end <= self.undone.end
    }
}
