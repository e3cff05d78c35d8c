//! The output of all lists, and their tables.

use std::io::{self, BufWriter, Write};
use std::iter;

use unicode_width::UnicodeWidthStr;

use super::escape::Word;

/// A wider cell shifts the rest of its own row, and does not widen its column.
const MAX_WIDTH: usize = 64;

/// Lets `write` write to the standard output.
pub(super) fn to_stdout(
    write: impl FnOnce(&mut BufWriter<io::StdoutLock<'_>>) -> io::Result<()>,
) -> io::Result<()> {
    let mut out = BufWriter::new(io::stdout().lock());
    match write(&mut out).and_then(|()| out.flush()) {
        // The reader has all that it wants, as in `tenure locks | head`.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// Writes a line to the standard error.
pub(super) fn note(text: &str) {
    // The terminal may be closed, and the exit code says it too.
    let _ = writeln!(io::stderr(), "tenure: {text}");
}

/// Writes the rows in columns. It makes them twice, since there may be millions.
///
/// `comfy-table` would keep all rows in memory, and pad each to the widest cell. A single name of a
/// lock server may have 64 KiB.
pub(super) fn table<const N: usize, R: Iterator<Item = [String; N]>>(
    header: [&str; N],
    rows: impl Fn() -> R,
    out: &mut impl Write,
) -> io::Result<()> {
    let rows = || iter::once(header.map(str::to_owned)).chain(rows());
    let mut widths = [0; N];
    for row in rows() {
        for (width, cell) in widths.iter_mut().zip(row.map(|cell| cell.width())) {
            if cell <= MAX_WIDTH {
                *width = cell.max(*width);
            }
        }
    }
    for row in rows() {
        let Some((last, cells)) = row.split_last() else {
            break;
        };
        for (cell, width) in cells.iter().zip(widths) {
            let padding = width.saturating_sub(cell.width()) + 2;
            write!(out, "{cell}{:padding$}", "")?;
        }
        writeln!(out, "{last}")?;
    }
    Ok(())
}

/// A cell of a table, with `-` for what is not known.
pub(super) fn cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// A text as one cell.
pub(super) fn label(label: &str) -> String {
    Word(label.as_bytes()).to_string()
}

/// One word, rounded down.
pub(super) fn time(millis: u64) -> String {
    match millis / 1000 {
        0 => format!("{millis}ms"),
        seconds @ ..60 => format!("{seconds}.{}s", millis % 1000 / 100),
        seconds @ ..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        seconds => format!("{}h{:02}m", seconds / 3600, seconds / 60 % 60),
    }
}
