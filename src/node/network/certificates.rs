//! Mutual TLS, with certificates that follow their files.
//!
//! Each listener and each client has a task that polls the files, and reports for its node. They
//! share the certificates in use, so a handshake never waits for the disk.
//!
//! New files are taken unless they are worse: they must pass each check that those in use pass.
//! They are judged again at each poll, since time alone can change the outcome.

use std::fmt::Display;
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::ServerCertVerifier;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::{CertificateError, Error};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::error::NetworkError;
use super::events::NetworkEvents;
use crate::address::{split, without_zone};
use crate::secret::files::{SecretContent, SecretSource, SecretWatch};
use crate::secret::pem::{self, Unusable};
use crate::secret::tls::{BETWEEN_NODES, client_builder, provider, server_builder};
use crate::secret::validity::{Concern, Validity};

pub(super) struct Certificates {
    /// The authorities, the own chain, and its key.
    sources: [SecretSource; 3],
    current: ArcSwap<LoadedCertificates>,
    /// The addresses of the listeners that show the chain. Reloads take turns under this lock.
    listeners: Mutex<Vec<Weak<str>>>,
}

/// One version of the files.
struct LoadedCertificates {
    contents: [SecretContent; 3],
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    /// It is not empty.
    chain: Vec<CertificateDer<'static>>,
    validity: Validity,
    client_verifier: Arc<dyn ClientCertVerifier>,
    server_verifier: Arc<WebPkiServerVerifier>,
}

impl Certificates {
    pub(super) fn load(sources: [SecretSource; 3]) -> Result<Self, NetworkError> {
        let loaded =
            LoadedCertificates::parse(&sources, sources.each_ref().map(SecretSource::read))?;
        Ok(Self {
            sources,
            current: ArcSwap::from_pointee(loaded),
            listeners: Mutex::default(),
        })
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        self.current.load().acceptor.clone()
    }

    pub(super) fn connector(&self) -> TlsConnector {
        self.current.load().connector.clone()
    }

    /// Fails if peers with the same authorities would refuse a listener at that address now.
    pub(super) fn check_own(&self, address: &str) -> Result<(), NetworkError> {
        let current = self.current.load();
        let checked = current.check_listener(address);
        checked
            .and_then(|()| current.check_client())
            .map_err(|reason| NetworkError::Certificate {
                address: address.to_owned(),
                reason,
            })
    }

    /// Makes later certificates name that address too, for as long as it is not dropped.
    pub(super) fn add_listener(&self, address: &Arc<str>) {
        let mut listeners = self.listeners.lock();
        listeners.retain(|listener| listener.strong_count() > 0);
        listeners.push(Arc::downgrade(address));
    }

    /// Reads the files now, since no task may have followed them for long. Blocks.
    pub(super) fn refresh(&self) {
        // The task that follows reports a bad file.
        _ = self.offer(self.sources.each_ref().map(SecretSource::read));
    }

    /// Reloads the files, and reports on the certificate. It never returns.
    pub(super) async fn follow(&self, events: &NetworkEvents) {
        let mut watch = SecretWatch::new(self.sources.clone());
        let mut reported = self.current.load_full();
        let mut last_concern = None;
        let mut last_refusal = None;
        loop {
            let current = self.current.load_full();
            events.certificate_expiry(current.validity.expiry());
            if !Arc::ptr_eq(&current, &reported) {
                events.certificate_reloaded();
            }
            let concern = current.validity.concern();
            match concern.filter(|_| concern != last_concern) {
                Some(concern @ Concern::Ending(_)) => events.certificate_ending(&concern),
                Some(concern) => events.certificate_invalid(&concern),
                None => {}
            }
            (reported, last_concern) = (current, concern);
            if let Some(contents) = watch.poll().await {
                let refusal = self.offer(contents).err().map(|error| error.to_string());
                if let Some(error) = refusal.as_ref().filter(|_| refusal != last_refusal) {
                    events.certificate_not_reloaded(error);
                }
                last_refusal = refusal;
            }
        }
    }

    /// Takes these contents into use, unless they are worse.
    fn offer(&self, contents: [SecretContent; 3]) -> Result<(), NetworkError> {
        let listeners = self.listeners.lock();
        let old = self.current.load_full();
        if old.contents == contents {
            return Ok(());
        }
        let new = LoadedCertificates::parse(&self.sources, contents)?;
        let require = |check: &dyn Fn(&LoadedCertificates) -> Result<(), String>| match check(&new)
        {
            Err(reason) if check(&old).is_ok() => Err(NetworkError::Tls {
                reason: format!("the new certificate {reason}"),
            }),
            _ => Ok(()),
        };
        require(&LoadedCertificates::check_client)?;
        for address in listeners.iter().filter_map(Weak::upgrade) {
            require(&|loaded| loaded.check_listener(&address))?;
        }
        self.current.store(Arc::new(new));
        Ok(())
    }
}

impl LoadedCertificates {
    fn parse(
        sources: &[SecretSource; 3],
        contents: [SecretContent; 3],
    ) -> Result<Self, NetworkError> {
        let roots = parse("authorities", &sources[0], &contents[0], pem::authorities)?;
        let chain = parse("own chain", &sources[1], &contents[1], pem::certificates)?;
        let key = parse("key", &sources[2], &contents[2], pem::key)?;
        let roots = Arc::new(roots);
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider());
        let client_verifier = client_verifier.build().map_err(refused)?;
        let server_verifier = WebPkiServerVerifier::builder_with_provider(roots, provider());
        let server_verifier = server_verifier.build().map_err(refused)?;
        let mut server = server_builder(BETWEEN_NODES)
            .with_client_cert_verifier(Arc::clone(&client_verifier))
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(refused)?;
        // A resumed session would outlast its certificate.
        server.send_tls13_tickets = 0;
        let client = client_builder(BETWEEN_NODES)
            .with_webpki_verifier(Arc::clone(&server_verifier))
            .with_client_auth_cert(chain.clone(), key)
            .map_err(refused)?;
        Ok(Self {
            contents,
            acceptor: Arc::new(server).into(),
            connector: Arc::new(client).into(),
            validity: Validity::of(&chain),
            chain,
            client_verifier,
            server_verifier,
        })
    }

    /// Checks the chain as a listener checks its caller's.
    fn check_client(&self) -> Result<(), String> {
        let (own, issuers) = (&self.chain[0], &self.chain[1..]);
        let verifier = &self.client_verifier;
        let outcome = verifier.verify_client_cert(own, issuers, UnixTime::now());
        outcome.map(drop).map_err(|error| self.explain(&error))
    }

    /// Checks the chain as a caller of that address does.
    fn check_listener(&self, address: &str) -> Result<(), String> {
        let host = split(address).map_or(address, |(host, _)| host);
        let unnamed = || {
            format!(
                "does not name {host}: add that to its `subjectAltName`, or listen at an address \
                 that it names, and pass the socket's own to `Network::bind`"
            )
        };
        let name = server_name(host).ok_or_else(unnamed)?;
        // A listener on all interfaces does not say by which name it is called.
        let is_anywhere = matches!(name, ServerName::IpAddress(ip)
            if std::net::IpAddr::from(ip).is_unspecified());
        let (own, issuers) = (&self.chain[0], &self.chain[1..]);
        let verifier = &self.server_verifier;
        match verifier.verify_server_cert(own, issuers, &name, &[], UnixTime::now()) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => is_anywhere.ok_or_else(unnamed),
            outcome => outcome.map(drop).map_err(|error| self.explain(&error)),
        }
    }

    /// The text follows the subject "the certificate".
    fn explain(&self, error: &Error) -> String {
        use CertificateError::{BadSignature, UnknownIssuer};
        match (self.validity.concern(), error) {
            (Some(concern @ (Concern::Early(_) | Concern::Expired(_))), _) => {
                format!("{concern}: renew it, or correct this machine's clock")
            }
            (_, Error::InvalidCertificate(UnknownIssuer | BadSignature)) => {
                "is not from one of the given authorities: add its authority to them, or the \
                 missing certificates to its chain"
                    .to_owned()
            }
            _ => format!(
                "is refused ({error}): give one that is no authority, with both extended key \
                 usages or none"
            ),
        }
    }
}

/// The name that the certificate of that host has to have.
pub(super) fn server_name(host: &str) -> Option<ServerName<'static>> {
    ServerName::try_from(without_zone(host).to_owned()).ok()
}

/// No error has the path, which may be a key that was passed in its place.
fn parse<T>(
    part: &str,
    source: &SecretSource,
    content: &SecretContent,
    parser: impl FnOnce(&[u8]) -> Result<T, Unusable>,
) -> Result<T, NetworkError> {
    let reason = match content.as_deref().map(parser) {
        Ok(Ok(parsed)) => return Ok(parsed),
        Err(cause) => format!(
            "the file of the {part} can't be read ({cause}): check its path and its permissions"
        ),
        Ok(Err(cause)) if source.path().is_some() => format!("the file of the {part} {cause}"),
        Ok(Err(cause @ Unusable::Invalid)) => format!("the text of the {part} {cause}"),
        Ok(Err(cause)) => format!(
            "the text of the {part} {cause}: give the content of the file, not its path, or call \
             `Security::tls_files`"
        ),
    };
    Err(NetworkError::Tls { reason })
}

pub(super) fn refused(error: impl Display) -> NetworkError {
    let reason = format!("TLS can't be set up ({error}): give an X.509 v3 certificate and its key");
    NetworkError::Tls { reason }
}
