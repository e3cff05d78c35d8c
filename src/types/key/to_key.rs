//! Which types are names, and which identity each value has.

use super::{HashSeed, Key};

/// Names that can be leased.
///
/// - **Integers** are their value, whatever their type: `7_u8`, `7_i64` and `7_usize` are one key.
///   Negative ones are keys of their own. This costs nothing.
/// - **Byte strings**, `str`, `String`, `[u8]` and `Vec<u8>`, are their bytes: `"a"` and `b"a"[..]`
///   are one key, and never that of an integer. Up to 15 bytes they are exact; longer ones are
///   hashed under the manager's seed. Under `Routing::Caller` that limit is 11 bytes, since the key
///   also has the number of its slot.
/// - **`u128`** is a raw identity, for names that are 128 bits already, such as UUIDs. `i128` is an
///   integer when it fits `i64` or `u64`, and a raw identity otherwise.
/// - **Tuples** of two or three names are keys of several parts, such as `("orders", 17)`. They are
///   never equal to a key of one part. Each is a hash of its parts under the manager's seed.
/// - **[`RowKey`](super::RowKey)** is the number of a table and that of a row. It needs no hash.
///
/// A raw identity may equal the key of an integer, of a short or of a long name. Chosen at random,
/// as UUIDs are, it practically never does; if clients choose it, don't mix raw identities with
/// other kinds of names in one manager. Two names that coincide share one lock: the second to
/// ask waits for the first. They never lead to two holders.
///
/// An array is no name, since it could mean either of two keys. Pass `bytes.as_slice()` for the
/// byte string, or `u128::from_be_bytes(bytes)` for the raw identity.
///
/// ```compile_fail,E0277
/// let _ = tenure::LockManager::new().key([7_u8; 16]);
/// ```
///
/// ```
/// use tenure::{HashSeed, Key, ToKey};
///
/// let seed = HashSeed::random();
/// assert_eq!(7_u8.to_key(&seed), 7_i64.to_key(&seed));
/// assert_eq!("a".to_key(&seed), b"a"[..].to_key(&seed));
/// assert_eq!(u128::MAX.to_key(&seed), Key::from_raw(u128::MAX));
///
/// /// A type of your own is a name once it says which.
/// struct Row { table: u32, row: u32 }
/// impl ToKey for Row {
///     fn to_key(&self, seed: &HashSeed) -> Key {
///         (u64::from(self.table) << 32 | u64::from(self.row)).to_key(seed)
///     }
/// }
/// assert_eq!(Row { table: 1, row: 2 }.to_key(&seed), 0x1_0000_0002_u64.to_key(&seed));
/// ```
#[diagnostic::on_unimplemented(
    note = "for an array of bytes, pass `bytes.as_slice()`, or `u128::from_be_bytes(bytes)` if it is a UUID"
)]
pub trait ToKey {
    /// The name's identity in a manager with that seed.
    ///
    /// Must give the same key every time: a lease is found again only by an equal key.
    ///
    /// ```
    /// use tenure::{HashSeed, ToKey};
    ///
    /// assert_eq!(7.to_key(&HashSeed::random()).as_raw(), 7);
    /// ```
    fn to_key(&self, seed: &HashSeed) -> Key;

    /// The name for people, of a manager that keeps names; see
    /// [`introspection`](crate::Builder::introspection). Default: the
    /// [`key_bytes`](Self::key_bytes), with escapes unless they are printable text.
    ///
    /// Integers, rows and raw identities have none, since their [`Key`] prints as their value. A
    /// tuple has its parts, joined by `/`. A part that is hashed and has no name shows as `?`.
    ///
    /// ```
    /// use tenure::ToKey;
    ///
    /// assert_eq!(("orders", 42).name().as_deref(), Some("orders/42"));
    /// ```
    fn name(&self) -> Option<std::sync::Arc<str>> {
        let bytes = self.key_bytes()?;
        Some(match str::from_utf8(bytes) {
            Ok(text) if !text.contains(char::is_control) => text.into(),
            _ => bytes.escape_ascii().to_string().into(),
        })
    }

    /// The bytes by which a node that [routes by ranges](crate::node::Routing::Ranges) orders the
    /// name. Byte strings have themselves. A type of your own needs this if its key is made from
    /// more than 15 bytes.
    #[inline]
    fn key_bytes(&self) -> Option<&[u8]> {
        None
    }

    /// Whether [`name`](Self::name) has the same bytes as [`key_bytes`](Self::key_bytes), which
    /// needs no allocation.
    #[doc(hidden)]
    #[inline]
    fn is_own_name(&self) -> bool {
        false
    }

    /// Whether this is a [`Key`], which may be in a slot already, and not a name.
    #[doc(hidden)]
    #[inline]
    fn is_key_identity(&self) -> bool {
        false
    }
}

impl ToKey for Key {
    #[inline]
    fn to_key(&self, _: &HashSeed) -> Key {
        *self
    }

    #[inline]
    fn is_key_identity(&self) -> bool {
        true
    }
}

impl<T: ToKey + ?Sized> ToKey for &T {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn to_key(&self, seed: &HashSeed) -> Key {
        (**self).to_key(seed)
    }

    fn name(&self) -> Option<std::sync::Arc<str>> {
        (**self).name()
    }

    #[inline]
    fn key_bytes(&self) -> Option<&[u8]> {
        (**self).key_bytes()
    }

    #[inline]
    fn is_own_name(&self) -> bool {
        (**self).is_own_name()
    }

    #[inline]
    fn is_key_identity(&self) -> bool {
        (**self).is_key_identity()
    }
}

macro_rules! unsigned_to_key {
    ($($int:ty)*) => { $(
        impl ToKey for $int {
            #[inline]
            #[allow(clippy::cast_lossless, reason = "there is no `From<usize>`")]
            fn to_key(&self, _: &HashSeed) -> Key {
                Key(*self as u128)
            }
        }
    )* };
}
unsigned_to_key!(u8 u16 u32 u64 usize u128);

macro_rules! signed_to_key {
    ($($int:ty)*) => { $(
        impl ToKey for $int {
            #[inline]
            #[allow(clippy::cast_lossless, reason = "there is no `From<isize>`")]
            fn to_key(&self, _: &HashSeed) -> Key {
                Key::signed(*self as i64)
            }
        }
    )* };
}
signed_to_key!(i8 i16 i32 i64 isize);

impl ToKey for i128 {
    #[inline]
    fn to_key(&self, _: &HashSeed) -> Key {
        match i64::try_from(*self) {
            Ok(value) => Key::signed(value),
            Err(_) => Key(self.cast_unsigned()),
        }
    }
}

impl ToKey for [u8] {
    #[inline]
    fn to_key(&self, seed: &HashSeed) -> Key {
        Key::bytes(self, seed)
    }

    #[inline]
    fn key_bytes(&self) -> Option<&[u8]> {
        Some(self)
    }
}

macro_rules! bytes_to_key {
    ($($string:ty)*) => { $(
        impl ToKey for $string {
            #[inline]
            fn to_key(&self, seed: &HashSeed) -> Key {
                let bytes: &[u8] = self.as_ref();
                Key::bytes(bytes, seed)
            }

            #[inline]
            fn key_bytes(&self) -> Option<&[u8]> {
                Some(self)
            }
        }
    )* };
}
bytes_to_key!(Vec<u8>);

macro_rules! text_to_key {
    ($($text:ty)*) => { $(
        impl ToKey for $text {
            #[inline]
            fn to_key(&self, seed: &HashSeed) -> Key {
                Key::bytes(self.as_bytes(), seed)
            }

            fn name(&self) -> Option<std::sync::Arc<str>> {
                Some(self[..].into())
            }

            #[inline]
            fn key_bytes(&self) -> Option<&[u8]> {
                Some(self.as_bytes())
            }

            #[inline]
            fn is_own_name(&self) -> bool {
                true
            }
        }
    )* };
}
text_to_key!(str String);

fn name_of_part(part: &impl ToKey) -> std::sync::Arc<str> {
    part.name().unwrap_or_else(|| {
        // The manager's seed is not known here, and a hash under another one would mislead.
        let key = part.to_key(&HashSeed::new(0));
        if key == part.to_key(&HashSeed::new(1)) {
            key.to_string().into()
        } else {
            "?".into()
        }
    })
}

macro_rules! parts_to_key {
    ($($part:ident $at:tt),*) => {
        impl<$($part: ToKey),*> ToKey for ($($part,)*) {
            #[inline]
            fn to_key(&self, seed: &HashSeed) -> Key {
                Key::parts(&[$(self.$at.to_key(seed)),*], seed)
            }

            fn name(&self) -> Option<std::sync::Arc<str>> {
                Some([$(name_of_part(&self.$at)),*].join("/").into())
            }
        }
    };
}
parts_to_key!(A 0, B 1);
parts_to_key!(A 0, B 1, C 2);

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
