//! A client of a lock server, or of several that are a cluster. It speaks as much of the protocol
//! as it needs.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// How long one server may take. Where there are others, they are asked soon.
const TIMEOUTS: [Duration; 2] = [Duration::from_secs(60), Duration::from_millis(500)];
/// A name is not moved more often while it is asked for.
const MOVES: usize = 5;

/// A reply: several values, or one. `None` is nil.
pub(super) type Reply = Vec<Option<String>>;

pub(super) struct Client {
    addresses: Vec<String>,
    /// The one that is asked for names of which nothing is known.
    next: usize,
    connections: HashMap<String, Connection>,
    /// The server that has a name.
    owners: HashMap<String, String>,
}

impl Client {
    /// `addresses` is one, or several with commas in between.
    pub(super) fn connect(addresses: &str, next: usize) -> io::Result<Self> {
        let mut client = Self {
            addresses: addresses.split(',').map(str::to_owned).collect(),
            next,
            connections: HashMap::new(),
            owners: HashMap::new(),
        };
        if !client.has_choice() {
            client.connection(addresses)?;
        }
        Ok(client)
    }

    /// Whether there are several servers, so that one may fail.
    pub(super) fn has_choice(&self) -> bool {
        self.addresses.len() > 1
    }

    fn connection(&mut self, address: &str) -> io::Result<&mut Connection> {
        if !self.connections.contains_key(address) {
            let timeout = TIMEOUTS[usize::from(self.has_choice())];
            let connection = Connection::open(address, timeout)?;
            self.connections.insert(address.to_owned(), connection);
        }
        Ok(self.connections.get_mut(address).expect("it is open"))
    }

    /// Sends a command about `name`, to the server that has it.
    pub(super) fn ask(&mut self, name: &str, words: &[&str]) -> io::Result<Reply> {
        let mut once = None;
        for _ in 0..MOVES {
            let known = once.take().or_else(|| self.owners.get(name).cloned());
            let address = known.unwrap_or_else(|| {
                let at = self.next % self.addresses.len();
                self.addresses[at].clone()
            });
            let answer = self
                .connection(&address)
                .and_then(|connection| connection.exchange(words));
            let error = match answer {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(error)) => error,
                Err(error) => {
                    self.connections.remove(&address);
                    self.owners.remove(name);
                    self.next += 1;
                    return Err(error);
                }
            };
            let parts: Vec<&str> = error.split(' ').collect();
            match parts[..] {
                ["MOVED", _, owner] => _ = self.owners.insert(name.to_owned(), owner.to_owned()),
                ["ASK", _, owner] => once = Some(owner.to_owned()),
                _ => {
                    self.owners.remove(name);
                    self.next += 1;
                    return Err(io::Error::other(format!("server error: {error}")));
                }
            }
        }
        Err(io::Error::other(format!("too many redirects for {name}")))
    }
}

struct Connection {
    replies: BufReader<TcpStream>,
}

impl Connection {
    fn open(address: &str, timeout: Duration) -> io::Result<Self> {
        let resolved = address.to_socket_addrs()?.next();
        let resolved =
            resolved.ok_or_else(|| io::Error::other(format!("no address: {address}")))?;
        let stream = TcpStream::connect_timeout(&resolved, timeout.min(Duration::from_secs(5)))
            .map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        Ok(Self {
            replies: BufReader::new(stream),
        })
    }

    /// Sends a command. The inner error is the server's reply.
    fn exchange(&mut self, words: &[&str]) -> io::Result<Result<Reply, String>> {
        let mut bytes = format!("*{}\r\n", words.len());
        for word in words {
            bytes.extend(["$", &word.len().to_string(), "\r\n", word, "\r\n"]);
        }
        self.replies.get_mut().write_all(bytes.as_bytes())?;
        let line = self.line()?;
        if let Some(count) = line.strip_prefix('*') {
            let count: usize = count.parse().map_err(io::Error::other)?;
            let mut values = vec![];
            for _ in 0..count {
                let line = self.line()?;
                values.push(self.value(&line)?);
            }
            return Ok(values.into_iter().collect());
        }
        Ok(self.value(&line)?.map(|value| vec![value]))
    }

    fn value(&mut self, line: &str) -> io::Result<Result<Option<String>, String>> {
        let (kind, rest) = line.split_at(1);
        match kind {
            "+" | ":" => Ok(Ok(Some(rest.to_owned()))),
            "-" => Ok(Err(rest.to_owned())),
            "$" if rest.starts_with('-') => Ok(Ok(None)),
            "$" => {
                let length: usize = rest.parse().map_err(io::Error::other)?;
                let mut bytes = vec![0; length + 2];
                self.replies.read_exact(&mut bytes)?;
                bytes.truncate(length);
                let text = String::from_utf8(bytes).map_err(io::Error::other)?;
                Ok(Ok(Some(text)))
            }
            _ => Err(io::Error::other(format!("no reply: {line}"))),
        }
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        if self.replies.read_line(&mut line)? < 3 {
            return Err(io::Error::other("the server has closed the connection"));
        }
        line.truncate(line.trim_end().len());
        Ok(line)
    }
}
