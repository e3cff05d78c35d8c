//! TLS for clients, with a certificate that follows its files.
//!
//! A task reads the files by their names, and compares their contents. So it does not matter how
//! they are replaced: in place, by a rename, or by a swap of a symbolic link. Handshakes never wait
//! for the disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{ServerConfig, crypto};

use super::validity::Validity;
use crate::server::error::{ErrorKind, ServerError};
use crate::server::stats::Stats;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Reads the certificate chain and the private key, and reloads them for as long as the acceptor
/// exists.
pub(super) fn acceptor(
    certificate: &Path,
    key: &Path,
    stats: &Arc<Stats>,
) -> Result<TlsAcceptor, ServerError> {
    let files = Files([certificate.into(), key.into()]);
    let contents = files.read();
    let (mut config, mut validity) = files.configure(&contents)?;
    validity.check(certificate);
    stats.certificate_expiry.set(validity.expiry());
    // A pipe can be read only once.
    if files.0.iter().all(|path| path.is_file()) {
        // The program may change its working directory.
        let files = Files(
            files
                .0
                .map(|path| std::path::absolute(&path).unwrap_or(path)),
        );
        let (sender, receiver) = watch::channel(config.cert_resolver);
        config.cert_resolver = Arc::new(Latest(receiver));
        tokio::spawn(reload(files, contents, validity, sender, Arc::clone(stats)));
    }
    Ok(TlsAcceptor::from(Arc::new(config)))
}

/// Fails where [`acceptor`] would.
pub(crate) fn check_tls(certificate: &Path, key: &Path) -> Result<(), ServerError> {
    let files = Files([certificate.into(), key.into()]);
    let (_, mut validity) = files.configure(&files.read())?;
    validity.check(certificate);
    Ok(())
}

/// The certificate that was loaded last.
#[derive(Debug)]
struct Latest(watch::Receiver<Arc<dyn ResolvesServerCert>>);

impl ResolvesServerCert for Latest {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.borrow().resolve(hello)
    }
}

/// Ends when the acceptor is dropped. `checked` is the content of the files when they were last
/// loaded or refused.
async fn reload(
    files: Files,
    mut checked: Contents,
    mut validity: Validity,
    latest: watch::Sender<Arc<dyn ResolvesServerCert>>,
    stats: Arc<Stats>,
) {
    let mut previous = checked.clone();
    while timeout(POLL_INTERVAL, latest.closed()).await.is_err() {
        let copy = files.clone();
        let Ok(contents) = spawn_blocking(move || copy.read()).await else {
            return;
        };
        // Only files that have stayed the same for an interval: half of a chain would pass for a
        // whole one.
        if contents == previous && contents != checked {
            match files.configure(&contents) {
                Ok((config, dates)) => {
                    validity = dates;
                    stats.certificate_expiry.set(validity.expiry());
                    latest.send_replace(config.cert_resolver);
                    tracing::info!("reloaded the certificate {}", files.0[0].display());
                }
                Err(error) => {
                    tracing::warn!("the former certificate stays in use: {error}");
                }
            }
            checked.clone_from(&contents);
        }
        validity.check(&files.0[0]);
        previous = contents;
    }
}

/// The files of the certificate chain and of the private key.
#[derive(Clone)]
struct Files([PathBuf; 2]);

/// The bytes of each of the [`Files`], or why it can't be read.
type Contents = [Result<Vec<u8>, String>; 2];

impl Files {
    /// Blocks.
    fn read(&self) -> Contents {
        let read = |path| {
            let content = fs::read(path).map_err(|error| error.to_string())?;
            Ok(crate::secret::trim(&content).to_vec())
        };
        self.0.each_ref().map(read)
    }

    fn configure(
        &self,
        [chain, private]: &Contents,
    ) -> Result<(ServerConfig, Validity), ServerError> {
        let [certificate, key] = &self.0;
        let invalid = |option, path: &Path, cause: String| {
            ServerError::new(ErrorKind::Tls, format!("{}: {cause}", path.display())).about(option)
        };
        let chain = parse(chain, "certificate", |bytes| {
            let chain = CertificateDer::pem_slice_iter(bytes).collect::<Result<Vec<_>, _>>()?;
            Some(chain)
                .filter(|chain| !chain.is_empty())
                .ok_or(pem::Error::NoItemsFound)
        })
        .map_err(|cause| invalid("tls-cert", certificate, cause))?;
        let private = parse(
            private,
            "unencrypted private key",
            PrivateKeyDer::from_pem_slice,
        )
        .map_err(|cause| invalid("tls-key", key, cause))?;
        #[expect(
            deprecated,
            reason = "the other provider takes a C compiler and minutes to build"
        )]
        let provider = Arc::new(crypto::ring::default_provider());
        let validity = Validity::of(&chain);
        ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| ServerError::new(ErrorKind::Tls, error.to_string()))?
            .with_no_client_auth()
            .with_single_cert(chain, private)
            .map(|config| (config, validity))
            .map_err(|error| {
                let cause = format!("can't be used with the key {}: {error}", key.display());
                invalid("tls-cert", certificate, cause)
            })
    }
}

/// The parser's own messages quote the line at fault, which is the whole key if its line breaks
/// were lost.
fn parse<T>(
    content: &Result<Vec<u8>, String>,
    expected: &str,
    parser: impl FnOnce(&[u8]) -> Result<T, pem::Error>,
) -> Result<T, String> {
    parser(content.as_ref()?).map_err(|error| match error {
        pem::Error::NoItemsFound => format!("the file has no {expected} in PEM"),
        _ => "the file is not valid PEM: check that it is complete and has its line breaks"
            .to_owned(),
    })
}
