//! The [`Key`] of any value that implements [`Hash`].
//!
//! The bytes that the value gives its hasher are joined, and the key is that of these bytes: exact
//! if they are few, or else their `SipHash`. It does not matter how they are split into calls, just
//! as in the standard `HashMap`. A key in chunks, such as a rope, relies on that: otherwise two
//! equal keys would be two locks.
//!
//! A full buffer is replaced by its hash. A client does not know the seed, and so can't write such
//! a hash itself.

use std::any::type_name;
use std::borrow::Cow;
use std::hash::{Hash, Hasher};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use try_specialize::TrySpecialize;

use super::{HashSeed, Key};

const BUFFER: usize = 128;
/// The bytes of a hash.
const DIGEST: usize = size_of::<u128>();

impl Key {
    /// The key of a borrowed form of `K`. Equal values have equal keys, within one process.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn of_hash<K: ?Sized>(value: &(impl Hash + ?Sized), seed: &HashSeed) -> Self {
        let mut hasher = KeyHasher {
            seed,
            is_path: is_path::<K>(),
            length: 0,
            bytes: &mut [0; BUFFER],
        };
        if shows_root::<K>() && as_path(value).is_some_and(Path::has_root) {
            hasher.append(b"/");
        }
        value.hash(&mut hasher);
        Self::bytes(&hasher.bytes[..hasher.length], seed)
    }
}

/// Compares names, because a `TypeId` would need `K: 'static`. It is decided at compile time.
#[inline]
fn is_path<K: ?Sized>() -> bool {
    let name = type_name::<K>();
    shows_root::<K>() || name == type_name::<&Path>() || name == type_name::<Cow<'_, Path>>()
}

/// Whether [`as_path`] knows each borrowed form of `K`. If it missed one, equal keys would be two
/// locks. It can know no type with a lifetime.
#[inline]
fn shows_root<K: ?Sized>() -> bool {
    let name = type_name::<K>();
    name == type_name::<Path>()
        || name == type_name::<PathBuf>()
        || name == type_name::<Box<Path>>()
        || name == type_name::<Rc<Path>>()
        || name == type_name::<Arc<Path>>()
}

/// The path that the value is. Its hash does not say whether it has a root.
#[inline]
fn as_path<Q: ?Sized>(value: &Q) -> Option<&Path> {
    let path = value.try_specialize_ref::<Path>();
    path.or_else(|| Some(value.try_specialize_ref::<PathBuf>()?))
        .or_else(|| Some(value.try_specialize_ref::<Box<Path>>()?))
        .or_else(|| Some(value.try_specialize_ref::<Rc<Path>>()?))
        .or_else(|| Some(value.try_specialize_ref::<Arc<Path>>()?))
}

struct KeyHasher<'h> {
    seed: &'h HashSeed,
    /// A path writes each component by one call, and only a weak checksum of their lengths. Without
    /// separators, `a/bcdefg/h` and `abcde/f/gh` would be one key under every seed.
    is_path: bool,
    length: usize,
    /// Borrowed, so that the length can stay in a register.
    bytes: &'h mut [u8; BUFFER],
}

impl KeyHasher<'_> {
    #[cfg_attr(not(debug_assertions), inline(always))]
    fn append(&mut self, bytes: &[u8]) {
        if let Some(space) = self.bytes[self.length..].get_mut(..bytes.len()) {
            space.copy_from_slice(bytes);
            self.length += bytes.len();
        } else {
            self.length = append_long(self.bytes, self.length, bytes, self.seed);
        }
    }
}

/// Appends bytes that don't fit the buffer, and returns its new length.
#[inline(never)]
fn append_long(
    buffer: &mut [u8; BUFFER],
    mut length: usize,
    mut bytes: &[u8],
    seed: &HashSeed,
) -> usize {
    while length + bytes.len() > BUFFER {
        let (fitting, rest) = bytes.split_at(BUFFER - length);
        buffer[length..].copy_from_slice(fitting);
        let digest = seed.hash_long(buffer);
        buffer[..DIGEST].copy_from_slice(&digest.to_le_bytes());
        length = DIGEST;
        bytes = rest;
    }
    buffer[length..][..bytes.len()].copy_from_slice(bytes);
    length + bytes.len()
}

/// As the provided methods, but always inlined. The methods for signed integers call these.
macro_rules! write_integers {
    ($($method:ident: $integer:ty),*) => {$(
        #[inline(always)]
        fn $method(&mut self, value: $integer) {
            self.append(&value.to_ne_bytes());
        }
    )*};
}

impl Hasher for KeyHasher<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.append(bytes);
        if self.is_path {
            self.append(b"/");
        }
    }

    write_integers!(
        write_u8: u8, write_u16: u16, write_u32: u32, write_u64: u64, write_u128: u128,
        write_usize: usize
    );

    /// Only the value's own `hash` could call this.
    fn finish(&self) -> u64 {
        self.seed.hash_long(&self.bytes[..self.length]) as u64
    }
}
