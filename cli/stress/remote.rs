//! `--server`: the subject is a lock server.
//!
//! Each worker is a client of its own, and takes locks by the recipe of most Redis clients:
//! `SET key value NX PX ttl`, and a script that deletes the key if it still has the value. It asks
//! for its fencing token with `MGET key key:token`. A Redis has none: there the resource has
//! nothing to check, and updates are lost when a holder was paused.
//!
//! With several addresses, the servers are the nodes of a group or a cluster, and some of them may
//! fail meanwhile. Then commands may fail, which is counted. No failure excuses the loss of an
//! acknowledged lock.

mod client;

use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::RngExt;
use tenure::{FencingToken, Mode, OwnerId};

use self::client::{Client, Reply};
use super::args::Args;
use super::checker::{self, Answer, CheckedKey, Claim, Clock, Lifetime, resource};
use super::report::{OF_LEASES, Report, millis};
use super::tally::{Count, Tally, Violation};
use super::worker::hosts;
use super::worker::{Control, Holder, Pace, Way, Worker};

/// The scripts of the recipe.
const DELETE: &str = r#"if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("del", KEYS[1]) else return 0 end"#;
const RENEW: &str = r#"if redis.call("get", KEYS[1]) == ARGV[1] then return redis.call("pexpire", KEYS[1], ARGV[2]) else return 0 end"#;

/// The time between two rounds of questions that measure outages.
const POLL: Duration = Duration::from_millis(10);

/// The state that all clients share.
#[derive(Debug)]
struct Server {
    control: &'static Control,
    /// The begin of the names of all keys.
    prefix: String,
    keys: &'static [CheckedKey],
    /// The TTL in milliseconds. It is rounded up, or a lock would end too early.
    ttl: String,
    has_tokens: bool,
    begun: Instant,
    /// For each key, when a server has last said whether it is free, in milliseconds since the
    /// start.
    answered: Vec<AtomicU64>,
    /// The longest time between two such answers.
    outage: AtomicU64,
    /// The error that has ended the run.
    failure: Mutex<Option<io::Error>>,
}

/// Runs the test against that server.
///
/// # Errors
///
/// The server does not answer, or answers what no lock server does.
pub(super) fn run(args: &Args, address: &str) -> io::Result<Report> {
    let mut client = Client::connect(address, 0)?;
    let prefix = format!("tenure-stress-{}", std::process::id());
    client.ask(&prefix, &["SET", &prefix, "x", "PX", "1000"])?;
    let token = client.ask(&prefix, &["GET", &format!("{prefix}:token")])?;
    let has_tokens = value(&token, 0).is_some();
    let resources = resource::in_memory(has_tokens && !args.unfenced, args.keys());
    let server = &*Box::leak(Box::new(Server {
        control: Control::new(args),
        prefix,
        keys: checker::keys("key", args.keys(), resources),
        ttl: args.ttl.as_nanos().div_ceil(1_000_000).to_string(),
        has_tokens,
        answered: (0..args.keys()).map(|_| AtomicU64::new(0)).collect(),
        begun: Instant::now(),
        outage: AtomicU64::new(0),
        failure: Mutex::default(),
    }));
    let mut jobs = vec![];
    let threads = args.threads;
    for index in 0..threads {
        let connect = || Client::connect(address, index as usize);
        let way = Recipe {
            server,
            client: connect()?,
            serial: 0,
        };
        jobs.push(hosts::job(Worker::new(server.control, index).run(way)));
        if client.has_choice() {
            let client = connect()?;
            let watch = async move { server.watch(client, index, threads) };
            jobs.push(hosts::job(watch));
        }
    }
    let workers = hosts::start(jobs, threads);
    while server.begun.elapsed().as_secs() < args.seconds() && !workers.is_finished() {
        thread::sleep(POLL);
    }
    server.control.stop();
    let mut tally = Tally::new();
    tally.merge(workers.join());
    match server.failure.lock().take() {
        Some(error) => Err(error),
        None => Ok(server.report(args, address, tally)),
    }
}

impl Server {
    fn name(&self, key: u32) -> String {
        format!("{}:{key}", self.prefix)
    }

    /// Asks for a share of the keys again and again, to see for how long no server knows of one.
    fn watch(&self, mut client: Client, index: u32, clients: u32) -> Tally {
        while !self.control.is_stopping() {
            for key in (index..self.keys.len() as u32).step_by(clients as usize) {
                let name = self.name(key);
                if client.ask(&name, &["EXISTS", &name]).is_ok() {
                    self.record_answer(key);
                }
            }
            thread::sleep(POLL);
        }
        Tally::new()
    }

    fn record_answer(&self, key: u32) {
        let now = self.begun.elapsed().as_millis() as u64;
        let before = self.answered[key as usize].swap(now, Relaxed);
        self.outage.fetch_max(now.saturating_sub(before), Relaxed);
    }

    fn report(&self, args: &Args, address: &str, mut tally: Tally) -> Report {
        (0..args.keys()).for_each(|key| self.record_answer(key));
        checker::count_lost_writes(self.keys, &mut tally);
        let seconds = self.begun.elapsed().as_secs_f64();
        let title = format!(
            "{} clients of {address}, {} fencing tokens, for {seconds:.1} s on {} keys",
            args.threads,
            if self.has_tokens { "with" } else { "without" },
            args.keys()
        );
        let mut report = Report::new(args, title, tally);
        report.column("server", address);
        report.column("seconds", seconds);
        report.column("ttl_ms", millis(args.ttl));
        report.column("tokens", self.has_tokens);
        report.counts(OF_LEASES, true);
        report.counts(&[Count::FailedCommands], true);
        let tally = &report.tally;
        let outage = self.outage.load(Relaxed);
        let rejected = tally[Count::RejectedWrites];
        let lost = tally[Count::LostWrites];
        report.figure("lost_locks", "lost locks", tally[Violation::EarlyExpiry]);
        report.figure("rejected_writes", "rejected writes", rejected);
        report.figure("lost_updates", "lost updates", lost);
        report.figure("longest_outage_ms", "longest outage, ms", outage);
        report.end_table("what happened");
        report
    }
}

impl Clock for Server {}

/// The way of one client.
struct Recipe {
    server: &'static Server,
    client: Client,
    serial: u64,
}

/// A key's name, and the value that this lock has given it.
struct Lock {
    name: String,
    value: String,
}

impl Recipe {
    /// Sends a command. `None` if it has failed, which ends the run unless there are other servers.
    fn ask(&mut self, lock: &Lock, words: &[&str], tally: &mut Tally) -> Option<Reply> {
        match self.client.ask(&lock.name, words) {
            Ok(reply) => return Some(reply),
            Err(_) if self.client.has_choice() => {
                tally[Count::FailedCommands] += 1;
                thread::sleep(Duration::from_millis(5));
            }
            Err(error) => {
                self.server.failure.lock().get_or_insert(error);
                self.server.control.stop();
            }
        }
        None
    }

    /// Runs a script that returns 1 if the key still has the lock's value.
    fn script(
        &mut self,
        script: &str,
        lock: &Lock,
        argument: Option<&str>,
        tally: &mut Tally,
    ) -> Answer {
        let mut words = vec!["EVAL", script, "1", &lock.name, &lock.value];
        words.extend(argument);
        let reply = self.ask(lock, &words, tally);
        reply.map_or(Answer::Unknown, |reply| {
            (value(&reply, 0) == Some("1")).into()
        })
    }

    /// Reads the token of a new lock. Returns false if that has failed, or the lock is over.
    fn read_token(&mut self, lock: &Lock, claim: &mut Claim, tally: &mut Tally) -> bool {
        let words = ["MGET", &lock.name, &format!("{}:token", lock.name)];
        let Some(reply) = self.ask(lock, &words, tally) else {
            return false;
        };
        if value(&reply, 0) != Some(&lock.value) {
            claim.lost("asked for its token", tally);
            return false;
        }
        let token = value(&reply, 1).and_then(|token| FencingToken::new(token.parse().ok()?).ok());
        match token {
            Some(token) => claim.set_token(token, tally),
            None => tally.unexpected(claim.request.key, format!("no token in {reply:?}")),
        }
        token.is_some()
    }
}

fn value(reply: &[Option<String>], index: usize) -> Option<&str> {
    reply.get(index)?.as_deref()
}

impl Way for Recipe {
    type Guard = Lock;

    fn pace(&self) -> Pace {
        Pace {
            pause: 1.0 / 16.0,
            ..Pace::default()
        }
    }

    async fn acquire(&mut self, worker: &mut Worker) -> Option<Holder<Lock>> {
        let server = self.server;
        let tally = &mut worker.tally;
        let key = &server.keys[worker.rng.random_range(0..server.keys.len())];
        self.serial += 1;
        let lock = Lock {
            name: server.name(key.number),
            value: format!("{}.{}", worker.index, self.serial),
        };
        let lifetime = Lifetime::from_now(server, server.control.ttl);
        let request = key.request(OwnerId(worker.index.into()), Mode::Exclusive, lifetime);
        let set = ["SET", &lock.name, &lock.value, "NX", "PX", &server.ttl];
        let reply = self.ask(&lock, &set, tally)?;
        server.record_answer(key.number);
        if value(&reply, 0).is_none() {
            tally[Count::Refusals] += 1;
            return None;
        }
        tally[Count::Grants] += 1;
        let mut claim = request.granted_without_token(tally);
        if server.has_tokens && !self.read_token(&lock, &mut claim, tally) {
            claim.abandon(tally);
            return None;
        }
        Some(Holder::new(lock, vec![claim]))
    }

    /// The recipe has no such question. Its renewals and releases tell of a lost lock.
    fn confirm(&mut self, _: &mut Holder<Lock>, _: &mut Worker) -> bool {
        true
    }

    fn renew(&mut self, holder: &mut Holder<Lock>, worker: &mut Worker) {
        let renewal = Lifetime::from_now(self.server, worker.control.ttl);
        let tally = &mut worker.tally;
        let answer = self.script(RENEW, &holder.guard, Some(&self.server.ttl), tally);
        tally[Count::Renewals] += u64::from(holder.claims[0].renewed(renewal, &answer, tally));
    }

    async fn release(&mut self, mut holder: Holder<Lock>, worker: &mut Worker) {
        holder.suspend(&mut worker.tally);
        let answer = self.script(DELETE, &holder.guard, None, &mut worker.tally);
        holder.claims[0].release(&mut worker.tally, |_| answer);
    }
}
