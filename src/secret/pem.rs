//! Reads certificates and keys in PEM.
//!
//! The parser's own messages are dropped. They quote the line at fault, which is the whole key if
//! its line breaks were lost.

use std::fmt;

use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::pem::{Error, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Why a text can't be used. Its message follows a subject, such as "the file".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unusable {
    /// It has nothing of that kind.
    Lacks(&'static str),
    /// It is cut off, or mangled.
    Invalid,
}

const NO_CERTIFICATE: Unusable = Unusable::Lacks("certificate");

/// One certificate or more.
///
/// # Errors
///
/// If there is none, or one is incomplete.
pub fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, Unusable> {
    match CertificateDer::pem_slice_iter(text).collect::<Result<Vec<_>, _>>() {
        Ok(all) if all.is_empty() => Err(NO_CERTIFICATE),
        all => all.or(Err(Unusable::Invalid)),
    }
}

/// The certificates that can serve as authorities.
///
/// # Errors
///
/// If there is none, or one is incomplete.
pub fn authorities(text: &[u8]) -> Result<RootCertStore, Unusable> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(text)?);
    if roots.is_empty() {
        return Err(NO_CERTIFICATE);
    }
    Ok(roots)
}

/// The first private key.
///
/// # Errors
///
/// If there is none, or it is incomplete.
pub(crate) fn key(text: &[u8]) -> Result<PrivateKeyDer<'static>, Unusable> {
    PrivateKeyDer::from_pem_slice(text).map_err(|error| match error {
        Error::NoItemsFound => Unusable::Lacks("unencrypted private key"),
        _ => Unusable::Invalid,
    })
}

impl fmt::Display for Unusable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lacks(kind) => write!(f, "has no {kind} in PEM"),
            Self::Invalid => {
                f.write_str("is not valid PEM: check that it is complete and has its line breaks")
            }
        }
    }
}
