//! Conversions between RESP and Lua values, by the rules of Redis.

use std::io::Write;

use bstr::BStr;
use mlua::{BString, Either, Error, Lua, LuaString, Result, Table, Value};

use super::budget::{MAX_REPLY, RunBudget, Stop};
use super::native::{LuaCall, LuaRun, as_number};
use super::settings::MAX_DEPTH;
use crate::server::resp::{self, Replies, format_number};

/// Makes `KEYS` or `ARGV`.
pub(super) fn words_to_lua(lua: &Lua, budget: &RunBudget, words: &[&[u8]]) -> Result<Table> {
    if words.len() <= 64 && words.iter().all(|word| word.len() <= 512) {
        // `mlua` pushes a `str` without making a handle for it, at half the cost.
        return lua.create_sequence_from(words.iter().map(|word| {
            str::from_utf8(word).map_or(Either::Right(BStr::new(word)), Either::Left)
        }));
    }
    let table = lua.create_table()?;
    for (at, word) in words.iter().enumerate() {
        budget.reserve(lua, word.len())?;
        table.raw_set(at + 1, BStr::new(word))?;
    }
    budget.check(lua)?;
    Ok(table)
}

/// A table with one field.
pub(super) fn tagged(lua: &Lua, field: &LuaString, value: impl mlua::IntoLua) -> Result<Value> {
    let table = lua.create_table_with_capacity(0, 1)?;
    table.raw_set(field, value)?;
    Ok(Value::Table(table))
}

/// `{err = text}`. A text of one word has no error code, and gets `ERR`.
pub(super) fn error_to_lua(call: &LuaCall<'_>, text: &[u8]) -> Result<Value> {
    let (code, message) = match memchr::memchr(b' ', text) {
        Some(space) => (&text[..space], &text[space + 1..]),
        None => (&b"ERR"[..], text),
    };
    let text = call.new_string(&[code, b" ", trim_line_breaks(message)].concat())?;
    tagged(call.lua, &call.run.fields.err, text)
}

/// Converts the reply at the start of `input`, and moves `input` past it.
pub(super) fn reply_to_lua(call: &LuaCall<'_>, input: &mut &[u8]) -> Result<Value> {
    let lua = call.lua;
    let fields = &call.run.fields;
    let malformed = || malformed(call);
    let end = input.iter().position(|&byte| byte == b'\r');
    let line = take(input, end.ok_or_else(malformed)?).ok_or_else(malformed)?;
    let (&kind, text) = line.split_first().ok_or_else(malformed)?;
    let integer = || resp::integer(text).ok_or_else(malformed);
    let length = || usize::try_from(integer()?).map_err(|_| malformed());
    match kind {
        b':' => integer().map(Value::Integer),
        b'$' | b'*' if text == b"-1" => Ok(Value::Boolean(false)),
        b'$' => call.new_string(take(input, length()?).ok_or_else(malformed)?),
        b'+' => tagged(lua, &fields.ok, BStr::new(text)),
        b'-' => error_to_lua(call, text),
        b'_' => Ok(Value::Nil),
        b'#' => Ok(Value::Boolean(text == b"t")),
        b'(' => tagged(lua, &fields.big_number, BStr::new(text)),
        b',' => {
            let number = String::from_utf8_lossy(text).parse::<f64>();
            tagged(lua, &fields.double, number.map_err(|_| malformed())?)
        }
        b'=' => {
            let bytes = take(input, length()?).filter(|bytes| bytes.len() >= 4);
            let bytes = bytes.ok_or_else(malformed)?;
            let table = lua.create_table()?;
            table.raw_set("string", call.new_string(&bytes[4..])?)?;
            table.raw_set("format", call.new_string(&bytes[..3])?)?;
            tagged(lua, &fields.verbatim_string, table)
        }
        b'*' | b'%' | b'~' => {
            let table = lua.create_table()?;
            let length = length()?;
            call.run.budget.expect_items(length);
            for index in 1..=length {
                if index % 16 == 0 {
                    call.check()?;
                }
                let element = reply_to_lua(call, input)?;
                match kind {
                    b'*' => table.raw_set(index, element)?,
                    b'%' => table.raw_set(element, reply_to_lua(call, input)?)?,
                    _ => table.raw_set(element, true)?,
                }
            }
            match kind {
                b'*' => Ok(Value::Table(table)),
                b'%' => tagged(lua, &fields.map, table),
                _ => tagged(lua, &fields.set, table),
            }
        }
        _ => Err(malformed()),
    }
}

#[cold]
fn malformed(call: &LuaCall<'_>) -> Error {
    let text = "ERR The script was stopped and had no effect: a command gave a malformed reply.";
    call.run.budget.stop(Stop::Host(text))
}

/// Takes `length` bytes, and drops the line break after them.
fn take<'a>(input: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (taken, rest) = input.split_at_checked(length)?;
    *input = rest.strip_prefix(b"\r\n")?;
    Some(taken)
}

/// Appends the value that a script has returned. No metamethod runs.
pub(super) fn write_reply(
    lua: &Lua,
    run: &LuaRun,
    value: &Value,
    replies: &mut Replies,
) -> Result<()> {
    let end = replies.bytes.len() + MAX_REPLY;
    let mut writer = RespWriter {
        lua,
        run,
        replies,
        end,
        values: 0,
    };
    writer.value(value, 0)
}

struct RespWriter<'a> {
    lua: &'a Lua,
    run: &'a LuaRun,
    replies: &'a mut Replies,
    /// The length that `replies` must not exceed.
    end: usize,
    /// The number of values written.
    values: usize,
}

impl RespWriter<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match *value {
            Value::String(ref text) => self.replies.bulk(&text.as_bytes()),
            Value::Integer(integer) if integer < i64::MAX => self.replies.number(integer),
            // Redis on x86-64 gives the lowest integer for all that is out of range.
            Value::Number(number) if number.abs() < 2f64.powi(63) => {
                self.replies.number(number as i64);
            }
            Value::Integer(_) | Value::Number(_) => self.replies.number(i64::MIN),
            Value::Boolean(is_true) => self.boolean(is_true),
            Value::Table(_) if depth == MAX_DEPTH => {
                self.replies.error("ERR reached lua stack limit");
            }
            Value::Table(ref table) => self.table(table, depth + 1)?,
            _ => self.replies.nil(),
        }
        if self.replies.bytes.len() > self.end {
            return Err(self.run.budget.stop(Stop::Reply));
        }
        // Tables can share their elements, so a small value can have a huge reply.
        self.values += 1;
        if self.values.is_multiple_of(16) {
            self.run.budget.check(self.lua)?;
        }
        Ok(())
    }

    fn boolean(&mut self, is_true: bool) {
        match (self.run.reply.borrow().is_resp3, self.replies.is_resp3) {
            (true, true) => self.line(b'#', if is_true { b"t" } else { b"f" }),
            (false, _) if !is_true => self.replies.nil(),
            _ => self.replies.number(is_true.into()),
        }
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if self.scalar(table)? {
            return Ok(());
        }
        let fields = &self.run.fields;
        let is_resp3 = self.replies.is_resp3;
        let start = self.replies.bytes.len();
        let mut kind = '*';
        let mut count = 0_usize;
        if let Value::Table(map) = table.raw_get(&fields.map)? {
            for pair in map.pairs() {
                let (key, value) = pair?;
                self.value(&key, depth)?;
                self.value(&value, depth)?;
                count += if is_resp3 { 1 } else { 2 };
            }
            kind = if is_resp3 { '%' } else { kind };
        } else if let Value::Table(set) = table.raw_get(&fields.set)? {
            for pair in set.pairs::<Value, Value>() {
                self.value(&pair?.0, depth)?;
                count += 1;
            }
            kind = if is_resp3 { '~' } else { kind };
        } else {
            for element in table.sequence_values() {
                self.value(&element?, depth)?;
                count += 1;
            }
        }
        // The count is known only now.
        let bytes = &mut self.replies.bytes;
        let end = bytes.len();
        write!(bytes, "{kind}{count}\r\n")?;
        let header = bytes.len() - end;
        bytes[start..].rotate_right(header);
        Ok(())
    }

    /// Writes a table that stands for a single value, such as `{ok = "OK"}`. Returns whether it is
    /// one.
    fn scalar(&mut self, table: &Table) -> Result<bool> {
        let fields = &self.run.fields;
        if let Value::String(text) = table.raw_get(&fields.err)? {
            let text = text.as_bytes();
            self.line(b'-', trim_line_breaks(until_zero(&text)));
        } else if let Value::String(text) = table.raw_get(&fields.ok)? {
            self.line(b'+', until_zero(&text.as_bytes()));
        } else if let Some(number) = as_number(&table.raw_get(&fields.double)?) {
            self.line_or_bulk(b',', format_number(number, 17).as_bytes());
        } else if let Value::String(digits) = table.raw_get(&fields.big_number)? {
            self.line_or_bulk(b'(', &digits.as_bytes());
        } else if let Value::Table(verbatim) = table.raw_get(&fields.verbatim_string)?
            && let Value::String(format) = verbatim.raw_get("format")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            let format = format.as_bytes();
            let text = text.as_bytes();
            if self.replies.is_resp3 {
                let bytes = &mut self.replies.bytes;
                write!(bytes, "={}\r\n", text.len() + 4)?;
                bytes.extend(format.iter().chain(b"   ").take(3));
                for part in [b":", &*text, b"\r\n"] {
                    bytes.extend_from_slice(part);
                }
            } else {
                self.replies.bulk(&text);
            }
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        write_line(kind, text, &mut self.replies.bytes);
    }

    /// A type that RESP2 has as a bulk string.
    fn line_or_bulk(&mut self, kind: u8, text: &[u8]) {
        if self.replies.is_resp3 {
            self.line(kind, text);
        } else {
            self.replies.bulk(&on_one_line(text).collect::<BString>());
        }
    }
}

/// Appends a reply of one line, whose text need not be UTF-8.
pub(super) fn write_line(kind: u8, text: &[u8], bytes: &mut Vec<u8>) {
    bytes.push(kind);
    bytes.extend(on_one_line(text));
    bytes.extend_from_slice(b"\r\n");
}

fn is_line_break(byte: u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

fn on_one_line(text: &[u8]) -> impl Iterator<Item = u8> {
    let replace = |&byte| if is_line_break(byte) { b' ' } else { byte };
    text.iter().map(replace)
}

fn trim_line_breaks(text: &[u8]) -> &[u8] {
    let is_text = |&byte: &u8| !is_line_break(byte);
    let end = text.iter().rposition(is_text).map_or(0, |last| last + 1);
    &text[text.iter().position(is_text).unwrap_or(0)..end]
}

/// The part of a text that C code sees.
pub(super) fn until_zero(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}
