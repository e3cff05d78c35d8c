//! The binary form of checkpoints, and the checks of deserialized ones.
//!
//! | bytes | what |
//! |---|---|
//! | 8 | `tenureCP` |
//! | 4 | the format version, little-endian |
//! | any | the content, by `postcard` |
//! | 8 | SipHash-2-4 of all before, under a fixed key, little-endian |
//!
//! The checksum detects torn writes and corruption. It is not a signature: a program that can write
//! the bytes can write the checksum. So the content is checked as well.
//!
//! Only format 6 is written. The earlier ones differ so:
//!
//! - Formats 1 to 5 end before the list of values and permits, and that of set limits.
//! - Formats 1 to 4 also lack the hash of names, which is `SipHash`.
//! - Formats 1 to 3 also lack the list of the locks of spaces.
//! - In format 1, a lease with several holds has one row, with their number and the sum of their
//!   options.

use std::fmt;
use std::hash::Hasher;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde::ser::{Serialize, SerializeStruct, Serializer};
use siphasher::sip::SipHasher24;

use super::content::Log;
use super::{Checkpoint, Content, RestoreError, Saved, SavedDelay, SavedRange};
use crate::types::{Attributes, HashSeed, Key, KeyHash, Nanos, Timestamp, Token, Value};

const FORMAT: u32 = 6;
/// The first format with the hash of names.
const WITH_HASH: u32 = 5;
/// The first format with the locks of spaces.
const WITH_RANGES: u32 = 4;
const MAGIC: &[u8; 8] = b"tenureCP";
const FORMAT_BYTES: usize = 4;
const CHECKSUM_BYTES: usize = 8;

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = SipHasher24::new();
    hasher.write(bytes);
    hasher.finish().to_le_bytes()
}

fn malformed(reason: String) -> RestoreError {
    RestoreError::Malformed { reason }
}

fn check_format(found: u32) -> Result<(), RestoreError> {
    if (1..=FORMAT).contains(&found) {
        return Ok(());
    }
    let known = FORMAT;
    Err(RestoreError::Format { found, known })
}

/// Checks the content, and that the key of each range leads to its space. That depends on the seed,
/// which an export lacks.
fn check(content: &Content) -> Result<(), RestoreError> {
    content.check()?;
    for range in &content.ranges {
        if range.key.space_of_lock() != Some(Key::space(range.space, &content.seed)) {
            let key = range.key;
            let reason = "is not a key of its space";
            return Err(RestoreError::Lease { key, reason });
        }
    }
    Ok(())
}

impl Checkpoint {
    /// Returns the checkpoint in a compact binary form with a checksum. Needs the feature `serde`.
    ///
    /// Equal checkpoints give equal bytes, in every version that writes this format. A lease
    /// without options with small numbers for key, owner and token takes some 14 bytes.
    ///
    /// ```
    /// use tenure::{Checkpoint, LockManager};
    ///
    /// let checkpoint = LockManager::new().checkpoint();
    /// assert_eq!(Checkpoint::from_bytes(&checkpoint.to_bytes())?, checkpoint);
    /// # Ok::<(), tenure::RestoreError>(())
    /// ```
    #[must_use]
    #[expect(clippy::missing_panics_doc, reason = "it can't fail")]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend(FORMAT.to_le_bytes());
        postcard::to_extend(self, &mut bytes)
            .expect("a vector has room, and all lengths are known");
        bytes.extend(checksum(&bytes));
        bytes
    }

    /// Reads a checkpoint that [`to_bytes`](Self::to_bytes) has written. Needs the feature `serde`.
    ///
    /// Memory use is linear in the number of bytes, whatever their content.
    ///
    /// # Errors
    ///
    /// - [`RestoreError::NotACheckpoint`], [`RestoreError::Format`], [`RestoreError::Damaged`] and
    ///   [`RestoreError::Malformed`] if `to_bytes` did not write these bytes, or they have changed
    ///   since.
    /// - The other variants that describe the content, if no manager can be in such a state.
    ///
    /// ```
    /// use tenure::{Checkpoint, LockManager, RestoreError};
    ///
    /// let mut bytes = LockManager::new().checkpoint().to_bytes();
    /// *bytes.last_mut().expect("it is not empty") ^= 1;
    /// assert_eq!(Checkpoint::from_bytes(&bytes), Err(RestoreError::Damaged));
    /// ```
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, RestoreError> {
        let rest = bytes
            .strip_prefix(MAGIC)
            .ok_or(RestoreError::NotACheckpoint)?;
        let (format, rest) = rest
            .split_first_chunk::<FORMAT_BYTES>()
            .ok_or(RestoreError::Damaged)?;
        // This comes first, since a later format may have another checksum.
        let found = u32::from_le_bytes(*format);
        check_format(found)?;
        let (content, sum) = rest
            .split_last_chunk::<CHECKSUM_BYTES>()
            .ok_or(RestoreError::Damaged)?;
        if checksum(&bytes[..bytes.len() - CHECKSUM_BYTES]) != *sum {
            return Err(RestoreError::Damaged);
        }
        let (Stored(fields), rest) = postcard::take_from_bytes(content)
            .map_err(|error| malformed(format!("its fields can't be decoded ({error})")))?;
        if !rest.is_empty() {
            return Err(malformed(format!("{} bytes too many", rest.len())));
        }
        if fields.format != found {
            return Err(malformed("it has two formats".into()));
        }
        fields.into_checkpoint()
    }
}

impl Serialize for Checkpoint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let content = &self.content;
        let mut fields = serializer.serialize_struct("Content", 12)?;
        fields.serialize_field("format", &FORMAT)?;
        fields.serialize_field("seed", &content.seed)?;
        fields.serialize_field("tick", &content.tick)?;
        fields.serialize_field("now", &content.now)?;
        fields.serialize_field("floor", &content.floor)?;
        fields.serialize_field("log", &content.log)?;
        fields.serialize_field("leases", &content.leases)?;
        fields.serialize_field("kept", &content.kept)?;
        fields.serialize_field("ranges", &content.ranges)?;
        fields.serialize_field("hash", &content.hash)?;
        fields.serialize_field("attributes", &Listed::of(&content.leases))?;
        fields.serialize_field("limits", &content.limits)?;
        fields.end()
    }
}

impl<'de> Deserialize<'de> for Checkpoint {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Stored(fields) = Stored::deserialize(deserializer)?;
        fields.into_checkpoint().map_err(D::Error::custom)
    }
}

/// The attributes of a lease. They stand apart, so that a hold has one form in all formats.
#[derive(serde::Serialize, serde::Deserialize)]
struct Listed {
    /// The index of its first hold.
    lease: usize,
    permits: u32,
    value: Option<Value>,
}

impl Listed {
    fn of(holds: &[Saved]) -> Vec<Self> {
        let listed = holds.iter().enumerate().filter_map(|(lease, hold)| {
            let own = hold.attributes.as_deref()?.clone();
            Some(Self {
                lease,
                permits: own.permits,
                value: own.value,
            })
        });
        listed.collect()
    }

    /// Gives each entry to its hold.
    fn add_to(list: Vec<Self>, holds: &mut [Saved]) -> Result<(), RestoreError> {
        let unfit = || malformed("its values and permits do not fit its leases".into());
        if !list.is_sorted_by(|one, next| one.lease < next.lease) {
            return Err(unfit());
        }
        for listed in list {
            let own = Attributes {
                permits: listed.permits,
                value: listed.value,
            };
            let hold = holds.get_mut(listed.lease).ok_or_else(unfit)?;
            hold.attributes = Some(Box::new(own));
        }
        Ok(())
    }
}

/// A [`Content`] of any format, which is not checked yet.
#[derive(serde::Deserialize)]
struct Fields {
    format: u32,
    seed: HashSeed,
    tick: Nanos,
    now: Timestamp,
    floor: Token,
    log: Option<Log>,
    leases: Vec<Saved>,
    kept: Vec<SavedDelay>,
    #[serde(default)]
    ranges: Vec<SavedRange>,
    #[serde(default)]
    hash: KeyHash,
    #[serde(default)]
    attributes: Vec<Listed>,
    #[serde(default)]
    limits: Vec<(Key, u32)>,
}

impl Fields {
    fn into_checkpoint(mut self) -> Result<Checkpoint, RestoreError> {
        check_format(self.format)?;
        Listed::add_to(self.attributes, &mut self.leases)?;
        let content = Content {
            seed: self.seed,
            tick: self.tick,
            now: self.now,
            floor: self.floor,
            log: self.log,
            leases: self.leases,
            kept: self.kept,
            limits: self.limits,
            ranges: self.ranges,
            hash: self.hash,
        };
        check(&content)?;
        Ok(Checkpoint { content })
    }
}

/// A serialization without field names can't say that its last fields are absent, so the number of
/// the checkpoint's format decides that.
struct Stored(Fields);

impl<'de> Deserialize<'de> for Stored {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        const FIELDS: &[&str] = &[
            "format",
            "seed",
            "tick",
            "now",
            "floor",
            "log",
            "leases",
            "kept",
            "ranges",
            "hash",
            "attributes",
            "limits",
        ];
        deserializer
            .deserialize_struct("Content", FIELDS, FieldsVisitor)
            .map(Self)
    }
}

struct FieldsVisitor;

impl<'de> Visitor<'de> for FieldsVisitor {
    type Value = Fields;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a checkpoint")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Fields, A::Error> {
        Fields::deserialize(MapAccessDeserializer::new(fields))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Fields, A::Error> {
        fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(
            fields: &mut A,
        ) -> Result<T, A::Error> {
            let field = fields.next_element()?;
            field.ok_or_else(|| A::Error::custom("a field of the checkpoint is missing"))
        }
        let format = next(&mut fields)?;
        Ok(Fields {
            format,
            seed: next(&mut fields)?,
            tick: next(&mut fields)?,
            now: next(&mut fields)?,
            floor: next(&mut fields)?,
            log: next(&mut fields)?,
            leases: next(&mut fields)?,
            kept: next(&mut fields)?,
            ranges: if format >= WITH_RANGES {
                next(&mut fields)?
            } else {
                vec![]
            },
            hash: if format >= WITH_HASH {
                next(&mut fields)?
            } else {
                KeyHash::SipHash
            },
            attributes: if format == FORMAT {
                next(&mut fields)?
            } else {
                vec![]
            },
            limits: if format == FORMAT {
                next(&mut fields)?
            } else {
                vec![]
            },
        })
    }
}
