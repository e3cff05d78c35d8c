//! Reservations on such servers.

use std::thread::sleep;
use std::time::Duration;

use tenure::reservation::{Etcd, Postgres, Reservation, Tls, TlsError};
use tenure_test_support::secured::{self, Certificates, PASSWORD};
use tenure_test_support::servers;

use super::{anonymous, assert_mentions, client, config};
use crate::authority::tokens;

const TERM: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(5);
/// For calls that are tried again until their time is over.
const SHORT: Duration = Duration::from_secs(1);

#[test]
fn certificates_that_cannot_work_are_refused_and_never_quoted() {
    let certificates = Certificates::new();
    let [certificate, key] = ["client.pem", "client.key"].map(|name| certificates.read(name));
    assert_eq!(Tls::new("ca.pem").unwrap_err(), TlsError::Authorities);
    assert_eq!(Tls::new(&key).unwrap_err(), TlsError::Authorities);
    let with = |certificate: &str, key: &str| {
        anonymous(&certificates)
            .identity(certificate, key)
            .unwrap_err()
    };
    assert_eq!(with(&key, &certificate), TlsError::Certificate);
    assert_eq!(with(&certificate, &key.replace('\n', " ")), TlsError::Key);
    let foreign = with(&certificate, &certificates.read("server.key"));
    assert!(matches!(foreign, TlsError::Refused { .. }), "{foreign}");
    assert_eq!(
        format!("{:?}", client(&certificates, &certificates)),
        "Tls { has_identity: true, .. }"
    );
}

#[test]
fn etcd_is_used_over_tls_behind_dead_endpoints_and_after_its_token_has_expired() {
    let certificates = Certificates::new();
    let server = secured::etcd(&certificates);
    let (closed, silent) = (secured::closed(), secured::silent());
    let dead = [closed.1, silent.1].map(|port| format!("https://127.0.0.1:{port}"));
    let options = Etcd::options(dead.into_iter().chain([server.tls_endpoint()]), "orders");
    let options = options
        .tls(&client(&certificates, &certificates))
        .user("app", PASSWORD);
    let mut holder = options.term(TERM).timeout(TIMEOUT).connect().unwrap();
    holder.campaign(Duration::ZERO).unwrap();
    let first = holder.reserve(tokens(1)).unwrap();
    sleep(Duration::from_secs(3));
    assert_eq!(holder.keep_alive(), Ok(Some(TERM)));
    assert!(holder.reserve(tokens(1)).unwrap().first() > first.last());
}

#[test]
fn a_failed_login_to_etcd_says_why_and_shows_no_password() {
    let certificates = Certificates::new();
    let server = secured::etcd(&certificates);
    let refused = |endpoint: &str, tls: &Tls, password: &str, words: &str| {
        let options = Etcd::options([endpoint], "orders").timeout(SHORT);
        let answer = options.tls(tls).user("app", password).connect();
        assert_mentions(&answer.unwrap_err(), words);
    };
    let (secure, good) = (server.tls_endpoint(), client(&certificates, &certificates));
    refused(&secure, &good, "closesesame", "invalid user ID or password");
    let distrustful = client(&certificates, &Certificates::new());
    refused(&secure, &distrustful, PASSWORD, "invalid peer certificate");
    let other_name = secure.replace("127.0.0.1", "localhost");
    refused(&other_name, &good, PASSWORD, "not valid for name");
    refused(&secure, &anonymous(&certificates), PASSWORD, &secure);
    let plain = server.endpoint();
    refused(&plain, &good, PASSWORD, "only supported with HTTPS");
}

#[test]
fn postgres_is_used_over_tls_behind_dead_hosts_by_a_role_that_may_create_nothing() {
    let certificates = Certificates::new();
    let server = secured::postgres(&certificates);
    let (closed, silent) = (secured::closed(), secured::silent());
    let port = server.port();
    let open = |ports: &[u16], tls: &Tls, password: &str, timeout| {
        let options = Postgres::options(config(ports, password), "orders");
        options.tls(tls).term(TERM).timeout(timeout).connect()
    };
    let good = client(&certificates, &certificates);
    assert_mentions(
        &open(&[port], &good, PASSWORD, TIMEOUT).unwrap_err(),
        "have the table created",
    );
    let grant = "GRANT SELECT, INSERT, UPDATE ON tenure_reservations TO app";
    server.psql(&[&format!("{}; {grant}", Postgres::CREATE_TABLE)]);

    let mut holder = open(&[closed.1, silent.1, port], &good, PASSWORD, TIMEOUT).unwrap();
    holder.campaign(Duration::ZERO).unwrap();
    holder.reserve(tokens(1)).unwrap();

    let refused = open(&[port, closed.1], &good, "closesesame", TIMEOUT).unwrap_err();
    assert_mentions(&refused, "password authentication failed");
    let refused = open(&[port], &anonymous(&certificates), PASSWORD, TIMEOUT).unwrap_err();
    assert_mentions(&refused, "requires a valid client certificate");
    let distrustful = client(&certificates, &Certificates::new());
    let refused = open(&[port, closed.1], &distrustful, PASSWORD, SHORT).unwrap_err();
    assert_mentions(&refused, "invalid peer certificate");
}

#[test]
fn postgres_with_tls_never_falls_back_to_plain_text() {
    let server = servers::Postgres::shared();
    let options = Postgres::options(server.config().parse().unwrap(), "orders").timeout(SHORT);
    let refused = options.tls(&anonymous(&Certificates::new())).connect();
    assert_mentions(&refused.unwrap_err(), "does not support TLS");
}
