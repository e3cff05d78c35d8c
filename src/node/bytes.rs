//! The parts of the bytes that nodes exchange: exports, and forwarded calls.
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
//! | steps | list of: step `u64`, mode |
//!
//! A *frame* is a magic of 8 bytes, the format as a `u32`, the content, and SipHash-2-4 of all that
//! under a key of zeros, as a `u64`.
//!
//! The checksum detects torn writes and corruption. It is no signature, so the content is checked
//! as well.

use std::time::Duration;

use siphasher::sip::SipHasher24;

use super::ShardError;
use crate::engine::ticks::nanos;
use crate::queue::{LockName, Steps};
use crate::types::{FencingToken, HolderId, Key, MAX_PERMITS, Mode, OwnerId};

/// A mode is stored as its index here.
pub(super) const MODES: [Mode; 6] = [
    Mode::Exclusive,
    Mode::Shared,
    Mode::Permit { of: 0 },
    Mode::IntentionShared,
    Mode::IntentionExclusive,
    Mode::SharedIntentionExclusive,
];

pub(super) fn index_of(mode: Mode) -> u8 {
    MODES
        .iter()
        .take_while(|other| other.kind() != mode.kind())
        .count() as u8
}

fn checksum(bytes: &[u8]) -> [u8; 8] {
    SipHasher24::new().hash(bytes).to_le_bytes()
}

pub(super) struct Writer(Vec<u8>);

impl Writer {
    /// Begins a frame.
    pub(super) fn new(magic: [u8; 8], format: u32, capacity: usize) -> Self {
        let mut out = Self(Vec::with_capacity(capacity));
        out.put(magic);
        out.put(format.to_le_bytes());
        out
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.put(checksum(&self.0));
        self.0
    }

    pub(super) fn put<const N: usize>(&mut self, bytes: [u8; N]) {
        self.0.extend_from_slice(&bytes);
    }

    pub(super) fn number(&mut self, number: u64) {
        self.put(number.to_le_bytes());
    }

    pub(super) fn key(&mut self, key: Key) {
        self.put(key.as_raw().to_le_bytes());
    }

    pub(super) fn string(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    pub(super) fn list<T>(&mut self, items: &[T], write: impl Fn(&mut Self, &T)) {
        self.number(items.len() as u64);
        for item in items {
            write(self, item);
        }
    }

    pub(super) fn option<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Self, T)) {
        self.put([u8::from(value.is_some())]);
        if let Some(value) = value {
            write(self, value);
        }
    }

    pub(super) fn time(&mut self, time: Duration) {
        self.number(nanos(time));
    }

    pub(super) fn lock(&mut self, (key, token): LockName) {
        self.key(key);
        self.number(token);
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

    /// `flags` are added to its index.
    pub(super) fn mode(&mut self, mode: Mode, flags: u8) {
        self.put([index_of(mode) + flags]);
        self.put(match mode {
            Mode::Permit { of } => of.to_le_bytes(),
            _ => [0; 4],
        });
    }
}

/// Each method returns `None` if the bytes end, or are not of that form.
pub(super) struct Reader<'b>(&'b [u8]);

impl<'b> Reader<'b> {
    /// Checks a frame, and returns its format and a reader of its content.
    pub(super) fn new(
        bytes: &'b [u8],
        magic: [u8; 8],
        known: u32,
    ) -> Result<(u32, Self), ShardError> {
        let rest = bytes.strip_prefix(&magic).ok_or(ShardError::NotAnExport)?;
        let (format, rest) = rest.split_first_chunk().ok_or(ShardError::Damaged)?;
        // This comes first, since a later format may have another checksum.
        let found = u32::from_le_bytes(*format);
        if !(1..=known).contains(&found) {
            return Err(ShardError::Format { found, known });
        }
        let (rest, sum) = rest.split_last_chunk().ok_or(ShardError::Damaged)?;
        if checksum(&bytes[..bytes.len() - size_of_val(sum)]) != *sum {
            return Err(ShardError::Damaged);
        }
        Ok((found, Self(rest)))
    }

    /// The number of bytes that are left.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*bytes)
    }

    pub(super) fn number(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    pub(super) fn small(&mut self) -> Option<u32> {
        self.take().map(u32::from_le_bytes)
    }

    pub(super) fn key(&mut self) -> Option<Key> {
        self.take().map(u128::from_le_bytes).map(Key::from_raw)
    }

    pub(super) fn string(&mut self) -> Option<&'b [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        self.0.split_off(..length)
    }

    /// Does not allocate by the stored length: each item has to be there.
    pub(super) fn list<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.number()?).map(|_| read(self)).collect()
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

    pub(super) fn time(&mut self) -> Option<Duration> {
        self.number().map(Duration::from_nanos)
    }

    pub(super) fn token(&mut self) -> Option<u64> {
        Some(FencingToken::new(self.number()?).ok()?.get())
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
        let is_valid =
            |mode: &Mode| !matches!(mode, Mode::Permit { of } if !(1..=MAX_PERMITS).contains(of));
        self.mode_at(index).filter(is_valid)
    }

    pub(super) fn steps(&mut self) -> Option<Steps> {
        self.list(|reader| Some((reader.number()?, reader.mode()?)))
    }

    /// The rest of a mode whose index was read.
    pub(super) fn mode_at(&mut self, index: u8) -> Option<Mode> {
        match (MODES.get(usize::from(index))?, self.small()?) {
            (Mode::Permit { .. }, of) => Some(Mode::Permit { of }),
            (&mode, 0) => Some(mode),
            _ => None,
        }
    }
}
