//! Which peers may connect: those with a secret, those with a certificate, or all.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, rustls};

use super::certificates::{Certificates, refused, server_name};
use super::error::NetworkError;
use crate::secret::files::SecretSource;
use crate::secret::tls::shared_secret;
use crate::secret::tls::stream::{PeerStream, boxed};
use crate::secret::{is_guessable, trim};

const SHORTEST_SECRET: usize = 16;
/// It can't have the cluster's name, which a tool learns only after the handshake.
const SALT: &str = "tenure network";

/// How both ends of a connection prove that they belong to the cluster. Cheap to clone.
///
/// There are no roles: each peer that passes may take, list and end any lock.
#[derive(Clone)]
pub struct Security(SecurityMode);

#[derive(Clone)]
enum SecurityMode {
    Loopback,
    Open,
    Secret {
        acceptor: TlsAcceptor,
        connector: TlsConnector,
        is_guessable: bool,
    },
    Certificates(Arc<Certificates>),
}

impl Security {
    /// TLS 1.3 between the owners of a secret, without certificates.
    ///
    /// The call takes some 20 ms. In a build without optimisation it takes seconds, unless your
    /// manifest has `opt-level = 2` under `[profile.dev.package.ring]`.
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
        let (acceptor, connector) = shared_secret::configure(SALT, &secrets).map_err(refused)?;
        Ok(Self(SecurityMode::Secret {
            acceptor,
            connector,
            is_guessable: secrets.into_iter().any(is_guessable),
        }))
    }

    /// Mutual TLS 1.3, with certificates that are renewed on disk. The arguments name PEM files:
    /// the authorities to trust, this process's certificate chain, and its private key.
    ///
    /// Each certificate of these authorities is let in, so use some of your own. A listener's
    /// certificate has to name the host or IP address of the listener. It is also shown as a
    /// client's, so it needs both extended key usages, or none.
    ///
    /// Listeners and clients read the files once a second, and take new ones that have stayed the
    /// same for that time. Open connections go on. The former certificates stay in use while the
    /// files are incomplete or don't belong together, or if peers would refuse only the new one.
    /// The event `certificate not reloaded` says why.
    ///
    /// The event `certificate expires soon` comes in the last sixth of a certificate's lifetime,
    /// and 30 days before its end at the earliest.
    ///
    /// # Errors
    ///
    /// [`NetworkError::Tls`] if a file can't be read, or the key is of another certificate.
    pub fn tls_files(
        authorities: impl AsRef<Path>,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, NetworkError> {
        Self::load(
            [authorities.as_ref(), certificate.as_ref(), key.as_ref()].map(SecretSource::file),
        )
    }

    /// Like [`tls_files`](Self::tls_files), with PEM texts in place of files. A new certificate
    /// then needs a restart.
    ///
    /// # Errors
    ///
    /// [`NetworkError::Tls`] if a text can't be read, or the key is of another certificate.
    pub fn tls(
        authorities: impl AsRef<[u8]>,
        certificate: impl AsRef<[u8]>,
        key: impl AsRef<[u8]>,
    ) -> Result<Self, NetworkError> {
        Self::load(
            [authorities.as_ref(), certificate.as_ref(), key.as_ref()].map(SecretSource::fixed),
        )
    }

    /// No check and no encryption, for tests and one machine. A listener accepts only a loopback
    /// address, which each user of the machine can reach.
    #[must_use]
    pub fn none() -> Self {
        Self(SecurityMode::Loopback)
    }

    /// No check and no encryption, on any address. **Any program that reaches a listener can take
    /// and end all locks.** It is for a network that checks its peers itself, like a service mesh.
    #[must_use]
    pub fn open_to_anyone() -> Self {
        Self(SecurityMode::Open)
    }

    fn load(sources: [SecretSource; 3]) -> Result<Self, NetworkError> {
        let certificates = Certificates::load(sources)?;
        Ok(Self(SecurityMode::Certificates(Arc::new(certificates))))
    }

    pub(super) fn certificates(&self) -> Option<&Arc<Certificates>> {
        match &self.0 {
            SecurityMode::Certificates(certificates) => Some(certificates),
            _ => None,
        }
    }

    /// Fails if peers would now refuse the certificate of a listener at that address. It verifies
    /// the chain twice, and reads no file.
    pub(in crate::node) fn check_own(&self, address: &str) -> Result<(), NetworkError> {
        self.certificates()
            .map_or(Ok(()), |certificates| certificates.check_own(address))
    }

    /// Refuses a listener's address at which strangers would get in.
    pub(super) fn check_exposure(&self, address: SocketAddr) -> Result<(), NetworkError> {
        match self.0 {
            _ if address.ip().to_canonical().is_loopback() => Ok(()),
            SecurityMode::Loopback => Err(NetworkError::Exposed {
                address: address.to_string(),
            }),
            SecurityMode::Secret {
                is_guessable: true, ..
            } => Err(NetworkError::BadOption {
                reason: "anyone can guess the secret, which is a placeholder, a sample or a \
                         pattern: make one with `openssl rand -hex 32`",
            }),
            _ => Ok(()),
        }
    }

    pub(super) async fn accept(&self, socket: TcpStream) -> io::Result<Box<dyn PeerStream>> {
        socket.set_nodelay(true)?;
        Ok(match &self.0 {
            SecurityMode::Loopback | SecurityMode::Open => Box::new(socket),
            SecurityMode::Secret { acceptor, .. } => boxed(acceptor.accept(socket).await?),
            SecurityMode::Certificates(own) => boxed(own.acceptor().accept(socket).await?),
        })
    }

    /// A refusal has the kind `InvalidData`.
    pub(super) async fn connect(
        &self,
        host: &str,
        socket: TcpStream,
    ) -> io::Result<Box<dyn PeerStream>> {
        socket.set_nodelay(true)?;
        let (connector, name) = match &self.0 {
            SecurityMode::Loopback | SecurityMode::Open => return Ok(Box::new(socket)),
            SecurityMode::Secret { connector, .. } => {
                (connector.clone(), socket.peer_addr()?.ip().into())
            }
            SecurityMode::Certificates(own) => {
                let name = server_name(host);
                let name = name.ok_or_else(|| refusal("no certificate can name that host"))?;
                (own.connector(), name)
            }
        };
        let stream = connector.connect(name, socket).await;
        Ok(boxed(stream.map_err(|error| self.explain(error))?))
    }

    /// Puts an error of a handshake in the user's terms.
    pub(super) fn explain(&self, error: io::Error) -> io::Error {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        match (&self.0, cause) {
            // The user has no certificate that could be wrong.
            (SecurityMode::Secret { .. }, Some(rustls::Error::InvalidCertificate(_))) => {
                refusal("it has another secret")
            }
            // An alert of TLS reads as the length of a huge frame.
            (SecurityMode::Loopback | SecurityMode::Open, _)
                if error.kind() == io::ErrorKind::InvalidData =>
            {
                refusal("it expects a secret or a certificate, or is another kind of server")
            }
            _ => error,
        }
    }
}

fn refusal(cause: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

/// Without keys.
impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            SecurityMode::Loopback => "Security::none",
            SecurityMode::Open => "Security::open_to_anyone",
            SecurityMode::Secret { .. } => "Security::secret",
            SecurityMode::Certificates(..) => "Security::tls",
        })
    }
}
