//! The longest time for which a client gets no grant of some key, while a member fails.
//!
//! A task for each of 128 keys locks and releases it, with a pause of 50 ms. The client also holds
//! leases with a TTL of 5 s and `auto_renew`. Each row has the median and the worst of its rounds,
//! each on a new cluster.

use std::process::Child;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tenure::Lease;
use tenure::node::network::Client;
use tenure::recipes::Election;
use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};
use tenure_test_support::proxy::Proxy;
use tenure_test_support::servers::free_port;
use tenure_test_support::timeout::eventually;
use tokio::runtime::Runtime;

use crate::contenders::key;
use crate::members::{self, ELECTION, SHORT_TTL};
use crate::stores::Server;

const KEYS: u64 = 128;
const PAUSE: Duration = Duration::from_millis(50);
pub(crate) const COLUMNS: [&str; 3] = ["lost leases", "median, s", "worst, s"];

type Key = String;

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    Kill,
    Restart,
    Stop,
    CutOff,
    CutOffFromStore,
    LostAnswers,
    /// The time counts from their start.
    AllLeave,
    /// The time is that until the next leader leads.
    KillLeader,
    /// The member has so many leases, with a TTL of 30 s and `auto_renew`.
    KillWith(usize),
    /// The same with leases that need no renewal.
    KillWithPlain(usize),
}

/// A member's process. Only the faults that need proxies have them.
struct Member {
    child: Child,
    address: String,
    socket: String,
    store: String,
    front: Option<Proxy>,
    back: Option<Proxy>,
}

impl Member {
    fn start(name: &str, server: &Server, fault: Fault) -> Self {
        let socket = format!("127.0.0.1:{}", free_port());
        let front = (fault == Fault::CutOff).then(|| Proxy::to(socket.parse().expect("a socket")));
        let needs_back = [Fault::CutOff, Fault::CutOffFromStore, Fault::LostAnswers];
        let back = (needs_back.contains(&fault)).then(|| Proxy::to(server.socket()));
        let address = front.as_ref().map_or(&socket, |own| &own.address).clone();
        let store = (back.as_ref()).map_or(server.address(), |own| server.address_through(own));
        let mut child = members::spawn(name, &address, &socket, &store);
        members::next_line(&mut child);
        Self {
            child,
            address,
            socket,
            store,
            front,
            back,
        }
    }

    fn restart(&mut self, name: &str) {
        self.child.wait().expect("its status");
        self.child = members::spawn(name, &self.address, &self.socket, &self.store);
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the member runs");
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

/// The grants of the keys that tasks lock in turn.
pub(crate) struct Gaps {
    /// The last grant of each key, and the longest time between two of any key.
    times: Mutex<(Vec<Instant>, Duration)>,
    pub(crate) is_over: AtomicBool,
}

impl Gaps {
    pub(crate) fn new(keys: u64) -> Arc<Self> {
        Arc::new(Self {
            times: Mutex::new((vec![Instant::now(); keys as usize], Duration::ZERO)),
            is_over: AtomicBool::new(false),
        })
    }

    pub(crate) async fn note_grant(&self, key: u64) {
        let now = Instant::now();
        {
            let (last, longest) = &mut *self.times.lock();
            *longest = (*longest).max(now - std::mem::replace(&mut last[key as usize], now));
        }
        tokio::time::sleep(PAUSE).await;
    }

    /// Forgets the gaps so far.
    pub(crate) fn reset(&self) {
        let (last, longest) = &mut *self.times.lock();
        last.fill(Instant::now());
        *longest = Duration::ZERO;
    }

    /// Waits for that time, and then for a grant of each key. Returns the longest gap.
    pub(crate) fn longest_after(&self, time: Duration) -> Duration {
        sleep(time);
        let since = Instant::now();
        eventually("all keys", || {
            sleep(PAUSE);
            self.times.lock().0.iter().all(|last| *last > since)
        });
        self.times.lock().1
    }
}

pub(crate) fn probe(runtime: &Runtime, client: &Client) -> Arc<Gaps> {
    let gaps = Gaps::new(KEYS);
    for key in 0..KEYS {
        let (client, gaps) = (client.clone(), Arc::clone(&gaps));
        runtime.spawn(async move {
            while !gaps.is_over.load(Relaxed) {
                if let Ok(lease) = client.acquire(key, key, SHORT_TTL).await {
                    _ = tokio::join!(lease.release_async(), gaps.note_grant(key));
                }
            }
        });
    }
    gaps
}

/// Takes leases with that TTL and `auto_renew`, or else plain ones for an hour.
pub(crate) fn hold(
    runtime: &Runtime,
    client: &Client,
    keys: &[Key],
    ttl: Option<Duration>,
) -> Vec<Lease<'static>> {
    const TASKS: usize = 1024;
    let take = |keys: &[Key]| {
        let (client, keys) = (client.clone(), keys.to_vec());
        runtime.spawn(async move {
            let mut leases = vec![];
            for key in &keys {
                let request = match ttl {
                    Some(ttl) => client.acquire(key, 1, ttl).auto_renew(Duration::MAX),
                    None => client.acquire(key, 1, Duration::from_hours(1)),
                };
                leases.push(request.await.expect("the key is free").into_owned());
            }
            leases
        })
    };
    let tasks: Vec<_> = keys.chunks(keys.len().div_ceil(TASKS)).map(take).collect();
    let taken = tasks.into_iter().map(|task| runtime.block_on(task));
    taken.flat_map(|own| own.expect("the task ends")).collect()
}

pub(crate) fn all_keys() -> impl Iterator<Item = Key> {
    (0..usize::MAX).map(|number| key(0, number))
}

pub(crate) fn count_lost(leases: &[Lease<'_>], client: &Client) -> usize {
    let now = client.precise_now();
    leases.iter().filter(|own| own.deadline() <= now).count()
}

/// Returns the time of the fault, and the lost leases.
fn measure(plan: &Plan, runtime: &Runtime, server: &Server, fault: Fault) -> (Duration, usize) {
    let name = &members::found(server);
    let mut all = [(); 3].map(|()| Member::start(name, server, fault));
    let client = members::connect(name, &all[1].address);
    let (keys, ttl): (Vec<_>, _) =
        if let Fault::KillWith(count) | Fault::KillWithPlain(count) = fault {
            let router = members::router(server, name);
            let owner = |key: &Key| router.owner_of(key).and_then(|route| route.address);
            let keys = all_keys().filter(|key| owner(key).as_ref() == Some(&all[0].address));
            let keys = keys.take(count).collect();
            router.leave().wait().expect("it leaves");
            (keys, 6 * SHORT_TTL)
        } else {
            (all_keys().take(KEYS as usize).collect(), SHORT_TTL)
        };
    let is_plain = matches!(fault, Fault::KillWithPlain(_));
    let leases = hold(runtime, &client, &keys, (!is_plain).then_some(ttl));
    // The times below wait for a round of renewals.
    let ttl = if is_plain { SHORT_TTL } else { ttl };
    let gaps = probe(runtime, &client);
    // Members have to know the store to be quick. The fault meets the renewals at a random phase.
    let settling = SHORT_TTL.mul_f64(0.2) + ttl.mul_f64(rand::random_range(1.0..1.35));
    gaps.longest_after(plan.size(settling, Duration::ZERO));
    gaps.reset();
    let mut leaderless = None;
    let victim = &mut all[0];
    match fault {
        Fault::Kill | Fault::KillWith(_) | Fault::KillWithPlain(_) => victim.signal(Signal::KILL),
        Fault::Restart => {
            victim.signal(Signal::KILL);
            victim.restart(name);
        }
        Fault::Stop => victim.signal(Signal::STOP),
        Fault::CutOff | Fault::CutOffFromStore => {
            (victim.front.iter().chain(&victim.back)).for_each(|own| own.set_cut_off(true));
        }
        Fault::LostAnswers => victim.back.iter().for_each(|own| own.hold_answers(true)),
        Fault::AllLeave => {
            for member in &mut all {
                drop(member.child.stdin.take());
            }
            for member in &mut all {
                assert!(member.child.wait().expect("its status").success());
            }
            gaps.reset();
            for member in &mut all {
                member.restart(name);
            }
        }
        Fault::KillLeader => {
            members::campaign(&mut victim.child);
            members::next_line(&mut victim.child);
            sleep(SHORT_TTL.mul_f64(rand::random_range(0.4..0.75)));
            let campaign = Election::new(&client, ELECTION).campaign(2, SHORT_TTL);
            victim.signal(Signal::KILL);
            let since = Instant::now();
            drop(campaign.wait().expect("it leads"));
            leaderless = Some(since.elapsed());
        }
    }
    let longest = gaps.longest_after(plan.size(ttl + ttl / 5, Duration::ZERO));
    gaps.is_over.store(true, Relaxed);
    let lost = count_lost(&leases, &client);
    // Their members are about to be killed.
    for lease in leases {
        lease.detach();
    }
    _ = client.close().wait();
    (leaderless.unwrap_or(longest), lost)
}

/// The figures of a row under [`COLUMNS`].
pub(crate) fn figures(rounds: impl Iterator<Item = (Duration, usize)>) -> [f64; 3] {
    let (mut times, lost): (Vec<_>, Vec<_>) = rounds.unzip();
    times.sort();
    let [median, worst] = [times.len() / 2, times.len() - 1].map(|at| times[at].as_secs_f64());
    [lost.iter().sum::<usize>() as f64, median, worst]
}

pub(crate) fn run<'s>(
    plan: &Plan,
    store: &str,
    runtime: &Runtime,
    server: &dyn Fn() -> &'s Server,
) {
    let mut table = Table::new(plan, &format!("{store}: failovers"), &COLUMNS);
    let many = plan.size(300_000, 1_000);
    for (row, fault, target, rounds) in [
        ("killed", Fault::Kill, 1.0, 9),
        ("killed and restarted", Fault::Restart, 1.0, 9),
        ("stopped", Fault::Stop, 3.0, 9),
        ("cut off from all", Fault::CutOff, 3.0, 9),
        ("cut off from the store", Fault::CutOffFromStore, 3.0, 9),
        ("answers of the store lost", Fault::LostAnswers, 3.0, 9),
        ("all leave and start", Fault::AllLeave, 1.0, 9),
        ("elected leader killed", Fault::KillLeader, 7.0, 9),
        ("300,000 plain leases", Fault::KillWithPlain(many), 3.0, 1),
        ("300,000 renewed leases", Fault::KillWith(many), 3.0, 1),
    ] {
        if table.wants(row) {
            let rounds = (0..plan.rounds(rounds)).map(|_| measure(plan, runtime, server(), fault));
            table.print(row, &figures(rounds), Target::AtMost(target));
        }
    }
    let columns = ["lost leases", "worst gap, s", "failovers"];
    let mut table = Table::new(plan, &format!("{store}: saturation"), &columns);
    if table.wants("ten minutes") {
        let time = plan.size(Duration::from_mins(10), Duration::from_secs(1));
        let figures = saturate(runtime, server(), time);
        table.print("ten minutes", &figures, Target::AtMost(0.0));
    }
}

/// Loads the cluster, beside two spinning threads for each core. A failover ends a session.
fn saturate(runtime: &Runtime, server: &Server, time: Duration) -> [f64; 3] {
    let name = &members::found(server);
    let all = [(); 3].map(|()| Member::start(name, server, Fault::Kill));
    let client = members::connect(name, &all[0].address);
    let keys: Vec<_> = all_keys().take(KEYS as usize).collect();
    let leases = hold(runtime, &client, &keys, Some(SHORT_TTL));
    let sessions = members::sessions(server, name);
    let gaps = probe(runtime, &client);
    let spins = AtomicU64::new(0);
    let longest = thread::scope(|scope| {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        for _ in 0..2 * cores {
            scope.spawn(|| {
                while !gaps.is_over.load(Relaxed) {
                    spins.fetch_add(1, Relaxed);
                }
            });
        }
        scopeguard::defer! { gaps.is_over.store(true, Relaxed); }
        gaps.longest_after(time)
    });
    let left = members::sessions(server, name);
    let ended = sessions.iter().filter(|own| !left.contains(own)).count();
    let lost = count_lost(&leases, &client);
    [lost as f64, longest.as_secs_f64(), ended as f64]
}
