//! Exports of formats 1 and 2. They begin like those of today (`node/export.rs`). Format 1 ends
//! after the names, and format 2 after the locks of spaces.

use crate::checkpoint::SavedRange;
use crate::node::bytes::Reader;
use crate::node::export_content::SavedHolders;

/// All that follows the names. `None` if the bytes end, or are not of that form.
pub(in crate::node) fn read_rest(
    reader: &mut Reader<'_>,
    format: u32,
) -> Option<(Vec<SavedRange>, SavedHolders)> {
    let ranges = match format {
        1 => vec![],
        _ => reader.list(Reader::range)?,
    };
    Some((ranges, SavedHolders::default()))
}
