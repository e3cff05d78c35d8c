//! `tenure serve` as its clients see it: over the network, and across restarts.

#[cfg(target_os = "linux")]
mod buffers;
mod certificates;
#[cfg(feature = "cluster")]
mod cluster;
mod defaults;
mod deposed;
mod disconnects;
#[cfg(target_os = "linux")]
mod disks;
mod embedded;
#[cfg(feature = "cluster")]
mod failover;
mod forwarding;
mod group;
mod group_tools;
mod killed;
mod kubernetes;
mod large_requests;
mod like_redis;
mod limits;
mod operators;
mod options;
#[cfg(feature = "quorum-servers")]
mod quorum;
mod recovery;
#[cfg(feature = "cluster")]
mod released_cluster;
mod released_data;
mod restored;
mod samples;
mod scripts;
#[cfg(feature = "cluster")]
mod secured_stores;
mod sentinel;
#[cfg(target_os = "linux")]
mod shell;
mod signals;
#[cfg(feature = "cluster")]
mod stores;
mod transactions;

use std::fmt::Display;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

const PROGRAM: &str = env!("CARGO_BIN_EXE_tenure");

#[derive(Clone, Debug, PartialEq, Eq)]
enum Reply {
    Nil,
    Number(i64),
    Text(String),
    Error(String),
    Array(Vec<Reply>),
}

use Reply::{Array, Error, Nil, Number, Text};

impl From<i64> for Reply {
    fn from(number: i64) -> Self {
        Number(number)
    }
}

impl From<&str> for Reply {
    fn from(value: &str) -> Self {
        text(value)
    }
}

fn text(text: &str) -> Reply {
    Text(text.to_owned())
}

#[track_caller]
fn assert_error_has(reply: &Reply, part: &str) {
    assert!(
        matches!(reply, Error(why) if why.contains(part)),
        "{reply:?}"
    );
}

fn is_error(reply: &Reply, code: &str) -> bool {
    matches!(reply, Error(why) if why.starts_with(code))
}

/// Polls until there is a value, for a minute at most.
#[track_caller]
fn eventually<T>(mut poll: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(began.elapsed().as_secs() < 60, "it does not happen");
        thread::sleep(Duration::from_millis(20));
    }
}

#[track_caller]
fn wait_until(mut is_done: impl FnMut() -> bool) {
    eventually(|| is_done().then_some(()));
}

/// A command, whose words are separated by spaces, as an array of the protocol.
fn encoded(command: &str) -> String {
    let words: Vec<&str> = command.split(' ').collect();
    let mut bytes = format!("*{}\r\n", words.len());
    for word in words {
        bytes.extend(["$", &word.len().to_string(), "\r\n", word, "\r\n"]);
    }
    bytes
}

struct Client {
    replies: BufReader<TcpStream>,
}

impl Client {
    fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).expect("the server listens");
        let limit = Some(Duration::from_secs(30));
        stream.set_read_timeout(limit).expect("not zero");
        Self {
            replies: BufReader::new(stream),
        }
    }

    fn write(&mut self, bytes: &str) -> std::io::Result<()> {
        self.replies.get_mut().write_all(bytes.as_bytes())
    }

    fn send(&mut self, command: &str) {
        self.write(&encoded(command)).expect("it is connected");
    }

    fn read(&mut self) -> Reply {
        let mut line = String::new();
        let length = self.replies.read_line(&mut line).expect("a reply");
        assert!(length > 0, "the server has closed the connection");
        let rest = line[1..].trim_end();
        let number = || rest.parse::<i64>().expect("a number");
        match line.as_bytes()[0] {
            b'+' => text(rest),
            b'-' => Error(rest.to_owned()),
            b':' => Number(number()),
            b'$' | b'*' if number() < 0 => Nil,
            b'*' => Array((0..number()).map(|_| self.read()).collect()),
            b'$' => {
                let mut bytes = vec![0; usize::try_from(number()).expect("a length") + 2];
                self.replies.read_exact(&mut bytes).expect("the rest");
                bytes.truncate(bytes.len() - 2);
                Text(String::from_utf8(bytes).expect("the tests send text"))
            }
            other => panic!("{}", other.escape_ascii()),
        }
    }

    fn ask(&mut self, command: &str) -> Reply {
        self.send(command);
        self.read()
    }

    #[track_caller]
    fn assert_reply(&mut self, command: &str, expected: impl Into<Reply>) {
        assert_eq!(self.ask(command), expected.into(), "{command:.200}");
    }

    #[track_caller]
    fn assert_ok(&mut self, command: &str) {
        self.assert_reply(command, "OK");
    }

    /// The reply is an error that starts with `code`.
    #[track_caller]
    fn assert_error(&mut self, command: &str, code: &str) {
        let reply = self.ask(command);
        assert!(is_error(&reply, code), "{command:.200}: {reply:?}");
    }

    /// Sends all commands before it reads a reply.
    fn pipeline(&mut self, commands: impl IntoIterator<Item: Display>) -> Vec<Reply> {
        let lines = commands
            .into_iter()
            .map(|command| command.to_string() + "\r\n");
        let text: String = lines.collect();
        self.write(&text).expect("it is connected");
        text.lines().map(|_| self.read()).collect()
    }

    /// Whether the server closes the connection without another reply.
    fn is_closed(&mut self) -> bool {
        match self.replies.read(&mut [0]) {
            Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
            Ok(count) => count == 0,
        }
    }

    /// A value of `INFO`, or of another command that replies in that form.
    fn field(&mut self, command: &str, name: &str) -> String {
        let Text(info) = self.ask(command) else {
            panic!("{command}: no text")
        };
        let value = info
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.unwrap_or_default().to_owned()
    }

    #[track_caller]
    fn wait_for_waiters(&mut self, count: usize) {
        wait_until(|| self.field("INFO", "blocked_clients") == count.to_string());
    }

    /// The client's address, as the server sees it.
    fn address(&self) -> String {
        let address = self.replies.get_ref().local_addr();
        address.expect("it is connected").to_string()
    }

    fn token(&mut self, command: &str) -> i64 {
        match self.ask(command) {
            Number(token) => token,
            other => panic!("{command}: {other:?}"),
        }
    }
}

struct Server {
    process: Child,
    address: SocketAddr,
    /// The data directory, if it is removed with the server.
    directory: Option<tempfile::TempDir>,
}

impl Server {
    fn in_memory() -> Self {
        Self::temporary(&["--in-memory"])
    }

    /// A server with a directory of its own.
    fn temporary(options: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let mut server = Self::start(directory.path(), options);
        server.directory = Some(directory);
        server
    }

    fn start(data: &Path, options: &[&str]) -> Self {
        Self::start_by(Command::new(PROGRAM), data, options)
    }

    /// `program` ends with the path of a `tenure`.
    fn start_by(mut program: Command, data: &Path, options: &[&str]) -> Self {
        program.args(["serve", "--listen", "127.0.0.1:0", "--data"]);
        program.arg(data).args(options).stdout(Stdio::piped());
        Self::spawn(&mut program).expect("it says where it listens")
    }

    /// The server, or the exit code and the standard output of a process that did not listen.
    fn spawn(program: &mut Command) -> Result<Self, (Option<i32>, String)> {
        let mut process = program.spawn().expect("the program is there");
        let mut lines = BufReader::new(process.stdout.take().expect("it is piped")).lines();
        let mut output = String::new();
        while let Some(Ok(line)) = lines.next() {
            if let Some(address) = line.strip_prefix("listening on ") {
                let address = address.parse().expect("an address");
                // Read on, so that the server can write.
                thread::spawn(move || lines.for_each(drop));
                return Ok(Self {
                    process,
                    address,
                    directory: None,
                });
            }
            output += &line;
        }
        Err((process.wait().expect("it has ended").code(), output))
    }

    fn client(&self) -> Client {
        Client::connect(self.address)
    }

    fn signal(&self, signal: rustix::process::Signal) {
        rustix::process::kill_process(rustix::process::Pid::from_child(&self.process), signal)
            .expect("it runs");
    }

    fn kill(mut self) {
        self.process.kill().expect("it runs");
        self.process.wait().expect("it has ended");
    }

    fn end(mut self) {
        self.signal(rustix::process::Signal::TERM);
        assert!(self.process.wait().expect("it has ended").success());
        // `drop` has nothing left to kill.
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// An address for a server that has to come back at the same one. Its host is of this test alone,
/// so no other can take it.
fn own_address() -> String {
    let host = format!(
        "127.{}.{}.{}",
        fastrand::u8(1..),
        fastrand::u8(..),
        fastrand::u8(1..255)
    );
    let listener = std::net::TcpListener::bind((&*host, 0))
        .or_else(|_| std::net::TcpListener::bind("127.0.0.1:0"));
    listener
        .and_then(|listener| listener.local_addr())
        .expect("a port")
        .to_string()
}

/// The whole response of the port for metrics and probes.
fn http_get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("it listens");
    write!(stream, "GET {path} HTTP/1.1\r\n\r\n").expect("it is connected");
    std::io::read_to_string(stream).expect("text")
}

fn metric(address: &str, name: &str) -> f64 {
    let text = http_get(address, "/metrics");
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    value.unwrap_or_else(|| panic!("no {name} in {text}"))
}

/// The recipe of most clients: `SET … NX PX`, and a script that deletes.
#[test]
fn a_lock_is_taken_and_released_by_its_value() {
    let server = Server::in_memory();
    let (mut a, mut b) = (server.client(), server.client());
    a.assert_ok("SET lock mine NX PX 60000");
    b.assert_reply("SET lock yours NX PX 60000", Nil);
    b.assert_reply("GET lock", "mine");
    assert!(matches!(a.ask("PTTL lock"), Number(59_000..=60_000)));
    let delete = scripts::load(
        &mut a,
        "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0",
    );
    b.assert_reply(&format!("EVALSHA {delete} 1 lock yours"), 0);
    a.assert_reply(&format!("EVALSHA {delete} 1 lock mine"), 1);
    b.assert_ok("SET lock yours NX EX 60");
    a.assert_ok("SELECT 1");
    assert_eq!(a.ask("SET lock mine NX"), text("OK"), "another database");
    a.assert_reply("TTL lock", -1);
    a.assert_reply("TTL none", -2);
    assert_error_has(&a.ask("EVAL x"), "wrong number");
}

/// A token rises with each holder, and stays the same when the holder renews the lock.
#[test]
fn a_client_that_knows_of_tokens_can_ask_for_its_own() {
    let server = Server::in_memory();
    let mut client = server.client();
    let mut last = 0;
    for value in ["a", "b", "c"] {
        client.assert_ok(&format!("SET lock {value} PX 60000"));
        let token = client.token(&format!("TENURE.TOKEN lock {value}"));
        assert!(token > last, "I2");
        last = token;
        let both = Array(vec![text(value), text(&token.to_string())]);
        client.assert_reply("MGET lock lock:token", both);
        client.assert_ok(&format!("SET lock {value} XX PX 90000"));
        client.assert_reply("GET lock:token", text(&token.to_string()));
    }
    client.assert_reply("TENURE.TOKEN lock a", Nil);
    client.assert_reply("MGET none none:token", Array(vec![Nil, Nil]));
}

#[test]
fn a_real_lock_comes_before_the_token_of_another() {
    let server = Server::in_memory();
    let mut client = server.client();
    let token = client.token("TENURE.LOCK refresh:token mine PX 60000");
    for other in ["DEL refresh", "SADD refresh member", "SET refresh other"] {
        client.ask(other);
        client.assert_reply("GET refresh:token", "mine");
        let both = Array(vec![text("mine"), text(&token.to_string())]);
        client.assert_reply("MGET refresh:token refresh:token:token", both);
    }
}

#[test]
fn the_body_of_an_http_request_is_not_executed() {
    let server = Server::in_memory();
    server.client().ask("SET lock mine");
    for head in [
        "POST / HTTP/1.0",
        "PUT / HTTP/1.1\r\nHost: localhost",
        "GET / HTTP/1.1\r\nhost:localhost",
    ] {
        let mut browser = server.client().replies.into_inner();
        let request = format!("{head}\r\n\r\nFLUSHALL\r\nQUIT\r\n");
        browser
            .write_all(request.as_bytes())
            .expect("it is connected");
        assert_eq!(std::io::read_to_string(browser).expect("it is closed"), "");
        server.client().assert_reply("GET lock", "mine");
    }
}

/// A waiting client gets the lock when it is released, when its holder shortens it, and when it
/// expires.
#[test]
fn waiting_clients_are_granted_in_order() {
    let server = Server::in_memory();
    let mut holder = server.client();
    let mut last = holder.token("TENURE.LOCK lock 0 PX 60000");
    let mut waiting: Vec<Client> = (1..=4)
        .map(|number| {
            let mut client = server.client();
            client.send(&format!("TENURE.LOCK lock {number} PX 60000 WAIT 30000"));
            holder.wait_for_waiters(number);
            client
        })
        .collect();
    // This one has gone: it must not be granted the lock.
    drop(waiting.remove(1));
    for (number, end) in [
        (1, "DEL lock"),
        (3, "PEXPIRE lock 50"),
        (4, "TENURE.UNLOCK lock 3"),
    ] {
        assert!(holder.ask(end) == Number(1), "{end}");
        let mut next = waiting.remove(0);
        let Number(token) = next.read() else {
            panic!("{number}");
        };
        assert!(token > last, "I2");
        last = token;
        holder.assert_reply("GET lock", text(&number.to_string()));
    }
    let mut waiter = server.client();
    waiter.assert_reply("TENURE.LOCK lock 5 PX 1000 WAIT 30", Nil);
    waiter.assert_reply("TENURE.LOCK lock 5 PX 1000", Nil);
}

#[test]
fn locks_can_be_shared() {
    let server = Server::in_memory();
    let mut client = server.client();
    let readers = ["a", "b"].map(|reader| format!("TENURE.LOCK table {reader} PX 60000 SHARED"));
    for reader in &readers {
        client.token(reader);
    }
    client.assert_reply("SET table c NX PX 60000", Nil);
    client.assert_reply("TENURE.UNLOCK table a", 1);
    client.assert_reply("TENURE.LOCK table c PX 60000", Nil);
    client.assert_reply("TENURE.UNLOCK table b", 1);
    client.assert_reply("EXISTS table", 0);
    for value in ["a", "b", "c"] {
        let answer = client.ask(&format!("TENURE.LOCK pool {value} PX 60000 PERMITS 2"));
        assert_eq!(answer == Nil, value == "c");
    }
    client.assert_reply("DEL pool", 1);
    client.assert_reply("DBSIZE", 0);
}

#[test]
fn all_holders_of_a_semaphore_agree_on_its_permits() {
    let server = Server::in_memory();
    let [mut client, mut one, mut three] = [(); 3].map(|()| server.client());
    client.assert_ok("SET pool first");
    one.send("TENURE.LOCK pool a PX 600000 PERMITS 1 WAIT 30000");
    client.wait_for_waiters(1);
    three.send("TENURE.LOCK pool b PX 600000 PERMITS 3 WAIT 30000");
    client.wait_for_waiters(2);
    client.assert_reply("DEL pool", 1);
    assert!(matches!(one.read(), Number(_)));
    client.assert_reply("TENURE.TOKEN pool b", Nil);
    assert_error_has(
        &client.ask("TENURE.LOCK pool c PX 100 PERMITS 3 WAIT 100"),
        "to 1, not 3",
    );
    client.assert_reply("TENURE.UNLOCK pool a", 1);
    assert!(matches!(three.read(), Number(_)));
    assert_error_has(
        &client.ask("TENURE.LOCK pool c PX 100 PERMITS 2"),
        "to 3, not 2",
    );
}

#[test]
fn a_request_that_is_retried_while_it_waits_gets_the_same_grant() {
    let server = Server::temporary(&[]);
    let [mut holder, mut first, mut other, mut again] = [(); 4].map(|()| server.client());
    holder.token("TENURE.LOCK job holder PX 60000");
    for (count, (client, value)) in [(&mut first, "a"), (&mut other, "b"), (&mut again, "a")]
        .into_iter()
        .enumerate()
    {
        client.send(&format!("TENURE.LOCK job {value} PX 60000 WAIT 30000"));
        holder.wait_for_waiters(count + 1);
    }
    holder.ask("TENURE.UNLOCK job holder");
    let token = holder.token("TENURE.TOKEN job a");
    assert_eq!([first.read(), again.read()], [Number(token), Number(token)]);
    holder.assert_reply("TENURE.UNLOCK job a", 1);
    assert!(matches!(other.read(), Number(next) if next > token));
}

#[test]
fn a_lock_that_changed_hands_is_its_last_holders_after_crashes() {
    let directory = tempfile::tempdir().expect("a directory");
    let server = Server::start(directory.path(), &[]);
    let mut client = server.client();
    client.assert_ok("SET a one NX PX 60000");
    client.assert_ok("SET b one NX");
    client.assert_reply("DELIFEQ a one", 1);
    client.assert_ok("SET a two NX");
    client.assert_reply("DELIFEQ b one", 1);
    client.assert_ok("SET b two NX");
    assert_eq!(client.ask("SET b three"), text("OK"), "SET replaces");
    server.kill();
    for _ in 0..3 {
        let server = Server::start(directory.path(), &[]);
        let mut client = server.client();
        client.assert_reply("GET a", "two");
        client.assert_reply("GET b", "three");
        server.kill();
    }
}

#[test]
fn a_server_starts_again_whatever_was_about_to_expire() {
    let directory = tempfile::tempdir().expect("a directory");
    for _ in 0..4 {
        let server = Server::start(directory.path(), &[]);
        let mut client = server.client();
        for number in 0..400 {
            client.ask(&format!("SET lock{number} v NX PX {}", 1 + number / 4));
        }
        server.end();
    }
}

#[test]
fn a_graceful_shutdown_keeps_all_locks() {
    let directory = tempfile::tempdir().expect("a directory");
    let server = Server::start(directory.path(), &[]);
    let mut client = server.client();
    for number in 0..500 {
        client.assert_ok(&format!("SET lock{number} v{number} NX PX 60000"));
    }
    let token = client.token("TENURE.LOCK shared mine PX 60000 SHARED");
    server.end();
    let server = Server::start(directory.path(), &[]);
    let mut client = server.client();
    client.assert_reply("DBSIZE", 501);
    client.assert_reply("GET lock499", "v499");
    client.assert_reply("SET lock0 other NX PX 60000", Nil);
    assert!(
        client.token("TENURE.LOCK shared yours PX 60000 SHARED") > token,
        "I2"
    );
    // Without a recovery wait.
    client.assert_ok("SET new mine NX PX 60000");
}

#[test]
fn a_client_has_to_authenticate_if_there_are_passwords() {
    let options = ["--in-memory", "--password", "secret", "--user", "ann:other"];
    let server = Server::temporary(&options);
    let mut client = server.client();
    client.assert_error("GET lock", "NOAUTH");
    client.assert_error("HELLO 3", "NOAUTH");
    client.assert_error("AUTH guess", "WRONGPASS");
    client.assert_error("AUTH ann secret", "WRONGPASS");
    client.assert_ok("AUTH ann other");
    client.assert_reply("GET lock", Nil);
    let mut other = server.client();
    assert!(matches!(other.ask("HELLO 2 AUTH default secret"), Array(_)));
    other.assert_reply("GET lock", Nil);
}

/// Quick refusals, after which the other clients go on.
#[test]
fn input_beyond_the_limits_is_refused() {
    let options = ["--in-memory", "--max-argument=1000", "--max-clients=3"];
    let server = Server::temporary(&options);
    let mut client = server.client();
    let long = "a".repeat(1_001);
    for bad in [
        format!("*1\r\n${}\r\n", 1_001),
        "*99999999\r\n".to_owned(),
        "*1\r\n!".to_owned(),
    ] {
        let mut other = server.client();
        other.write(&bad).expect("it is connected");
        assert_error_has(&other.read(), "Protocol error");
        let mut rest = vec![];
        other.replies.read_to_end(&mut rest).expect("it is closed");
        assert!(rest.is_empty());
    }
    client.assert_reply(&format!("ECHO {}", &long[1..]), text(&long[1..]));
    let others: Vec<Client> = (0..2).map(|_| server.client()).collect();
    wait_until(|| client.field("INFO", "connected_clients") == "3");
    assert_error_has(&server.client().read(), "max number");
    drop(others);
    for bad in [
        "SET lock a PX 0",
        "SET lock a PX x",
        "SET lock a NX XX",
        "SELECT 16",
        "GET",
    ] {
        assert!(matches!(client.ask(bad), Error(_)), "{bad}");
    }
}

/// `redis-cli` through TLS, and the metrics for Prometheus.
#[test]
fn clients_can_connect_with_tls_and_the_metrics_count_them() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (certificate, key) = (path("tls/cert.pem"), path("tls/key.pem"));
    certificates::issue_with(&directory.path().join("tls"), "rsa:2048");
    let metrics = own_address();
    let tls = ["--tls-cert", &certificate, "--tls-key", &key];
    let server = Server::temporary(&[&tls[..], &["--metrics", &metrics]].concat());
    let port = server.address.port().to_string();
    let said = Command::new("redis-cli")
        .args(["--tls", "--cacert", &certificate, "-p", &port])
        .args(["SET", "lock", "mine", "NX", "PX", "60000"])
        .output()
        .expect("redis-cli is installed");
    assert_eq!(
        String::from_utf8_lossy(&said.stdout).trim(),
        "OK",
        "{said:?}"
    );
    let text = http_get(&metrics, "/metrics");
    assert!(
        text.starts_with("HTTP/1.1 200 OK\r\n") && text.contains("\ntenure_locks 1\n"),
        "{text}"
    );
    let mut plain = server.client();
    plain.send("PING");
    let mut byte = [0];
    // An alert of TLS, or nothing.
    let read = plain.replies.read(&mut byte).unwrap_or(0);
    assert!(read == 0 || byte[0] == 21, "it answers without TLS");
}
