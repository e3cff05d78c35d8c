//! The last list of an export, which is empty today. Up to release 0.4.0 it had the *receipts* of
//! the releases that guards had forwarded, for their retries. No lock depends on them.

use crate::node::bytes::Reader;

/// Reads the list of: position as a string, the caller's node and the number of its call (two
/// `u64`), remaining time.
pub(in crate::node) fn skip(reader: &mut Reader<'_>) -> Option<()> {
    let receipts = reader.list(|reader| {
        reader.string()?;
        reader.number()?;
        reader.number()?;
        reader.time().map(drop)
    });
    receipts.map(drop)
}
