//! Users and passwords. No error quotes a value, or a name: that may be a password in the wrong
//! place.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, de};
use tenure::server::syntax;

use super::error::Error;
use crate::secrets::HIDDEN;

/// The user of clients that send a password alone.
const DEFAULT: &str = "default";

/// A password, which is not empty and is never printed.
#[derive(Clone)]
pub(super) struct Password(String);

impl Password {
    pub(super) fn reveal(&self) -> &str {
        &self.0
    }
}

impl FromStr for Password {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        syntax::check_password(text)?;
        Ok(Self(tenure::secret::trim_text(text).to_owned()))
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

#[derive(Clone, Debug)]
pub(super) struct User {
    name: String,
    password: Password,
}

impl User {
    /// The name and the password.
    pub(super) fn reveal(&self) -> (&str, &str) {
        (&self.name, self.password.reveal())
    }
}

impl FromStr for User {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, password) = text.split_once(':').ok_or("write NAME:PASSWORD")?;
        syntax::check_user_name(name)?;
        Ok(Self {
            name: name.to_owned(),
            password: password.parse()?,
        })
    }
}

/// A name may be repeated: a user has two passwords while its clients change over.
pub(super) fn users<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<User>>, D::Error> {
    let texts = Vec::<String>::deserialize(from)?;
    let users = texts.iter().zip(1..).map(|(text, number)| {
        text.parse::<User>().map_err(|cause| {
            de::Error::custom(format!("user {number} of {}: {cause}", texts.len()))
        })
    });
    users.collect::<Result<_, _>>().map(Some)
}

/// Whether the text has the form of several users with commas in between.
pub(super) fn reads_as_list(text: &str) -> bool {
    text.contains(',') && text.split(',').all(|part| part.contains(':'))
}

/// Refuses credentials that leave it unclear which clients are served.
pub(super) fn check(password: Option<&Password>, users: Option<&[User]>) -> Result<(), Error> {
    match (password, users) {
        (None, Some([])) => Err(Error::invalid(
            "`user` in the file",
            "there is no user and no password: add one, or remove the line to serve all clients",
        )),
        (Some(_), Some(users)) if users.iter().any(|user| user.name == DEFAULT) => {
            Err(Error::invalid(
                "--password",
                "--user also gives a password to the user `default`: keep one of them",
            ))
        }
        _ => Ok(()),
    }
}
