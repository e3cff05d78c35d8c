//! The measurements. They start an etcd of their own, as the tests do, and count on its side.
//!
//! A member that is watched or killed is a process: this program, with [`MEMBER`] set.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{self, Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{env, fs};

use tenure::node::cluster::{Cluster, Etcd};
use tenure::node::{Node, Routing};
use tenure_harness::plan::Plan;
use tenure_harness::table::{Table, Target};
use tenure_test_support::servers;

use super::tables::{AT_REST, FAILOVER};

/// The endpoint, the cluster, its shards, and the member's address.
const MEMBER: &str = "TENURE_BENCH_MEMBER";
const VICTIM: &str = "victim";

/// The shortest that etcd has with its default timing. What a failover takes beyond the term does
/// not depend on it.
const TERM: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn run(plan: &Plan) {
    if let Ok(member) = env::var(MEMBER) {
        be_a_member(&member);
    }
    let server = servers::Etcd::start();
    if plan.wants(AT_REST) {
        at_rest(plan, &server.endpoint());
    }
    if plan.wants(FAILOVER) {
        failover(plan, &server.endpoint());
    }
}

fn at_rest(plan: &Plan, endpoint: &str) {
    let period = plan.size(TERM * 5, TERM / 4);
    // etcd has a connection to itself.
    let own = connections(endpoint);
    let [few, many] = [10, 10_000].map(|shards| {
        let cluster = found(endpoint, "rest");
        let members =
            ["a", "b", "c"].map(|address| Process::start(endpoint, &cluster, shards, address));
        let revision = || metric(endpoint, "etcd_debugging_mvcc_current_revision");
        // It counts the messages of streams too.
        let requests = || metric(endpoint, "grpc_server_msg_received_total");
        // The members of the last cluster run out meanwhile.
        wait_until("the cluster rests", || {
            let before = revision();
            sleep(TERM * 3 / 2);
            revision() == before
        });
        let (before, begin) = ([requests(), revision()], Instant::now());
        sleep(period);
        let rate = (requests() - before[0]) as f64 / begin.elapsed().as_secs_f64();
        let threads = members.iter().map(Process::threads).max().unwrap_or(0);
        let revisions = revision() - before[1];
        [
            rate / 3.0,
            (connections(endpoint) - own) as f64 / 3.0,
            revisions as f64,
            threads as f64,
        ]
    });
    let mut table = Table::new(plan, AT_REST, &["10 shards", "10,000", "ratio"]);
    // A request may fall on either side of the period's ends.
    for (row, name, most) in [
        (0, "requests a second and member, term 2 s", 1.05),
        (1, "connections of a member", 1.0),
    ] {
        table.print(
            name,
            &[few[row], many[row], many[row] / few[row]],
            Target::AtMost(most),
        );
    }
    table.print(
        "new revisions, both runs",
        &[few[2] + many[2]],
        Target::AtMost(0.0),
    );
    table.print(
        "most threads of a member",
        &[few[3].max(many[3])],
        Target::AtMost(4.0),
    );
}

fn failover(plan: &Plan, endpoint: &str) {
    let (rounds, shards) = plan.size((5, 9_000), (1, 30));
    let round = |round: u32| {
        let cluster = found(endpoint, "failover");
        let victim = Process::start(endpoint, &cluster, shards, VICTIM);
        let survivors = ["a", "b"].map(|address| join(endpoint, &cluster, shards, address));
        survivors[1].rebalance().wait().expect("an even spread");
        let routes = survivors[1].routes();
        let of_victim = routes
            .shards()
            .filter(|route| route.address.as_deref() == Some(VICTIM));
        let mut lost: Vec<_> = of_victim.map(|route| route.span).collect();
        assert_eq!(lost.len(), shards as usize / 3);
        // The rounds spread the kill over the time between two keep-alives.
        sleep(TERM / 4 * round / rounds);
        let begin = Instant::now();
        drop(victim);
        wait_until("all shards grant again", || {
            let grants = |member: &Cluster, span| {
                member
                    .node()
                    .shard(span)
                    .try_acquire("key", 1, TERM)
                    .is_ok()
            };
            while let Some(span) = lost.last()
                && survivors.iter().any(|member| grants(member, span.clone()))
            {
                lost.pop();
            }
            lost.is_empty()
        });
        begin.elapsed().as_secs_f64()
    };
    let mut times: Vec<f64> = (0..rounds).map(round).collect();
    times.sort_by(f64::total_cmp);
    let mut table = Table::new(plan, FAILOVER, &["least", "median", "most"]);
    table.print(
        "seconds until each grants again, term 2 s",
        &[times[0], times[times.len() / 2], times[times.len() - 1]],
        Target::AtMost(TERM.as_secs_f64() + 2.0),
    );
}

/// Founds a cluster, and returns its name.
fn found(endpoint: &str, prefix: &str) -> String {
    let cluster = servers::unique(prefix);
    let store = Etcd::new([endpoint], &cluster).expect("a name");
    let founding = Cluster::found(store, &cluster);
    founding.wait().expect("the cluster is new");
    cluster
}

fn join(endpoint: &str, cluster: &str, shards: u32, address: &str) -> Cluster {
    let node = Node::builder(cluster, Routing::Caller { slots: shards }).grant_before_durable();
    let store = Etcd::new([endpoint], cluster).expect("a name");
    let joining = Cluster::builder(node, store, address)
        .lose_locks_on_crash()
        .own_transport()
        .term(TERM)
        .shards(shards)
        .join();
    joining.wait().expect("the member joins")
}

/// Joins, says so, and stays until its input ends.
fn be_a_member(member: &str) -> ! {
    let [endpoint, cluster, shards, address] = member.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{MEMBER} has four words");
    };
    let member = join(
        endpoint,
        cluster,
        shards.parse().expect("a number"),
        address,
    );
    member.served().wait().expect("all shards are served");
    println!("{MEMBER}");
    let _ = io::stdin().read(&mut [0]);
    process::exit(0)
}

/// A member's process. It gets `SIGKILL` when this is dropped.
struct Process(Child);

impl Process {
    fn start(endpoint: &str, cluster: &str, shards: u32, address: &str) -> Self {
        let mut child = Command::new(env::current_exe().expect("this program"))
            .arg(AT_REST)
            .env(MEMBER, format!("{endpoint} {cluster} {shards} {address}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a process");
        let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let process = Self(child);
        assert!(
            lines.any(|line| line.is_ok_and(|line| line == MEMBER)),
            "{address} has not joined"
        );
        process
    }

    /// Without its main thread, which only waits.
    fn threads(&self) -> usize {
        fs::read_dir(format!("/proc/{}/task", self.0.id()))
            .expect("its threads")
            .count()
            - 1
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !holds() {
        assert!(begin.elapsed() < TIMEOUT, "not within {TIMEOUT:?}: {what}");
        sleep(Duration::from_millis(2));
    }
}

/// The sum of a counter of etcd's over all labels.
fn metric(endpoint: &str, name: &str) -> u64 {
    let mut page = String::new();
    let mut stream = TcpStream::connect(endpoint.trim_start_matches("http://")).expect("etcd");
    stream
        .write_all(b"GET /metrics HTTP/1.0\r\n\r\n")
        .expect("etcd");
    stream.read_to_string(&mut page).expect("etcd's metrics");
    let lines = page.lines().filter(|line| line.starts_with(name));
    let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    #[expect(clippy::cast_sign_loss, reason = "counters are not negative")]
    let sum = values
        .reduce(|sum, value| sum + value)
        .expect("etcd has that metric") as u64;
    sum
}

/// The established connections at the server's port.
fn connections(endpoint: &str) -> usize {
    let port: u16 = endpoint
        .rsplit(':')
        .next()
        .and_then(|port| port.parse().ok())
        .expect("a port");
    let local = format!(":{port:04X}");
    let table = fs::read_to_string("/proc/net/tcp").expect("the table of sockets");
    let is_accepted = |line: &&str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        fields[1].ends_with(&local) && fields[3] == "01"
    };
    table.lines().filter(is_accepted).count()
}
