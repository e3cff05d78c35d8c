//! The same commands to a Redis 7.0 and to this server, and the same bytes in reply.

use std::io::{BufRead, Read, Write};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::{Client, Server, with_server};

struct Redis {
    process: Child,
    port: u16,
}

impl Redis {
    fn start(options: &[&str]) -> Self {
        // Free at the moment.
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("it is bound").port();
        drop(listener);
        let process = Command::new("redis-server")
            .args([
                "--port",
                &port.to_string(),
                "--save",
                "",
                "--appendonly",
                "no",
            ])
            .args(["--bind", "127.0.0.1"])
            .args(options)
            .stdout(Stdio::null())
            .spawn()
            .expect("redis-server is installed: `bash .ci/servers install`");
        Self { process, port }
    }

    fn client(&self) -> Client {
        let address = ([127, 0, 0, 1], self.port).into();
        let begun = Instant::now();
        while std::net::TcpStream::connect(address).is_err() {
            assert!(
                begun.elapsed() < Duration::from_secs(30),
                "it does not answer"
            );
            std::thread::sleep(Duration::from_millis(5));
        }
        Client::connect(address)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The lines of one reply as they were sent, but for TTLs, which are rounded to 100 s.
fn lines(client: &mut Client, unit: i64) -> Vec<String> {
    let mut line = String::new();
    client.replies.read_line(&mut line).expect("a reply");
    assert!(line.ends_with("\r\n"), "the connection is closed");
    let number: i64 = line[1..].trim_end().parse().unwrap_or(-1);
    let mut parts = 0;
    match line.as_bytes()[0] {
        b':' if number > 9 => line = format!("about {}", (number - unit / 2) / unit),
        b'$' | b'=' if number >= 0 => {
            let mut rest = (&mut client.replies).take(number.unsigned_abs() + 2);
            rest.read_to_string(&mut line).expect("text");
        }
        b'*' => parts = number,
        b'%' => parts = 2 * number,
        _ => {}
    }
    std::iter::once(line)
        .chain((0..parts).flat_map(|_| lines(client, unit)))
        .collect()
}

/// A connection to each of the two servers.
struct Both([Client; 2]);

impl Both {
    fn new(redis: &Redis, server: &Server, protocol: u64) -> Self {
        let mut both = Self([redis.client(), server.client()]);
        both.ask(&format!("HELLO {protocol}"));
        both.ask("FLUSHALL");
        both
    }

    fn ask(&mut self, command: &str) -> [Vec<String>; 2] {
        self.0.each_mut().map(|client| {
            client.send(command);
            let mut lines = lines(
                client,
                if command.starts_with("TTL") {
                    100
                } else {
                    100_000
                },
            );
            if command.starts_with("KEYS") {
                lines.sort();
            }
            lines
        })
    }

    /// `commands` are separated by "; ".
    fn compare(&mut self, commands: &str) {
        for command in commands.split("; ") {
            let [expected, answer] = self.ask(command);
            assert_eq!(answer, expected, "{command} of {commands}");
        }
    }
}

/// Compares each case on a new connection, in both versions of the protocol.
fn compare(cases: &[impl AsRef<str>]) {
    let redis = Redis::start(&[]);
    with_server(&["--in-memory"], |server| {
        for case in cases {
            for protocol in [2, 3] {
                Both::new(&redis, server, protocol).compare(case.as_ref());
            }
        }
    });
}

/// The `number` makes TTLs differ that are compared: otherwise it would depend on the millisecond which is longer.
fn command(mut below: impl FnMut(usize) -> usize, number: usize) -> String {
    let key = ["a", "b", "c:token", "d"][below(4)];
    let value = ["x", "y", "z"][below(3)];
    // Long enough that none ends during the test, and a hundred seconds apart.
    let seconds = [100, 300, 700][below(3)];
    match below(21) {
        0..6 => {
            let condition = ["", " NX", " NX", " NX", " XX"][below(5)];
            let ttl = match below(7) {
                0 => String::new(),
                1 => " KEEPTTL".to_owned(),
                2 => format!(" EX {seconds}"),
                3 => " PX 0".to_owned(),
                _ => format!(" PX {seconds}000"),
            };
            let get = if below(6) == 0 { " GET" } else { "" };
            format!("SET {key} {value}{condition}{ttl}{get}")
        }
        6 | 7 => format!("GET {key}"),
        8 => format!("{} {key}", ["DEL", "UNLINK", "DEL a b"][below(3)]),
        9 => format!("{} {key} a a", ["EXISTS", "MGET"][below(2)]),
        10 => format!("{} {key}", ["TTL", "PTTL", "TYPE"][below(3)]),
        11 | 12 => {
            let how = ["", "", " NX", " XX", " GT", " LT"][below(6)];
            let long = seconds * 1_000 + 30_000 + 100 * number;
            let millis = [&*long.to_string(), &*long.to_string(), "0", "-1"][below(4)].to_owned();

            format!("PEXPIRE {key} {millis}{how}")
        }
        13 => format!("EXPIRE {key} {seconds}"),
        14 => format!("PERSIST {key}"),
        15 => format!("WATCH {key}"),
        16 => "MULTI".to_owned(),
        17..20 => ["EXEC", "EXEC", "EXEC", "EXEC", "DISCARD", "UNWATCH"][below(6)].to_owned(),
        _ => [
            "SELECT 0",
            "SELECT 1",
            "SELECT 99",
            "PING",
            "ECHO x",
            "GET",
            "SET a",
            "SET a x NX XX",
            "SADD d m m n",
            "GET d",
            "SET d x NX",
            "SET d x GET",
            "DEL d",
            "DBSIZE",
            "FLUSHDB",
            "SCRIPT FLUSH",
            "EVALSHA ffffffffffffffffffffffffffffffffffffffff 0",
            "PEXPIRE a x",
            "SET a x EX 9999999999999999999",
            "NONE",
        ][below(20)]
        .to_owned(),
    }
}

#[test]
fn random_commands_of_two_clients_are_answered_as_by_redis() {
    let redis = Redis::start(&[]);
    with_server(&["--in-memory"], |server| {
        for seed in 1..=200 {
            let mut clients = [2, 3].map(|protocol| Both::new(&redis, server, protocol));
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut said, mut is_queuing) = (vec![], [false; 2]);
            for _ in 0..150 {
                let (client, command) = (
                    random.usize(..2),
                    command(|limit| random.usize(..limit), said.len()),
                );
                // In a queue, a TTL could be compared with a later one, and its unit is not known.
                if is_queuing[client]
                    && (command.starts_with("TTL")
                        || command.ends_with("GT")
                        || command.ends_with("LT"))
                {
                    continue;
                }
                is_queuing[client] = command == "MULTI"
                    || is_queuing[client] && !["EXEC", "DISCARD"].contains(&&*command);
                let [expected, answer] = clients[client].ask(&command);
                said.push(format!("{client}: {command}"));
                assert_eq!(answer, expected, "seed {seed}: {said:#?}");
            }
        }
    });
}

#[test]
fn credentials_are_an_error_if_no_password_is_set() {
    compare(&["AUTH x; AUTH default x; AUTH ann x; AUTH a b c; AUTH; HELLO 3 AUTH ann x; GET a"]);
}

#[test]
fn nothing_runs_or_is_queued_before_the_password() {
    let redis = Redis::start(&["--requirepass", "secret"]);
    with_server(&["--in-memory", "--password", "secret"], |server| {
        Both::new(&redis, server, 2).compare(
            "MULTI; SET a x; EXEC; WATCH a; GET; NONE; COMMAND; AUTH x; AUTH secret; AUTH x; GET a; MULTI; SET a x; \
             RESET; EXEC; GET a; AUTH default secret; GET a",
        );
    });
}

#[test]
fn a_command_that_is_refused_or_discarded_has_no_effect() {
    compare(&[
        "SET k x; MULTI; DEL k; EXEC; GET k",
        "SET k x; MULTI; DEL k; DISCARD; GET k; EXEC; DISCARD",
        "SET k x; MULTI; DEL k; NONE a b; EXEC; MULTI; GET; DEL k; EXEC; MULTI; DEL k; CLIENT NONE; EXEC; GET k",
        "SET k x; MULTI; DEL k; EXEC now; EXEC; MULTI; DEL k; RESET; EXEC; GET k",
        "MULTI; MULTI; WATCH k; UNWATCH; SET k x PX 0; PING a b; SELECT 1; SET k y; BLPOP s 0; EXEC; GET k",
        "WATCH k; SET k x; DEL k; MULTI; EXEC; WATCH k; FLUSHALL; MULTI; EXEC",
        "WATCH k; EXEC; DISCARD; SET k x; WATCH k; MULTI; UNWATCH; EXEC",
    ]);
}

#[test]
fn a_flush_with_a_wrong_argument_deletes_nothing() {
    compare(&["SET k x; FLUSHDB 5; FLUSHALL 0; FLUSHDB SYNC x; GET k; FLUSHDB async; GET k"]);
}

#[test]
fn numbers_are_read_as_by_redis() {
    let numbers = "9223372036854775807 9223372036854775808 -9223372036854775808 9000000000000000000 \
                   9223372036854775 20000000000000 0 -0 -1 +500000 0500000 500000.0 5e5 x ";
    let commands = [
        "SET k y PX",
        "SET k y EX",
        "SET k y NX PX",
        "PEXPIRE k",
        "EXPIRE k",
        "EXPIRE none",
        "SELECT",
    ];
    let cases = numbers
        .split(' ')
        .flat_map(|number| commands.map(|it| format!("SET k x; {it} {number}; GET k; TTL k")));
    compare(&cases.collect::<Vec<_>>());
}

#[test]
fn options_and_subcommands_are_read_as_by_redis() {
    compare(&[
        "SET k x PXAT 1; EXISTS k; SET k x; SET k y NX EXAT 1; SET k y EXAT 1 GET; GET k; SET k x PXAT 0",
        "SET k x PXAT 9223372036854775807; SET k y EXAT 9223372036854775807; GET k; PERSIST k",
        "SET k x PX 5 px 600000; TTL k; SET k x PX 5 EX 5; SET k x PX x none; SET k x KEEPTTL PX x; SET k x NX NX",
        "SET k x EX 100; EXPIRE k 300 XX GT; EXPIRE k x none; EXPIRE k 1 NX XX; EXPIRE k 1 GT LT; TTL k",
        "BLPOP a x; BLPOP a -1; BLPOP a nan; BLPOP a b 0.01; SET b x; BLPOP a b 0",
        "HELLO x; HELLO 4; HELLO 2 AUTH a; HELLO 2 none; HELLO 2 SETNAME a\tb; RESET now; ECHO; INFO none; INFO cluster",
        "CLIENT; CLIENT GETNAME; CLIENT SETNAME; CLIENT SETNAME é; CLIENT SETNAME a; CLIENT GETNAME; RESET; CLIENT GETNAME",
        "SCRIPT none; SCRIPT EXISTS; SCRIPT FLUSH x; SCRIPT LOAD; SCRIPT KILL; EVAL x -1; EVAL x 1; EVALSHA x x",
        "CONFIG; CONFIG GET; CONFIG GET databases; CONFIG GET none; CLUSTER INFO; READONLY; AVeryLongUnknownCommand a",
        "COMMAND none; COMMAND INFO none; COMMAND GETKEYS DEL a b; COMMAND GETKEYS none a; COMMAND GETKEYS PING a",
    ]);
}

#[test]
fn patterns_are_read_as_by_redis() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut word = |letters: &str, most| -> String {
        (0..random.usize(..=most))
            .filter_map(|_| random.choice(letters.bytes()).map(char::from))
            .collect()
    };
    let mut commands = vec!["SET k x; KEYS [k]".to_owned()];
    commands.extend((0..60).map(|_| format!("SET {} x", word("aabck[]^-\\*", 3))));
    commands.extend((0..2_000).map(|_| format!("KEYS {}", word("ack[[]]^-\\**?", 7))));
    compare(&[commands.join("; ")]);
}

#[test]
fn quotes_and_malformed_requests_are_read_as_by_redis() {
    let redis = Redis::start(&[]);
    with_server(&["--in-memory"], |server| {
        let mut random = fastrand::Rng::with_seed(1);
        let pieces = ["\"", "\"", "'", "\\", " ", "a", "n", "\\x41", "\\x4"];
        let lines = (0..500).map(|_| {
            let line: String = (0..random.usize(..7))
                .filter_map(|_| random.choice(pieces))
                .collect();
            format!("ECHO {line}")
        });
        let chosen = [
            r#"ECHO "a\x41\n\" b""#,
            r"ECHO 'a\'\n'",
            "*x",
            "*+1",
            "*1\r\n$04\r\nPING",
            "*1\r\n:1",
        ];
        for request in chosen.map(String::from).into_iter().chain(lines) {
            let [expected, answer] = [redis.client(), server.client()].map(|mut client| {
                let bytes = format!("{request}\r\nQUIT\r\n");
                client
                    .replies
                    .get_mut()
                    .write_all(bytes.as_bytes())
                    .expect("it is connected");
                std::io::read_to_string(client.replies).expect("it is closed")
            });
            assert_eq!(answer, expected, "{request}");
        }
    });
}

/// What most lock clients send, in some of the forms that they have.
const SCRIPTS: [&str; 4] = [
    r#"if redis.call("get",KEYS[1]) == ARGV[1] then return redis.call("del",KEYS[1]) else return 0 end"#,
    "-- mine?\nif redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('PEXPIRE', KEYS[1], ARGV[2]) end return 0",
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('expire', KEYS[1], ARGV[2]) end",
    "return { redis.call('get', KEYS[1]), redis.call('pttl', KEYS[1]) }",
];

#[test]
fn scripts_of_lock_clients_are_answered_as_by_redis_and_touch_only_the_keys_that_they_name() {
    let mut cases = vec![];
    for script in SCRIPTS {
        // The test's client splits commands at spaces.
        let script = script.replace("-- mine?", "--mine?").replace(' ', "\t");
        for before in ["DEL a", "SET a x", "SET a x PX 300000", "SET a y PX 300000"] {
            for arguments in ["x 500000", "x 0", "x -1", "y 500000", "z none"] {
                cases.extend(["1 a", "2 a b"].map(|keys| {
                    format!("SET b x; {before}; EVAL {script} {keys} {arguments}; MGET a b; PTTL a; PTTL b")
                }));
            }
        }
    }
    compare(&cases);
}
