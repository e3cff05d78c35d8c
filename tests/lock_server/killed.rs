//! The server is killed at any moment, and started again in the same directory: tokens never go
//! back, and no lock is granted to a second client while the first one may rely on it.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::Server;

const RUNS: usize = 10;
const CLIENTS: usize = 4;
const KEYS: usize = 3;
const TTL: Duration = Duration::from_millis(150);

/// A client certainly held the lock from `end` to `until`.
#[derive(Debug)]
struct Grant {
    key: usize,
    token: u64,
    call: Instant,
    end: Instant,
    until: Instant,
}

/// The reply to a command. Fails if the server is killed first.
fn ask(stream: &mut BufReader<TcpStream>, command: &str) -> io::Result<String> {
    stream.get_mut().write_all(command.as_bytes())?;
    let mut line = String::new();
    match stream.read_line(&mut line)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(line.trim_end().to_owned()),
    }
}

/// Takes locks from one server until it is gone.
fn take(address: SocketAddr, grants: &Mutex<Vec<Grant>>) -> io::Result<()> {
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    let mut stream = BufReader::new(stream);
    loop {
        let key = fastrand::usize(..KEYS);
        // The same value would be given the same lock again.
        let value = fastrand::u64(..);
        let call = Instant::now();
        let wait = if fastrand::bool() { " WAIT 20" } else { "" };
        let command = format!("TENURE.LOCK {key} {value} PX {}{wait}\n", TTL.as_millis());
        let reply = ask(&mut stream, &command)?;
        let Some(token) = reply.strip_prefix(':') else {
            thread::sleep(Duration::from_millis(2));
            continue;
        };
        let end = Instant::now();
        thread::sleep(Duration::from_millis(fastrand::u64(..200)));
        // Within a command that waits, the lock was granted later.
        let until = Instant::now().min(call + TTL);
        grants.lock().expect("no panic").push(Grant {
            key,
            token: token.parse().expect("a token"),
            call,
            end,
            until,
        });
        if fastrand::bool() {
            ask(&mut stream, &format!("TENURE.UNLOCK {key} {value}\n"))?;
        }
    }
}

#[test]
fn a_killed_server_forgets_no_token_and_grants_no_lock_twice() {
    let data = tempfile::tempdir().expect("a directory");
    let start = || Server::start(data.path(), &[]);
    let (grants, is_over) = (Mutex::new(vec![]), AtomicBool::new(false));
    let address = Mutex::new(None);
    let mut per_run = vec![];
    thread::scope(|scope| {
        for _ in 0..CLIENTS {
            let (grants, is_over, address) = (&grants, &is_over, &address);
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    let address: Option<SocketAddr> = *address.lock().expect("no panic");
                    // An error says that the server was killed.
                    let _ = address.map(|address| take(address, grants));
                    thread::sleep(Duration::from_millis(2));
                }
            });
        }
        for run in 0..RUNS {
            let server = start();
            *address.lock().expect("no panic") = Some(server.address);
            let before = grants.lock().expect("no panic").len();
            // Until it has granted locks, and then until any moment.
            while grants.lock().expect("no panic").len() < before + CLIENTS {
                thread::sleep(Duration::from_millis(1));
            }
            thread::sleep(Duration::from_millis(fastrand::u64(..200)));
            server.kill();
            per_run.push(grants.lock().expect("no panic").len() - before);
            is_over.store(run + 1 == RUNS, Ordering::Relaxed);
        }
    });
    let grants = grants.into_inner().expect("no panic");
    for (at, one) in grants.iter().enumerate() {
        for other in grants[..at].iter().filter(|other| other.key == one.key) {
            let (first, second) = if one.end < other.end {
                (one, other)
            } else {
                (other, one)
            };
            assert!(
                second.end >= first.until || first.end >= second.until,
                "two clients had the lock: {first:?} {second:?}"
            );
            if first.end < second.call {
                assert!(
                    second.token > first.token,
                    "a token has gone back: {first:?} {second:?}"
                );
            }
        }
    }
    println!("{RUNS} lives: {per_run:?} grants");
}
