//! TLS 1.3 by a shared secret, without certificates to issue or renew.
//!
//! The secret and a salt give an Ed25519 key, by PBKDF2. Each side shows it as a raw public key
//! (RFC 7250), and accepts only the keys of its own secrets.

use std::num::NonZeroU32;
use std::sync::Arc;

use ring::pbkdf2;
use tokio_rustls::rustls::client::AlwaysResolvesClientRawPublicKeys;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{self, CryptoProvider};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::AlwaysResolvesServerRawPublicKeys;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::{BETWEEN_NODES, client_builder, provider, server_builder};

/// Any peer that connects sees the public key, and can try secrets against it.
const ROUNDS: NonZeroU32 = NonZeroU32::new(100_000).expect("it is not zero");
/// The PKCS #8 document of an Ed25519 key, up to its 32 bytes (RFC 8410).
const KEY_PREFIX: [u8; 16] = [
    0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20,
];

#[derive(Debug)]
struct Verifier {
    provider: Arc<CryptoProvider>,
    keys: Vec<CertificateDer<'static>>,
}

/// Both sides of a connection. The first secret is this node's own. Takes some 20 ms for each.
pub(crate) fn configure<S: AsRef<[u8]>>(
    salt: &str,
    secrets: &[S],
) -> Result<(TlsAcceptor, TlsConnector), Error> {
    let provider = provider();
    let derive = |secret: &S| {
        let mut seed = [0; 32];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            ROUNDS,
            salt.as_bytes(),
            secret.as_ref(),
            &mut seed,
        );
        let document = PrivatePkcs8KeyDer::from([&KEY_PREFIX[..], &seed].concat());
        let key = provider.key_provider.load_private_key(document.into())?;
        let public = key
            .public_key()
            .ok_or(Error::NoCertificatesPresented)?
            .to_vec();
        Ok(Arc::new(CertifiedKey::new(vec![public.into()], key)))
    };
    let keys = secrets
        .iter()
        .map(derive)
        .collect::<Result<Vec<_>, Error>>()?;
    let own = keys.first().ok_or(Error::NoCertificatesPresented)?;
    let verifier = Arc::new(Verifier {
        provider: Arc::clone(&provider),
        keys: keys.iter().flat_map(|key| key.cert.clone()).collect(),
    });
    let server = server_builder(BETWEEN_NODES)
        .with_client_cert_verifier(verifier.clone())
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(
            Arc::clone(own),
        )));
    let client = client_builder(BETWEEN_NODES)
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
            Arc::clone(own),
        )));
    Ok((Arc::new(server).into(), Arc::new(client).into()))
}

impl Verifier {
    fn check(&self, key: &CertificateDer<'_>) -> Result<(), Error> {
        self.keys
            .iter()
            .any(|known| known == key)
            .then_some(())
            .ok_or(CertificateError::UnknownIssuer.into())
    }
}

/// The methods that the two traits have in common.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("nodes use TLS 1.3".to_owned()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &self.provider.signature_verification_algorithms;
            crypto::verify_tls13_signature_with_raw_key(
                message,
                &key.as_ref().into(),
                signature,
                algorithms,
            )
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for Verifier {
    verify_signatures!();

    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(key).map(|()| ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for Verifier {
    verify_signatures!();

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(key).map(|()| ClientCertVerified::assertion())
    }
}
