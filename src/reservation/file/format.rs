//! The content of the file: one line with the highest token that was handed out, and a checksum.
//!
//! ```text
//! tenure-reservation 1 1073741824 0f1e2d3c4b5a6978
//! |                  | |          `- SipHash-2-4 of all before it, in hexadecimal
//! |                  | `- the high-water mark, in decimal
//! |                  `- the version of this format
//! `- the kind of file
//! ```
//!
//! There is one way to write each high-water mark, and nothing else is read: content that differs
//! in a single bit is no high-water mark. The checksum guards against accidents, not against
//! forgery.

use std::hash::Hasher;

use siphasher::sip::SipHasher24;

use crate::types::FencingToken;

const MAGIC: &str = "tenure-reservation";
const VERSION: &str = "1";

/// Longer than any high-water mark; a file that has more is not read to its end.
pub(super) const LONGEST: usize = 128;

/// The line for that high-water mark.
pub(super) fn line(mark: u64) -> String {
    let text = format!("{MAGIC} {VERSION} {mark}");
    let checksum = checksum(&text);
    format!("{text} {checksum:016x}\n")
}

/// The high-water mark in a line, or the fault in it.
pub(super) fn parse(content: &[u8]) -> Result<u64, String> {
    let mark = str::from_utf8(content)
        .ok()
        .and_then(|text| text.split(' ').nth(2)?.parse().ok())
        .filter(|mark| *mark <= FencingToken::MAX.get() && line(*mark).as_bytes() == content);
    mark.ok_or_else(|| match content.strip_prefix(MAGIC.as_bytes()) {
        _ if content.is_empty() => "is empty".to_owned(),
        Some(rest) if rest.starts_with(b" ") && !rest.starts_with(b" 1") => format!(
            "has another format than version {VERSION}, or is torn: {}",
            excerpt(content)
        ),
        Some(_) => format!("is torn or was altered: {}", excerpt(content)),
        None => format!("holds something else: {}", excerpt(content)),
    })
}

fn checksum(text: &str) -> u64 {
    // Any key will do, but it has to stay.
    let mut hasher = SipHasher24::new_with_keys(0x7465_6e75_7265, 0x6d61_726b);
    hasher.write(text.as_bytes());
    hasher.finish()
}

/// As much of it as fits a message.
#[inline(never)]
fn excerpt(content: &[u8]) -> String {
    const MOST: usize = 64;
    let more = if content.len() > MOST { "…" } else { "" };
    let shown = &content[..content.len().min(MOST)];
    format!("\"{}{more}\"", shown.escape_ascii())
}

#[cfg(all(test, not(any(tenure_loom, tenure_shuttle))))]
mod tests;
