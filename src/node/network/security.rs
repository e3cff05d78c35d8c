//! Which peers may connect: those with a secret, those with a certificate, or all.

use std::net::SocketAddr;
use std::sync::Arc;
use std::{fmt, io};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore, ServerConfig, crypto, version};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::error::NetworkError;
use super::secret;
use crate::secret::{is_guessable, trim};

const SHORTEST_SECRET: usize = 16;
/// It can't have the cluster's name, which a tool learns only after the handshake.
const SALT: &str = "tenure network";

/// A connection after its handshake.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// How both ends of a connection prove that they belong to the cluster. Cheap to clone.
///
/// There are no roles: each peer that passes may take, list and end any lock.
#[derive(Clone)]
pub struct Security(Kind);

#[derive(Clone)]
enum Kind {
    Loopback,
    Open,
    Secret {
        acceptor: TlsAcceptor,
        connector: TlsConnector,
        is_guessable: bool,
    },
    Certificates(TlsAcceptor, TlsConnector),
}

impl Security {
    /// TLS 1.3 between the owners of a secret, without certificates. It takes some 20 ms.
    ///
    /// Choose random bytes, as from `openssl rand -hex 32`, and another secret for each cluster.
    /// A stranger at the listener can try guesses offline. So a listener beyond loopback refuses a
    /// placeholder such as `${SECRET}`, a sample of this manual, and a pattern such as all zeros.
    ///
    /// Pass a file's content as it is. Text loses its byte order mark and the white space at its
    /// ends. Other bytes are taken whole.
    ///
    /// # Errors
    ///
    /// [`NetworkError::BadOption`] if it has fewer than 16 bytes.
    pub fn secret(secret: impl AsRef<[u8]>) -> Result<Self, NetworkError> {
        Self::secrets([secret])
    }

    /// Like [`secret`](Self::secret) with the first one, and also accepts peers that have another
    /// one of these.
    ///
    /// To replace a secret, roll out `[old, new]` to all nodes and clients, then `[new, old]`, and
    /// then `[new]`.
    ///
    /// # Errors
    ///
    /// [`NetworkError::BadOption`] if there is none, or one has fewer than 16 bytes.
    pub fn secrets(
        secrets: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Self, NetworkError> {
        let given: Vec<_> = secrets.into_iter().collect();
        let secrets: Vec<_> = given.iter().map(|one| trim(one.as_ref())).collect();
        if secrets.is_empty() || secrets.iter().any(|one| one.len() < SHORTEST_SECRET) {
            let reason = "a secret needs 16 bytes or more: make one with `openssl rand -hex 32`";
            return Err(NetworkError::BadOption { reason });
        }
        let (acceptor, connector) = secret::configure(SALT, &secrets).map_err(refused)?;
        Ok(Self(Kind::Secret {
            acceptor,
            connector,
            is_guessable: secrets.into_iter().any(is_guessable),
        }))
    }

    /// Mutual TLS 1.3. The arguments are PEM texts: the authorities to trust, this process's
    /// certificate chain, and its private key.
    ///
    /// Each certificate of these authorities is let in, so use some of your own. A listener's
    /// certificate has to name the host or IP address by which others call it. It is also shown as
    /// a client's, so it needs both extended key usages, or none.
    ///
    /// # Errors
    ///
    /// [`NetworkError::Tls`] if a text can't be read, or the key is of another certificate.
    pub fn tls(
        authorities: impl AsRef<[u8]>,
        certificate: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
    ) -> Result<Self, NetworkError> {
        Self::parse(
            trim(authorities.as_ref()),
            trim(certificate.as_ref()),
            trim(key.as_ref()),
        )
    }

    /// No check and no encryption, for tests and one machine. A listener accepts only a loopback
    /// address, which each user of the machine can reach.
    #[must_use]
    pub fn none() -> Self {
        Self(Kind::Loopback)
    }

    /// No check and no encryption, on any address. **Any program that reaches a listener can take
    /// and end all locks.** It is for a network that checks its peers itself, like a service mesh.
    #[must_use]
    pub fn open_to_anyone() -> Self {
        Self(Kind::Open)
    }

    /// The parser's own messages are dropped: they quote the line at fault, which may be the key.
    fn parse(authorities: &[u8], certificate: &[u8], key: &[u8]) -> Result<Self, NetworkError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(authorities).unwrap_or_default());
        if roots.is_empty() {
            return Err(missing("the text of the authorities has no certificate"));
        }
        let roots = Arc::new(roots);
        let chain =
            certificates(certificate).ok_or_else(|| missing("the own chain has no certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(key)
            .map_err(|_| missing("the text of the key has no unencrypted private key"))?;
        #[expect(deprecated, reason = "the other provider takes minutes to build")]
        let provider = Arc::new(crypto::ring::default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&version::TLS13])
            .map_err(refused)?
            .with_client_cert_verifier(verifier.build().map_err(refused)?)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(refused)?;
        // A resumed session would outlast its certificate.
        server.send_tls13_tickets = 0;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&version::TLS13])
            .map_err(refused)?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .map_err(refused)?;
        let (server, client) = (Arc::new(server), Arc::new(client));
        Ok(Self(Kind::Certificates(server.into(), client.into())))
    }

    /// Refuses a listener's address at which strangers would get in.
    pub(super) fn check_exposure(&self, address: SocketAddr) -> Result<(), NetworkError> {
        match self.0 {
            _ if address.ip().to_canonical().is_loopback() => Ok(()),
            Kind::Loopback => Err(NetworkError::Exposed {
                address: address.to_string(),
            }),
            Kind::Secret {
                is_guessable: true, ..
            } => Err(NetworkError::BadOption {
                reason: "anyone can guess the secret, which is a placeholder, a sample or a \
                         pattern: make one with `openssl rand -hex 32`",
            }),
            _ => Ok(()),
        }
    }

    pub(super) async fn accept(&self, socket: TcpStream) -> io::Result<Box<dyn Stream>> {
        socket.set_nodelay(true)?;
        Ok(match &self.0 {
            Kind::Loopback | Kind::Open => Box::new(socket),
            Kind::Secret { acceptor, .. } | Kind::Certificates(acceptor, _) => {
                Box::new(acceptor.accept(socket).await?)
            }
        })
    }

    /// A refusal has the kind `InvalidData`.
    pub(super) async fn connect(
        &self,
        host: &str,
        socket: TcpStream,
    ) -> io::Result<Box<dyn Stream>> {
        socket.set_nodelay(true)?;
        let (connector, name) = match &self.0 {
            Kind::Loopback | Kind::Open => return Ok(Box::new(socket)),
            Kind::Secret { connector, .. } => (connector, socket.peer_addr()?.ip().into()),
            Kind::Certificates(_, connector) => {
                let name = ServerName::try_from(host.to_owned());
                let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
                (connector, name.map_err(invalid)?)
            }
        };
        let stream = connector.connect(name, socket).await;
        Ok(Box::new(stream.map_err(|error| self.explain(error))?))
    }

    /// Under a secret, the user has no certificate that could be wrong.
    fn explain(&self, error: io::Error) -> io::Error {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        match (&self.0, cause) {
            (Kind::Secret { .. }, Some(rustls::Error::InvalidCertificate(_))) => {
                io::Error::new(io::ErrorKind::InvalidData, "it has another secret")
            }
            _ => error,
        }
    }
}

/// `None` unless there is one at least, and all are complete.
fn certificates(pem: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    all.ok().filter(|all| !all.is_empty())
}

fn missing(what: &str) -> NetworkError {
    let reason = format!("{what} in PEM: give the whole content of the file, not its path");
    NetworkError::Tls { reason }
}

fn refused(error: impl fmt::Display) -> NetworkError {
    let reason = format!("TLS can't be set up ({error}): give an X.509 v3 certificate and its key");
    NetworkError::Tls { reason }
}

/// Without keys.
impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            Kind::Loopback => "Security::none",
            Kind::Open => "Security::open_to_anyone",
            Kind::Secret { .. } => "Security::secret",
            Kind::Certificates(..) => "Security::tls",
        })
    }
}
