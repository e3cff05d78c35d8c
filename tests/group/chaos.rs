//! Members in processes of their own, with default settings. Their hosts, links and disks fail, and
//! an operator changes them, while clients compete for keys and the log is compacted.
//!
//! Set `TENURE_CHAOS_ROUNDS` for more rounds of all faults, and `TENURE_CHAOS_SEED` for another
//! order and other victims.

mod disk;
mod hosts;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{env, thread};

use fastrand::Rng;
use parking_lot::Mutex;
use rustix::process::Signal;
use tenure::FencingToken;
use tenure::node::Node;
use tenure::node::group::{Admin, GroupError, Role};
use tenure::node::network::{Client, Pending};
use tenure_test_support::tenancies::{History, KEYS, TTL};
use tenure_test_support::timeout::{TIMEOUT, eventually};

use self::hosts::{CALLERS, HOSTS, Hosts, run_if_member};
use crate::{holder, network, node, write_garbage};

/// Longer than any run.
const LONG: Duration = Duration::from_hours(24);
/// Longer than an election takes.
const OUTAGE: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    KillAll,
    Pause,
    /// The callers still reach the victim.
    CutOffFromMembers,
    CutOffFromAll,
    /// Only the link to one other member fails.
    CutOffFromOne,
    Mute,
    PowerLoss,
    PowerLossOfAll,
    Wipe,
    HandOver,
    AddAndRemove,
    /// The leader is killed at some point of it.
    Replace,
}

const FAULTS: [Fault; 13] = [
    Fault::Kill,
    Fault::KillAll,
    Fault::Pause,
    Fault::CutOffFromMembers,
    Fault::CutOffFromAll,
    Fault::CutOffFromOne,
    Fault::Mute,
    Fault::PowerLoss,
    Fault::PowerLossOfAll,
    Fault::Wipe,
    Fault::HandOver,
    Fault::AddAndRemove,
    Fault::Replace,
];

/// Locks that were granted and are never released.
#[derive(Default)]
struct Kept(Mutex<Vec<(String, FencingToken)>>);

impl Kept {
    fn take(&self, client: &Node, key: String) {
        if let Ok(lease) = client.try_acquire(&key, 0, LONG) {
            self.0.lock().push((key, lease.detach()));
        }
    }

    fn count_lost(&self, client: &Node) -> usize {
        let is_lost = |(key, token): &&(String, _)| {
            let holder = holder(client, key);
            holder.is_none_or(|holder| holder.token != *token)
        };
        self.0.lock().iter().filter(is_lost).count()
    }
}

struct Nemesis<'a> {
    hosts: &'a mut Hosts,
    history: &'a History,
    random: Rng,
    lost_bytes: u64,
}

impl Nemesis<'_> {
    fn inflict(&mut self, fault: Fault) {
        let members = self.hosts.members.clone();
        let leader = self.hosts.leader();
        let any = *self.random.choice(&members).unwrap();
        let victim = if self.random.u8(..3) == 0 {
            any
        } else {
            leader
        };
        println!("{fault:?} of {victim} among {members:?}, while {leader} leads");
        let others = members.iter().copied().filter(|host| *host != victim);
        let others: Vec<_> = others.collect();
        match fault {
            Fault::Kill => self.hosts.all[victim].kill(),
            Fault::KillAll => return self.kill(&members),
            Fault::Pause => {
                self.hosts.all[victim].signal(Signal::STOP);
                self.endure(fault);
                return self.hosts.all[victim].signal(Signal::CONT);
            }
            Fault::CutOffFromMembers => self.separate(victim, &others),
            Fault::CutOffFromAll => {
                self.separate(victim, &others);
                self.hosts.cut(CALLERS, victim);
            }
            Fault::CutOffFromOne => self.separate(victim, &others[..1]),
            Fault::Mute => self.hosts.mute(victim),
            Fault::PowerLoss => self.cut_power(&[victim]),
            Fault::PowerLossOfAll => return self.cut_power(&members),
            Fault::Wipe => {
                self.hosts.all[victim].kill();
                return self.hosts.all[victim].disk.wipe();
            }
            Fault::HandOver => {
                let to = members.iter().find(|host| **host != leader).unwrap();
                let to = &self.hosts.all[*to].address;
                return repeat(|| self.hosts.admin.hand_over(Some(to)));
            }
            Fault::AddAndRemove | Fault::Replace => return self.exchange(fault, victim, leader),
        }
        self.endure(fault);
    }

    /// The majority has to serve while the fault lasts.
    fn endure(&self, fault: Fault) {
        thread::sleep(OUTAGE);
        (self.history).await_grants(30, &format!("grants during {fault:?}"));
    }

    fn separate(&self, victim: usize, others: &[usize]) {
        for other in others {
            self.hosts.cut(victim, *other);
            self.hosts.cut(*other, victim);
        }
    }

    fn kill(&mut self, victims: &[usize]) {
        for victim in victims {
            self.hosts.all[*victim].signal(Signal::KILL);
        }
        for victim in victims {
            self.hosts.all[*victim].kill();
        }
    }

    fn cut_power(&mut self, victims: &[usize]) {
        // With slow syncs, there nearly always are writes to lose.
        for victim in victims {
            (self.hosts.all[*victim].disk).delay_syncs(Duration::from_millis(150));
        }
        thread::sleep(Duration::from_millis(self.random.u64(300..500)));
        self.kill(victims);
        for victim in victims {
            let disk = &mut self.hosts.all[*victim].disk;
            let kept = |writes| self.random.usize(..=writes / 2);
            self.lost_bytes += disk.lose_power(kept);
            disk.delay_syncs(Duration::ZERO);
        }
    }

    /// The spare host takes the victim's place.
    fn exchange(&mut self, fault: Fault, victim: usize, leader: usize) {
        let hosts = &mut *self.hosts;
        let spare = (0..HOSTS).find(|host| !hosts.members.contains(host));
        let spare = spare.unwrap();
        let [old, new] = [victim, spare].map(|host| hosts.all[host].address.clone());
        hosts.start(spare);
        if matches!(fault, Fault::Replace) {
            let newcomer = Admin::new(&network(), [&new]).unwrap();
            eventually("the new member", || newcomer.status().wait().is_ok());
            let interrupted = hosts.admin.replace(&old, &new);
            thread::sleep(Duration::from_millis(self.random.u64(..600)));
            hosts.all[leader].kill();
            hosts.start(leader);
            _ = interrupted.wait();
            repeat(|| hosts.admin.replace(&old, &new));
        } else {
            repeat(|| hosts.admin.add(&new));
            self.history.await_grants(30, "grants of four members");
            eventually("the removal", || {
                _ = hosts.admin.remove(&old).wait();
                let status = hosts.admin.status().wait().unwrap();
                status.role == Role::Leader && status.members.len() == 3
            });
        }
        hosts.all[victim].discard();
        hosts.members.retain(|host| *host != victim);
        hosts.members.push(spare);
    }
}

/// A change may be interrupted by an election, and can be repeated then.
fn repeat(change: impl Fn() -> Pending<(), GroupError>) {
    let start = Instant::now();
    while let Err(error) = change().wait() {
        assert!(start.elapsed() < TIMEOUT, "{error}");
        println!("repeated: {error}");
        thread::sleep(Duration::from_millis(200));
    }
}

fn connect(hosts: &Hosts, patience: Duration) -> Client {
    let network = network().patience(patience);
    network.connect(node(), hosts.addresses()).wait().unwrap()
}

fn setting(name: &str) -> u64 {
    env::var(name).map_or(1, |number| number.parse().unwrap())
}

#[test]
fn faults_and_changes_of_members_give_no_second_holder_and_lose_no_lock() {
    run_if_member();
    let seed = setting("TENURE_CHAOS_SEED");
    println!("seed {seed}");
    let mut hosts = Hosts::found();
    let keeper = connect(&hosts, TIMEOUT);
    let held = (KEYS..2 * KEYS).map(|key| keeper.try_acquire(key, 0, LONG).unwrap());
    let held: Vec<_> = held.collect();
    let clients = [(); 3].map(|()| connect(&hosts, TTL / 4));
    let (history, kept) = (History::default(), Kept::default());
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scopeguard::defer! { is_over.store(true, Ordering::SeqCst); }
        for (owner, client) in (1..=10).zip(clients.iter().cycle()) {
            let (history, kept, is_over) = (&history, &kept, &is_over);
            scope.spawn(move || {
                let mut random = Rng::with_seed(seed << 8 | owner);
                while !is_over.load(Ordering::SeqCst) {
                    match owner {
                        1 => kept.take(client, format!("kept {}", random.u64(..))),
                        2 => _ = write_garbage(client, 48 << 10),
                        3 => history.hold_renewed(client, owner, &mut random),
                        _ => history.step(client, owner, &mut random),
                    }
                    thread::sleep(Duration::from_millis(20));
                }
            });
        }
        let mut nemesis = Nemesis {
            hosts: &mut hosts,
            history: &history,
            random: Rng::with_seed(seed),
            lost_bytes: 0,
        };
        for _ in 0..setting("TENURE_CHAOS_ROUNDS") {
            let mut faults = FAULTS;
            nemesis.random.shuffle(&mut faults);
            for fault in faults {
                let start = Instant::now();
                nemesis.inflict(fault);
                nemesis.hosts.heal();
                history.await_grants(30, &format!("grants after {fault:?}"));
                println!("  {:.1?}", start.elapsed());
            }
        }
        history.await_all_keys("all keys at the end");
        println!("{} unsynced bytes were lost", nemesis.lost_bytes);
        assert!(nemesis.lost_bytes > 0);
    });
    history.judge(true);
    assert!(kept.0.lock().len() > FAULTS.len());
    assert_eq!(kept.count_lost(&keeper), 0);
    for lease in held {
        lease.release().unwrap();
    }
    eventually("a compaction", || {
        hosts.admin.status().wait().unwrap().first_entry > 1
    });
}

/// A control: the disks and the check can notice a lost lock.
#[test]
fn a_power_loss_of_all_loses_locks_only_if_their_disks_ignore_syncs() {
    run_if_member();
    let mut hosts = Hosts::found();
    let client = connect(&hosts, TIMEOUT);
    for ignores_syncs in [false, true] {
        let members = &mut hosts.all[..3];
        if ignores_syncs {
            // All disks go back to the same moment.
            for host in &*members {
                host.signal(Signal::STOP);
            }
            thread::sleep(Duration::from_millis(200));
            for host in &mut *members {
                host.disk.ignore_syncs();
            }
            for host in &*members {
                host.signal(Signal::CONT);
            }
        }
        let kept = Kept::default();
        (0..5).for_each(|key| kept.take(&client, format!("{ignores_syncs} {key}")));
        for host in &*members {
            host.signal(Signal::KILL);
        }
        for host in members {
            host.kill();
            host.disk.lose_power(|_| 0);
            if ignores_syncs {
                // Otherwise the members notice that their logs are old, and do not serve.
                std::fs::remove_file(host.disk.data().join("log/origin")).unwrap();
            }
        }
        hosts.heal();
        let lost = kept.count_lost(&connect(&hosts, TIMEOUT));
        assert_eq!(kept.0.lock().len(), 5);
        assert_eq!(lost, if ignores_syncs { 5 } else { 0 });
    }
}
