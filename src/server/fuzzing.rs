//! The properties that the fuzz targets check of private parts. Each function panics if one does
//! not hold.

use super::glob;
use super::legacy::format::{LegacyJournal, LegacySnapshot, Manifest};
use super::lua::{self, Interpreter, LuaHost};
use super::resp::{
    ARGUMENT_OVERHEAD, CommandLimits, Parsed, ProtocolError, Replies, RespParser, unquote,
};
use super::table::{BatchHeader, BatchWriter, ServerTable};
use crate::raft::log::RaftEntry;

const LIMITS: CommandLimits = CommandLimits {
    argument: 300,
    command: 4096,
};

/// Any bytes from a client: a command is parsed when it is complete, and never before. It makes no
/// difference how they are cut into reads.
pub fn requests(data: &[u8]) {
    let mut rest = data;
    let mut resumed = RespParser::default();
    while !rest.is_empty() {
        let mut whole = RespParser::default();
        let outcome = whole.parse(rest, LIMITS);
        // Parse step by step, like a connection that gets only the bytes that it needs.
        resumed.reset();
        let mut end = 1;
        let stepwise = loop {
            match resumed.parse(&rest[..end], LIMITS) {
                Ok(Parsed::Incomplete(needed)) if end < rest.len() => {
                    assert!(needed > end);
                    end = needed.min(rest.len());
                }
                other => break other,
            }
        };
        assert_eq!(stepwise, outcome);
        assert_eq!(parse_with_skips(rest), outcome);
        match outcome {
            Ok(Parsed::Command(length)) => {
                assert_eq!((end, &resumed.arguments), (length, &whole.arguments));
                let mut ranges = whole.arguments;
                let bytes = ranges.last().map_or(0, |range| range.end);
                assert!(bytes + ranges.len() * ARGUMENT_OVERHEAD <= LIMITS.command);
                assert!(
                    ranges
                        .iter()
                        .all(|range| range.start <= range.end && range.end < length)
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
                // The input of a connection is bounded. The header of an argument takes less than
                // its overhead.
                assert!(!rest.starts_with(b"*") || needed <= LIMITS.command + ARGUMENT_OVERHEAD);
                return;
            }
            Err(malformed) => {
                assert!(malformed.to_string().starts_with("ERR "));
                return;
            }
        }
    }
}

/// Parses step by step, like a connection that sets the complete arguments aside.
fn parse_with_skips(data: &[u8]) -> Result<Parsed, ProtocolError> {
    let mut parser = RespParser::default();
    let mut input = vec![];
    let mut end = 0;
    loop {
        let skipped = end - input.len();
        let needed = match parser.parse(&input, LIMITS)? {
            Parsed::Command(length) => return Ok(Parsed::Command(skipped + length)),
            Parsed::Incomplete(needed) => skipped + needed,
        };
        if end == data.len() {
            return Ok(Parsed::Incomplete(needed));
        }
        input.drain(parser.skip());
        let next = needed.min(data.len());
        input.extend_from_slice(&data[end..next]);
        end = next;
    }
}

/// Any bytes in a file of the data directory, and as the effects of a batch: the table that they
/// build survives a rewrite. `stripes` chooses its layout.
pub fn files(stripes: u8, data: &[u8]) {
    let _ = (
        LegacySnapshot::read(data),
        Manifest::read(data),
        LegacyJournal::read(data),
        RaftEntry::from_bytes(0, data),
    );
    let mut table = ServerTable::new(usize::from(stripes % 4));
    let mut copy = ServerTable::new(1);
    let _ = table.apply(data);
    let _ = table.apply(&[&BatchWriter::default().finish(BatchHeader::default()), data].concat());
    for batch in table.to_batches() {
        copy.apply(&batch).expect("a rewrite can be read");
    }
    let summary = |table: &ServerTable| {
        (
            table.held_and_blocked(),
            table.earliest().map(|(_, record)| record.deadline()),
        )
    };
    assert_eq!(summary(&copy), summary(&table));
}

/// Answers each command with its words.
struct Echo;

impl LuaHost for Echo {
    fn call(&mut self, words: &[&[u8]], replies: &mut Replies) -> Result<(), &'static str> {
        replies.bulks(words.iter());
        Ok(())
    }
}

/// Any bytes as a script, and their first two lines as a pattern, a subject and JSON: each run ends
/// with a reply, and the next script still works.
pub fn scripts(data: &[u8]) {
    const PARSERS: &str = "
        for _, use in ipairs{string.find, string.match, string.gsub} do pcall(use, ARGV[2], ARGV[1], ARGV[3]) end
        pcall(function() for _ in string.gmatch(ARGV[2], ARGV[1]) do end end)
        local is_json, value = pcall(cjson.decode, ARGV[1])
        return is_json and {value, cjson.encode(value)}";
    let limits = lua::ScriptLimits {
        time: std::time::Duration::from_millis(20),
        max_extension: 2,
        memory: 1 << 20,
        cache: 1 << 20,
    };
    let mut interpreter = Interpreter::new(limits);
    if data.len().is_multiple_of(2) {
        interpreter.expect_token(u64::MAX);
    }
    let lines: Vec<_> = data.splitn(3, |byte| *byte == b'\n').collect();
    let mut run = |source: &[u8]| {
        let sha = interpreter.load(source).ok()?;
        let mut replies = Replies::default();
        interpreter.run(&sha, &[], &lines, &mut Echo, &mut replies);
        assert!(replies.bytes.ends_with(b"\r\n"));
        Some(replies.bytes)
    };
    run(data);
    run(PARSERS.as_bytes());
    assert_eq!(
        run(b"return #redis.call(('ab'):match('.(.)'), 2)").as_deref(),
        Some(&b":2\r\n"[..])
    );
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_properties_hold_for_ordinary_input() {
        let data = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\nKEYS 'a[b-c]*'\n*1\r\n";
        super::requests(data);
        for at in 0..data.len() {
            for insert in [
                "\r",
                "\n",
                "'",
                "-",
                "0",
                "$",
                &"9".repeat(20),
                &" a".repeat(200),
            ] {
                super::requests(&[&data[..at], insert.as_bytes(), &data[at..]].concat());
            }
        }
        super::scripts(b"return {ARGV[2]}\n--(%a+)\n");
        for offset in [0, 5, u8::MAX] {
            super::files(offset, data);
        }
    }
}
