//! Servers as an operator sets them up: TLS, client certificates, and a user with a password and few rights.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use etcd_client::{Client, Permission};
use tempfile::TempDir;
use tenure::reservation::Tls;
use tokio_postgres::{Config, NoTls};

use crate::servers;

pub(super) const PASSWORD: &str = "opensesame";

pub(super) fn run<T>(future: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().unwrap().block_on(future)
}

/// An authority, and its certificates for a server at 127.0.0.1 and for a client.
pub(super) struct Certificates(TempDir);

impl Certificates {
    pub(super) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let signed = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE";
        for (name, more) in [
            ("ca", String::new()),
            (
                "server",
                format!("{signed} -addext subjectAltName=IP:127.0.0.1"),
            ),
            ("client", signed.to_owned()),
        ] {
            let request = format!(
                "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
                 -keyout {name}.key -out {name}.pem {more}"
            );
            let mut openssl = Command::new("openssl");
            openssl
                .args(request.split_whitespace())
                .current_dir(&directory);
            let made = openssl.output().expect("openssl is installed");
            assert!(made.status.success(), "{made:?}");
        }
        Self(directory)
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(super) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path().join(name)).unwrap()
    }

    pub(super) fn anonymous(&self) -> Tls {
        Tls::new(self.read("ca.pem")).unwrap()
    }

    /// Shows this client certificate, and trusts the authority of `trusted`.
    pub(super) fn client_trusting(&self, trusted: &Self) -> Tls {
        let tls = trusted.anonymous();
        tls.identity(self.read("client.pem"), self.read("client.key"))
            .unwrap()
    }

    pub(super) fn client(&self) -> Tls {
        self.client_trusting(self)
    }
}

/// A port that takes connections and never says a word, for as long as the listener lives.
pub(super) fn silent() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

/// A port that refuses connections, for as long as the socket lives.
pub(super) fn closed() -> (tokio::net::TcpSocket, u16) {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let port = socket.local_addr().unwrap().port();
    (socket, port)
}

/// An etcd whose user `app` may use the keys that begin with `tenure`. Its tokens expire after two seconds.
pub(super) fn etcd(certificates: &Certificates) -> servers::Etcd {
    let key = certificates.path().join("ca.key");
    let tokens = format!("jwt,sign-method=HS256,ttl=2s,priv-key={}", key.display());
    let arguments = ["--auth-token", &tokens, "--bcrypt-cost", "4"];
    let server = servers::Etcd::start_with_tls(certificates.path(), &arguments);
    run(async {
        let mut admin = Client::connect([server.endpoint()], None).await.unwrap();
        for (name, password) in [("root", "root"), ("app", PASSWORD)] {
            admin.user_add(name, password, None).await.unwrap();
            admin.role_add(name).await.unwrap();
            admin.user_grant_role(name, name).await.unwrap();
        }
        let keys = Permission::read_write("tenure").with_prefix();
        admin.role_grant_permission("app", keys).await.unwrap();
        admin.auth_enable().await.unwrap();
    });
    server
}

/// A `PostgreSQL` whose role `app` may create nothing.
pub(super) fn postgres(certificates: &Certificates) -> servers::Postgres {
    let server = servers::Postgres::start_with_tls(certificates.path());
    let role = format!(
        "CREATE ROLE app LOGIN PASSWORD '{PASSWORD}'; REVOKE CREATE ON SCHEMA public FROM PUBLIC"
    );
    administer(&server, &role);
    server
}

pub(super) fn administer(server: &servers::Postgres, statements: &str) {
    run(async {
        let (client, connection) = tokio_postgres::connect(&server.config(), NoTls)
            .await
            .unwrap();
        tokio::spawn(connection);
        client.batch_execute(statements).await.unwrap();
    });
}

pub(super) fn port(server: &servers::Postgres) -> u16 {
    server.config().parse::<Config>().unwrap().get_ports()[0]
}

/// For the role `app`, at those ports.
pub(super) fn config(ports: &[u16], password: &str) -> Config {
    let mut config = Config::new();
    config.user("app").password(password).dbname("postgres");
    for port in ports {
        config.host("127.0.0.1").port(*port);
    }
    config
}

/// Asserts that the error has these words, and no password.
pub(super) fn says(error: &dyn std::error::Error, words: &str) {
    let text = format!("{error} {error:?}");
    assert!(text.contains(words), "{text}");
    assert!(!text.contains("sesame"), "{text}");
}
