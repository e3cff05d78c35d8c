//! The parts of the bytes that nodes exchange: exports, messages, deltas and entries of logs.
//!
//! Numbers are little-endian, and times are nanoseconds in a `u64`.
//!
//! | part | form |
//! |---|---|
//! | string | its length as a `u64`, and its bytes |
//! | list | its length as a `u64`, and its items |
//! | option | a byte, 0 or 1, and then its value |
//! | lock | key `u128`, token `u64` |
//! | id | owner `u64`, number `u64` |
//! | mode | its index in [`MODES`] `u8`, permits `u32` |
//! | value | a string that shares no bytes; it is empty for none |
//! | attributes | number of permits `u64`, value |
//! | steps | list of: step `u64`, mode |
//!
//! A *frame* is a magic of 8 bytes, the format as a `u32`, the content, and SipHash-2-4 of all that
//! under a key of zeros, as a `u64`.
//!
//! # Compact frames
//!
//! The checksum is XXH3 with 64 bits, and these parts are shorter:
//!
//! | part | form |
//! |---|---|
//! | a `u64`, unless it is a hash | LEB128: seven bits in each byte, the lowest first |
//! | mode | without the permits, unless it is a permit |
//! | string | two `u8`, and a string of the bytes in between |
//!
//! The two say how many first and last bytes it shares with the string before.
//!
//! The checksum detects torn writes and corruption. It is no signature, so the content is checked
//! as well.

use std::borrow::Cow;
use std::time::Duration;

use siphasher::sip::SipHasher24;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::ShardError;
use crate::engine::ticks::nanos;
use crate::queue::{LockName, Steps};
use crate::types::{
    Attributes, Epoch, FencingToken, HolderId, Key, MAX_PERMITS, Mode, Nanos, OwnerId, Timestamp,
    Token, Value,
};

/// A mode is stored as its index here.
pub(super) const MODES: [Mode; 6] = [
    Mode::Exclusive,
    Mode::Shared,
    Mode::Permit { of: 0 },
    Mode::IntentionShared,
    Mode::IntentionExclusive,
    Mode::SharedIntentionExclusive,
];

#[inline]
pub(super) fn index_of(mode: Mode) -> u8 {
    MODES
        .iter()
        .take_while(|other| other.kind() != mode.kind())
        .count() as u8
}

/// That bit of some flags, if it is set.
#[inline]
pub(super) fn flag(bit: u64, is_set: bool) -> u64 {
    if is_set { bit } else { 0 }
}

/// A kind of frame.
#[derive(Clone, Copy)]
pub(super) struct FrameKind {
    pub(super) magic: [u8; 8],
    /// The newest format.
    pub(super) known: u32,
    /// The first format that is compact.
    pub(super) compact_from: u32,
}

fn checksum(bytes: &[u8], is_compact: bool) -> [u8; 8] {
    #[inline(never)]
    fn sip(bytes: &[u8]) -> u64 {
        SipHasher24::new().hash(bytes)
    }
    let sum = if is_compact {
        xxh3_64(bytes)
    } else {
        sip(bytes)
    };
    sum.to_le_bytes()
}

/// A stored length makes room for so many items at most.
const MOST_RESERVED: usize = 4096;

/// The bit of each byte that says that a number goes on.
const CONTINUED: u64 = 0x8080_8080_8080_8080;

/// The low 56 bits, seven in each byte.
#[inline]
fn spread(bits: u64) -> u64 {
    let halves = bits & 0x0fff_ffff | bits << 4 & 0x0fff_ffff_0000_0000;
    let quarters = halves & 0x3fff_0000_3fff | halves << 2 & 0x3fff_0000_3fff_0000;
    quarters & 0x007f_007f_007f_007f | quarters << 1 & 0x7f00_7f00_7f00_7f00
}

/// The inverse of [`spread`].
#[inline]
fn gather(word: u64) -> u64 {
    let quarters = word & 0x007f_007f_007f_007f | word >> 1 & 0x3f80_3f80_3f80_3f80;
    let halves = quarters & 0x3fff_0000_3fff | quarters >> 2 & 0x0fff_c000_0fff_c000;
    halves & 0x0fff_ffff | halves >> 4 & 0x00ff_ffff_f000_0000
}

/// The number of equal first bytes, up to the most that a `u8` can say.
#[inline]
pub(super) fn shared_start(one: &[u8], other: &[u8]) -> usize {
    let words = one.as_chunks().0.iter().zip(other.as_chunks().0);
    let mut count = 0;
    for (one, other) in words {
        let difference = u64::from_le_bytes(*one) ^ u64::from_le_bytes(*other);
        count += difference.trailing_zeros() as usize / 8;
        if difference != 0 {
            return count.min(u8::MAX.into());
        }
    }
    let rest = one[count..].iter().zip(&other[count..]);
    (count + rest.take_while(|(one, other)| one == other).count()).min(u8::MAX.into())
}

/// The number of equal last bytes, up to the most that a `u8` can say. It may miss up to seven.
#[inline]
fn shared_end(one: &[u8], other: &[u8]) -> usize {
    let words = one
        .as_rchunks()
        .1
        .iter()
        .rev()
        .zip(other.as_rchunks().1.iter().rev());
    let mut count = 0;
    for (one, other) in words {
        let difference = u64::from_le_bytes(*one) ^ u64::from_le_bytes(*other);
        if difference != 0 {
            count += difference.leading_zeros() as usize / 8;
            break;
        }
        count += 8;
    }
    count.min(u8::MAX.into())
}

pub(super) struct ByteWriter {
    bytes: Vec<u8>,
    pub(super) is_compact: bool,
    /// In a compact frame: the last string.
    last: Vec<u8>,
}

impl ByteWriter {
    /// Begins a frame.
    #[inline]
    pub(super) fn new(frame: FrameKind, format: u32, capacity: usize) -> Self {
        debug_assert!(
            (1..=frame.known).contains(&format),
            "no reader knows that format"
        );
        let mut out = Self {
            bytes: Vec::with_capacity(capacity),
            is_compact: format >= frame.compact_from,
            last: vec![],
        };
        out.put(frame.magic);
        out.put(format.to_le_bytes());
        out
    }

    /// Begins compact parts without a frame.
    #[inline]
    pub(super) fn unframed(capacity: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(capacity),
            is_compact: true,
            last: vec![],
        }
    }

    /// The bytes of parts without a frame.
    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// The number of bytes so far.
    pub(super) fn written(&self) -> usize {
        self.bytes.len()
    }

    /// Replaces bytes that were written at that offset.
    pub(super) fn overwrite<const N: usize>(&mut self, at: usize, bytes: [u8; N]) {
        self.bytes[at..at + N].copy_from_slice(&bytes);
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.put(checksum(&self.bytes, self.is_compact));
        self.bytes
    }

    #[inline]
    pub(super) fn put<const N: usize>(&mut self, bytes: [u8; N]) {
        self.bytes.extend_from_slice(&bytes);
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn number(&mut self, number: u64) {
        if number < 0x80 && self.is_compact {
            return self.bytes.push(number as u8);
        }
        self.long_number(number);
    }

    fn long_number(&mut self, mut number: u64) {
        if !self.is_compact {
            return self.put(number.to_le_bytes());
        }
        if number >> 14 == 0 {
            return self.put([number as u8 | 0x80, (number >> 7) as u8]);
        }
        if number >> 56 != 0 {
            self.put((spread(number) | CONTINUED).to_le_bytes());
            number >>= 56;
        }
        // A whole word takes fewer instructions than some of its bytes.
        let word = spread(number);
        let unused = (word | 1).leading_zeros() as usize / 8;
        self.put((word | CONTINUED >> 8 >> (8 * unused)).to_le_bytes());
        self.bytes.truncate(self.bytes.len() - unused);
    }

    /// Writes a number as its distance from the `last` one, with the sign in the lowest bit.
    #[inline]
    pub(super) fn difference(&mut self, last: &mut u64, number: u64) {
        let difference = number.wrapping_sub(std::mem::replace(last, number));
        self.number(difference << 1 ^ (difference >> 63).wrapping_neg());
    }

    #[inline]
    pub(super) fn key(&mut self, key: Key) {
        self.put(key.as_raw().to_le_bytes());
    }

    pub(super) fn string(&mut self, bytes: &[u8]) {
        let mut rest = bytes;
        if self.is_compact {
            // A shard mostly starts where the one before has ended.
            if let Ok(length) = bytes.len().try_into()
                && bytes == self.last
            {
                return self.put([length, 0, 0]);
            }
            let first = shared_start(bytes, &self.last);
            let last = shared_end(&bytes[first..], &self.last[first..]);
            rest = &bytes[first..bytes.len() - last];
            debug_assert!(
                u8::try_from(first.max(last)).is_ok(),
                "each count fits a byte"
            );
            self.put([first as u8, last as u8]);
            self.last.clear();
            self.last.extend_from_slice(bytes);
        }
        self.whole_string(rest);
    }

    /// A string that shares nothing with others.
    #[inline]
    pub(super) fn whole_string(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.bytes.extend_from_slice(bytes);
    }

    #[inline]
    pub(super) fn list<T>(&mut self, items: &[T], mut write: impl FnMut(&mut Self, &T)) {
        self.number(items.len() as u64);
        for item in items {
            write(self, item);
        }
    }

    #[inline]
    pub(super) fn option<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Self, T)) {
        self.put([u8::from(value.is_some())]);
        if let Some(value) = value {
            write(self, value);
        }
    }

    #[inline]
    pub(super) fn time(&mut self, time: Duration) {
        self.nanos(nanos(time));
    }

    #[inline]
    pub(super) fn nanos(&mut self, length: Nanos) {
        self.number(length.0);
    }

    #[inline]
    pub(super) fn timestamp(&mut self, time: Timestamp) {
        self.number(time.as_nanos());
    }

    #[inline]
    pub(super) fn epoch(&mut self, epoch: Epoch) {
        self.number(epoch.0);
    }

    #[inline]
    pub(super) fn token(&mut self, token: Token) {
        self.number(token.0);
    }

    pub(super) fn lock(&mut self, (key, token): LockName) {
        self.key(key);
        self.token(token);
    }

    pub(super) fn id(&mut self, id: HolderId) {
        self.number(id.owner().0);
        self.number(id.number());
    }

    pub(super) fn owner(&mut self, owner: Option<OwnerId>) {
        self.option(owner.map(|owner| owner.0), Self::number);
    }

    pub(super) fn steps(&mut self, steps: &[(u64, Mode)]) {
        self.list(steps, |out, &(step, mode)| {
            out.number(step);
            out.mode(mode, 0);
        });
    }

    pub(super) fn value(&mut self, value: Option<&Value>) {
        self.whole_string(value.map_or(&[], Value::as_bytes));
    }

    pub(super) fn attributes(&mut self, attributes: &Attributes) {
        self.number(attributes.permits.into());
        self.value(attributes.value.as_ref());
    }

    /// `flags` are added to its index.
    pub(super) fn mode(&mut self, mode: Mode, flags: u8) {
        self.put([index_of(mode) + flags]);
        match mode {
            Mode::Permit { of } => self.put(of.to_le_bytes()),
            _ if self.is_compact => {}
            _ => self.put([0; 4]),
        }
    }
}

/// Adds a [whole string](ByteWriter::whole_string) to compact parts without a frame.
pub(super) fn append_string(parts: &mut Vec<u8>, bytes: &[u8]) {
    let mut out = ByteWriter::unframed(0);
    out.bytes = std::mem::take(parts);
    out.whole_string(bytes);
    *parts = out.bytes;
}

/// Each method returns `None` if the bytes end, or are not of that form.
pub(super) struct ByteReader<'b> {
    bytes: &'b [u8],
    pub(super) is_compact: bool,
    /// In a compact frame: the last string.
    last: Vec<u8>,
}

impl<'b> ByteReader<'b> {
    /// Checks a frame, and returns its format and a reader of its content.
    #[inline]
    pub(super) fn new(bytes: &'b [u8], frame: FrameKind) -> Result<(u32, Self), ShardError> {
        let (format, reader) = Self::enclosed(bytes, frame)?;
        match bytes.split_last_chunk() {
            Some((summed, sum)) if checksum(summed, reader.is_compact) == *sum => {
                Ok((format, reader))
            }
            _ => Err(ShardError::Damaged),
        }
    }

    /// The same for a frame within another one, whose checksum has covered it.
    #[inline]
    pub(super) fn enclosed(bytes: &'b [u8], frame: FrameKind) -> Result<(u32, Self), ShardError> {
        let Some(rest) = bytes.strip_prefix(&frame.magic) else {
            return Err(ShardError::NotAnExport);
        };
        let Some((format, rest)) = rest.split_first_chunk() else {
            return Err(ShardError::Damaged);
        };
        // This comes first, since a later format may have another checksum.
        let found = u32::from_le_bytes(*format);
        let known = frame.known;
        if !(1..=known).contains(&found) {
            return Err(ShardError::Format { found, known });
        }
        let Some((content, _sum)) = rest.split_last_chunk::<8>() else {
            return Err(ShardError::Damaged);
        };
        let reader = Self {
            bytes: content,
            is_compact: found >= frame.compact_from,
            last: vec![],
        };
        Ok((found, reader))
    }

    /// A reader of compact parts without a frame.
    #[inline]
    pub(super) fn unframed(bytes: &'b [u8]) -> Self {
        Self {
            bytes,
            is_compact: true,
            last: vec![],
        }
    }

    pub(super) fn rest(&self) -> &'b [u8] {
        self.bytes
    }

    /// The number of bytes that are left.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    #[inline]
    pub(super) fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.bytes.split_first_chunk()?;
        self.bytes = rest;
        Some(*bytes)
    }

    /// A `u64` of eight bytes in each frame.
    pub(super) fn hash(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    /// See [`ByteWriter::difference`].
    #[inline]
    pub(super) fn difference(&mut self, last: &mut u64) -> Option<u64> {
        let coded = self.number()?;
        *last = last.wrapping_add(coded >> 1 ^ (coded & 1).wrapping_neg());
        Some(*last)
    }

    /// Reads the length of a list, and makes room for its first items.
    pub(super) fn length_for<T>(&mut self, items: &mut Vec<T>) -> Option<usize> {
        let length = usize::try_from(self.number()?).ok()?;
        items.reserve_exact(length.min(self.len()).min(MOST_RESERVED));
        Some(length)
    }

    /// A list of hashes.
    #[inline]
    pub(super) fn hashes<const N: usize>(&mut self) -> Option<SmallVec<u64, N>> {
        let count = usize::try_from(self.number()?).ok()?;
        let bytes = self
            .bytes
            .split_off(..count.checked_mul(size_of::<u64>())?)?;
        let words = bytes.as_chunks().0.iter();
        Some(words.map(|bytes| u64::from_le_bytes(*bytes)).collect())
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn number(&mut self) -> Option<u64> {
        match *self.bytes {
            [byte @ ..0x80, ref rest @ ..] if self.is_compact => {
                self.bytes = rest;
                Some(byte.into())
            }
            _ => self.long_number(),
        }
    }

    #[inline(never)]
    fn long_number(&mut self) -> Option<u64> {
        if !self.is_compact {
            return self.hash();
        }
        if let [low, high @ ..0x80, ref rest @ ..] = *self.bytes {
            self.bytes = rest;
            return Some(u64::from(low & 0x7f) | u64::from(high) << 7);
        }
        let Some((word, rest)) = self.bytes.split_first_chunk() else {
            return self.last_number();
        };
        let word = u64::from_le_bytes(*word);
        if let ends @ 1.. = !word & CONTINUED {
            self.bytes = &self.bytes[ends.trailing_zeros() as usize / 8 + 1..];
            return Some(gather(word & (ends ^ (ends - 1))));
        }
        let (high, rest) = match *rest {
            [ninth @ ..0x80, ref rest @ ..] => (ninth, rest),
            [ninth, tenth @ ..=1, ref rest @ ..] => (ninth & 0x7f | tenth << 7, rest),
            _ => return None,
        };
        self.bytes = rest;
        Some(gather(word) | u64::from(high) << 56)
    }

    /// A number within the last seven bytes.
    fn last_number(&mut self) -> Option<u64> {
        let length = self.bytes.iter().position(|&byte| byte < 0x80)? + 1;
        let bytes = self.bytes.split_off(..length)?.iter();
        Some(bytes.rfold(0, |high, byte| high << 7 | u64::from(byte & 0x7f)))
    }

    pub(super) fn small(&mut self) -> Option<u32> {
        self.take().map(u32::from_le_bytes)
    }

    #[inline]
    pub(super) fn key(&mut self) -> Option<Key> {
        self.take().map(u128::from_le_bytes).map(Key::from_raw)
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn whole_string(&mut self) -> Option<&'b [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        self.bytes.split_off(..length)
    }

    pub(super) fn string(&mut self) -> Option<Cow<'b, [u8]>> {
        if !self.is_compact {
            return self.whole_string().map(Cow::Borrowed);
        }
        let [first, last] = self.take()?.map(usize::from);
        let rest = self.whole_string()?;
        let start = self.last.get(..first)?;
        let end = self.last.len().checked_sub(last)?;
        let string = [start, rest, &self.last[end..]].concat();
        self.last.clone_from(&string);
        Some(Cow::Owned(string))
    }

    /// Does not allocate by the stored length: each item has to be there.
    pub(super) fn list<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        let mut items = vec![];
        for _ in 0..self.number()? {
            items.push(read(self)?);
        }
        Some(items)
    }

    #[expect(clippy::option_option, reason = "the outer one is the error")]
    pub(super) fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Option<Option<T>> {
        match self.take()? {
            [0] => Some(None),
            [1] => read(self).map(Some),
            _ => None,
        }
    }

    /// A byte of flags, none of which is above the `last` one.
    #[inline]
    pub(super) fn flags_up_to(&mut self, last: u64) -> Option<u64> {
        let [flags] = self.take()?;
        Some(u64::from(flags)).filter(|&flags| flags < 2 * last)
    }

    /// A field that is left out if its `flag` is 0.
    #[expect(clippy::option_option, reason = "the outer one is the error")]
    #[inline]
    pub(super) fn if_flagged<T>(
        &mut self,
        flag: u64,
        read: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Option<Option<T>> {
        if flag == 0 {
            Some(None)
        } else {
            read(self).map(Some)
        }
    }

    #[inline]
    pub(super) fn time(&mut self) -> Option<Duration> {
        self.number().map(Duration::from_nanos)
    }

    #[inline]
    pub(super) fn token(&mut self) -> Option<Token> {
        Some(FencingToken::new(self.number()?).ok()?.to_token())
    }

    #[inline]
    pub(super) fn nanos(&mut self) -> Option<Nanos> {
        self.number().map(Nanos)
    }

    pub(super) fn timestamp(&mut self) -> Option<Timestamp> {
        self.number().map(Timestamp::from_nanos)
    }

    pub(super) fn epoch(&mut self) -> Option<Epoch> {
        self.number().map(Epoch)
    }

    pub(super) fn lock(&mut self) -> Option<LockName> {
        Some((self.key()?, self.token()?))
    }

    pub(super) fn id(&mut self) -> Option<HolderId> {
        Some(HolderId::new(self.number()?, self.number()?))
    }

    #[expect(clippy::option_option, reason = "the outer one is the error")]
    pub(super) fn owner(&mut self) -> Option<Option<OwnerId>> {
        self.option(|reader| reader.number().map(OwnerId))
    }

    pub(super) fn mode(&mut self) -> Option<Mode> {
        let [index] = self.take()?;
        match self.mode_at(index)? {
            Mode::Permit { of } if !(1..=MAX_PERMITS).contains(&of) => None,
            mode => Some(mode),
        }
    }

    /// A number of permits, or their limit.
    pub(super) fn permits(&mut self) -> Option<u32> {
        let count = self.number()?.try_into().ok()?;
        (1..=MAX_PERMITS).contains(&count).then_some(count)
    }

    #[expect(clippy::option_option, reason = "the outer one is the error")]
    pub(super) fn value(&mut self) -> Option<Option<Value>> {
        match self.whole_string()? {
            [] => Some(None),
            bytes => (bytes.len() <= Value::MAX_LEN).then(|| Some(bytes.into())),
        }
    }

    pub(super) fn attributes(&mut self) -> Option<Attributes> {
        Some(Attributes {
            permits: self.permits()?,
            value: self.value()?,
        })
    }

    pub(super) fn steps(&mut self) -> Option<Steps> {
        let mut steps = Steps::new();
        for _ in 0..self.number()? {
            steps.push((self.number()?, self.mode()?));
        }
        Some(steps)
    }

    /// The rest of a mode whose index was read.
    pub(super) fn mode_at(&mut self, index: u8) -> Option<Mode> {
        let mode = MODES.get(usize::from(index))?;
        let has_permits = !self.is_compact || matches!(mode, Mode::Permit { .. });
        let permits = if has_permits { self.small()? } else { 0 };
        match (mode, permits) {
            (Mode::Permit { .. }, of) => Some(Mode::Permit { of }),
            (&mode, 0) => Some(mode),
            _ => None,
        }
    }
}
