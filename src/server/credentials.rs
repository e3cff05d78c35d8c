//! Users and passwords. No error quotes a value, or a name: that may be a password in the wrong place.

use std::fmt;

use subtle::{Choice, ConstantTimeEq};

use super::error::ServerError;
use super::syntax::{check_password, check_user_name};

/// The user of clients that send a password alone.
pub(super) const DEFAULT_USER: &str = "default";

#[derive(Clone, Default)]
pub(super) struct Credentials {
    /// The password of [`DEFAULT_USER`].
    pub(super) password: Option<String>,
    /// Names and passwords. An empty list is not the same as none: it may be a mistake.
    pub(super) users: Option<Vec<(String, String)>>,
}

impl Credentials {
    /// Refuses credentials that leave a doubt about which clients are served.
    pub(super) fn check(&self) -> Result<(), ServerError> {
        if let Some(password) = &self.password {
            check_password(password).map_err(|cause| ServerError::invalid("password", cause))?;
        }
        let Some(users) = &self.users else {
            return Ok(());
        };
        for ((name, password), number) in users.iter().zip(1..) {
            let checked = check_user_name(name).and_then(|()| check_password(password));
            checked.map_err(|cause| {
                ServerError::invalid("user", format!("user {number} of {}: {cause}", users.len()))
            })?;
        }
        let cause = match self.password {
            None if users.is_empty() => {
                "the list of users is empty: add one, or give no list to serve all clients"
            }
            Some(_) if users.iter().any(|user| user.0 == DEFAULT_USER) => {
                "the user `default` has a password in the list of users and outside of it: keep one of them"
            }
            _ => return Ok(()),
        };
        Err(ServerError::invalid("user", cause))
    }

    pub(super) fn are_required(&self) -> bool {
        self.password.is_some() || self.users.is_some()
    }

    pub(super) fn has_user(&self, user: &[u8]) -> bool {
        user == DEFAULT_USER.as_bytes()
            || self
                .users
                .iter()
                .flatten()
                .any(|it| it.0.as_bytes() == user)
    }

    /// Whether a client with these credentials is served. The time depends on their lengths only.
    pub(super) fn accept(&self, user: &[u8], password: &[u8]) -> bool {
        if !self.are_required() {
            // A client that names a user must notice a server that has lost its users.
            return user == DEFAULT_USER.as_bytes();
        }
        let named = self
            .users
            .iter()
            .flatten()
            .map(|(name, password)| (&**name, password));
        let all = named.chain(
            self.password
                .iter()
                .map(|password| (DEFAULT_USER, password)),
        );
        all.fold(Choice::from(0), |found, (name, secret)| {
            found | (name.as_bytes().ct_eq(user) & secret.as_bytes().ct_eq(password))
        })
        .into()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("are_required", &self.are_required())
            .finish_non_exhaustive()
    }
}
