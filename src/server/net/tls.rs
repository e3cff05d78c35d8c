//! TLS for clients, with a certificate that follows its files.
//!
//! A task polls the files, so handshakes never wait for the disk. Only clients enforce the dates of
//! the certificate, since the server's clock may be the wrong one. The server warns.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;

use crate::secret::files::{SecretContent, SecretSource, SecretWatch};
use crate::secret::pem::{self, Unusable};
use crate::secret::tls::{WITH_OTHER_PROGRAMS, server_builder};
use crate::secret::validity::{Concern, Validity};
use crate::server::error::{ErrorKind, ServerError};
use crate::server::stats::ServerStats;

/// Reads the certificate chain and the private key, and reloads them for as long as the acceptor
/// exists.
pub(super) fn acceptor(
    certificate: &Path,
    key: &Path,
    stats: &Arc<ServerStats>,
) -> Result<TlsAcceptor, ServerError> {
    let mut files = Files::new(certificate, key);
    let (mut config, validity) = files.load()?;
    stats.certificate_expiry.set(validity.expiry().as_secs());
    let (sender, receiver) = watch::channel(config.cert_resolver);
    config.cert_resolver = Arc::new(Latest(receiver));
    tokio::spawn(reload(files, validity, sender, Arc::clone(stats)));
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// Fails where [`acceptor`] would.
pub(crate) fn check_tls(certificate: &Path, key: &Path) -> Result<(), ServerError> {
    Files::new(certificate, key).load().map(drop)
}

/// The certificate that was loaded last.
#[derive(Debug)]
struct Latest(watch::Receiver<Arc<dyn ResolvesServerCert>>);

impl ResolvesServerCert for Latest {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.borrow().resolve(hello)
    }
}

/// Ends when the acceptor is dropped.
async fn reload(
    mut files: Files,
    mut validity: Validity,
    latest: watch::Sender<Arc<dyn ResolvesServerCert>>,
    stats: Arc<ServerStats>,
) {
    let mut watch = SecretWatch::new(files.sources.clone());
    loop {
        let contents = tokio::select! {
            contents = watch.poll() => contents,
            () = latest.closed() => return,
        };
        if let Some(contents) = contents.filter(|contents| *contents != files.contents) {
            files.contents = contents;
            match files.configure() {
                Ok((config, dates)) => {
                    validity = dates;
                    stats.certificate_expiry.set(validity.expiry().as_secs());
                    latest.send_replace(config.cert_resolver);
                    tracing::info!("reloaded the certificate {}", files.paths[0].display());
                }
                Err(error) => {
                    tracing::warn!("the former certificate stays in use: {error}");
                }
            }
        }
        files.warn(validity);
    }
}

/// The files of the certificate chain and of the private key.
struct Files {
    /// As they were given.
    paths: [PathBuf; 2],
    sources: [SecretSource; 2],
    /// When they were last loaded or refused.
    contents: [SecretContent; 2],
    last_concern: Option<Concern>,
}

impl Files {
    /// Blocks.
    fn new(certificate: &Path, key: &Path) -> Self {
        let sources = [certificate, key].map(SecretSource::file);
        Self {
            paths: [certificate.into(), key.into()],
            contents: sources.each_ref().map(SecretSource::read),
            sources,
            last_concern: None,
        }
    }

    fn load(&mut self) -> Result<(ServerConfig, Validity), ServerError> {
        self.configure()
            .inspect(|(_, validity)| self.warn(*validity))
    }

    /// Warns of the dates, unless the last call has.
    fn warn(&mut self, validity: Validity) {
        let concern = validity.concern();
        if let Some(concern) = concern.filter(|_| concern != self.last_concern) {
            let file = self.paths[0].display();
            tracing::warn!(
                "a certificate in {file} {concern}, so clients will refuse it: replace the file"
            );
        }
        self.last_concern = concern;
    }

    fn configure(&self) -> Result<(ServerConfig, Validity), ServerError> {
        let [certificate, key] = &self.paths;
        let [chain, private] = &self.contents;
        let invalid = |option, path: &Path, cause: String| {
            ServerError::new(ErrorKind::Tls, format!("{}: {cause}", path.display())).about(option)
        };
        let chain = parse(chain, pem::certificates)
            .map_err(|cause| invalid("tls-cert", certificate, cause))?;
        let private = parse(private, pem::key).map_err(|cause| invalid("tls-key", key, cause))?;
        let validity = Validity::of(&chain);
        server_builder(WITH_OTHER_PROGRAMS)
            .with_no_client_auth()
            .with_single_cert(chain, private)
            .map(|config| (config, validity))
            .map_err(|error| {
                let cause = format!("can't be used with the key {}: {error}", key.display());
                invalid("tls-cert", certificate, cause)
            })
    }
}

fn parse<T>(
    content: &SecretContent,
    parser: fn(&[u8]) -> Result<T, Unusable>,
) -> Result<T, String> {
    parser(content.as_ref()?).map_err(|cause| format!("the file {cause}"))
}
