//! The password for a server, which may be replaced while the program runs.
//!
//! A server has one password for a user, and its change never meets that of a file. So a file may
//! have several, one on each line, and a login tries each.

use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;

use super::retry::{Fault, unavailable};
use crate::secret::files::{self, SecretSource};
use crate::secret::lines;

/// Each wrong one costs a login. A file with more lines was named by mistake.
const MOST_PASSWORDS: usize = 4;

/// Its clones share what they have read.
#[derive(Clone)]
pub(crate) struct StorePassword {
    file: Option<SecretSource>,
    /// Of the last good file. The one that has worked last comes first.
    known: Arc<ArcSwap<Vec<String>>>,
}

impl StorePassword {
    #[cfg(feature = "etcd")]
    pub(crate) fn fixed(password: String) -> Self {
        Self {
            file: None,
            known: Arc::new(ArcSwap::from_pointee(vec![password])),
        }
    }

    pub(crate) fn file(path: &Path) -> Self {
        Self {
            file: Some(SecretSource::file(path)),
            known: Arc::default(),
        }
    }

    /// The passwords to try in turn, of which there is one at least. It reads the file. While that
    /// is missing or empty, as in the middle of a write, the former ones stay.
    pub(super) fn candidates(&self) -> Result<Vec<String>, Fault> {
        let known = self.known.load_full();
        match self.file.as_ref().map(read) {
            Some(Ok(mut passwords)) => {
                passwords.sort_by_key(|password| Some(password) != known.first());
                self.known.store(Arc::new(passwords.clone()));
                Ok(passwords)
            }
            Some(Err(cause)) if known.is_empty() => Err(Fault::Final(unavailable(format!(
                "the file of the password can't be used: {cause}"
            )))),
            _ => Ok(known.to_vec()),
        }
    }

    /// A server has accepted it. So later logins leave no failure in the server's log.
    pub(super) fn prefer(&self, accepted: &str) {
        self.known.rcu(|known| {
            let mut passwords = known.to_vec();
            passwords.sort_by_key(|password| password != accepted);
            passwords
        });
    }
}

fn read(file: &SecretSource) -> Result<Vec<String>, String> {
    let text = files::text(file.read()?).map_err(|error| error.to_string())?;
    let passwords: Vec<_> = lines(&text).map(str::to_owned).collect();
    if !(1..=MOST_PASSWORDS).contains(&passwords.len()) {
        return Err("write one to four passwords, each on a line of its own".to_owned());
    }
    Ok(passwords)
}
