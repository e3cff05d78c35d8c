//! Hides the passwords in URLs, for the program `tenure` and its fuzz target. Not covered by
//! semver.

/// Printed in place of a secret.
pub const HIDDEN: &str = "***";

/// A value without the parts in which a URL or a connection string has a password.
///
/// The value may be malformed, so it is not parsed: everything before the last `@` and after the
/// first `=` is hidden.
#[must_use]
pub fn redact(text: &str) -> String {
    let is_scheme = |at: &usize| text[..*at].chars().all(|c| c.is_alphanumeric() || c == '+');
    let (scheme, rest) = text.split_at(text.find("://").filter(is_scheme).map_or(0, |at| at + 3));
    let start = rest.rfind('@');
    // In a URL whose host was forgotten, the password takes the position of the port.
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
