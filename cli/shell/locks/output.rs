//! The table and the JSON. Both are written row by row, since there may be millions.

use std::io::{self, Write};

use serde::{Serialize, Serializer};

use super::entry::{Entry, Holder};
use crate::shell::escape::Word;
use crate::shell::json::{self, BytesField};
use crate::shell::print;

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

/// An array with one name on each line: an object with `name`, `kind`, `waiters` and `holders`.
///
/// Each holder has `holder`, `token` and `left_ms`. The token is a string, and `left_ms` is `null`
/// without a TTL. A name or holder that is not UTF-8 also appears as `name_hex` or `holder_hex`.
pub(super) fn json(entries: &[Entry], out: &mut impl Write) -> io::Result<()> {
    json::write(&EntriesJson(entries), out)
}

struct EntriesJson<'a>(&'a [Entry]);

impl Serialize for EntriesJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(entry_json))
    }
}

#[derive(Serialize)]
struct EntryJson {
    #[serde(flatten)]
    name: BytesField,
    #[serde(flatten)]
    kind: BytesField,
    waiters: i64,
    holders: Vec<HolderJson>,
}

#[derive(Serialize)]
struct HolderJson {
    #[serde(flatten)]
    holder: BytesField,
    token: String,
    left_ms: Option<u64>,
}

fn entry_json(entry: &Entry) -> EntryJson {
    let holder = |holder: &Holder| HolderJson {
        holder: BytesField::new("holder", &holder.value),
        token: holder.token.to_string(),
        left_ms: holder.millis_left,
    };
    EntryJson {
        name: BytesField::new("name", &entry.name),
        kind: BytesField::new("kind", &entry.kind),
        waiters: entry.waiters,
        holders: entry.holders.iter().map(holder).collect(),
    }
}
