//! Servers as an operator sets them up: TLS, client certificates, and a user with a password and
//! few rights.

use std::fs;
use std::net::TcpListener;
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;
use tempfile::TempDir;

use crate::servers;

pub const PASSWORD: &str = "opensesame";
const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

/// An authority, and its certificates for a server at 127.0.0.1 or `store.test`, and for a client.
pub struct Certificates(TempDir);

impl Certificates {
    pub fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let signed = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE";
        for (name, more) in [
            ("ca", String::new()),
            (
                "server",
                format!("{signed} -addext subjectAltName=IP:127.0.0.1,DNS:store.test"),
            ),
            ("client", signed.to_owned()),
        ] {
            openssl(
                directory.path(),
                &format!(
                    "req -x509 {NEW_KEY} -subj /CN={name} -keyout {name}.key -out {name}.pem {more}"
                ),
            );
        }
        Self(directory)
    }

    /// Makes a further certificate for 127.0.0.1. It is valid in these seconds, counted from now.
    pub fn issue(&self, name: &str, seconds: Range<i64>) {
        let settings = "[ca]\ndefault_ca=own\n[own]\ndatabase=index\nnew_certs_dir=.\npolicy=any\n\
                        serial=serial\ndefault_md=sha256\nx509_extensions=names\n\
                        [any]\ncommonName=supplied\n[names]\nsubjectAltName=IP:127.0.0.1\n";
        fs::write(self.path().join("settings"), settings).unwrap();
        fs::write(self.path().join("index"), "").unwrap();
        openssl(
            self.path(),
            &format!("req {NEW_KEY} -subj /CN={name} -keyout {name}.key -out request"),
        );
        let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
        let [from, until] = [seconds.start, seconds.end].map(|offset| {
            let time = UNIX_EPOCH + Duration::from_secs(now.saturating_add_signed(offset));
            humantime::format_rfc3339(time)
                .to_string()
                .replace(['-', ':', 'T'], "")
        });
        let signing = format!(
            "ca -batch -notext -rand_serial -config settings -cert ca.pem -keyfile ca.key \
             -startdate {from} -enddate {until} -in request -out {name}.pem"
        );
        openssl(self.path(), &signing);
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path().join(name)).unwrap()
    }
}

fn openssl(directory: &Path, arguments: &str) {
    let mut openssl = Command::new("openssl");
    openssl
        .args(arguments.split_whitespace())
        .current_dir(directory);
    let made = openssl.output().expect("openssl is installed");
    assert!(made.status.success(), "{made:?}");
}

/// Certificates as Kubernetes mounts them: the files are links into a directory, and the link to
/// that is replaced.
pub struct Mount(TempDir);

impl Mount {
    const FILES: [&str; 3] = ["ca.crt", "tls.crt", "tls.key"];

    /// It has the authorities of `trusted`, and the certificate of `own` with that name.
    pub fn new(trusted: &[&Certificates], own: &Certificates, name: &str) -> Self {
        let mount = Self(tempfile::tempdir().unwrap());
        mount.swap(trusted, own, name);
        for (file, link) in Self::FILES.iter().zip(mount.paths()) {
            symlink(Path::new("..data").join(file), link).unwrap();
        }
        mount
    }

    /// Replaces all files at once.
    pub fn swap(&self, trusted: &[&Certificates], own: &Certificates, name: &str) {
        let version = tempfile::tempdir_in(&self.0).unwrap().keep();
        let contents = [
            trusted.iter().map(|one| one.read("ca.pem")).collect(),
            own.read(&format!("{name}.pem")),
            own.read(&format!("{name}.key")),
        ];
        for (file, content) in Self::FILES.iter().zip(contents) {
            fs::write(version.join(file), content).unwrap();
        }
        let next = self.0.path().join("..next");
        symlink(version, &next).unwrap();
        fs::rename(next, self.0.path().join("..data")).unwrap();
    }

    /// Of the authorities, the certificate, and the key.
    pub fn paths(&self) -> [PathBuf; 3] {
        Self::FILES.map(|file| self.0.path().join(file))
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
