//! The certificates of connections to etcd and `PostgreSQL`.

use std::fmt;
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore};

/// TLS to etcd or `PostgreSQL`: the certificate authorities to trust, and a client certificate if
/// the servers ask for one.
///
/// A server's certificate is always verified, and has to name the host or IP address in its
/// `subjectAltName`. Only the given authorities are trusted. For a server with a public
/// certificate, give the system's bundle, such as `/etc/ssl/certs/ca-certificates.crt`.
///
/// A connection never falls back to plain text. Leave `sslmode=verify-full` and `sslrootcert` out
/// of a connection string of `PostgreSQL`.
///
/// ```no_run
/// use std::fs::read;
/// use tenure::reservation::Tls;
///
/// let tls = Tls::new(read("ca.pem")?)?.identity(read("client.pem")?, read("client.key")?)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Tls {
    authorities: Arc<[u8]>,
    identity: Option<Arc<Identity>>,
    /// The same, parsed.
    #[cfg_attr(not(feature = "postgres-tls"), expect(dead_code))]
    config: Arc<ClientConfig>,
}

/// A client's certificate chain and key, in PEM.
struct Identity {
    certificate: Vec<u8>,
    key: Vec<u8>,
}

impl Tls {
    /// Trusts the certificate authorities in that PEM text.
    ///
    /// # Errors
    ///
    /// [`TlsError::Authorities`] if the text has no usable certificate.
    pub fn new(authorities: impl AsRef<[u8]>) -> Result<Self, TlsError> {
        Self::parse(authorities.as_ref().into(), None)
    }

    /// Shows that certificate chain to the servers. The chain and its private key are PEM texts.
    ///
    /// # Errors
    ///
    /// [`TlsError::Certificate`] or [`TlsError::Key`] if one can't be read, and
    /// [`TlsError::Refused`] if they don't belong together.
    pub fn identity(
        self,
        certificate: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
    ) -> Result<Self, TlsError> {
        let identity = Identity {
            certificate: certificate.as_ref().to_vec(),
            key: key.as_ref().to_vec(),
        };
        Self::parse(self.authorities, Some(Arc::new(identity)))
    }

    /// The parser's own messages are dropped: they quote the line at fault, which may be the whole
    /// key.
    fn parse(authorities: Arc<[u8]>, identity: Option<Arc<Identity>>) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&authorities).unwrap_or_default());
        if roots.is_empty() {
            return Err(TlsError::Authorities);
        }
        let refused = |error: rustls::Error| TlsError::Refused {
            reason: error.to_string(),
        };
        #[expect(deprecated, reason = "the other provider takes minutes to build")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(refused)?
            .with_root_certificates(roots);
        let mut config = match &identity {
            None => builder.with_no_client_auth(),
            Some(identity) => {
                let chain = certificates(&identity.certificate).ok_or(TlsError::Certificate)?;
                let key = PrivateKeyDer::from_pem_slice(&identity.key).or(Err(TlsError::Key))?;
                builder.with_client_auth_cert(chain, key).map_err(refused)?
            }
        };
        // PostgreSQL demands it with `sslnegotiation=direct`.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(Self {
            authorities,
            identity,
            config: Arc::new(config),
        })
    }

    #[cfg(feature = "etcd-tls")]
    pub(super) fn for_etcd(&self) -> etcd_client::TlsOptions {
        use etcd_client::{Certificate, Identity, TlsOptions};
        let options = TlsOptions::new().ca_certificate(Certificate::from_pem(&self.authorities));
        match &self.identity {
            Some(identity) => {
                options.identity(Identity::from_pem(&identity.certificate, &identity.key))
            }
            None => options,
        }
    }

    #[cfg(feature = "postgres-tls")]
    pub(super) fn for_postgres(&self) -> tokio_postgres_rustls::MakeRustlsConnect {
        tokio_postgres_rustls::MakeRustlsConnect::new(ClientConfig::clone(&self.config))
    }
}

/// `None` unless there is one at least, and all are complete.
fn certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    all.ok().filter(|all| !all.is_empty())
}

/// Without the key.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("has_identity", &self.identity.is_some())
            .finish_non_exhaustive()
    }
}

/// Why certificates can't be used. The message never quotes them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TlsError {
    /// The text of the certificate authorities has no usable certificate in PEM.
    Authorities,
    /// The text of the client's certificate has none in PEM.
    Certificate,
    /// The text of the client's key has no unencrypted private key in PEM.
    Key,
    /// The TLS library refuses the client's certificate with its key.
    Refused {
        /// The library's message.
        reason: String,
    },
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let missing = match self {
            Self::Authorities => "certificate of an authority",
            Self::Certificate => "client certificate",
            Self::Key => "unencrypted private key",
            Self::Refused { reason } => {
                return write!(
                    f,
                    "the client certificate can't be used with that key ({reason}): give an X.509 v3 certificate \
                     and its own key"
                );
            }
        };
        write!(
            f,
            "the text has no {missing} in PEM: give the whole content of the file, not its path"
        )
    }
}

impl std::error::Error for TlsError {}
