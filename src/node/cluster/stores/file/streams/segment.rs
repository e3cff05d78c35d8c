//! One file of a stream: format 1.
//!
//! It begins with `tenureCS` and the format, in one byte. Frames follow, whose numbers are
//! little-endian:
//!
//! | bytes | what |
//! |---|---|
//! | 8 | the record's number |
//! | 8 | its `keep_from` |
//! | 8 | its length |
//! | 8 | a checksum of the record |
//! | 8 | a checksum of the four fields above |
//! | any | the record |
//!
//! The writer syncs each frame before it begins the next, and leaves the file after an error. So
//! only the last frame can be torn. A bad frame with a good head after it is damage. Damage to the
//! last frame alone looks like a torn write.
//!
//! The checksums are keyed by the session, so that an old block of another stream is never taken
//! for a frame.

use siphasher::sip::SipHasher13;

use crate::node::cluster::SessionId;

pub(super) const MAGIC: &[u8; 9] = b"tenureCS\x01";
const HEAD: usize = 40;

pub(super) struct SegmentFrame<'a> {
    pub(super) number: u64,
    pub(super) keep_from: u64,
    pub(super) record: &'a [u8],
}

impl SegmentFrame<'_> {
    pub(super) fn write(&self, session: SessionId, out: &mut Vec<u8>) {
        let start = out.len();
        let length = self.record.len() as u64;
        let record_sum = checksum(session, self.record);
        for field in [self.number, self.keep_from, length, record_sum] {
            out.extend(field.to_le_bytes());
        }
        out.extend(checksum(session, &out[start..]).to_le_bytes());
        out.extend(self.record);
    }
}

/// The complete frames of a file. `None` if it is damaged, or has another format.
pub(super) fn frames(session: SessionId, file: &[u8]) -> Option<Vec<SegmentFrame<'_>>> {
    let mut frames = Vec::new();
    let Some(mut rest) = file.strip_prefix(MAGIC) else {
        // A torn write leaves a part of the magic, or zeros.
        let is_torn = (file.iter().zip(MAGIC)).all(|(byte, magic)| byte == magic || *byte == 0);
        return (is_torn && is_last(session, file.get(MAGIC.len()..).unwrap_or_default()))
            .then_some(frames);
    };
    while let Some(frame) = frame(session, rest) {
        rest = &rest[HEAD + frame.record.len()..];
        frames.push(frame);
    }
    is_last(session, rest).then_some(frames)
}

/// Whether no other frame follows the one that these bytes begin with.
fn is_last(session: SessionId, bytes: &[u8]) -> bool {
    if let Some([_, _, length, _]) = head(session, bytes) {
        return (bytes.len() - HEAD) as u64 <= length;
    }
    (1..bytes.len()).all(|start| head(session, &bytes[start..]).is_none())
}

fn frame(session: SessionId, bytes: &[u8]) -> Option<SegmentFrame<'_>> {
    let [number, keep_from, length, sum] = head(session, bytes)?;
    let record = bytes[HEAD..].get(..usize::try_from(length).ok()?)?;
    (checksum(session, record) == sum).then_some(SegmentFrame {
        number,
        keep_from,
        record,
    })
}

fn head(session: SessionId, bytes: &[u8]) -> Option<[u64; 4]> {
    let (fields, _) = bytes.get(..HEAD)?.as_chunks();
    let field = |index: usize| u64::from_le_bytes(fields[index]);
    (checksum(session, &bytes[..HEAD - 8]) == field(4)).then(|| std::array::from_fn(field))
}

fn checksum(session: SessionId, bytes: &[u8]) -> u64 {
    SipHasher13::new_with_keys(session.get(), 0).hash(bytes)
}
