//! The values that only a cluster node has.

use std::fmt;
use std::str::FromStr;

use serde::Deserializer;
use tenure::server::syntax;

use super::values::with;
use crate::secrets::redact;

/// The value of `--store`. It is printed without its password.
#[derive(Clone)]
pub(super) struct StoreUrl(String);

impl StoreUrl {
    pub(super) fn reveal(&self) -> &str {
        &self.0
    }
}

impl FromStr for StoreUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        syntax::check_store(text).map(|()| Self(text.trim().to_owned()))
    }
}

impl fmt::Debug for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redact(&self.0))
    }
}

/// An empty text leaves the option unset.
pub(super) fn announce<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    with(from, |text| match text {
        "" => Ok(None),
        _ => syntax::parse_announce(text).map(|_| Some(text.to_owned())),
    })
}
