//! The small value that a holder keeps with its lease.

use std::fmt;

use triomphe::ThinArc;

/// A few bytes that a holder keeps with its lease, such as its address.
///
/// Give it to [`Acquire::value`](crate::Acquire::value) or
/// [`Lease::set_value`](crate::Lease::set_value) as text or as bytes. Other callers find it in
/// [`Holder`](crate::Holder) and in [`Held`](crate::AcquireError::Held). A clone copies no bytes.
///
/// Prints as text. Control characters and bytes that are not UTF-8 are escaped, so that no value
/// can pass for a further line.
///
/// # Examples
///
/// ```
/// use tenure::Value;
///
/// let value = Value::from("Zürich\n");
/// assert_eq!(value.as_str(), Some("Zürich\n"));
/// assert_eq!(value.to_string(), r"Zürich\n");
/// assert_eq!(Value::from(b"\xff").as_str(), None);
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
// A thin pointer keeps errors and leases small. And its drop passes on no address, so a result
// that may have a value can stay in registers.
pub struct Value(ThinArc<(), u8>);

impl Value {
    /// The most bytes that a lease can have as its value: 1,024.
    pub const MAX_LEN: usize = 1024;

    /// Returns its bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0.slice
    }

    /// Returns its text, or `None` if its bytes are not UTF-8.
    #[must_use]
    pub fn as_str(&self) -> Option<&str> {
        str::from_utf8(self.as_bytes()).ok()
    }

    pub(crate) fn len(&self) -> usize {
        self.as_bytes().len()
    }

    /// `None` if it is empty: a lease has no such value.
    pub(crate) fn non_empty(self) -> Option<Self> {
        (self.len() > 0).then_some(self)
    }

    /// Whether a lease can have it.
    pub(crate) fn is_valid(&self) -> bool {
        (1..=Self::MAX_LEN).contains(&self.len())
    }
}

impl From<Vec<u8>> for Value {
    fn from(bytes: Vec<u8>) -> Self {
        Self::from(&bytes)
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::from(&text)
    }
}

impl<T: AsRef<[u8]> + ?Sized> From<&T> for Value {
    fn from(bytes: &T) -> Self {
        Self(ThinArc::from_header_and_slice((), bytes.as_ref()))
    }
}

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_as_text(f, self.as_bytes())
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.as_str() {
            Some(text) => text.fmt(f),
            None => write!(f, "b\"{}\"", self.as_bytes().escape_ascii()),
        }
    }
}

/// Writes a user's bytes on one line. Only control characters and invalid bytes are escaped.
pub(crate) fn write_as_text(f: &mut fmt::Formatter<'_>, bytes: &[u8]) -> fmt::Result {
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character.is_control() {
                write!(f, "{}", character.escape_default())?;
            } else {
                write!(f, "{character}")?;
            }
        }
        write!(f, "{}", chunk.invalid().escape_ascii())?;
    }
    Ok(())
}

/// Text in a format for people if it is UTF-8, and else bytes.
#[cfg(feature = "serde")]
mod serial {
    use std::fmt;

    use serde::de::{Deserialize, Deserializer, Error, SeqAccess, Visitor, value};
    use serde::{Serialize, Serializer};

    use super::Value;

    impl Serialize for Value {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            match self.as_str().filter(|_| serializer.is_human_readable()) {
                Some(text) => serializer.serialize_str(text),
                None => serializer.serialize_bytes(self.as_bytes()),
            }
        }
    }

    impl<'de> Deserialize<'de> for Value {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            if deserializer.is_human_readable() {
                deserializer.deserialize_any(TextOrBytes)
            } else {
                deserializer.deserialize_bytes(TextOrBytes)
            }
        }
    }

    struct TextOrBytes;

    impl<'de> Visitor<'de> for TextOrBytes {
        type Value = Value;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("text or bytes")
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
            Ok(text.into())
        }

        fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Value, E> {
            Ok(bytes.into())
        }

        fn visit_seq<A: SeqAccess<'de>>(self, bytes: A) -> Result<Value, A::Error> {
            Vec::deserialize(value::SeqAccessDeserializer::new(bytes)).map(Value::from)
        }
    }
}
