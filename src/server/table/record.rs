//! A holder of a name. A server may have millions, so each is one allocation. The log has the same
//! bytes:
//!
//! ```text
//! token           8 bytes, little-endian like the other numbers
//! deadline        8 bytes; all bits are set if there is no TTL
//! kind            4 bytes; in memory, the highest bit says that the log lacks this record
//! length of name  4 bytes
//! name
//! value
//! ```
//!
//! Each element of a collection is a record too. So it has a token, and a change logs that element
//! alone.
//!
//! The value depends on the kind:
//!
//! - Member of a set: the member.
//! - Field of a hash: length of the field (4 bytes), the field, its value.
//! - Member of a sorted set, item of a list: rank (8 bytes), the member or item.
//! - TTL of a collection: none. The elements have no deadline, and end with this record.

use std::fmt;
use std::time::Duration;

/// The deadline of a record without a TTL.
pub(crate) const NEVER: u64 = u64::MAX;
/// Tokens are positive numbers of 64 bits in every client.
pub(crate) const MAX_TOKEN: u64 = i64::MAX as u64;
/// The token of the record of a collection's TTL. No holder has it.
pub(crate) const EXPIRY_TOKEN: u64 = 0;

const DEADLINE: usize = 8;
const KIND: usize = 16;
const LENGTH: usize = 20;
const NAME: usize = 24;
const UNLOGGED: u32 = 1 << 31;
const PERMIT: u32 = 1 << 30;

/// The mode of a lock, or the type of an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum RecordKind {
    Exclusive,
    Shared,
    /// One of at most this many holders.
    Permit(u32),
    /// A member of a set.
    Member,
    /// An item of a list.
    Item,
    /// A field of a hash.
    Field,
    /// A member of a sorted set.
    Scored,
    /// The TTL of a collection.
    Expiry,
}

impl RecordKind {
    pub(crate) const MAX_PERMITS: u32 = PERMIT - 1;

    pub(crate) fn is_lock(self) -> bool {
        matches!(self, Self::Exclusive | Self::Shared | Self::Permit(_))
    }

    /// Whether a lock of this kind satisfies a request for `wanted`.
    pub(crate) fn covers(self, wanted: Self) -> bool {
        self == wanted || self == Self::Exclusive
    }

    fn word(self) -> u32 {
        match self {
            Self::Exclusive => 0,
            Self::Shared => 1,
            Self::Member => 2,
            Self::Item => 3,
            Self::Field => 4,
            Self::Scored => 5,
            Self::Expiry => 6,
            Self::Permit(of) => PERMIT | of & Self::MAX_PERMITS,
        }
    }

    fn of(word: u32) -> Option<Self> {
        Some(match word {
            0 => Self::Exclusive,
            1 => Self::Shared,
            2 => Self::Member,
            3 => Self::Item,
            4 => Self::Field,
            5 => Self::Scored,
            6 => Self::Expiry,
            PERMIT..UNLOGGED => Self::Permit(word - PERMIT),
            _ => return None,
        })
    }
}

/// An element of a collection, before it has a token.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Element<'e> {
    Member(&'e [u8]),
    /// With its value.
    Field(&'e [u8], &'e [u8]),
    Scored(&'e [u8], f64),
    /// With its rank.
    Item(&'e [u8], u64),
}

impl<'e> Element<'e> {
    pub(crate) fn member(self) -> &'e [u8] {
        let (Self::Member(member)
        | Self::Field(member, _)
        | Self::Scored(member, _)
        | Self::Item(member, _)) = self;
        member
    }

    /// The length of its record's value.
    pub(crate) fn size(self) -> usize {
        match self {
            Self::Member(member) => member.len(),
            Self::Field(field, value) => 4 + field.len() + value.len(),
            Self::Scored(member, _) | Self::Item(member, _) => 8 + member.len(),
        }
    }

    pub(crate) fn record(self, name: &[u8], token: u64) -> NameRecord {
        let record = |kind, parts: &[&[u8]]| NameRecord::of_parts(name, parts, kind, token, NEVER);
        match self {
            Self::Member(member) => record(RecordKind::Member, &[member]),
            Self::Field(field, value) => record(
                RecordKind::Field,
                &[&(field.len() as u32).to_le_bytes(), field, value],
            ),
            Self::Scored(member, score) => {
                record(RecordKind::Scored, &[&rank_of(score).to_le_bytes(), member])
            }
            Self::Item(item, rank) => record(RecordKind::Item, &[&rank.to_le_bytes(), item]),
        }
    }
}

const SIGN: u64 = 1 << 63;

/// Ranks are in the order of their scores, and adjacent scores have adjacent ranks. Both zeros have
/// the same.
pub(crate) fn rank_of(score: f64) -> u64 {
    let magnitude = score.abs().to_bits();
    if score < 0.0 {
        SIGN - magnitude
    } else {
        SIGN + magnitude
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct NameRecord(Box<[u8]>);

impl NameRecord {
    /// The name has less than 4 GiB.
    pub(crate) fn new(
        name: &[u8],
        value: &[u8],
        kind: RecordKind,
        token: u64,
        deadline: u64,
    ) -> Self {
        Self::of_parts(name, &[value], kind, token, deadline)
    }

    fn of_parts(name: &[u8], value: &[&[u8]], kind: RecordKind, token: u64, deadline: u64) -> Self {
        let length: usize = value.iter().map(|part| part.len()).sum();
        let mut bytes = Vec::with_capacity(NAME + name.len() + length);
        bytes.extend_from_slice(&token.to_le_bytes());
        bytes.extend_from_slice(&deadline.to_le_bytes());
        bytes.extend_from_slice(&kind.word().to_le_bytes());
        bytes.extend_from_slice(&(name.len() as u32).to_le_bytes());
        bytes.extend_from_slice(name);
        for part in value {
            bytes.extend_from_slice(part);
        }
        Self(bytes.into())
    }

    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let rest = bytes.len().checked_sub(NAME)?;
        let record = Self(bytes.into());
        RecordKind::of(u32::from_le_bytes(record.field(KIND)))?;
        (record.name_length() <= rest).then_some(record)
    }

    pub(crate) fn bytes(&self) -> &[u8] {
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

    pub(crate) fn kind(&self) -> RecordKind {
        RecordKind::of(u32::from_le_bytes(self.field(KIND)) & !UNLOGGED).expect("it was checked")
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.0[NAME..NAME + self.name_length()]
    }

    pub(crate) fn value(&self) -> &[u8] {
        &self.0[NAME + self.name_length()..]
    }

    /// The bytes that identify it among the records of its name: a lock's value, a field or a
    /// member. For a list, the item.
    pub(crate) fn member(&self) -> &[u8] {
        match self.kind() {
            RecordKind::Field => self.field_and_value().0,
            RecordKind::Scored | RecordKind::Item => self.value().get(8..).unwrap_or_default(),
            _ => self.value(),
        }
    }

    /// The field and the value of an element of a hash.
    pub(crate) fn field_and_value(&self) -> (&[u8], &[u8]) {
        let parts = self.value().split_first_chunk();
        let parts = parts
            .and_then(|(length, rest)| rest.split_at_checked(u32::from_le_bytes(*length) as usize));
        parts.unwrap_or_default()
    }

    /// Its sort key in a list or a sorted set.
    pub(crate) fn rank(&self) -> u64 {
        self.value()
            .first_chunk()
            .map_or(rank_of(0.0), |bytes| u64::from_le_bytes(*bytes))
    }

    pub(crate) fn score(&self) -> f64 {
        let magnitude = f64::from_bits(self.rank().abs_diff(SIGN));
        if self.rank() < SIGN {
            -magnitude
        } else {
            magnitude
        }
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

impl fmt::Debug for NameRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NameRecord")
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
