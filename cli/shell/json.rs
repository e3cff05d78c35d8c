//! The JSON that all lists share. Owners and tokens are strings in it, since many parsers round
//! numbers above 2^53.

use std::io::{self, Write};
use std::mem;

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::ser::Formatter;

use super::escape::is_plain;

/// Writes the value, and a line break.
pub(super) fn write(value: &impl Serialize, out: &mut dyn Write) -> io::Result<()> {
    let layout = TerminalLayout::default();
    value.serialize(&mut serde_json::Serializer::with_formatter(
        &mut *out, layout,
    ))?;
    writeln!(out)
}

/// A field with arbitrary bytes, to be flattened into its object. If they are not UTF-8, a second
/// field has them in hexadecimal, such as `name_hex` after `name`.
pub(super) struct BytesField {
    name: &'static str,
    bytes: Vec<u8>,
}

impl BytesField {
    pub(super) fn new(name: &'static str, bytes: &[u8]) -> Self {
        Self {
            name,
            bytes: bytes.to_vec(),
        }
    }
}

impl Serialize for BytesField {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_map(None)?;
        let text = String::from_utf8_lossy(&self.bytes);
        fields.serialize_entry(self.name, &text)?;
        if text.as_bytes() != self.bytes {
            fields.serialize_entry(&format!("{}_hex", self.name), &hex::encode(&self.bytes))?;
        }
        fields.end()
    }
}

/// Compact JSON, but each element of an outermost array has a line of its own.
///
/// It also escapes the unprintable characters that JSON allows. Clients choose the names, and could
/// otherwise send control sequences to an operator's terminal.
#[derive(Default)]
struct TerminalLayout {
    open_arrays: usize,
    /// The outermost open array is not empty.
    has_lines: bool,
}

impl Formatter for TerminalLayout {
    fn begin_array<W: Write + ?Sized>(&mut self, out: &mut W) -> io::Result<()> {
        self.open_arrays += 1;
        out.write_all(b"[")
    }

    fn begin_array_value<W: Write + ?Sized>(&mut self, out: &mut W, first: bool) -> io::Result<()> {
        if !first {
            out.write_all(b",")?;
        }
        if self.open_arrays == 1 {
            self.has_lines = true;
            out.write_all(b"\n")?;
        }
        Ok(())
    }

    fn end_array<W: Write + ?Sized>(&mut self, out: &mut W) -> io::Result<()> {
        self.open_arrays -= 1;
        if self.open_arrays == 0 && mem::take(&mut self.has_lines) {
            out.write_all(b"\n")?;
        }
        out.write_all(b"]")
    }

    fn write_string_fragment<W: Write + ?Sized>(
        &mut self,
        out: &mut W,
        text: &str,
    ) -> io::Result<()> {
        for character in text.chars() {
            if is_plain(character) {
                write!(out, "{character}")?;
            } else {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    write!(out, "\\u{unit:04x}")?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn written(value: &impl Serialize) -> String {
        let mut out = vec![];
        write(value, &mut out).expect("a vector takes all");
        String::from_utf8(out).expect("JSON is text")
    }

    #[test]
    fn only_the_elements_of_an_outermost_array_have_lines_of_their_own() {
        let lists = json!({"a": [[1, 2], []], "b": []});
        assert_eq!(written(&lists), "{\"a\":[\n[1,2],\n[]\n],\"b\":[]}\n");
    }

    #[test]
    fn bytes_are_printable_and_exact() {
        let field = BytesField::new("name", b"\"\x7f\xff");
        let expected = "{\"name\":\"\\\"\\u007f\u{fffd}\",\"name_hex\":\"227fff\"}\n";
        assert_eq!(written(&field), expected);
    }
}
