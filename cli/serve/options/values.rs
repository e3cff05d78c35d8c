//! The parsers of values. An error gives the cause alone: the merge adds the option and its value.
//!
//! A port alone means 127.0.0.1. Variables in paths and passwords are not expanded.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Deserializer, de};
use tenure::server::syntax::{self, Address, MAX_SIZE};

use crate::duration;

/// How the server logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Log {
    /// A line of text for each event
    Text,
    /// A JSON object for each event
    Json,
}

pub(super) fn with<'de, D: Deserializer<'de>, T>(
    from: D,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, D::Error> {
    parse(&String::deserialize(from)?).map_err(de::Error::custom)
}

pub(super) fn parsed<'de, D: Deserializer<'de>, T: FromStr<Err = String>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    with(from, str::parse).map(Some)
}

pub(super) fn boolean<'de, D: Deserializer<'de>>(from: D) -> Result<bool, D::Error> {
    with(from, |text| match &*text.trim().to_lowercase() {
        "true" | "yes" | "y" | "on" | "1" => Ok(true),
        "false" | "no" | "n" | "off" | "0" => Ok(false),
        _ => Err("write true or false".to_owned()),
    })
}

pub(super) fn log<'de, D: Deserializer<'de>>(from: D) -> Result<Log, D::Error> {
    with(from, |text| {
        Log::from_str(text.trim(), true).map_err(|_| "write text or json".to_owned())
    })
}

pub(super) fn number<'de, D: Deserializer<'de>, T: TryFrom<u64>, const MIN: u64, const MAX: u64>(
    from: D,
) -> Result<T, D::Error> {
    with(from, |text| {
        let number = text.trim().replace('_', "").parse().ok();
        let number = number.filter(|number| (MIN..=MAX).contains(number));
        number
            .and_then(|number| T::try_from(number).ok())
            .ok_or_else(|| format!("write a whole number in digits, {}", range(MIN, MAX)))
    })
}

fn range(min: u64, max: u64) -> String {
    match max {
        u64::MAX => format!("{min} or more"),
        _ => format!("from {min} to {max}"),
    }
}

pub(super) fn duration<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Duration>, D::Error> {
    with(from, duration::parse).map(Some)
}

/// A duration in whole seconds.
pub(super) fn seconds<'de, D: Deserializer<'de>, const MIN: u64, const MAX: u64>(
    from: D,
) -> Result<u64, D::Error> {
    with(from, |text| match duration::parse(text)? {
        whole if whole.subsec_nanos() == 0 && (MIN..=MAX).contains(&whole.as_secs()) => {
            Ok(whole.as_secs())
        }
        _ => Err(format!(
            "write a whole number of seconds, {}",
            range(MIN, MAX)
        )),
    })
}

pub(super) fn size<'de, D: Deserializer<'de>>(from: D) -> Result<usize, D::Error> {
    with(from, |text| {
        let units = parse_size::Config::new().with_binary();
        // `65.536` is a fraction of a byte, or has a separator of thousands.
        let has_fraction = text.contains('.') && !text.contains(char::is_alphabetic);
        match units.parse_size(text.trim().trim_start_matches('+')) {
            Ok(bytes @ 1..) if !has_fraction => {
                Ok(usize::try_from(bytes).unwrap_or(MAX_SIZE).min(MAX_SIZE))
            }
            _ => Err("write a size above 0, such as 4096, 64k or 1MiB".to_owned()),
        }
    })
}

pub(super) fn optional_size<'de, D: Deserializer<'de>>(from: D) -> Result<Option<usize>, D::Error> {
    size(from).map(Some)
}

#[cfg(unix)]
pub(super) fn mode<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u32>, D::Error> {
    with(from, |text| {
        match u32::from_str_radix(text.trim().trim_start_matches("0o"), 8) {
            Ok(mode @ ..=0o777) => Ok(Some(mode)),
            _ => Err("write permissions in octal, such as 660".to_owned()),
        }
    })
}

/// An address to listen on. Its port is `PORT` if it names none.
pub(super) fn local_address<'de, D: Deserializer<'de>, T: From<SocketAddr>, const PORT: u16>(
    from: D,
) -> Result<T, D::Error> {
    with(from, |text| text.parse::<Address>()?.resolve(PORT)).map(T::from)
}

/// Whether the content of a file, such as a private key, stands in the place of its name.
pub(super) fn is_content(text: &str) -> bool {
    // The second prefix is `-----BEGIN` in Base64.
    text.contains("-----BEGIN") || text.starts_with("LS0tLS1CRUdJT") || text.trim().contains('\n')
}

pub(super) fn path<'de, D: Deserializer<'de>, T: From<PathBuf>>(from: D) -> Result<T, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Given {
        Text(String),
        #[cfg(unix)]
        Bytes(Vec<u8>),
    }

    Ok(T::from(match Given::deserialize(from)? {
        Given::Text(text) => parse_path(&text).map_err(de::Error::custom)?,
        #[cfg(unix)]
        Given::Bytes(bytes) => {
            use std::os::unix::ffi::OsStringExt;
            std::ffi::OsString::from_vec(bytes).into()
        }
    }))
}

fn parse_path(text: &str) -> Result<PathBuf, String> {
    let path = PathBuf::from(text);
    // However odd its name, a directory that is in use must be found again: in another one, tokens
    // would restart.
    if path.exists() {
        return Ok(path);
    }
    if is_content(text) {
        return Err("give the name of a file, not its content".to_owned());
    }
    syntax::check_literal_path(text)?;
    if let Ok(rest) = path.strip_prefix("~") {
        let home =
            std::env::home_dir().ok_or("the home directory is not known: write the full path")?;
        return Ok(home.join(rest));
    }
    syntax::check_plain_path(text)?;
    Ok(path)
}
