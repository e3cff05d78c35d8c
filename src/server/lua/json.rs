//! The table `cjson`: JSON with the interface, the leniency and the error texts of Lua CJSON.

use mlua::{Error, Lua, Result, Table, Value};

use super::digits::PRECISION;
use super::native::{LuaCall, as_number, define, type_name};
use super::settings::{JsonSettings, MAX_DEPTH};
use super::strings::StringBuilder;
use crate::server::resp::format_number;

/// An array with holes may have this many elements, or twice the number of its values.
const MAX_SPARSE: usize = 10;

pub(super) fn install(lua: &Lua) -> Result<()> {
    let cjson = lua.create_table()?;
    cjson.raw_set("null", Value::NULL)?;
    define(lua, &cjson, "encode", |call| {
        expect_one_argument(call)?;
        let mut output = StringBuilder::new(call);
        encode(call, call.value(0), 0, &mut output)?;
        output.finish()
    })?;
    define(lua, &cjson, "decode", |call| {
        expect_one_argument(call)?;
        let text = call.string(0)?;
        let mut decoder = JsonDecoder {
            call,
            text: &text,
            at: 0,
            start: 0,
            tokens: 0,
        };
        let first = decoder.token()?;
        let value = decoder.value(first, 0)?;
        match decoder.token()? {
            Token::End => Ok(value),
            other => Err(decoder.unexpected("the end", &other)),
        }
    })?;
    define(lua, &cjson, "encode_max_depth", |call| {
        set_number(call, i32::MAX, |settings| &mut settings.encode_depth)
    })?;
    define(lua, &cjson, "decode_max_depth", |call| {
        set_number(call, i32::MAX, |settings| &mut settings.decode_depth)
    })?;
    define(lua, &cjson, "encode_number_precision", |call| {
        set_number(call, 14, |settings| &mut settings.precision)
    })?;
    define(lua, &cjson, "encode_invalid_numbers", |call| {
        let mut settings = call.run.json.get();
        match call.value(0) {
            Value::Boolean(is_on) => settings.has_invalid_numbers = *is_on,
            Value::String(word) => settings.has_invalid_numbers = word == "on",
            _ => {}
        }
        call.run.json.set(settings);
        Ok(settings.has_invalid_numbers)
    })?;
    // No buffer is kept.
    define(lua, &cjson, "encode_keep_buffer", |_| Ok(false))?;
    lua.globals().raw_set("cjson", cjson)
}

fn expect_one_argument(call: &LuaCall<'_>) -> Result<()> {
    match call.args.len() {
        1 => Ok(()),
        _ => Err(call.bad_argument(0, "expected 1 argument")),
    }
}

/// Changes a setting if there is an argument, and returns it.
fn set_number(
    call: &LuaCall<'_>,
    max: i32,
    field: fn(&mut JsonSettings) -> &mut usize,
) -> Result<usize> {
    let mut settings = call.run.json.get();
    if !call.value(0).is_nil() {
        let number = call.integer(0)?;
        if !(1..=max.into()).contains(&number) {
            return Err(call.bad_argument(0, &format!("expected integer between 1 and {max}")));
        }
        *field(&mut settings) = usize::try_from(number).unwrap_or(MAX_DEPTH).min(MAX_DEPTH);
        call.run.json.set(settings);
    }
    Ok(*field(&mut settings))
}

fn encode(
    call: &LuaCall<'_>,
    value: &Value,
    depth: usize,
    output: &mut StringBuilder<'_>,
) -> Result<()> {
    let settings = call.run.json.get();
    let refuse = |reason| call.error(&format!("Cannot serialise {}: {reason}", type_name(value)));
    match (value, as_number(value)) {
        (Value::Nil | Value::LightUserData(_), _) => output.push(b"null"),
        (Value::Boolean(is_true), _) => output.push(if *is_true { b"true" } else { b"false" }),
        (Value::String(text), _) => encode_string(&text.as_bytes(), output),
        (Value::Table(_), _) if depth >= settings.encode_depth => Err(call.error(&format!(
            "Cannot serialise, excessive nesting ({})",
            depth + 1
        ))),
        (Value::Table(table), _) => encode_table(call, table, depth + 1, output),
        (_, Some(number)) if number.is_finite() || settings.has_invalid_numbers => {
            // A script that has lowered the precision wants rounded numbers.
            let digits = call.run.digits.of(value);
            let digits = digits.filter(|_| settings.precision == PRECISION);
            let text = digits.unwrap_or_else(|| format_number(number, settings.precision));
            output.push(text.as_bytes())
        }
        (_, Some(_)) => Err(refuse("must not be NaN or Inf")),
        _ => Err(refuse("type not supported")),
    }
}

fn encode_string(text: &[u8], output: &mut StringBuilder<'_>) -> Result<()> {
    let is_special = |byte: &u8| byte.is_ascii_control() || b"\"\\/".contains(byte);
    output.push(b"\"")?;
    for piece in text.split_inclusive(is_special) {
        let Some((last, plain)) = piece.split_last().filter(|(last, _)| is_special(last)) else {
            output.push(piece)?;
            continue;
        };
        output.push(plain)?;
        match ESCAPES.iter().find(|(_, byte)| byte == last) {
            Some(&(letter, _)) => output.push(&[b'\\', letter])?,
            None => output.push(format!("\\u{last:04x}").as_bytes())?,
        }
    }
    output.push(b"\"")
}

/// The letter after a backslash, and the byte that it stands for.
const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (b'b', 8),
    (b't', b'\t'),
    (b'n', b'\n'),
    (b'f', 12),
    (b'r', b'\r'),
];

fn encode_table(
    call: &LuaCall<'_>,
    table: &Table,
    depth: usize,
    output: &mut StringBuilder<'_>,
) -> Result<()> {
    let length = array_length(call, table)?;
    if length > 0 {
        for index in 1..=length {
            output.push(if index == 1 { b"[" } else { b"," })?;
            encode(call, &table.raw_get(index)?, depth, output)?;
        }
        return output.push(b"]");
    }
    output.push(b"{")?;
    for (index, pair) in table.pairs::<Value, Value>().enumerate() {
        let (key, value) = pair?;
        let quote: &[u8] = match type_name(&key) {
            "string" => b"",
            "number" => b"\"",
            kind => {
                let text = format!("Cannot serialise {kind}: table key must be a number or string");
                return Err(call.error(&text));
            }
        };
        output.push(if index == 0 { b"" } else { b"," })?;
        output.push(quote)?;
        encode(call, &key, depth, output)?;
        output.push(quote)?;
        output.push(b":")?;
        encode(call, &value, depth, output)?;
    }
    output.push(b"}")
}

/// The highest key if all keys are positive integers, otherwise 0.
fn array_length(call: &LuaCall<'_>, table: &Table) -> Result<usize> {
    let mut length = 0;
    let mut count = 0_usize;
    call.check()?;
    for pair in table.pairs::<Value, Value>() {
        let Some(index @ 1..) = pair?.0.as_usize() else {
            return Ok(0);
        };
        length = length.max(index);
        count += 1;
        if count.is_multiple_of(256) {
            call.check()?;
        }
    }
    if length > MAX_SPARSE.max(2 * count) {
        return Err(call.error("Cannot serialise table: excessively sparse array"));
    }
    Ok(length)
}

enum Token {
    /// One of `{}[]:,`.
    Punctuation(u8),
    Scalar(Value),
    End,
    Invalid(&'static str),
}

struct JsonDecoder<'a> {
    call: &'a LuaCall<'a>,
    text: &'a [u8],
    at: usize,
    /// The offset of the latest token, or of the mistake in it.
    start: usize,
    tokens: usize,
}

impl JsonDecoder<'_> {
    fn value(&mut self, first: Token, depth: usize) -> Result<Value> {
        let (close, separator) = match first {
            Token::Scalar(value) => return Ok(value),
            Token::Punctuation(b'[') => (b']', "comma or array end"),
            Token::Punctuation(b'{') => (b'}', "comma or object end"),
            other => return Err(self.unexpected("value", &other)),
        };
        if depth >= self.call.run.json.get().decode_depth {
            let depth = depth + 1;
            let at = self.at;
            let text = format!("Found too many nested data structures ({depth}) at character {at}");
            return Err(self.call.error(&text));
        }
        let table = self.call.lua.create_table()?;
        for index in 1_usize.. {
            match self.token()? {
                Token::Punctuation(byte) if byte == close && index == 1 => break,
                token if close == b']' => table.raw_set(index, self.value(token, depth + 1)?)?,
                Token::Scalar(Value::String(key)) => {
                    let token = match self.token()? {
                        Token::Punctuation(b':') => self.token()?,
                        other => return Err(self.unexpected("colon", &other)),
                    };
                    table.raw_set(key, self.value(token, depth + 1)?)?;
                }
                other => return Err(self.unexpected("object key string", &other)),
            }
            match self.token()? {
                Token::Punctuation(b',') => {}
                Token::Punctuation(byte) if byte == close => break,
                other => return Err(self.unexpected(separator, &other)),
            }
        }
        Ok(Value::Table(table))
    }

    fn token(&mut self) -> Result<Token> {
        self.tokens += 1;
        if self.tokens.is_multiple_of(64) {
            self.call.check()?;
        }
        let is_space = |byte: &&u8| b" \t\n\r".contains(byte);
        self.at += self.text[self.at..].iter().take_while(is_space).count();
        self.start = self.at;
        let (token, length) = match &self.text[self.at..] {
            [] | [0, ..] => (Token::End, 0),
            [byte @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => {
                (Token::Punctuation(*byte), 1)
            }
            [b'"', ..] => return self.string(),
            [b't', b'r', b'u', b'e', ..] => (Token::Scalar(Value::Boolean(true)), 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (Token::Scalar(Value::Boolean(false)), 5),
            [b'n', b'u', b'l', b'l', ..] => (Token::Scalar(Value::NULL), 4),
            rest => match (number(rest), rest[0]) {
                (_, b'.') => (Token::Invalid("invalid token"), 0),
                (Some((number, length)), _) => (Token::Scalar(Value::Number(number)), length),
                (None, b'-' | b'+') => (Token::Invalid("invalid number"), 0),
                (None, _) => (Token::Invalid("invalid token"), 0),
            },
        };
        self.at += length;
        Ok(token)
    }

    fn string(&mut self) -> Result<Token> {
        let mut output = StringBuilder::new(self.call);
        self.at += 1;
        let mistake = loop {
            let rest = &self.text[self.at..];
            let plain = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
            output.push(&rest[..plain])?;
            self.at += plain;
            self.at += match &rest[plain..] {
                [b'"', ..] => {
                    self.at += 1;
                    return output.finish().map(Token::Scalar);
                }
                rest @ [b'\\', b'u', ..] => match unicode_escape(rest) {
                    Some(character) => {
                        output.push(character.encode_utf8(&mut [0; 4]).as_bytes())?;
                        6 * character.len_utf16()
                    }
                    None => break "invalid unicode escape code",
                },
                [b'\\', rest @ ..] => match ESCAPES
                    .iter()
                    .find(|(letter, _)| Some(letter) == rest.first())
                {
                    Some(&(_, byte)) => output.push(&[byte]).map(|()| 2)?,
                    None => break "invalid escape code",
                },
                _ => break "unexpected end of string",
            };
        };
        self.start = self.at;
        Ok(Token::Invalid(mistake))
    }

    fn unexpected(&self, expected: &str, token: &Token) -> Error {
        let found = match token {
            Token::Punctuation(b'{') => "T_OBJ_BEGIN",
            Token::Punctuation(b'}') => "T_OBJ_END",
            Token::Punctuation(b'[') => "T_ARR_BEGIN",
            Token::Punctuation(b']') => "T_ARR_END",
            Token::Punctuation(b':') => "T_COLON",
            Token::Punctuation(_) => "T_COMMA",
            Token::Scalar(Value::String(_)) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(mistake) => mistake,
        };
        let at = self.start + 1;
        self.call.error(&format!(
            "Expected {expected} but found {found} at character {at}"
        ))
    }
}

/// The number at the start of `text`, and its length. Infinity and NaN count.
fn number(text: &[u8]) -> Option<(f64, usize)> {
    let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
    let word = str::from_utf8(&text[..text.iter().take_while(is_part).count()]).ok()?;
    // The shorter attempts serve only the error message, so they are few.
    let mut lengths = [word.len()]
        .into_iter()
        .chain((1..word.len().min(32)).rev());
    lengths.find_map(|length| Some((word[..length].parse().ok()?, length)))
}

/// The character of `\uXXXX`, or of two such escapes that are a surrogate pair.
fn unicode_escape(text: &[u8]) -> Option<char> {
    let units = text.as_chunks::<6>().0.iter().take(2).map_while(|escape| {
        let mut digits = escape.strip_prefix(b"\\u")?.iter();
        digits.try_fold(0, |unit, &digit| {
            Some(unit * 16 + char::from(digit).to_digit(16)? as u16)
        })
    });
    char::decode_utf16(units).next()?.ok()
}
