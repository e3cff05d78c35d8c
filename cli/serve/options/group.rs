//! The values of a group's node.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, de};
use tenure::server::syntax;

use super::values::with;
use crate::secrets::HIDDEN;

/// The value of `--group-secret`, which is never printed.
#[derive(Clone)]
pub(super) struct Secret(String);

impl Secret {
    pub(super) fn reveal(&self) -> &str {
        &self.0
    }
}

impl FromStr for Secret {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        syntax::check_secrets(text).map(|_| Self(text.to_owned()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

/// The name of a group, or of a cluster.
pub(super) fn name<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    with(from, |text| {
        syntax::check_cluster_name(text).map(|()| Some(text.to_owned()))
    })
}

/// Each text of the list may have several addresses.
pub(super) fn peers<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    let texts = Vec::<String>::deserialize(from)?;
    let addresses = texts
        .iter()
        .flat_map(|text| text.split([',', ' ']))
        .filter(|address| !address.is_empty());
    let parse = |(text, number)| {
        syntax::parse_peer(text)
            .map_err(|cause| de::Error::custom(format!("peer {number}: {cause}")))
    };
    addresses.zip(1..).map(parse).collect()
}
