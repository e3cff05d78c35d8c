//! The name of a transaction or a session in a cluster.

use std::fmt;
use std::str::FromStr;

use super::OwnerId;

/// Names a transaction or a session on all nodes of a cluster: an owner, and a number that this
/// owner uses only once.
///
/// [`Transaction::id`](crate::Transaction::id) and [`Session::id`](crate::Session::id) return it.
/// An operator finds it in [lists](crate::Node::inspect), and ends its holder by it.
///
/// ```
/// use tenure::{HolderId, OwnerId};
///
/// let id = HolderId::new(7, 1_700_000_000_123);
/// assert_eq!((id.owner(), id.number()), (OwnerId(7), 1_700_000_000_123));
/// assert_eq!(id.to_string(), "7/1700000000123");
/// assert_eq!("7/1700000000123".parse(), Ok(id));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct HolderId {
    owner: OwnerId,
    number: u64,
}

impl HolderId {
    /// Returns the id with that owner and number. Any values are allowed.
    pub fn new(owner: impl Into<OwnerId>, number: u64) -> Self {
        let owner = owner.into();
        Self { owner, number }
    }

    /// Returns the owner of the holder's locks.
    #[must_use]
    pub fn owner(self) -> OwnerId {
        self.owner
    }

    /// Returns the number that distinguishes it from the owner's other ids.
    #[must_use]
    pub fn number(self) -> u64 {
        self.number
    }
}

impl fmt::Display for HolderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.owner, self.number)
    }
}

/// Parses the form in which an id prints.
impl FromStr for HolderId {
    type Err = ParseHolderIdError;

    fn from_str(text: &str) -> Result<Self, ParseHolderIdError> {
        let number = |digits: &str| {
            let is_plain = digits.bytes().all(|byte| byte.is_ascii_digit());
            digits.parse::<u64>().ok().filter(|_| is_plain)
        };
        let parts = text.split_once('/');
        let id = parts.and_then(|(owner, own)| Some(Self::new(number(owner)?, number(own)?)));
        id.ok_or(ParseHolderIdError)
    }
}

/// The text is not that of a [`HolderId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ParseHolderIdError;

impl fmt::Display for ParseHolderIdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an id is an owner and a number with a slash between them, such as 7/1700")
    }
}

impl std::error::Error for ParseHolderIdError {}
