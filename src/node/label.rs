//! The name of a node for operators, and the node that has made an id.

use std::borrow::Cow;
use std::sync::Arc;

use crate::types::HolderId;

/// A coordinator makes fewer ids than this: eight years of a thousand a second.
const MOST_IDS: u64 = 1 << 38;

/// The most bytes of a label.
const LONGEST_LABEL: usize = 128;

/// The label of a node that was given none.
pub(super) fn default_label(origin: u64) -> String {
    format!("{:08x}", origin >> 32)
}

/// The start of a text that fits into a label.
pub(super) fn cut_label(text: &str) -> &str {
    &text[..text.floor_char_boundary(LONGEST_LABEL)]
}

/// The label in a message. `None` if no node can have it.
#[inline]
pub(super) fn label_of(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes)
        .ok()
        .filter(|label| label.len() <= LONGEST_LABEL)
}

/// One run of a node that coordinates. A restart has the same label, and a new origin.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ClientRun {
    pub(super) origin: u64,
    /// `None` stands for the default.
    pub(super) given_label: Option<Box<str>>,
}

impl ClientRun {
    pub(super) fn new(origin: u64, label: Option<&str>) -> Self {
        Self {
            origin,
            given_label: label.map(Into::into),
        }
    }

    pub(super) fn label(&self) -> Cow<'_, str> {
        let given = self.given_label.as_deref();
        given.map_or_else(|| default_label(self.origin).into(), Cow::Borrowed)
    }

    /// The numbers of its ids count up from half of its origin, which is random.
    #[inline]
    pub(super) fn has_made(&self, id: HolderId) -> bool {
        id.number().wrapping_sub(self.origin >> 1) < MOST_IDS
    }

    /// No client with a higher origin has made the id.
    #[inline]
    pub(super) fn last_origin_of(id: HolderId) -> u64 {
        id.number().saturating_mul(2) | 1
    }

    /// The position of the one that has made the id, among clients in the order of their origins.
    #[inline]
    pub(super) fn position(sorted: &[Arc<Self>], id: HolderId) -> Option<usize> {
        let end = sorted.partition_point(|client| client.origin <= Self::last_origin_of(id));
        end.checked_sub(1).filter(|&at| sorted[at].has_made(id))
    }
}
