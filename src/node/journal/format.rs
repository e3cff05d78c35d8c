//! The bytes of deltas and snapshots: format 1.
//!
//! `node/bytes.rs` has the frame, whose magic is `tenureJD`, and the forms. `node/export.rs` has
//! those of a span, an entry, a lock of a space, a phase and the numbers of entries. Times are
//! readings of the leader's clock.
//!
//! - fingerprint of the cluster: `u128`
//! - the journal that has cut it, and the count of its cuts; zeros in a snapshot: two `u64`
//! - its index in the log; zero in the snapshot of a span: `u64`
//! - sections: list of: span, version, time of the cut, start, list of rows, list of locks in
//!   spaces, list of holders
//!   - version: epoch `u64`, number `u64`
//!   - start: 0: the previous version; 1 and a list of bases; 2: nothing; 3: the span has left the
//!     log
//!   - a base: span, version, what is added to its times `i128`
//!   - a row: 0 and a key that is free; 1, an entry and an option of its key's name; or 2, key,
//!     list of entries, option of the end of its lock-delay or minimum hold, option of its name,
//!     list of token `u64` and numbers of entries
//!   - a lock in a space: 0 and a lock that is over; or 1 and the lock
//!   - a holder: id, TTL, time until which it is remembered, header, list of locks that it has no
//!     more, list of its new locks with their steps and a list of their earlier tokens `u64`, list
//!     of released locks as in an export, option of the time of a heartbeat
//!   - header: 0 for a transaction, option of age `u64`, phase, end of automatic renewal, list of
//!     steps that were rolled back (two `u64` each); or 1 for a session (2 if it has an id), and
//!     then 0 if it has expired, 1 and its deadline, or 2 if it was closed

use crate::engine::journal::{
    Base, Delta, FullRow, Header, Holder, HolderChange, Listing, Row, Section, SessionState, Start,
    Version,
};
use crate::node::ShardError;
use crate::node::bytes::{Reader, Writer};
use crate::types::Key;

const MAGIC: [u8; 8] = *b"tenureJD";
const FORMAT: u32 = 1;
/// The bytes before the sections. No two deltas have the same.
pub(super) const HEAD: usize = 52;

pub(super) fn write(fingerprint: u128, delta: &Delta) -> Vec<u8> {
    let rows: usize = delta
        .sections
        .iter()
        .map(|section| section.rows.len())
        .sum();
    let mut out = Writer::new(MAGIC, FORMAT, 256 + 52 * rows);
    out.put(fingerprint.to_le_bytes());
    out.number(delta.source.0);
    out.number(delta.source.1);
    out.number(delta.index);
    out.list(&delta.sections, Writer::section);
    out.finish()
}

/// Time and memory are linear in the number of bytes.
pub(super) fn read(fingerprint: u128, bytes: &[u8]) -> Result<Delta, ShardError> {
    let (_, mut reader) = Reader::new(bytes, MAGIC, FORMAT).map_err(|error| match error {
        ShardError::NotAnExport if has_damaged_magic(fingerprint, bytes) => ShardError::Damaged,
        ShardError::NotAnExport => ShardError::NotADelta,
        other => other,
    })?;
    if reader
        .take()
        .is_some_and(|found| u128::from_le_bytes(found) != fingerprint)
    {
        return Err(ShardError::ForeignExport);
    }
    let delta = reader.delta().filter(|_| reader.len() == 0);
    delta.ok_or_else(|| ShardError::malformed("its fields do not fill its bytes"))
}

/// Whether these bytes are a delta but for their magic. Unlike an entry of another kind, the
/// journal must not continue without it.
fn has_damaged_magic(fingerprint: u128, bytes: &[u8]) -> bool {
    let rest = bytes.get(MAGIC.len()..).unwrap_or_default();
    let content = rest.get(size_of_val(&FORMAT)..).unwrap_or_default();
    content.starts_with(&fingerprint.to_le_bytes())
        && Reader::new(&[&MAGIC, rest].concat(), MAGIC, FORMAT).is_ok()
}

impl Writer {
    fn version(&mut self, version: Version) {
        self.number(version.epoch);
        self.number(version.number);
    }

    fn section(&mut self, section: &Section) {
        self.span(&section.span);
        self.version(section.version);
        self.number(section.time);
        match &section.start {
            Start::Previous => self.put([0]),
            Start::Bases(bases) => {
                self.put([1]);
                self.list(bases, |out, base| {
                    out.span(&base.span);
                    out.version(base.version);
                    out.put(base.shift.to_le_bytes());
                });
            }
            Start::Empty => self.put([2]),
            Start::Forgotten => self.put([3]),
        }
        self.list(&section.rows, Self::row);
        self.list(&section.ranges, |out, (lock, range)| {
            out.option(range.as_ref(), Self::range);
            if range.is_none() {
                out.lock(*lock);
            }
        });
        self.list(&section.holders, Self::holder);
    }

    fn row(&mut self, (key, row): &(Key, Row)) {
        let row = match row {
            Row::Free => {
                self.put([0]);
                return self.key(*key);
            }
            Row::Plain(only) => {
                self.put([1]);
                self.entry(&only.entry(*key), false);
                return self.option(row.name(), Self::string);
            }
            Row::Full(row) => row,
        };
        self.put([2]);
        self.key(*key);
        self.list(&row.leases, |out, entry| {
            out.entry(entry, row.transferred.binary_search(&entry.token).is_ok());
        });
        self.option(row.kept, Self::number);
        self.option(row.name.as_deref(), Self::string);
        self.list(&row.numberings, |out, (token, numbering)| {
            out.number(*token);
            out.numbering(numbering);
        });
    }

    fn holder(&mut self, change: &HolderChange) {
        self.id(change.holder.id);
        self.time(change.ttl);
        self.number(change.kept_until);
        self.header(&change.header);
        self.list(&change.unlisted, |out, lock| out.lock(*lock));
        self.list(&change.listed, |out, (lock, listing)| {
            out.lock(*lock);
            out.steps(&listing.steps);
            out.list(&listing.earlier, |out, token| out.number(*token));
        });
        self.list(&change.released, |out, (lock, rest)| {
            out.number(*lock);
            out.list(rest, Self::bounds);
        });
        self.option(change.prolonged, Self::number);
    }

    fn header(&mut self, header: &Header) {
        match *header {
            Header::Transaction {
                age,
                phase,
                renewed_until,
                ref undone,
            } => {
                self.put([0]);
                self.option(age, Self::number);
                self.phase(phase);
                self.number(renewed_until);
                self.list(undone, |out, steps| {
                    out.number(steps.start);
                    out.number(steps.end);
                });
            }
            Header::Session { has_id, state } => {
                self.put([1 + u8::from(has_id)]);
                match state {
                    SessionState::Expired => self.put([0]),
                    SessionState::Live(deadline) => {
                        self.put([1]);
                        self.number(deadline);
                    }
                    SessionState::Closed => self.put([2]),
                }
            }
        }
    }
}

impl Reader<'_> {
    fn delta(&mut self) -> Option<Delta> {
        Some(Delta {
            source: (self.number()?, self.number()?),
            index: self.number()?,
            sections: self.list(Self::section)?,
        })
    }

    fn version(&mut self) -> Option<Version> {
        let (epoch, number) = (self.number()?, self.number()?);
        // The next one has to fit.
        (number < u64::MAX).then_some(Version { epoch, number })
    }

    fn base(&mut self) -> Option<Base> {
        Some(Base {
            span: self.span()?,
            version: self.version()?,
            shift: i128::from_le_bytes(self.take()?),
        })
    }

    fn section(&mut self) -> Option<Section> {
        let range = |reader: &mut Self| match reader.option(Self::range)? {
            Some(range) => Some((range.name(), Some(range))),
            None => Some((reader.lock()?, None)),
        };
        Some(Section {
            span: self.span()?,
            version: self.version()?,
            time: self.number()?,
            start: match self.take()? {
                [0] => Start::Previous,
                [1] => Start::Bases(self.list(Self::base)?),
                [2] => Start::Empty,
                [3] => Start::Forgotten,
                _ => return None,
            },
            rows: self.list(Self::row)?,
            ranges: self.list(range)?,
            holders: self.list(Self::holder)?,
        })
    }

    fn row(&mut self) -> Option<(Key, Row)> {
        match self.take()? {
            [0] => Some((self.key()?, Row::Free)),
            [1] => {
                let (only, was_transferred) = self.entry()?;
                let name = self.option(Self::string)?.map(Into::into);
                (!was_transferred).then(|| (only.key, Row::of_entry(&only, name)))
            }
            [2] => self.full_row(),
            _ => None,
        }
    }

    fn full_row(&mut self) -> Option<(Key, Row)> {
        let (key, entries) = (self.key()?, self.list(Self::entry)?);
        let transferred = entries
            .iter()
            .filter(|(_, was_transferred)| *was_transferred);
        let mut row = FullRow {
            transferred: transferred.map(|(entry, _)| entry.token).collect(),
            leases: entries.iter().map(|(entry, _)| *entry).collect(),
            kept: self.option(Self::number)?,
            name: self.option(Self::string)?.map(Into::into),
            numberings: self.list(|reader| Some((reader.number()?, reader.numbering()?)))?,
        };
        row.transferred.dedup();
        let is_valid = row.leases.is_sorted_by_key(|entry| entry.token)
            && row.leases.iter().all(|entry| entry.key == key)
            && row.numberings.is_sorted_by(|one, next| one.0 < next.0);
        is_valid.then(|| (key, row.into()))
    }

    fn holder(&mut self) -> Option<HolderChange> {
        let (id, ttl, kept_until, header) =
            (self.id()?, self.time()?, self.number()?, self.header()?);
        let is_session = matches!(header, Header::Session { .. });
        Some(HolderChange {
            holder: Holder { id, is_session },
            ttl,
            kept_until,
            header,
            unlisted: self.list(Self::lock)?,
            listed: self.list(|reader| Some((reader.lock()?, reader.listing()?)))?,
            released: self.list(|reader| Some((reader.number()?, reader.list(Self::bounds)?)))?,
            prolonged: self.option(Self::number)?,
        })
    }

    fn listing(&mut self) -> Option<Listing> {
        Some(Listing {
            steps: self.steps()?,
            earlier: self.list(Self::number)?,
        })
    }

    fn header(&mut self) -> Option<Header> {
        match self.take()? {
            [0] => Some(Header::Transaction {
                age: self.option(Self::number)?,
                phase: self.phase()?,
                renewed_until: self.number()?,
                undone: self.list(|reader| Some(reader.number()?..reader.number()?))?,
            }),
            [kind @ (1 | 2)] => Some(Header::Session {
                has_id: kind == 2,
                state: match self.take()? {
                    [0] => SessionState::Expired,
                    [1] => SessionState::Live(self.number()?),
                    [2] => SessionState::Closed,
                    _ => return None,
                },
            }),
            _ => None,
        }
    }
}
