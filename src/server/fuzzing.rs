//! The properties that the fuzz targets check of private parts. Each function panics if one does not hold.

use super::glob;
use super::legacy::format::{Manifest, Replay, Snapshot};
use super::log::Entry;
use super::resp::{Limits, Parsed, parse, unquote};
use super::table::{BatchWriter, Header, Table};

const LIMITS: Limits = Limits {
    arguments: 16,
    argument: 300,
    command: 4096,
};

/// Any bytes from a client: a command is parsed when it is complete, and never before.
pub fn requests(data: &[u8]) {
    let (mut rest, mut ranges, mut again) = (data, vec![], vec![]);
    while !rest.is_empty() {
        match parse(rest, &mut ranges, LIMITS) {
            Ok(Parsed::Command(length)) => {
                assert!((1..=rest.len()).contains(&length));
                assert!(ranges.len() <= LIMITS.arguments);
                assert!(
                    ranges
                        .iter()
                        .all(|range| range.start <= range.end && range.end < length)
                );
                // What follows makes no difference, and a part is no command.
                assert_eq!(
                    parse(&rest[..length], &mut again, LIMITS),
                    Ok(Parsed::Command(length))
                );
                assert_eq!(ranges, again);
                let part = parse(&rest[..length - 1], &mut again, LIMITS);
                assert!(
                    matches!(part, Ok(Parsed::Incomplete(needed)) if needed >= length),
                    "{part:?}"
                );
                let mut command = rest[..length].to_vec();
                unquote(&mut command, &mut ranges);
                for word in ranges.iter().map(|range| &command[range.clone()]) {
                    assert!(word.len() <= LIMITS.argument);
                    // Any word is a pattern. With its bytes escaped, it matches itself.
                    glob::matches(word, &command);
                    let escaped: Vec<u8> = word.iter().flat_map(|&byte| [b'\\', byte]).collect();
                    assert!(glob::matches(&escaped, word));
                }
                rest = &rest[length..];
            }
            Ok(Parsed::Incomplete(needed)) => {
                assert!(needed > rest.len());
                return;
            }
            Err(malformed) => {
                assert!(malformed.to_string().starts_with("ERR "));
                return;
            }
        }
    }
}

/// Any bytes in a file of the data directory, and as the effects of a batch: the table that they build survives a
/// rewrite. `stripes` chooses its layout.
pub fn files(stripes: u8, data: &[u8]) {
    let _ = (
        Snapshot::read(data),
        Manifest::read(data),
        Replay::read(data),
        Entry::from_bytes(0, data),
    );
    let (mut table, mut copy) = (Table::new(usize::from(stripes % 4)), Table::new(1));
    let _ = table.apply(data);
    let _ = table.apply(&[&BatchWriter::default().finish(Header::default()), data].concat());
    for batch in table.to_batches() {
        copy.apply(&batch).expect("a rewrite can be read");
    }
    let summary = |it: &Table| {
        (
            it.held_and_blocked(),
            it.earliest().map(|(_, record)| record.deadline()),
        )
    };
    assert_eq!(summary(&copy), summary(&table));
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_properties_hold_for_ordinary_input() {
        let data = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\nKEYS 'a[b-c]*'\n*1\r\n";
        super::requests(data);
        for offset in [0, 5, u8::MAX] {
            super::files(offset, data);
        }
    }
}
