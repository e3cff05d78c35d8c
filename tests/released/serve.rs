//! `tenure serve` takes the flags and variables that it took in 0.4.0. Real time.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Each flag that takes a value, its variable, and a value.
const OPTIONS: [(&str, &str, &str); 21] = [
    ("--config", "TENURE_CONFIG", "options.toml"),
    ("--listen", "TENURE_LISTEN", "127.0.0.1:0"),
    ("--unix-socket", "TENURE_UNIX_SOCKET", "socket"),
    ("--data", "TENURE_DATA", "locks"),
    ("--tls-cert", "TENURE_TLS_CERT", "cert.pem"),
    ("--tls-key", "TENURE_TLS_KEY", "key.pem"),
    ("--metrics", "TENURE_METRICS", "127.0.0.1:0"),
    ("--log", "TENURE_LOG", "json"),
    ("--password", "TENURE_PASSWORD", "secret"),
    ("--user", "TENURE_USERS", "a:one,b:two"),
    ("--threads", "TENURE_THREADS", "2"),
    ("--databases", "TENURE_DATABASES", "3"),
    ("--max-clients", "TENURE_MAX_CLIENTS", "100"),
    ("--max-waiting", "TENURE_MAX_WAITING", "100"),
    ("--max-argument", "TENURE_MAX_ARGUMENT", "4096"),
    ("--idle-timeout", "TENURE_IDLE_TIMEOUT", "0"),
    ("--token-suffix", "TENURE_TOKEN_SUFFIX", "/fence"),
    ("--unix-socket-mode", "TENURE_UNIX_SOCKET_MODE", "660"),
    ("--max-memory", "TENURE_MAX_MEMORY", "256m"),
    ("--script-time-limit", "TENURE_SCRIPT_TIME_LIMIT", "500ms"),
    ("--script-memory", "TENURE_SCRIPT_MEMORY", "16m"),
];

/// Killed on drop.
pub(crate) struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a server, and returns it with its address.
pub(crate) fn serve(directory: &Path, flags: &str, variables: &[(&str, &str)]) -> (Server, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tenure"));
    command.arg("serve").args(flags.split_whitespace());
    command
        .env("HOME", directory)
        .envs(variables.iter().copied())
        .current_dir(directory);
    let mut server = Server(command.stdout(Stdio::piped()).spawn().unwrap());
    let address = BufReader::new(server.0.stdout.as_mut().unwrap())
        .lines()
        .find_map(|line| Some(line.unwrap().strip_prefix("listening on ")?.to_owned()));
    let address = address.unwrap_or_else(|| panic!("{command:?} has not started"));
    (server, address)
}

/// Returns the output of `redis-cli`.
pub(crate) fn ask(directory: &Path, arguments: &str) -> String {
    let mut client = Command::new("redis-cli");
    client.args(arguments.split(' ')).current_dir(directory);
    let output = client.output().expect("redis-cli is installed");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Writes `cert.pem` and `key.pem`, for 127.0.0.1.
pub(crate) fn make_certificate(directory: &Path) {
    let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1 \
                   -keyout key.pem -out cert.pem";
    let made = Command::new("openssl")
        .args(request.split(' '))
        .current_dir(directory)
        .output();
    assert!(made.expect("openssl is installed").status.success());
}

fn serves_with_all_options(flags: &str, variables: &[(&str, &str)]) {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    fs::write(directory.join("options.toml"), "threads = 1").unwrap();
    make_certificate(directory);

    let (_server, address) = serve(directory, flags, variables);
    let (_, port) = address.rsplit_once(':').unwrap();
    let ask = |arguments: &str| ask(directory, arguments);
    let tls = format!("-p {port} --tls --cacert cert.pem");
    assert_eq!(ask(&format!("{tls} -a secret SET lock mine")), "OK");
    assert!(ask("-s socket GET lock").starts_with("NOAUTH"));
    assert_eq!(ask("-s socket --user a --pass one GET lock"), "mine");
    assert_eq!(ask("-s socket --user b --pass two GET lock"), "mine");
    assert!(
        ask("-s socket -a secret GET lock/fence")
            .parse::<u64>()
            .is_ok()
    );
    assert!(ask("-s socket -a secret SELECT 3").starts_with("ERR"));
    assert!(directory.join("locks").is_dir());
}

#[test]
fn serve_takes_its_flags() {
    let flags = OPTIONS.map(|(flag, _, value)| format!("{flag} {value}"));
    serves_with_all_options(&flags.join(" "), &[]);
}

#[test]
fn serve_takes_its_variables() {
    serves_with_all_options("", &OPTIONS.map(|(_, variable, value)| (variable, value)));
}

#[test]
fn serve_stores_its_data_in_the_same_directory_unless_it_is_in_memory() {
    for (flags, variable, stores) in [
        ("", "true", false),
        ("--in-memory", "false", false),
        // A flag may be repeated.
        ("--log json --log=text", "false", true),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let flags = format!("--listen 127.0.0.1:0 {flags}");
        let _server = serve(directory.path(), &flags, &[("TENURE_IN_MEMORY", variable)]);
        let data = directory.path().join("tenure-data");
        assert_eq!(data.exists(), stores, "{flags}");
    }
}

#[test]
fn serve_takes_its_tokens_from_the_clock_if_it_is_told_to() {
    for (flags, variable, is_on) in [
        ("", "true", true),
        ("--clock-tokens", "false", true),
        ("--clock-tokens true", "false", true),
        ("--clock-tokens=false", "true", false),
        ("--config clock.toml", "", true),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        fs::write(directory.join("clock.toml"), "clock-tokens = true").unwrap();
        let flags = format!("--listen 127.0.0.1:0 {flags}");
        let variable = (!variable.is_empty()).then_some(("TENURE_CLOCK_TOKENS", variable));
        let (_server, address) = serve(directory, &flags, variable.as_slice());
        let token = ask(
            directory,
            &format!("-u redis://{address} TENURE.LOCK a b PX 100"),
        );
        assert_eq!(token.parse::<u64>().unwrap() > 1 << 32, is_on, "{flags}");
    }
}

#[test]
fn serve_repairs_a_directory_that_has_lost_its_tokens() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let mut repair = Command::new(env!("CARGO_BIN_EXE_tenure"));
    repair.args("serve --data . --repair 1s --tokens-above 5000".split(' '));
    repair.env("HOME", directory);
    assert!(repair.current_dir(directory).status().unwrap().success());
    let (_server, address) = serve(directory, "--listen 127.0.0.1:0 --data .", &[]);
    let lock = format!("-u redis://{address} TENURE.LOCK a b PX 100 WAIT 60000");
    assert!(ask(directory, &lock).parse::<u64>().unwrap() > 5000, "I2");
}

#[test]
fn the_report_on_a_server_has_the_keys_that_programs_read() {
    let directory = tempfile::tempdir().unwrap();
    let (_server, address) = serve(directory.path(), "--listen 127.0.0.1:0 --in-memory", &[]);
    crate::cli::tells(
        &format!("stress --server {address} --threads 2 --keys 4 --seconds 1 --ttl 50ms --json"),
        "errors grants keys late_releases longest_outage_ms lost_locks lost_updates passed pauses refusals \
         rejected_writes releases renewals seconds server threads tokens ttl_ms violations",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_embedded_server_takes_its_tokens_from_the_clock_too() {
    use tenure::server::{Server, Storage};

    let directory = tempfile::tempdir().unwrap();
    let builder = Server::builder(Storage::directory(directory.path())).listen(([127, 0, 0, 1], 0));
    let server = builder.clock_tokens(true).start().await.unwrap();
    let lock = format!("-u redis://{} TENURE.LOCK a b PX 100", server.local_addr());
    assert!(ask(directory.path(), &lock).parse::<u64>().unwrap() > 1 << 32);
    server.shutdown().await.unwrap();
}
