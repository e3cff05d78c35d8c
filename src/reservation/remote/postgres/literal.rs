//! Parameters as literals of SQL, for requests that are one message.

use std::fmt::Write;

use postgres_protocol::escape::escape_literal;
use tokio_postgres::types::Type;

/// A value, and the type that it has in the statement.
pub(crate) type LiteralParameter<'a> = (&'a dyn Literal, Type);

/// A value that can stand in a statement.
pub(crate) trait Literal: Sync {
    /// Appends one expression, whatever the value holds and whatever the server's settings are.
    fn write(&self, sql: &mut String);
}

/// Appends the statements, with each `$1`, `$2` and so on replaced by its parameter.
///
/// Quoted text is left alone: the name of a table may have a `$`. A number without a parameter
/// stays too, and the server refuses it.
pub(super) fn substitute(sql: &mut String, statements: &str, parameters: &[LiteralParameter<'_>]) {
    let mut rest = statements;
    while let Some(start) = rest.find(['$', '\'', '"']) {
        let (opener, after) = rest[start..].split_at(1);
        let length = if opener == "$" {
            after.bytes().take_while(u8::is_ascii_digit).count()
        } else {
            after.find(opener).map_or(after.len(), |end| end + 1)
        };
        let number = after[..length].parse::<usize>().ok();
        let parameter = number.and_then(|number| parameters.get(number.checked_sub(1)?));
        let end = start + 1 + length;
        if let Some((value, kind)) = parameter {
            sql.push_str(&rest[..start]);
            sql.push_str("CAST(");
            value.write(sql);
            let _ = write!(sql, " AS {})", kind.name());
        } else {
            sql.push_str(&rest[..end]);
        }
        rest = &rest[end..];
    }
    sql.push_str(rest);
}

impl Literal for i64 {
    fn write(&self, sql: &mut String) {
        let _ = write!(sql, "'{self}'");
    }
}

impl Literal for f64 {
    fn write(&self, sql: &mut String) {
        let _ = write!(sql, "'{self}'");
    }
}

/// The result does not depend on `standard_conforming_strings`. The client's encoding is always
/// UTF-8, so no byte of another character looks like a quote.
impl Literal for str {
    fn write(&self, sql: &mut String) {
        if self.contains('\0') {
            // No text can have a NUL, and no message can carry one. The server refuses this form.
            sql.push_str(r"E'\000'");
        } else {
            sql.push_str(&escape_literal(self));
        }
    }
}

impl Literal for String {
    fn write(&self, sql: &mut String) {
        self.as_str().write(sql);
    }
}

impl Literal for [u8] {
    fn write(&self, sql: &mut String) {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        sql.reserve(2 * self.len());
        sql.push_str(r"E'\\x");
        for byte in self {
            sql.push(DIGITS[usize::from(byte >> 4)] as char);
            sql.push(DIGITS[usize::from(byte & 15)] as char);
        }
        sql.push('\'');
    }
}

impl<T: Literal + ?Sized> Literal for &T {
    fn write(&self, sql: &mut String) {
        T::write(self, sql);
    }
}

impl<T: Literal> Literal for Option<T> {
    fn write(&self, sql: &mut String) {
        match self {
            Some(value) => value.write(sql),
            None => sql.push_str("NULL"),
        }
    }
}

impl<T: Literal> Literal for Vec<T> {
    fn write(&self, sql: &mut String) {
        sql.push_str("ARRAY[");
        for (index, element) in self.iter().enumerate() {
            if index > 0 {
                sql.push(',');
            }
            element.write(sql);
        }
        sql.push(']');
    }
}
