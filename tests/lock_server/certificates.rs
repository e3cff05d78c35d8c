//! Certificates that are replaced while the server runs. Real time.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use super::options::{Launch, flags};
use super::{PROGRAM, Server, eventually, metric, own_address, wait_until};

const TLS: [&str; 4] = ["--tls-cert", "live/cert.pem", "--tls-key", "live/key.pem"];
const REFUSED: &str = "the former certificate stays in use";

/// Creates that directory with `cert.pem` and `key.pem`.
pub(super) fn issue(directory: &Path) {
    issue_with(directory, "ec -pkeyopt ec_paramgen_curve:P-256");
}

pub(super) fn issue_with(directory: &Path, key: &str) {
    let request = format!(
        "req -x509 -newkey {key} -nodes -days 2 -subj /CN=test \
         -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out cert.pem"
    );
    fs::create_dir(directory).expect("a directory");
    let mut openssl = Command::new("openssl");
    let made = openssl.args(request.split(' ')).current_dir(directory);
    assert!(made.output().expect("it is installed").status.success());
}

/// It has the pairs `old` and `new`.
fn launch() -> Launch {
    let launch = flags(&TLS).flags(&["--in-memory"]);
    issue(&launch.path("old"));
    issue(&launch.path("new"));
    launch
}

/// Whether a client that trusts only the certificate of that pair is served.
fn presents(launch: &Launch, server: &Server, pair: &str) -> bool {
    let mut client = Command::new(PROGRAM);
    client.args(["locks", "--server", &server.address.to_string()]);
    client.arg("--ca-file");
    let output = client.arg(launch.path(pair).join("cert.pem")).output();
    output.expect("it starts").status.success()
}

/// As Kubernetes updates a secret: the files stay links into a directory, and the link to that is
/// replaced.
#[test]
fn a_swap_of_a_symbolic_link_is_followed() {
    let mut launch = launch();
    fs::create_dir(launch.path("live")).expect("a directory");
    for (target, link) in [
        ("../old", "live/..data"),
        ("../new", "live/..next"),
        ("..data/cert.pem", "live/cert.pem"),
        ("..data/key.pem", "live/key.pem"),
    ] {
        symlink(target, launch.path(link)).expect("a link");
    }
    let server = launch.start();
    assert!(presents(&launch, &server, "old"));
    fs::rename(launch.path("live/..next"), launch.path("live/..data")).expect("renamed");
    wait_until(|| presents(&launch, &server, "new"));
    assert!(!presents(&launch, &server, "old"));
    server.end();
    assert_eq!(launch.log().matches("reloaded").count(), 1);
    assert!(!launch.log().contains(REFUSED));
}

#[test]
fn a_bad_pair_is_logged_once_and_the_former_one_serves_until_it_is_mended() {
    let mut launch = launch();
    let root = launch.path("");
    let install = |pair: &str, file: &str| {
        fs::copy(root.join(pair).join(file), root.join("live").join(file)).expect("copied");
    };
    fs::create_dir(root.join("live")).expect("a directory");
    install("old", "cert.pem");
    install("old", "key.pem");
    let server = launch.start();
    let stays_after = |cause: &str| {
        wait_until(|| launch.log().contains(cause));
        assert!(presents(&launch, &server, "old"));
    };
    install("new", "cert.pem");
    stays_after("can't be used with the key");
    // Time for the warning to be repeated.
    thread::sleep(Duration::from_secs(3));
    fs::remove_file(root.join("live/key.pem")).expect("removed");
    stays_after("key.pem: No such file");
    let mangled = "-----BEGIN PRIVATE KEY----- hunter2 -----END PRIVATE KEY-----";
    fs::write(root.join("live/key.pem"), mangled).expect("written");
    stays_after("not valid PEM");
    install("new", "key.pem");
    wait_until(|| presents(&launch, &server, "new"));
    let log = launch.log();
    assert_eq!(log.matches(REFUSED).count(), 3, "{log}");
    assert!(!log.contains("hunter2"), "{log}");
}

#[test]
fn an_expired_certificate_gets_a_warning_and_shows_in_the_metrics() {
    let metrics = own_address();
    let mut launch = launch().flags(&["--metrics", &metrics]);
    fs::rename(launch.path("old"), launch.path("live")).expect("renamed");
    let _server = launch.start();
    let days_left = || {
        let expiry = metric(&metrics, "tenure_certificate_expiry_timestamp_seconds");
        (expiry - UNIX_EPOCH.elapsed().expect("a time").as_secs_f64()) / 86_400.0
    };
    assert!((1.9..=2.0).contains(&days_left()));
    assert!(!launch.log().contains("has expired"));
    let expired = Command::new("openssl")
        .args("x509 -in cert.pem -signkey key.pem -days 0".split(' '))
        .current_dir(launch.path("live"))
        .output();
    fs::write(
        launch.path("live/cert.pem"),
        expired.expect("it is installed").stdout,
    )
    .expect("written");
    wait_until(|| {
        launch
            .log()
            .lines()
            .any(|line| line.contains("WARN") && line.contains("has expired"))
    });
    assert!(days_left() < 0.0);
}

/// A second reading would block for ever, and the shutdown with it.
#[test]
fn a_key_from_a_pipe_is_read_once() {
    let prelude =
        "mkdir live; cp old/cert.pem live; mkfifo live/key.pem; cat old/key.pem >live/key.pem &";
    let mut launch = Launch::after(prelude).flags(&TLS);
    issue(&launch.path("old"));
    let mut server = launch.start();
    // Time for a second reading.
    thread::sleep(Duration::from_secs(2));
    assert!(presents(&launch, &server, "old"));
    server.signal(rustix::process::Signal::TERM);
    assert!(eventually(|| server.process.try_wait().expect("it is a child")).success());
}
