//! Keeps passwords out of error messages.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

pub(crate) use tenure::redact::{HIDDEN, redact};

/// The flags whose values may contain a password.
const FLAGS: [&str; 9] = [
    "--group-secret",
    "--operator-password",
    "--password",
    "--postgres",
    "--server",
    "--store",
    "--store-password",
    "--store-user",
    "--user",
];

/// The same error about these arguments, without any text that may be a password.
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
    let mut parts = text.split_inclusive(|character: char| {
        !character.is_alphanumeric() && !"-_".contains(character)
    });
    let first = parts.next().unwrap_or_default();
    format!("{first}{}", parts.next().map_or("", |_| HIDDEN))
}

/// Whether an unknown argument may be a password that begins with a hyphen, or the rest of one that
/// has a space.
fn follows_a_secret_flag(unknown: &str, arguments: &[OsString]) -> bool {
    arguments.windows(2).any(|pair| {
        let flag = pair[0].to_string_lossy();
        let next = pair[1].to_string_lossy();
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
#[cfg(feature = "cli")]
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
