//! Passwords and certificates that are replaced while members run, and slow name servers.

use std::fs;
use std::path::Path;
use std::time::Duration;

use etcd_client::{Client, ConnectOptions};
use tenure::node::cluster::{Etcd, Postgres, SessionId, Store, StoreError};
use tenure::reservation::Tls;
use tenure_test_support::secured::{self, Certificates, Mount, PASSWORD};
use tenure_test_support::servers::{self, Control};
use tenure_test_support::stores::{assert_held, done, found, member, take};
use tenure_test_support::timeout::TIMEOUT;

use super::{assert_mentions, client, config};
use crate::block_on;

const NEW_PASSWORD: &str = "another sesame";
const ME: SessionId = SessionId::new(7).unwrap();

fn postgres(certificates: &Certificates) -> servers::Postgres {
    let server = secured::postgres(certificates);
    server.psql(&["GRANT CREATE ON SCHEMA public TO app"]);
    server
}

/// `change` replaces the password in the server, and makes each connection log in again.
fn outlasts_a_new_password<S: Store>(file: &Path, store: impl Fn() -> S, change: impl Fn(&str)) {
    let is_refused = |words| {
        let error = store().read(0).unwrap_err();
        assert!(matches!(error, StoreError::Refused(_)), "{error}");
        assert_mentions(&error, words);
    };
    is_refused("the file of the password");
    fs::write(file, "closesesame\nnosesame").unwrap();
    is_refused("authentication failed");

    fs::write(file, format!("\u{feff}{PASSWORD}\r\n")).unwrap();
    found(store());
    let member = done(member(store(), "a").term(TIMEOUT).join());
    done(member.served());
    let tokens = take(&[&member], 8);
    let own = store();
    own.read(0).unwrap();
    for (content, password) in [
        (format!("{NEW_PASSWORD}\n{PASSWORD}\n"), PASSWORD),
        (format!("{NEW_PASSWORD}\n{PASSWORD}\n"), NEW_PASSWORD),
        ("third sesame".to_owned(), "third sesame"),
    ] {
        fs::write(file, content).unwrap();
        change(password);
        // Not even one call fails.
        own.read(0).unwrap();
        // The journal commits it.
        let lease = member.node().try_acquire("probe", 1, TIMEOUT).unwrap();
        lease.release().unwrap();
    }
    assert_held(&[&member], &tokens);
    done(member.leave());

    // As in the middle of a write.
    fs::write(file, "").unwrap();
    change("third sesame");
    own.read(0).unwrap();
}

#[test]
fn a_member_outlasts_a_new_password_of_etcd() {
    let certificates = Certificates::new();
    let server = secured::etcd(&certificates);
    let file = certificates.path().join("password");
    let store = || {
        let store = Etcd::new([server.endpoint()], "orders").unwrap();
        store.timeout(TIMEOUT).user_with_password_file("app", &file)
    };
    outlasts_a_new_password(&file, store, |password| {
        block_on(async {
            let root = ConnectOptions::new().with_user("root", "root");
            let root = Client::connect([server.endpoint()], Some(root)).await;
            let changed = root.unwrap().user_change_password("app", password).await;
            changed.unwrap();
        });
        // An open connection then renews its token by itself, with the former password.
        if password == NEW_PASSWORD {
            std::thread::sleep(Duration::from_secs(3));
        }
    });
}

#[test]
fn a_member_outlasts_a_new_password_of_postgres() {
    let certificates = Certificates::new();
    let server = postgres(&certificates);
    let file = certificates.path().join("password");
    let store = || {
        let store = Postgres::new(config(&[server.port()], "unused"), "orders").unwrap();
        let store = store.tls(&client(&certificates, &certificates));
        store.timeout(TIMEOUT).password_file(&file)
    };
    outlasts_a_new_password(&file, store, |password| {
        server.psql(&[
            &format!("ALTER ROLE app PASSWORD '{password}'"),
            "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'app'",
        ]);
    });
}

fn follows_its_certificates<S: Store>(
    server: &dyn Control,
    ours: &Certificates,
    store: impl Fn(&Tls) -> S,
) {
    let theirs = Certificates::new();
    let mount = Mount::new(&[&theirs], &theirs, "client");
    let [authorities, certificate, key] = mount.paths();
    let tls = Tls::from_file(authorities).unwrap();
    let store = store(&tls.identity_files(certificate, &key).unwrap());
    store.read(0).unwrap_err();
    mount.swap(&[ours], ours, "client");
    tenure_test_support::stores::eventually(|| store.read(0).ok());

    fs::write(key, theirs.read("client.key")).unwrap();
    server.kill();
    server.restart();
    tenure_test_support::stores::eventually(|| store.read(0).ok());
}

#[test]
fn each_connection_to_a_store_takes_the_last_good_certificates() {
    let ours = Certificates::new();
    let timeout = Duration::from_secs(2);
    let server = secured::etcd(&ours);
    follows_its_certificates(&server, &ours, |tls| {
        let store = Etcd::new([server.tls_endpoint()], "orders").unwrap();
        store.timeout(timeout).tls(tls).user("app", PASSWORD)
    });
    let server = postgres(&ours);
    follows_its_certificates(&server, &ours, |tls| {
        let store = Postgres::new(config(&[server.port()], PASSWORD), "orders").unwrap();
        store.timeout(timeout).tls(tls)
    });
}

/// `store` connects to a host. The server's certificate names `store.test` alone among the names.
#[cfg(target_os = "linux")]
fn outlasts_its_name_server<S: Store>(
    names: &tenure_test_support::names::NameServer,
    server: &dyn Control,
    store: impl Fn(&str) -> S,
) {
    // Longer than the timeout of a call.
    names.answer(6, "127.0.0.1");
    let own = store("store.test");
    own.open_session(ME, TIMEOUT).unwrap();

    names.hang();
    server.kill();
    server.restart();
    tenure_test_support::stores::eventually(|| own.keep_alive(ME, TIMEOUT).ok());

    names.answer(0, "127.0.0.1");
    let error = store("other.test").read(0).unwrap_err();
    assert_mentions(&error, "invalid peer certificate");
}

#[test]
#[cfg(target_os = "linux")]
fn a_session_in_etcd_outlasts_a_slow_name_server() {
    tenure_test_support::names::NameServer::run(|names| {
        let certificates = Certificates::new();
        let server = secured::etcd(&certificates);
        outlasts_its_name_server(names, &server, |host| {
            let endpoint = server.tls_endpoint().replace("127.0.0.1", host);
            let store = Etcd::new([endpoint], "orders").unwrap();
            let store = store.tls(&client(&certificates, &certificates));
            store.user("app", PASSWORD)
        });
    });
}

#[test]
#[cfg(target_os = "linux")]
fn a_session_in_postgres_outlasts_a_slow_name_server() {
    tenure_test_support::names::NameServer::run(|names| {
        let certificates = Certificates::new();
        let server = postgres(&certificates);
        outlasts_its_name_server(names, &server, |host| {
            let mut config = config(&[], PASSWORD);
            config.host(host).port(server.port());
            let store = Postgres::new(config, "orders").unwrap();
            store.tls(&client(&certificates, &certificates))
        });
    });
}
