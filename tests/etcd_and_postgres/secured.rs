//! Servers as they are run: with TLS, passwords, and several endpoints.

mod reservations;
mod stores;
mod unprivileged;
mod upkeep;

use tenure::reservation::Tls;
use tenure_test_support::secured::Certificates;
use tokio_postgres::Config;

/// Trusts the authority of these certificates, and shows none.
fn anonymous(trusted: &Certificates) -> Tls {
    Tls::new(trusted.read("ca.pem")).unwrap()
}

/// Shows the client certificate of `own`, and trusts the authority of `trusted`.
fn client(own: &Certificates, trusted: &Certificates) -> Tls {
    let (certificate, key) = (own.read("client.pem"), own.read("client.key"));
    anonymous(trusted).identity(certificate, key).unwrap()
}

/// For the role `app`, at those ports.
fn config(ports: &[u16], password: &str) -> Config {
    let mut config = Config::new();
    config.user("app").password(password).dbname("postgres");
    for port in ports {
        config.host("127.0.0.1").port(*port);
    }
    config
}

/// Asserts that the error has these words, and no password.
fn assert_mentions(error: &dyn std::error::Error, words: &str) {
    let text = format!("{error} {error:?}");
    assert!(text.contains(words), "{text}");
    assert!(!text.contains("sesame"), "{text}");
}
