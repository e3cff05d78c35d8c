//! The replies of a group's leader to a client of another node.
//!
//! Each is a *frame*: a length (4 bytes), the connection's database (4) and whether it uses RESP3
//! (1), and then the reply. An empty frame says that this command and all later ones were not run,
//! since the node is not the leader any more.

use bytes::{Buf, BytesMut};

pub(super) const FRAME_HEAD: usize = 9;

/// A reply, and the state of the connection after it.
#[derive(Debug)]
pub(super) struct ReplyFrame {
    pub(super) reply: BytesMut,
    pub(super) db: u32,
    pub(super) is_resp3: bool,
}

impl ReplyFrame {
    /// Takes the first frame off the bytes, if it is complete.
    pub(super) fn take(bytes: &mut BytesMut) -> Option<Self> {
        let size = frame_size(bytes).filter(|size| *size <= bytes.len())?;
        // With a buffer of its own, a large reply can be passed on without a copy.
        let mut reply = if size == bytes.len() {
            std::mem::take(bytes)
        } else {
            bytes.split_to(size)
        };
        reply.advance(4);
        Some(Self {
            db: reply.get_u32_le(),
            is_resp3: reply.get_u8() != 0,
            reply,
        })
    }
}

/// The size of the frame that begins with these bytes, with its head.
pub(super) fn frame_size(bytes: &[u8]) -> Option<usize> {
    (u32::from_le_bytes(*bytes.first_chunk()?) as usize).checked_add(FRAME_HEAD)
}

/// Fills in the header at the start of a complete frame.
pub(super) fn write_frame_head(frame: &mut [u8], db: u32, is_resp3: bool) {
    let length = (frame.len() - FRAME_HEAD) as u32;
    frame[..4].copy_from_slice(&length.to_le_bytes());
    frame[4..8].copy_from_slice(&db.to_le_bytes());
    frame[8] = is_resp3.into();
}
