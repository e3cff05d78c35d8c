//! Peers that send too much, too little, or are too many.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use tenure::Mode;
use tenure::node::inspect::Query;
use tenure::node::network::{Listener, Network, NetworkError, Security};
use tenure_test_support::timeout::{TIMEOUT, eventually};

use crate::proxy::Proxy;
use crate::{LONG, SECRET, assert_works, connect, node, plain, server};

/// An empty frame, which keeps a connection alive.
const HEARTBEAT: [u8; 4] = [0; 4];

fn framed(content: &[u8]) -> Vec<u8> {
    let length = u32::try_from(content.len()).unwrap();
    [&length.to_be_bytes(), content].concat()
}

fn socket(listener: &Listener) -> TcpStream {
    TcpStream::connect(listener.address()).unwrap()
}

/// A socket that has sent the first frame of a real client.
fn admitted(listener: &Listener) -> TcpStream {
    let proxy = Proxy::to(listener.local_address());
    let bytes = proxy.record(|| drop(connect(&plain(), &proxy.address)));
    let length = u32::from_be_bytes(*bytes.first_chunk().unwrap()) as usize;
    let mut socket = socket(listener);
    socket.write_all(&bytes[..4 + length]).unwrap();
    socket
}

/// Reads until the listener has closed the socket. Sends `filler` whenever nothing comes.
#[track_caller]
fn assert_closed(mut socket: &TcpStream, filler: &[u8]) {
    let start = Instant::now();
    socket
        .set_read_timeout(Some(Duration::from_millis(100)))
        .unwrap();
    loop {
        assert!(start.elapsed() < TIMEOUT, "the connection stays open");
        match socket.read(&mut [0; 4096]) {
            Ok(1..) => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                _ = socket.write_all(filler);
            }
            Ok(0) | Err(_) => return,
        }
    }
}

#[test]
fn a_frame_that_is_too_long_is_refused_by_its_length() {
    let (_server, listener) = server(&plain());
    let client = connect(&plain(), listener.address());
    for (mut socket, length) in [(socket(&listener), 1 << 20), (admitted(&listener), 9 << 20)] {
        // A listener that took the frame would then see heartbeats, and keep the connection.
        _ = socket.write_all(&framed(&vec![0; length]));
        assert_closed(&socket, &HEARTBEAT);
        assert_works(&client);
    }
}

#[test]
fn other_protocols_are_turned_away() {
    for network in [plain(), Network::new(Security::secret(SECRET).unwrap())] {
        let (_server, listener) = server(&network);
        for request in [
            &b"POST / HTTP/1.1\r\n\r\n"[..],
            b"*1\r\n$4\r\nPING\r\n",
            &framed(b"hello"),
        ] {
            let mut socket = socket(&listener);
            socket.write_all(request).unwrap();
            assert_closed(&socket, &HEARTBEAT);
        }
        assert_works(&connect(&network, listener.address()));
    }
}

#[test]
fn peers_that_are_silent_or_trickle_are_closed_and_an_idle_client_is_not() {
    let (_server, listener) = server(&plain());
    let proxy = Proxy::to(listener.local_address());
    let client = connect(&plain(), &proxy.address);
    let trickling = |mut socket: TcpStream| {
        socket.write_all(&4_000_u32.to_be_bytes()).unwrap();
        (socket, &[7][..])
    };
    let peers = [
        (socket(&listener), &[][..]),
        (socket(&listener), &HEARTBEAT),
        (admitted(&listener), &[]),
        trickling(socket(&listener)),
        trickling(admitted(&listener)),
    ];
    let bytes = proxy.record(|| {
        thread::scope(|scope| {
            for (socket, filler) in &peers {
                scope.spawn(|| assert_closed(socket, filler));
            }
        });
        thread::sleep(Duration::from_secs(1));
    });
    let has_new_handshake = bytes.iter().any(|&byte| byte != 0);
    assert!(!bytes.is_empty() && !has_new_handshake);
    assert_works(&client);
}

#[test]
fn a_peer_that_reads_no_answers_is_closed_while_others_are_served() {
    let (_server, listener) = server(&plain());
    let client = connect(&plain().patience(TIMEOUT), listener.address());
    // So a short question has a long answer.
    let mut work = client.transaction(2, LONG);
    let keys = (0..100).map(|key| (format!("{key:0160}"), Mode::Shared));
    work.lock_all(keys).wait().unwrap();
    let (sender, calls) = mpsc::channel();
    let recorder = node().build().unwrap();
    recorder.forward_with(Duration::from_millis(1), move |call| _ = sender.send(call));
    _ = recorder.inspect().locks(Query::new()).wait();
    let request = framed(calls.recv().unwrap().bytes());

    let mut deaf = admitted(&listener);
    let flood = thread::spawn(move || while deaf.write_all(&request).is_ok() {});
    eventually("the listener to close the connection", || {
        assert_works(&client);
        thread::sleep(Duration::from_millis(50));
        flood.is_finished()
    });
}

#[test]
fn a_full_listener_refuses_further_clients_until_one_has_gone() {
    let network = plain().max_connections(2);
    let (_server, listener) = server(&network);
    let [first, second] = [(); 2].map(|()| connect(&network, listener.address()));
    let impatient = plain().connect_timeout(Duration::from_secs(2));
    let error = impatient.discover([listener.address()]).wait().unwrap_err();
    assert!(matches!(error, NetworkError::Full { .. }), "{error}");
    assert_works(&first);

    drop(first);
    assert_works(&connect(&network, listener.address()));
    assert_works(&second);
}

#[test]
fn strangers_take_no_place_of_a_client() {
    let network = Network::new(Security::secret(SECRET).unwrap()).max_connections(2);
    let (_server, listener) = server(&network);
    let first = connect(&network, listener.address());
    // More than the handshakes that a listener keeps.
    let _strangers: Vec<_> = (0..520).map(|_| socket(&listener)).collect();
    let impatient = network.connect_timeout(Duration::from_secs(4));
    assert_works(&connect(&impatient, listener.address()));
    assert_works(&first);
}

#[test]
fn a_call_for_many_long_keys_passes_the_queues() {
    let (server, listener) = server(&plain());
    let client = connect(&plain().patience(TIMEOUT), listener.address());
    let keys = (0..20_000).map(|key| (format!("{key:040}"), Mode::Exclusive));
    let mut batch = client.transaction(1, LONG);
    batch.lock_all(keys).wait().unwrap();
    assert_eq!(server.len(), 20_000);
    batch.commit().unwrap();
    assert!(server.is_empty());
}

/// A frame of the handshake as release 0.4.0 writes it.
fn frame_of_0_4(content: &[u8]) -> Vec<u8> {
    let mut frame = [b"tenureNW", &1_u32.to_le_bytes()[..], content].concat();
    frame.extend(xxhash_rust::xxh3::xxh3_64(&frame).to_le_bytes());
    framed(&frame)
}

#[test]
fn a_listener_refuses_the_hello_of_another_version() {
    let (_server, listener) = server(&plain());
    let mut socket = socket(&listener);
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.write_all(&frame_of_0_4(b"\0\x03old")).unwrap();
    let mut answer = vec![];
    socket.read_to_end(&mut answer).unwrap();
    // The length, the magic, a later version, "refusal" and "protocol"; then only the checksum.
    assert_eq!(
        answer[..answer.len() - 8],
        *b"\0\0\0\x16tenureNW\x04\0\0\0\x01\0"
    );
}

#[test]
fn a_client_says_what_to_do_about_a_listener_of_another_version() {
    let old = std::net::TcpListener::bind(crate::ANY_PORT).unwrap();
    let address = old.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for mut socket in old.incoming().flatten() {
            // It can't read the hello, and so refuses the protocol.
            _ = socket.write_all(&frame_of_0_4(&[1, 0]));
            _ = socket.read_to_end(&mut vec![]);
        }
    });
    let error = plain().connect(node(), [address]).wait().unwrap_err();
    assert!(matches!(error, NetworkError::Protocol { .. }), "{error}");
    assert!(error.to_string().contains("stop all nodes and clients"));
}
