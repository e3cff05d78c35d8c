//! The same commands to a Redis 7.0 and to this server, and the same bytes in reply.
//!
//! `reply.rs` has the only tolerances: orders that Redis leaves open, and the time that has passed.
//! No test depends on how fast the servers answer.

mod blocking;
mod cases;
mod coverage;
mod grammar;
mod random;
mod reply;
mod scripts;
mod subscribers;

use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use self::reply::Frame;
use crate::{Server, eventually};

const READ_TIMEOUT: Option<Duration> = Some(Duration::from_secs(60));

/// Both servers. Redis listens on a Unix socket, since another test could take a port that was
/// free.
struct Servers {
    redis: Child,
    server: Server,
    directory: TempDir,
}

impl Servers {
    fn start() -> Self {
        Self::with(&[], &[])
    }

    fn with(redis_options: &[&str], options: &[&str]) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let options = [&["--in-memory", "--script-time-limit", "30s"], options].concat();
        let server = Server::start(directory.path(), &options);
        let redis = Command::new("redis-server")
            .args(["--port", "0", "--save", "", "--unixsocket"])
            .arg(directory.path().join("redis"))
            .args(redis_options)
            .stdout(Stdio::null())
            .spawn()
            .expect("redis-server is installed: `bash .ci/servers install`");
        Self {
            redis,
            server,
            directory,
        }
    }

    fn connect(&self, protocol: u8) -> Both {
        let redis = eventually(|| UnixStream::connect(self.directory.path().join("redis")).ok());
        redis.set_read_timeout(READ_TIMEOUT).expect("not zero");
        let server = TcpStream::connect(self.server.address).expect("it listens");
        server.set_read_timeout(READ_TIMEOUT).expect("not zero");
        server.set_nodelay(true).expect("it is connected");
        let mut both = Both {
            sides: [Connection::new(redis), Connection::new(server)],
            queue: vec![],
        };
        if protocol == 3 {
            both.ask(&["HELLO", "3"]);
        }
        both
    }

    /// Connects, and deletes all keys.
    fn begin(&self, protocol: u8) -> Both {
        let mut both = self.connect(protocol);
        both.compare("FLUSHALL");
        both
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        let _ = self.redis.kill();
        let _ = self.redis.wait();
    }
}

trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

struct Connection(BufReader<Box<dyn Stream>>);

impl Connection {
    fn new(stream: impl Stream + 'static) -> Self {
        Self(BufReader::new(Box::new(stream)))
    }

    fn write(&mut self, request: &str) {
        let stream = self.0.get_mut();
        stream.write_all(request.as_bytes()).expect("it is open");
    }

    fn send(&mut self, words: &[&str]) {
        let mut request = format!("*{}\r\n", words.len());
        for word in words {
            request.extend(["$", &word.len().to_string(), "\r\n", word, "\r\n"]);
        }
        self.write(&request);
    }

    fn read(&mut self) -> Frame {
        Frame::read(&mut self.0)
    }
}

/// A connection to each server.
struct Both {
    /// Redis is the first.
    sides: [Connection; 2],
    /// The commands whose replies `EXEC` will have.
    queue: Vec<Vec<String>>,
}

impl Both {
    fn send(&mut self, words: &[&str]) {
        for side in &mut self.sides {
            side.send(words);
        }
    }

    fn read(&mut self) -> [Frame; 2] {
        self.sides.each_mut().map(Connection::read)
    }

    /// Returns the normalized replies.
    fn ask(&mut self, words: &[&str]) -> [Frame; 2] {
        self.send(words);
        let mut replies = self.read();
        for reply in &mut replies {
            if words[0] == "EXEC" {
                for (part, words) in reply.parts.iter_mut().zip(&self.queue) {
                    part.normalize(&words.iter().map(String::as_str).collect::<Vec<_>>());
                }
            } else {
                reply.normalize(words);
            }
        }
        match (words[0], &*replies[0].head) {
            ("MULTI", "+OK") => self.queue.clear(),
            (_, "+QUEUED") => self
                .queue
                .push(words.iter().map(|&word| word.into()).collect()),
            _ => {}
        }
        replies
    }

    /// Describes each reply that differs. Commands are separated by "; ", and words by a space.
    fn differences(&mut self, commands: &str) -> Vec<String> {
        let differences = commands.split("; ").filter_map(|command| {
            let replies = self.ask(&words(command));
            difference(&replies, format_args!("{command} of {commands:.200}"))
        });
        differences.collect()
    }

    #[track_caller]
    fn compare(&mut self, commands: &str) {
        assert_none(&self.differences(commands));
    }
}

fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

fn difference<T: PartialEq + std::fmt::Debug>(
    [expected, answer]: &[T; 2],
    request: impl std::fmt::Display,
) -> Option<String> {
    (expected != answer).then(|| format!("{request}\n   Redis: {expected:?}\n  tenure: {answer:?}"))
}

#[track_caller]
fn assert_none(differences: &[String]) {
    let (count, first) = (differences.len(), &differences[..differences.len().min(40)]);
    assert!(count == 0, "{count} differences:\n{}", first.join("\n"));
}

/// Compares each case on a new connection, in both versions of the protocol.
#[track_caller]
fn compare(cases: &[impl AsRef<str>]) {
    let (servers, mut differences) = (Servers::start(), vec![]);
    for protocol in [2, 3] {
        for case in cases {
            differences.extend(servers.begin(protocol).differences(case.as_ref()));
        }
    }
    assert_none(&differences);
}
