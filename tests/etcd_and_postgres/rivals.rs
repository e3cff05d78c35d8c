//! Two processes want one shard, and the one that has it is stopped past its authority.
//!
//! Both print readings of the system's monotonic clock, which all processes share. A thread may be
//! stopped between any two instructions, so a lease is only claimed for what the readings around
//! its calls imply: it lived from when its grant had returned until its deadline at the earliest,
//! or until its release began.

use std::collections::HashMap;
use std::error::Error;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::num::NonZeroU64;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};
use std::{env, fs};

use rustix::process::{Pid, Signal, kill_process};
use rustix::time::{ClockId, clock_gettime};
use tenure::reservation::{Etcd, Postgres};
use tenure::{AcquireError, LockManager, SystemClock};
use tenure_test_support::servers;
use tenure_test_support::timeout::{TIMEOUT, eventually};

const KEYS: u64 = 2;
const TTL: Duration = Duration::from_millis(300);
/// How long a lease is held: most stops fall into it, and its holder writes when it wakes.
const HELD: Duration = Duration::from_millis(5);
const FENCES: &str = "TENURE_TEST_CHILD_FENCES";

/// The address of the server. A process that has it is a child: this program, for the same test.
const SERVER: &str = "TENURE_TEST_CHILD_SERVER";
/// As short as etcd takes it.
const TERM: Duration = Duration::from_secs(2);

#[test]
fn of_two_managers_on_postgres_one_that_was_stopped_past_its_authority_grants_nothing() {
    if !runs_as_child() {
        let server = servers::Postgres::start();
        stop_in_turns(&server.config(), 4);
    }
}

#[test]
fn of_two_managers_on_etcd_one_that_was_stopped_past_its_authority_grants_nothing() {
    if !runs_as_child() {
        let server = servers::Etcd::start();
        stop_in_turns(&server.endpoint(), 4);
    }
}

/// Builds it, without waiting for the authority.
fn manager(server: &str) -> Result<LockManager, Box<dyn Error>> {
    let builder = LockManager::builder()
        .block_size(NonZeroU64::new(50).unwrap())
        // Deadlines are reported to another process.
        .clock(SystemClock::new());
    let builder = if server.starts_with("http://") {
        builder.reservation(Etcd::options([server], "shard").term(TERM).connect()?)
    } else {
        builder.reservation(
            Postgres::options(server.parse()?, "shard")
                .term(TERM)
                .connect()?,
        )
    };
    Ok(builder.build()?)
}

/// Nanoseconds of the system's monotonic clock.
fn now() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    u64::try_from(time.tv_sec).unwrap() * 1_000_000_000 + u64::try_from(time.tv_nsec).unwrap()
}

fn report(line: &str) {
    let mut out = io::stdout().lock();
    // The parent is gone, or has closed the pipe.
    if out.write_all(line.as_bytes()).is_err() {
        std::process::exit(0);
    }
}

/// Grants until it is killed, if it is a child.
fn runs_as_child() -> bool {
    let Ok(server) = env::var(SERVER) else {
        return false;
    };
    // The test harness has not ended its line.
    report("\n");
    let started = Instant::now();
    let locks = loop {
        match manager(&server) {
            Ok(locks) => break locks,
            // The server may be slow.
            Err(error) => assert!(started.elapsed() < TIMEOUT, "{error}"),
        }
        thread::sleep(Duration::from_millis(20));
    };
    let fences = env::var_os(FENCES).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| {
            let _ = io::stdin().read_to_end(&mut Vec::new());
            std::process::exit(0);
        });
        for key in 0..KEYS {
            let (locks, fence) = (&locks, Path::new(&fences).join(key.to_string()));
            scope.spawn(move || contend(locks, key, &fence));
        }
    });
    true
}

fn contend(locks: &LockManager, key: u64, fence: &Path) {
    loop {
        let asked = now();
        let lease = match locks.try_acquire(key, 1, TTL) {
            Ok(lease) => lease,
            Err(AcquireError::AuthorityLost) => {
                report(&format!("lost {key}\n"));
                thread::sleep(Duration::from_millis(5));
                continue;
            }
            Err(AcquireError::Held { .. } | AcquireError::TokensNotReserved { .. }) => {
                thread::sleep(Duration::from_micros(200));
                continue;
            }
            Err(error) => panic!("{error}"),
        };
        let granted = now();
        let token = lease.token().get();
        // Read before the remaining time, so the deadline errs on the early side.
        let read = now();
        let deadline = read + u64::try_from(lease.remaining().as_nanos()).unwrap();
        report(&format!(
            "held {key} {token} {asked} {granted} {deadline}\n"
        ));
        thread::sleep(HELD);
        let wrote = write_fenced(fence, token).unwrap();
        report(&format!("wrote {key} {token} {}\n", u8::from(wrote)));
        report(&format!("freed {key} {token} {}\n", now()));
        let _ = lease.release();
    }
}

/// A resource that checks: a log of the tokens of all accepted writes, which refuses a token that
/// is below the last.
fn write_fenced(path: &Path, token: u64) -> io::Result<bool> {
    const LINE: i64 = 21;
    let mut file = fs::OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    file.lock()?;
    let mut last = String::new();
    if file.metadata()?.len() > 0 {
        file.seek(SeekFrom::End(-LINE))?;
        file.read_to_string(&mut last)?;
    }
    if last.trim_end().parse().is_ok_and(|last: u64| token < last) {
        return Ok(false);
    }
    file.seek(SeekFrom::End(0))?;
    // In one call: a process that is killed between the digits would leave a lower number.
    file.write_all(format!("{token:020}\n").as_bytes())?;
    Ok(true)
}

/// A lease, as its holder's readings imply it.
#[derive(Clone, Copy, Debug)]
struct Lease {
    #[expect(dead_code, reason = "a failure prints it")]
    process: usize,
    key: u64,
    token: u64,
    asked: u64,
    granted: u64,
    ends: u64,
}

/// The reports of one child.
#[derive(Debug, Default)]
struct Reports {
    leases: Vec<Lease>,
    losses: usize,
    refused_writes: usize,
}

struct Rival {
    child: Child,
    reports: Arc<Mutex<Reports>>,
}

impl Rival {
    fn start(process: usize, server: &str, fences: &Path) -> Self {
        let mut child = Command::new(env::current_exe().unwrap())
            .args([thread::current().name().unwrap(), "--exact", "--nocapture"])
            .env(SERVER, server)
            .env(FENCES, fences)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let reports = Arc::new(Mutex::new(Reports::default()));
        let out = child.stdout.take().unwrap();
        let collected = Arc::clone(&reports);
        thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                collected.lock().unwrap().parse(process, &line);
            }
        });
        Self { child, reports }
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).unwrap();
    }

    fn count<T>(&self, of: impl Fn(&Reports) -> T) -> T {
        of(&self.reports.lock().unwrap())
    }

    fn leases(&self) -> usize {
        self.count(|reports| reports.leases.len())
    }
}

impl Drop for Rival {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Reports {
    fn parse(&mut self, process: usize, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        let numbers: Vec<u64> = words[1..]
            .iter()
            .filter_map(|word| word.parse().ok())
            .collect();
        match (words[0], &numbers[..]) {
            ("held", &[key, token, asked, granted, ends]) => self.leases.push(Lease {
                process,
                key,
                token,
                asked,
                granted,
                ends,
            }),
            ("freed", &[key, token, at]) => {
                let same = |lease: &&mut Lease| (lease.key, lease.token) == (key, token);
                let lease = self.leases.iter_mut().rev().find(same).unwrap();
                lease.ends = lease.ends.min(at);
            }
            ("wrote", &[_, _, 0]) => self.refused_writes += 1,
            ("lost", _) => self.losses += 1,
            // The test harness, and writes that were accepted.
            _ => {}
        }
    }
}

/// Stops the process that has the shard until the other one has it, and then resumes it. Repeats
/// that `turns` times.
fn stop_in_turns(server: &str, turns: usize) {
    let directory = tempfile::tempdir().unwrap();
    let fences = directory.path();
    let mut rivals = [0, 1].map(|process| Rival::start(process, server, fences));
    for turn in 0..turns {
        let before = [0, 1].map(|process: usize| rivals[process].leases());
        eventually("grants", || {
            rivals[0].leases() > before[0] + 5 || rivals[1].leases() > before[1] + 5
        });
        let owner = usize::from(rivals[1].leases() > before[1] + 5);
        let (stopped, other) = (&rivals[owner], &rivals[1 - owner]);
        stopped.signal(Signal::STOP);
        let others = other.leases();
        eventually("the other process to get the shard", || {
            other.leases() > others + 20
        });
        let losses = stopped.count(|reports| reports.losses);
        stopped.signal(Signal::CONT);
        eventually("the stopped process to report its loss", || {
            stopped.count(|reports| reports.losses) > losses
        });
        assert!(
            rivals
                .iter_mut()
                .all(|rival| rival.child.try_wait().unwrap().is_none()),
            "one of them ended in turn {turn}"
        );
    }
    let reports = rivals
        .each_ref()
        .map(|rival| rival.count(|reports| reports.leases.clone()));
    let refused: usize = rivals
        .iter()
        .map(|rival| rival.count(|reports| reports.refused_writes))
        .sum();
    drop(rivals);
    assert!(reports.iter().all(|leases| !leases.is_empty()));
    let leases = reports.concat();
    assert_tokens_are_disjoint(&leases);
    for key in 0..KEYS {
        let of_key: Vec<Lease> = leases
            .iter()
            .copied()
            .filter(|lease| lease.key == key)
            .collect();
        assert_no_two_live_at_once(of_key.clone());
        assert_tokens_rise(&of_key);
        assert_never_backwards(&fences.join(key.to_string()));
    }
    // Those that were stopped while they held a lease.
    assert!(
        refused > 0,
        "nobody ever wrote too late: the fence was not put to the test"
    );
}

fn assert_tokens_are_disjoint(leases: &[Lease]) {
    let mut seen = HashMap::new();
    for lease in leases {
        let earlier = seen.insert((lease.key, lease.token), lease);
        assert!(earlier.is_none(), "{lease:?} has the token of {earlier:?}");
    }
}

fn assert_no_two_live_at_once(mut leases: Vec<Lease>) {
    leases.retain(|lease| lease.granted < lease.ends);
    leases.sort_unstable_by_key(|lease| lease.granted);
    let mut latest: Option<Lease> = None;
    for lease in leases {
        if let Some(earlier) = latest {
            assert!(
                earlier.ends <= lease.granted,
                "{earlier:?} and {lease:?} were live at once"
            );
        }
        latest = Some(lease);
    }
}

/// A grant that was asked for when another one had returned has a higher token.
fn assert_tokens_rise(leases: &[Lease]) {
    let mut by_return = leases.to_vec();
    by_return.sort_unstable_by_key(|lease| lease.granted);
    let mut by_request = leases.to_vec();
    by_request.sort_unstable_by_key(|lease| lease.asked);
    let mut returned = by_return.iter().peekable();
    let mut highest = 0;
    for lease in by_request {
        while let Some(earlier) = returned.next_if(|other| other.granted < lease.asked) {
            highest = highest.max(earlier.token);
        }
        assert!(
            lease.token > highest,
            "{lease:?} was granted after token {highest} had been"
        );
    }
}

fn assert_never_backwards(log: &Path) {
    let tokens: Vec<u64> = fs::read_to_string(log)
        .unwrap()
        .lines()
        .map(|line| line.parse().unwrap())
        .collect();
    assert!(tokens.len() > 10);
    assert!(tokens.is_sorted(), "{} goes backwards", log.display());
}
