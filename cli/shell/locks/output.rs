//! The table and the JSON. Both are written row by row, since there may be millions.

use std::io::{self, Write};

use super::entry::{Entry, Holder};
use crate::shell::escape::Word;
use crate::shell::print::{self, bytes_field, separator};

const HEADER: [&str; 6] = ["NAME", "KIND", "HOLDER", "TOKEN", "LEFT", "WAITERS"];

/// One row for each holder, and for each name that has waiters only.
pub(super) fn table(entries: &[Entry], out: &mut impl Write) -> io::Result<()> {
    print::table(HEADER, || entries.iter().flat_map(rows), out)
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
            cell(|holder| {
                holder
                    .millis_left
                    .map_or_else(|| "forever".to_owned(), print::time)
            }),
            entry.waiters.to_string(),
        ]
    })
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
