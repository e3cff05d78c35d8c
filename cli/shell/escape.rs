//! Names and holders are arbitrary bytes. These forms of them are safe for a terminal.

use std::fmt::{self, Display, Formatter, Write};

/// Bytes as one word: as they are if that is unambiguous, and otherwise in quotes with escapes.
pub(super) struct Word<'a>(pub(super) &'a [u8]);

impl Display for Word<'_> {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        if let Ok(text) = str::from_utf8(self.0)
            && !matches!(text, "" | "-")
            && text
                .chars()
                .all(|character| character != ' ' && is_plain(character))
        {
            return out.write_str(text);
        }
        out.write_char('"')?;
        for chunk in self.0.utf8_chunks() {
            for character in chunk.valid().chars() {
                if is_plain(character) {
                    out.write_char(character)?;
                } else {
                    write!(out, "{}", character.escape_debug())?;
                }
            }
            write!(out, "{}", chunk.invalid().escape_ascii())?;
        }
        out.write_char('"')
    }
}

/// A server's message, without control characters.
pub(super) fn message(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Whether the character is printable, and neither a double quote nor a backslash.
pub(super) fn is_plain(character: char) -> bool {
    character == '\'' || character.escape_debug().len() == 1
}
