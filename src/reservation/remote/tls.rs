//! The certificates of connections to etcd and `PostgreSQL`.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio_rustls::rustls::{self, ClientConfig};

use crate::secret::files::{SecretContent, SecretSource};
use crate::secret::pem;
use crate::secret::tls::{WITH_OTHER_PROGRAMS, client_builder};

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
/// Each new connection reads the files again, so renewed ones need no restart. While they are
/// incomplete or don't belong together, the former certificates stay in use.
///
/// ```no_run
/// use tenure::reservation::Tls;
///
/// let tls = Tls::from_file("ca.pem")?.identity_files("client.pem", "client.key")?;
/// # Ok::<(), tenure::reservation::TlsError>(())
/// ```
#[derive(Clone)]
pub struct Tls {
    /// The authorities. With an identity, its chain and its key follow.
    sources: Arc<[SecretSource]>,
    last_good: Arc<ArcSwap<LoadedTls>>,
}

/// One version of the sources.
struct LoadedTls {
    /// In the order of the sources.
    texts: Vec<Vec<u8>>,
    /// The same, parsed.
    #[cfg_attr(not(feature = "postgres-tls"), expect(dead_code))]
    config: ClientConfig,
}

impl Tls {
    /// Trusts the certificate authorities in that PEM file, as it is at each new connection.
    ///
    /// # Errors
    ///
    /// [`TlsError::File`] if it can't be read, and [`TlsError::Authorities`] if it has no usable
    /// certificate.
    pub fn from_file(authorities: impl AsRef<Path>) -> Result<Self, TlsError> {
        Self::load([SecretSource::file(authorities.as_ref())].into())
    }

    /// Trusts the certificate authorities in that PEM text.
    ///
    /// # Errors
    ///
    /// [`TlsError::Authorities`] if the text has no usable certificate.
    pub fn new(authorities: impl AsRef<[u8]>) -> Result<Self, TlsError> {
        Self::load([SecretSource::fixed(authorities.as_ref())].into())
    }

    /// Shows a certificate chain to the servers. The chain and its private key are in these PEM
    /// files, as they are at each new connection.
    ///
    /// # Errors
    ///
    /// [`TlsError::File`] if one can't be read, and those of [`identity`](Self::identity).
    pub fn identity_files(
        self,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, TlsError> {
        self.with_identity([certificate.as_ref(), key.as_ref()].map(SecretSource::file))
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
        self.with_identity([certificate.as_ref(), key.as_ref()].map(SecretSource::fixed))
    }

    fn with_identity(self, [certificate, key]: [SecretSource; 2]) -> Result<Self, TlsError> {
        Self::load([self.sources[0].clone(), certificate, key].into())
    }

    fn load(sources: Arc<[SecretSource]>) -> Result<Self, TlsError> {
        let loaded = LoadedTls::parse(read(&sources)?)?;
        Ok(Self {
            sources,
            last_good: Arc::new(ArcSwap::from_pointee(loaded)),
        })
    }

    /// Reads the files.
    fn current(&self) -> Arc<LoadedTls> {
        let reloaded = read(&self.sources).and_then(|texts| {
            if texts != self.last_good.load().texts {
                self.last_good.store(Arc::new(LoadedTls::parse(texts)?));
            }
            Ok(())
        });
        #[cfg(feature = "tracing")]
        if let Err(error) = &reloaded {
            crate::sync::wake::catch_panic(|| {
                tracing::warn!(target: "tenure", %error, "store certificate not reloaded");
            });
        }
        drop(reloaded);
        self.last_good.load_full()
    }

    #[cfg(feature = "etcd-tls")]
    pub(super) fn for_etcd(&self) -> etcd_client::TlsOptions {
        use etcd_client::{Certificate, Identity, TlsOptions};
        let current = self.current();
        let options = TlsOptions::new().ca_certificate(Certificate::from_pem(&current.texts[0]));
        match &current.texts[..] {
            [_, certificate, key] => options.identity(Identity::from_pem(certificate, key)),
            _ => options,
        }
    }

    #[cfg(feature = "postgres-tls")]
    pub(super) fn for_postgres(&self) -> tokio_postgres_rustls::MakeRustlsConnect {
        tokio_postgres_rustls::MakeRustlsConnect::new(self.current().config.clone())
    }
}

fn read(sources: &[SecretSource]) -> Result<Vec<Vec<u8>>, TlsError> {
    let contents = sources.iter().map(SecretSource::read);
    let named = |(content, what): (SecretContent, _)| {
        content.map_err(|reason| TlsError::File { what, reason })
    };
    let uses = ["authorities", "certificate", "key"];
    contents.zip(uses).map(named).collect()
}

impl LoadedTls {
    fn parse(texts: Vec<Vec<u8>>) -> Result<Self, TlsError> {
        let roots = pem::authorities(&texts[0]).or(Err(TlsError::Authorities))?;
        let refused = |error: rustls::Error| TlsError::Refused {
            reason: error.to_string(),
        };
        let builder = client_builder(WITH_OTHER_PROGRAMS).with_root_certificates(roots);
        let mut config = match &texts[..] {
            [_, certificate, key] => {
                let chain = pem::certificates(certificate).or(Err(TlsError::Certificate))?;
                let key = pem::key(key).or(Err(TlsError::Key))?;
                builder.with_client_auth_cert(chain, key).map_err(refused)?
            }
            _ => builder.with_no_client_auth(),
        };
        // PostgreSQL demands it with `sslnegotiation=direct`.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(Self { texts, config })
    }
}

/// Without the key.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("has_identity", &(self.sources.len() > 1))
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
    /// A file can't be read.
    #[non_exhaustive]
    File {
        /// Its use: `authorities`, `certificate` or `key`. Its path may be a key by mistake.
        what: &'static str,
        /// The system's message.
        reason: String,
    },
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let missing = match self {
            Self::Authorities => "certificate of an authority",
            Self::Certificate => "client certificate",
            Self::Key => "unencrypted private key",
            Self::File { what, reason } => {
                return write!(
                    f,
                    "the file of the {what} can't be read ({reason}): check its path and its permissions"
                );
            }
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
            "the text has no {missing} in PEM: give the whole content of the file, not its path, \
             or else the path to `from_file` or `identity_files`"
        )
    }
}

impl std::error::Error for TlsError {}
