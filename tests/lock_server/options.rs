//! Options from flags, variables and the file, as a running server shows them. Real time.
//!
//! `cli/serve/options/tests.rs` gives each option and each spelling in each of the three ways.

use std::ffi::OsStr;
use std::fs;
use std::net::TcpStream;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::certificates::issue;
use super::{Error, PROGRAM, Server, eventually, text};

const SECRET: &str = "hunter2";

/// A start of the server, in a directory of its own and on a free port.
pub(super) struct Launch {
    pub(super) command: Command,
    directory: tempfile::TempDir,
}

impl Launch {
    /// A shell runs `prelude`, and then becomes the server.
    pub(super) fn after(prelude: &str) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let mut command = Command::new("/bin/sh");
        let script = format!("{prelude}\nexec \"$@\"");
        command
            .args(["-c", &script, "sh", PROGRAM, "serve"])
            .env_clear()
            .env("TENURE_LISTEN", "127.0.0.1:0")
            .env("HOME", directory.path().join("home"))
            .current_dir(&directory)
            .stdout(Stdio::piped())
            .stderr(fs::File::create(directory.path().join("log")).expect("a file"));
        Self { command, directory }
    }

    pub(super) fn flags(mut self, flags: &[&str]) -> Self {
        self.command.args(flags);
        self
    }

    pub(super) fn variable(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    fn file(self, content: impl AsRef<[u8]>) -> Self {
        self.with("tenure.toml", content)
            .flags(&["--config", "tenure.toml"])
    }

    pub(super) fn with(self, name: &str, content: impl AsRef<[u8]>) -> Self {
        fs::write(self.path(name), content).expect("written");
        self
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.path("log")).expect("text")
    }

    /// The server, or the exit code and the output of a process that did not listen.
    pub(super) fn run(&mut self) -> Result<Server, (Option<i32>, String)> {
        Server::spawn(&mut self.command).map_err(|(code, output)| (code, output + &self.log()))
    }

    pub(super) fn start(&mut self) -> Server {
        self.run().unwrap_or_else(|(_, output)| panic!("{output}"))
    }

    /// The process exits with this code, says `expected`, and shows no secret.
    pub(super) fn exits(mut self, code: i32, expected: &str) {
        let Err((found, output)) = self.run() else {
            panic!("it has started, instead of saying {expected}");
        };
        assert!(!output.contains(SECRET), "{output}");
        assert!(output.contains(expected), "{expected}: {output}");
        assert_eq!(found, Some(code), "{output}");
    }

    /// The server asks for a password, and accepts the first credentials and not the second.
    fn admits(mut self, accepted: &[&str], refused: &[&str]) {
        let server = self.start();
        server.client().assert_error("GET lock", "NOAUTH");
        for credentials in accepted.iter().chain(refused) {
            let reply = server.client().ask(&format!("AUTH {credentials}"));
            assert_eq!(
                reply == text("OK"),
                accepted.contains(credentials),
                "{credentials}"
            );
        }
    }
}

pub(super) fn flags(flags: &[&str]) -> Launch {
    Launch::after("").flags(flags)
}

/// The flags of a line, which are separated by spaces.
pub(super) fn command_line(line: &str) -> Launch {
    flags(&line.split_whitespace().collect::<Vec<_>>())
}

fn variable(name: &str, value: impl AsRef<OsStr>) -> Launch {
    flags(&[]).variable(name, value)
}

fn file(content: impl AsRef<[u8]>) -> Launch {
    flags(&[]).file(content)
}

#[test]
fn a_user_in_a_variable_exists() {
    for name in ["TENURE_USER", "TENURE_USERS"] {
        variable(name, "a:pw").admits(&["a pw"], &["pw"]);
    }
}

#[test]
fn users_come_from_the_first_source_that_has_any() {
    for name in ["TENURE_USERS", "TENURE_USER"] {
        let both = || file("user = ['a:1', 'd:4']").variable(name, "b:2");
        both().admits(&["b 2"], &["a 1", "d 4"]);
        both()
            .flags(&["--user", "c:3"])
            .admits(&["c 3"], &["a 1", "b 2"]);
    }
    file("user = 'a:1'\npassword = 'p'")
        .flags(&["--user", "a:2"])
        .admits(&["a 2", "p"], &["a 1"]);
}

#[test]
fn a_comma_in_a_password_makes_no_second_user() {
    file("user = ['a:x,y:z']").admits(&["a x,y:z"], &["a x", "y z"]);
    flags(&["--user", "a:x,y"]).admits(&["a x,y"], &["a x"]);
    variable("TENURE_USER", "a:hunter2,y:z").exits(2, "one user or several");
}

#[test]
fn an_empty_password_stops_the_start() {
    variable("TENURE_PASSWORD", "").exits(2, "TENURE_PASSWORD: the password is empty");
    file("password = 'hunter2'")
        .variable("TENURE_PASSWORD", "")
        .exits(2, "empty");
    file("password = ''").exits(2, "`password` in line 1");
    flags(&["--password", " "]).exits(2, "empty");
    flags(&["--user", "a:"]).exits(2, "the password is empty");
    flags(&["--user", ":hunter2"]).exits(2, "the name is empty");
    variable("TENURE_USER", "").exits(2, "TENURE_USER");
}

#[test]
fn a_doubt_about_credentials_stops_the_start() {
    for (content, expected) in [
        ("user = []", "no user and no password"),
        ("user = false", "no user and no password"),
        ("password = false", "in quotes"),
        ("password = []", "in quotes"),
        ("password = 0x10", "in quotes"),
        ("password = ['a', 'hunter2']", "one value"),
        ("password = '${PASSWORD}'", "placeholder"),
        ("pasword = 'hunter2'", "did you mean `password`"),
        ("[server]\npassword = 'hunter2'", "no sections"),
        ("config = 'passwords.toml'", "can't include"),
        ("user = 'a:1'\nusers = 'b:2'", "the same option"),
        ("user = 'default:1'\npassword = 'hunter2'", "`default`"),
        ("tls-key = 'key.pem'", "--tls-cert is required"),
    ] {
        file(content).exits(2, expected);
    }
    for left in [
        "$PASSWORD",
        "%REDIS_PASSWORD%",
        "<no value>",
        "\"${PASSWORD}\"",
        "${PASSWORD} ",
    ] {
        variable("TENURE_PASSWORD", left).exits(2, "placeholder");
    }
    variable("TENURE_PASSWORD", "$ecret%").admits(&["$ecret%"], &["other"]);
    variable("TENURE_PASSWORD", "hunter2\nhunter2").exits(2, "line break");
    variable("TENURE_PASSWORD", OsStr::from_bytes(b"hunter2\xff")).exits(2, "UTF-8");
    variable("TENURE_USERS", "a:1, b:hunter2").exits(2, "user 2 of 2");
    variable("TENURE_USERS", "a:1")
        .variable("TENURE_USER", "b:2")
        .exits(2, "the same option");
    variable("TENURE_TLS_CERT", "cert.pem").exits(2, "--tls-key is required");
    variable("TENURE_CONFIG", "").exits(2, "empty");
}

#[test]
fn a_user_can_have_two_passwords_during_a_rotation() {
    file("user = ['a:old', 'a:new']").admits(&["a old", "a new"], &[]);
}

#[test]
fn a_second_file_of_options_is_not_ignored() {
    file("threads = 1")
        .flags(&["--config", "passwords.toml"])
        .exits(2, "--config: give one value");
}

#[test]
fn a_misspelt_variable_for_credentials_stops_the_start() {
    let names = "TENURE_PASWORD TENURE_PASS TENURE_PASSWORD_PATH TENURE_REQUIREPASS tenure_password TENUR_PASSWORD \
        TENURE__PASSWORD TENURE_USERNAME TENURE_UESR TENURE_AUTH TENURE_TLS TENURE_TSL_CERT TENURE_SSL_KEY \
        TENURE_CONFIG_FILE TENURE_CLUSTR TENURE_REDISPASSWORD TENURE_DATA_DIR TENURE_CLUSTER_NAME TENURE_STORE_URL";
    for name in names.split(' ') {
        variable(name, SECRET).exits(2, name);
    }
}

/// Each node would grant the same locks by itself.
#[cfg(not(feature = "cluster"))]
#[test]
fn a_build_without_clusters_refuses_their_variables() {
    variable("TENURE_CLUSTER", "name").exits(2, "without the feature `cluster`");
}

#[test]
fn unrelated_variables_do_not_stop_the_start() {
    let names = "TENURE_TEST_PASSWORD TENURE_BIN TENURE_CLUSTER_SECONDS TENURE_CLIENTS_APART TENURE_POSTGRES \
        TENURE_SERVERS TENURE_PORT TENURE_SERVICE_HOST TENURE_SERVICE_PORT_TLS TENURE_PORT_7379_TCP_ADDR \
        TENURE_TLS_PORT TENURE_AUTH_SERVICE_HOST TENURE_TLS_PORT_7379_TCP SECURE_PASSWORD TENURE_DATA_DIR";
    let mut launch = variable("OTHER", OsStr::from_bytes(b"\xff")).flags(&["--data", "data"]);
    launch
        .command
        .envs(names.split(' ').map(|name| (name, "tcp://hunter2")));
    launch.start().client().assert_reply("PING", "PONG");
    let log = launch.log();
    assert!(log.contains("TENURE_DATA_DIR is ignored"), "{log}");
    assert!(!log.contains("PORT") && !log.contains(SECRET), "{log}");
}

/// I2.
#[test]
fn a_used_directory_is_not_ignored_by_mistake() {
    let used = tempfile::tempdir().expect("a directory");
    Server::start(used.path(), &[]).end();
    let data = used.path().to_str().expect("text");
    let cause = "tokens and locks of an earlier server";
    file("in-memory = true")
        .flags(&["--data", data])
        .exits(2, cause);
    #[cfg(feature = "cluster")]
    variable("TENURE_DATA", data)
        .flags(&["--cluster", "new", "--store", "etcd://127.0.0.1:1"])
        .exits(2, cause);
    let mut on_purpose = variable("TENURE_DATA", data).flags(&["--in-memory"]);
    drop(on_purpose.start());
    assert!(on_purpose.log().contains(cause));
}

#[test]
fn a_password_in_the_place_of_a_name_is_not_shown() {
    variable("TENURE_CONFIG", "password = 'hunter2'").exits(1, "--config password =***");
    // A shell drops such a variable.
    let launch = Launch::after(r#"set -- /usr/bin/env 'TENURE_PASSWORD: hunter2=' "$@""#);
    launch.exits(2, "TENURE_PASSWORD ***");
}

#[test]
fn the_help_shows_no_secret() {
    flags(&["--help"])
        .variable("TENURE_STORE", "postgres://ann:hunter2@localhost/locks")
        .variable("TENURE_TLS_KEY", SECRET)
        .variable("TENURE_PASSWORD", SECRET)
        .variable("TENURE_USER", "ann:hunter2")
        .exits(0, "TENURE_PASSWORD");
}

#[test]
fn an_error_in_the_file_names_its_line_and_shows_no_secret() {
    for line in [
        &b"password = \"hunter2"[..],
        b"password = hunter2",
        b"password: hunter2",
        b"requirepass hunter2",
        b"password = \"hunter2\\q\"",
        b"password = 'hunter2\xe4'",
        b"user = ['a:hunter2' 'b:c']",
    ] {
        file([b"threads = 1\n", line].concat()).exits(1, "tenure.toml: line 2");
    }
    file("user = 'hunter2'").exits(2, "NAME:PASSWORD");
}

#[test]
fn an_error_in_the_flags_shows_no_secret() {
    flags(&["--user", SECRET]).exits(2, "NAME:PASSWORD");
    flags(&["--user", "ann", SECRET]).exits(2, "part of a password");
    flags(&["--password", "--hunter2"]).exits(2, "part of a password");
    flags(&["--password hunter2"]).exits(2, "'--password ***'");
    flags(&["--password", SECRET, "--unknown"]).exits(2, "'--unknown'");
    flags(&["--listen", "redis://:hunter2@localhost:0"]).exits(2, "redis://***@localhost:0");
}

#[test]
fn an_error_about_tls_shows_no_key() {
    let key = "-----BEGIN PRIVATE KEY----- hunter2 -----END PRIVATE KEY-----";
    flags(&["--tls-cert", "/dev/null"])
        .variable("TENURE_TLS_KEY", key)
        .exits(2, "not its content");
    let launch = flags(&["--tls-cert", "both.pem", "--tls-key", "both.pem"]);
    fs::write(launch.path("both.pem"), key).expect("written");
    launch.exits(1, "--tls-cert both.pem: the file is not valid PEM");
}

#[cfg(feature = "cluster")]
#[test]
fn an_error_about_the_store_shows_no_secret() {
    // It never answers.
    let store = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let at = store.local_addr().expect("it is bound");
    let with = |url: &str| super::cluster::node("name", url, "");
    with(&format!("pg://ann:hunter2@{at}/locks")).exits(2, "pg://***@127.0.0.1");
    with(&format!("etcd://ann:hunter2@{at}")).exits(2, "not supported");
    with(&format!("postgres://ann:a@hunter2@{at}")).exits(2, "%40");
    with(&format!("postgres://{at}?password=a&hunter2=b")).exits(2, "percent-encode");
    with("postgres://ann:hunter2/locks").exits(2, "port");
    with("user=ann password=a hunter2=b").exits(2, "quote");
    with(&format!("postgres://ann:hunter2@{at}/locks"))
        .exits(1, "--store postgres://***@127.0.0.1");
}

#[cfg(feature = "cli")]
#[test]
fn the_other_commands_show_no_secret() {
    for line in [
        "demo|--resource|postgres://ann:hunter2@localhost",
        "demo|--resource|postgres|--postgres|user=ann|password=hunter2",
        "demo|--resource|postgres|--postgres|password=a hunter2=b",
        "crash|--reservation|postgres|--server|user=ann|password=hunter2",
        "crash|--reservation|etcd|--server|http://ann:hunter2@127.0.0.1:0",
        "stress|--seconds|1|--json|--server|redis://:hunter2@127.0.0.1:0,127.0.0.1:0",
    ] {
        let output = Command::new(PROGRAM).args(line.split('|')).output();
        let output = output.expect("the program is there");
        assert!(
            !output.status.success() && !format!("{output:?}").contains(SECRET),
            "{output:?}"
        );
    }
}

#[test]
fn a_server_starts_with_ordinary_spellings() {
    let mut launch = flags(&["--listen", "localhost:0", "--idle-timeout", "30m"])
        .file("max-argument = '1k'")
        .variable("TENURE_IN_MEMORY", "1");
    let server = launch.start();
    let (mut client, longest) = (server.client(), "a".repeat(1024));
    client.assert_reply(&format!("ECHO {longest}"), &*longest);
    assert!(matches!(client.ask(&format!("ECHO {longest}a")), Error(_)));
    assert!(!launch.path("tenure-data").exists());
}

#[test]
fn a_tilde_is_the_home_directory_unless_a_directory_has_that_name() {
    let mut launch = file("data = '~/locks'");
    launch.start().end();
    assert!(launch.path("home/locks/tokens").exists() && !launch.path("~").exists());
    fs::rename(launch.path("home"), launch.path("~")).expect("renamed");
    launch.start().end();
    assert!(
        !launch.path("home/locks").exists(),
        "I1: locks would be lost"
    );
}

#[cfg(feature = "cluster")]
#[test]
fn a_host_is_announced_with_the_port_of_the_listener() {
    let etcd = tenure_test_support::servers::Etcd::shared();
    let mut launch = super::cluster::node(
        &super::cluster::founded("announce", &etcd.endpoint()),
        &etcd.endpoint().replace("http:", "etcd:"),
        "--shards=1 --announce=localhost",
    );
    let server = launch.start();
    let nodes = format!("{:?}", server.client().ask("CLUSTER NODES"));
    assert!(
        nodes.contains(&format!(" localhost:{}@", server.address.port())),
        "{nodes}"
    );
}

#[cfg(feature = "cluster")]
#[test]
fn the_store_can_be_a_connection_string() {
    let postgres = tenure_test_support::servers::Postgres::shared();
    let name = super::cluster::founded("string", &postgres.config());
    let mut launch = super::cluster::node(&name, &postgres.config(), "--shards=1");
    let server = launch.start();
    super::wait_until(|| server.client().ask("SET lock mine PX 1000") == text("OK"));
}

#[test]
fn the_socket_follows_the_umask_unless_its_mode_is_given() {
    for (umask, line, mode) in [
        ("000", "unix-socket-mode = 0o660", 0o660),
        ("022", "threads = 1", 0o755),
        ("077", "unix-socket-mode = 0o666", 0o666),
    ] {
        let mut launch = Launch::after(&format!("umask {umask}"))
            .file(line)
            .flags(&["--unix-socket", "socket"]);
        let _server = launch.start();
        let socket = fs::metadata(launch.path("socket")).expect("it is there");
        assert_eq!(socket.permissions().mode() & 0o777, mode, "{umask}");
    }
}

#[test]
fn connections_to_the_metrics_leave_descriptors_for_clients() {
    let mut launch = Launch::after("ulimit -n 64").flags(&["--metrics", "127.0.0.1:0"]);
    let server = launch.start();
    let address = eventually(|| {
        let log = launch.log();
        Some(log.split_once("http://")?.1.split_once('/')?.0.to_owned())
    });
    let connect = || TcpStream::connect(&address).expect("it listens");
    let silent: Vec<_> = (0..100).map(|_| connect()).collect();
    let mut clients: Vec<_> = (0..4).map(|_| server.client()).collect();
    for client in &mut clients {
        client.assert_ok("SET lock mine PX 60000");
    }
    assert!(!launch.log().contains("no client can connect"));
    drop(silent);
    let reply = super::http_get(&address, "/metrics?a=b");
    assert!(
        reply.starts_with("HTTP/1.1 200") && !reply.contains("mine"),
        "{reply}"
    );
}

#[test]
fn a_released_file_of_options_is_read_also_as_windows_saves_it() {
    // That option has gone since then.
    let released = include_str!("options-e1a60a7.toml").replace("snapshot_every = \"60\"", "");
    for content in [
        &released,
        &format!("\u{feff}{}", released.replace('\n', "\r\n")),
    ] {
        let mut launch = file(content);
        let server = launch.start();
        let mut client = server.client();
        for command in ["AUTH 1234", "SELECT 2", "SET lock mine PX 600000"] {
            client.assert_ok(command);
        }
        assert!(matches!(client.ask("SELECT 3"), Error(_)));
        let token = client.token("TENURE.TOKEN lock mine");
        client.assert_reply("GET lock/fence", text(&token.to_string()));
        assert!(launch.path("locks/tokens").exists() && launch.path("socket").exists());
        file(content).admits(
            &["billing a-long-password", "reports with:colons"],
            &["reports with"],
        );
    }
}

#[test]
fn released_flags_and_variables_keep_their_meaning() {
    variable("TENURE_USERS", "a:1,b:2").admits(&["a 1", "b 2"], &["a 2"]);
    flags(&["--user", "a:1,b:2", "--user=c:3"]).admits(&["a 1", "b 2", "c 3"], &["a 2"]);
    flags(&["--in-memory", "--password=a", "--in-memory", "--password=b"]).admits(&["b"], &["a"]);
    file("user = []\npassword = 'p'").admits(&["p"], &["q"]);
    if cfg!(target_os = "linux") {
        let name = OsStr::from_bytes(b"caf\xe9");
        let mut launch = variable("TENURE_DATA", name);
        launch.start().end();
        assert!(launch.path("").join(name).exists());
    }
}

#[test]
fn passwords_are_read_from_files_as_editors_and_shells_write_them() {
    for content in [&b"pw"[..], b"pw\n", b"pw\r\n\r\n", b"\xef\xbb\xbfpw\r\n"] {
        let launch = variable("TENURE_PASSWORD_FILE", "secret");
        launch.with("secret", content).admits(&["pw"], &["other"]);
    }
    file("users-file = 'users'\noperator-password-file = 'operator'")
        .with("users", "\u{feff}a:1\r\n\r\nb:x,y\r\n")
        .with("operator", "boss\n")
        .admits(&["a 1", "b x,y", "operator boss"], &["b x", "boss"]);
    Launch::after("mkfifo pipe; echo pw >pipe &")
        .file("threads = 1")
        .flags(&["--password-file", "pipe"])
        .admits(&["pw"], &["other"]);
}

#[test]
fn a_doubt_about_a_file_of_secrets_stops_the_start_and_shows_no_secret() {
    let options = ["password", "users", "operator-password", "group-secret"];
    for flag in options.map(|option| format!("--{option}-file")) {
        for (content, code, expected) in [
            (&b""[..], 2, "the file is empty"),
            (b"\xef\xbb\xbf \r\n", 2, "the file is empty"),
            (b"hunter2\xff", 1, "the file is not text in UTF-8"),
            (b"p\0w\0", 1, "the file is not text in UTF-8"),
        ] {
            let launch = flags(&[&flag, "secret"]).with("secret", content);
            launch.exits(code, &format!("{flag}: {expected}"));
        }
        flags(&[&flag, SECRET]).exits(1, &format!("{flag}: can't read the file"));
        flags(&[&flag, "$hunter2"]).exits(2, "plain path");
    }
    for (flag, content, expected) in [
        ("--password-file", "hunter2\nhunter2", "several lines"),
        ("--password-file", "${hunter2}\n", "placeholder"),
        ("--users-file", "a:1\nhunter2", "user 2 of 2"),
        ("--users-file", "a:1,b:hunter2", "one on each line"),
        ("--group-secret-file", "hunter2", "16 characters"),
        #[cfg(feature = "cluster")]
        ("--store-file", "hunter2", "--store-file"),
    ] {
        let launch = flags(&[flag, "secret"]).with("secret", content);
        launch.exits(2, expected);
    }
    flags(&["--password-file", "/dev/zero"]).exits(1, "too large");
}

const GROUP: [&str; 4] = ["--group", "name", "--group-secret", "0123456789abcdef"];

#[test]
fn a_check_binds_and_writes_nothing_and_works_beside_the_server() {
    let address = super::own_address();
    let mut launch = flags(&GROUP[..2])
        .flags(&["--group-secret-file", "secrets", "--listen", &address])
        .flags(&["--tls-cert", "tls/cert.pem", "--tls-key", "tls/key.pem"])
        .flags(&["--data", "new/data", "--unix-socket", "socket"])
        .with("secrets", "0123456789abcdef\nfedcba9876543210\n");
    issue(&launch.path("tls"));
    let mut check = Command::new("/bin/sh");
    check.args(launch.command.get_args()).arg("--check");
    check.env_clear().current_dir(launch.path(""));
    let mut passes = || {
        let output = check.output().expect("a shell");
        assert_eq!(output.stdout, b"the configuration is valid\n", "{output:?}");
        assert!(output.status.success());
    };
    passes();
    assert!(!launch.path("new").exists() && !launch.path("socket").exists());
    let _server = launch.start();
    passes();
    assert!(launch.path("new").exists() && launch.path("socket").exists());
}

#[test]
fn a_check_fails_as_a_start_does() {
    let (address, long) = (super::own_address(), "s".repeat(200));
    let group = GROUP.join("|");
    let pairs = tempfile::tempdir().expect("a directory");
    let [one, other] = ["one", "other"].map(|name| pairs.path().join(name));
    issue(&one);
    issue(&other);
    let (one, other) = (one.display(), other.display());
    let fails = |line: &str, code, expected| {
        let words: Vec<_> = line.split('|').collect();
        flags(&words).exits(code, expected);
        flags(&words).flags(&["--check"]).exits(code, expected);
    };
    fails("--threads|0", 2, "--threads");
    fails("--config|missing", 1, "--config missing");
    fails("--password-file|missing", 1, "--password-file");
    fails("--password-optional", 2, "no password");
    let operator = "--operator-password|hunter2";
    fails(
        &format!("--password|hunter2|{operator}"),
        2,
        "same password",
    );
    fails(&format!("--user|operator:a|{operator}"), 2, "rename it");
    fails("--leader-timeout|1s", 2, "--group is required");
    for (timeout, expected) in [
        ("--election-timeout|900s", "--election-timeout: 900s"),
        ("--leader-timeout|0", "--leader-timeout: 0ns"),
        ("--commit-timeout|1h", "--commit-timeout: 3600s"),
    ] {
        fails(&format!("{group}|{timeout}"), 2, expected);
    }
    let missing = "--tls-cert|missing|--tls-key|missing";
    fails(missing, 1, "--tls-cert missing");
    let mismatched = format!("--tls-cert|{one}/cert.pem|--tls-key|{other}/key.pem");
    fails(&mismatched, 1, "with the key");
    let twice = format!("--listen|{address}|--metrics|{address}");
    fails(&twice, 1, "--metrics: can't listen");
    fails("--data|log/data", 1, "a directory");
    for path in ["log", "missing/socket", &long] {
        let line = format!("--unix-socket|{path}");
        fails(&line, 1, "--unix-socket: can't listen");
    }
    flags(&["--check", "--repair", "1h"]).exits(2, "--repair");
    let exposed = |options| command_line(&format!("--check --listen=:0 {options}"));
    exposed("--open-to-anyone").exits(0, "set a password");
    exposed("--password=x7Qp2mK9 --password-optional").exits(0, "optional off");
    #[cfg(feature = "cluster")]
    exposed("--open-to-anyone --cluster=name --store=etcd://127.0.0.1:1").exits(1, "--announce");
}
