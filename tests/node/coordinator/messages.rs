//! Changes a coordinator's messages, and gives them correct checksums. The fuzz target `forwarded`
//! has this file too. `src/node/wire/format.rs` describes the bytes.

use xxhash_rust::xxh3::xxh3_64;

const CHECKSUM_BYTES: usize = 8;

/// Changes the bytes before the checksum.
pub(crate) fn reseal(message: &mut Vec<u8>, change: impl FnOnce(&mut Vec<u8>)) {
    message.truncate(message.len() - CHECKSUM_BYTES);
    change(message);
    message.extend(xxh3_64(message).to_le_bytes());
}

fn end_of_number(bytes: &[u8], start: usize) -> usize {
    start + 1 + bytes[start..].iter().take_while(|&&it| it >= 0x80).count()
}

/// Changes the bytes behind the id of a sound message.
pub(crate) fn change_content(message: &mut Vec<u8>, change: impl FnOnce(&mut Vec<u8>)) {
    let fixed = if message.starts_with(b"tnR") { 16 } else { 36 };
    reseal(message, |bytes| {
        let mut content = bytes.split_off(end_of_number(bytes, end_of_number(bytes, fixed)));
        change(&mut content);
        bytes.extend(content);
    });
}
