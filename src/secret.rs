//! Reads secrets, and recognises those that anyone can guess. Public for the program `tenure`, and
//! not covered by semver.

pub mod files;
#[cfg(any(
    feature = "etcd-tls",
    feature = "network",
    feature = "postgres-tls",
    feature = "server"
))]
pub mod pem;
#[cfg(any(
    feature = "etcd-tls",
    feature = "network",
    feature = "postgres-tls",
    feature = "server"
))]
pub mod tls;
#[cfg(any(feature = "network", feature = "server"))]
pub(crate) mod validity;

use std::collections::HashSet;

/// The samples in the manuals of all releases, and the usual stand-ins.
const SAMPLES: [&str; 10] = [
    "16 or more random characters",
    "16 random bytes, or more",
    "a long password",
    "a-long-password",
    "change-me",
    "changeme",
    "foobared",
    "mR1c9p2Yx7TqLw0eZs4Vb8",
    "password",
    "secret",
];
/// A counted sequence, such as `0123456789abcdef`, has at most this many different steps from one
/// byte to the next. Sixteen random digits have more, in all but one of 100,000 cases.
const FEW_STEPS: usize = 3;
/// A longer part is enough of a secret by itself, however often it is repeated.
const LONGEST_PERIOD: usize = 15;

/// The secret in a text, without the byte order mark and the white space that editors put around
/// it.
#[must_use]
pub fn trim_text(text: &str) -> &str {
    text.trim_matches(|character: char| character.is_whitespace() || character == '\u{feff}')
}

/// The secret in the content of a file. Text is [trimmed](trim_text), and other bytes stay whole.
#[must_use]
pub fn trim(content: &[u8]) -> &[u8] {
    let is_binary = |character: char| character.is_control() && !character.is_whitespace();
    match str::from_utf8(content) {
        Ok(text) if !text.contains(is_binary) => trim_text(text).as_bytes(),
        _ => content,
    }
}

/// The lines of a file with several secrets, each [trimmed](trim_text). Empty ones are left out.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(trim_text).filter(|line| !line.is_empty())
}

/// Whether the text is a variable that a shell, Windows or a template has not replaced.
#[must_use]
pub fn is_placeholder(text: &str) -> bool {
    let text = unquoted(text);
    let between = |open, close| text.strip_prefix(open)?.strip_suffix(close);
    let is_variable = |name: &str| {
        name.len() > 1
            && name
                .bytes()
                .all(|byte| byte.is_ascii_uppercase() || byte == b'_')
    };
    let names = [between("$", ""), between("%", "%")];
    let expressions = [between("${", "}"), between("$(", ")"), between("{{", "}}")];
    text == "<no value>"
        || names.into_iter().flatten().any(is_variable)
        || expressions.iter().any(Option::is_some)
}

/// Whether a [trimmed](trim) secret is a placeholder, a sample, a repetition or a counted sequence.
/// Another secret may still be weak: one value does not show how it was chosen.
#[must_use]
pub fn is_guessable(secret: &[u8]) -> bool {
    let text = String::from_utf8_lossy(secret);
    let text = unquoted(&text);
    let steps = secret.windows(2).map(|pair| pair[1].wrapping_sub(pair[0]));
    let has_period = |period: usize| secret.starts_with(&secret[period..]);
    is_placeholder(text)
        || text.starts_with('<') && text.ends_with('>')
        || SAMPLES
            .iter()
            .any(|sample| sample.eq_ignore_ascii_case(text))
        || steps.collect::<HashSet<_>>().len() <= FEW_STEPS
        || (1..=LONGEST_PERIOD.min(secret.len() / 2)).any(has_period)
}

fn unquoted(text: &str) -> &str {
    trim_text(text).trim_matches(['"', '\''])
}
