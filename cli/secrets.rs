//! Keeps passwords out of error messages.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Printed in place of a secret.
pub(crate) const HIDDEN: &str = "***";
/// The flags whose values may contain a password.
const FLAGS: [&str; 5] = ["--password", "--postgres", "--server", "--store", "--user"];

/// A value without the parts in which a URL or a connection string has a password.
///
/// The value may be malformed, so it is not parsed: everything before the last `@` and after the first `=` is hidden.
pub(crate) fn redact(text: &str) -> String {
    let is_scheme = |at: &usize| {
        text[..*at]
            .chars()
            .all(|it| it.is_alphanumeric() || it == '+')
    };
    let (scheme, rest) = text.split_at(text.find("://").filter(is_scheme).map_or(0, |at| at + 3));
    let start = rest.rfind('@');
    // In a URL whose host was forgotten, the password stands in the place of the port.
    let no_port = rest.find(':').filter(|at| {
        let port = rest[at + 1..].split([',', '/']).next().unwrap_or_default();
        !scheme.is_empty()
            && start.is_none()
            && !rest.starts_with('[')
            && port.parse::<u16>().is_err()
    });
    let end = rest.find('=').into_iter().chain(no_port).min();
    match (start, end) {
        (None, None) => text.to_owned(),
        (None, Some(end)) => format!("{scheme}{}{HIDDEN}", &rest[..=end]),
        (Some(start), None) => format!("{scheme}{HIDDEN}{}", &rest[start..]),
        (Some(start), Some(end)) if start < end => {
            format!("{scheme}{HIDDEN}{}{HIDDEN}", &rest[start..=end])
        }
        (Some(_), Some(_)) => format!("{scheme}{HIDDEN}"),
    }
}

/// The same error about these arguments, without what may be a password.
pub(crate) fn redact_error(mut error: clap::Error, arguments: &[OsString]) -> clap::Error {
    let kind = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    let Some(ContextValue::String(text)) = error.get(kind) else {
        return error;
    };
    let shown = if kind == ContextKind::InvalidValue {
        redact(text)
    } else if follows_a_secret_flag(text, arguments) {
        let tip =
            "it may be part of a password: put a value in quotes, and join it to its flag with '='";
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![tip.into()]),
        );
        HIDDEN.to_owned()
    } else {
        redact_argument(text)
    };
    error.insert(kind, ContextValue::String(shown));
    error
}

/// The first word of an unknown argument. A flag and its value may have been passed as one.
fn redact_argument(text: &str) -> String {
    let mut parts = text.split_inclusive(|it: char| !it.is_alphanumeric() && !"-_".contains(it));
    let first = parts.next().unwrap_or_default();
    format!("{first}{}", parts.next().map_or("", |_| HIDDEN))
}

/// Whether an unknown argument may be a password that begins with a hyphen, or the rest of one that has a space.
fn follows_a_secret_flag(unknown: &str, arguments: &[OsString]) -> bool {
    arguments.windows(2).any(|pair| {
        let (flag, next) = (pair[0].to_string_lossy(), pair[1].to_string_lossy());
        if unknown.starts_with("--") {
            FLAGS.contains(&&*flag) && next.starts_with(unknown)
        } else {
            FLAGS.iter().any(|secret| flag.starts_with(secret))
        }
    })
}

/// Parses a URL or a connection string of PostgreSQL.
///
/// # Errors
///
/// The cause, unless it may quote a part of the password.
#[cfg(any(feature = "cli", feature = "cluster"))]
pub(crate) fn parse_postgres(text: &str) -> Result<tokio_postgres::Config, String> {
    use std::error::Error;

    text.parse().map_err(|error: tokio_postgres::Error| {
        let may_quote = text.contains("password") || text.matches('@').count() > 1;
        match error.source().map(ToString::to_string) {
            Some(cause) if !may_quote || cause.starts_with("invalid value for option") => format!("{error}: {cause}"),
            _ => format!(
                "{error}: check the names of its options; quote a password that has spaces, and percent-encode one in a URL"
            ),
        }
    })
}
