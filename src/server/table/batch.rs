//! The bytes of a batch: the effects that commit together. A data directory, a group and a
//! cluster's store all have them.
//!
//! ```text
//! header  format (1), flags (1), writer (8), time (8), last token (8), end of recovery wait (8)
//! effect  tag (1), database (8), length (4), and that many bytes
//! ```
//!
//! The effects, by their tags:
//!
//! 1. Put: a record.
//! 2. Remove: token (8), name.
//! 3. Clear a database: no bytes.
//! 4. Delete all records of a name: name.
//! 5. Publish, with database 1 for a shard channel and else 0: length of the channel (4), channel,
//!    message. With database 2 it is a receipt: all bits set (4), tunnel (8), first frame (8), end
//!    of the frames (8), frames. With database 3 and no bytes, it says that a script has published
//!    the next message.
//!
//! Those two have the form of a damaged message, which versions without them skip. Numbers are
//! little-endian. The storage of a batch adds the checksum.

use std::fmt;
use std::ops::Range;

use super::record::NameRecord;

const FORMAT: u8 = 1;
const HEADER: usize = 34;
const BEGINS_REWRITE: u8 = 1;
const ENDS_REWRITE: u8 = 2;
const PUT: u8 = 1;
const REMOVE: u8 = 2;
const CLEAR: u8 = 3;
const DELETE: u8 = 4;
const PUBLISH: u8 = 5;
const RECEIPT: (u64, [u8; 4]) = (2, [u8::MAX; 4]);
const OF_SCRIPT: u64 = 3;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BatchHeader {
    /// The random ID of the keyspace that has made the batch.
    pub(crate) writer: u64,
    /// The table's time when the batch was closed, rounded down.
    pub(crate) time: u64,
    pub(crate) last_token: u64,
    /// Until this time, clients may hold locks that the table lacks.
    pub(crate) recovery_end: u64,
    pub(crate) begins_rewrite: bool,
    pub(crate) ends_rewrite: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Effect<'b> {
    Put(NameRecord),
    Remove {
        name: &'b [u8],
        token: u64,
    },
    Clear,
    Delete(&'b [u8]),
    /// It changes no table.
    Publish,
}

/// A message for the subscribers of a channel.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChannelMessage {
    pub(crate) is_sharded: bool,
    pub(crate) channel: Vec<u8>,
    pub(crate) text: Vec<u8>,
    pub(crate) is_of_script: bool,
}

impl ChannelMessage {
    /// The messages of a batch, as far as it can be read.
    pub(crate) fn all_of(batch: &[u8]) -> impl Iterator<Item = Self> {
        let mut last_db = 0;
        published(batch).filter_map(move |(db, mut body)| {
            let is_of_script = std::mem::replace(&mut last_db, db) == OF_SCRIPT;
            let length = u32::from_le_bytes(take(&mut body).ok()?) as usize;
            let (channel, text) = body.split_at_checked(length)?;
            Some(Self {
                is_sharded: db == 1,
                channel: channel.to_vec(),
                text: text.to_vec(),
                is_of_script,
            })
        })
    }

    pub(crate) fn size(&self) -> usize {
        size_of::<Self>() + self.channel.len() + self.text.len()
    }
}

/// Replies to a client of another node of a group. They commit with the effects of their commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplyReceipt<'b> {
    pub(crate) tunnel: u64,
    /// The numbers of its frames, among all frames of the tunnel.
    pub(crate) numbers: Range<u64>,
    pub(crate) frames: &'b [u8],
}

impl<'b> ReplyReceipt<'b> {
    /// The receipt which says that no command of the tunnel runs any more.
    pub(crate) fn last(tunnel: u64) -> Self {
        Self {
            tunnel,
            numbers: u64::MAX..u64::MAX,
            frames: &[],
        }
    }

    pub(crate) fn is_last(&self) -> bool {
        self.numbers.start == u64::MAX
    }

    /// The receipts of a batch, as far as it can be read.
    pub(crate) fn all_of(batch: &'b [u8]) -> impl Iterator<Item = Self> {
        published(batch).filter_map(|(db, mut body)| {
            ((db, take(&mut body).ok()?) == RECEIPT).then_some(())?;
            let mut number = || take(&mut body).ok().map(u64::from_le_bytes);
            Some(Self {
                tunnel: number()?,
                numbers: number()?..number()?,
                frames: body,
            })
        })
    }
}

/// The database and the body of each effect that changes no table.
fn published(batch: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let mut effects = batch.get(HEADER..).unwrap_or_default();
    let effects = std::iter::from_fn(move || frame(&mut effects).ok());
    effects.filter_map(|(tag, db, body)| (tag == PUBLISH).then_some((db, body)))
}

/// The bytes are no batch that this version can read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Damaged;

impl fmt::Display for Damaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a batch of the log is damaged, or is of a later version of this program")
    }
}

impl std::error::Error for Damaged {}

impl From<Damaged> for std::io::Error {
    fn from(damaged: Damaged) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, damaged)
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], Damaged> {
    let (first, rest) = bytes.split_first_chunk().ok_or(Damaged)?;
    *bytes = rest;
    Ok(*first)
}

/// Takes the tag, the database and the body of the first effect off the bytes.
fn frame<'b>(bytes: &mut &'b [u8]) -> Result<(u8, u64, &'b [u8]), Damaged> {
    let [tag] = take(bytes)?;
    let db = u64::from_le_bytes(take(bytes)?);
    let length = u32::from_le_bytes(take(bytes)?) as usize;
    Ok((tag, db, bytes.split_off(..length).ok_or(Damaged)?))
}

impl BatchHeader {
    /// Also returns the bytes of the effects.
    pub(crate) fn read(mut bytes: &[u8]) -> Result<(Self, &[u8]), Damaged> {
        let [FORMAT, flags] = take(&mut bytes)? else {
            return Err(Damaged);
        };
        let mut number = || take(&mut bytes).map(u64::from_le_bytes);
        let header = Self {
            writer: number()?,
            time: number()?,
            last_token: number()?,
            recovery_end: number()?,
            begins_rewrite: flags & BEGINS_REWRITE != 0,
            ends_rewrite: flags & ENDS_REWRITE != 0,
        };
        Ok((header, bytes))
    }
}

impl<'b> Effect<'b> {
    /// Takes the first effect, with its database, off the bytes.
    pub(crate) fn read(bytes: &mut &'b [u8]) -> Result<(u64, Self), Damaged> {
        let (tag, db, mut body) = frame(bytes)?;
        let effect = match tag {
            PUT => Self::Put(NameRecord::read(body).ok_or(Damaged)?),
            REMOVE => Self::Remove {
                token: u64::from_le_bytes(take(&mut body)?),
                name: body,
            },
            CLEAR => Self::Clear,
            DELETE => Self::Delete(body),
            PUBLISH => Self::Publish,
            _ => return Err(Damaged),
        };
        Ok((db, effect))
    }
}

/// A batch that is still open.
#[derive(Debug)]
pub(crate) struct BatchWriter(Vec<u8>);

impl Default for BatchWriter {
    fn default() -> Self {
        let mut bytes = Vec::with_capacity(256);
        bytes.resize(HEADER, 0);
        Self(bytes)
    }
}

impl BatchWriter {
    /// The bytes that a put takes beside its record.
    pub(super) const OVERHEAD: usize = 13;

    /// The number of bytes of its effects.
    pub(crate) fn size(&self) -> usize {
        self.0.len() - HEADER
    }

    pub(crate) fn put(&mut self, db: u64, record: &NameRecord) {
        debug_assert!(record.is_logged());
        self.effect(PUT, db, &[record.bytes()]);
    }

    pub(crate) fn remove(&mut self, db: u64, record: &NameRecord) {
        self.effect(REMOVE, db, &[&record.token().to_le_bytes(), record.name()]);
    }

    pub(crate) fn clear(&mut self, db: u64) {
        self.effect(CLEAR, db, &[]);
    }

    pub(crate) fn delete(&mut self, db: u64, name: &[u8]) {
        self.effect(DELETE, db, &[name]);
    }

    pub(crate) fn publish(&mut self, message: &ChannelMessage) {
        if message.is_of_script {
            self.effect(PUBLISH, OF_SCRIPT, &[]);
        }
        let length = (message.channel.len() as u32).to_le_bytes();
        self.effect(
            PUBLISH,
            message.is_sharded.into(),
            &[&length, &message.channel, &message.text],
        );
    }

    pub(crate) fn receipt(&mut self, receipt: &ReplyReceipt<'_>) {
        let numbers = [receipt.tunnel, receipt.numbers.start, receipt.numbers.end];
        let numbers = numbers.map(u64::to_le_bytes);
        let parts = [&RECEIPT.1, numbers.as_flattened(), receipt.frames];
        self.effect(PUBLISH, RECEIPT.0, &parts);
    }

    /// Drops the effects that were added since it had that [size](Self::size).
    pub(crate) fn truncate(&mut self, size: usize) {
        self.0.truncate(HEADER + size);
    }

    fn effect(&mut self, tag: u8, db: u64, parts: &[&[u8]]) {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        self.0.push(tag);
        self.0.extend_from_slice(&db.to_le_bytes());
        self.0.extend_from_slice(&(length as u32).to_le_bytes());
        for part in parts {
            self.0.extend_from_slice(part);
        }
    }

    pub(crate) fn finish(mut self, header: BatchHeader) -> Vec<u8> {
        self.0[0] = FORMAT;
        self.0[1] = u8::from(header.begins_rewrite) * BEGINS_REWRITE
            + u8::from(header.ends_rewrite) * ENDS_REWRITE;
        let numbers = [
            header.writer,
            header.time,
            header.last_token,
            header.recovery_end,
        ];
        self.0[2..HEADER].copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        self.0
    }
}
