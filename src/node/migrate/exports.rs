//! Exports of formats 1 to 3. They begin like those of today (`node/export.rs`). Format 1 ends
//! after the names, and format 2 after the locks of spaces.
//!
//! Format 3 has two lists in place of that of the records: the transactions, and the sessions.
//! Neither has tags (`records.rs`). It ends with the receipts of the releases that guards had
//! forwarded. No lock depends on those.

use super::records;
use crate::checkpoint::SavedRange;
use crate::node::bytes::ByteReader;
use crate::node::export_content::{SavedHolders, SavedRecord};
use crate::node::stored_record::TRANSACTION;

/// All that follows the names. `None` if the bytes end, or are not of that form.
pub(in crate::node) fn read_rest(
    reader: &mut ByteReader<'_>,
    format: u32,
) -> Option<(Vec<SavedRange>, SavedHolders)> {
    Some(match format {
        1 => (vec![], SavedHolders::default()),
        2 => (reader.list(ByteReader::range)?, SavedHolders::default()),
        _ => (reader.list(ByteReader::range)?, holders(reader)?),
    })
}

fn holders(reader: &mut ByteReader<'_>) -> Option<SavedHolders> {
    let holders = SavedHolders {
        labels: reader.list(ByteReader::name)?,
        records: reader.list(record)?,
        sessions: reader.list(ByteReader::saved_session)?,
        holds: reader.list(ByteReader::numbered_lease)?,
        ..SavedHolders::default()
    };
    reader.list(skip_receipt)?;
    Some(holders)
}

fn record(reader: &mut ByteReader<'_>) -> Option<SavedRecord> {
    let mut saved = reader.saved_record(TRANSACTION, &mut None)?;
    let steps = saved.locks.iter().flat_map(|(_, steps)| steps);
    saved.role = records::decode(&mut saved.undone, steps.map(|step| step.0));
    Some(saved)
}

/// Reads: position as a string, the caller's node and the number of its call, remaining time.
fn skip_receipt(reader: &mut ByteReader<'_>) -> Option<()> {
    reader.string()?;
    reader.number()?;
    reader.number()?;
    reader.time().map(drop)
}
