//! TLS.

use std::path::Path;
use std::sync::Arc;

use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, crypto};

use crate::server::error::{ErrorKind, ServerError};

/// Reads the certificate chain and the private key.
pub(super) fn acceptor(certificate: &Path, key: &Path) -> Result<TlsAcceptor, ServerError> {
    let invalid = |option, path: &Path, cause: &str| {
        ServerError::new(ErrorKind::Tls, format!("{}: {cause}", path.display())).about(option)
    };
    let certificates = CertificateDer::pem_file_iter(certificate)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(|error| invalid("tls-cert", certificate, &cause(error, "certificate")))?;
    if certificates.is_empty() {
        return Err(invalid(
            "tls-cert",
            certificate,
            &cause(pem::Error::NoItemsFound, "certificate"),
        ));
    }
    let private = PrivateKeyDer::from_pem_file(key)
        .map_err(|error| invalid("tls-key", key, &cause(error, "unencrypted private key")))?;
    #[expect(
        deprecated,
        reason = "the other provider takes a C compiler and minutes to build"
    )]
    let provider = Arc::new(crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| ServerError::new(ErrorKind::Tls, error.to_string()))?
        .with_no_client_auth()
        .with_single_cert(certificates, private)
        .map_err(|error| {
            let cause = format!("can't be used with the key {}: {error}", key.display());
            invalid("tls-cert", certificate, &cause)
        })?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// The parser's own messages quote the line at fault, which is the whole key if its line breaks were lost.
fn cause(error: pem::Error, expected: &str) -> String {
    match error {
        pem::Error::Io(error) => error.to_string(),
        pem::Error::NoItemsFound => format!("the file has no {expected} in PEM"),
        _ => "the file is not valid PEM: check that it is complete and has its line breaks"
            .to_owned(),
    }
}
