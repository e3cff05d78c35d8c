//! The export of a shard, and its bytes.
//!
//! Format 2 if a space has a lock in the shard, and otherwise format 1. Numbers are little-endian; times are nanoseconds from the export. A *string* is its length as a `u64`, and
//! its bytes. A *list* is its length as a `u64`, and its items. An *option* is a byte, 0 or 1, and then its value.
//!
//! | field | form |
//! |---|---|
//! | magic | `tenureSX` |
//! | format | `u32` |
//! | fingerprint of the cluster | `u128` |
//! | span | 0 and two `u32`, or 1 and two strings |
//! | the shard's epoch, and the next | two `u64` |
//! | entries of leases, by key and token | list of: key `u128`, owner `u64`, token `u64`, mode `u8` (plus 128 if the lease was transferred), permits `u32`, times entered `u32`, remaining `u64`, option of terms |
//! | (terms) | lock-delay `u64`, minimum hold `u64`, option of maximum hold `u64`, option of a renewal's TTL and next time, two `u64` |
//! | keys that are kept free | list of: key `u128`, remaining `u64` |
//! | names, by key | list of: key `u128`, string |
//! | format 2 only: locks of spaces, by key and token | list of: space `u128`, key `u128`, owner `u64`, token `u64`, mode `u8` (plus 128 if it was transferred, 64 if its bounds are numbers), remaining `u64`, bounds, list of the bounds of its parts in the shard (none for all of it) |
//! | (bounds) | the first string, option of the first string behind |
//! | checksum | SipHash-2-4 of all before, under a key of zeros, `u64` |
//!
//! The checksum detects torn writes and corruption. It is no signature, so the content is checked as well.

use std::fmt;

use siphasher::sip::SipHasher24;

use super::{ShardError, Span};
use crate::checkpoint::{Bounds, Content, Kept, Renewal, Saved, SavedRange, Terms};
use crate::engine::Exported;
use crate::types::{Key, Mode};

const MAGIC: &[u8; 8] = b"tenureSX";
const FORMAT: u32 = 2;
/// The length of an entry without terms.
const PLAIN_BYTES: usize = 50;
const TRANSFERRED: u8 = 128;
const NUMERIC: u8 = 64;
/// A mode is stored as its index here.
const MODES: [Mode; 6] = [
    Mode::Exclusive,
    Mode::Shared,
    Mode::Permit { of: 0 },
    Mode::IntentionShared,
    Mode::IntentionExclusive,
    Mode::SharedIntentionExclusive,
];

/// The leases of a frozen shard, made by [`Node::export`](crate::Node::export) for [`Node::import`](crate::Node::import).
///
/// Send its [bytes](Self::to_bytes) over your network, or put them in your log. They have a version and a checksum, and
/// all later versions read them. A plain lease takes 50 bytes. They do not contain the hash seed.
#[derive(Clone, PartialEq, Eq)]
pub struct Export {
    pub(super) fingerprint: u128,
    pub(super) shard: Exported,
}

impl Export {
    pub(super) fn new(fingerprint: u128, shard: Exported) -> Self {
        Self { fingerprint, shard }
    }

    /// Returns the span of the shard.
    #[must_use]
    pub fn span(&self) -> &Span {
        &self.shard.span
    }

    /// Returns the epoch that it was made for.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.shard.epochs.1
    }

    /// Returns the epoch that the shard had when it was frozen.
    #[must_use]
    pub fn source_epoch(&self) -> u64 {
        self.shard.epochs.0
    }

    /// Returns the number of leases.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shard.content.len()
    }

    /// Returns `true` if it has no lease.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.shard.content.leases.is_empty() && self.shard.content.ranges.is_empty()
    }

    /// Returns the export as bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let Exported {
            span,
            epochs,
            content,
            names,
            transferred,
        } = &self.shard;
        let mut out = Writer(Vec::with_capacity(256 + PLAIN_BYTES * content.leases.len()));
        out.put(*MAGIC);
        let format = if content.ranges.is_empty() { 1 } else { FORMAT };
        out.put(format.to_le_bytes());
        out.put(self.fingerprint.to_le_bytes());
        if let Some(slots) = span.as_slots() {
            out.put([0]);
            out.put(slots.start.to_le_bytes());
            out.put(slots.end.to_le_bytes());
        } else {
            out.put([1]);
            out.string(span.start());
            out.string(span.end());
        }
        out.number(epochs.0);
        out.number(epochs.1);
        out.list(&content.leases, |out, entry| {
            out.entry(entry, transferred.binary_search(&entry.place()).is_ok());
        });
        out.list(&content.kept, |out, kept| {
            out.key(kept.key);
            out.number(kept.remaining);
        });
        out.list(names, |out, (key, name)| {
            out.key(*key);
            out.string(name);
        });
        if format == FORMAT {
            out.list(&content.ranges, Writer::range);
        }
        out.put(checksum(&out.0));
        out.0
    }

    /// Reads what [`to_bytes`](Self::to_bytes) has written. Time and memory are linear in the number of bytes.
    ///
    /// # Errors
    ///
    /// [`NotAnExport`](ShardError::NotAnExport), [`Format`](ShardError::Format), [`Damaged`](ShardError::Damaged) or
    /// [`Malformed`](ShardError::Malformed) if `to_bytes` did not write these bytes, or they have changed since.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, ShardError> {
        let rest = bytes.strip_prefix(MAGIC).ok_or(ShardError::NotAnExport)?;
        let (format, rest) = rest.split_first_chunk().ok_or(ShardError::Damaged)?;
        // This comes first, since a later format may have another checksum.
        let (found, known) = (u32::from_le_bytes(*format), FORMAT);
        if !(1..=known).contains(&found) {
            return Err(ShardError::Format { found, known });
        }
        let (rest, sum) = rest.split_last_chunk().ok_or(ShardError::Damaged)?;
        if checksum(&bytes[..bytes.len() - size_of_val(sum)]) != *sum {
            return Err(ShardError::Damaged);
        }
        let mut reader = Reader(rest);
        let export = reader.export(found).filter(|_| reader.0.is_empty());
        let export =
            export.ok_or_else(|| ShardError::malformed("its fields do not fill its bytes"))?;
        let Exported { content, names, .. } = &export.shard;
        content.check().map_err(ShardError::malformed)?;
        if !names.is_sorted_by(|one, next| one.0 < next.0) {
            return Err(ShardError::malformed("its names are not in order"));
        }
        Ok(export)
    }
}

/// Omits the leases, of which there may be millions.
impl fmt::Debug for Export {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Export")
            .field("span", self.span())
            .field("source_epoch", &self.source_epoch())
            .field("epoch", &self.epoch())
            .field("leases", &self.len())
            .finish_non_exhaustive()
    }
}

fn checksum(bytes: &[u8]) -> [u8; 8] {
    SipHasher24::new().hash(bytes).to_le_bytes()
}

fn index_of(mode: Mode) -> u8 {
    MODES
        .iter()
        .take_while(|it| it.kind() != mode.kind())
        .count() as u8
}

struct Writer(Vec<u8>);

impl Writer {
    fn put<const N: usize>(&mut self, bytes: [u8; N]) {
        self.0.extend_from_slice(&bytes);
    }

    fn number(&mut self, number: u64) {
        self.put(number.to_le_bytes());
    }

    fn key(&mut self, key: Key) {
        self.put(key.as_raw().to_le_bytes());
    }

    fn string(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    fn list<T>(&mut self, items: &[T], write: impl Fn(&mut Self, &T)) {
        self.number(items.len() as u64);
        for item in items {
            write(self, item);
        }
    }

    fn option<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Self, T)) {
        self.put([u8::from(value.is_some())]);
        if let Some(value) = value {
            write(self, value);
        }
    }

    fn bounds(&mut self, bounds: &Bounds) {
        self.string(&bounds.start);
        self.option(bounds.end.as_deref(), Self::string);
    }

    fn range(&mut self, range: &SavedRange) {
        self.key(range.space);
        self.key(range.key);
        self.number(range.owner);
        self.number(range.token);
        let flags =
            u8::from(range.was_transferred) * TRANSFERRED + u8::from(range.is_numeric) * NUMERIC;
        self.put([index_of(range.mode) + flags]);
        self.number(range.remaining);
        self.bounds(&range.bounds);
        self.list(&range.parts, Self::bounds);
    }

    fn entry(&mut self, entry: &Saved, was_transferred: bool) {
        self.key(entry.key);
        self.number(entry.owner);
        self.number(entry.token);
        self.put([index_of(entry.mode) + u8::from(was_transferred) * TRANSFERRED]);
        self.put(match entry.mode {
            Mode::Permit { of } => of.to_le_bytes(),
            _ => [0; 4],
        });
        self.put(entry.entries.to_le_bytes());
        self.number(entry.remaining);
        self.option(entry.terms, |out, terms| {
            out.number(terms.lock_delay);
            out.number(terms.min_hold);
            out.option(terms.max_hold, Self::number);
            out.option(terms.renewal, |out, renewal| {
                out.number(renewal.ttl);
                out.number(renewal.due);
            });
        });
    }
}

/// Each method returns `None` if the bytes end, or are not of that form.
struct Reader<'b>(&'b [u8]);

impl<'b> Reader<'b> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*bytes)
    }

    fn number(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    fn small(&mut self) -> Option<u32> {
        self.take().map(u32::from_le_bytes)
    }

    fn key(&mut self) -> Option<Key> {
        self.take().map(u128::from_le_bytes).map(Key::from_raw)
    }

    fn string(&mut self) -> Option<&'b [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        self.0.split_off(..length)
    }

    /// Reserves no room by the length: each item has to be there.
    fn list<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.number()?).map(|_| read(self)).collect()
    }

    #[expect(clippy::option_option, reason = "the outer one is the error")]
    fn option<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<Option<T>> {
        match self.take()? {
            [0] => Some(None),
            [1] => read(self).map(Some),
            _ => None,
        }
    }

    fn export(&mut self, format: u32) -> Option<Export> {
        let fingerprint = u128::from_le_bytes(self.take()?);
        let span = match self.take()? {
            [0] => Span::slots(self.small()?..self.small()?),
            [1] => Span::keys(self.string()?, self.string()?),
            _ => return None,
        };
        let epochs = (self.number()?, self.number()?);
        let (mut leases, mut transferred) = (
            Vec::<Saved>::with_capacity(self.0.len() / PLAIN_BYTES),
            vec![],
        );
        for _ in 0..self.number()? {
            let (entry, was_transferred) = self.entry()?;
            if leases.last().is_some_and(|last| last.is_of(&entry)) {
                // All entries of a lease have to agree.
                (was_transferred == (transferred.last() == Some(&entry.place()))).then_some(())?;
            } else if was_transferred {
                transferred.push(entry.place());
            }
            leases.push(entry);
        }
        let kept = self.list(|it| {
            let (key, remaining) = (it.key()?, it.number()?);
            Some(Kept { key, remaining })
        })?;
        let names = self.list(|it| Some((it.key()?, it.string()?.into())))?;
        let ranges = match format {
            FORMAT => self.list(Self::range).filter(|it| !it.is_empty())?,
            _ => vec![],
        };
        let content = Content::of_leases(leases, kept, ranges);
        let shard = Exported {
            span,
            epochs,
            content,
            names,
            transferred,
        };
        Some(Export { fingerprint, shard })
    }

    /// With whether its lease was transferred.
    fn entry(&mut self) -> Option<(Saved, bool)> {
        let (key, owner, token) = (self.key()?, self.number()?, self.number()?);
        let [index] = self.take()?;
        let mode = match (MODES.get(usize::from(index % TRANSFERRED))?, self.small()?) {
            (Mode::Permit { .. }, of) => Mode::Permit { of },
            (&mode, 0) => mode,
            _ => return None,
        };
        let entry = Saved {
            key,
            owner,
            token,
            mode,
            entries: self.small()?,
            remaining: self.number()?,
            terms: self.option(Self::terms)?,
        };
        Some((entry, index >= TRANSFERRED))
    }

    fn bounds(&mut self) -> Option<Bounds> {
        Some(Bounds {
            start: self.string()?.to_vec(),
            end: self.option(Self::string)?.map(<[u8]>::to_vec),
        })
    }

    fn range(&mut self) -> Option<SavedRange> {
        let (space, key, owner, token) = (self.key()?, self.key()?, self.number()?, self.number()?);
        let [index] = self.take()?;
        Some(SavedRange {
            space,
            key,
            owner,
            token,
            mode: *MODES.get(usize::from(index % NUMERIC))?,
            is_numeric: index & NUMERIC != 0,
            was_transferred: index & TRANSFERRED != 0,
            remaining: self.number()?,
            bounds: self.bounds()?,
            parts: self.list(Self::bounds)?,
        })
    }

    fn terms(&mut self) -> Option<Terms> {
        Some(Terms {
            lock_delay: self.number()?,
            min_hold: self.number()?,
            max_hold: self.option(Self::number)?,
            renewal: self.option(|it| {
                let (ttl, due) = (it.number()?, it.number()?);
                Some(Renewal { ttl, due })
            })?,
        })
    }
}
