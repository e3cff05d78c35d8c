//! A cluster on stores that demand TLS, a client certificate and a password. Real time.

use std::thread::sleep;
use std::time::Duration;

use tenure_test_support::secured::{self, Certificates, PASSWORD};

use super::cluster::{self, check, found, postgres_url, take};
use super::options::{Launch, command_line, flags};

/// The flags with which a node trusts that authority, and shows its client certificate.
pub(super) fn tls_flags(certificates: &Certificates) -> String {
    let path = certificates.path().display();
    format!("--store-ca {path}/ca.pem --store-cert {path}/client.pem --store-key {path}/client.key")
}

/// The user of etcd may use the keys that begin with `tenure`.
fn node(store: &str, more: &str) -> Launch {
    cluster::node(
        "tenure-test",
        store,
        &format!("--shards 4 --term 2s {more}"),
    )
}

fn keeps_its_locks_through_a_crash(node: impl Fn() -> Launch) {
    let mut launch = node();
    let first = launch.start();
    // Until the token of etcd's login has expired.
    sleep(Duration::from_secs(3));
    let tokens = take(&first);
    first.kill();
    check(&node().start(), &tokens);
    assert!(!launch.log().contains(PASSWORD), "{}", launch.log());
}

/// `exits` also checks that the wrong password is not shown.
fn is_refused_without_its_credentials(
    store: &str,
    certificates: &Certificates,
    wrong_password: &str,
) {
    let (tls, stranger) = (tls_flags(certificates), Certificates::new());
    node(
        store,
        &format!("{tls} --store-user app --store-password hunter2"),
    )
    .exits(1, wrong_password);
    let login = format!("--store-user app --store-password {PASSWORD}");
    let (own, other) = (certificates.path().display(), stranger.path().display());
    node(store, &format!("{login} {tls} --store-ca {other}/ca.pem"))
        .exits(1, "invalid peer certificate");
    // Without a client certificate.
    node(store, &format!("{login} --store-ca {own}/ca.pem")).exits(1, "--store ");
}

#[test]
fn a_node_uses_an_etcd_with_tls_and_a_password() {
    let certificates = Certificates::new();
    let server = secured::etcd(&certificates);
    let (closed, tls) = (secured::closed(), tls_flags(&certificates));
    let store = format!("etcds://127.0.0.1:{},{}", closed.1, server.tls_endpoint());
    let login = format!("{tls} --store-user app --store-password {PASSWORD}");
    found("tenure-test", &store, &login);
    let password = certificates.path().join("password");
    std::fs::write(&password, format!("\u{feff}{PASSWORD}\r\n")).expect("a file");
    let login = format!(
        "--store-user app --store-password-file {}",
        password.display()
    );
    found("tenure-files", &store, &format!("{tls} {login}"));
    keeps_its_locks_through_a_crash(|| {
        node(&store, &format!("{tls} --store-user app")).variable("TENURE_STORE_PASSWORD", PASSWORD)
    });
    let files = "--cluster tenure-files --store-file url --store-user-file user --store-password-file password";
    let launch = command_line(&format!("{files} {tls} --shards 4")).with("url", &store);
    let mut launch = launch.with("user", "app\n").with("password", PASSWORD);
    take(&launch.start());
    // An authority turns TLS on, whatever the scheme is.
    let store = server.tls_endpoint().replace("https", "etcd");
    is_refused_without_its_credentials(&store, &certificates, "invalid user ID or password");
    node(&store, &tls).exits(1, "permission denied");
}

#[test]
fn a_node_follows_the_file_of_its_password() {
    let certificates = Certificates::new();
    let (server, tls) = (secured::postgres(&certificates), tls_flags(&certificates));
    server.psql(&["GRANT CREATE ON SCHEMA public TO app"]);
    let store = format!("postgres://127.0.0.1:{}/postgres", server.port());
    let file = certificates.path().join("password");
    std::fs::write(&file, format!("hunter2\n{PASSWORD}\n")).expect("a file");
    let login = format!(
        "{tls} --store-user app --store-password-file {}",
        file.display()
    );
    found("tenure-test", &store, &login);
    let mut launch = node(&store, &login);
    let running = launch.start();
    std::fs::write(&file, "hunter3").expect("a file");
    server.psql(&[
        "ALTER ROLE app PASSWORD 'hunter3'",
        "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'app'",
    ]);
    check(&running, &take(&running));
}

#[test]
fn a_node_uses_a_postgres_with_tls_and_never_falls_back_to_plain_text() {
    let certificates = Certificates::new();
    let (server, tls) = (secured::postgres(&certificates), tls_flags(&certificates));
    let store = format!(
        "postgres://app:{PASSWORD}@127.0.0.1:{}/postgres?sslmode=require",
        server.port()
    );
    node(&store, &tls).exits(1, "may create tables");
    server.psql(&["GRANT CREATE ON SCHEMA public TO app"]);
    found("tenure-test", &store, &tls);
    keeps_its_locks_through_a_crash(|| node(&store, &tls));
    is_refused_without_its_credentials(&store, &certificates, "password authentication failed");

    let plain = tenure_test_support::servers::Postgres::start();
    node(&postgres_url(&plain), &tls).exits(1, "does not support TLS");
}

#[test]
fn credentials_for_the_store_that_are_incomplete_or_unreadable_stop_the_start() {
    let (certificates, closed) = (Certificates::new(), secured::closed());
    let (path, tls) = (certificates.path().display(), tls_flags(&certificates));
    let address = format!("127.0.0.1:{}", closed.1);
    for store in [
        format!("etcds://{address}"),
        format!("postgres://{address}?sslmode=require"),
    ] {
        node(&store, "").exits(1, "--store-ca: TLS to the store needs it");
    }
    let with = |more: &str| node(&format!("etcd://{address}"), more);
    with("--store-user ann:hunter2").exits(2, "--store-password is required");
    with("--store-password hunter2").exits(2, "--store-user is required");
    with("--store-user ann --store-password a hunter2").exits(2, "part of a password");
    with("--store-ca a --store-cert b").exits(2, "--store-key is required");
    with("--store-cert b --store-key c").exits(2, "--store-ca is required");
    with("--store-ca missing").exits(1, "--store-ca missing: ");
    with(&format!("--store-ca {path}/ca.key")).exits(1, "ca.key: the file has no certificate");
    with(&format!("{tls} --store-key {path}/ca.pem")).exits(1, "no unencrypted private key");
    with(&format!("{tls} --store-key {path}/ca.key")).exits(1, "can't be used with that key");
    flags(&["--in-memory", "--store-ca", "ca.pem"]).exits(2, "--store is required");
}
