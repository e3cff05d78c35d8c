//! The certificates that the client trusts.

use std::io;
use std::path::Path;
use std::sync::Arc;

use tenure::secret::tls::{WITH_OTHER_PROGRAMS, client_builder, provider};
use tenure::secret::{files, pem, trim};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

/// Trusts the certificates of the file, or else those of the system.
pub(super) fn connector(ca_file: Option<&Path>) -> io::Result<TlsConnector> {
    let trusted = match ca_file {
        Some(path) => {
            let text = files::read(path)
                .map_err(|error| io::Error::other(format!("--ca-file: {error}")))?;
            pem::certificates(trim(&text))
                .map_err(|cause| io::Error::other(format!("--ca-file: the file {cause}")))?
        }
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    let standard = WebPkiServerVerifier::builder_with_provider(roots.into(), provider())
        .build()
        .map_err(|_| io::Error::other("no certificate to trust: give one in PEM with --ca-file"))?;
    let config = client_builder(WITH_OTHER_PROGRAMS)
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { standard, trusted }))
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

/// The standard verifier, but a server may also present a trusted certificate itself.
///
/// `openssl req -x509` marks a self-signed certificate as a CA. OpenSSL's clients accept it from a
/// server, and rustls does not.
#[derive(Debug)]
struct Verifier {
    standard: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let standard = &self.standard;
        match standard.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // The period of validity is checked before this, and has errors of its own.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.trusted.contains(certificate) =>
            {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let standard = &self.standard;
        standard.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let standard = &self.standard;
        standard.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}
