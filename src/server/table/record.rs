//! A holder of a name. A server may have millions, so each is one allocation. The log has the same bytes:
//!
//! ```text
//! token           8 bytes, little-endian like the other numbers
//! deadline        8 bytes; all bits are set if there is no TTL
//! kind            4 bytes; in memory, the highest bit says that the log lacks this record
//! length of name  4 bytes
//! name
//! value
//! ```

use std::fmt;
use std::time::Duration;

/// The deadline of a record without a TTL.
pub(crate) const NEVER: u64 = u64::MAX;
/// Tokens are positive numbers of 64 bits in every client.
pub(crate) const MAX_TOKEN: u64 = i64::MAX as u64;

const DEADLINE: usize = 8;
const KIND: usize = 16;
const LENGTH: usize = 20;
const NAME: usize = 24;
const UNLOGGED: u32 = 1 << 31;
const PERMIT: u32 = 1 << 30;

/// What a record is to its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Exclusive,
    Shared,
    /// One of at most this many holders.
    Permit(u32),
    /// A member of a set.
    Member,
    /// Tells a client of `BLPOP` to try its lock again.
    Signal,
}

impl Kind {
    pub(crate) const MAX_PERMITS: u32 = PERMIT - 1;

    pub(crate) fn is_lock(self) -> bool {
        !matches!(self, Self::Member | Self::Signal)
    }

    /// Whether a client that holds a lock of this kind has what it asks for as `wanted`.
    pub(crate) fn covers(self, wanted: Self) -> bool {
        self == wanted || self == Self::Exclusive
    }

    fn word(self) -> u32 {
        match self {
            Self::Exclusive => 0,
            Self::Shared => 1,
            Self::Member => 2,
            Self::Signal => 3,
            Self::Permit(of) => PERMIT | of & Self::MAX_PERMITS,
        }
    }

    fn of(word: u32) -> Option<Self> {
        Some(match word {
            0 => Self::Exclusive,
            1 => Self::Shared,
            2 => Self::Member,
            3 => Self::Signal,
            PERMIT..UNLOGGED => Self::Permit(word - PERMIT),
            _ => return None,
        })
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Record(Box<[u8]>);

impl Record {
    /// The name has less than 4 GiB.
    pub(crate) fn new(name: &[u8], value: &[u8], kind: Kind, token: u64, deadline: u64) -> Self {
        let mut bytes = Vec::with_capacity(NAME + name.len() + value.len());
        bytes.extend_from_slice(&token.to_le_bytes());
        bytes.extend_from_slice(&deadline.to_le_bytes());
        bytes.extend_from_slice(&kind.word().to_le_bytes());
        bytes.extend_from_slice(&(name.len() as u32).to_le_bytes());
        bytes.extend_from_slice(name);
        bytes.extend_from_slice(value);
        Self(bytes.into())
    }

    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let rest = bytes.len().checked_sub(NAME)?;
        let record = Self(bytes.into());
        Kind::of(u32::from_le_bytes(record.field(KIND)))?;
        (record.name_length() <= rest).then_some(record)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    fn field<const N: usize>(&self, at: usize) -> [u8; N] {
        *self.0[at..].first_chunk().expect("a record has its head")
    }

    fn name_length(&self) -> usize {
        u32::from_le_bytes(self.field(LENGTH)) as usize
    }

    pub(crate) fn token(&self) -> u64 {
        u64::from_le_bytes(self.field(0))
    }

    pub(crate) fn deadline(&self) -> u64 {
        u64::from_le_bytes(self.field(DEADLINE))
    }

    pub(crate) fn kind(&self) -> Kind {
        Kind::of(u32::from_le_bytes(self.field(KIND)) & !UNLOGGED).expect("it was checked")
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.0[NAME..NAME + self.name_length()]
    }

    pub(crate) fn value(&self) -> &[u8] {
        &self.0[NAME + self.name_length()..]
    }

    pub(crate) fn is_logged(&self) -> bool {
        u32::from_le_bytes(self.field(KIND)) & UNLOGGED == 0
    }

    pub(crate) fn set_logged(&mut self, is_logged: bool) {
        let word = self.kind().word() | if is_logged { 0 } else { UNLOGGED };
        self.0[KIND..LENGTH].copy_from_slice(&word.to_le_bytes());
    }

    pub(crate) fn with_deadline(&self, deadline: u64) -> Self {
        let mut record = self.clone();
        record.0[DEADLINE..KIND].copy_from_slice(&deadline.to_le_bytes());
        record
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record")
            .field("name", &self.name().escape_ascii().to_string())
            .field("kind", &self.kind())
            .field("token", &self.token())
            .field("deadline", &self.deadline())
            .finish_non_exhaustive()
    }
}

/// Rounded up, so that no lock ends early. Never [`NEVER`].
pub(crate) fn millis_up(time: Duration) -> u64 {
    let part = time.subsec_nanos().div_ceil(1_000_000);
    let millis = time.as_secs().saturating_mul(1000);
    millis.saturating_add(part.into()).min(NEVER - 1)
}
