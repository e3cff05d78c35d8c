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

use std::fmt;
use std::hash::Hasher;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde::ser::{Serialize, SerializeStruct, Serializer};
use siphasher::sip::SipHasher24;

use super::content::{FIRST_FORMAT, FORMAT, WITH_RANGES};
use super::{Checkpoint, Content, RestoreError};
use crate::types::{Key, KeyHash};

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
        bytes.extend(self.content.format.to_le_bytes());
        let mut bytes = postcard::to_extend(&self.content, bytes)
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
        if !(FIRST_FORMAT..=FORMAT).contains(&found) {
            return Err(RestoreError::Format {
                found,
                known: FORMAT,
            });
        }
        let (content, sum) = rest
            .split_last_chunk::<CHECKSUM_BYTES>()
            .ok_or(RestoreError::Damaged)?;
        if checksum(&bytes[..bytes.len() - CHECKSUM_BYTES]) != *sum {
            return Err(RestoreError::Damaged);
        }
        let (Stored(content), rest) =
            postcard::take_from_bytes(content).map_err(|error| malformed(error.to_string()))?;
        if !rest.is_empty() {
            return Err(malformed(format!("{} bytes too many", rest.len())));
        }
        if content.format != found {
            return Err(malformed("it has two formats".into()));
        }
        check(&content)?;
        Ok(Self { content })
    }
}

impl Serialize for Checkpoint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.content.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Checkpoint {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Stored(content) = Stored::deserialize(deserializer)?;
        check(&content).map_err(D::Error::custom)?;
        Ok(Self { content })
    }
}

/// With the fields of its format.
impl Serialize for Content {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_ranges = self.format >= WITH_RANGES;
        let has_hash = self.format == FORMAT;
        let count = 8 + usize::from(has_ranges) + usize::from(has_hash);
        let mut fields = serializer.serialize_struct("Content", count)?;
        fields.serialize_field("format", &self.format)?;
        fields.serialize_field("seed", &self.seed)?;
        fields.serialize_field("tick", &self.tick)?;
        fields.serialize_field("now", &self.now)?;
        fields.serialize_field("floor", &self.floor)?;
        fields.serialize_field("log", &self.log)?;
        fields.serialize_field("leases", &self.leases)?;
        fields.serialize_field("kept", &self.kept)?;
        if has_ranges {
            fields.serialize_field("ranges", &self.ranges)?;
        }
        if has_hash {
            fields.serialize_field("hash", &self.hash)?;
        }
        fields.end()
    }
}

/// Content that is not checked yet. A format without field names can't say that its last fields are
/// absent, so the number of the checkpoint's format decides that.
struct Stored(Content);

impl<'de> Deserialize<'de> for Stored {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        const FIELDS: &[&str] = &[
            "format", "seed", "tick", "now", "floor", "log", "leases", "kept", "ranges", "hash",
        ];
        deserializer
            .deserialize_struct("Content", FIELDS, Fields)
            .map(Self)
    }
}

struct Fields;

impl<'de> Visitor<'de> for Fields {
    type Value = Content;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a checkpoint")
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Content, A::Error> {
        Content::deserialize(MapAccessDeserializer::new(fields))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Content, A::Error> {
        fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(
            fields: &mut A,
        ) -> Result<T, A::Error> {
            let field = fields.next_element()?;
            field.ok_or_else(|| A::Error::custom("a field of the checkpoint is missing"))
        }
        let format = next(&mut fields)?;
        Ok(Content {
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
            hash: if format == FORMAT {
                next(&mut fields)?
            } else {
                KeyHash::SipHash
            },
        })
    }
}
