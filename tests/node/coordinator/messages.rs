//! Changes a coordinator's messages, and gives them correct checksums. The fuzz target `forwarded`
//! has this file too. `src/node/wire/link.rs` describes the bytes.

use xxhash_rust::xxh3::xxh3_64;

const CHECKSUM_BYTES: usize = 8;
/// The bytes of a frame before its lane, and those of an answer before its flags.
const FRAME_HEAD: usize = 40;
pub(crate) const ANSWER_HEAD: usize = 24;
const HAS_ROUTES: u8 = 4;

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

/// Changes the bytes before the checksum.
pub(crate) fn reseal(message: &mut Vec<u8>, change: impl FnOnce(&mut Vec<u8>)) {
    message.truncate(message.len() - CHECKSUM_BYTES);
    change(message);
    message.extend(xxh3_64(message).to_le_bytes());
}

/// Returns the number at that index, and moves the index behind it.
fn read_number(bytes: &[u8], at: &mut usize) -> usize {
    let rest = &bytes[*at..];
    let digits = &rest[..=rest.iter().take_while(|&&it| it >= 0x80).count()];
    *at += digits.len();
    (digits.iter()).rfold(0, |value, digit| value << 7 | usize::from(digit & 0x7f))
}

/// The index of the length of an answer's last parcel, unless it has none or has routes.
fn last_parcel(answer: &[u8]) -> Option<usize> {
    if answer[ANSWER_HEAD] & HAS_ROUTES != 0 {
        return None;
    }
    let mut at = ANSWER_HEAD + 1;
    let [.., parcels] = [(); 8].map(|()| read_number(answer, &mut at));
    for _ in 0..parcels.checked_sub(1)? {
        let length = read_number(answer, &mut at);
        at += length;
    }
    Some(at)
}

/// Changes a sound message: a frame behind its number, the last parcel of an answer, or any other
/// answer behind its origins.
pub(crate) fn change_content(message: &mut Vec<u8>, change: impl FnOnce(&mut Vec<u8>)) {
    reseal(message, |bytes| {
        let mut start = ANSWER_HEAD;
        let mut length_at = None;
        if !bytes.starts_with(b"tnR") {
            start = FRAME_HEAD;
            let [_lane, _number, _patience] = [(); 3].map(|()| read_number(bytes, &mut start));
        } else if let Some(at) = last_parcel(bytes) {
            length_at = Some(at);
            start = at;
            read_number(bytes, &mut start);
        }
        let mut content = bytes.split_off(start);
        change(&mut content);
        if let Some(at) = length_at {
            bytes.splice(at.., number(content.len() as u64));
        }
        bytes.extend(content);
    });
}
