//! Three members in processes of their own, on a real etcd or `PostgreSQL`. They are killed, paused
//! and cut off while clients compete for keys. The judge knows only what the clients were told.
//!
//! A default cluster has a term that no fault outlasts, so each takeover follows an eviction. The
//! others have a short term, and have to wait for it.
//!
//! Set `TENURE_CHAOS_ROUNDS` for more rounds of all faults.

use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{self, Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, thread};

use rustix::process::{Pid, Signal, kill_process};
use tenure::node::cluster::{Cluster, Etcd, Hooks, Postgres, Store};
use tenure::node::network::{Network, Security};
use tenure_test_support::servers::{self, unique};
use tenure_test_support::stores::done;
use tenure_test_support::tenancies::{History, KEYS};
use tenure_test_support::timeout::TIMEOUT;

use crate::proxy::Proxy;
use crate::{ANY_PORT, LONG, SECRET, node};

/// The cluster, the member's address, the port of its store, the kind of that, and the set-up.
const MEMBER: &str = "TENURE_TEST_MEMBER";
const TERM: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Pause,
    CutOffFromStore,
    CutOffFromCallers,
    CutOffFromAll,
    LosesAnswersOfStore,
    /// The store ends a session of a healthy member, as after any wrong suspicion.
    WrongSuspicion,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum SetUp {
    Default,
    WithHooks,
    WithoutJournal,
}

fn network() -> Network {
    Network::new(Security::secret(SECRET).unwrap())
}

fn etcd_at(port: &str, name: &str) -> Etcd {
    Etcd::new([format!("http://127.0.0.1:{port}")], name).unwrap()
}

fn postgres_at(port: &str, name: &str) -> Postgres {
    let config = format!("host=127.0.0.1 port={port} user=postgres").parse();
    Postgres::new(config.unwrap(), name).unwrap()
}

fn run_if_member() {
    let Ok(member) = env::var(MEMBER) else { return };
    let [name, address, port, kind, set_up] = member.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{MEMBER} has five words");
    };
    thread::spawn(|| {
        _ = io::stdin().read_line(&mut String::new());
        process::exit(0)
    });
    let builder = match kind {
        "etcd" => Cluster::builder(node(), etcd_at(port, name), address),
        _ => Cluster::builder(node(), postgres_at(port, name), address),
    };
    let network = network().bind(ANY_PORT.parse().unwrap());
    let builder = match set_up {
        "Default" => builder.term(LONG),
        "WithoutJournal" => builder.term(TERM).lose_locks_on_crash(),
        _ => {
            let hooks = Hooks::new();
            let builder = builder.term(TERM).hooks(&hooks);
            thread::spawn(move || {
                while let Ok(hook) = hooks.next().wait() {
                    hook.complete();
                }
            });
            builder
        }
    };
    let member = done(builder.listen(&network).join());
    println!("\n{MEMBER} {}", member.listener().unwrap().local_address());
    loop {
        thread::park();
    }
}

/// A member's process, behind a proxy to its listener and one to its store.
struct Member {
    command: Command,
    child: Child,
    front: Proxy,
    back: Proxy,
}

impl Member {
    fn start(name: &str, kind: &str, store: SocketAddr, set_up: SetUp) -> Self {
        let (front, back) = (Proxy::new(), Proxy::to(store));
        let port = back.address.rsplit(':').next().unwrap();
        let mut command = Command::new(env::current_exe().unwrap());
        command
            .args([thread::current().name().unwrap(), "--exact", "--nocapture"])
            .env(
                MEMBER,
                format!("{name} {} {port} {kind} {set_up:?}", front.address),
            )
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        Self {
            child: spawn(&mut command, &front),
            command,
            front,
            back,
        }
    }

    fn set(&mut self, fault: Fault, is_on: bool) {
        let signal = |signal| kill_process(Pid::from_child(&self.child), signal).unwrap();
        match fault {
            Fault::Kill if is_on => signal(Signal::KILL),
            Fault::Kill => {
                self.child.wait().unwrap();
                self.child = spawn(&mut self.command, &self.front);
            }
            Fault::Pause => signal(if is_on { Signal::STOP } else { Signal::CONT }),
            Fault::CutOffFromStore => self.back.set_cut_off(is_on),
            Fault::CutOffFromCallers => self.front.set_cut_off(is_on),
            Fault::CutOffFromAll => {
                self.back.set_cut_off(is_on);
                self.front.set_cut_off(is_on);
            }
            Fault::LosesAnswersOfStore => self.back.hold_answers(is_on),
            Fault::WrongSuspicion => {}
        }
    }
}

fn spawn(command: &mut Command, front: &Proxy) -> Child {
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    let address = lines.find_map(|line| line.unwrap().strip_prefix(MEMBER)?.trim().parse().ok());
    front.lead_to(address.expect("the member joins"));
    child
}

impl Drop for Member {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

fn assert_safe_under_faults(kind: &str, store: &str, set_up: SetUp) {
    let name = unique("chaos");
    let port = store.rsplit(':').next().unwrap();
    done(match kind {
        "etcd" => Cluster::found(etcd_at(port, &name), "bank"),
        _ => Cluster::found(postgres_at(port, &name), "bank"),
    });
    let mut members = [(); 3].map(|()| Member::start(&name, kind, store.parse().unwrap(), set_up));
    let judge: Box<dyn Store> = match kind {
        "etcd" => Box::new(etcd_at(port, &name)),
        _ => Box::new(postgres_at(port, &name)),
    };
    let addresses = members
        .each_ref()
        .map(|member| member.front.address.clone());
    let connect = |timeout| {
        let connecting = network().patience(timeout).connect(node(), &addresses);
        connecting.wait().unwrap()
    };
    let keeper = connect(TIMEOUT);
    let has_journal = set_up != SetUp::WithoutJournal;
    let kept = (KEYS..2 * KEYS)
        .filter(|_| has_journal)
        .map(|key| keeper.try_acquire(key, 0, LONG).unwrap());
    let kept: Vec<_> = kept.collect();
    let clients = [(); 3].map(|()| connect(TERM / 2));
    let (history, is_over) = (History::default(), AtomicBool::new(false));
    let rounds = env::var("TENURE_CHAOS_ROUNDS").map_or(1, |rounds| rounds.parse().unwrap());
    thread::scope(|scope| {
        scopeguard::defer! { is_over.store(true, Ordering::SeqCst); }
        for (owner, client) in (1..=9).zip(clients.iter().cycle()) {
            let (history, is_over) = (&history, &is_over);
            scope.spawn(move || {
                let mut random = fastrand::Rng::with_seed(owner);
                while !is_over.load(Ordering::SeqCst) {
                    history.step(client, owner, &mut random);
                }
            });
        }
        let mut faults = vec![
            Fault::Kill,
            Fault::Pause,
            Fault::CutOffFromStore,
            Fault::CutOffFromCallers,
            Fault::CutOffFromAll,
            Fault::LosesAnswersOfStore,
        ];
        if set_up == SetUp::Default {
            faults.extend([Fault::WrongSuspicion; 3]);
        }
        for (turn, &fault) in faults
            .iter()
            .cycle()
            .take(rounds * faults.len())
            .enumerate()
        {
            history.await_all_keys(&format!("all keys before {fault:?}"));
            let victim = &mut members[turn % 3];
            victim.set(fault, true);
            if matches!(fault, Fault::WrongSuspicion) {
                let sessions = judge.read(0).unwrap().sessions;
                (judge.close_session(sessions[turn % sessions.len()])).unwrap();
            } else {
                thread::sleep(TERM);
            }
            history.await_all_keys(&format!("all keys during {fault:?}"));
            victim.set(fault, false);
        }
        history.await_all_keys("all keys at the end");
    });
    history.judge(has_journal);
    for lease in kept {
        lease.release().unwrap();
    }
}

fn assert_safe_on_etcd(set_up: SetUp) {
    run_if_member();
    let server = servers::Etcd::start();
    let address = server.endpoint();
    assert_safe_under_faults("etcd", address.trim_start_matches("http://"), set_up);
}

fn assert_safe_on_postgres(set_up: SetUp) {
    run_if_member();
    let server = servers::Postgres::start();
    assert_safe_under_faults("postgres", &format!("127.0.0.1:{}", server.port()), set_up);
}

#[test]
fn kills_pauses_and_partitions_on_etcd_give_no_second_holder() {
    assert_safe_on_etcd(SetUp::Default);
}

#[test]
fn kills_pauses_and_partitions_on_postgres_give_no_second_holder() {
    assert_safe_on_postgres(SetUp::Default);
}

#[test]
fn a_cluster_without_a_journal_has_no_second_holder_either() {
    assert_safe_on_etcd(SetUp::WithoutJournal);
}

#[test]
fn a_cluster_with_hooks_has_no_second_holder_either() {
    assert_safe_on_postgres(SetUp::WithHooks);
}
