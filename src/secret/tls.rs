//! The cryptography and the protocol versions of TLS. Each configuration begins here, and its
//! caller adds the certificates.

#[cfg(any(feature = "network", feature = "server"))]
pub(crate) mod shared_secret;
#[cfg(any(feature = "network", feature = "server"))]
pub(crate) mod stream;

use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::{
    ClientConfig, ConfigBuilder, ConfigSide, DEFAULT_VERSIONS, ServerConfig,
    SupportedProtocolVersion, WantsVerifier, WantsVersions, version,
};

/// The versions of TLS that one side accepts.
pub type TlsVersions = &'static [&'static SupportedProtocolVersion];

/// Both sides are this crate, so TLS 1.3 is enough.
pub const BETWEEN_NODES: TlsVersions = &[&version::TLS13];
/// Stores, Redis clients and proxies may have only TLS 1.2.
pub const WITH_OTHER_PROGRAMS: TlsVersions = DEFAULT_VERSIONS;

/// The algorithms. The default provider of the process is the application's to choose, so this
/// crate neither reads nor sets it.
#[must_use]
#[expect(deprecated, reason = "the other provider takes minutes to build")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Begins the configuration of the side that connects.
#[must_use]
pub fn client_builder(versions: TlsVersions) -> ConfigBuilder<ClientConfig, WantsVerifier> {
    with_versions(ClientConfig::builder_with_provider(provider()), versions)
}

/// Begins the configuration of the side that listens.
#[must_use]
pub fn server_builder(versions: TlsVersions) -> ConfigBuilder<ServerConfig, WantsVerifier> {
    with_versions(ServerConfig::builder_with_provider(provider()), versions)
}

fn with_versions<S: ConfigSide>(
    builder: ConfigBuilder<S, WantsVersions>,
    versions: TlsVersions,
) -> ConfigBuilder<S, WantsVerifier> {
    let builder = builder.with_protocol_versions(versions);
    builder.expect("the provider has cipher suites for TLS 1.2 and 1.3")
}
