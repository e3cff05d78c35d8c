//! The export of a shard, and its bytes.
//!
//! This is format 4. `migrate/exports.rs` reads the earlier ones. Times count from the export.
//! `bytes.rs` has the frame, whose magic is `tenureSX`, and the forms.
//!
//! - fingerprint of the cluster: `u128`
//! - span: 0 and two `u32`, or 1 and two strings
//! - the shard's epoch, and the next: two `u64`
//! - holds of leases, by key and token: list of: key `u128`, owner `u64`, token `u64`, mode `u8`
//!   (plus 128 if the lease was transferred), permits `u32`, times entered `u32`, remaining `u64`,
//!   flags `u8`; with flag 1 lease options; with flag 2 attributes
//!   - lease options: lock-delay `u64`, minimum hold `u64`, option of maximum hold `u64`, option of
//!     a renewal's TTL and next time, two `u64`
//! - keys in a lock-delay or minimum hold: list of: key `u128`, remaining `u64`
//! - names, by key: list of: key `u128`, string
//! - locks of spaces, by key and token: list of: space `u128`, key `u128`, owner
//!   `u64`, token `u64`, mode `u8` (plus 128 if it was transferred, 64 if its bounds are numbers),
//!   remaining `u64`, bounds, list of the bounds of its parts in the shard (none for all of it)
//!   - bounds: the first string, option of the first string behind
//! - display names, by key: as the other names
//! - records, by id, and the sessions last: list of: tag (`stored_record.rs`), and its fields
//! - the fields of any record but a session: id, TTL, option of age `u64`, phase, time of automatic
//!   renewal, time for which it is remembered, list of its locks, list of the steps that were
//!   rolled back (two `u64` each), list of its released locks. If 128 is added to its tag, a list
//!   of lock and details follows
//!   - phase: 0 active, 1 prepared, 2 aborted and an option of the owner that did it, 3 ended
//!   - its locks: lock, steps. One that the export lacks is lost
//!   - a released lock: its fingerprint `u64`, list of the bounds of its pieces that may be left
//! - those of a session: id, TTL, remaining, list of locks. If it was closed: id,
//!   time for which it is remembered, 0, list of locks. If it has expired: the same with 1 and no
//!   lock
//! - leases that were entered more than once, sorted: list of: lock, number of the next
//!   hold `u64`, list of its holds
//!   - its holds: number `u64` (even if it is the first, or of a session), token `u64`, 1 if it
//!     has a guard or else 0 `u8`, option of the mode if it has lapsed
//! - if there are any, the limits that calls have set, by key: list of: key `u128`, limit `u64`

use std::fmt;
use std::sync::Arc;

use super::bytes::{ByteReader, ByteWriter, FrameKind, MODES, flag, index_of};
use super::export_content::{Epochs, Exported, SavedHolders, SavedRecord, SavedSession};
use super::label::ClientRun;
use super::stored_record::SESSION;
use super::{ShardError, Span, migrate};
use crate::checkpoint::{Bounds, Content, Renewal, Saved, SavedDelay, SavedOptions, SavedRange};
use crate::queue::{LockName, Numbered, Numbering, TransactionPhase};
use crate::types::{Key, OwnerId, Token};

const FRAME: FrameKind = FrameKind {
    magic: *b"tenureSX",
    known: 4,
    compact_from: u32::MAX,
};
/// The length of a hold without options.
const PLAIN_BYTES: usize = 50;
const TRANSFERRED: u8 = 128;
const NUMERIC: u8 = 64;
/// A flag in the tag of a record.
const HAS_DETAILS: u8 = 128;
// The flags of a hold.
const HAS_OPTIONS: u64 = 1;
const HAS_ATTRIBUTES: u64 = 2;

/// The locks of a frozen shard with their transactions and sessions, made by
/// [`Node::export`](crate::Node::export) for [`Node::import`](crate::Node::import).
///
/// Send its [bytes](Self::to_bytes) over your network, or put them in your log. They have a version
/// and a checksum, and all later versions read them. A lease without options takes 50 bytes. They
/// do not contain the hash seed.
///
/// # A move by hand
///
/// A [cluster](crate::node::cluster) and a [`LogReplica`](crate::node::LogReplica) move shards by
/// themselves. If a placement service of your own decides instead, make these four calls. Their
/// order ensures that two nodes never change the same lock.
///
/// 1. [`freeze`](crate::Node::freeze) stops new grants in the shard. Its holders continue.
/// 2. [`export`](crate::Node::export) copies its locks, for its next
///    [epoch](crate::Node#changing-shards). From now on the old node confirms none of them.
/// 3. [`import`](crate::Node::import) opens the shard on the new node, with these locks.
/// 4. [`close`](crate::Node::close) removes it from the old node.
///
/// [`thaw`](crate::Node::thaw) cancels the move. Call it only once it is decided that no node
/// imports the export.
///
/// ```
/// use std::time::Duration;
/// use tenure::node::{Export, Node, Routing};
///
/// let (routing, ttl) = (Routing::Hashed { slots: 16 }, Duration::from_secs(30));
/// let (a, b) = (Node::new("bank", routing)?, Node::new("bank", routing)?);
/// a.open(0..16, 1)?;
/// let token = a.try_acquire("alice", 1, ttl)?.detach();
///
/// a.freeze(0..16)?;
/// let bytes = a.export(0..16, 2)?.to_bytes();
/// // Your consensus decides that b has the shard at epoch 2. To cancel: `a.thaw(0..16, 3)`.
/// b.import(&Export::from_bytes(&bytes)?, 2)?;
/// a.close(0..16)?;
///
/// b.renew("alice", token, ttl)?; // the holder continues by its token
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// | on the old node | frozen | exported | after the move |
/// |---|---|---|---|
/// | a new request, or a call by token | `NotServed` | `NotServed` | `NotServed` |
/// | a waiter | waits | waits | `NotServed` |
/// | a local guard | is served | `NotServed` or `Moved` | `NotServed` or `Moved` |
/// | automatic renewal | continues | continues | continues on the new node |
/// | `lost` | is pending | resolves to `Moved` | |
///
/// Of a range lock, the part in the shard moves, under the same token.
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
        self.shard.epochs.next.0
    }

    /// Returns the epoch that the shard had when it was frozen.
    #[must_use]
    pub fn source_epoch(&self) -> u64 {
        self.shard.epochs.source.0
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

    /// Whether a key is in a lock-delay or a minimum hold, or has a limit that was set.
    pub(super) fn has_marked_keys(&self) -> bool {
        self.shard.content.marked_keys().next().is_some()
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
            holders,
        } = &self.shard;
        let mut out = ByteWriter::new(FRAME, FRAME.known, 256 + PLAIN_BYTES * content.leases.len());
        out.put(self.fingerprint.to_le_bytes());
        out.span(span);
        out.epoch(epochs.source);
        out.epoch(epochs.next);
        out.list(&content.leases, |out, hold| {
            out.saved_hold(hold, transferred.binary_search(&hold.name()).is_ok());
        });
        out.list(&content.kept, |out, kept| {
            out.key(kept.key);
            out.nanos(kept.remaining);
        });
        out.list(names, ByteWriter::name);
        out.list(&content.ranges, ByteWriter::range);
        out.holders(holders);
        if !content.limits.is_empty() {
            out.list(&content.limits, |out, &(key, limit)| {
                out.key(key);
                out.number(limit.into());
            });
        }
        out.finish()
    }

    /// Reads what [`to_bytes`](Self::to_bytes) has written. Time and memory are linear in the
    /// number of bytes.
    ///
    /// # Errors
    ///
    /// [`NotAnExport`](ShardError::NotAnExport), [`Format`](ShardError::Format),
    /// [`Damaged`](ShardError::Damaged) or [`Malformed`](ShardError::Malformed) if `to_bytes` did
    /// not write these bytes, or they have changed since.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, ShardError> {
        let (format, mut reader) = ByteReader::new(bytes, FRAME)?;
        let export = reader.export(format).filter(|_| reader.len() == 0);
        let export =
            export.ok_or_else(|| ShardError::malformed("its fields do not fill its bytes"))?;
        let Exported {
            content,
            names,
            holders,
            ..
        } = &export.shard;
        content.check().map_err(ShardError::malformed)?;
        if !names.is_sorted_by(|one, next| one.0 < next.0) {
            return Err(ShardError::malformed("its names are not in order"));
        }
        if !holders.is_sorted() {
            return Err(ShardError::malformed("its holders are not in order"));
        }
        Ok(export)
    }
}

/// The number of locks that an import may release: their session is closed, or their transaction
/// has rolled one of their steps back.
#[cfg(fuzzing)]
pub fn ended_locks(export: &Export) -> usize {
    let mut count = 0;
    for saved in &export.shard.holders.sessions {
        if saved.remaining.is_zero() {
            count += saved.leases.len();
        }
    }
    for saved in &export.shard.holders.records {
        let is_undone = |step| saved.undone.iter().any(|steps| steps.contains(step));
        for (_, steps) in &saved.locks {
            count += usize::from(steps.iter().any(|(step, _)| is_undone(step)));
        }
    }
    count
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

impl ByteWriter {
    fn name(&mut self, (key, name): &(Key, Arc<[u8]>)) {
        self.key(*key);
        self.string(name);
    }

    #[cold]
    fn holders(&mut self, holders: &SavedHolders) {
        debug_assert!(
            holders.ends.is_empty() && holders.homes.is_empty(),
            "only a takeover has ends and homes"
        );
        self.list(&holders.labels, Self::name);
        self.number((holders.records.len() + holders.sessions.len()) as u64);
        for saved in &holders.records {
            self.saved_record(saved);
        }
        for session in &holders.sessions {
            self.put([SESSION]);
            self.id(session.id);
            self.time(session.ttl);
            self.time(session.remaining);
            self.list(&session.leases, |out, lease| out.lock(*lease));
        }
        self.list(&holders.holds, |out, (lease, numbering)| {
            out.lock(*lease);
            out.numbering(numbering);
        });
    }

    pub(super) fn numbering(&mut self, numbering: &Numbering) {
        self.number(numbering.next);
        self.list(&numbering.holds, |out, hold| {
            out.number(hold.number);
            out.token(hold.token);
            out.put([u8::from(hold.is_guarded)]);
            out.option(hold.lapsed, |out, mode| out.mode(mode, 0));
        });
    }

    pub(super) fn phase(&mut self, phase: TransactionPhase) {
        match phase {
            TransactionPhase::Active => self.put([0]),
            TransactionPhase::Prepared => self.put([1]),
            TransactionPhase::Aborted(by) => {
                self.put([2]);
                self.owner(by);
            }
            TransactionPhase::Ended => self.put([3]),
        }
    }

    pub(super) fn span(&mut self, span: &Span) {
        if let Some(slots) = span.as_slots() {
            self.put([0]);
            self.put(slots.start.to_le_bytes());
            self.put(slots.end.to_le_bytes());
        } else {
            self.put([1]);
            self.string(span.start());
            self.string(span.end());
        }
    }

    #[cold]
    fn saved_record(&mut self, saved: &SavedRecord) {
        debug_assert!(
            saved.earlier.is_empty(),
            "an export has settled its upgrades"
        );
        let has_details = !saved.details.is_empty();
        self.role(&saved.role, u8::from(has_details) * HAS_DETAILS);
        self.id(saved.id);
        self.time(saved.ttl);
        self.option(saved.age, Self::number);
        self.phase(saved.phase);
        self.time(saved.renewed_for);
        self.time(saved.kept_for);
        self.list(&saved.locks, |out, (lock, steps)| {
            out.lock(*lock);
            out.steps(steps);
        });
        self.list(&saved.undone, |out, steps| {
            out.number(steps.start);
            out.number(steps.end);
        });
        self.list(&saved.released, |out, (lock, rest)| {
            out.number(*lock);
            out.list(rest, Self::bounds);
        });
        if has_details {
            self.list(&saved.details, |out, (lock, details)| {
                out.lock(*lock);
                out.details(details);
            });
        }
    }

    pub(super) fn bounds(&mut self, bounds: &Bounds) {
        self.string(&bounds.start);
        self.option(bounds.end.as_deref(), Self::string);
    }

    pub(super) fn range(&mut self, range: &SavedRange) {
        self.key(range.space);
        self.key(range.key);
        self.number(range.owner.0);
        self.token(range.token);
        let flags =
            u8::from(range.was_transferred) * TRANSFERRED + u8::from(range.is_numeric) * NUMERIC;
        self.put([index_of(range.mode) + flags]);
        self.nanos(range.remaining);
        self.bounds(&range.bounds);
        self.list(&range.parts, Self::bounds);
    }

    pub(super) fn saved_hold(&mut self, hold: &Saved, was_transferred: bool) {
        self.key(hold.key);
        self.number(hold.owner.0);
        self.token(hold.token);
        self.mode(hold.mode, u8::from(was_transferred) * TRANSFERRED);
        if self.is_compact {
            self.number(hold.entries.into());
        } else {
            self.put(hold.entries.to_le_bytes());
        }
        self.nanos(hold.remaining);
        let flags = flag(HAS_OPTIONS, hold.options.is_some())
            | flag(HAS_ATTRIBUTES, hold.attributes.is_some());
        self.put([flags as u8]);
        if let Some(options) = &hold.options {
            self.nanos(options.lock_delay);
            self.nanos(options.min_hold);
            self.option(options.max_hold, Self::nanos);
            self.option(options.renewal, |out, renewal| {
                out.nanos(renewal.ttl);
                out.nanos(renewal.due);
            });
        }
        if let Some(attributes) = &hold.attributes {
            self.attributes(attributes);
        }
    }
}

impl ByteReader<'_> {
    fn export(&mut self, format: u32) -> Option<Export> {
        let fingerprint = u128::from_le_bytes(self.take()?);
        let span = self.span()?;
        let epochs = Epochs {
            source: self.epoch()?,
            next: self.epoch()?,
        };
        let mut leases = Vec::<Saved>::with_capacity(self.len() / PLAIN_BYTES);
        let mut transferred = vec![];
        for _ in 0..self.number()? {
            let (hold, was_transferred) = self.saved_hold()?;
            if leases.last().is_some_and(|last| last.is_of(&hold)) {
                // All holds of a lease have to agree.
                if was_transferred != (transferred.last() == Some(&hold.name())) {
                    return None;
                }
            } else if was_transferred {
                transferred.push(hold.name());
            }
            leases.push(hold);
        }
        let kept = self.list(|reader| {
            let key = reader.key()?;
            let remaining = reader.nanos()?;
            Some(SavedDelay { key, remaining })
        })?;
        let names = self.list(Self::name)?;
        let (ranges, holders) = if format == FRAME.known {
            (self.list(Self::range)?, self.holders()?)
        } else {
            migrate::exports::read_rest(self, format)?
        };
        let limits = if format == FRAME.known && self.len() > 0 {
            let limits = self.list(|reader| Some((reader.key()?, reader.permits()?)))?;
            Some(limits).filter(|limits| !limits.is_empty())?
        } else {
            vec![]
        };
        let content = Content::of_leases(leases, kept, limits, ranges);
        let shard = Exported {
            span,
            epochs,
            content,
            names,
            transferred,
            holders,
        };
        Some(Export { fingerprint, shard })
    }

    pub(super) fn name(&mut self) -> Option<(Key, Arc<[u8]>)> {
        Some((self.key()?, self.string()?.into()))
    }

    fn holders(&mut self) -> Option<SavedHolders> {
        let mut holders = SavedHolders {
            labels: self.list(Self::name)?,
            ..SavedHolders::default()
        };
        let mut client = None;
        for _ in 0..self.number()? {
            match self.take()? {
                [SESSION] => holders.sessions.push(self.saved_session()?),
                [tag] => holders.records.push(self.saved_record(tag, &mut client)?),
            }
        }
        holders.holds = self.list(Self::numbered_lease)?;
        Some(holders)
    }

    pub(super) fn saved_session(&mut self) -> Option<SavedSession> {
        Some(SavedSession {
            id: self.id()?,
            ttl: self.time()?,
            remaining: self.time()?,
            leases: self.list(Self::lock)?,
        })
    }

    pub(super) fn numbered_lease(&mut self) -> Option<(LockName, Numbering)> {
        Some((self.lock()?, self.numbering()?))
    }

    pub(super) fn numbering(&mut self) -> Option<Numbering> {
        Some(Numbering {
            next: self.number()?,
            holds: self.list(Self::numbered_hold)?,
        })
    }

    fn numbered_hold(&mut self) -> Option<Numbered> {
        Some(Numbered {
            number: self.number()?,
            token: Token(self.number()?),
            is_guarded: self.option(|_| Some(()))?.is_some(),
            lapsed: self.option(Self::mode)?,
        })
    }

    pub(super) fn span(&mut self) -> Option<Span> {
        match self.take()? {
            [0] => Some(Span::slots(self.small()?..self.small()?)),
            [1] => Some(Span::keys(self.string()?, self.string()?)),
            _ => None,
        }
    }

    pub(super) fn phase(&mut self) -> Option<TransactionPhase> {
        match self.take()? {
            [0] => Some(TransactionPhase::Active),
            [1] => Some(TransactionPhase::Prepared),
            [2] => Some(TransactionPhase::Aborted(self.owner()?)),
            [3] => Some(TransactionPhase::Ended),
            _ => None,
        }
    }

    /// The rest of a record whose tag was read.
    pub(super) fn saved_record(
        &mut self,
        tag: u8,
        last_client: &mut Option<Arc<ClientRun>>,
    ) -> Option<SavedRecord> {
        Some(SavedRecord {
            role: self.role(tag & !HAS_DETAILS)?,
            earlier: vec![],
            id: self.id()?,
            ttl: self.time()?,
            age: self.option(Self::number)?,
            phase: self.phase()?,
            renewed_for: self.time()?,
            kept_for: self.time()?,
            locks: self.list(|reader| Some((reader.lock()?, reader.steps()?)))?,
            undone: self.list(|reader| Some(reader.number()?..reader.number()?))?,
            released: self.list(|reader| Some((reader.number()?, reader.pieces()?)))?,
            details: match tag & HAS_DETAILS {
                0 => vec![],
                _ => self.list(|reader| Some((reader.lock()?, reader.details(last_client)?)))?,
            },
        })
    }

    /// A hold of a lease, and whether that lease was transferred.
    pub(super) fn saved_hold(&mut self) -> Option<(Saved, bool)> {
        let key = self.key()?;
        let owner = OwnerId(self.number()?);
        let token = self.token()?;
        let [index] = self.take()?;
        let mode = self.mode_at(index % TRANSFERRED)?;
        let entries = if self.is_compact {
            self.number()?.try_into().ok()?
        } else {
            self.small()?
        };
        let remaining = self.nanos()?;
        let flags = self.flags_up_to(HAS_ATTRIBUTES)?;
        let hold = Saved {
            key,
            owner,
            token,
            mode,
            entries,
            remaining,
            options: self.if_flagged(flags & HAS_OPTIONS, Self::options)?,
            attributes: self.if_flagged(flags & HAS_ATTRIBUTES, |reader| {
                reader.attributes().map(Box::new)
            })?,
        };
        Some((hold, index >= TRANSFERRED))
    }

    /// The rest of a released range. `None` unless each piece lies before the next.
    pub(super) fn pieces(&mut self) -> Option<Vec<Bounds>> {
        let pieces = self.list(Self::bounds)?;
        let is_sorted = pieces.is_sorted_by(|one, next| {
            (one.end.as_ref()).is_some_and(|end| one.start < *end && *end <= next.start)
        });
        is_sorted.then_some(pieces)
    }

    pub(super) fn bounds(&mut self) -> Option<Bounds> {
        Some(Bounds {
            start: self.string()?.into(),
            end: self.option(Self::string)?.map(Into::into),
        })
    }

    pub(super) fn range(&mut self) -> Option<SavedRange> {
        let space = self.key()?;
        let key = self.key()?;
        let owner = OwnerId(self.number()?);
        let token = self.token()?;
        let [index] = self.take()?;
        Some(SavedRange {
            space,
            key,
            owner,
            token,
            mode: *MODES.get(usize::from(index % NUMERIC))?,
            is_numeric: index & NUMERIC != 0,
            was_transferred: index & TRANSFERRED != 0,
            remaining: self.nanos()?,
            bounds: self.bounds()?,
            parts: self.list(Self::bounds)?,
        })
    }

    fn options(&mut self) -> Option<SavedOptions> {
        Some(SavedOptions {
            lock_delay: self.nanos()?,
            min_hold: self.nanos()?,
            max_hold: self.option(Self::nanos)?,
            renewal: self.option(|reader| {
                let ttl = reader.nanos()?;
                let due = reader.nanos()?;
                Some(Renewal { ttl, due })
            })?,
        })
    }
}
