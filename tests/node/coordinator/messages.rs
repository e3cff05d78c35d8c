//! Changes a coordinator's messages, and gives them correct checksums. The fuzz target `forwarded`
//! has this file too. `src/node/wire/format_1.rs` describes the envelope.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

const CHECKSUM_BYTES: usize = 8;
const ENVELOPE_START: [u8; 8] = [0, 0, 6, 0, 1, 0, 0, 0];
const ENVELOPE_END: [u8; 4] = [2, 0, 1, 0];

/// Changes the bytes before the checksum.
pub(crate) fn reseal(message: &mut Vec<u8>, change: impl FnOnce(&mut Vec<u8>)) {
    message.truncate(message.len() - CHECKSUM_BYTES);
    change(message);
    message.extend(xxh3_64(message).to_le_bytes());
}

/// In LEB128.
pub(crate) fn number(mut value: u64) -> Vec<u8> {
    let mut bytes = vec![];
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
    bytes
}

fn end_of_number(bytes: &[u8], start: usize) -> usize {
    start + 1 + bytes[start..].iter().take_while(|&&it| it >= 0x80).count()
}

/// The place behind the id of the request.
fn end_of_head(message: &[u8]) -> usize {
    let (fixed, numbers) = if message.starts_with(b"tnR2") {
        (16, 2)
    } else {
        (28, 3)
    };
    (0..numbers).fold(fixed, |at, _| end_of_number(message, at))
}

/// The place of the request in an envelope, with its length.
fn enclosed(message: &[u8]) -> Option<Range<usize>> {
    let head = end_of_head(message);
    if !message.starts_with(b"tenureCO") || !message[head..].starts_with(&ENVELOPE_START) {
        return None;
    }
    let span = head + ENVELOPE_START.len() + size_of::<u128>();
    let start = span + if message[span] == 0 { 4 } else { 3 };
    Some(start..message.len() - CHECKSUM_BYTES - ENVELOPE_END.len())
}

/// Changes the bytes behind the id of a sound message, or those in its envelope.
pub(crate) fn change_content(message: &mut Vec<u8>, change: impl FnOnce(&mut Vec<u8>)) {
    let enclosed = enclosed(message);
    reseal(message, |bytes| {
        if let Some(place) = enclosed {
            let mut content = bytes[end_of_number(bytes, place.start)..place.end].to_vec();
            change(&mut content);
            bytes.splice(place, [number(content.len() as u64), content].concat());
        } else {
            let mut content = bytes.split_off(end_of_head(bytes));
            change(&mut content);
            bytes.extend(content);
        }
    });
}

/// Gives an envelope another step. Its receiver then answers like a node of release 0.3.0, and the
/// coordinator falls back to format 1. Other messages stay as they are.
pub(crate) fn force_format_1(message: &mut Vec<u8>) {
    if let Some(place) = enclosed(message) {
        reseal(message, |bytes| bytes[place.end] += 1);
    }
}
