//! Users and passwords. No error quotes a value, or a name: that may be a password in the wrong
//! place.

use std::fmt;

use subtle::{Choice, ConstantTimeEq};

use super::error::ServerError;
use super::syntax::{check_password, check_user_name};
use crate::secret::{is_guessable, trim, trim_text};

/// The user of clients that send a password alone.
pub(super) const DEFAULT_USER: &str = "default";
/// The user of the operator's password.
pub(super) const OPERATOR: &str = "operator";

#[derive(Clone, Default)]
pub(super) struct Credentials {
    /// The password of [`DEFAULT_USER`].
    pub(super) password: Option<String>,
    /// Names and passwords. An empty list is not the same as none: it may be a mistake.
    pub(super) users: Option<Vec<(String, String)>>,
    /// The password of [`OPERATOR`]. Without one, every client may run the operator's commands.
    pub(super) operator: Option<String>,
    /// Clients that send no password are served too.
    pub(super) are_optional: bool,
}

impl Credentials {
    /// Refuses credentials that leave it unclear which clients are served.
    pub(super) fn check(&self) -> Result<(), ServerError> {
        if let Some(password) = &self.password {
            check_password(password).map_err(|cause| ServerError::invalid("password", cause))?;
        }
        self.check_operator()
            .map_err(|cause| ServerError::invalid("operator-password", cause))?;
        if self.are_optional && !self.are_set() {
            let cause = "there is no password that could be optional: set a password or users";
            return Err(ServerError::invalid("password-optional", cause));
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

    /// Refuses a password that anyone can guess.
    pub(super) fn check_strength(&self) -> Result<(), ServerError> {
        let users = self.users.iter().flatten().map(|(_, password)| password);
        refuse_guessable("password", &self.password)?;
        refuse_guessable("user", users)?;
        refuse_guessable("operator-password", &self.operator)
    }

    fn check_operator(&self) -> Result<(), String> {
        let Some(operator) = &self.operator else {
            return Ok(());
        };
        check_password(operator)?;
        let cause = if self.of_applications().any(|(name, _)| name == OPERATOR) {
            "the list of users has one named `operator`: rename it"
        } else if self
            .of_applications()
            .any(|(_, password)| password == operator)
        {
            "an application has the same password: choose another one"
        } else {
            return Ok(());
        };
        Err(cause.to_owned())
    }

    /// The names and passwords of all users but the operator.
    fn of_applications(&self) -> impl Iterator<Item = (&str, &String)> {
        let named = self
            .users
            .iter()
            .flatten()
            .map(|(name, password)| (&**name, password));
        named.chain(
            self.password
                .iter()
                .map(|password| (DEFAULT_USER, password)),
        )
    }

    fn all(&self) -> impl Iterator<Item = (&str, &String)> {
        let operator = self.operator.iter().map(|password| (OPERATOR, password));
        self.of_applications().chain(operator)
    }

    /// Whether applications have passwords.
    pub(super) fn are_set(&self) -> bool {
        self.password.is_some() || self.users.is_some()
    }

    pub(super) fn are_required(&self) -> bool {
        self.are_set() && !self.are_optional
    }

    pub(super) fn has_user(&self, user: &[u8]) -> bool {
        user == DEFAULT_USER.as_bytes() || self.all().any(|(name, _)| name.as_bytes() == user)
    }

    /// Whether a user that was [accepted](Self::accept) has sent the operator's password.
    pub(super) fn is_operator(&self, user: &[u8]) -> bool {
        self.operator.is_some() && user == OPERATOR.as_bytes()
    }

    /// Whether a client with these credentials is served. The time depends on their lengths only.
    pub(super) fn accept(&self, user: &[u8], password: &[u8]) -> bool {
        // A client that names another user must notice a server that has lost its users.
        if !self.are_set() && user == DEFAULT_USER.as_bytes() {
            return true;
        }
        // A client may have read the same file as the server, without trimming it.
        let password = trim(password);
        let found = self.all().fold(Choice::from(0), |found, (name, secret)| {
            found | (name.as_bytes().ct_eq(user) & secret.as_bytes().ct_eq(password))
        });
        found.into()
    }
}

/// A secret that may be the whole content of a file.
pub(super) fn trimmed(secret: impl Into<String>) -> String {
    trim_text(&secret.into()).to_owned()
}

/// Refuses the secrets of an option if anyone can guess one of them.
pub(super) fn refuse_guessable<'s>(
    option: &'static str,
    secrets: impl IntoIterator<Item = &'s String>,
) -> Result<(), ServerError> {
    let mut secrets = secrets.into_iter();
    if secrets.any(|secret| is_guessable(secret.as_bytes())) {
        let cause = "other machines can reach this server, and anyone can guess a secret that is \
                     very short, a sample or a pattern: `openssl rand -hex 16` makes one";
        return Err(ServerError::invalid(option, cause));
    }
    Ok(())
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("are_required", &self.are_required())
            .finish_non_exhaustive()
    }
}
