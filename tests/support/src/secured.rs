//! Servers as an operator sets them up: TLS, client certificates, and a user with a password and
//! few rights.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;
use tempfile::TempDir;

use crate::servers;

pub const PASSWORD: &str = "opensesame";

/// An authority, and its certificates for a server at 127.0.0.1 and for a client.
pub struct Certificates(TempDir);

impl Certificates {
    pub fn new() -> Self {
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

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path().join(name)).unwrap()
    }
}

/// A port that takes connections and never says a word, for as long as the listener lives.
pub fn silent() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

/// A port that refuses connections, for as long as the socket lives.
pub fn closed() -> (tokio::net::TcpSocket, u16) {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let port = socket.local_addr().unwrap().port();
    (socket, port)
}

/// An etcd whose user `app` may use the keys that begin with `tenure`. Its tokens expire after two
/// seconds.
pub fn etcd(certificates: &Certificates) -> servers::Etcd {
    let key = certificates.path().join("ca.key");
    let tokens = format!("jwt,sign-method=HS256,ttl=2s,priv-key={}", key.display());
    let arguments = ["--auth-token", &tokens, "--bcrypt-cost", "4"];
    let server = servers::Etcd::start_with_tls(certificates.path(), &arguments);
    for (name, password) in [("root", "root"), ("app", PASSWORD)] {
        server.call(
            "auth/user/add",
            &json!({ "name": name, "password": password }),
        );
        server.call("auth/role/add", &json!({ "name": name }));
        server.call("auth/user/grant", &json!({ "user": name, "role": name }));
    }
    let [from, to] = ["tenure", "tenurf"].map(|key| BASE64_STANDARD.encode(key));
    let keys = json!({ "permType": "READWRITE", "key": from, "range_end": to });
    server.call("auth/role/grant", &json!({ "name": "app", "perm": keys }));
    server.call("auth/enable", &json!({}));
    server
}

/// A `PostgreSQL` whose role `app` may create nothing.
pub fn postgres(certificates: &Certificates) -> servers::Postgres {
    let server = servers::Postgres::start_with_tls(certificates.path());
    let role = format!(
        "CREATE ROLE app LOGIN PASSWORD '{PASSWORD}'; REVOKE CREATE ON SCHEMA public FROM PUBLIC"
    );
    server.psql(&[&role]);
    server
}
