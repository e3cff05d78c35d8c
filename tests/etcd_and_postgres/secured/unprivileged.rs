//! An etcd that lets only root ask for its members and its status, as version 3.5.28 does.
//!
//! A proxy turns these calls into one that needs root in each version. So the refusal is etcd's.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use tenure::node::cluster::{self, Store};
use tenure::reservation::{self, Reservation};
use tenure_test_support::secured::{self, Certificates, PASSWORD};
use tenure_test_support::servers;

use crate::authority::tokens;

/// `/etcdserverpb.Cluster/MemberList`, as a string of HPACK in Huffman code.
const MEMBER_LIST: &[u8] = &[
    0x97, 0x60, 0xa9, 0x24, 0x88, 0x2d, 0x9d, 0xcb, 0x65, 0x71, 0xaf, 0x7a, 0x8b, 0x50, 0x92, 0xd8,
    0xc6, 0x82, 0xd3, 0x19, 0x6c, 0xce, 0x64, 0x27,
];
/// `/etcdserverpb.Maintenance/Status`, likewise.
const STATUS: &[u8] = &[
    0x97, 0x60, 0xa9, 0x24, 0x88, 0x2d, 0x9d, 0xcb, 0x65, 0x71, 0xaf, 0xa0, 0x66, 0xa9, 0x25, 0xa8,
    0x75, 0x10, 0xac, 0x6e, 0x48, 0xd3, 0x6a, 0x3f,
];
/// An ordinary string of HPACK.
const USER_LIST: &[u8] = b"\x1b/etcdserverpb.Auth/UserList";
/// The lengths of HTTP/2's preface, and of the head of a frame.
const PREFACE: u64 = 24;
const HEAD: usize = 9;

const LONG: Duration = Duration::from_secs(120);
/// A connection is checked after this time without a call.
const REST: Duration = Duration::from_millis(1100);

struct Proxy {
    endpoint: String,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    connections: AtomicUsize,
    refusals: AtomicUsize,
}

impl Proxy {
    fn to(server: &servers::Etcd) -> Self {
        let address = server.endpoint().replace("http://", "");
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Self {
            endpoint: format!("http://{}", listener.local_addr().unwrap()),
            counts: Arc::default(),
        };
        let counts = Arc::clone(&proxy.counts);
        // Ends with the test's process.
        thread::spawn(move || -> io::Result<()> {
            loop {
                let (client, _) = listener.accept()?;
                let server = TcpStream::connect(&address)?;
                client.set_nodelay(true)?;
                server.set_nodelay(true)?;
                counts.connections.fetch_add(1, Ordering::SeqCst);
                let mut answers = server.try_clone()?;
                let mut caller = client.try_clone()?;
                thread::spawn(move || io::copy(&mut answers, &mut caller));
                let counts = Arc::clone(&counts);
                thread::spawn(move || {
                    let _ = copy_requests(&client, &server, &counts);
                    server.shutdown(Shutdown::Both)
                });
            }
        });
        proxy
    }
}

fn copy_requests(
    mut client: &TcpStream,
    mut server: &TcpStream,
    counts: &Counts,
) -> io::Result<()> {
    io::copy(&mut client.take(PREFACE), &mut server)?;
    loop {
        let mut head = [0; HEAD];
        client.read_exact(&mut head)?;
        let mut body = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        client.read_exact(&mut body)?;
        for path in [MEMBER_LIST, STATUS] {
            if let Some(at) = body.windows(path.len()).position(|bytes| bytes == path) {
                body.splice(at..at + path.len(), USER_LIST.iter().copied());
                counts.refusals.fetch_add(1, Ordering::SeqCst);
            }
        }
        head[..3].copy_from_slice(&(body.len() as u32).to_be_bytes()[1..]);
        server.write_all(&[&head[..], &body].concat())?;
    }
}

#[test]
fn an_etcd_that_tells_its_version_only_to_root_is_not_old() {
    let certificates = Certificates::new();
    let server = secured::etcd(&certificates);
    let proxy = Proxy::to(&server);
    let options = reservation::Etcd::options([&proxy.endpoint], "orders").user("app", PASSWORD);
    let shard = options.term(LONG).connect();
    assert_eq!(shard.unwrap().check_servers(), Ok(()));
    assert!(proxy.counts.refusals.load(Ordering::SeqCst) >= 2);
}

#[test]
fn connections_are_kept_although_only_root_may_list_the_members() {
    let certificates = Certificates::new();
    let server = secured::etcd(&certificates);
    let proxy = Proxy::to(&server);
    let options = reservation::Etcd::options([&proxy.endpoint], "orders").user("app", PASSWORD);
    let mut shard = options.term(LONG).connect().unwrap();
    shard.campaign(Duration::ZERO).unwrap();
    let store = cluster::Etcd::new([&proxy.endpoint], "orders").unwrap();
    let store = store.user("app", PASSWORD);
    // A server cluster has its locks there.
    let registry = store.registry();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    // A slow answer causes a new connection too, so one round without any is enough.
    let are_kept = (0..15).any(|round| {
        if round > 0 {
            thread::sleep(REST);
        }
        let before = proxy.counts.connections.load(Ordering::SeqCst);
        shard.reserve(tokens(1)).unwrap();
        store.read(0).unwrap();
        runtime.block_on(registry.get("tenure/name")).unwrap();
        proxy.counts.connections.load(Ordering::SeqCst) == before
    });
    assert!(are_kept);
    assert!(proxy.counts.refusals.load(Ordering::SeqCst) >= 3);
}
