//! Clients whose buffers would take more memory than the server's process may have. Real time.
//!
//! Each server has 512 MiB of address space, and the limits that it derives from that. Large
//! commands are `encoded`, since a debug build takes long to parse them inline.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use rustix::process::{Resource, Signal, getrlimit, setrlimit};
use tenure_test_support::secured::Certificates;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, crypto};

use super::group::{Group, LONG_LEADER_TIMEOUT};
use super::options::Launch;
use super::scripts::eval;
use super::{
    Array, Client, Number, PROGRAM, Server, encoded, eventually, is_error, metric, own_address,
    text, wait_until,
};

const CAP: &str = "ulimit -v 524288";
const DROPS: &str = "tenure_refusals_total{limit=\"client_memory\"}";
const MEMORY: &str = "tenure_client_memory_bytes";

struct Capped {
    launch: Launch,
    server: Server,
    metrics: String,
}

impl Capped {
    fn start(options: &[&str]) -> Self {
        let mut files = getrlimit(Resource::Nofile);
        files.current = files.maximum;
        setrlimit(Resource::Nofile, files).expect("up to the hard limit");
        let metrics = own_address();
        // Each thread reserves address space.
        let mut launch = Launch::after(CAP)
            .flags(&["--in-memory", "--threads", "2", "--max-clients", "10100"])
            .flags(&["--metrics", &metrics])
            .flags(options);
        Self {
            server: launch.start(),
            launch,
            metrics,
        }
    }

    /// Connects `count` clients, each of which has sent these bytes, or was disconnected meanwhile.
    fn connect_many(&self, count: usize, bytes: &str) -> Vec<Client> {
        connect_many(&self.server, count, bytes)
    }

    /// The offenders are dropped while a holder renews its lock, and all their memory comes back.
    fn survives<T: Send>(&self, offend: impl FnOnce() -> T + Send) {
        while_a_holder_renews(self.server.client(), || {
            let offenders = offend();
            self.wait_for_a_drop();
            drop(offenders);
            wait_until_free(&self.metrics);
        });
    }

    /// The offenders are `count` clients that send these bytes.
    fn survives_many(&self, count: usize, bytes: &str) {
        self.survives(|| self.connect_many(count, bytes));
    }

    fn wait_for_a_drop(&self) {
        wait_until(|| metric(&self.metrics, DROPS) > 0.0);
    }
}

fn connect_many(server: &Server, count: usize, bytes: &str) -> Vec<Client> {
    let connect = |_| {
        let mut client = server.client();
        let _ = client.write(bytes);
        client
    };
    (0..count).map(connect).collect()
}

fn wait_until_free(metrics: &str) {
    wait_until(|| metric(metrics, MEMORY) < 1.0);
}

/// The holder also stores a value of 60 kB, as `large`. Each of its renewals has to succeed.
fn while_a_holder_renews(mut holder: Client, work: impl FnOnce() + Send) {
    // It fails on a server without passwords.
    holder.ask("AUTH secret");
    holder.assert_ok(&format!("SET large {}", value()));
    holder.token("TENURE.LOCK job me PX 600000");
    thread::scope(|scope| {
        let (work, mut is_done) = (scope.spawn(work), false);
        while !is_done {
            is_done = work.is_finished();
            holder.assert_reply("TENURE.RENEW job me PX 600000", 1);
            thread::sleep(Duration::from_millis(10));
        }
    });
}

fn value() -> String {
    "v".repeat(60_000)
}

/// A command with that many arguments of that length, which lacks one more.
fn unfinished(count: usize, length: usize) -> String {
    let word = format!("${length}\r\n{}\r\n", "a".repeat(length));
    format!("*{}\r\n$6\r\nEXISTS\r\n{}", count + 2, word.repeat(count))
}

#[test]
fn the_largest_client_is_dropped_with_an_error_and_a_line_in_the_log() {
    let capped = Capped::start(&[]);
    let memory = || metric(&capped.metrics, MEMORY);
    let limit = metric(&capped.metrics, "tenure_client_memory_limit_bytes");
    assert_eq!(limit.to_string(), (48 << 20).to_string());
    let mut largest = capped.connect_many(1, &unfinished(250, 60_000)).remove(0);
    wait_until(|| memory() > 15e6);
    // They fit into the budget, but not beside the largest one.
    let others = capped.connect_many(6, &unfinished(100, 60_000));
    assert!(is_error(&largest.read(), "OOM the buffers of all clients"));
    assert!(largest.is_closed());
    for mut other in others {
        other.write("$0\r\n\r\n").expect("it is connected");
        assert_eq!(other.read(), Number(0));
    }
    let address = largest.address();
    let log = capped.launch.log();
    let line = log
        .lines()
        .find(|line| line.contains(&format!("{address})")));
    let bytes = line.and_then(|line| line.split("took ").nth(1)?.split(' ').next()?.parse().ok());
    assert!(matches!(bytes, Some(15_000_000..19_000_000)), "{log}");
    assert_eq!(metric(&capped.metrics, DROPS).to_string(), "1");
    wait_until_free(&capped.metrics);
}

#[test]
fn six_hundred_unfinished_commands_share_the_budget() {
    Capped::start(&[]).survives_many(600, &unfinished(17, 60_000));
}

#[test]
fn the_arguments_of_unfinished_commands_count() {
    // Their bytes alone would fit.
    Capped::start(&[]).survives_many(16, &unfinished(300_000, 0));
}

/// Two such tests would need more descriptors than some machines allow.
static CROWD: Mutex<()> = Mutex::new(());

#[test]
fn ten_thousand_clients_without_a_password_share_the_budget() {
    let _alone = CROWD.lock();
    Capped::start(&["--password", "secret"]).survives_many(10_000, &unfinished(4, 16_000));
}

#[test]
fn ten_thousand_names_of_clients_share_the_budget() {
    let _alone = CROWD.lock();
    Capped::start(&[]).survives_many(10_000, &encoded(&format!("CLIENT SETNAME {}", value())));
}

#[test]
fn open_transactions_share_the_budget() {
    let queue = encoded(&format!("SET name {}", value())).repeat(120);
    Capped::start(&[]).survives_many(80, &format!("MULTI\r\n{queue}"));
}

#[test]
fn watches_share_the_budget() {
    let watches = (0..120).map(|number| encoded(&format!("WATCH {number}{}", value())));
    let watches: String = watches.collect();
    Capped::start(&[]).survives_many(80, &watches);
}

#[test]
fn waiting_commands_share_the_budget() {
    let wait = encoded(&format!("TENURE.LOCK job {} PX 1000 WAIT 600000", value()));
    Capped::start(&[]).survives_many(10_000, &wait);
}

#[test]
fn a_reply_of_60_mb_is_refused() {
    let capped = Capped::start(&[]);
    while_a_holder_renews(capped.server.client(), || {
        for mut client in capped.connect_many(12, &format!("MGET{}\r\n", " large".repeat(1000))) {
            assert!(is_error(&client.read(), "OOM the reply"));
            client.assert_reply("EXISTS large", 1);
        }
    });
}

#[test]
fn unread_replies_share_the_budget() {
    Capped::start(&[]).survives_many(24, &format!("MGET{}\r\n", " large".repeat(350)));
}

#[test]
fn unread_replies_of_scripts_share_the_budget() {
    let capped = Capped::start(&["--script-time-limit", "60s"]);
    let script = "local all, value = {}, redis.call('get', 'large') for i = 1, 1000 do all[i] = value end return all";
    let request = |_| {
        let mut client = capped.server.client();
        client.send(&eval(script, "0"));
        client
    };
    capped.survives(|| (0..12).map(request).collect::<Vec<_>>());
}

/// Together, their replies take twelve times the budget.
#[test]
fn clients_that_read_their_long_pipelines_are_slowed_down_and_not_dropped() {
    let capped = Capped::start(&[]);
    while_a_holder_renews(capped.server.client(), || {
        let clients = capped.connect_many(20, &"GET large\r\n".repeat(500));
        let value = value();
        thread::scope(|scope| {
            for mut client in clients {
                let expected = text(&value);
                scope.spawn(move || assert!((0..500).all(|_| client.read() == expected)));
            }
        });
    });
}

/// The client reads only when all its commands have run, so it must not be paused either.
#[test]
fn unfinished_work_is_dropped_before_a_client_with_a_long_pipeline() {
    let queue = encoded(&format!("SET name {}", value())).repeat(120);
    let request = unfinished(250, 60_000);
    for (count, bytes) in [
        (2, request.clone()),
        (2, format!("BLPOP none 0\r\n{request}")),
        (5, format!("MULTI\r\n{queue}")),
    ] {
        let capped = Capped::start(&[]);
        let mut observer = capped.server.client();
        observer.assert_ok(&format!("SET large {}", value()));
        let mut offenders = capped.connect_many(count, &bytes);
        offenders.extend(capped.connect_many(1, &unfinished(100, 60_000)));
        wait_until(|| metric(&capped.metrics, MEMORY) > 36e6);
        let pipeline = "GET large\r\n".repeat(340) + "SET done yes\r\n";
        let mut client = capped.connect_many(1, &pipeline).remove(0);
        wait_until(|| observer.ask("EXISTS done") == Number(1));
        let expected = text(&value());
        assert!((0..340).all(|_| client.read() == expected));
        capped.wait_for_a_drop();
    }
}

#[test]
fn subscribers_that_read_nothing_share_the_budget() {
    let capped = Capped::start(&[]);
    capped.survives(|| {
        let mut publisher = capped.server.client();
        let flood = |channel| {
            let mut subscriber = capped.server.client();
            subscriber.ask(&format!("SUBSCRIBE {channel}"));
            let publish = format!("PUBLISH {channel} {}", value());
            (0..300).for_each(|_| drop(publisher.ask(&publish)));
            subscriber
        };
        (0..30).map(flood).collect::<Vec<_>>()
    });
}

/// Their copies of it would take more than the budget.
#[test]
fn one_large_message_reaches_two_thousand_subscribers() {
    let capped = Capped::start(&[]);
    let mut subscribers = capped.connect_many(2000, "SUBSCRIBE news\r\n");
    for subscriber in &mut subscribers {
        subscriber.read();
    }
    let publish = format!("PUBLISH news {}", value());
    capped.server.client().assert_reply(&publish, 2000);
    let message = Array(["message", "news", &value()].map(text).into());
    assert!(
        subscribers
            .iter_mut()
            .all(|subscriber| subscriber.read() == message)
    );
}

#[test]
fn one_script_can_not_fill_the_inboxes_of_all_subscribers() {
    let capped = Capped::start(&["--script-time-limit", "300s"]);
    let mut subscribers = capped.connect_many(600, "SUBSCRIBE news\r\n");
    for subscriber in &mut subscribers {
        subscriber.read();
    }
    let script = "for i = 1, 8500 do redis.call('publish', 'news', '') end return 1";
    let mut publisher = capped.server.client();
    // A debug build takes long for five million deliveries.
    let timeout = Some(Duration::from_secs(300));
    let stream = publisher.replies.get_ref();
    stream.set_read_timeout(timeout).expect("not zero");
    publisher.assert_reply(&eval(script, "0"), 1);
    capped.wait_for_a_drop();
    drop(subscribers);
    wait_until_free(&capped.metrics);
}

#[test]
fn clients_with_tls_share_the_budget() {
    let certificates = Certificates::new();
    let path = |name: &str| certificates.path().join(name).display().to_string();
    let (certificate, key) = (path("server.pem"), path("server.key"));
    let mut roots = RootCertStore::empty();
    let root = CertificateDer::from_pem_slice(certificates.read("ca.pem").as_bytes());
    roots.add(root.expect("PEM")).expect("a certificate");
    #[expect(deprecated, reason = "the server has this provider")]
    let config = ClientConfig::builder_with_provider(Arc::new(crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("it has them")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let config = Arc::new(config);

    let capped = Capped::start(&["--tls-cert", &certificate, "--tls-key", &key]);
    let connect = |bytes: &str| {
        let name = "127.0.0.1".try_into().expect("a name");
        let mut stream = StreamOwned::new(
            ClientConnection::new(Arc::clone(&config), name).expect("a configuration"),
            TcpStream::connect(capped.server.address).expect("it listens"),
        );
        let _ = stream.write_all(bytes.as_bytes());
        stream
    };
    let (mut holder, mut reply) = (connect(&format!("SET large {}\r\n", value())), [0; 5]);
    holder.read_exact(&mut reply).expect("a reply");
    let requests = format!("MGET{}\r\n", " large".repeat(350));
    let offenders: Vec<_> = (0..24).map(|_| connect(&requests)).collect();
    capped.wait_for_a_drop();
    drop(offenders);
    wait_until_free(&capped.metrics);
    // Three records of a `ClientHello` that needs a fourth.
    let mut record = [&[22, 3, 1, 0x40, 0, 1, 0, 0xff, 0][..], &[0; 0x3ffc]].concat();
    record = record.repeat(3);
    let (drops, mut stalled) = (metric(&capped.metrics, DROPS), vec![]);
    eventually(|| {
        for _ in 0..1200 {
            let mut stream = TcpStream::connect(capped.server.address).expect("it listens");
            let _ = stream.write_all(&record);
            stalled.push(stream);
        }
        (metric(&capped.metrics, DROPS) > drops).then_some(())
    });
    holder.write_all(b"DEL large\r\n").expect("it is connected");
    holder.read_exact(&mut reply[..4]).expect("a reply");
    assert_eq!(&reply[..4], b":1\r\n");
}

#[test]
fn forty_clients_of_a_follower_that_read_nothing_stop_no_node() {
    let mut group = Group::new();
    let shell = ["sh", "-c", &format!("{CAP}; exec \"$@\""), "sh", PROGRAM];
    for node in 0..3 {
        group.programs[node] = shell.map(str::to_owned).into();
        group.start(node, &["--threads", "2"]);
    }
    let [leader, follower, _] = group.roles();
    group.wait_until_ready(follower);
    while_a_holder_renews(group.client(follower), || {
        let server = group.server(follower);
        let offenders = connect_many(server, 40, &"GET large\r\n".repeat(2000));
        for client in &offenders {
            let stream = client.replies.get_ref();
            // It reads nothing, so only a write shows the end of its connection.
            eventually(|| (&*stream).write_all(b"\r\n").err());
        }
        for node in [leader, follower] {
            wait_until_free(&group.metrics[node]);
        }
    });
}

/// The highest resident size that the server has had, in MiB.
fn peak_resident(server: &Server) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.process.id()));
    let status = status.expect("it runs");
    let kib = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    kib.expect("a line")
        .trim()
        .parse::<u64>()
        .expect("a number")
        >> 10
}

/// Buffers that grow side by side leave holes in a heap, which later and larger ones can't use.
#[test]
fn unfinished_commands_stay_within_the_budget_as_resident_memory() {
    // The limits of a container of 256 MiB.
    let server = Server::temporary(&["--in-memory", "--max-memory", "128m"]);
    let before = peak_resident(&server);
    for (count, arguments) in [(4, 250), (300, 4), (40, 40), (12, 250)] {
        let mut offenders = connect_many(&server, count, "");
        for part in unfinished(arguments, 60_000).as_bytes().chunks(50_000) {
            offenders.retain_mut(|client| client.replies.get_mut().write_all(part).is_ok());
        }
        for mut client in offenders {
            // The server closes when it has read all.
            let _ = client.replies.get_ref().shutdown(Shutdown::Write);
            let _ = client.replies.read_to_end(&mut vec![]);
        }
    }
    let growth = peak_resident(&server) - before;
    // The budget of 48 MiB can be overdrawn to 60.
    assert!(growth < 75, "{growth} MiB");
}

#[test]
fn unread_lists_of_all_keys_stay_within_the_budget_as_resident_memory() {
    let group = Group::new().found_with(&["--client-memory", "48m", "--leader-timeout", "10m"]);
    let [leader, follower, _] = group.roles();
    let mut client = group.client(leader);
    let prefix = "k".repeat(4000);
    for hundred in 0..100 {
        let pairs: Vec<_> = (0..100)
            .map(|number| format!("{prefix}{hundred}-{number} v"))
            .collect();
        client.assert_ok(&format!("MSET {}", pairs.join(" ")));
    }
    for node in [leader, follower] {
        group.wait_until_ready(node);
        let before = peak_resident(group.server(node));
        let drops = || group.metric(leader, DROPS) + group.metric(follower, DROPS);
        let enough = drops() + 10.0;
        let offenders = connect_many(group.server(node), 20, "KEYS *\r\n");
        wait_until(|| drops() > enough && group.metric(node, MEMORY) > 40e6);
        drop(offenders);
        wait_until_free(&group.metrics[node]);
        wait_until_free(&group.metrics[leader]);
        assert!(matches!(group.ask(node, "KEYS *"), Array(names) if names.len() == 10_000));
        let growth = peak_resident(group.server(node)) - before;
        assert!(growth < 64, "{growth} MiB");
    }
}

/// The node gets its table as a follower, and so on another thread than the one that rebuilds it.
#[test]
fn a_deposed_leader_rebuilds_its_table_in_the_memory_of_the_old_one() {
    let mut group = Group::new().found_with(LONG_LEADER_TIMEOUT);
    let [first, second, third] = group.roles();
    let mut client = group.client(first);
    let value = "v".repeat(800);
    for thousand in 0..100 {
        let pairs: Vec<_> = (0..1000)
            .map(|number| format!("{thousand}-{number} {value}"))
            .collect();
        client.assert_ok(&format!("MSET {}", pairs.join(" ")));
    }
    wait_until(|| group.ask(first, &group.command("TRANSFER", second)) == text("OK"));
    let mut client = group.client(second);
    client.assert_reply("INCR count", 1);
    let before = peak_resident(group.server(second));
    let signal =
        |group: &Group, signal| [first, third].map(|node| group.server(node).signal(signal));
    signal(&group, Signal::STOP);
    client.send("INCR count");
    wait_until(|| group.metric(second, "tenure_shards") < 1.0);
    group.depose(second, |group| _ = signal(group, Signal::CONT));
    assert_eq!(client.read(), Number(2));
    wait_until(|| group.metric(second, "tenure_locks") > 100_000.0);
    let growth = peak_resident(group.server(second)) - before;
    assert!(growth < 40, "{growth} MiB for a table of 85 MiB");
}

#[test]
fn a_list_of_keys_beyond_the_budget_is_refused() {
    let server = Server::temporary(&["--in-memory", "--client-memory", "2m"]);
    let mut client = server.client();
    for number in 0..50 {
        client.assert_ok(&format!("SET {number}{} v", value()));
    }
    let script = eval("return #redis.call('keys', '*')", "0");
    for command in [
        "KEYS *",
        "SCAN 0 COUNT 1000",
        "TENURE.LOCKS 0 COUNT 1000",
        &script,
    ] {
        client.assert_error(command, "OOM the reply");
    }
    assert!(matches!(client.ask("KEYS 1*"), Array(names) if names.len() == 11));
}
