//! RESP2 and RESP3, the protocol of Redis: a parser of commands, and an encoder of replies.

use std::fmt;
use std::ops::Range;

/// The version that is announced. Clients choose commands by it, so it must be one that had no
/// newer ones than these.
pub(super) const REDIS_VERSION: &str = "7.0.0";

/// The memory of an argument beside its bytes: its range, and its slice. So empty arguments count
/// against the limit too.
pub(super) const ARGUMENT_OVERHEAD: usize = 32;

/// The size limits of a command.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommandLimits {
    /// The bytes of one argument.
    pub(super) argument: usize,
    /// The bytes of the whole command, with [`ARGUMENT_OVERHEAD`] for each argument.
    pub(super) command: usize,
}

/// The result of parsing the start of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Parsed {
    /// A complete command of this length. The parser has its arguments.
    Command(usize),
    /// An incomplete command. Parse again when the input has this length.
    Incomplete(usize),
}

/// A protocol error. The connection has to close, since the start of the next command is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProtocolError {
    Argument { max: usize },
    Command { max: usize },
    Count,
    Length,
    Quotes,
    Expected { found: u8 },
    Line,
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ERR Protocol error: ")?;
        match self {
            Self::Argument { max } => write!(f, "an argument of more than {max} bytes"),
            Self::Command { max } => write!(f, "a command of more than {max} bytes"),
            Self::Count => f.write_str("invalid multibulk length"),
            Self::Length => f.write_str("invalid bulk length"),
            Self::Quotes => f.write_str("unbalanced quotes in request"),
            Self::Expected { found } => {
                write!(f, "expected '$', got '{}'", found.escape_ascii())
            }
            Self::Line => f.write_str("too big inline request"),
        }
    }
}

/// Longer lines can only be a mistake.
const MAX_LINE: usize = 64 * 1024;
/// A number with its sign.
const MAX_DIGITS: usize = 20;

/// Reads one command while it arrives. Each call goes on after the last complete argument, so the
/// time is linear.
#[derive(Debug, Default)]
pub(super) struct RespParser {
    /// The ranges of the arguments so far. Those of an inline command have yet to be
    /// [unquoted](unquote).
    pub(super) arguments: Vec<Range<usize>>,
    /// The bytes of an array that have been read, and the number of its elements. Both are zero
    /// before its header.
    at: usize,
    count: usize,
    /// The size of the arguments that were [skipped](Self::skip), as the limit of a command counts.
    pub(super) skipped: usize,
}

impl RespParser {
    /// Reads the first command of `input`. Until a [`reset`](Self::reset), each input has to begin
    /// with the one before.
    pub(super) fn parse(
        &mut self,
        input: &[u8],
        limits: CommandLimits,
    ) -> Result<Parsed, ProtocolError> {
        match input.first() {
            None => Ok(Parsed::Incomplete(1)),
            Some(b'*') => self.parse_array(input, limits),
            Some(_) => parse_line(input, &mut self.arguments, limits),
        }
    }

    /// Prepares for the next command.
    pub(super) fn reset(&mut self) {
        self.arguments.clear();
        self.at = 0;
        self.count = 0;
        self.skipped = 0;
    }

    /// Forgets the part of an incomplete array that has been read, and returns its range. Later
    /// inputs have to lack that range. The parser still finds the end of the command, or its error.
    pub(super) fn skip(&mut self) -> Range<usize> {
        // The first byte tells an array from an inline command.
        let range = self.at.min(1)..self.at;
        let count = std::mem::take(&mut self.arguments).len();
        self.at = range.start;
        self.count -= count;
        self.skipped += range.len() + count * ARGUMENT_OVERHEAD;
        range
    }

    fn parse_array(
        &mut self,
        input: &[u8],
        limits: CommandLimits,
    ) -> Result<Parsed, ProtocolError> {
        if self.at == 0 {
            let Some((count, at)) = number(input, 1).map_err(|_| ProtocolError::Count)? else {
                return Ok(Parsed::Incomplete(input.len() + 1));
            };
            // No arguments are no command, which is allowed.
            self.at = at;
            self.count = usize::try_from(count.max(0)).unwrap_or(usize::MAX);
            self.arguments.reserve(8);
        }
        let max_bytes = max_bytes(self.count, limits)?.saturating_sub(self.skipped);
        while self.arguments.len() < self.count {
            match input.get(self.at) {
                Some(b'$') => {}
                Some(&found) => return Err(ProtocolError::Expected { found }),
                None => return Ok(Parsed::Incomplete(self.at + 1)),
            }
            let Some((length, begin)) = number(input, self.at + 1)? else {
                return Ok(Parsed::Incomplete(input.len() + 1));
            };
            let length = usize::try_from(length).map_err(|_| ProtocolError::Length)?;
            if length > limits.argument {
                let max = limits.argument;
                return Err(ProtocolError::Argument { max });
            }
            let end = begin + length;
            if end > max_bytes {
                let max = limits.command;
                return Err(ProtocolError::Command { max });
            }

            if input.len() < end + 2 {
                return Ok(Parsed::Incomplete(end + 2));
            }
            if input[end..end + 2] != *b"\r\n" {
                return Err(ProtocolError::Length);
            }
            self.arguments.push(begin..end);
            self.at = end + 2;
        }
        Ok(Parsed::Command(self.at))
    }
}

/// The bytes that a command with that many arguments may have.
fn max_bytes(count: usize, limits: CommandLimits) -> Result<usize, ProtocolError> {
    let max = limits.command;
    max.checked_sub(count.saturating_mul(ARGUMENT_OVERHEAD))
        .ok_or(ProtocolError::Command { max })
}

/// A number that ends its line, and where the next line begins. `None` if the line has no end yet.
#[inline]
fn number(input: &[u8], begin: usize) -> Result<Option<(i64, usize)>, ProtocolError> {
    let line = &input[begin..];
    // Most have one or two digits.
    match *line {
        [one @ b'0'..=b'9', b'\r', b'\n', ..] => Ok(Some((i64::from(one - b'0'), begin + 3))),
        [ten @ b'1'..=b'9', one @ b'0'..=b'9', b'\r', b'\n', ..] => {
            let number = i64::from(ten - b'0') * 10 + i64::from(one - b'0');
            Ok(Some((number, begin + 4)))
        }
        _ => long_number(line, begin),
    }
}

#[cold]
fn long_number(line: &[u8], begin: usize) -> Result<Option<(i64, usize)>, ProtocolError> {
    let Some(end) = line
        .iter()
        .take(MAX_DIGITS + 1)
        .position(|&byte| byte == b'\r')
    else {
        return if line.len() > MAX_DIGITS {
            Err(ProtocolError::Length)
        } else {
            Ok(None)
        };
    };
    match line.get(end + 1) {
        Some(b'\n') => {}
        Some(_) => return Err(ProtocolError::Length),
        None => return Ok(None),
    }
    let number = integer(&line[..end]).ok_or(ProtocolError::Length)?;
    Ok(Some((number, begin + end + 2)))
}

/// An integer in canonical form: no plus sign, no leading zero, no space.
pub(super) fn integer(word: &[u8]) -> Option<i64> {
    match word {
        [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => {
            str::from_utf8(word).ok()?.parse().ok()
        }
        _ => None,
    }
}

/// An inline command: words, until the end of the line.
fn parse_line(
    input: &[u8],
    arguments: &mut Vec<Range<usize>>,
    limits: CommandLimits,
) -> Result<Parsed, ProtocolError> {
    arguments.clear();
    let Some(end) = memchr::memchr(b'\n', &input[..input.len().min(MAX_LINE)]) else {
        return if input.len() >= MAX_LINE {
            Err(ProtocolError::Line)
        } else {
            Ok(Parsed::Incomplete(input.len() + 1))
        };
    };
    let mut at = 0;
    while at < end {
        let is_space = |byte: &u8| byte.is_ascii_whitespace();
        let word = input[at..end].iter().position(|byte| !is_space(byte));
        let Some(begin) = word.map(|skipped| at + skipped) else {
            break;
        };
        let mut bytes = 0;
        at = begin + inline_word(&input[begin..end], |_| bytes += 1)?;
        if bytes > limits.argument {
            let max = limits.argument;
            return Err(ProtocolError::Argument { max });
        }
        if at > max_bytes(arguments.len() + 1, limits)? {
            let max = limits.command;
            return Err(ProtocolError::Command { max });
        }
        arguments.push(begin..at);
    }
    Ok(Parsed::Command(end + 1))
}

/// Reads the word at the beginning of `line`, passes on the bytes that it stands for, and returns
/// its length.
fn inline_word(line: &[u8], mut put: impl FnMut(u8)) -> Result<usize, ProtocolError> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).unwrap_or(0) as u8;
    let is_end = |rest: &[u8]| rest.first().is_none_or(u8::is_ascii_whitespace);
    let mut at = 0;
    let mut quote = None;
    loop {
        let (byte, length) = match (quote, &line[at..]) {
            (None, rest) if is_end(rest) => return Ok(at),
            (None, [open @ (b'"' | b'\''), ..]) => {
                at += 1;
                quote = Some(*open);
                continue;
            }
            (Some(b'"'), [b'\\', b'x', high, low, ..])
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                (digit(high) * 16 + digit(low), 4)
            }
            (Some(b'"'), [b'\\', escaped, ..]) => {
                let known = b"nrtba".iter().position(|letter| letter == escaped);
                (known.map_or(*escaped, |at| b"\n\r\t\x08\x07"[at]), 2)
            }
            (Some(b'\''), [b'\\', b'\'', ..]) => (b'\'', 2),
            (Some(quote), [close, rest @ ..]) if *close == quote => {
                return is_end(rest).then_some(at + 1).ok_or(ProtocolError::Quotes);
            }
            (_, [byte, ..]) => (*byte, 1),
            (_, []) => return Err(ProtocolError::Quotes),
        };
        put(byte);
        at += length;
    }
}

/// Removes quotes and escapes from the arguments that a [`RespParser`] has found, in place, if the
/// command is an inline one.
pub(super) fn unquote(command: &mut [u8], arguments: &mut [Range<usize>]) {
    if command.starts_with(b"*") {
        return;
    }
    for range in arguments {
        let mut word = vec![];
        // The parser has checked it.
        let _ = inline_word(&command[range.clone()], |byte| word.push(byte));
        range.end = range.start + word.len();
        command[range.clone()].copy_from_slice(&word);
    }
}

/// A number as Redis writes it.
pub(super) fn double(number: f64) -> String {
    format_number(number, 17)
}

/// Formats a number as `%.{digits}g` does in C.
pub(super) fn format_number(number: f64, digits: usize) -> String {
    if number.is_nan() {
        return if number.is_sign_negative() {
            "-nan"
        } else {
            "nan"
        }
        .to_owned();
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return scientific;
    };
    let trim = |text: &str| {
        if text.contains('.') {
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        } else {
            text.to_owned()
        }
    };
    let exponent: isize = exponent.parse().unwrap_or(0);
    match (digits - 1).checked_add_signed(-exponent) {
        Some(decimals) if exponent >= -4 => trim(&format!("{number:.decimals$}")),
        _ => format!("{}e{exponent:+03}", trim(mantissa)),
    }
}

/// Replies that have yet to be sent.
#[derive(Debug, Default)]
pub(super) struct Replies {
    pub(super) bytes: Vec<u8>,
    /// The client has asked for RESP3.
    pub(super) is_resp3: bool,
}

impl Replies {
    fn line(&mut self, kind: u8, text: &str) {
        self.bytes.push(kind);
        // A line break would end the reply.
        let text = text.bytes().map(|byte| {
            if matches!(byte, b'\r' | b'\n') {
                b' '
            } else {
                byte
            }
        });
        self.bytes.extend(text);
        self.bytes.extend_from_slice(b"\r\n");
    }

    fn header(&mut self, kind: u8, number: usize) {
        self.bytes.push(kind);
        self.digits(number as u64);
    }

    /// A number, and the end of its line.
    fn digits(&mut self, mut number: u64) {
        let mut line = [b'\r'; MAX_DIGITS + 2];
        let mut at = MAX_DIGITS;
        line[MAX_DIGITS + 1] = b'\n';
        while number > 0 || at == MAX_DIGITS {
            at -= 1;
            line[at] = b'0' + (number % 10) as u8;
            number /= 10;
        }
        self.bytes.extend_from_slice(&line[at..]);
    }

    /// Adds encoded replies. Large ones keep their buffer, so that they are never in memory twice.
    pub(super) fn append(&mut self, encoded: impl AsRef<[u8]> + Into<Vec<u8>>) {
        if encoded.as_ref().len() < self.bytes.len().max(64 << 10) {
            return self.bytes.extend_from_slice(encoded.as_ref());
        }
        let earlier = std::mem::replace(&mut self.bytes, encoded.into());
        self.bytes.reserve_exact(earlier.len());
        self.bytes.splice(..0, earlier);
    }

    pub(super) fn ok(&mut self) {
        self.bytes.extend_from_slice(b"+OK\r\n");
    }

    pub(super) fn simple(&mut self, text: &str) {
        self.line(b'+', text);
    }

    /// The first word is a code that clients know.
    pub(super) fn error(&mut self, text: &str) {
        self.line(b'-', text);
    }

    pub(super) fn number(&mut self, number: i64) {
        match number {
            0 => self.bytes.extend_from_slice(b":0\r\n"),
            1 => self.bytes.extend_from_slice(b":1\r\n"),
            _ => {
                self.bytes
                    .extend_from_slice(if number < 0 { b":-" } else { b":" });
                self.digits(number.unsigned_abs());
            }
        }
    }

    pub(super) fn count(&mut self, count: usize) {
        self.number(i64::try_from(count).unwrap_or(i64::MAX));
    }

    pub(super) fn bulk(&mut self, bytes: &[u8]) {
        self.header(b'$', bytes.len());
        self.bytes.extend_from_slice(bytes);
        self.bytes.extend_from_slice(b"\r\n");
    }

    pub(super) fn text(&mut self, text: &str) {
        self.bulk(text.as_bytes());
    }

    pub(super) fn nil(&mut self) {
        let nil: &[u8] = if self.is_resp3 { b"_\r\n" } else { b"$-1\r\n" };
        self.bytes.extend_from_slice(nil);
    }

    /// The nil of a command that replies with an array otherwise.
    pub(super) fn nil_array(&mut self) {
        let nil: &[u8] = if self.is_resp3 { b"_\r\n" } else { b"*-1\r\n" };
        self.bytes.extend_from_slice(nil);
    }

    pub(super) fn double(&mut self, number: f64) {
        if self.is_resp3 {
            self.line(b',', &double(number));
        } else {
            self.text(&double(number));
        }
    }

    /// The header of a set.
    pub(super) fn set(&mut self, length: usize) {
        self.header(if self.is_resp3 { b'~' } else { b'*' }, length);
    }

    /// The header of a push message, for a subscriber.
    pub(super) fn push(&mut self, length: usize) {
        self.header(if self.is_resp3 { b'>' } else { b'*' }, length);
    }

    /// A verbatim string.
    pub(super) fn verbatim(&mut self, text: &str) {
        if self.is_resp3 {
            self.bytes
                .extend(format!("={}\r\ntxt:{text}\r\n", text.len() + 4).bytes());
        } else {
            self.text(text);
        }
    }

    pub(super) fn bulks(&mut self, all: impl ExactSizeIterator<Item: AsRef<[u8]>>) {
        self.array(all.len());
        for bytes in all {
            self.bulk(bytes.as_ref());
        }
    }

    pub(super) fn bulk_or_nil(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.nil(),
        }
    }

    /// The header of an array. Its elements follow.
    pub(super) fn array(&mut self, length: usize) {
        self.header(b'*', length);
    }

    /// The header of a map. Its pairs follow; RESP2 has them as a flat array.
    pub(super) fn map(&mut self, length: usize) {
        if self.is_resp3 {
            self.header(b'%', length);
        } else {
            self.array(2 * length);
        }
    }
}

#[cfg(test)]
mod tests;
