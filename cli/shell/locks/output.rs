//! The table and the JSON. Both are written row by row, since there may be millions.

use std::io::{self, Write};
use std::iter;

use unicode_width::UnicodeWidthStr;

use super::entry::{Entry, Holder};
use crate::shell::escape::{JsonString, Word};

const HEADER: [&str; 6] = ["NAME", "KIND", "HOLDER", "TOKEN", "LEFT", "WAITERS"];
/// A wider cell shifts the rest of its own row, and does not widen its column.
const MAX_WIDTH: usize = 64;

/// One row for each holder, and for each name that has waiters only.
pub(super) fn table(entries: &[Entry], out: &mut impl Write) -> io::Result<()> {
    let rows = || iter::once(HEADER.map(str::to_owned)).chain(entries.iter().flat_map(rows));
    let mut widths = [0; HEADER.len()];
    for row in rows() {
        for (width, cell) in widths.iter_mut().zip(row.map(|cell| cell.width())) {
            if cell <= MAX_WIDTH {
                *width = cell.max(*width);
            }
        }
    }
    for [cells @ .., last] in rows() {
        for (cell, width) in cells.iter().zip(widths) {
            let padding = width.saturating_sub(cell.width()) + 2;
            write!(out, "{cell}{:padding$}", "")?;
        }
        writeln!(out, "{last}")?;
    }
    Ok(())
}

fn rows(entry: &Entry) -> impl Iterator<Item = [String; HEADER.len()]> {
    let no_holder = entry.holders.is_empty().then_some(None);
    let holders = entry.holders.iter().map(Some).chain(no_holder);
    holders.map(|holder| {
        let cell = |text: fn(&Holder) -> String| holder.map_or_else(|| "-".to_owned(), text);
        [
            Word(&entry.name).to_string(),
            Word(&entry.kind).to_string(),
            cell(|holder| Word(&holder.value).to_string()),
            cell(|holder| holder.token.to_string()),
            cell(|holder| time_left(holder.millis_left)),
            entry.waiters.to_string(),
        ]
    })
}

/// One word, rounded down.
fn time_left(millis: Option<u64>) -> String {
    let Some(millis) = millis else {
        return "forever".to_owned();
    };
    match millis / 1000 {
        0 => format!("{millis}ms"),
        seconds @ ..60 => format!("{seconds}.{}s", millis % 1000 / 100),
        seconds @ ..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        seconds => format!("{}h{:02}m", seconds / 3600, seconds / 60 % 60),
    }
}

/// An array with one name on each line. Tokens are strings, since many parsers round numbers above
/// 2^53.
pub(super) fn json(entries: &[Entry], out: &mut impl Write) -> io::Result<()> {
    write!(out, "[")?;
    for (index, entry) in entries.iter().enumerate() {
        write!(out, "{}\n{{", separator(index))?;
        bytes_field("name", &entry.name, out)?;
        bytes_field("kind", &entry.kind, out)?;
        write!(out, r#""waiters":{},"holders":["#, entry.waiters)?;
        for (index, holder) in entry.holders.iter().enumerate() {
            write!(out, "{}{{", separator(index))?;
            bytes_field("holder", &holder.value, out)?;
            write!(out, r#""token":"{}","left_ms":"#, holder.token)?;
            match holder.millis_left {
                Some(millis) => write!(out, "{millis}}}")?,
                None => write!(out, "null}}")?,
            }
        }
        write!(out, "]}}")?;
    }
    writeln!(out, "{}]", if entries.is_empty() { "" } else { "\n" })
}

fn separator(index: usize) -> &'static str {
    if index == 0 { "" } else { "," }
}

/// A field and a comma. If the bytes are not UTF-8, a second field has them in hexadecimal.
fn bytes_field(key: &str, bytes: &[u8], out: &mut impl Write) -> io::Result<()> {
    let text = String::from_utf8_lossy(bytes);
    write!(out, r#""{key}":{},"#, JsonString(&text))?;
    if text.as_bytes() != bytes {
        write!(out, r#""{key}_hex":""#)?;
        for byte in bytes {
            write!(out, "{byte:02x}")?;
        }
        write!(out, r#"","#)?;
    }
    Ok(())
}
