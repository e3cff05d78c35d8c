//! Three coordinating members with three logs, and a client, go from release 0.3.0 to this version
//! under traffic. All run the same program, `rolling/program.rs`, on manual clocks.
//!
//! Between two restarts, the lead moves back and forth. Under each leader, each process starts a
//! *holder*, which keeps durable locks through the next two changes of the lead. That is longer
//! than their TTL, so its heartbeats have to reach the replicas of the other version too.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

#[path = "rolling"]
mod old {
    use previous as library;
    pub(super) mod program;
}

#[path = "rolling"]
#[expect(
    clippy::duplicate_mod,
    reason = "the program is built with each version"
)]
mod new {
    use tenure as library;
    pub(super) mod program;
}

type Task = Pin<Box<dyn Future<Output = ()>>>;

const CLIENT: usize = 3;
const LOGS: usize = 3;
const HOLDER_TTL: Duration = Duration::from_secs(30);
/// A holder takes further locks so many times, each under another leader.
const STAGES: u64 = 2;
const ROUND: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Version {
    Old,
    New,
}

struct Message {
    from: usize,
    /// `None` if the sender knows no leader.
    to: Option<usize>,
    is_request: bool,
    bytes: Vec<u8>,
}

/// A running program. Each error of the library is a panic, unless a method says otherwise.
trait Process {
    fn pass(&self, time: Duration);
    fn receive(&self, message: &Message);
    fn proposal(&self) -> Option<(usize, Vec<u8>)>;
    /// Applies those of the log's entries that it lacks.
    fn follow(&self, log: usize, entries: &[Vec<u8>]);
    fn snapshot(&self, log: usize) -> Vec<u8>;
    fn install(&self, log: usize, index: usize, snapshot: &[u8]);
    fn hand_over(&self, log: usize) -> Task;
    fn depose(&self, log: usize);
    fn elect(&self, log: usize) -> Task;
    /// Runs a short transaction on keys that all processes want. A change of the lead may fail it
    /// before its `prepare`.
    fn transfer(&self, owner: u64, bank: Rc<Bank>) -> Task;
    /// Runs a holder, which stops at the gate after each stage.
    fn hold(&self, owner: u64, gate: Rc<Gate>) -> Task;
    /// Checks that a holder has the locks of so many stages, and no others.
    fn check(&self, owner: u64, stages: u64) -> Task;
    /// Takes the locks of a holder's first stage for longer than the test, and forgets them.
    fn abandon(&self, owner: u64) -> Task;
}

#[derive(Default)]
struct Bank {
    /// The token of the last writer of each account.
    tokens: RefCell<BTreeMap<&'static str, u64>>,
    /// Counts the starts and the ends of changes of the lead, so it is odd during one.
    changes: Cell<u64>,
    commits: Cell<u64>,
}

#[derive(Default)]
struct Gate {
    /// The stages that the holder has completed. Its end counts as one more.
    done: Cell<u64>,
    allowed: Cell<u64>,
}

impl Gate {
    async fn complete_stage(&self) {
        self.done.set(self.done.get() + 1);
        poll_fn(|_| {
            if self.is_reached() {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        })
        .await;
    }

    fn is_reached(&self) -> bool {
        self.done.get() == self.allowed.get()
    }
}

struct Holder {
    at: usize,
    owner: u64,
    gate: Rc<Gate>,
    task: Task,
}

struct Host {
    version: Version,
    process: Box<dyn Process>,
    transfer: Option<Task>,
    is_draining: bool,
}

impl Host {
    fn start(version: Version, at: usize, network: Sender<Message>) -> Self {
        let process = match version {
            Version::Old => old::program::start(at, network),
            Version::New => new::program::start(at, network),
        };
        Self {
            version,
            process,
            transfer: None,
            is_draining: false,
        }
    }
}

fn is_ready(task: &mut Task) -> bool {
    task.as_mut()
        .poll(&mut Context::from_waker(Waker::noop()))
        .is_ready()
}

struct System {
    hosts: Vec<Host>,
    network: (Sender<Message>, Receiver<Message>),
    logs: [Vec<Vec<u8>>; LOGS],
    leaders: [usize; LOGS],
    holders: Vec<Holder>,
    /// The owners whose processes have gone.
    abandoned: Vec<u64>,
    bank: Rc<Bank>,
    last_owner: u64,
    rounds: usize,
    /// By sender: the last member that it has tried without knowing a leader.
    turns: [usize; CLIENT + 1],
    /// The versions of the sender and the receiver of each request.
    requests: BTreeSet<[Version; 2]>,
    /// The versions of a coordinator with an open transaction, of a leader, and of the next one.
    moves: BTreeSet<[Version; 3]>,
}

impl System {
    fn new() -> Self {
        let network = channel();
        let mut system = Self {
            hosts: (0..=CLIENT)
                .map(|at| Host::start(Version::Old, at, network.0.clone()))
                .collect(),
            network,
            logs: Default::default(),
            leaders: [1, 2, 0],
            holders: vec![],
            abandoned: vec![],
            bank: Rc::default(),
            last_owner: 0,
            rounds: 0,
            turns: Default::default(),
            requests: BTreeSet::new(),
            moves: BTreeSet::new(),
        };
        system.lead([0, 1, 2], false);
        system
    }

    /// Polls the callers, commits the proposals, and delivers the messages of the last round.
    fn round(&mut self, time: Duration) {
        self.rounds += 1;
        for (at, host) in self.hosts.iter_mut().enumerate() {
            // The traffic is heaviest while the lead changes.
            let is_due = self.bank.changes.get() % 2 == 1 || self.rounds % 64 == at;
            if is_due && host.transfer.is_none() && !host.is_draining {
                self.last_owner += 1;
                host.transfer = Some(
                    host.process
                        .transfer(self.last_owner, Rc::clone(&self.bank)),
                );
            }
            host.transfer.take_if(is_ready);
        }
        for holder in &mut self.holders {
            assert!(!is_ready(&mut holder.task), "it stays at its last gate");
        }
        while let Some((log, entry)) = self.hosts.iter().find_map(|host| host.process.proposal()) {
            self.logs[log].push(entry);
            for host in &self.hosts[..CLIENT] {
                host.process.follow(log, &self.logs[log]);
            }
        }
        for message in self.network.1.try_iter().collect::<Vec<_>>() {
            let to = message.to.unwrap_or_else(|| {
                self.turns[message.from] = (self.turns[message.from] + 1) % CLIENT;
                self.turns[message.from]
            });
            if message.is_request && self.leaders.contains(&to) {
                self.requests
                    .insert([message.from, to].map(|at| self.hosts[at].version));
            }
            self.hosts[to].process.receive(&message);
        }
        for host in &self.hosts {
            host.process.pass(time);
        }
    }

    #[track_caller]
    fn run_until(&mut self, mut is_done: impl FnMut(&Self) -> bool) {
        for _ in 0..5000 {
            if is_done(self) {
                return;
            }
            self.round(ROUND);
        }
        panic!("the work does not end");
    }

    #[track_caller]
    fn run(&mut self, mut tasks: Vec<Task>) {
        self.run_until(|_| {
            tasks.retain_mut(|task| !is_ready(task));
            tasks.is_empty()
        });
    }

    /// Gives each log to that member, and lets the holders go on there.
    fn lead(&mut self, leaders: [usize; LOGS], is_planned: bool) {
        let versions: Vec<_> = self.hosts.iter().map(|host| host.version).collect();
        println!("{versions:?}: the leaders become {leaders:?}, planned: {is_planned}");
        self.bank.changes.update(|count| count + 1);
        for (log, to) in leaders.into_iter().enumerate() {
            let from = std::mem::replace(&mut self.leaders[log], to);
            if is_planned {
                self.run(vec![self.hosts[from].process.hand_over(log)]);
            }
            self.hosts[from].process.depose(log);
            self.run(vec![self.hosts[to].process.elect(log)]);
            for holder in &self.holders {
                self.moves
                    .insert([holder.at, from, to].map(|at| versions[at]));
            }
        }
        self.bank.changes.update(|count| count + 1);
        let commits = self.bank.commits.get();
        self.check_holders(|_| true);
        self.start_holders();
        self.advance_holders(|_| true);
        for _ in 0..16 {
            self.round(HOLDER_TTL / 30);
        }
        self.run_until(|system| system.bank.commits.get() > commits);
    }

    fn start_holders(&mut self) {
        for (at, host) in self.hosts.iter().enumerate() {
            self.last_owner += 1;
            let owner = self.last_owner;
            let gate = Rc::default();
            let task = host.process.hold(owner, Rc::clone(&gate));
            self.holders.push(Holder {
                at,
                owner,
                gate,
                task,
            });
        }
    }

    /// Lets another process try the locks of these holders. (I1)
    fn check_holders(&mut self, is_chosen: impl Fn(&Holder) -> bool) {
        let checks = self
            .holders
            .iter()
            .filter(|holder| is_chosen(holder))
            .map(|holder| {
                let rival = &self.hosts[(holder.at + 1) % self.hosts.len()];
                rival
                    .process
                    .check(holder.owner, holder.gate.done.get() % (STAGES + 1))
            });
        self.run(checks.collect());
    }

    /// Lets these holders run their next stage, or end.
    fn advance_holders(&mut self, is_chosen: impl Fn(&Holder) -> bool) {
        for holder in self.holders.iter().filter(|holder| is_chosen(holder)) {
            holder.gate.allowed.update(|stages| stages + 1);
        }
        self.run_until(|system| system.holders.iter().all(|holder| holder.gate.is_reached()));
        let has_ended = |holder: &Holder| holder.gate.done.get() > STAGES;
        self.check_holders(has_ended);
        self.holders.retain(|holder| !has_ended(holder));
    }

    /// Lets a process finish its work, and starts the new version in its place. It leads no log.
    fn restart(&mut self, at: usize, has_snapshots: bool) {
        self.hosts[at].is_draining = true;
        self.run_until(|system| system.hosts[at].transfer.is_none());
        for _ in 0..STAGES {
            self.advance_holders(|holder| holder.at == at);
        }
        self.last_owner += 1;
        self.abandoned.push(self.last_owner);
        self.run(vec![self.hosts[at].process.abandon(self.last_owner)]);
        let next = Host::start(Version::New, at, self.network.0.clone());
        for (log, entries) in self.logs.iter().enumerate().filter(|_| at != CLIENT) {
            if has_snapshots {
                next.process
                    .install(log, entries.len(), &self.hosts[at].process.snapshot(log));
            }
            next.process.follow(log, entries);
        }
        self.hosts[at] = next;
    }
}

fn upgrade(order: [usize; 4], has_snapshots: bool) {
    let mut system = System::new();
    for at in order {
        if at == CLIENT {
            system.restart(at, has_snapshots);
            system.lead([1, 2, 0], true);
            continue;
        }
        let other = (at + 1) % CLIENT;
        system.lead([other; LOGS], true);
        system.restart(at, has_snapshots);
        // Between them, the two tests make each move with a hand-over and without.
        for leaders in [[at; LOGS], [other; LOGS], [0, 1, 2]] {
            system.lead(leaders, has_snapshots);
        }
    }
    for _ in 0..STAGES {
        system.advance_holders(|_| true);
    }
    let client = &system.hosts[CLIENT].process;
    let checks = system.abandoned.iter().map(|&owner| client.check(owner, 1));
    system.run(checks.collect());
    assert_eq!(system.requests.len(), 4, "{:?}", system.requests);
    assert_eq!(system.moves.len(), 8, "{:?}", system.moves);
}

#[test]
fn no_durable_lock_is_lost_if_the_members_are_upgraded_first_and_replay_their_logs() {
    upgrade([0, 1, 2, CLIENT], false);
}

#[test]
fn no_durable_lock_is_lost_if_the_client_is_upgraded_early_and_members_start_from_snapshots() {
    upgrade([0, CLIENT, 1, 2], true);
}
