//! The properties that the fuzz targets check of private parts. Each function panics if one does not hold.

use super::command::glob;
use super::log::format::{Change, HEADER, Manifest, Replay, Snapshot, frame, header};
use super::resp::{Limits, Parsed, parse, unquote};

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

/// Any bytes in a file of the data directory, and after `offset` bytes of a synced frame: that frame is read, or
/// reported as damage.
pub fn files(offset: u8, data: &[u8]) {
    let _ = (
        Snapshot::read(data),
        Manifest::read(data),
        Replay::read(data),
    );

    let changes = [Change::Gone {
        db: 1,
        name: b"name".into(),
        value: b"value".into(),
    }];
    let frame = frame(&changes).expect("in memory");
    let header = header((HEADER + frame.len()) as u64).expect("in memory");
    let kept = &frame[..frame.len().min(offset.into())];
    let replay = Replay::read(&[&header, kept, data].concat());
    assert!(replay.changes.starts_with(&changes) || replay.damage == Some(HEADER));
    assert!(kept != frame || replay.damage.is_none());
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
