//! The connections of listeners on loopback, in real time.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use tenure::node::network::{Listener, Network, Security};
use tenure::node::{Node, NodeBuilder, Routing};
use tenure_test_support::task::Task;
use tenure_test_support::timeout::eventually;

use super::observer::Observer;
use super::world::TTL;

const INBOUND: &str = "tenure_network_connections direction=inbound";
const OUTBOUND: &str = "tenure_network_connections direction=outbound";

fn builder(label: &str) -> NodeBuilder {
    Node::builder("bank", Routing::Hashed { slots: 16 }).label(label)
}

fn plain() -> Network {
    Network::new(Security::none())
}

/// A coordinating node that listens, and calls these peers.
fn listen(label: &str, network: &Network, peers: &[&str]) -> (Node, Listener, Observer) {
    let observer = Observer::new(label);
    let node = observer.build(|label| builder(label).coordinating().build().unwrap());
    let listener = network.listen(&node, "127.0.0.1:0", peers).unwrap();
    (node, listener, observer)
}

fn framed(content: &[u8]) -> Vec<u8> {
    [
        &u32::try_from(content.len()).unwrap().to_be_bytes(),
        content,
    ]
    .concat()
}

/// The first frame that a client sends.
fn hello() -> Vec<u8> {
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let _client = plain().connect(builder("a\nb"), [socket.local_addr().unwrap().to_string()]);
    let (mut stream, _) = socket.accept().unwrap();
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut content = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut content).unwrap();
    framed(&content)
}

#[track_caller]
fn await_count(observer: &Observer, series: &str, least: i64) {
    eventually(series, || observer.get(series) >= least);
}

#[test]
fn a_connection_counts_at_both_ends_until_its_listener_stops() {
    let (server, listener, of_server) = listen("net-server", &plain(), &[]);
    server.open(0..16, 1).unwrap();
    let address = listener.address().to_string();
    let (caller, _own, of_caller) = listen("net-caller", &plain(), &[&address]);
    caller.try_acquire("alice", 1, TTL).unwrap().detach();
    eventually("one connection", || {
        (of_server.get(INBOUND), of_caller.get(OUTBOUND)) == (1, 1)
    });
    assert_eq!((of_server.get(OUTBOUND), of_caller.get(INBOUND)), (0, 0));
    assert!(of_server.events("connection accepted")[0].ends_with("peer=net-caller"));
    assert_eq!(
        of_caller.events("connected")[0],
        format!("connected address={address}")
    );

    drop(listener);
    eventually("no connection", || {
        (of_server.get(INBOUND), of_caller.get(OUTBOUND)) == (0, 0)
    });
    let reconnects = of_caller.get("tenure_network_reconnects_total") + 4;
    await_count(&of_caller, "tenure_network_reconnects_total", reconnects);
    let warnings = of_caller.events("connection failed");
    assert!(warnings.last().unwrap().contains(&address), "{warnings:?}");
    assert!(
        warnings.len() < usize::try_from(reconnects - 1).unwrap(),
        "{warnings:?}"
    );
}

#[test]
fn a_call_without_a_connection_counts_as_dropped() {
    let (_server, listener, _) = listen("net-gone", &plain(), &[]);
    let observer = Observer::new("net-client");
    let client = observer.build(|label| plain().connect(builder(label), [listener.address()]));
    let client = client.wait().unwrap();
    drop(listener);
    eventually("no connection", || {
        observer.get("tenure_network_reconnects_total") > 0
    });
    let _call = Task::pending(client.acquire("alice", 1, TTL));
    await_count(
        &observer,
        "tenure_network_dropped_messages_total reason=not_connected",
        1,
    );
    eventually("its event", || !observer.events("message").is_empty());
    assert_eq!(
        observer.events("message")[0],
        "message dropped reason=not_connected"
    );
}

#[test]
fn each_refusal_of_a_connection_has_its_reason() {
    let (_node, listener, observer) = listen("net-refusals", &plain().max_connections(1), &[]);
    let send = |bytes: &[u8]| {
        let mut socket = TcpStream::connect(listener.address()).unwrap();
        socket.write_all(bytes).unwrap();
        socket
    };
    let refused = |reason: &str, least| {
        await_count(
            &observer,
            &format!("tenure_network_refusals_total reason={reason}"),
            least,
        );
    };
    let hello = hello();
    let _silent = send(&[]);

    let mut admitted = send(&[&hello[..], &framed(b"no message of a node")].concat());
    await_count(
        &observer,
        "tenure_network_dropped_messages_total reason=unreadable",
        1,
    );
    assert!(observer.events("connection accepted")[0].ends_with(r"peer=a\nb"));
    let _second = send(&hello);
    refused("full", 1);
    admitted.write_all(&u32::MAX.to_be_bytes()).unwrap();
    refused("oversized", 1);
    assert_eq!(observer.get(INBOUND), 0);

    let start = Instant::now();
    for count in 1..=20 {
        let _stranger = send(&framed(b"hello"));
        refused("stranger", count);
    }
    let mut warnings = observer.events("connection refused");
    warnings.retain(|warning| warning.ends_with("reason=stranger"));
    let most = start.elapsed().as_secs() + 1;
    assert!(
        (1..=most).contains(&(warnings.len() as u64)),
        "{warnings:?}"
    );
    refused("slow", 1);
}

#[test]
#[cfg(unix)]
fn a_certificate_reports_its_expiry_and_stays_in_use_while_the_files_are_bad() {
    use std::fs;
    use std::time::UNIX_EPOCH;

    use tenure_test_support::secured::{Certificates, Mount};

    const EXPIRY: &str = "tenure_network_certificate_expiry_timestamp_seconds";
    const HOUR: i64 = 3600;
    let ours = Certificates::new();
    ours.issue("ending", -23 * HOUR..HOUR);
    ours.issue("renewed", -HOUR..23 * HOUR);
    ours.issue("expired", -2 * HOUR..-HOUR);
    let mount = Mount::new(&[&ours], &ours, "ending");
    let [authorities, certificate, key] = mount.paths();
    let network = Network::new(Security::tls_files(authorities, &certificate, &key).unwrap());
    let (node, listener, observer) = listen("net-certificate", &network, &[]);
    let now = || UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed();
    let hours_left = || (observer.get(EXPIRY) - now() + HOUR / 2) / HOUR;
    let count = |message| observer.events(message).len();
    eventually("the warning", || count("certificate expires soon") == 1);
    assert_eq!(hours_left(), 1);

    let client = Mount::new(&[&ours], &ours, "client");
    let [authorities, own, own_key] = client.paths();
    let client = Network::new(Security::tls_files(authorities, own, own_key).unwrap());
    let stays_after = |cause: &str| {
        eventually(cause, || {
            let refusals = observer.events("certificate not reloaded");
            refusals.last().is_some_and(|last| last.contains(cause))
        });
        client.discover([listener.address()]).wait().unwrap();
        assert_eq!(hours_left(), 1);
    };
    let renewed = ours.read("renewed.pem");
    fs::write(&certificate, &renewed[..renewed.len() / 2]).unwrap();
    stays_after("not valid PEM");
    fs::write(&certificate, renewed).unwrap();
    stays_after("and its key");
    mount.swap(&[&ours], &ours, "client");
    stays_after("does not name 127.0.0.1");
    mount.swap(&[&ours], &ours, "expired");
    stays_after("has expired");

    mount.swap(&[&ours], &ours, "renewed");
    eventually("the reload", || count("certificate reloaded") == 1);
    assert_eq!(hours_left(), 23);
    assert_eq!(count("certificate expires soon"), 1);
    drop((node, listener));
    eventually("the gauge to be cleared", || observer.get(EXPIRY) == 0);
}
