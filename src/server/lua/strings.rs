//! The functions of `string` whose C versions can run without bound: those with patterns, and
//! `rep`.

use std::ops::Range;

use mlua::{Error, IntoLua, Lua, MultiValue, Result, Table, Value};

use super::convert::until_zero;
use super::native::{LuaCall, SANDBOX, define, type_name};
use super::pattern::{Capture, MatchError, Matcher};

pub(super) fn install(lua: &Lua, helpers: &Table) -> Result<()> {
    let string: Table = lua.globals().get("string")?;
    define(lua, &string, "find", |call| find(call, true))?;
    define(lua, &string, "match", |call| find(call, false))?;
    // A lookup can run a metamethod, so it is a callback like any other.
    let look_up = lua.load("local t, key = ... return t[key]");
    let look_up = Value::Function(look_up.set_name(SANDBOX).into_function()?);
    define(lua, &string, "gsub", move |call| substitute(call, &look_up))?;
    define(lua, &string, "rep", repeat)?;
    define(lua, helpers, "gmatch", next_match)
}

fn repeat(call: &LuaCall<'_>) -> Result<Value> {
    let text = call.string(0)?;
    let count = usize::try_from(call.integer(1)?).unwrap_or(0);
    call.reserve(text.len().saturating_mul(count))?;
    call.new_string(&text.repeat(if text.is_empty() { 0 } else { count }))
}

/// A matcher whose results and errors are those of Lua.
struct LuaMatcher<'a> {
    call: &'a LuaCall<'a>,
    text: &'a [u8],
    matcher: Matcher<'a>,
    is_anchored: bool,
}

impl LuaMatcher<'_> {
    fn with<R>(
        call: &LuaCall<'_>,
        text: &[u8],
        pattern: &[u8],
        may_anchor: bool,
        body: impl FnOnce(&mut LuaMatcher<'_>) -> Result<R>,
    ) -> Result<R> {
        let is_anchored = may_anchor && pattern.starts_with(b"^");
        let may_go_on = || call.check().is_ok();
        body(&mut LuaMatcher {
            call,
            text,
            matcher: Matcher::new(text, &pattern[usize::from(is_anchored)..], &may_go_on),
            is_anchored,
        })
    }

    fn find(&mut self, from: usize) -> Result<Option<Range<usize>>> {
        let last = if self.is_anchored {
            from
        } else {
            self.text.len()
        };
        let found = self.matcher.find(from..last + 1);
        found.map_err(|failure| match failure {
            MatchError::Pattern(text) => self.call.error(text),
            MatchError::Interrupted => Error::runtime("the script was stopped"),
        })
    }

    /// A capture of the latest match. Without captures, the whole match counts as the first.
    fn capture(&self, index: usize, whole: &Range<usize>) -> Result<Value> {
        match self.matcher.captures.get(index) {
            Some(&Capture::Text(start, end)) => self.call.new_string(&self.text[start..end]),
            Some(Capture::Position(at)) => (at + 1).into_lua(self.call.lua),
            Some(Capture::Unfinished(_)) => Err(self.call.error("unfinished capture")),
            None if index == 0 => self.call.new_string(&self.text[whole.clone()]),
            None => Err(self.call.error("invalid capture index")),
        }
    }

    /// All captures, but at least `min`.
    fn captures(&self, min: usize, whole: &Range<usize>) -> Result<Vec<Value>> {
        let count = self.matcher.captures.len().max(min);
        (0..count).map(|index| self.capture(index, whole)).collect()
    }

    /// Appends the replacement of `gsub` for a match, if that is a string with `%1` and the like.
    fn expand(
        &self,
        template: &[u8],
        whole: &Range<usize>,
        output: &mut StringBuilder<'_>,
    ) -> Result<()> {
        let mut rest = template;
        while let Some(at) = memchr::memchr(b'%', rest) {
            output.push(&rest[..at])?;
            match rest.get(at + 1).copied().unwrap_or(0) {
                b'0' => output.push(&self.text[whole.clone()])?,
                digit @ b'1'..=b'9' => {
                    output.push_value(self.capture(usize::from(digit - b'1'), whole)?)?;
                }
                other => output.push(&[other])?,
            }
            rest = rest.get(at + 2..).unwrap_or_default();
        }
        output.push(rest)
    }
}

/// `string.find` if it has to return the bounds, otherwise `string.match`.
fn find(call: &LuaCall<'_>, has_bounds: bool) -> Result<MultiValue> {
    let text = call.string(0)?;
    let pattern = call.string(1)?;
    let position = call.integer_or(2, 1)?;
    let distance = usize::try_from(position.unsigned_abs()).unwrap_or(usize::MAX);
    let from = if position < 0 {
        text.len().saturating_sub(distance)
    } else {
        distance.saturating_sub(1).min(text.len())
    };
    let bounds = |found: &Range<usize>| call.lua.pack_multi((found.start + 1, found.end));
    let nothing = || call.lua.pack_multi(Value::Nil);

    let is_special = |byte| b"^$*+?.([%-".contains(byte);
    if has_bounds && (is_true(call.value(3)) || !until_zero(&pattern).iter().any(is_special)) {
        let start = memchr::memmem::find(&text[from..], &pattern).map(|at| from + at);
        return start.map_or_else(nothing, |start| bounds(&(start..start + pattern.len())));
    }
    LuaMatcher::with(call, &text, &pattern, true, |search| {
        match search.find(from)? {
            Some(found) if has_bounds => {
                let mut results = bounds(&found)?;
                results.extend(search.captures(0, &found)?);
                Ok(results)
            }
            Some(found) => Ok(search.captures(1, &found)?.into()),
            None => nothing(),
        }
    })
}

fn is_true(value: &Value) -> bool {
    !matches!(value, Value::Nil | Value::Boolean(false))
}

/// One step of `string.gmatch`: returns the next offset and the captures. Without an offset it
/// checks the arguments.
fn next_match(call: &LuaCall<'_>) -> Result<MultiValue> {
    let text = call.string(0)?;
    let pattern = call.string(1)?;
    let Ok(from) = usize::try_from(call.integer_or(2, -1)?) else {
        return Ok(MultiValue::new());
    };
    LuaMatcher::with(call, &text, &pattern, false, |search| {
        let Some(found) = search.find(from)? else {
            return Ok(MultiValue::new());
        };
        let captures = MultiValue::from(search.captures(1, &found)?);
        call.lua
            .pack_multi((found.end.max(found.start + 1), captures))
    })
}

/// `string.gsub`.
fn substitute(call: &LuaCall<'_>, look_up: &Value) -> Result<(Value, i64)> {
    let text = call.string(0)?;
    let pattern = call.string(1)?;
    let replacement = call.value(2);
    let max = call.integer_or(3, i64::MAX)?;
    let template = match type_name(replacement) {
        "string" | "number" => Some(call.string(2)?),
        "function" | "table" => None,
        _ => return Err(call.bad_argument(2, "string/function/table expected")),
    };
    LuaMatcher::with(call, &text, &pattern, true, |search| {
        let mut output = StringBuilder::new(call);
        let mut count = 0;
        let mut copied = 0;
        let mut from = 0;
        while count < max && (count == 0 || !search.is_anchored) {
            let Some(found) = search.find(from)? else {
                break;
            };
            output.push(&text[copied..found.start])?;
            if let Some(template) = &template {
                search.expand(template, &found, &mut output)?;
            } else {
                let value = if replacement.is_table() {
                    let args = vec![replacement.clone(), search.capture(0, &found)?];
                    call.call_back(look_up, args)?
                } else {
                    call.call_back(replacement, search.captures(1, &found)?)?
                };
                if is_true(&value) {
                    output.push_value(value)?;
                } else {
                    output.push(&text[found.clone()])?;
                }
            }
            count += 1;
            copied = found.end;
            from = found.end.max(found.start + 1);
        }
        output.push(&text[copied..])?;
        Ok((output.finish()?, count))
    })
}

/// A string that is being built, within the budget.
pub(super) struct StringBuilder<'a> {
    call: &'a LuaCall<'a>,
    bytes: Vec<u8>,
    /// The bytes since the last check. A push counts even if it is empty.
    unchecked: usize,
}

impl<'a> StringBuilder<'a> {
    pub(super) fn new(call: &'a LuaCall<'a>) -> Self {
        Self {
            call,
            bytes: vec![],
            unchecked: 0,
        }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) -> Result<()> {
        self.unchecked += bytes.len() + 64;
        if self.unchecked > 4096 {
            self.unchecked = 0;
            self.call.reserve(self.bytes.len() + bytes.len())?;
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn push_value(&mut self, value: Value) -> Result<()> {
        let kind = type_name(&value);
        match self.call.coerce_string(value)? {
            Some(text) => self.push(&text.as_bytes()),
            None => Err(self
                .call
                .error(&format!("invalid replacement value (a {kind})"))),
        }
    }

    pub(super) fn finish(self) -> Result<Value> {
        self.call.new_string(&self.bytes)
    }
}
